//! Tests that a start without `-server` leaves the safeguards on a server's volume intact.

use serde_json::json;
use std::fs;
use support::fake_agent::{agent, write_file};
use support::kubernetes::Kubernetes;
use support::server::LocalServer;
use support::stateful_set::single_server;

const STATE: &str = "convene/state.json";
/// The exit code of the fake agent.
const STARTED: i32 = 7;

fn server_with_data() -> (Kubernetes, LocalServer) {
    let (kubernetes, mut server) = single_server();
    assert_eq!(server.run_to_exit(&[], &agent(&server)), STARTED);
    write_file(&server, "raft/raft.db", "data");
    (kubernetes, server)
}

fn start_as_client(server: &mut LocalServer) {
    let mut command = agent(server);
    command.retain(|word| word != "-server");
    assert_eq!(server.run_to_exit(&[], &command), STARTED);
}

#[test]
fn volume_keeps_its_owner_and_its_cluster() {
    let (_kubernetes, mut server) = server_with_data();
    let mut before = server.json(STATE);
    before["namespace"] = json!("original");
    before["marker_id"] = json!("an earlier cluster");
    write_file(&server, STATE, before.to_string());
    start_as_client(&mut server);

    let after = server.json(STATE);
    assert_eq!(after["server"], false);
    for key in ["server", "by_init", "access", "agent", "discovery"] {
        before[key] = after[key].clone();
    }
    assert_eq!(after, before);
    assert_eq!(server.run_to_exit(&[], &agent(&server)), 78);
    assert!(server.logged("VolumeOfAnotherServer").is_some());
}

#[test]
fn damaged_state_file_is_not_replaced() {
    let (_kubernetes, mut server) = server_with_data();
    write_file(&server, STATE, "{");
    start_as_client(&mut server);
    assert_eq!(fs::read_to_string(server.data.join(STATE)).unwrap(), "{");
}

#[test]
fn lost_node_id_is_not_replaced() {
    let (_kubernetes, mut server) = server_with_data();
    fs::remove_file(server.data.join("node-id")).unwrap();
    start_as_client(&mut server);
    assert!(!server.data.join("node-id").exists());
}

#[test]
fn record_of_another_cluster_is_kept() {
    let (_kubernetes, mut server) = server_with_data();
    write_file(&server, "convene/other-cluster", "no shared Raft peer");
    start_as_client(&mut server);
    assert!(server.data.join("convene/other-cluster").exists());
}
