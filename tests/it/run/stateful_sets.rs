//! Tests servers whose cluster is not exactly one StatefulSet with all of its Pods.

use super::cluster::until_voters;
use super::{agent, fake};
use crate::check::{healthy, serve_agent};
use crate::support::kubernetes::Kubernetes;
use crate::support::rpc::serve_peer;
use crate::support::server::{Server, new_ip};
use crate::support::skip::needs_consul;
use nix::sys::signal::Signal;
use serde_json::json;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

const LOCK: &str = "leases/consul-server-restart";
/// A fake agent that runs until it gets SIGTERM.
const RUNS: &str = "trap 'exit 1' TERM; echo up; while :; do sleep 0.05; done";

/// Creates a StatefulSet with a volume for each server. None of the servers runs yet.
fn stateful_set<const N: usize>(kubernetes: &Kubernetes, name: &str) -> [Server; N] {
    let mut servers = std::array::from_fn(|number| Server::new(&format!("{name}-{number}")));
    kubernetes.stateful_set(name, &servers.each_ref().map(|server| server.ip));
    for server in &mut servers {
        kubernetes.claim(&server.name, &server.data);
        server.in_kubernetes(kubernetes);
        server.set("CONVENE_GRACE_PERIOD", "80s");
    }
    servers
}

fn start(server: &mut Server, consul: &Path, flag: &str) {
    let command = server.consul(consul, &["-server", flag]);
    server.run(&[], &command);
}

#[test]
fn a_cluster_forms_while_some_pods_are_pending() {
    let Some(consul) = needs_consul("a_cluster_forms_while_some_pods_are_pending") else {
        return;
    };
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let mut servers: [Server; 3] = stateful_set(&kubernetes, "consul-server");
    let replicas = json!({"spec": {"replicas": 5}});
    kubernetes.apply("statefulsets/consul-server", replicas);
    for server in &mut servers {
        start(server, &consul, "-bootstrap-expect=3");
    }
    servers
        .iter()
        .for_each(|server| _ = server.until_logged("Ready"));
}

/// The new server joins the old ones. Then the old StatefulSet is scaled to 0, or uninstalled:
/// `kubectl delete -k` deletes the Role first.
fn servers_move(test: &str, is_uninstalled: bool) {
    let Some(consul) = needs_consul(test) else {
        return;
    };
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let mut old: [Server; 2] = stateful_set(&kubernetes, "consul");
    let [mut new] = stateful_set(&kubernetes, "consul-server");
    old.iter_mut()
        .for_each(|server| start(server, &consul, "-bootstrap-expect=2"));
    old.iter()
        .for_each(|server| _ = server.until_logged("Ready"));
    let state = old[0].store_whole_state();
    start(&mut new, &consul, &format!("-retry-join={}", old[0].ip));
    until_voters(&new, 3);
    kubernetes.apply("statefulsets/consul", json!({"spec": {"replicas": 0}}));
    if is_uninstalled {
        for method in ["GET", "POST", "PUT", "PATCH"] {
            kubernetes.fail(method, "", 403);
        }
    }
    for server in &mut old {
        kubernetes.terminate(&server.name);
        server.signal(Signal::SIGTERM);
        // Without its rights, no server can take the lock that lets one leave after the other.
        if is_uninstalled {
            assert_eq!(server.end(), 0);
        }
    }
    if !is_uninstalled {
        old.iter_mut()
            .for_each(|server| assert_eq!(server.end(), 0));
    }
    until_voters(&new, 1);
    new.assert_has(&state);
}

#[test]
fn servers_leave_if_the_cluster_goes_on_in_another_stateful_set() {
    servers_move(
        "servers_leave_if_the_cluster_goes_on_in_another_stateful_set",
        false,
    );
}

#[test]
fn servers_leave_if_they_are_uninstalled_and_the_cluster_goes_on() {
    servers_move(
        "servers_leave_if_they_are_uninstalled_and_the_cluster_goes_on",
        true,
    );
}

/// Each zone has a StatefulSet. All of them are scaled to 0 at the same time, and later to 1.
#[test]
fn stateful_sets_that_stop_together_return_together() {
    let Some(consul) = needs_consul("stateful_sets_that_stop_together_return_together") else {
        return;
    };
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let zones = ["consul-a", "consul-b", "consul-c"];
    let mut servers = zones.map(|zone| {
        let [server] = stateful_set(&kubernetes, zone);
        server
    });
    let joins = servers
        .each_ref()
        .map(|server| format!("-retry-join={}", server.ip));
    let start = |server: &mut Server| {
        let mut flags = vec!["-server", "-bootstrap-expect=3"];
        flags.extend(joins.iter().map(String::as_str));
        let command = server.consul(&consul, &flags);
        server.run(&[], &command);
    };
    servers.iter_mut().for_each(start);
    servers
        .iter()
        .for_each(|server| _ = server.until_logged("Ready"));
    servers[0].put("key", "value");
    for (zone, server) in zones.iter().zip(&servers) {
        kubernetes.apply(
            &format!("statefulsets/{zone}"),
            json!({"spec": {"replicas": 0}}),
        );
        kubernetes.terminate(&server.name);
    }
    servers
        .iter()
        .for_each(|server| server.signal(Signal::SIGTERM));
    servers
        .iter_mut()
        .for_each(|server| assert_eq!(server.end(), 0));
    for (zone, server) in zones.iter().zip(&mut servers) {
        kubernetes.apply(
            &format!("statefulsets/{zone}"),
            json!({"spec": {"replicas": 1}}),
        );
        kubernetes.pod(&server.name, server.ip);
        start(server);
    }
    until_voters(&servers[0], 3);
    servers[0].until_key("key");
}

/// Returns a server with a fake agent, which is one of three voters. Another server holds the restart
/// lock. The other two answer at the addresses of their Pods, but not at those of their Services.
fn behind_the_lock(leader: bool) -> (Kubernetes, Server) {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let mut server = fake(RUNS);
    // A server with data starts at once.
    fs::create_dir(server.data.join("raft")).unwrap();
    fs::write(server.data.join("raft/raft.db"), "").unwrap();
    let pods = [server.ip, new_ip(), new_ip()];
    kubernetes.stateful_set("consul-server", &pods);
    kubernetes.apply(LOCK, json!({"spec": {"holderIdentity": "consul-server-1"}}));
    let services = [server.ip, new_ip(), new_ip()].map(|ip| format!("{ip}:8300"));
    let leader = json!(if leader { &services[1] } else { "" });
    let voter = |address| json!({"ID": address, "Node": "", "Address": address, "Leader": false, "Voter": true});
    let mut answers = healthy(&server);
    answers["/v1/status/leader"] = leader;
    answers["/v1/status/peers"] = json!(services);
    answers["/v1/operator/raft/configuration"] = json!({"Servers": services.each_ref().map(voter)});
    pods[1..]
        .iter()
        .for_each(|pod| serve_peer(*pod, answers.clone()));
    let address = SocketAddr::new(server.ip, 8500);
    serve_agent(address, answers);
    server
        .in_kubernetes(&kubernetes)
        .set("CONSUL_HTTP_ADDR", &address.to_string())
        .set("CONVENE_GRACE_PERIOD", "1h");
    server.run(&[], &agent(&server));
    server.until("its start", || {
        server.output().contains("up\n").then_some(())
    });
    (kubernetes, server)
}

#[test]
fn servers_whose_services_are_all_new_restart_at_once() {
    let (kubernetes, server) = behind_the_lock(true);
    kubernetes.apply(
        "services/consul-server-0",
        json!({"spec": {"clusterIPs": [new_ip()]}}),
    );
    server.until_logged("Restarting");
}

#[test]
fn without_a_leader_no_server_waits_for_the_restart_lock() {
    let (kubernetes, mut server) = behind_the_lock(false);
    kubernetes.terminate(&server.name);
    assert_eq!(server.stop(), 0);
}
