//! Test helpers shared by the doctor checks and the rescue rules. Both crates compile this file.

use super::cluster::{AgentState, DiskState, Known, View};
use serde::de::DeserializeOwned;
use serde_json::Value;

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
