//! Finds a script that recognizes the leader, or a Raft peer, by the Pod's IP. With per-Pod
//! Services, Consul lists ClusterIPs, so that comparison silently stops matching.
//!
//! It takes one statement that uses both Consul's response and the Pod's IP, directly or through
//! variables and functions. So neither a wait for any leader nor a comparison by name counts.

use super::Servers;
use crate::values::{items, strings};
use convene_pod::Form;
use convene_pod::shell::active_text;
use serde_json::Value;
use std::collections::BTreeSet;

/// The endpoints, commands and fields that return the address of the leader or the peers.
const RAFT_QUERIES: [&str; 5] = [
    "status/leader",
    "status/peers",
    "raft/configuration",
    "list-peers",
    "leader_addr",
];
/// The usual variable for the Pod's IP. It also stands in for `hostname -i`.
const POD_IP: &str = "POD_IP";
/// The signs that a word is the address of Consul's API, where the Pod's IP stays valid.
const API_ADDRESS_PARTS: [&str; 3] = ["://", "/v1/", ":850"];

/// Returns the name of a container with such a script, as it will be in this `form`.
pub fn container_comparing_leader_with_pod_ip<'a>(
    servers: &'a Servers,
    form: Form,
) -> Option<&'a str> {
    let pod = servers.pod();
    let mut containers = items(&pod["initContainers"]).chain(items(&pod["containers"]));
    let container = containers.find(|container| {
        let commands = remaining_commands(servers, container, form);
        let files = named_files(servers, &commands);
        compares(container, commands.into_iter().chain(files))
    })?;
    container["name"].as_str()
}

/// Returns the arguments of a container's command, hooks and probes, except for those that `inject`
/// replaces.
fn remaining_commands<'a>(servers: &Servers, container: &'a Value, form: Form) -> Vec<&'a str> {
    let is_sidecar = container["name"] != servers.container()["name"];
    let mut actions = vec![container, &container["lifecycle"]["postStart"]["exec"]];
    if is_sidecar || form == Form::Init {
        actions.extend(["livenessProbe", "startupProbe"].map(|it| &container[it]["exec"]));
    }
    if is_sidecar || servers.keeps_hook(form) {
        actions.push(&container["lifecycle"]["preStop"]["exec"]);
    }
    if is_sidecar {
        actions.push(&container["readinessProbe"]["exec"]);
    }
    actions
        .into_iter()
        .flat_map(|action| strings(&action["command"]).chain(strings(&action["args"])))
        .collect()
}

/// Returns the contents of the files in the Pod's ConfigMaps that these commands name.
fn named_files<'a>(servers: &'a Servers, commands: &[&str]) -> Vec<&'a str> {
    let names: BTreeSet<&str> = commands
        .iter()
        .flat_map(|text| text.split(|it: char| !it.is_alphanumeric() && !"-_.".contains(it)))
        .collect();
    (servers.objects.config_maps.iter())
        .flat_map(|map| map.data.iter().flatten())
        .filter(|(name, _)| names.contains(name.as_str()))
        .map(|(_, text)| text.as_str())
        .collect()
}

fn compares<'a>(container: &Value, mut scripts: impl Iterator<Item = &'a str>) -> bool {
    let mut names = Names {
        raft: BTreeSet::new(),
        pod_ip: BTreeSet::from([POD_IP.to_owned()]),
    };
    for variable in items(&container["env"]) {
        let field = variable["valueFrom"]["fieldRef"]["fieldPath"].as_str();
        if field.is_some_and(|path| path.starts_with("status.podIP"))
            || names.uses_pod_ip(variable["value"].as_str().unwrap_or_default())
        {
            (names.pod_ip).extend(variable["name"].as_str().map(str::to_owned));
        }
    }
    scripts.any(|script| names.read(script))
}

/// The variables and functions that yield a Raft address, and those that yield the Pod's IP.
struct Names {
    raft: BTreeSet<String>,
    pod_ip: BTreeSet<String>,
}

impl Names {
    /// Adds the names that a script defines. Returns whether a statement uses both kinds.
    fn read(&mut self, script: &str) -> bool {
        let script = active_text(script)
            .replace("hostname -i", POD_IP)
            .replace("hostname -I", POD_IP)
            .replace("\\\n", " ")
            .replace("|\n", "| ")
            // The first pattern of a `case` belongs to its subject.
            .replace(" in\n", " in ")
            .replace("&&", ";")
            .replace("||", ";");
        let mut function = None;
        for statement in script.split(['\n', ';']).map(str::trim) {
            if let Some((before, _)) = statement.split_once("()") {
                function = before.split_whitespace().last();
            } else if statement.starts_with('}') {
                function = None;
            }
            let names = match (self.uses_raft(statement), self.uses_pod_ip(statement)) {
                (true, true) => return true,
                (true, false) => &mut self.raft,
                (false, true) => &mut self.pod_ip,
                (false, false) => continue,
            };
            names.extend(assigned_name(statement).or(function).map(str::to_owned));
        }
        false
    }

    fn uses_raft(&self, statement: &str) -> bool {
        RAFT_QUERIES.iter().any(|it| statement.contains(it)) || mentions(statement, &self.raft)
    }

    /// Ignores flags such as `-advertise`, and the address to which a request is sent.
    fn uses_pod_ip(&self, statement: &str) -> bool {
        statement
            .split_whitespace()
            .filter(|word| !word.starts_with('-'))
            .filter(|word| !API_ADDRESS_PARTS.iter().any(|it| word.contains(it)))
            .any(|word| mentions(word, &self.pod_ip))
    }
}

/// Returns the variable that a statement such as `export NAME=…` sets.
fn assigned_name(statement: &str) -> Option<&str> {
    let (before, _) = statement.split_once('=')?;
    let name = before.split_whitespace().last()?;
    name.chars().all(is_name_character).then_some(name)
}

fn mentions(text: &str, names: &BTreeSet<String>) -> bool {
    text.split(|it| !is_name_character(it))
        .any(|word| names.contains(word))
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}
