//! Tests that a real agent's statistics show whether its Raft configuration is committed.

use crate::consul::run::pods::{make_leader, node_id};
use convene_rules::cluster::committed::{RaftSample, committed_peers};
use nix::sys::signal::Signal;
use std::net::SocketAddr;
use support::command::consul_binary;
use support::http::request;
use support::local_cluster::{NO_DEAD_SERVER_CLEANUP, retry_joins, start_plain, until_voters};
use support::server::LocalServer;

fn sample(server: &LocalServer) -> RaftSample {
    server.until("its Raft statistics", || {
        RaftSample::of(&serde_json::from_value(server.get("/v1/agent/self")).ok()?)
    })
}

#[test]
#[ignore = "needs consul"]
fn removal_is_committed_only_once_a_majority_has_it() {
    let consul = consul_binary();
    let mut servers = ["first", "second", "down"].map(LocalServer::new);
    let mut flags = retry_joins(&servers);
    flags.extend([NO_DEAD_SERVER_CLEANUP, "-retry-interval=1s"].map(str::to_owned));
    for server in &mut servers {
        start_plain(server, &consul, &flags);
    }
    for server in &servers {
        until_voters(server, 3);
    }
    // Without the second server, a majority must include the server that is down.
    let [first, second, down] = &mut servers;
    down.kill();
    let removal = format!("/v1/operator/raft/peer?id={}", node_id(second));
    first.until("the removal to be appended", || {
        make_leader(first);
        // Raft sends the entry before it adopts the configuration, so a quick acknowledgement
        // would still commit it under the previous one.
        second.signal(Signal::SIGSTOP);
        request(SocketAddr::new(first.ip, 8500), "DELETE", &removal, "");
        let is_appended = sample(first).peers.len() == 2;
        second.signal(Signal::SIGCONT);
        is_appended.then_some(())
    });
    let mut samples = vec![sample(first), sample(first), sample(first)];
    assert_eq!(committed_peers(&samples), None, "{samples:?}");

    start_plain(down, &consul, &flags);
    first.until("a committed configuration", || {
        samples.push(sample(first));
        committed_peers(&samples).map(drop)
    });
}
