//! Converts between the stored formats of the state file and cluster marker and their current
//! fields. convene must read what earlier versions wrote, and write what they can read after a
//! rollback. Apart from [`convene_kubernetes::ownership`], which recognizes the marker by the keys
//! of every format, no other module depends on earlier formats.
//!
//! | format | state file | cluster marker |
//! |---|---|---|
//! | 1 | No `format` field. `left` means that the server has left, so its data is stale. | No `format`, `id` or `node_ids`. `left_out` lists the node IDs whose data is stale. |
//! | 2 | Does not allow `null` for a name, port or list. | May have two cluster IDs. A version that writes this format preserves format 3's `claims` and `addresses`, but does not update them. |
//! | 3 | Same as format 2. | The current format. |
//!
//! Any other field that an earlier version did not write is read as unknown, and the code that uses
//! the field must handle that case.

use convene_kubernetes::ownership::{MARKER_FORMAT, marker_key};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const FORMAT: &str = "format";
const STATE_FORMAT: u32 = 2;
/// The key under which [`read_marker`] returns format 1's `left_out`. It is never stored.
pub const OUTDATED_IDS: &str = "outdated_ids";

/// The state file fields that must not be `null`, each with its placeholder for "unknown".
fn placeholders() -> [(&'static str, Value); 3] {
    [
        ("node_name", json!("")),
        ("raft_peers", json!([])),
        ("server_port", json!(0)),
    ]
}

/// Converts a stored state file to the current fields.
pub fn read_state(mut stored: Map<String, Value>) -> Map<String, Value> {
    for (field, placeholder) in placeholders() {
        if stored.get(field) == Some(&placeholder) {
            stored.remove(field);
        }
    }
    if let Some(left) = stored.remove("left") {
        stored.insert("is_outdated".to_owned(), left);
    }
    stored
}

/// Converts the current fields to the stored state file format.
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
    for (field, placeholder) in placeholders() {
        if let Some(value @ Value::Null) = stored.get_mut(field) {
            *value = placeholder;
        }
    }
    // Earlier versions stored the lists `earlier_ids` and `left_out` in `recovery`. Keep writing
    // them, empty, so that those versions can read the file after a rollback.
    if let Some(Value::Object(recovery)) = stored.get_mut("recovery") {
        recovery.extend(["earlier_ids", "left_out"].map(|field| (field.to_owned(), json!([]))));
    }
    stored
}

/// Converts a stored marker's data to the current keys.
pub fn read_marker(mut stored: BTreeMap<String, String>) -> BTreeMap<String, String> {
    // An older version of convene preserves `claims` and `addresses` without updating them. If such
    // a version wrote the marker last, those entries may be stale, so discard them.
    if stored
        .get(marker_key::FORMAT)
        .is_none_or(|format| format != MARKER_FORMAT)
    {
        stored.retain(|key, _| key != marker_key::CLAIMS && key != marker_key::ADDRESSES);
    }
    if let Some(left_out) = stored.remove(marker_key::LEFT_OUT) {
        stored.insert(OUTDATED_IDS.to_owned(), left_out);
    }
    stored
}

/// Stamps a marker's data with the current format version.
pub fn stamp_marker_format(stored: &mut BTreeMap<String, String>) {
    stored.insert(marker_key::FORMAT.to_owned(), MARKER_FORMAT.to_owned());
}
