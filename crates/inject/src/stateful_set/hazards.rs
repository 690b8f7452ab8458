//! Warns about parts of the manifest that would defeat one of convene's safeguards.

use super::ServerSet;
use crate::values::{name, refers_to_config_map};
use convene_kubernetes::ownership::{MarkerOwnership, is_restart_lock, lock_collision};
use convene_kubernetes::stateful_set::{lock_name, marker_name};
use convene_pod::joined_command;
use k8s_openapi::api::coordination::v1::Lease;
use serde_json::Value;

impl ServerSet<'_> {
    /// Warns about a ConfigMap of the user's that has the name of the cluster marker. A ConfigMap
    /// that the Pod refers to is assumed to be the user's if it is not in the manifest.
    pub(super) fn marker_collision_warning(&self) -> Option<String> {
        let marker = marker_name(name(self.set));
        let ownership = match self.sibling("ConfigMap", &marker) {
            Some(config_map) => {
                let maps = ["data", "binaryData"].map(|field| config_map[field].as_object());
                let keys = maps.into_iter().flatten().flat_map(|map| map.keys());
                MarkerOwnership::from_keys(keys.map(String::as_str))
            }
            None if refers_to_config_map(self.pod(), &marker) => MarkerOwnership::Foreign,
            None => return None,
        };
        Some(ownership.collision(&marker)?.to_string())
    }

    pub(super) fn lock_collision_warning(&self) -> Option<String> {
        let lock = lock_name(name(self.set));
        let lease: Lease = serde_json::from_str(&self.sibling("Lease", &lock)?.to_string()).ok()?;
        (!is_restart_lock(&lease, name(self.set))).then(|| lock_collision(&lock).to_string())
    }

    /// Warns if the agent is stopped with SIGINT, unless convene is known to disable the leave on
    /// that signal.
    pub(super) fn sigint_warning(&self) -> Option<String> {
        (self.is_stopped_with_sigint() && self.may_leave_on_sigint()).then(|| {
            "the agent appears to be stopped with SIGINT, which makes these servers leave the \
             cluster at every shutdown: let SIGTERM reach the agent unchanged"
                .to_owned()
        })
    }

    fn is_stopped_with_sigint(&self) -> bool {
        // As the entrypoint, convene receives the stop signal itself.
        let has_stop_signal = self.agent.form.exits_before_agent()
            && self.container()["lifecycle"]["stopSignal"] == "SIGINT";
        let mut scripts = self
            .config_maps()
            .flat_map(|map| map.data.iter().flatten())
            .map(|(_, text)| text.as_str());
        has_stop_signal
            || sends_sigint(&joined_command(self.agent.container))
            || scripts.any(sends_sigint)
    }

    /// Whether the servers may lack a per-Pod Service, or may need SIGINT in order to leave.
    fn may_leave_on_sigint(&self) -> bool {
        !self.needs_services()
            || !self.agent.has_all_config
            || self.agent.config.may_reject_leave_request()
    }

    /// Returns the object with this kind and name in the StatefulSet's namespace. An object without
    /// a namespace may be applied to any.
    pub(super) fn sibling(&self, kind: &str, object_name: &str) -> Option<&Value> {
        let namespace = &self.set["metadata"]["namespace"];
        self.input.iter().find(|object| {
            let other = &object["metadata"]["namespace"];
            object["kind"] == kind
                && name(object) == object_name
                && (other == namespace || other.is_null() || namespace.is_null())
        })
    }
}

/// Whether a command or script sends SIGINT with `kill`, or has `dumb-init` rewrite SIGTERM to it.
fn sends_sigint(script: &str) -> bool {
    let words: Vec<_> = script
        .split(|character: char| character.is_whitespace() || "=;'\"".contains(character))
        .filter(|word| !["", "-s"].contains(word))
        .collect();
    words.windows(2).any(|pair| match pair {
        ["--rewrite" | "-r", "15:2"] => true,
        [program, "-2" | "-INT" | "-SIGINT" | "INT" | "SIGINT"] => program.contains("kill"),
        _ => false,
    })
}
