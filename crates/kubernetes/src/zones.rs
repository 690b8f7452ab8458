//! The topology spread constraint that distributes servers across zones.

use serde::Serialize;
use serde_json::{Value, json};

/// The well-known node label for the availability zone.
pub const ZONE: &str = "topology.kubernetes.io/zone";

/// Returns a constraint that spreads the selected Pods across zones. It is a soft constraint,
/// because a zonal volume may pin a Pod to one zone.
pub fn constraint(selector: &impl Serialize) -> Value {
    json!({
        "maxSkew": 1,
        "topologyKey": ZONE,
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": selector,
    })
}
