//! Real servers at their Pods' addresses that stop at the same time, without the restart lock.

use crate::init::{init, start_agent};
use crate::run::cluster::{start, three, until_ready, until_voters};
use crate::support::http::request;
use crate::support::server::Server;
use crate::support::skip::needs_consul;
use nix::sys::signal::Signal;
use serde_json::Value;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Output, Stdio};

const ACLS: &str = r#"-hcl=acl { enabled = true, default_policy = "deny" }"#;

/// Forms a cluster of three servers that have no rights in Kubernetes.
fn three_in_pods(consul: &Path) -> ([Server; 3], [String; 2]) {
    let (mut servers, options) = three();
    for server in &mut servers {
        // On a busy machine, a leave can take longer than the default allows.
        server
            .in_namespace("demo")
            .set("CONVENE_GRACE_PERIOD", "120s");
        start(server, consul, &options);
    }
    for server in &servers {
        server.until_logged("Ready");
    }
    (servers, options)
}

fn make_leader(server: &Server) {
    let id = std::fs::read_to_string(server.data.join("node-id")).unwrap();
    let path = format!("/v1/operator/raft/transfer-leader?id={id}");
    server.until("its leadership", || {
        if server.leader()? == server.ip {
            return Some(());
        }
        request(SocketAddr::new(server.ip, 8500), "POST", &path, "");
        None
    });
}

/// Stops servers as one deletion of their Pods does.
fn stop_all(servers: &mut [Server]) {
    for server in servers.iter() {
        server.signal(Signal::SIGTERM);
    }
    for server in servers {
        assert_eq!(server.end(), 0);
    }
}

fn raft_peers(server: &Server) -> Value {
    server.get("/v1/status/peers")
}

#[test]
fn a_scale_down_after_a_rollout_leaves_a_leader() {
    let Some(consul) = needs_consul("a_scale_down_after_a_rollout_leaves_a_leader") else {
        return;
    };
    let (mut servers, options) = three_in_pods(&consul);
    let [first, others @ ..] = &mut servers;
    // After a rollout, the first server is the last Raft peer, so Consul chooses another one.
    assert_eq!(first.stop(), 0);
    start(first, &consul, &options);
    until_voters(&others[0], 3);
    until_ready(first);
    make_leader(&others[1]);
    stop_all(others);
    assert_eq!(others.each_ref().map(|server| server.count("Left")), [1, 1]);
    assert_eq!(raft_peers(first)[0], format!("{}:8300", first.ip));
    until_voters(first, 1);
    first.put("key", "value");
}

/// One `kubectl apply` can both lower the replicas to one and replace the first Pod.
#[test]
fn if_all_servers_stop_the_first_one_keeps_the_cluster() {
    let Some(consul) = needs_consul("if_all_servers_stop_the_first_one_keeps_the_cluster") else {
        return;
    };
    let (mut servers, options) = three_in_pods(&consul);
    servers[0].put("key", "value");
    make_leader(&servers[2]);
    stop_all(&mut servers);
    assert_eq!(
        servers.each_ref().map(|server| server.count("Left")),
        [0, 1, 1]
    );
    let [first, ..] = &mut servers;
    start(first, &consul, &options);
    until_voters(first, 1);
    first.until_key("key");
}

/// Starts three agents with ACLs after `convene init`, which has no token.
fn three_without_token(consul: &Path, more: &[&str]) -> [Server; 3] {
    let (mut servers, options) = three();
    for server in &mut servers {
        server
            .in_namespace("demo")
            .set("CONVENE_GRACE_PERIOD", "120s");
        let command = server.consul(consul, &[&["-server", ACLS], more].concat());
        assert_eq!(
            init(server, &options.each_ref().map(String::as_str), &command),
            0
        );
        server.until_logged("TokenMissing");
        start_agent(server, &command);
    }
    servers.iter().for_each(until_ready);
    servers
}

/// Runs the preStop hooks of servers at the same time.
fn hooks(servers: &[Server]) -> Vec<Output> {
    let hooks: Vec<_> = servers
        .iter()
        .map(|server| {
            server
                .convene(["leave"])
                .stderr(Stdio::piped())
                .spawn()
                .unwrap()
        })
        .collect();
    hooks
        .into_iter()
        .map(|hook| hook.wait_with_output().unwrap())
        .collect()
}

#[test]
fn without_a_token_the_hooks_leave_by_a_signal_and_the_leader_last() {
    let Some(consul) =
        needs_consul("without_a_token_the_hooks_leave_by_a_signal_and_the_leader_last")
    else {
        return;
    };
    let mut servers = three_without_token(&consul, &[]);
    let leader = servers[0].until("a leader", || servers[0].leader());
    servers.sort_by_key(|server| server.ip == leader);
    let [stays, others @ ..] = &servers;
    for hook in hooks(others) {
        assert_eq!(hook.status.code(), Some(0), "{hook:?}");
    }
    // kubelet would end the agents now.
    assert_eq!(
        raft_peers(stays),
        serde_json::json!([format!("{}:8300", stays.ip)])
    );
    stays.until("its leadership", || {
        stays.leader().filter(|leader| *leader == stays.ip)
    });
}

#[test]
fn an_agent_that_would_not_leave_gets_no_signal() {
    let Some(consul) = needs_consul("an_agent_that_would_not_leave_gets_no_signal") else {
        return;
    };
    let mut servers = three_without_token(&consul, &["-hcl=skip_leave_on_interrupt = true"]);
    let leader = servers[0].until("a leader", || servers[0].leader());
    servers.sort_by_key(|server| server.ip == leader);
    let follower = &servers[0];
    let warning = follower.logged("SettingOverridden").unwrap();
    assert_eq!(warning["setting"], "skip_leave_on_interrupt");
    assert_eq!(hooks(&servers[..1])[0].status.code(), Some(75));
    until_ready(follower);
}
