//! Test helpers shared by this crate and the tools built on it, which each compile this file.
#![allow(dead_code, reason = "each crate uses only some of the helpers")]

use super::model::{AgentState, DiskState, Known, Manifest, View};
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{Container, PodSpec};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The secret that [`with_secrets`] plants.
pub const SECRET: &str = "pl4nted";

/// Returns a copy of `view` with [`SECRET`] in the arguments, scripts and environment of every
/// container. It is planted last, because a test may have replaced any of these.
pub fn with_secrets(view: &View) -> View {
    let mut view = view.clone();
    let plant_in_pod = |pod: &mut PodSpec| {
        let init_containers = pod.init_containers.iter_mut().flatten();
        init_containers
            .chain(&mut pod.containers)
            .for_each(plant_secret);
    };
    view.edit_pod_spec(plant_in_pod);
    view.servers
        .iter_mut()
        .filter_map(|server| server.pod.as_mut()?.spec.as_mut())
        .for_each(plant_in_pod);
    view
}

/// Changes the manifest of a view's StatefulSet, but not the Pods that exist.
pub trait EditManifest {
    fn edit_json(&mut self, edit: impl FnOnce(&mut Value));

    /// Drops the fields that [`StatefulSetSpec`] lacks.
    fn edit_spec(&mut self, edit: impl FnOnce(&mut StatefulSetSpec)) {
        self.edit_json(|json| {
            let mut spec = typed(json.take());
            edit(&mut spec);
            *json = json!(spec);
        });
    }

    fn edit_pod_spec(&mut self, edit: impl FnOnce(&mut PodSpec)) {
        self.edit_spec(|spec| edit(spec.template.spec.as_mut().unwrap()));
    }

    /// Edits the first container, which runs the agent in all fixtures.
    fn edit_container(&mut self, edit: impl FnOnce(&mut Container)) {
        self.edit_pod_spec(|pod| edit(&mut pod.containers[0]));
    }
}

impl EditManifest for View {
    fn edit_json(&mut self, edit: impl FnOnce(&mut Value)) {
        let mut json = self.objects.manifest.json().clone();
        edit(&mut json);
        self.objects.manifest = Manifest::parse(json).unwrap();
    }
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
