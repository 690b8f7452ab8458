//! Tests, with real agents, what removing convene leaves behind, and adding it again.

use reqwest::Method;
use serde_json::{Value, json};
use std::fs;
use support::command::consul_binary;
use support::kubernetes::Kubernetes;
use support::local_cluster::{start_plain, until_voters};
use support::server::{LocalServer, new_ip};
use support::stateful_set::{LOCK, STATEFUL_SET, delete, formed, start};

/// Starts a rollout with this many Pods already replaced. The mock's template has no convene.
fn revert(kubernetes: &Kubernetes, replaced: u32) {
    let status =
        json!({"observedGeneration": 2, "updateRevision": "new", "updatedReplicas": replaced});
    kubernetes.apply(
        STATEFUL_SET,
        json!({"metadata": {"generation": 2}, "status": status}),
    );
}

/// Deletes a server's Pod, which visibly runs convene, without a wait for the restart lock.
fn delete_with_convene(kubernetes: &Kubernetes, server: &mut LocalServer) {
    let pod = format!("pods/{}", server.name);
    let container =
        json!({"name": "consul", "command": ["convene", "run", "--", "consul", "agent"]});
    kubernetes.apply(&pod, json!({"spec": {"containers": [container]}}));
    kubernetes.delete(LOCK);
    delete(kubernetes, server);
}

/// Serf flushes its snapshot only with an entry that comes 500 ms after the last flush, so a
/// cluster that has formed quickly needs another event.
fn until_peer_is_persisted(server: &LocalServer, peer: &LocalServer) {
    server.until("a peer in Serf's snapshot", || {
        server.agent().send(Method::PUT, "/v1/event/fire/flush", "");
        let snapshot = fs::read_to_string(server.data.join("serf/local.snapshot")).ok()?;
        snapshot.contains(&format!(" {}:", peer.ip)).then_some(())
    });
}

fn cleanup(server: &LocalServer) -> Value {
    server.until("autopilot's settings", || {
        let setting =
            server.get("/v1/operator/autopilot/configuration")["CleanupDeadServers"].take();
        setting.is_boolean().then_some(setting)
    })
}

#[test]
#[ignore = "needs consul"]
fn reverted_server_finds_its_peers_and_can_be_adopted_again() {
    let consul = consul_binary();
    let (kubernetes, [mut first, second, _third]) = formed(&consul, "120s");
    let service_ip = first.ip;
    until_peer_is_persisted(&first, &second);
    revert(&kubernetes, 0);
    delete_with_convene(&kubernetes, &mut first);
    assert_eq!(first.count("Left"), 1);
    assert_eq!(cleanup(&second), false);

    first.ip = new_ip();
    start_plain(&mut first, &consul, &[]);
    until_voters(&first, 3);
    first.until("its new address in Serf's snapshot", || {
        let snapshot = fs::read_to_string(first.data.join("serf/local.snapshot")).ok()?;
        snapshot.contains(&format!(" {}:", first.ip)).then_some(())
    });

    first.kill();
    first.ip = service_ip;
    kubernetes.create_or_replace_pod(&first.name, first.ip);
    start(&mut first, &consul);
    first.until_logged("Ready");
    assert_eq!(first.count("OldAddressLeft"), 1);
}

#[test]
#[ignore = "needs consul"]
fn last_server_with_convene_turns_the_cleanup_on_again() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, "120s");
    servers[0].until("the cleanup to be off", || {
        (cleanup(&servers[0]) == false).then_some(())
    });
    for server in &mut servers[1..] {
        server.kill();
        start_plain(server, &consul, &[]);
        until_voters(server, 3);
    }
    revert(&kubernetes, 2);
    delete_with_convene(&kubernetes, &mut servers[0]);
    assert_eq!(cleanup(&servers[1]), true);
}
