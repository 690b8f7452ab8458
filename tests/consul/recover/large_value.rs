//! Tests the alternatives for a log that contains a chunked entry, which crashes Consul's recovery.

use super::write_peers_json;
use std::fs;
use std::path::Path;
use std::process::Command;
use support::command::{consul_binary, run};
use support::local_cluster::until_voters;
use support::markdown::Markdown;
use support::server::{LocalServer, new_ip};
use support::stateful_set::{MARKER, form, formed, installed, start};
use support::subcommands::recover;

const RECOVER: [&str; 2] = ["--yes", "--lost=consul-server-1,consul-server-2"];

#[test]
#[ignore = "needs consul"]
fn restarted_survivor_is_elected_instead_of_recovered() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, "60s");
    let state = servers[0].store_whole_state();
    servers.iter_mut().for_each(LocalServer::kill);
    let [first, others @ ..] = &mut servers;
    let id = kubernetes.get(MARKER)["data"]["id"].clone();
    assert_eq!(recover(first, &RECOVER), (78, vec![]));
    start(first, &consul);
    first.until("the agent's HTTP API", || {
        first.get("/v1/agent/self").as_object().map(drop)
    });
    assert_eq!(recover(first, &RECOVER), (78, vec![]));
    assert!(!first.data.join("raft/peers.json").exists());
    assert_eq!(kubernetes.get(MARKER)["data"]["id"], id);

    first.kill();
    write_peers_json(first);
    start(first, &consul);
    first.until_logged("RecoveryWouldCrash");
    fs::remove_file(first.data.join("raft/peers.json")).unwrap();
    for server in others.iter_mut() {
        server.wipe();
        kubernetes.create_pvc(&server.name, &server.data);
        start(server, &consul);
    }
    others[0].until_logged("QuorumLost");
    fs::write(others[0].data.join("convene/start-now"), "").unwrap();
    until_voters(first, 3);
    servers.iter().for_each(|server| server.assert_has(&state));
}

#[test]
#[ignore = "needs consul"]
fn running_survivor_takes_a_snapshot_and_its_archived_log_stays_usable() {
    let consul = consul_binary();
    let (_kubernetes, mut servers) = installed::<3>("60s");
    // Use BoltDB, since the other tests cover the WAL backend.
    form(
        &mut servers,
        &consul,
        &[r#"-hcl=raft_logstore { backend = "boltdb" }"#],
    );
    let [first, others @ ..] = &mut servers;
    let state = first.store_whole_state();
    others.iter_mut().for_each(LocalServer::kill);
    first.until_no_leader();
    assert_eq!(recover(first, &RECOVER), (0, vec![]));
    first.kill();
    start(first, &consul);
    first.assert_has(&state);

    convert_archive_as_documented(first, &consul);
    first.put("later", "x");
    run(Command::new(&consul)
        .args(["snapshot", "restore"])
        .arg(format!("-http-addr={}:8500", first.ip))
        .arg(first.file("saved.snap")))
    .unwrap();
    first.assert_has(&state);
    assert_eq!(first.agent().read("/v1/kv/later"), None);
}

/// Converts the server's archived log to the file `saved.snap`, with the commands in the docs.
fn convert_archive_as_documented(server: &LocalServer, consul: &Path) {
    let block = Markdown::parse(include_str!("../../../docs/recovery.md"))
        .blocks_with_language("sh example")
        .map(|block| &block.code)
        .find(|block| block.contains("ARCHIVE"))
        .unwrap()
        .replace("deploy/", concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/"));
    let script = format!(
        "ln -s \"$0\" consul; PATH=$PWD:$PATH
         tar cf old.tar -C data/convene/archive/* raft
         {block}"
    );
    run(Command::new("bash")
        .args(["-ec", &script])
        .arg(consul)
        .env("ARCHIVE", "old.tar")
        .env("LOCAL_ADDRESS", new_ip().to_string())
        .current_dir(server.file("")))
    .unwrap();
}
