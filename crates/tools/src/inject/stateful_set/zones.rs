//! Spreads the servers over zones.

use crate::inject::values::within;
use crate::zones::constraint;
use serde_json::{Value, json};

/// Adds a rule for zones if the Pods have a topologySpreadConstraint, for example by host name:
/// with any constraint, Kubernetes does not spread them over zones by itself. Changes nothing if
/// the user has a rule for zones.
pub fn spread_over_zones(pod: &mut Value, selector: &Value) {
    let affinity = pod["affinity"].to_string();
    let rules = pod.get_mut("topologySpreadConstraints");
    let Some(rules) = rules.and_then(Value::as_array_mut) else {
        return;
    };
    let is_about_zones = |rules: &str| rules.contains("/zone\"");
    if rules.is_empty() || is_about_zones(&affinity) || is_about_zones(&json!(rules).to_string()) {
        return;
    }
    // If the nodes have no zones, Kubernetes ignores all constraints with ScheduleAnyway because of
    // the one for zones. So an anti-affinity repeats them.
    let soft: Vec<Value> = rules
        .iter()
        .filter(|rule| {
            rule["whenUnsatisfiable"] == "ScheduleAnyway"
                && !affinity.contains(&rule["topologyKey"].to_string())
        })
        .map(as_anti_affinity)
        .collect();
    rules.push(constraint(selector));
    if !soft.is_empty() {
        let anti_affinity = within(pod, &["affinity", "podAntiAffinity"]);
        let preferred = &mut anti_affinity["preferredDuringSchedulingIgnoredDuringExecution"];
        match preferred {
            Value::Array(terms) => terms.extend(soft),
            _ => *preferred = json!(soft),
        }
    }
}

/// Returns a preferred anti-affinity that spreads Pods as a topology spread constraint does.
fn as_anti_affinity(rule: &Value) -> Value {
    let mut term = json!({"topologyKey": rule["topologyKey"]});
    if let Some(selector) = rule.get("labelSelector") {
        term["labelSelector"] = selector.clone();
    }
    json!({"weight": 100, "podAffinityTerm": term})
}
