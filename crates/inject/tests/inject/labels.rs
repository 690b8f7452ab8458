//! Tests that a backup of the application's labels contains what the servers need to start.

use super::*;

const LABELLED_KINDS: [&str; 4] = [
    "ServiceAccount",
    "Role",
    "RoleBinding",
    "PodDisruptionBudget",
];

fn selecting(labels: &Value) -> Value {
    let mut set = plain();
    set["spec"]["selector"] = json!({"matchLabels": labels});
    set["spec"]["template"]["metadata"]["labels"] = labels.clone();
    set
}

#[test]
fn all_objects_but_the_services_get_the_labels_of_the_selector() {
    let objects = objects(&selecting(&json!({"app": "kv"})).to_string());
    for kind in LABELLED_KINDS {
        assert_eq!(
            find(&objects, kind, "consul-convene")["metadata"]["labels"],
            json!({"app": "kv", "convene.dev/stateful-set": "consul"}),
        );
    }
    assert_eq!(
        find(&objects, "Service", "consul-0")["metadata"]["labels"],
        json!({"convene.dev/stateful-set": "consul"})
    );
}

#[test]
fn rerun_adds_missing_labels_only_to_generated_objects_and_overwrites_none() {
    let earlier = json!({"convene.dev/stateful-set": "consul", "app": "mine"});
    let updated = json!({"convene.dev/stateful-set": "consul", "app": "mine", "tier": "db"});
    let users_own = json!({"team": "a"});
    for (before, after) in [(&earlier, &updated), (&users_own, &users_own)] {
        let mut items = objects(&selecting(&json!({"app": "kv", "tier": "db"})).to_string());
        for object in &mut items {
            if object["metadata"]["name"] == "consul-convene" {
                object["metadata"]["labels"] = before.clone();
            }
        }
        let output = objects(&json!({"kind": "List", "items": items}).to_string());
        for kind in LABELLED_KINDS {
            let labels = &find(&output, kind, "consul-convene")["metadata"]["labels"];
            assert_eq!(labels, after, "{kind}");
        }
    }
}
