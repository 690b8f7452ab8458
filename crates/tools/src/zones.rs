//! How Kubernetes spreads servers over zones.

use serde::Serialize;
use serde_json::{Value, json};

/// The label of a node that names its zone.
pub const ZONE: &str = "topology.kubernetes.io/zone";

/// Returns the constraint that spreads the selected Pods over zones. It blocks no Pod, since a
/// volume may exist in only one zone.
pub fn constraint(selector: &impl Serialize) -> Value {
    json!({
        "maxSkew": 1,
        "topologyKey": ZONE,
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": selector,
    })
}
