//! Spreads the servers across zones.

use crate::values::object_at;
use convene_kubernetes::zones::constraint;
use serde_json::{Value, json};

/// Adds a zone constraint if the Pods have other `topologySpreadConstraints`, since any explicit
/// constraint disables the scheduler's default zone spreading. Does nothing if the user already has
/// a constraint or an affinity for zones.
pub fn spread_across_zones(pod_spec: &mut Value, selector: &Value) {
    let affinity_json = pod_spec["affinity"].to_string();
    let constraints = pod_spec.get_mut("topologySpreadConstraints");
    let Some(constraints) = constraints.and_then(Value::as_array_mut) else {
        return;
    };
    let mentions_zone = |json: &str| json.contains("/zone\"");
    if constraints.is_empty()
        || mentions_zone(&affinity_json)
        || mentions_zone(&json!(constraints).to_string())
    {
        return;
    }
    // On nodes without a zone label, the zone constraint makes the scheduler ignore all
    // `ScheduleAnyway` constraints, so duplicate those as anti-affinity.
    let fallback_terms: Vec<Value> = constraints
        .iter()
        .filter(|spread| {
            spread["whenUnsatisfiable"] == "ScheduleAnyway"
                && !affinity_json.contains(&spread["topologyKey"].to_string())
        })
        .map(as_anti_affinity)
        .collect();
    constraints.push(constraint(selector));
    if !fallback_terms.is_empty() {
        let anti_affinity = object_at(pod_spec, &["affinity", "podAntiAffinity"]);
        let preferred = &mut anti_affinity["preferredDuringSchedulingIgnoredDuringExecution"];
        match preferred {
            Value::Array(terms) => terms.extend(fallback_terms),
            _ => *preferred = json!(fallback_terms),
        }
    }
}

/// Converts a topology spread constraint into a preferred anti-affinity term.
fn as_anti_affinity(spread: &Value) -> Value {
    let mut term = json!({"topologyKey": spread["topologyKey"]});
    if let Some(selector) = spread.get("labelSelector") {
        term["labelSelector"] = selector.clone();
    }
    json!({"weight": 100, "podAffinityTerm": term})
}
