//! Finds a *seed script:* one that may write a default value if a read fails, as in `consul kv get K
//! || consul kv put K DEFAULT`. A server with the [read limit](crate::read_limit) refuses the read
//! but accepts the write, so that script would overwrite the live value.
//!
//! A container has one if its scripts mention both a read and a write without a check-and-set or a
//! lock, unless they also mention `until consul catalog datacenters`. Order, control flow and keys
//! are ignored on purpose: a miss loses data, whereas the user can override a false alarm.

mod request;

use super::mentions;
use crate::agent::{Agent, Form};
use crate::shell::all_commands;
use k8s_openapi::api::core::v1::Container;
use request::{Request, requests};
use std::collections::BTreeSet;

/// Returns the name of a container that has a seed script once the Pod has this `form`.
pub fn container_with_seed_script<'a>(agent: &Agent<'a>, form: Form) -> Option<&'a str> {
    let container = agent.all_containers().find(|container| {
        let scripts = with_used_variables(agent.scripts(container, form), container);
        is_seed(&Vec::from_iter(
            scripts.iter().flat_map(|words| all_commands(words)),
        ))
    })?;
    Some(&container.name)
}

/// Adds the value of each environment variable that the scripts use, which may be a URL or a script.
fn with_used_variables<'a>(
    mut scripts: Vec<Vec<&'a str>>,
    container: &'a Container,
) -> Vec<Vec<&'a str>> {
    // A value can refer to the variables before it.
    for variable in container.env.iter().flatten().rev() {
        let name = BTreeSet::from([variable.name.clone()]);
        if let Some(value) = &variable.value
            && scripts.iter().flatten().any(|text| mentions(text, &name))
        {
            scripts.push(vec![value]);
        }
    }
    scripts
}

fn is_seed(commands: &[Vec<String>]) -> bool {
    let requests = Vec::from_iter(commands.iter().flat_map(|words| requests(words)));
    requests.contains(&Request::Read) && requests.contains(&Request::Write) && !has_wait(commands)
}

/// Whether one of the commands is the documented `until consul catalog datacenters`.
fn has_wait(commands: &[Vec<String>]) -> bool {
    commands.array_windows().any(|[keyword, condition]| {
        *keyword == ["until"] && (condition.windows(2)).any(|it| it == ["catalog", "datacenters"])
    })
}

#[cfg(test)]
mod tests;
