//! Helpers for tests that build or inspect Kubernetes manifests.

use json_patch::merge;
use serde_json::{Value, json};

/// Returns a StatefulSet of three servers, with a merge patch applied to their container.
pub fn stateful_set(change: &Value) -> Value {
    let mounts = json!([{"name": "data", "mountPath": "/consul/data"}]);
    let mut container =
        json!({"name": "consul", "image": "hashicorp/consul:1.22.6", "volumeMounts": mounts});
    merge(&mut container, change);
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "consul"},
        "spec": {
            "serviceName": "consul", "replicas": 3, "selector": {"matchLabels": {"app": "consul"}},
            "template": {"metadata": {"labels": {"app": "consul"}}, "spec": {"containers": [container]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}],
        },
    })
}

/// Replaces each `List` with its items.
pub fn without_lists(documents: Vec<Value>) -> Vec<Value> {
    let items = |document: Value| {
        document["items"]
            .as_array()
            .cloned()
            .unwrap_or(vec![document])
    };
    documents.into_iter().flat_map(items).collect()
}

/// Asserts that every convene container gets the Pod's grace period in `CONVENE_GRACE_PERIOD`, so
/// that it does not depend on the Kubernetes API for it.
#[track_caller]
pub fn check_grace_period(template: &Value) {
    let pod = &template["spec"];
    let seconds = pod["terminationGracePeriodSeconds"].as_u64().unwrap_or(30);
    let containers = ["initContainers", "containers"].map(|list| pod[list].as_array());
    for container in containers.into_iter().flatten().flatten() {
        let mut variables = container["env"].as_array().into_iter().flatten();
        let configured = variables.find(|variable| variable["name"] == "CONVENE_GRACE_PERIOD");
        if container.to_string().contains("/convene/convene") {
            let configured = configured.map(|variable| &variable["value"]);
            assert_eq!(
                configured,
                Some(&json!(format!("{seconds}s"))),
                "{container}"
            );
        }
    }
}
