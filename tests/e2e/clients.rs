//! Tests that clients join the servers, and rejoin them after the servers' addresses change.

use reqwest::Method;
use serde_json::{Value, json};
use std::net::IpAddr;
use support::namespace::{TestNamespace, address, is_ready};

const CLIENTS: &str = "app.kubernetes.io/component=client";

/// Applies `deploy/client` without its hostPort, which the namespace's Pod Security level forbids.
fn apply_clients(servers: &TestNamespace) {
    let no_host_port =
        json!([{"op": "remove", "path": "/spec/template/spec/containers/0/ports/0/hostPort"}]);
    servers.apply(
        "client",
        json!([{"target": {"kind": "DaemonSet"}, "patch": no_host_port.to_string()}]),
    );
}

/// Returns the leader address that a client reports.
fn leader(servers: &TestNamespace, client: &Value) -> Option<IpAddr> {
    servers.agent(address(client)?).leader()
}

#[test]
fn clients_rejoin_after_all_server_addresses_change() {
    let servers = TestNamespace::new(&["pod-ip"]);
    // The clients start before the servers.
    apply_clients(&servers);
    servers.apply("server", json!([]));
    let before = servers.wait_for_cluster(3);
    let all_report_leader_among = |voters: &[support::agent::ListedVoter]| {
        let clients = servers.pods(CLIENTS);
        let reports_leader = |client: &Value| {
            voters
                .iter()
                .any(|voter| leader(&servers, client) == Some(voter.ip))
        };
        clients.len() == 3
            && clients
                .iter()
                .all(|client| is_ready(client) && reports_leader(client))
    };
    servers.wait_for("clients that joined", || all_report_leader_among(&before));

    servers.kubectl("delete statefulset consul-server --cascade=foreground");
    servers.apply("server", json!([]));
    let after = servers.wait_for_cluster(3);
    assert!(
        after
            .iter()
            .all(|new| before.iter().all(|old| old.ip != new.ip)),
        "{before:?} {after:?}"
    );
    servers.wait_for("clients that joined again", || {
        all_report_leader_among(&after)
    });
}

/// With TLS, clients lose their connections when the servers restart. If a client then stops
/// without leaving, Consul rejects the next client on that node.
#[test]
fn all_clients_return_after_a_rollout_of_servers_and_clients() {
    let (mut servers, _) = TestNamespace::with_running_cluster(&["secure"]);
    servers.components = &["acls", "tls", "gossip-encryption"];
    apply_clients(&servers);
    servers.components = &["secure"];
    let are_alive = || {
        let members = servers.request_any(Method::GET, "/v1/agent/members", "");
        let clients = servers.pods(CLIENTS);
        let is_alive = |client: &Value| {
            members.as_array().into_iter().flatten().any(|member| {
                member["Name"] == client["spec"]["nodeName"]
                    && member["Addr"] == json!(address(client))
                    && member["Status"] == 1
            })
        };
        clients.len() == 3 && clients.iter().all(is_alive)
    };
    servers.wait_for("clients that joined", are_alive);
    servers.kubectl("rollout restart statefulset/consul-server");
    servers.wait_for_rollout("statefulset/consul-server");
    // A withdrawal needs the token's permissions, and the leader's gossip port behind its Service.
    // On a busy machine, one can time out.
    let has_withdrawn = |ordinal| {
        let state = servers.exec(&servers.pod(ordinal), "cat /consul/data/convene/state.json");
        let state: Value = serde_json::from_str(&state.unwrap()).unwrap();
        state["last_restart"]["withdrawal"].is_number()
    };
    assert!((0..3).any(has_withdrawn));
    servers
        .run_commands("applications.md", "A client on each node")
        .unwrap();
    servers.wait_for("clients that joined again", are_alive);
}

/// A DaemonSet replaces every outdated Pod that is not Ready, regardless of `maxUnavailable`.
#[test]
fn rollout_without_a_leader_stops_at_the_first_client() {
    /// Kubernetes' default threshold is three.
    const PROBE_FAILURES: u64 = 4;
    let (servers, _) = TestNamespace::with_running_cluster(&[]);
    apply_clients(&servers);
    servers.wait_for_rollout("daemonset/consul-client");
    let old = servers.pods(CLIENTS);
    let failures = |client: &Value| -> u64 {
        let uid = client["metadata"]["uid"].as_str().unwrap();
        let selector = format!("--field-selector=involvedObject.uid={uid},reason=Unhealthy");
        let events = servers.get(&format!("events {selector}"));
        events.iter().filter_map(|it| it["count"].as_u64()).sum()
    };
    servers.kubectl("delete statefulset consul-server --cascade=foreground");
    for client in &old {
        let before = failures(client);
        servers.wait_for("failed probes", || {
            failures(client) >= before + PROBE_FAILURES
        });
    }

    servers.kubectl("rollout restart daemonset consul-client");
    let is_old = |pod: &Value| {
        (old.iter()).any(|it| it["metadata"]["uid"] == pod["metadata"]["uid"])
            && pod["metadata"]["deletionTimestamp"].is_null()
    };
    servers.wait_for("a new client that fails its probe", || {
        (servers.pods(CLIENTS).iter()).any(|pod| {
            pod["metadata"]["deletionTimestamp"].is_null() && !is_old(pod) && failures(pod) > 0
        })
    });
    let clients = servers.pods(CLIENTS);
    assert_eq!(clients.iter().filter(|pod| is_old(pod)).count(), 2);
    assert!(clients.iter().all(|pod| is_ready(pod) == is_old(pod)));
    servers.apply("server", json!([]));
    servers.wait_for_rollout("daemonset/consul-client");
}

#[test]
fn an_application_starts_once_its_agent_has_joined() {
    let servers = TestNamespace::new(&[]);
    servers.apply("examples/sidecar", json!([]));
    let applications = || servers.pods("app.kubernetes.io/name=app");
    let is_running =
        |pod: &Value| !pod["status"]["containerStatuses"][0]["state"]["running"].is_null();
    let is_waiting_for_agent =
        |pod: &Value| pod["status"]["initContainerStatuses"][1]["state"]["running"].is_object();
    servers.wait_for("agents that wait", || {
        applications()
            .iter()
            .filter(|pod| is_waiting_for_agent(pod))
            .count()
            == 2
    });
    assert!(!applications().iter().any(is_running));
    servers.apply("server", json!([]));
    servers.wait_for_cluster(3);
    servers.wait_for("applications that run", || {
        applications()
            .iter()
            .all(|pod| is_running(pod) && is_ready(pod))
    });
    assert!(
        applications()
            .iter()
            .all(|pod| pod["status"]["containerStatuses"][0]["restartCount"] == 0)
    );
}

#[test]
fn existing_clients_get_tcp_and_udp_host_ports() {
    let mut servers = TestNamespace::new(&[]);
    // The clients use hostPorts. This test only inspects the DaemonSet, so no Pod is scheduled.
    servers.allow_root();
    let unschedulable =
        json!([{"op": "add", "path": "/spec/template/spec/nodeSelector", "value": {"no": "node"}}]);
    let patches = json!([{"target": {"kind": "DaemonSet"}, "patch": unschedulable.to_string()}]);
    servers.apply("client", patches.clone());
    servers.components = &["node-address"];
    servers.customize("client", servers.components, patches);
    servers.kubectl(&format!(
        "apply --server-side --force-conflicts -k {}",
        servers.directory.path().display()
    ));
    let client = servers.get("daemonset consul-client").remove(0);
    let ports = client["spec"]["template"]["spec"]["containers"][0]["ports"]
        .as_array()
        .unwrap();
    let gossip: Vec<_> = ports
        .iter()
        .filter(|port| port["hostPort"] == 8301)
        .map(|port| &port["protocol"])
        .collect();
    assert_eq!(gossip, ["TCP", "UDP"]);
}
