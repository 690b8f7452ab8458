//! What an agent logs when it cannot start.

use super::write_peers_json;
use convene_consul::log::LogPattern::{
    self, BadNodeId, BadPeersJson, ChunkedEntry, FileForbidden, InvalidConfig, NoSpace,
    ServerMetadataRejected, Started, Synced, WalSealed,
};
use std::fs;
use support::command::consul_binary;
use support::server::LocalServer;

/// The causes between which `convene rescue` must distinguish.
const CAUSES: [LogPattern; 8] = [
    BadNodeId,
    BadPeersJson,
    ChunkedEntry,
    FileForbidden,
    InvalidConfig,
    NoSpace,
    ServerMetadataRejected,
    WalSealed,
];

fn has_logged(server: &LocalServer, pattern: LogPattern) -> bool {
    let output = server.output_since_start();
    output.lines().any(|line| pattern.matches(line))
}

fn logged_causes(server: &LocalServer) -> Vec<LogPattern> {
    Vec::from_iter(CAUSES.into_iter().filter(|it| has_logged(server, *it)))
}

#[track_caller]
fn assert_start_fails(server: &mut LocalServer, flags: &[&str], cause: LogPattern) {
    server.run_plain(&consul_binary(), &[&["-server"], flags].concat());
    // An agent that rejects its metadata does not exit.
    server.until("the cause", || {
        (!server.is_running() || has_logged(server, cause)).then_some(())
    });
    server.kill();
    assert_eq!(logged_causes(server), [cause]);
    assert!(!has_logged(server, Synced));
    // An agent that exits while it rewrites this file leaves it empty, which would become the cause
    // of the next failure.
    let metadata = server.data.join("server_metadata.json");
    if fs::read(&metadata).is_ok_and(|content| content.is_empty()) {
        fs::remove_file(metadata).unwrap();
    }
}

#[test]
#[ignore = "needs consul"]
fn failed_starts_log_their_cause() {
    let server = &mut LocalServer::new("server");
    server.run_plain(&consul_binary(), &["-server", "-bootstrap"]);
    server.store_whole_state();
    server.until("the sync", || has_logged(server, Synced).then_some(()));
    server.kill();
    assert!(has_logged(server, Started));
    assert_eq!(logged_causes(server), []);

    for flag in [
        "-unknown",
        "-http-port=none",
        "-hcl=unknown = 1",
        "-config-file=/nonexistent.hcl",
    ] {
        assert_start_fails(server, &[flag], InvalidConfig);
    }
    write_peers_json(server, &[]);
    assert_start_fails(server, &[], ChunkedEntry);
    // Consul reads each of these files before the previous one.
    for (file, content, cause) in [
        ("raft/peers.json", "{", BadPeersJson),
        ("raft/peers.json", "[]", BadPeersJson),
        ("server_metadata.json", "", ServerMetadataRejected),
        (
            "server_metadata.json",
            r#"{"last_seen_unix": 1}"#,
            ServerMetadataRejected,
        ),
        ("node-id", "", BadNodeId),
    ] {
        fs::write(server.data.join(file), content).unwrap();
        assert_start_fails(server, &[], cause);
    }
}
