//! Spreads the servers across zones.

use crate::inject::values::object_at;
use crate::zones::constraint;
use serde_json::{Value, json};

/// Adds a zone constraint if the Pods have other `topologySpreadConstraints`, since any explicit
/// constraint disables the scheduler's default zone spreading. Does nothing if the user already has
/// a constraint or an affinity for zones.
pub fn spread_across_zones(pod: &mut Value, selector: &Value) {
    let affinity = pod["affinity"].to_string();
    let rules = pod.get_mut("topologySpreadConstraints");
    let Some(rules) = rules.and_then(Value::as_array_mut) else {
        return;
    };
    let mentions_zone = |json: &str| json.contains("/zone\"");
    if rules.is_empty() || mentions_zone(&affinity) || mentions_zone(&json!(rules).to_string()) {
        return;
    }
    // On nodes without a zone label, the zone constraint makes the scheduler ignore all
    // `ScheduleAnyway` constraints, so duplicate those as anti-affinity.
    let fallback_terms: Vec<Value> = rules
        .iter()
        .filter(|rule| {
            rule["whenUnsatisfiable"] == "ScheduleAnyway"
                && !affinity.contains(&rule["topologyKey"].to_string())
        })
        .map(as_anti_affinity)
        .collect();
    rules.push(constraint(selector));
    if !fallback_terms.is_empty() {
        let anti_affinity = object_at(pod, &["affinity", "podAntiAffinity"]);
        let preferred = &mut anti_affinity["preferredDuringSchedulingIgnoredDuringExecution"];
        match preferred {
            Value::Array(terms) => terms.extend(fallback_terms),
            _ => *preferred = json!(fallback_terms),
        }
    }
}

/// Converts a topology spread constraint into a preferred anti-affinity term.
fn as_anti_affinity(rule: &Value) -> Value {
    let mut term = json!({"topologyKey": rule["topologyKey"]});
    if let Some(selector) = rule.get("labelSelector") {
        term["labelSelector"] = selector.clone();
    }
    json!({"weight": 100, "podAffinityTerm": term})
}
