//! Test helpers shared by the doctor checks and the rescue rules. Both crates compile this file.

use super::cluster::{AgentState, DiskState, Known, View};
use k8s_openapi::api::core::v1::Container;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The secret that [`with_secrets`] plants.
pub const SECRET: &str = "pl4nted";

/// Returns a copy of `view` with [`SECRET`] in the arguments, scripts and environment of every
/// container. It is planted last, because a test may have replaced any of these.
pub fn with_secrets(view: &View) -> View {
    let mut view = view.clone();
    let objects = &mut view.objects;
    plant_secret(&mut objects.container);
    let pods = view
        .servers
        .iter_mut()
        .filter_map(|server| server.pod.as_mut()?.spec.as_mut());
    for pod in pods
        .chain(&mut objects.stateful_set.template.spec)
        .chain([&mut objects.pod_spec])
    {
        let init_containers = pod.init_containers.iter_mut().flatten();
        init_containers
            .chain(&mut pod.containers)
            .for_each(plant_secret);
    }
    view
}

fn plant_secret(container: &mut Container) {
    let variable = typed(json!({"name": "LICENSE", "value": SECRET}));
    container.env.get_or_insert_default().push(variable);
    let flag = format!("-encrypt={SECRET}");
    if let Some(words) = container.args.as_mut().or(container.command.as_mut()) {
        match words.iter_mut().find(|word| word.contains(" agent ")) {
            Some(script) => *script = script.replace(" agent ", &format!(" agent {flag} ")),
            None => words.push(flag),
        }
    }
}

#[track_caller]
pub fn assert_no_secret(output: &str) {
    assert!(!output.contains(SECRET), "{output}");
}

/// Deserializes a JSON literal into the type that the caller expects.
pub fn typed<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Returns `view` after applying `change` to it.
pub fn changed(mut view: View, change: impl FnOnce(&mut View)) -> View {
    change(&mut view);
    view
}

/// Returns the value inside `fact`. Panics if it is unknown.
pub fn known<T>(fact: &mut Known<T>) -> &mut T {
    let Known::Is(fact) = fact else {
        panic!("unknown")
    };
    fact
}

/// Returns a server's agent state, for the test to modify.
pub fn agent(view: &mut View, server_index: usize) -> &mut AgentState {
    known(&mut view.servers[server_index].agent)
}

/// Returns a server's disk state, for the test to modify.
pub fn disk(view: &mut View, server_index: usize) -> &mut DiskState {
    known(&mut view.servers[server_index].disk)
}

/// Asserts that the runbook shows `output` for `command`. With `UPDATE` set, rewrites the runbook
/// instead.
pub fn assert_matches_runbook(command: &str, output: &str) {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/runbook.md");
    let (page, block_start) = (
        std::fs::read_to_string(path).unwrap(),
        format!("```console\n$ {command}\n"),
    );
    let (before, rest) = page.split_once(&block_start).unwrap();
    let (documented_output, after) = rest.split_once("\n```\n").unwrap();
    let output = anstream::adapter::strip_str(output).to_string();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, format!("{before}{block_start}{output}\n```\n{after}")).unwrap();
    } else {
        assert_eq!(documented_output, output, "run `make reference`");
    }
}
