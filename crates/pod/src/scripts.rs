//! Collects the scripts that a Pod runs, for the checks that search them.

mod seed;

pub use seed::container_with_seed_script;

use crate::agent::{Agent, Form};
use crate::command::arguments;
use k8s_openapi::api::core::v1::{Container, ExecAction, LifecycleHandler, Probe};
use std::collections::BTreeSet;

impl<'a> Agent<'a> {
    /// Returns the Pod's init containers, and then its other containers.
    pub fn all_containers(&self) -> impl Iterator<Item = &'a Container> + use<'a> {
        let init_containers = self.pod.init_containers.iter().flatten();
        init_containers.chain(&self.pod.containers)
    }

    /// Returns one list of scripts for a container's command, and one for each hook and probe that
    /// remains once the Pod has this `form`. A list has the arguments, and then the contents of the
    /// ConfigMaps' files that they name.
    pub fn scripts(&self, container: &'a Container, form: Form) -> Vec<Vec<&'a str>> {
        let is_sidecar = container.name != self.container.name;
        let hooks = container.lifecycle.as_ref();
        let hook = |handler: Option<&'a LifecycleHandler>| handler?.exec.as_ref();
        let probe = |probe: &'a Option<Probe>| probe.as_ref()?.exec.as_ref();
        let mut actions = vec![hook(hooks.and_then(|it| it.post_start.as_ref()))];
        if is_sidecar || form == Form::Init {
            actions.extend([&container.liveness_probe, &container.startup_probe].map(probe));
        }
        if is_sidecar || self.keeps_hook(form) {
            actions.push(hook(hooks.and_then(|it| it.pre_stop.as_ref())));
        }
        if is_sidecar {
            actions.push(probe(&container.readiness_probe));
        }
        let commands = actions.into_iter().flatten().map(exec_arguments);
        [arguments(container)]
            .into_iter()
            .chain(commands)
            .map(|command| [&command[..], &self.named_files(&command)].concat())
            .collect()
    }

    /// Whether the preStop hook stays in this `form`, because it calls `convene leave` or runs a
    /// script that may.
    pub fn keeps_hook(&self, form: Form) -> bool {
        form.exits_before_agent() && self.pre_stop().may_call_leave()
    }

    /// Returns the contents of the files in the Pod's ConfigMaps that a command names.
    fn named_files(&self, command: &[&str]) -> Vec<&'a str> {
        let names: BTreeSet<&str> = command
            .iter()
            .flat_map(|text| text.split(|it: char| !it.is_alphanumeric() && !"-_.".contains(it)))
            .collect();
        (self.config_maps.iter())
            .flat_map(|map| map.data.iter().flatten())
            .filter(|(name, _)| names.contains(name.as_str()))
            .map(|(_, text)| text.as_str())
            .collect()
    }
}

fn exec_arguments(action: &ExecAction) -> Vec<&str> {
    Vec::from_iter(action.command.iter().flatten().map(String::as_str))
}

/// Whether a text has one of these variables or functions as a whole word.
pub fn mentions(text: &str, names: &BTreeSet<String>) -> bool {
    text.split(|it| !is_name_character(it))
        .any(|word| names.contains(word))
}

/// Whether a character may be part of a shell variable's name.
pub fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}
