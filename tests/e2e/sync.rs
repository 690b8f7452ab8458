//! Tests that `convene sync` registers applications while they are ready, and that a rollout waits
//! for the registration.

use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use support::namespace::{TestNamespace, is_ready};

const WEB: &str = "app.kubernetes.io/name=web";
const REPLICAS: usize = 5;

/// Applies clients with `convene sync`, but without the hostPort, which the namespace's Pod
/// Security level forbids.
fn apply_clients(servers: &TestNamespace) {
    let container = "/spec/template/spec/containers/0";
    // The test stops all clients at once. With Consul's default, a server can miss a leave message
    // and then lists the next client with that name as failed until convene repairs it.
    let gossip = "-hcl=gossip_lan { retransmit_mult = 20 }";
    let client = json!([
        {"op": "remove", "path": format!("{container}/ports/0/hostPort")},
        {"op": "add", "path": format!("{container}/args/-"), "value": gossip},
    ]);
    // Give the ClusterRoleBinding a unique name, because concurrent tests may create one too.
    let unique_name =
        json!([{"op": "replace", "path": "/metadata/name", "value": servers.namespace}]);
    let patches = json!([
        {"target": {"kind": "DaemonSet"}, "patch": client.to_string()},
        {"target": {"kind": "ClusterRoleBinding"}, "patch": unique_name.to_string()},
    ]);
    servers.kubectl(&format!(
        "create configmap consul-sync --from-literal=namespaces={}",
        servers.namespace
    ));
    servers.apply("client", patches);
}

/// Schedules the clients on all nodes or on none.
fn set_clients_scheduled(servers: &TestNamespace, is_scheduled: bool) {
    let selector = if is_scheduled {
        Value::Null
    } else {
        json!({"no": "node"})
    };
    let change = json!({"spec": {"template": {"spec": {"nodeSelector": selector}}}}).to_string();
    servers
        .try_kubectl(&["patch", "daemonset", "consul-client", "-p", &change])
        .unwrap();
}

/// Returns the addresses of the application's passing instances in Consul.
fn instances(servers: &TestNamespace) -> BTreeSet<String> {
    let found = servers.request_any(Method::GET, "/v1/health/service/web?passing", "");
    let address = |instance: &Value| instance["Service"]["Address"].as_str().unwrap().to_owned();
    found.as_array().unwrap().iter().map(address).collect()
}

/// Returns the IPs of the application's Pods, excluding terminating ones.
fn pod_ips(servers: &TestNamespace) -> BTreeSet<String> {
    let pods = servers.pods(WEB).into_iter();
    pods.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
        .map(|pod| pod["status"]["podIP"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn a_rollout_waits_until_consul_has_the_new_pods() {
    let (mut servers, _) = TestNamespace::with_running_cluster(&[]);
    servers.components = &["sync"];
    apply_clients(&servers);
    servers.apply_manifest(include_str!("web.yaml"));
    servers.wait_for_rollout("deployment/web");
    assert_eq!(pod_ips(&servers).len(), REPLICAS);
    assert_eq!(instances(&servers), pod_ips(&servers));

    set_clients_scheduled(&servers, false);
    servers.wait_for("the clients to terminate", || {
        servers
            .pods("app.kubernetes.io/component=client")
            .is_empty()
    });
    servers.kubectl("rollout restart deployment web");
    let new_pod = || servers.pods(WEB).into_iter().find(|pod| !is_ready(pod));
    let is_running = |pod: Value| pod["status"]["containerStatuses"][0]["ready"] == true;
    servers.wait_for("a Pod that waits for Consul", || {
        new_pod().is_some_and(is_running)
    });
    // The old Pods stay Ready, although Consul lists none of them.
    assert_eq!(
        servers.pods(WEB).iter().filter(|pod| is_ready(pod)).count(),
        REPLICAS
    );
    set_clients_scheduled(&servers, true);
    servers.wait_for_rollout("deployment/web");
    let new = pod_ips(&servers);
    assert_eq!(new.len(), REPLICAS);
    assert!(instances(&servers).is_superset(&new));
    // The last old Pod has only just started terminating.
    servers.wait_for("the old instances to be deregistered", || {
        instances(&servers) == new
    });
    servers.kubectl(&format!("delete clusterrolebinding {}", servers.namespace));
}
