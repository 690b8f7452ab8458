//! Tests the cases in which a server restarts without waiting for the restart lock.

use serde_json::json;
use std::net::SocketAddr;
use support::fake_agent::{RUN_UNTIL_SIGTERM, fake, run_fake, write_file};
use support::kubernetes::Kubernetes;
use support::mock_agent::{healthy, serve_agent};
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::stateful_set::{LOCK, api, delete};

/// Returns a server with a fake agent that is one of three voters, while another server holds the
/// restart lock. Its peers respond at their Pod IPs, but not at their per-Pod Service addresses.
fn with_lock_held(leader: bool) -> (Kubernetes, LocalServer) {
    let kubernetes = api();
    let mut server = fake(RUN_UNTIL_SIGTERM);
    // A server with data starts immediately.
    write_file(&server, "raft/raft.db", "data");
    let pods = [server.ip, new_ip(), new_ip()];
    kubernetes.create_stateful_set("consul-server", &pods);
    kubernetes.apply(LOCK, json!({"spec": {"holderIdentity": "consul-server-1"}}));
    let services = [server.ip, new_ip(), new_ip()].map(|ip| format!("{ip}:8300"));
    let leader = json!(if leader { &services[1] } else { "" });
    let voter = |address| json!({"ID": address, "Node": "", "Address": address, "Leader": false, "Voter": true});
    let mut responses = healthy(&server);
    responses["/v1/status/leader"] = leader;
    responses["/v1/status/peers"] = json!(services);
    responses["/v1/operator/raft/configuration"] =
        json!({"Servers": services.each_ref().map(voter)});
    pods[1..]
        .iter()
        .for_each(|pod| serve_peer(*pod, responses.clone()));
    let address = SocketAddr::new(server.ip, 8500);
    serve_agent(address, responses);
    server
        .in_kubernetes(&kubernetes)
        .set("CONSUL_HTTP_ADDR", &address.to_string())
        .set("CONVENE_GRACE_PERIOD", "1h");
    run_fake(&mut server, &[]);
    (kubernetes, server)
}

#[test]
fn servers_restart_immediately_if_all_service_addresses_changed() {
    let (kubernetes, server) = with_lock_held(true);
    kubernetes.apply(
        "services/consul-server-0",
        json!({"spec": {"clusterIPs": [new_ip()]}}),
    );
    server.until_logged("Restarting");
}

#[test]
fn leaderless_server_does_not_wait_for_the_restart_lock() {
    let (kubernetes, mut server) = with_lock_held(false);
    delete(&kubernetes, &mut server);
}
