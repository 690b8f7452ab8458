//! Determines whether the servers depend on DNS in order to start and find each other.

use crate::agent::{Agent, Form};
use crate::command::CommandLine;
use crate::shell::Command;
use convene_consul::config::source::Source;

/// The programs with which a script can wait for a DNS name.
const LOOKUP_PROGRAMS: [&str; 9] = [
    "curl", "dig", "drill", "getent", "host", "nc", "nslookup", "ping", "wget",
];

/// Whether convene looks the servers up in the Kubernetes API, provided that it has its Role. DNS
/// is then only the fallback during an API outage. Without `--discover`, convene always uses the
/// StatefulSet in addition to the agent's join addresses.
pub fn discovers_by_api(agent: &Agent) -> bool {
    let sources = agent.convene().discover;
    let names_api = sources
        .iter()
        .any(|source| matches!(source.parse(), Ok(Source::StatefulSet | Source::Pods(_))));
    agent.form != Form::Plain && (sources.is_empty() || names_api)
}

/// Whether something that runs before the agent may look up `service`: a script that the manifest
/// does not show, or a lookup of that name or of a variable.
pub fn may_wait_for_dns(agent: &Agent, service: &str) -> bool {
    // The scripts of Bitnami's image look nothing up.
    let agent_container = (!agent.is_bitnami()).then_some(agent.container);
    let init_containers = agent.pod.init_containers.iter().flatten();
    agent.uses_default_command()
        || init_containers.chain(agent_container).any(|container| {
            let line = CommandLine::of(container);
            line.script_file().is_some()
                || line.commands().any(|command| may_look_up(command, service))
        })
}

fn may_look_up(command: &Command, service: &str) -> bool {
    let words = || command.active_words();
    // The program can be part of a word, as in a path or a command substitution.
    let has_program = words()
        .flat_map(|word| word.split(|next: char| next.is_whitespace() || "/;&|(`".contains(next)))
        .any(|name| LOOKUP_PROGRAMS.contains(&name));
    has_program
        && words().any(|word| word.contains(service) || word.contains('$') || word == "xargs")
}
