//! Tests what a recovery leaves behind if a request fails, or if it is interrupted.

use super::{
    BOTH_PEERS_STOPPED, MARKER, REAL_LOG, recovered, starts_with_data, three_stopped_servers,
    write_snapshot, write_state,
};
use convene_consul::raft_files::empty_log;
use serde_json::json;
use std::fs;
use support::deadline::BoundedOutput;
use support::fake_agent::{SINGLE_SERVER, agent, fake, write_file};
use support::subcommands::{init, recover};

#[test]
fn failure_mentions_peers_json_only_if_that_file_exists() {
    for (method, is_written) in [("GET", false), ("POST", true)] {
        let (kubernetes, [server, ..]) = three_stopped_servers();
        kubernetes.fail(method, "configmaps", 500);
        let mut command = server.convene(["recover", "--yes", BOTH_PEERS_STOPPED]);
        let output = command.bounded_output().unwrap();
        assert!(!output.status.success());
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(error.contains("raft/peers.json"), is_written, "{error}");
        assert_eq!(server.data.join("raft/peers.json").exists(), is_written);

        kubernetes.clear_failures();
        assert_eq!(
            recover(&server, &["--yes", BOTH_PEERS_STOPPED]),
            (0, vec![])
        );
        let state = server.json("convene/state.json");
        assert_eq!(
            kubernetes.get(MARKER)["data"]["id"],
            state["recovery"]["id"]
        );
    }
}

#[test]
fn failed_repetition_takes_a_new_id_and_keeps_the_recovery() {
    let (kubernetes, [mut server, ..]) = recovered();
    let first_id = kubernetes.get(MARKER)["data"]["id"].clone();
    kubernetes.fail("PUT", "configmaps", 500);
    assert_eq!(recover(&server, &["--yes", BOTH_PEERS_STOPPED]).0, 69);
    let second_id = server.json("convene/state.json")["recovery"]["id"].clone();
    assert_ne!(first_id, second_id);

    kubernetes.clear_failures();
    assert!(starts_with_data(&mut server));
    assert_eq!(server.count("RecoveryVoid"), 0);
    assert_eq!(kubernetes.get(MARKER)["data"]["id"], second_id);
}

/// The last server joined while the first was down, so only its PVC in the marker reveals it.
#[test]
fn unreadable_pvc_does_not_hide_a_server() {
    let (kubernetes, [first, ..]) = three_stopped_servers();
    let peers = &first.json("convene/state.json")["raft_peers"];
    write_state(&first, json!({"raft_peers": [peers[0], peers[1]]}));
    let claim = "data-consul-server-2";
    let owner =
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": claim, "uid": claim});
    let marker = json!({"metadata": {"ownerReferences": [owner]}, "data": {"formed": "true"}});
    kubernetes.apply(MARKER, marker);
    kubernetes.fail("GET", "persistentvolumeclaims", 500);
    assert_eq!(recover(&first, &["--yes", "--lost=consul-server-1"]).0, 75);
    assert!(!first.data.join("raft/peers.json").exists());
}

#[test]
fn start_deletes_only_the_snapshot_of_an_abandoned_recovery() {
    let empty_log = empty_log(2);
    // The recovery's snapshot is 2-9-5.
    #[rustfmt::skip]
    let cases = [
        ("it was interrupted", "2-5-1", REAL_LOG, false, false),
        ("it is pending", "2-5-1", REAL_LOG, true, true),
        ("it was applied", "2-9-6", &empty_log, false, true),
        ("Consul has taken a later snapshot", "2-10-6", REAL_LOG, false, true),
        ("it was applied, and Consul's own snapshot is lost", "2-5-1", &empty_log, false, true),
        ("the log is lost", "2-5-1", &[], false, true),
    ];
    for (case, other_snapshot, log, has_peers_json, is_kept) in cases {
        let mut server = fake("");
        write_snapshot(&server, "2-9-5", true);
        write_snapshot(&server, other_snapshot, false);
        write_file(&server, "node-id", "0");
        write_file(&server, "raft/raft.db", log);
        if has_peers_json {
            write_file(&server, "raft/peers.json", "[]");
        }
        let command = agent(&server);
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0, "{case}");
        let snapshots = server.data.join("raft/snapshots");
        assert!(snapshots.join(other_snapshot).exists(), "{case}");
        let count = fs::read_dir(snapshots).unwrap().count();
        assert_eq!(count, 1 + usize::from(is_kept), "{case}");
        assert_eq!(
            server.count("RecoveryVoid"),
            usize::from(!is_kept),
            "{case}"
        );
    }
}
