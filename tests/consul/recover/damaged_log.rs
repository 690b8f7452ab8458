//! Tests the recovery of real logs with damage that does not keep Consul from starting.

use super::write_peers_json;
use convene_consul::raft_files::Replay;
use std::fs;
use std::os::unix::fs::FileExt;
use support::backup::Backup;
use support::command::consul_binary;
use support::fake_agent::SINGLE_SERVER;
use support::server::LocalServer;
use support::subcommands::{init, spawn_init, start_agent};

/// Returns a running single server and its agent's command.
fn started(store: &str) -> (LocalServer, Vec<String>) {
    let mut server = LocalServer::new("consul-server-0");
    let store = format!("-hcl=raft_logstore {{ {store} }}");
    let command = server.consul(&consul_binary(), &["-server", &store]);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    start_agent(&mut server, &command);
    (server, command)
}

fn overwrite(server: &LocalServer, name: &str, at: u64, bytes: &[u8]) {
    let file = fs::File::options().write(true).open(server.data.join(name));
    file.unwrap().write_all_at(bytes, at).unwrap();
}

#[test]
#[ignore = "needs consul"]
fn chunked_entry_is_found_despite_a_torn_meta_page() {
    let (mut server, command) = started(r#"backend = "boltdb""#);
    let state = server.store_whole_state();
    // The other meta page lacks the last transaction.
    server.put("later", "x");
    server.kill();
    overwrite(&server, "raft/raft.db", 0, &[0; 512]);
    write_peers_json(&server);
    spawn_init(&mut server, &SINGLE_SERVER, &command);
    server.until_logged("RecoveryWouldCrash");
    fs::remove_file(server.data.join("raft/peers.json")).unwrap();
    assert_eq!(server.wait_for_exit(), 0);
    start_agent(&mut server, &command);
    server.assert_has(&state);
    assert_eq!(server.count("RaftLogDamaged"), 0);
}

#[test]
#[ignore = "needs consul"]
fn damaged_old_segment_causes_warnings_but_blocks_no_recovery() {
    let (mut server, command) = started(r#"backend = "wal", wal { segment_size_mb = 1 }"#);
    for _ in 0..3 {
        server.put("large", &"x".repeat(400_000));
    }
    Backup::save(&server);
    server.put("later", "x");
    server.kill();
    assert!(!Replay::read(&server.data).unwrap().is_damaged);
    // This is the type of the first frame.
    overwrite(
        &server,
        "raft/wal/00000000000000000001-0000000000000000.wal",
        32,
        &[0x11],
    );

    write_peers_json(&server);
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    assert_eq!(server.count("RaftLogDamaged"), 1);
    assert_eq!(server.count("RecoveryDropsEntries"), 1);
    start_agent(&mut server, &command);
    server.until_key("later");
}
