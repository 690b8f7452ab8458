//! Tests which peers a server finds and joins: at its start if the StatefulSet is unreadable, and
//! while it has no leader.

pub mod pruned;

use super::recover::{leaderless, recovered, serve_leader, three_stopped_servers, write_snapshot};
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;
use support::deadline::BoundedOutput;
use support::dns::{NXDOMAIN, serve_names_with};
use support::fake_agent::{RUN_UNTIL_SIGTERM, agent, agent_with, fake, write_file};
use support::http::serve;
use support::kubernetes::Kubernetes;
use support::mock_agent::healthy;
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::subcommands::{init, spawn_init};

/// Makes requests for the StatefulSet fail, so that `server` can find `peer` only in DNS.
fn hide_stateful_set(kubernetes: &Kubernetes, server: &mut LocalServer, peer: &LocalServer) {
    kubernetes.fail("GET", "statefulsets", 403);
    let name = format!("{}.consul-server.demo.svc.cluster.local", peer.name);
    let dns = serve_names_with(&[(&name, &[peer.ip])], NXDOMAIN, Duration::ZERO);
    server.set("CONVENE_NAMESERVER", &dns.to_string());
}

/// Starts a mock agent without a leader, and returns the addresses that it is told to join.
fn serve_leaderless_agent(server: &mut LocalServer, agent_self: Value) -> Receiver<String> {
    let (address, (sender, joins)) = (SocketAddr::new(server.ip, 8500), mpsc::channel());
    serve(address, move |request| {
        if let Some(address) = request.path.strip_prefix("/v1/agent/join/") {
            let _ = sender.send(address.to_owned());
        }
        Some(match &*request.path {
            "/v1/agent/self" if agent_self.is_null() => (403, json!("Permission denied")),
            "/v1/agent/self" => (200, agent_self.clone()),
            _ => (200, json!("")),
        })
    });
    server.set("CONSUL_HTTP_ADDR", &address.to_string());
    joins
}

/// Runs the readiness probe, which must fail.
fn probe(server: &LocalServer) {
    let output = server.convene(["check", "ready"]).bounded_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}

fn serf(server: &LocalServer) -> String {
    format!("{}:8301", server.ip)
}

#[test]
fn obsolete_recovery_is_cancelled_although_the_stateful_set_is_unreadable() {
    let (kubernetes, [mut first, second, _]) = recovered();
    hide_stateful_set(&kubernetes, &mut first, &second);
    serve_leader(&second);
    let command = agent(&first);
    assert_eq!(init(&mut first, &[], &command), 0);
    assert_eq!(first.count("RecoveryVoid"), 1);
    assert!(first.logged("DiscoveryFailed").is_some());
}

#[test]
fn last_server_count_never_lets_a_server_without_a_log_bootstrap_or_archive() {
    let (kubernetes, [mut first, second, _]) = three_stopped_servers();
    hide_stateful_set(&kubernetes, &mut first, &second);
    fs::remove_file(first.data.join("raft/raft.db")).unwrap();
    write_snapshot(&first, "2-5-1", false);
    let command = agent(&first);
    spawn_init(&mut first, &[], &command);
    first.until_logged("DiscoveryFailed");
    assert!(first.data.join("raft/snapshots/2-5-1").exists());

    serve_leader(&second);
    assert_eq!(first.wait_for_exit(), 0);
    assert_eq!(first.rendered_config()["bootstrap_expect"], 0);
}

#[test]
fn server_rejoins_although_the_stateful_set_is_unreadable() {
    for is_supervised in [false, true] {
        let (kubernetes, [mut first, second, _]) = three_stopped_servers();
        hide_stateful_set(&kubernetes, &mut first, &second);
        serve_leader(&second);
        let joins = serve_leaderless_agent(&mut first, Value::Null);
        let command = agent(&first);
        if is_supervised {
            first.fake_agent(RUN_UNTIL_SIGTERM).run(&[], &command);
        } else {
            assert_eq!(init(&mut first, &[], &command), 0);
        }
        let joined = first.until("a join", || {
            if !is_supervised {
                probe(&first);
            }
            joins.try_recv().ok()
        });
        assert_eq!(joined, serf(&second));
    }
}

/// Returns a server with data and without a leader, whose agent lists the node ID `own_id`. The
/// flag discovers two peers. One leads a cluster of its own under the ID "id", and the other, whose
/// address is returned, is in no cluster.
fn beside_a_single_server(own_id: Option<&str>) -> (LocalServer, Receiver<String>, String, String) {
    let [single, empty] = ["single", "empty"].map(LocalServer::new);
    let mut responses = healthy(&single);
    responses["Operator.RaftGetConfiguration"] =
        responses["/v1/operator/raft/configuration"].clone();
    serve_peer(single.ip, responses);
    serve_peer(empty.ip, json!({"/v1/status/peers": []}));

    let mut server = fake(RUN_UNTIL_SIGTERM);
    write_file(&server, "raft/raft.db", "data");
    let agent_self = own_id.map(|id| {
        let peers = format!("[{{Suffrage:Voter ID:{id} Address:{}:8300}}]", new_ip());
        let mut agent_self = healthy(&server)["/v1/agent/self"].clone();
        agent_self["Stats"]["raft"]["latest_configuration"] = json!(peers);
        agent_self
    });
    let joins = serve_leaderless_agent(&mut server, json!(agent_self));
    let discover = format!("--discover=static:{},{}", single.ip, empty.ip);
    (server, joins, discover, serf(&empty))
}

#[test]
fn probe_joins_a_single_server_unless_its_id_is_known_to_be_foreign() {
    #[rustfmt::skip]
    let cases = [
        ("the agent lacks the ID", Some("other"), None, false),
        ("the agent lists the ID", Some("id"), Some("other"), true),
        ("only the state file is readable", None, Some("other"), false),
        ("nothing is readable", None, None, true),
    ];
    for (case, own_id, saved_id, is_joined) in cases {
        let (mut server, joins, discover, empty) = beside_a_single_server(own_id);
        if let Some(id) = saved_id {
            let peer = json!({"id": id, "address": "192.0.2.1:8300", "voter": true});
            let state = json!({"raft_peers": [peer]});
            write_file(&server, "convene/state.json", state.to_string());
        }
        let command = agent(&server);
        assert_eq!(init(&mut server, &[&discover], &command), 0);
        // On a busy machine, a peer can miss the probe's timeout, and is then not joined.
        let joined = server.until(case, || {
            probe(&server);
            let joined: Vec<_> = joins.try_iter().collect();
            let is_complete = joined.contains(&empty) && joined.len() > usize::from(is_joined);
            is_complete.then_some(joined)
        });
        assert_eq!(joined.len(), 1 + usize::from(is_joined), "{case}");
    }
}

#[test]
fn only_a_client_searches_its_way_into_a_foreign_single_server() {
    for (role, is_joined) in [("-server", false), ("-server=false", true)] {
        let (mut server, joins, discover, empty) = beside_a_single_server(Some("other"));
        server.run(&[&discover], &agent_with(&server, &[role]));
        // The second search shows that the first one is complete.
        let mut joined = Vec::new();
        server.until("two searches", || {
            joined.extend(joins.try_iter());
            (joined.iter().filter(|it| **it == empty).count() >= 2).then_some(())
        });
        assert_eq!(joined.iter().any(|it| *it != empty), is_joined, "{role}");
        assert_eq!(server.logged("JoinSkipped").is_none(), is_joined, "{role}");
    }
}

/// That server may be the last voter of this cluster, with the only current volume.
#[test]
fn join_of_an_unelected_single_server_is_deferred_without_a_warning() {
    let (_kubernetes, [mut first, second, third]) = three_stopped_servers();
    serve_peer(second.ip, leaderless(&second, 9));
    serve_peer(third.ip, json!({"/v1/status/peers": []}));
    let joins = serve_leaderless_agent(&mut first, Value::Null);
    let command = agent(&first);
    first.fake_agent(RUN_UNTIL_SIGTERM).run(&[], &command);
    // The second search shows that the first one is complete.
    for _ in 0..2 {
        let joined = first.until("a join", || joins.try_recv().ok());
        assert_eq!(joined, serf(&third));
    }
    assert_eq!(first.count("JoinSkipped"), 0);
}
