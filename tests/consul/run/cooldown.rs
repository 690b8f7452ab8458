//! Tests when a real server that has lost its disk may start at its predecessor's address.

use super::pods::{node_id, rules};
use super::stale_data::lose_volume;
use serde_json::{Value, json};
use support::backup::Backup;
use support::command::consul_binary;
use support::fake_agent::write_file;
use support::kubernetes::Kubernetes;
use support::local_cluster::{
    SLOW_ELECTIONS, put_on_all, sort_leader_first, start_with, until_voters,
};
use support::server::{LocalServer, new_ip};
use support::stateful_set::{form, installed};

const COOLDOWN: &str = "PredecessorCooldown";
const SIGHTING: &str = "convene/predecessor.json";
/// With so short a log, every predecessor may need a snapshot.
const SHORT_LOG: &str = r#"-hcl=raft_trailing_logs = 3
    raft_logstore { backend = "wal", wal { segment_size_mb = 1 } }"#;

/// Returns three servers with these flags and the KV entry `kept`. The first one is the leader.
fn cluster(flags: &[&str]) -> (Kubernetes, [LocalServer; 3]) {
    let (kubernetes, mut servers) = installed("60s");
    form(&mut servers, &consul_binary(), flags);
    put_on_all(&servers, "kept", "x");
    sort_leader_first(&mut servers);
    (kubernetes, servers)
}

fn restart(server: &mut LocalServer, flags: &[&str]) {
    server.kill();
    start_with(server, &consul_binary(), &[], flags);
}

/// Returns a server that has lost its disk and waits for the cooldown, and the other two.
fn waiting_server() -> (Kubernetes, LocalServer, [LocalServer; 2]) {
    let (kubernetes, [others @ .., mut lost]) = cluster(&[SHORT_LOG]);
    lose_volume(&kubernetes, &mut lost);
    restart(&mut lost, &[SHORT_LOG]);
    lost.until_logged(COOLDOWN);
    (kubernetes, lost, others)
}

/// The leader sends snapshots to the predecessor, as far apart as Raft's backoff allows.
#[test]
#[ignore = "needs consul"]
fn server_survives_late_snapshots_even_if_its_first_start_is_killed() {
    let flags = [SHORT_LOG, SLOW_ELECTIONS];
    let (kubernetes, [leader, _other, mut lost]) = cluster(&flags);
    lose_volume(&kubernetes, &mut lost);
    for _ in 0..8 {
        leader.put("large", &"x".repeat(400_000));
    }
    Backup::save(&leader);
    leader.until("the longest backoff", || {
        let failures = leader
            .output()
            .matches("failed to install snapshot")
            .count();
        (failures >= 2).then_some(())
    });
    for _ in 0..2 {
        restart(&mut lost, &flags);
        lost.until_logged(COOLDOWN);
    }
    assert_eq!(lost.count("PredecessorRemoved"), 1);
    lost.until_logged("Ready");
    leader.put("later", "x");
    lost.until_key("later");
    assert!(!lost.data.join(SIGHTING).exists());
    let snapshots = lost.output().matches("Installed remote snapshot").count();
    assert_eq!(snapshots, 1);
}

#[test]
#[ignore = "needs consul"]
fn replaced_disk_needs_no_cooldown_with_default_settings() {
    let (kubernetes, [leader, other, mut lost]) = cluster(&[SLOW_ELECTIONS]);
    let id = node_id(&lost);
    leader.until("autopilot's first poll", || {
        let state = leader.get("/v1/operator/autopilot/state");
        (state["Servers"][&id]["LastIndex"].as_u64()? > 0).then_some(())
    });
    lose_volume(&kubernetes, &mut lost);
    restart(&mut lost, &[SLOW_ELECTIONS]);
    lost.until_logged("Ready");
    until_voters(&other, 3);
    lost.until_key("kept");
    assert_eq!(rules(&lost).pop(), Some(json!("Join")));
    let counts = ["PredecessorRemoved", COOLDOWN].map(|reason| lost.count(reason));
    assert_eq!(counts, [1, 0]);
}

#[test]
#[ignore = "needs consul"]
fn operator_ends_the_cooldown() {
    let (_kubernetes, lost, _others) = waiting_server();
    write_file(&lost, "convene/start-now", "");
    lost.until_logged("WaitOverridden");
    let rule = lost.until("the start", || rules(&lost).get(1).cloned());
    assert_eq!(rule, "Join");
}

#[test]
#[ignore = "needs consul"]
fn cooldown_ends_although_the_clock_was_set_back() {
    let (_kubernetes, mut lost, _others) = waiting_server();
    lost.kill();
    let mut sighting = lost.json(SIGHTING);
    sighting["unix_ms"] = Value::from(sighting["unix_ms"].as_u64().unwrap() + 86_400_000);
    write_file(&lost, SIGHTING, sighting.to_string());
    restart(&mut lost, &[SHORT_LOG]);
    lost.until_logged(COOLDOWN);
    lost.until_key("kept");
}

#[test]
#[ignore = "needs consul"]
fn cooldown_does_not_follow_a_server_to_a_new_address() {
    let (kubernetes, mut lost, _others) = waiting_server();
    lost.kill();
    let earlier_waits = lost.count(COOLDOWN);
    lost.ip = new_ip();
    kubernetes.delete(&format!("services/{}", lost.name));
    kubernetes.create_or_replace_pod(&lost.name, lost.ip);
    restart(&mut lost, &[SHORT_LOG]);
    lost.until_key("kept");
    assert_eq!(lost.count(COOLDOWN), earlier_waits);
}
