//! Sets up a StatefulSet of servers in the mock Kubernetes API.

use crate::fake_agent::fake;
use crate::kubernetes::Kubernetes;
use crate::local_cluster::{start_with, until_all_ready};
use crate::server::{LocalServer, new_ip};
use nix::sys::signal::Signal;
use serde_json::json;
use std::net::SocketAddr;
use std::path::Path;

pub const STATEFUL_SET: &str = "statefulsets/consul-server";

pub const MARKER: &str = "configmaps/consul-server-cluster";

pub const LOCK: &str = "leases/consul-server-restart";

pub fn api() -> Kubernetes {
    Kubernetes::start(SocketAddr::new(new_ip(), 6443))
}

/// Creates a StatefulSet with a PVC for each server. The servers are not started.
pub fn stateful_set<const N: usize>(
    kubernetes: &Kubernetes,
    name: &str,
    grace_period: &str,
) -> [LocalServer; N] {
    let mut servers = std::array::from_fn(|number| LocalServer::new(&format!("{name}-{number}")));
    kubernetes.create_stateful_set(name, &servers.each_ref().map(|server| server.ip));
    for server in &mut servers {
        kubernetes.create_pvc(&server.name, &server.data);
        server
            .in_kubernetes(kubernetes)
            .set("CONVENE_GRACE_PERIOD", grace_period);
    }
    servers
}

/// Starts a mock API server with the StatefulSet `consul-server`. The servers are not started.
pub fn installed<const N: usize>(grace_period: &str) -> (Kubernetes, [LocalServer; N]) {
    let kubernetes = api();
    let servers = stateful_set(&kubernetes, "consul-server", grace_period);
    (kubernetes, servers)
}

/// Returns a StatefulSet of one server whose fake agent exits with 7.
pub fn single_server() -> (Kubernetes, LocalServer) {
    let (kubernetes, mut server) = (api(), fake("exit 7"));
    kubernetes.create_stateful_set("consul-server", &[server.ip]);
    kubernetes.create_pvc(&server.name, &server.data);
    server.in_kubernetes(&kubernetes);
    (kubernetes, server)
}

/// Returns a StatefulSet of three ready servers with real agents.
pub fn formed(consul: &Path, grace_period: &str) -> (Kubernetes, [LocalServer; 3]) {
    let (kubernetes, mut servers) = installed(grace_period);
    form(&mut servers, consul, &[]);
    (kubernetes, servers)
}

/// Starts real agents with these flags, and waits until all are ready.
pub fn form(servers: &mut [LocalServer], consul: &Path, flags: &[&str]) {
    for server in servers.iter_mut() {
        start_with(server, consul, &[], flags);
    }
    until_all_ready(servers);
}

pub fn start(server: &mut LocalServer, consul: &Path) {
    start_with(server, consul, &[], &[]);
}

/// Gives a server's Pod a `convene check ready` probe with this `timeoutSeconds`.
pub fn set_probe_timeout(kubernetes: &Kubernetes, server: &LocalServer, seconds: u32) {
    let command = ["convene", "check", "ready"];
    let probe = json!({"exec": {"command": command}, "timeoutSeconds": seconds});
    let spec = json!({"containers": [{"name": "consul", "readinessProbe": probe}]});
    kubernetes.apply(&format!("pods/{}", server.name), json!({"spec": spec}));
}

pub fn scale(kubernetes: &Kubernetes, replicas: u32) {
    kubernetes.apply(STATEFUL_SET, json!({"spec": {"replicas": replicas}}));
}

/// Deletes a server's Pod, and waits until the server has stopped.
pub fn delete(kubernetes: &Kubernetes, server: &mut LocalServer) {
    kubernetes.terminate(&server.name);
    assert_eq!(server.stop(), 0);
}

/// Deletes the Pods of these servers simultaneously, and waits until the servers have exited.
pub fn delete_all(kubernetes: &Kubernetes, servers: &mut [LocalServer]) {
    for server in servers.iter() {
        kubernetes.terminate(&server.name);
    }
    stop_all(servers);
}

/// Sends SIGTERM to all servers, and waits until they have exited.
pub fn stop_all(servers: &mut [LocalServer]) {
    for server in servers.iter() {
        server.signal(Signal::SIGTERM);
    }
    for server in servers {
        assert_eq!(server.wait_for_exit(), 0);
    }
}

/// Returns the sorted names of the PVCs that own the cluster marker.
pub fn marker_owners(kubernetes: &Kubernetes) -> Vec<String> {
    let marker = kubernetes.get(MARKER);
    let owners = marker["metadata"]["ownerReferences"].as_array().unwrap();
    let mut names: Vec<String> = owners
        .iter()
        .map(|owner| owner["name"].as_str().unwrap().to_owned())
        .collect();
    names.sort();
    names
}
