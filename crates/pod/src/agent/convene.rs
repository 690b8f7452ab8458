//! Reads how a container runs convene: the binary's path, and the options that the tools need.

use super::{Agent, Form};
use crate::command::{CommandLine, arguments};
use crate::leave::Leave;
use crate::values::{self, ProbePort};
use crate::volumes::{locate, mounts};
use convene_consul::config::source::Source;
use k8s_openapi::api::core::v1::Container;
use std::path::Path;
use std::time::Duration;

/// The file name of the binary.
const BINARY: &str = "convene";

/// How the agent's container runs convene. A flag takes precedence over its environment variable.
#[derive(Debug)]
pub struct Convene {
    /// The path of the binary in the agent's container, if the manifest shows it.
    pub path: Option<String>,
    /// The values of `--discover`, except empty lists. They may contain variables.
    pub discover: Vec<String>,
    /// The value of `--expect`, if it is a number.
    pub expect: Option<u32>,
    /// Whether `convene init` copies the binary.
    pub has_install: bool,
    /// An address that is a variable, such as the Pod's IP, is omitted.
    pub probe_port: Setting<ProbePort>,
    pub auto_repair: Setting<bool>,
    pub refuse_reads_until_ready: Setting<bool>,
    /// The value of `--leave` in the command that stops the agent.
    pub leave: Setting<Leave>,
    /// The grace period of the command that stops the agent: `convene run` or the preStop hook.
    pub grace_period: Setting<Duration>,
}

/// One of convene's options in a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting<T> {
    /// Neither a flag nor a visible environment variable sets it.
    Unset,
    Is(T),
    /// The value is invalid, or the manifest does not show it.
    Unknown,
}

impl Convene {
    /// Returns the program to run in the agent's container. An image that includes convene has it
    /// on its `PATH`.
    pub fn program(&self) -> &str {
        self.path.as_deref().unwrap_or(BINARY)
    }
}

impl<T> Setting<T> {
    pub fn get(self) -> Option<T> {
        match self {
            Self::Is(value) => Some(value),
            Self::Unset | Self::Unknown => None,
        }
    }

    fn parse<E>(values: &[String], parser: fn(&str) -> Result<T, E>) -> Self {
        match values.last() {
            Some(text) => parser(text).map_or(Self::Unknown, Self::Is),
            None => Self::Unset,
        }
    }
}

impl Agent<'_> {
    pub fn convene(&self) -> Convene {
        let init = self.init();
        let starter = init.as_ref().unwrap_or(self);
        let start_option = |name| starter.option(&starter.command, name);
        let stop_command = if self.form.exits_before_agent() {
            &self.pre_stop()
        } else {
            &self.command
        };
        let install = start_option("install").pop();
        let mut discover = start_option("discover");
        discover.retain(|text| !text.parse().is_ok_and(|source: Source| source.is_empty()));
        Convene {
            path: self.convene_path(install.as_deref().map(|it| (starter.container, it))),
            discover,
            expect: Setting::parse(&start_option("expect"), values::expect)
                .get()
                .flatten(),
            has_install: install.is_some(),
            probe_port: Setting::parse(&start_option("probe-port"), probe_port),
            auto_repair: Setting::parse(&start_option("auto-repair"), values::boolean),
            refuse_reads_until_ready: self.switch("refuse-reads-until-ready"),
            leave: Setting::parse(&self.option(stop_command, "leave"), Leave::parse),
            grace_period: Setting::parse(
                &self.option(stop_command, "grace-period"),
                values::duration,
            ),
        }
    }

    /// Returns a flag of `convene run` that needs no value.
    pub(super) fn switch(&self, name: &str) -> Setting<bool> {
        if self.command.has_word(&format!("--{name}")) {
            return Setting::Is(true);
        }
        Setting::parse(&self.option(&self.command, name), values::boolean)
    }

    /// Returns the values of a flag in `command`, or else those of its environment variable.
    fn option(&self, command: &CommandLine, name: &str) -> Vec<String> {
        let variable = self.variable(&format!(
            "CONVENE_{}",
            name.to_uppercase().replace('-', "_")
        ));
        let mut values = command.option(name);
        if values.is_empty() {
            values.extend(variable.as_deref());
        }
        let values = values.into_iter().flat_map(|value| value.split(';'));
        values.map(str::to_owned).collect()
    }

    /// Returns the binary's path in the agent's container. It prefers an absolute path, because a
    /// script may change its `PATH` or its directory. `install` is the container and the directory
    /// of `convene init --install`.
    fn convene_path(&self, install: Option<(&Container, &str)>) -> Option<String> {
        let probe = self.container.readiness_probe.as_ref();
        let probe = CommandLine::of_exec(probe.and_then(|probe| probe.exec.as_ref()));
        let calls = [
            (&self.command, "run"),
            (&self.pre_stop(), "leave"),
            (&probe, "check"),
        ];
        let mut paths: Vec<String> = calls
            .iter()
            .filter_map(|(command, subcommand)| command.convene_path(subcommand))
            .map(str::to_owned)
            .collect();
        // An init container may remain after convene was removed from the agent's command.
        if self.form != Form::Plain || self.command.agent_calls().is_empty() {
            let init_containers = self.pod.init_containers.iter().flatten();
            paths.extend(
                init_containers
                    .filter_map(|container| Some((container, install_directory(container)?)))
                    .chain(install)
                    .filter_map(|(container, directory)| self.installed_path(container, directory)),
            );
        }
        paths
            .into_iter()
            .filter(|path| !path.contains('$'))
            .min_by_key(|path| Path::new(path).is_relative())
    }

    /// Returns the path in this container of the binary that `installer` copies to `directory`.
    fn installed_path(&self, installer: &Container, directory: &str) -> Option<String> {
        let (volume, path) = locate(installer, &Path::new(directory).join(BINARY))?;
        mounts(self.container)
            .iter()
            .filter(|mount| mount.name == volume)
            .find_map(|mount| {
                let sub_path = mount.sub_path.as_deref().unwrap_or_default();
                let path = Path::new(&mount.mount_path).join(path.strip_prefix(sub_path).ok()?);
                Some(path.components().as_path().display().to_string())
            })
    }
}

/// Returns the argument of `convene install`. convene is the entrypoint of its own image, so the
/// arguments may start with the subcommand.
fn install_directory(container: &Container) -> Option<&str> {
    match arguments(container)[..] {
        ["install", directory] => Some(directory),
        [program, "install", directory] if program.ends_with(BINARY) => Some(directory),
        _ => None,
    }
}

fn probe_port(text: &str) -> Result<ProbePort, &'static str> {
    match text.rsplit_once(':') {
        Some((address, port)) if address.contains('$') => port.parse(),
        _ => text.parse(),
    }
}
