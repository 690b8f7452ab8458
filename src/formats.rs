//! Converts what earlier versions of convene have stored, and what they must be able to read after
//! a rollback. No other module knows that there were earlier formats.
//!
//! | format | state file | cluster marker |
//! |---|---|---|
//! | 1 | has no `format`. `left` says that the server has left, so its data is old | has no `format`, no `id` and no `node_ids`. `left_out` has node IDs whose data is old |
//! | 2 | cannot have `null` for a name, a port or a list | can have two IDs. Keeps `claims` and `addresses` of format 3, but does not update them |
//! | 3 | the same as 2 | today's |
//!
//! Any other field that an earlier version did not write is unknown, and the rules allow for that.

use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const FORMAT: &str = "format";
const STATE_FORMAT: u32 = 2;
const MARKER_FORMAT: &str = "3";

/// The fields of the state file that cannot be `null`, each with what stands for "unknown".
fn placeholders() -> [(&'static str, Value); 3] {
    [
        ("node_name", json!("")),
        ("raft_peers", json!([])),
        ("server_port", json!(0)),
    ]
}

/// Returns a stored state file with today's fields.
pub fn read_state(mut stored: Map<String, Value>) -> Map<String, Value> {
    for (field, unknown) in placeholders() {
        if stored.get(field) == Some(&unknown) {
            stored.remove(field);
        }
    }
    if let Some(left) = stored.remove("left") {
        stored.insert("is_outdated".to_owned(), left);
    }
    stored
}

/// Returns a state with today's fields as it is stored.
pub fn write_state(state: Map<String, Value>) -> Map<String, Value> {
    let mut stored = Map::from_iter([(FORMAT.to_owned(), json!(STATE_FORMAT))]);
    for (field, value) in state {
        let field = if field == "is_outdated" {
            "left"
        } else {
            &field
        };
        stored.insert(field.to_owned(), value);
    }
    for (field, unknown) in placeholders() {
        if let Some(value @ Value::Null) = stored.get_mut(field) {
            *value = unknown;
        }
    }
    if let Some(Value::Object(recovery)) = stored.get_mut("recovery") {
        recovery.extend(["earlier_ids", "left_out"].map(|field| (field.to_owned(), json!([]))));
    }
    stored
}

/// Returns the data of a stored marker with today's keys.
pub fn read_marker(mut stored: BTreeMap<String, String>) -> BTreeMap<String, String> {
    if stored
        .get(FORMAT)
        .is_none_or(|format| format != MARKER_FORMAT)
    {
        stored.retain(|key, _| key != "claims" && key != "addresses");
    }
    if let Some(left_out) = stored.remove("left_out") {
        stored.insert("outdated_ids".to_owned(), left_out);
    }
    stored
}

/// Says that the data of a marker is up to date.
pub fn write_marker(stored: &mut BTreeMap<String, String>) {
    stored.insert(FORMAT.to_owned(), MARKER_FORMAT.to_owned());
}
