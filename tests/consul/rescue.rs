//! Tests `convene rescue` on a data directory written by a real agent.

use crate::cli::rescue::MockCluster;
use serde_json::Value;
use std::fs;
use support::command::consul_binary;
use support::server::LocalServer;

/// The mock agents deny snapshot requests, as real ones do with ACLs enabled.
#[test]
#[ignore = "needs consul"]
fn chunked_entry_in_the_saved_log_blocks_a_rescue_without_a_token() {
    let consul = consul_binary();
    for backend in ["wal", "boltdb"] {
        let (cluster, mut server) = (
            MockCluster::without_majority(),
            LocalServer::new("consul-0"),
        );
        let store = format!(r#"-hcl=raft_logstore {{ backend = "{backend}" }}"#);
        server.run_plain(&consul, &["-server", "-bootstrap", &store]);
        server.store_whole_state();
        server.kill();
        fs::rename(server.data.join("raft"), cluster.path("consul-0/raft")).unwrap();
        let stdout = cluster.rescue(&["--yes", "--lose-writes"], 78);
        assert!(stdout.contains("CONSUL_HTTP_TOKEN") && stdout.contains("#recover-by-election"));
        assert!(
            cluster
                .read("calls")
                .lines()
                .all(|call| call.contains("tar c "))
        );
        assert_eq!(cluster.annotation(), Value::Null);
    }
}
