//! Tests the HTTP probes of `convene run --probe-port` with real agents.

use crate::cli::probes::{get_probe, start};
use crate::common::cluster::form_three_servers;
use crate::common::fake_agent::SINGLE_SERVER;
use crate::common::mock_agent::healthy;
use serde_json::json;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use support::command::consul_binary;
use support::http::serve;
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};

/// Returns a server that was ready and has since lost its leader. `others` are its two Raft peers.
fn without_leader(others: [IpAddr; 2]) -> (LocalServer, SocketAddr) {
    let (server, probes) = start(&SINGLE_SERVER, &[]);
    let responses = Arc::new(Mutex::new(healthy(&server)));
    let served = Arc::clone(&responses);
    serve(SocketAddr::new(server.ip, 8500), move |request| {
        Some((200, served.lock().unwrap()[&request.path].clone()))
    });
    server.until("/serving to pass", || {
        (get_probe(probes, "/serving").0 == 200).then_some(())
    });
    let peers = [server.ip, others[0], others[1]].map(|ip| SocketAddr::new(ip, 8300));
    responses.lock().unwrap()["/v1/status/peers"] = json!(peers);
    responses.lock().unwrap()["/v1/status/leader"] = json!("");
    server.until("/ready to fail", || {
        (get_probe(probes, "/ready") == (503, "NoLeader".to_owned())).then_some(())
    });
    (server, probes)
}

#[test]
#[ignore = "needs consul"]
fn leaderless_server_serves_until_a_peer_reports_leader_contact() {
    let consul = consul_binary();
    let (cluster, _) = form_three_servers(&consul);
    let in_election = [
        ("the leader has died", true, "1.2s"),
        ("the other server has voted", false, "12ms"),
        ("the leader may be isolated and not know it", true, "0"),
    ]
    .map(|(case, reports_leader, contact)| {
        let (other, unresponsive) = (new_ip(), new_ip());
        let leader = reports_leader.then(|| format!("{unresponsive}:8300"));
        let responses = json!({
            "/v1/status/leader": leader.unwrap_or_default(),
            "Status.RaftStats": {"LastContact": contact},
        });
        serve_peer(other, responses);
        (case, without_leader([other, unresponsive]))
    });
    // At least one of two real servers is a follower.
    let (cut_off, probes) = without_leader([cluster[0].ip, cluster[1].ip]);
    let mut responses = 0;
    cut_off.until("/serving to fail", || {
        for (case, (_, probes)) in &in_election {
            assert_eq!(get_probe(*probes, "/serving").0, 200, "{case}");
        }
        // Repeat so that the other servers are probed a few more times. They also started earlier.
        responses += usize::from(get_probe(probes, "/serving") == (503, "NoLeader".to_owned()));
        (responses == 3).then_some(())
    });
}
