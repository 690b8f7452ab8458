//! Tests that convene takes nothing for granted that it does not know: whether a server has left, how
//! many servers a cluster has, and at which port they listen.

use super::cluster::{start, three, until_voters};
use crate::support::kubernetes::Kubernetes;
use crate::support::server::{Server, new_ip};
use crate::support::skip::needs_consul;
use serde_json::json;
use std::net::SocketAddr;
use std::process::Command;

const MARKER: &str = "configmaps/consul-server-cluster";

/// Returns the names of the claims that keep the cluster marker, sorted.
pub fn owners(kubernetes: &Kubernetes) -> Vec<String> {
    let marker = kubernetes.get(MARKER);
    let owners = marker["metadata"]["ownerReferences"].as_array().unwrap();
    let mut names: Vec<String> = owners
        .iter()
        .map(|owner| owner["name"].as_str().unwrap().to_owned())
        .collect();
    names.sort();
    names
}

/// Server 0 is lost with its disk. Then somebody scales to 1, so that both servers with data stop.
/// Their claims must keep the marker: otherwise Kubernetes deletes it together with the lost claim, and
/// the next start is a new cluster.
#[test]
fn servers_that_could_not_leave_keep_the_marker() {
    let Some(consul) = needs_consul("servers_that_could_not_leave_keep_the_marker") else {
        return;
    };
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let mut servers = [0, 1, 2].map(|number| Server::new(&format!("consul-server-{number}")));
    let ips = servers.each_ref().map(|server| server.ip);
    kubernetes.stateful_set("consul-server", &ips);
    for server in &mut servers {
        kubernetes.claim(&server.name, &server.data);
        server
            .in_kubernetes(&kubernetes)
            .set("CONVENE_GRACE_PERIOD", "20s");
        let command = server.consul(&consul, &["-server"]);
        server.run(&[], &command);
    }
    for server in &servers {
        server.until_logged("Ready");
    }
    let [lost, others @ ..] = &mut servers;
    lost.kill();
    kubernetes.apply(
        "statefulsets/consul-server",
        json!({"spec": {"replicas": 1}}),
    );
    for server in &*others {
        kubernetes.terminate(&server.name);
        server.signal(nix::sys::signal::Signal::SIGTERM);
    }
    for server in others {
        assert_eq!(server.end(), 0);
        server.until_logged("NotLeft");
    }
    let owners = owners(&kubernetes);
    for server in ["consul-server-1", "consul-server-2"] {
        assert!(owners.contains(&format!("data-{server}")), "{owners:?}");
    }
}

/// One of two voters leaves, but gossip loses its message. If the other one still counted on it, it would
/// have no quorum.
#[test]
fn a_server_leaves_although_gossip_loses_its_message() {
    let Some(consul) = needs_consul("a_server_leaves_although_gossip_loses_its_message") else {
        return;
    };
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let mut servers = [0, 1].map(|number| Server::new(&format!("consul-server-{number}")));
    let ips = servers.each_ref().map(|server| server.ip);
    kubernetes.stateful_set("consul-server", &ips);
    // Servers that join still learn of each other, by TCP.
    let silent = r#"-hcl=gossip_lan { gossip_interval = "1h", probe_interval = "1h" }"#;
    for server in &mut servers {
        kubernetes.claim(&server.name, &server.data);
        server.in_kubernetes(&kubernetes);
        let command = server.consul(&consul, &["-server", silent]);
        server.run(&[], &command);
    }
    for server in &servers {
        server.until_logged("Ready");
    }
    kubernetes.apply(
        "statefulsets/consul-server",
        json!({"spec": {"replicas": 1}}),
    );
    let [first, last] = &mut servers;
    kubernetes.terminate(&last.name);
    assert_eq!(last.stop(), 0);
    last.until_logged("Left");
    until_voters(first, 1);
}

/// Two of three servers of plain Consul are lost. Only then does somebody add convene, which has never
/// seen the cluster's other servers.
#[test]
fn a_server_that_was_never_ready_with_convene_recovers() {
    let Some(consul) = needs_consul("a_server_that_was_never_ready_with_convene_recovers") else {
        return;
    };
    let (mut servers, options) = three();
    let joins = servers
        .each_ref()
        .map(|server| format!("-retry-join={}", server.ip));
    for server in &mut servers {
        let mut words = vec!["-server", "-bootstrap-expect=3"];
        let name = format!("-node={}", server.name);
        words.extend(joins.iter().chain([&name]).map(String::as_str));
        let words = server.consul(&consul, &words);
        let mut command = Command::new(&consul);
        command.args(&words[1..]);
        server.spawn(command);
    }
    until_voters(&servers[0], 3);
    servers[0].put("kept", "x");
    servers.iter_mut().for_each(Server::kill);

    let [first, second, last] = &mut servers;
    start(first, &consul, &options);
    first.until("its agent", || {
        let peers = first.get("/v1/status/peers");
        (peers.as_array()?.len() == 3).then_some(())
    });
    let lost = format!("--stopped={},{}", second.ip, last.ip);
    let recovered = first.convene(["recover", "--yes", &lost]).output().unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    first.kill();
    start(first, &consul, &options);
    until_voters(first, 1);
    first.until_key("kept");
    assert_eq!(first.count("RecoveryVoid"), 0);
}
