//! Tests the `retry_join` list that convene renders for the agent.

use serde_json::{Value, json};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use support::dns::serve_names;
use support::fake_agent::{agent, fake};
use support::http::accept;
use support::kubernetes::Kubernetes;
use support::mock_agent::healthy;
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::stateful_set::installed;
use support::subcommands::init;

pub const SELECTOR: &str = "--discover=k8s:app=consul";

/// The same selector in Consul's cloud auto-join syntax.
pub const PROVIDER: &str = r#"provider=k8s namespace="demo" label_selector="app=consul""#;

/// Returns a server that has data and was a cluster member.
fn member() -> LocalServer {
    let server = fake("");
    let state = json!({"node_name": server.name, "server": true, "in_cluster": true});
    for (file, text) in [
        ("raft/raft.db", "data"),
        ("convene/state.json", &state.to_string()),
    ] {
        let path = server.data.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    server
}

/// Runs `convene init`, and returns the agent's `retry_join`.
fn join_list(server: &mut LocalServer, options: &[&str]) -> Value {
    let command = agent(server);
    assert_eq!(init(server, options, &command), 0);
    server.rendered_config()["retry_join"].clone()
}

fn serf(ip: IpAddr) -> String {
    format!("{ip}:8301")
}

#[test]
fn unresponsive_server_stays_in_the_join_list() {
    let (running, unresponsive) = (LocalServer::new("running"), new_ip());
    serve_peer(running.ip, healthy(&running));
    accept(SocketAddr::new(unresponsive, 8300), std::mem::forget);
    let source = format!("--discover=static:{},{unresponsive}", running.ip);
    assert_eq!(
        join_list(&mut member(), &[&source]),
        json!([serf(running.ip), serf(unresponsive)])
    );
}

#[test]
fn failed_lookup_keeps_the_other_addresses() {
    let (mut server, other) = (member(), new_ip());
    let source = format!("--discover=static:failing.test,{other}");
    server.set("CONVENE_NAMESERVER", &serve_names(&[]).to_string());
    assert_eq!(
        join_list(&mut server, &[&source]),
        json!([serf(other), "failing.test"])
    );
    assert_eq!(server.count("DiscoveryFailed"), 1);
}

#[test]
fn join_list_has_every_name_except_the_servers_own() {
    let (mut server, other) = (member(), new_ip());
    let nameserver = serve_names(&[
        ("all.test", &[server.ip]),
        ("alias.test", &[server.ip]),
        ("consul-server-0.test", &[]),
        ("other.test", &[other]),
        ("later.test", &[]),
    ]);
    server.set("CONVENE_NAMESERVER", &nameserver.to_string());
    for (source, expected) in [
        ("dns:all.test", json!(["all.test"])),
        (
            "static:alias.test,consul-server-0.test,other.test,later.test:9301",
            json!([serf(other), "other.test", "later.test:9301"]),
        ),
    ] {
        let source = format!("--discover={source}");
        assert_eq!(join_list(&mut server, &[&source]), expected);
    }
}

/// Returns a server with data, whose Pod has no address in the Kubernetes API yet.
fn member_in_kubernetes() -> (Kubernetes, LocalServer) {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let mut server = member();
    server.in_kubernetes(&kubernetes);
    (kubernetes, server)
}

#[test]
fn servers_that_start_together_wait_for_each_others_addresses() {
    let (kubernetes, mut server) = member_in_kubernetes();
    let others = [new_ip(), new_ip()];
    kubernetes.create_or_replace_pod("consul-server-1", others[0]);
    // The last Pod gets its address only after convene has listed the Pods.
    accept(SocketAddr::new(others[0], 8300), move |_| {
        kubernetes.create_or_replace_pod("consul-server-2", others[1]);
    });
    assert_eq!(
        join_list(&mut server, &[SELECTOR, "--expect=3"]),
        json!([serf(others[0]), serf(others[1]), PROVIDER])
    );
}

/// Cluster DNS keeps repeating the answer from before the other Pods existed.
#[test]
fn first_pod_does_not_wait_for_empty_pods_that_dns_lacks() {
    let (_kubernetes, [mut first, second, _]) = installed("30s");
    serve_peer(second.ip, json!({"/v1/status/peers": []}));
    let nameserver = serve_names(&[("all.test", &[first.ip])]);
    first.set("CONVENE_NAMESERVER", &nameserver.to_string());
    assert_eq!(
        join_list(&mut first, &["--discover=dns:all.test", "--expect=3"]),
        json!(["all.test"])
    );
    assert_eq!(first.count("PeerUnknown"), 0);
}

#[test]
fn forbidden_error_names_the_missing_rbac_rule() {
    let (kubernetes, mut server) = member_in_kubernetes();
    kubernetes.fail("GET", "pods", 403);
    assert_eq!(join_list(&mut server, &[SELECTOR]), json!([PROVIDER]));
    let line = server.logged("DiscoveryFailed").unwrap();
    let rule = r#"{apiGroups: [""], resources: [pods], verbs: [list]}"#;
    assert!(line["failure"].as_str().unwrap().contains(rule), "{line}");
    assert!(include_str!("../../deploy/examples/init-container-selector.yaml").contains(rule));
}

#[test]
fn client_keeps_discovered_servers_if_another_source_is_slow() {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let (mut client, other) = (LocalServer::new("client"), new_ip());
    kubernetes.create_or_replace_pod("consul-server-0", other);
    let unresponsive = std::net::UdpSocket::bind((new_ip(), 0)).unwrap();
    client.in_kubernetes(&kubernetes).fake_agent("");
    client.set(
        "CONVENE_NAMESERVER",
        &unresponsive.local_addr().unwrap().to_string(),
    );
    let data = format!("-data-dir={}", client.data.display());
    let command = ["consul", "agent", &data].map(str::to_owned);
    let options = [SELECTOR, "--discover=srv:_serf._tcp.consul.test"];
    assert_eq!(init(&mut client, &options, &command), 0);
    assert_eq!(
        client.rendered_config()["retry_join"],
        json!([serf(other), PROVIDER])
    );
}
