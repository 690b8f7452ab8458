//! Helpers for tests that inspect Kubernetes manifests.

use serde_json::{Value, json};

/// Replaces each `List` by its items.
pub fn without_lists(documents: Vec<Value>) -> Vec<Value> {
    let items = |document: Value| {
        document["items"]
            .as_array()
            .cloned()
            .unwrap_or(vec![document])
    };
    documents.into_iter().flat_map(items).collect()
}

/// Checks that convene knows the grace period of a Pod template, also without the Kubernetes API.
#[track_caller]
pub fn check_grace_period(template: &Value) {
    let pod = &template["spec"];
    let seconds = pod["terminationGracePeriodSeconds"].as_u64().unwrap_or(30);
    let containers = ["initContainers", "containers"].map(|list| pod[list].as_array());
    for container in containers.into_iter().flatten().flatten() {
        let mut variables = container["env"].as_array().into_iter().flatten();
        let told = variables.find(|variable| variable["name"] == "CONVENE_GRACE_PERIOD");
        if container.to_string().contains("/convene/convene") {
            let told = told.map(|variable| &variable["value"]);
            assert_eq!(told, Some(&json!(format!("{seconds}s"))), "{container}");
        }
    }
}
