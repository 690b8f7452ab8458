//! Detects how a Pod already uses convene, and with which options.

use super::programs::is_convene;
use super::values::{items, strings};
use convene_consul::config::parse_bool;
use serde_json::Value;

/// The way in which convene starts and stops the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// `convene run` supervises the agent and serves HTTP probes. Also the default for a Pod that
    /// does not use convene yet.
    Entrypoint,
    /// `convene run --exec` replaces itself with the agent. Needs a preStop hook and exec probes.
    Exec,
    /// `convene init` runs in an init container. Needs a preStop hook and exec probes.
    Init,
}

impl Form {
    /// Detects the form for one container of the Pod spec `pod`.
    pub fn of(pod: &Value, container: &Value) -> Self {
        if calls_convene(container, "run") {
            let is_exec = words(container).contains(&"--exec")
                || env_value(container, "CONVENE_EXEC").and_then(parse_bool) == Some(true);
            return if is_exec {
                Self::Exec
            } else {
                Self::Entrypoint
            };
        }
        // A `convene leave` hook with no `convene run` or `convene init` in the manifest suggests
        // that `convene init` is called from a script file, which `inject` cannot read.
        if init_container(pod).is_some() || calls_convene(pre_stop(container), "leave") {
            return Self::Init;
        }
        Self::Entrypoint
    }
}

/// Returns the init container that runs `convene init`.
pub fn init_container(pod: &Value) -> Option<&Value> {
    items(&pod["initContainers"]).find(|container| runs_init(container))
}

/// Whether a container runs `convene init`.
pub fn runs_init(container: &Value) -> bool {
    // convene is the entrypoint of its own image, so the arguments may start with the subcommand.
    let words = words(container);
    calls_convene(container, "init")
        || words.first() == Some(&"init") && words.contains(&"--") && words.contains(&"agent")
}

/// Returns the `exec` action of a container's preStop hook, or null.
pub fn pre_stop(container: &Value) -> &Value {
    &container["lifecycle"]["preStop"]["exec"]
}

/// Returns the words of the command of a container or an `exec` action. Inline scripts are split
/// into words too, and quotes are removed.
pub fn words(container: &Value) -> Vec<&str> {
    strings(&container["command"])
        .chain(strings(&container["args"]))
        .flat_map(|text| {
            text.split(|character: char| character.is_whitespace() || character == ';')
        })
        .map(|word| word.trim_matches(['"', '\'', '\\']))
        .filter(|word| !word.is_empty())
        .collect()
}

/// Returns the path by which a container or an `exec` action calls a subcommand of convene.
pub fn convene_path<'a>(container: &'a Value, subcommand: &str) -> Option<&'a str> {
    words(container).windows(2).find_map(|pair| match pair {
        [program, word] if is_convene(program) && *word == subcommand => Some(*program),
        _ => None,
    })
}

/// Whether a container or an `exec` action runs `convene <subcommand>`.
pub fn calls_convene(container: &Value, subcommand: &str) -> bool {
    convene_path(container, subcommand).is_some()
}

/// Returns the value of a flag, given as either `--flag=VALUE` or `--flag VALUE`.
pub fn flag<'a>(container: &'a Value, name: &str) -> Option<&'a str> {
    let mut words = words(container).into_iter();
    let word = words.find(|word| word.split('=').next() == Some(name))?;
    match word.split_once('=') {
        Some((_, value)) => Some(value.trim_matches(['"', '\''])),
        None => words.next(),
    }
}

/// Returns the literal value of an environment variable.
pub fn env_value<'a>(container: &'a Value, name: &str) -> Option<&'a str> {
    items(&container["env"]).find(|variable| variable["name"] == name)?["value"].as_str()
}
