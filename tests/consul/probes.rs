//! Tests the HTTP probes of `convene run --probe-port` with real agents.

use crate::cli::probes::{get_probe, start};
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use support::command::consul_binary;
use support::fake_agent::SINGLE_SERVER;
use support::http::serve;
use support::local_cluster::{SLOW_ELECTIONS, start_with, three_servers, until_all_ready};
use support::mock_agent::healthy;
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::wait::in_parallel;

/// A ready server with a mock agent.
struct MockServer {
    server: LocalServer,
    probes: SocketAddr,
    responses: Arc<Mutex<Value>>,
}

impl MockServer {
    fn serving() -> Self {
        let (server, probes) = start(&SINGLE_SERVER, &[]);
        let responses = Arc::new(Mutex::new(healthy(&server)));
        let served = Arc::clone(&responses);
        serve(SocketAddr::new(server.ip, 8500), move |request| {
            Some((200, served.lock().unwrap()[&request.path].clone()))
        });
        server.until("/serving to pass", || {
            (get_probe(probes, "/serving").0 == 200).then_some(())
        });
        Self {
            server,
            probes,
            responses,
        }
    }

    /// Makes the agent report no leader, and `others` as its two Raft peers.
    fn lose_leader(&self, others: [IpAddr; 2]) {
        let peers = [self.server.ip, others[0], others[1]].map(|ip| SocketAddr::new(ip, 8300));
        self.responses.lock().unwrap()["/v1/status/peers"] = json!(peers);
        self.responses.lock().unwrap()["/v1/status/leader"] = json!("");
        self.server.until("/ready to fail", || {
            (get_probe(self.probes, "/ready") == (503, "NoLeader".to_owned())).then_some(())
        });
    }
}

#[test]
#[ignore = "needs consul"]
fn leaderless_server_serves_until_a_peer_reports_leader_contact() {
    let consul = consul_binary();
    let (mut cluster, options) = three_servers();
    for server in &mut cluster {
        start_with(server, &consul, &options, &[SLOW_ELECTIONS]);
    }
    until_all_ready(&cluster);
    // Start all servers first, because each stops serving after 30 s without a leader.
    let [cut_off, dead_leader, voted, isolated_leader] = [(); 4].map(|()| MockServer::serving());
    let in_election = [
        ("the leader has died", dead_leader, true, "1.2s"),
        ("the other server has voted", voted, false, "12ms"),
        (
            "the leader may be isolated and not know it",
            isolated_leader,
            true,
            "0",
        ),
    ];
    in_parallel(&in_election, |(_, mock, reports_leader, contact)| {
        let (other, unresponsive) = (new_ip(), new_ip());
        let leader = reports_leader.then(|| format!("{unresponsive}:8300"));
        let responses = json!({
            "/v1/status/leader": leader.unwrap_or_default(),
            "Status.RaftStats": {"LastContact": contact},
        });
        serve_peer(other, responses);
        mock.lose_leader([other, unresponsive]);
    });
    // At least one of two real servers is a follower.
    cut_off.lose_leader([cluster[0].ip, cluster[1].ip]);
    let mut responses = 0;
    cut_off.server.until("/serving to fail", || {
        for (case, mock, ..) in &in_election {
            assert_eq!(get_probe(mock.probes, "/serving").0, 200, "{case}");
        }
        // Repeat so that the other servers are probed a few more times. They also lost their leader
        // earlier.
        let response = get_probe(cut_off.probes, "/serving");
        responses += usize::from(response == (503, "NoLeader".to_owned()));
        (responses == 3).then_some(())
    });
}
