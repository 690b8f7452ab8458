//! Tests real servers that start on the volumes of an earlier cluster.

use super::pods::{node_id, rules};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs;
use std::process::Command;
use support::command::consul_binary;
use support::fake_agent::write_file;
use support::local_cluster::{
    form_three_servers, put_on_all, start, until_all_ready, until_voters,
};
use support::server::{LocalServer, new_ip};

const WAITS: &str = "VolumeOfAnotherCluster";
const RECORD: &str = "convene/other-cluster";

fn options(servers: &[LocalServer], expect: usize) -> [String; 2] {
    let ips: Vec<_> = servers.iter().map(|it| it.ip.to_string()).collect();
    let discover = format!("--discover=static:{}", ips.join(","));
    [format!("--expect={expect}"), discover]
}

/// Runs the command in a log line's message that starts with `program`.
pub(super) fn run_printed_command(line: &Value, program: &str) {
    let mut parts = line["message"].as_str().unwrap().split(": ");
    let rest = parts
        .find(|it| it.starts_with(&format!("{program} ")))
        .unwrap();
    let command = rest.split(". ").next().unwrap();
    support::command::run(Command::new("sh").args(["-c", command])).unwrap();
}

/// The first server leads a new cluster with the key `live`. The others wait on the volumes of an
/// earlier cluster, which has the key `old`.
fn scaled_onto_leftovers() -> ([LocalServer; 3], [String; 2]) {
    let consul = consul_binary();
    let (mut servers, _) = form_three_servers(&consul);
    put_on_all(&servers, "old", "x");
    for server in &mut servers {
        server.kill();
        server.ip = new_ip();
    }
    servers[0].wipe();
    let alone = options(&servers[..1], 1);
    start(&mut servers[0], &consul, &alone);
    servers[0].until_logged("Ready");
    servers[0].put("live", "x");
    let options = options(&servers, 3);
    for server in &mut servers[1..] {
        start(server, &consul, &options);
        server.until_logged(WAITS);
    }
    (servers, options)
}

#[test]
#[ignore = "needs consul"]
fn leftover_volumes_wait_through_a_full_stop_and_join_once_emptied() {
    let consul = consul_binary();
    let (mut servers, options) = scaled_onto_leftovers();
    servers.iter_mut().for_each(LocalServer::kill);
    for server in &mut servers[1..] {
        write_file(server, "convene/start-now", "");
        start(server, &consul, &options);
        server.until_logged(WAITS);
    }
    start(&mut servers[0], &consul, &options);
    servers[0].until_logged("Ready");

    // The first emptied server must not bring its old node ID, which the other volume lists.
    for number in [1, 2] {
        let server = &mut servers[number];
        server.kill();
        start(server, &consul, &options);
        server.until_logged(WAITS);
        assert_eq!(rules(server), ["Bootstrap"]);
        let old_id = node_id(server);
        run_printed_command(&server.until_logged(WAITS), "mv");
        server.until_logged("Ready");
        assert_ne!(node_id(server), old_id);
    }
    until_voters(&servers[0], 3);
    for server in &servers {
        server.until_key("live");
        assert!(!server.agent().has("old") && !server.data.join(RECORD).exists());
    }
}

#[test]
#[ignore = "needs consul"]
fn printed_command_starts_the_waiting_servers_with_their_data() {
    let (mut servers, options) = scaled_onto_leftovers();
    servers[0].kill();
    servers[0].wipe();
    for server in &servers[1..] {
        run_printed_command(&server.until_logged(WAITS), "rm");
    }
    until_all_ready(&servers[1..]);
    start(&mut servers[0], &consul_binary(), &options);
    servers.iter().for_each(|server| server.until_key("old"));
}

/// The state file still has the peers of the single server, so only the Raft files show that its
/// data belongs to the leader's cluster.
#[test]
#[ignore = "needs consul"]
fn removed_server_returns_although_its_saved_peers_are_stale() {
    let consul = consul_binary();
    let mut servers = [0, 1, 2].map(|number| LocalServer::new(&format!("consul-server-{number}")));
    let (alone, together) = (options(&servers[..1], 1), options(&servers, 3));
    start(&mut servers[0], &consul, &alone);
    servers[0].until_logged("Ready");
    let state = servers[0].data.join("convene/state.json");
    servers[0].until("its saved peers", || {
        servers[0].json("convene/state.json")["raft_peers"]
            .get(0)
            .map(drop)
    });
    let stale_state = fs::read(&state).unwrap();
    for server in &mut servers[1..] {
        start(server, &consul, &together);
    }
    until_voters(&servers[0], 3);
    assert_eq!(servers[0].stop(), 0);
    let id = node_id(&servers[0]);
    servers[1].until("the removal", || {
        let path = format!("/v1/operator/raft/peer?id={id}");
        support::http::request((servers[1].ip, 8500).into(), "DELETE", &path, "");
        (servers[1].agent().voters()?.len() == 2).then_some(())
    });
    fs::write(state, stale_state).unwrap();
    start(&mut servers[0], &consul, &together);
    until_voters(&servers[0], 3);
    assert_eq!(servers[0].count(WAITS), 0);
}

#[test]
#[ignore = "needs consul"]
fn volumes_that_were_unused_for_a_week_wait_for_a_leader_that_has_stalled() {
    let ([live, mut leftovers @ ..], options) = scaled_onto_leftovers();
    live.signal_all(Signal::SIGSTOP);
    for server in &mut leftovers {
        server.kill();
        fs::remove_file(server.data.join(RECORD)).unwrap();
        write_file(server, "server_metadata.json", r#"{"last_seen_unix": 1}"#);
        start(server, &consul_binary(), &options);
    }
    leftovers
        .iter()
        .for_each(|it| drop(it.until_logged("PeerUnknown")));
    live.signal_all(Signal::SIGCONT);
    leftovers.iter().for_each(|it| drop(it.until_logged(WAITS)));
    live.until_key("live");
}
