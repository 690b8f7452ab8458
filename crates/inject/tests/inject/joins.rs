//! Tests that servers outside a StatefulSet can still join it before it is ready.

use super::*;

const SERVER: &str = "-server";
const EXPECT_5: &str = "-bootstrap-expect=5";

/// Injects three servers behind the Service `peers`, and a workload of this kind that joins `host`.
/// Returns whether the Service then publishes unready Pods.
fn publishes(flag: &str, service_change: &Value, kind: &str, flags: &[&str], host: &str) -> bool {
    let mut set = stateful_set(&json!({"args": ["agent", SERVER, flag, "-retry-join=peers"]}));
    set["spec"]["replicas"] = json!(3);
    let mut service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "peers"},
        "spec": {"clusterIP": "None", "selector": set["spec"]["template"]["metadata"]["labels"]},
    });
    merge(&mut service, service_change);
    let join = format!("-retry-join={host}");
    let mut other = stateful_set(&json!({"args": ([&["agent", &join], flags].concat())}));
    let labels = json!({"app": "other"});
    other["kind"] = json!(kind);
    other["metadata"]["name"] = json!("other");
    other["spec"]["selector"] = json!({ "matchLabels": labels });
    other["spec"]["template"]["metadata"]["labels"] = labels;
    for object in [&mut set, &mut service, &mut other] {
        object["metadata"]["namespace"] = json!("kv");
    }
    let output = objects(&format!("---\n{service}\n---\n{set}\n---\n{other}\n"));
    find(&output, "Service", "peers")["spec"]["publishNotReadyAddresses"] == true
}

#[test]
fn service_is_recognized_in_every_form_of_its_name() {
    for (host, expected) in [
        ("peers", true),
        ("peers:8301", true),
        ("consul-0.peers", true),
        ("consul-$(N).peers.$(NAMESPACE).svc", true),
        ("consul-0.peers.kv.svc.cluster.local.:8301", true),
        ("peers.elsewhere.svc", false),
        ("other.peers.svc", false),
        ("peers.kv.example.com", false),
        ("10.0.0.1", false),
    ] {
        let actual = publishes(EXPECT_5, &json!({}), "Deployment", &[SERVER], host);
        assert_eq!(actual, expected, "{host}");
    }
}

#[test]
fn unready_pods_are_published_only_if_the_cluster_needs_the_other_servers() {
    for (flag, kind, flags, expected) in [
        (EXPECT_5, "StatefulSet", &[SERVER, EXPECT_5][..], true),
        ("-ui", "Deployment", &[SERVER, EXPECT_5], true),
        ("-ui", "Deployment", &[SERVER], false),
        ("-bootstrap-expect=3", "Deployment", &[SERVER], false),
        (EXPECT_5, "DaemonSet", &["-server=false"], false),
        (EXPECT_5, "Deployment", &[], false),
    ] {
        let actual = publishes(flag, &json!({}), kind, flags, "peers");
        assert_eq!(actual, expected, "{flag} {kind} {flags:?}");
    }
}

#[test]
fn only_a_headless_service_of_these_servers_is_changed() {
    for spec in [json!({"clusterIP": null}), json!({"selector": {"a": "b"}})] {
        let change = json!({ "spec": spec });
        assert!(!publishes(
            EXPECT_5,
            &change,
            "Deployment",
            &[SERVER],
            "peers"
        ));
    }
}
