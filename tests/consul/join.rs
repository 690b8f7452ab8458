//! Tests the readiness probe that joins servers started by `convene init`.

use crate::cli::join::{PROVIDER, SELECTOR};
use serde_json::json;
use std::net::SocketAddr;
use std::process::Command;
use support::command::consul_binary;
use support::deadline::BoundedOutput;
use support::kubernetes::Kubernetes;
use support::local_cluster::until_voters;
use support::server::{LocalServer, new_ip};
use support::subcommands::init;

/// Neither server discovers the other at startup, so only the probe can join them. The probe also
/// records that the server is in the cluster, even without permission to read its Pod.
#[test]
#[ignore = "needs consul"]
fn probe_joins_servers_that_did_not_discover_each_other() {
    let consul = consul_binary();
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    kubernetes.fail("GET", "pods/", 403);
    let mut servers = ["a", "b"].map(LocalServer::new);
    for server in &mut servers {
        server.in_kubernetes(&kubernetes);
    }
    // Both time out waiting for the other's address.
    std::thread::scope(|scope| {
        for server in &mut servers {
            let command = server.consul(&consul, &["-server"]);
            scope.spawn(move || assert_eq!(init(server, &[SELECTOR, "--expect=2"], &command), 0));
        }
    });
    for server in &mut servers {
        assert_eq!(server.rendered_config()["retry_join"], json!([PROVIDER]));
        kubernetes.create_or_replace_pod(&server.name, server.ip);
        let rendered = format!("-config-file={}/convene/agent.json", server.data.display());
        let mut agent = Command::new(&consul);
        agent.args(&server.consul(&consul, &["-server", &rendered])[1..]);
        // Consul's own cloud auto-join must not find a real Kubernetes cluster.
        agent.env_clear().env("HOME", &server.data);
        server.spawn(agent);
    }
    let [first, _] = &servers;
    first.until("a probe that records the cluster", || {
        first.convene(["check", "ready"]).bounded_output().unwrap();
        (first.json("convene/state.json")["in_cluster"] == true).then_some(())
    });
    until_voters(first, 2);
}
