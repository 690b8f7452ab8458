//! Converts the stored formats of the state file and cluster marker to their current fields.
//! convene reads every format, and writes what the last release can read after a rollback. Apart
//! from [`convene_kubernetes::ownership`], which recognizes the marker by the keys of every format,
//! no other module depends on a format.
//!
//! | format | state file | cluster marker |
//! |---|---|---|
//! | 1 | No `format` field. `left` means that the server has left, so its data is stale. | No `format`, `id` or `node_ids`. `left_out` lists the node IDs whose data is stale. |
//! | 2 | An unknown name, port or list is `null` or a placeholder. | May have two cluster IDs. Can hold format 3's `claims` and `addresses`, which are then stale. |
//! | 3 | Same as format 2. | The current format. Earlier builds preserve the keys that start with `convene.dev_`, but do not update them. |
//!
//! Any other missing field is read as unknown, and the code that uses the field must handle that.

use convene_kubernetes::ownership::{MARKER_FORMAT, marker_key};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The `format` that a state file is written with.
pub const STATE_FORMAT: u32 = 2;
/// The key under which [`read_marker`] returns format 1's `left_out`. It is never stored.
pub const OUTDATED_IDS: &str = "outdated_ids";

/// Removes the placeholders that stand for "unknown" in a stored state file.
pub fn read_state(mut stored: Map<String, Value>) -> Map<String, Value> {
    let placeholders = [
        ("node_name", json!("")),
        ("raft_peers", json!([])),
        ("server_port", json!(0)),
    ];
    for (field, placeholder) in placeholders {
        if stored.get(field) == Some(&placeholder) {
            stored.remove(field);
        }
    }
    stored
}

/// Converts a stored marker's data to the current keys.
pub fn read_marker(mut stored: BTreeMap<String, String>) -> BTreeMap<String, String> {
    // Only the current format keeps `claims` and `addresses` up to date.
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
