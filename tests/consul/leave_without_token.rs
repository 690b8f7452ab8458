//! Tests servers with per-Pod Services in a cluster with ACLs, where convene has no token.

use serde_json::{Value, json};
use std::fs;
use support::command::consul_binary;
use support::deadline::BoundedOutput;
use support::fake_agent::write_file;
use support::kubernetes::Kubernetes;
use support::local_cluster::{start_with, until_ready};
use support::server::{LocalServer, new_ip};
use support::stateful_set::{delete, installed, scale};
use support::subcommands::{init, start_agent};

const ACLS: &str = r#"-hcl=acl { enabled = true, default_policy = "deny" }"#;
const STATE: &str = "convene/state.json";

/// Deletes the Pod of a server that has a preStop hook, as the kubelet does.
fn delete_with_hook(kubernetes: &Kubernetes, server: &mut LocalServer) {
    kubernetes.terminate(&server.name);
    let hook = server.convene(["leave"]).bounded_output().unwrap();
    assert!(hook.status.success(), "{hook:?}");
    server.stop();
}

#[test]
#[ignore = "needs consul"]
fn only_a_scale_down_leaves_under_run_exec_and_init() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<4>("120s");
    let exec = ["--exec".to_owned()];
    let [first, with_run, with_init, with_exec] = &mut servers;
    start_with(first, &consul, &[], &[ACLS]);
    start_with(with_run, &consul, &[], &[ACLS]);
    start_with(with_exec, &consul, &exec, &[ACLS]);
    let command = with_init.consul(&consul, &["-server", ACLS]);
    assert_eq!(init(with_init, &[], &command), 0);
    start_agent(with_init, &command);
    servers.iter().for_each(until_ready);

    let [first, with_run, with_init, with_exec] = &mut servers;
    let peers = || first.get("/v1/status/peers").as_array().unwrap().len();
    delete_with_hook(&kubernetes, with_exec);
    assert_eq!(peers(), 4, "a restart keeps the vote");
    kubernetes.create_or_replace_pod(&with_exec.name, with_exec.ip);
    start_with(with_exec, &consul, &exec, &[ACLS]);
    until_ready(with_exec);

    scale(&kubernetes, 1);
    delete_with_hook(&kubernetes, with_exec);
    delete_with_hook(&kubernetes, with_init);
    delete(&kubernetes, with_run);
    assert_eq!(peers(), 1);
    first.until("its leadership", || {
        first.leader().filter(|leader| *leader == first.ip)
    });
}

#[test]
#[ignore = "needs consul"]
fn server_waits_for_its_promotion_only_if_it_has_left() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<3>("120s");
    for server in &mut servers {
        start_with(server, &consul, &[], &[ACLS]);
    }
    servers.iter().for_each(until_ready);
    let [peers @ .., server] = &mut servers;
    for (leave, peer_count, must_wait) in [("auto", 3, false), ("always", 2, true)] {
        let annotated = json!({"metadata": {"annotations": {"convene.dev/leave": leave}}});
        kubernetes.apply(&format!("pods/{}", server.name), annotated);
        delete(&kubernetes, server);
        // The decision goes by the Raft peers of the servers that report a leader.
        for peer in peers.iter() {
            peer.until("a leader and the remaining Raft peers", || {
                peer.leader().filter(|leader| *leader != server.ip)?;
                (peer.get("/v1/status/peers").as_array()?.len() == peer_count).then_some(())
            });
        }
        kubernetes.create_or_replace_pod(&server.name, server.ip);
        // `init` decides as `run` does, but starts no monitor that would end the wait.
        let command = server.consul(&consul, &["-server", ACLS]);
        assert_eq!(init(server, &[], &command), 0);
        let is_waiting = server.data.join("convene/promotion").exists();
        assert_eq!(is_waiting, must_wait, "{leave}");
        if !must_wait {
            start_with(server, &consul, &[], &[ACLS]);
            server.until_logged("Ready");
        }
    }
}

/// Without a state file, the hook must use the agent's command line to distinguish a Service
/// address from a Pod IP.
#[test]
#[ignore = "needs consul"]
fn hook_without_a_state_file_recognizes_the_service_address() {
    let consul = consul_binary();
    for (has_service, plan) in [(true, "Restart"), (false, "Leave")] {
        let (kubernetes, [mut server]) = installed::<1>("30s");
        let service = format!("services/{}", server.name);
        if has_service {
            // A server reuses its previous Service address without checking that it is reachable.
            let ip = new_ip();
            kubernetes.apply(&service, json!({"spec": {"clusterIPs": [ip]}}));
            let state = json!({"node_name": server.name, "advertise": ip, "outlives_pod": true});
            write_file(&server, STATE, state.to_string());
        } else {
            kubernetes.delete(&service);
        }
        start_with(&mut server, &consul, &["--exec".to_owned()], &[ACLS]);
        server.until_leader();
        fs::remove_file(server.data.join(STATE)).unwrap();
        kubernetes.terminate(&server.name);
        let hook = server.convene(["leave"]).bounded_output().unwrap();
        let log = String::from_utf8_lossy(&hook.stderr);
        let mut lines = log.lines().flat_map(serde_json::from_str::<Value>);
        let line = lines.find(|line| line["plan"].is_string());
        assert_eq!(line.unwrap()["plan"], plan, "{log}");
    }
}
