//! Finds a script that recognizes the leader, or a Raft peer, by the Pod's IP. With per-Pod
//! Services, Consul lists ClusterIPs, so that comparison silently stops matching.
//!
//! It takes one statement that uses both Consul's response and the Pod's IP, directly or through
//! variables and functions. So neither a wait for any leader nor a comparison by name counts.

use super::address::is_from_field;
use convene_pod::scripts::{is_name_character, mentions};
use convene_pod::shell::active_text;
use convene_pod::{Agent, Form};
use k8s_openapi::api::core::v1::Container;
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
    agent: &Agent<'a>,
    form: Form,
) -> Option<&'a str> {
    let mut containers = agent.all_containers();
    let container = containers.find(|it| compares(it, &agent.scripts(it, form).concat()))?;
    Some(&container.name)
}

fn compares(container: &Container, scripts: &[&str]) -> bool {
    let mut names = Names {
        raft: BTreeSet::new(),
        pod_ip: BTreeSet::from([POD_IP.to_owned()]),
    };
    for variable in container.env.iter().flatten() {
        if is_from_field(variable, "status.podIP")
            || names.uses_pod_ip(variable.value.as_deref().unwrap_or_default())
        {
            names.pod_ip.insert(variable.name.clone());
        }
    }
    scripts.iter().any(|script| names.read(script))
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
