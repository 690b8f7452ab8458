//! Tests a server that a mock leader has pruned.

use convene_consul::gossip::{GossipMember, MemberState};
use serde_json::json;
use std::io::{Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener};
use std::sync::mpsc::{self, Receiver};
use support::fake_agent::{RUN_UNTIL_SIGTERM, agent, fake, until_up, write_file};
use support::mock_agent::{healthy, serve_agent};
use support::rpc::serve_peer;
use support::server::LocalServer;
use support::wait::in_parallel;

fn member(server: &LocalServer) -> Vec<u8> {
    let tags = rmp_serde::to_vec(&json!({"role": "consul", "port": "8300"})).unwrap();
    let addr = match server.ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let member = GossipMember {
        name: server.name.clone(),
        addr: addr.into(),
        port: 8301,
        meta: [vec![255], tags].concat().into(),
        incarnation: 1,
        state: MemberState::Alive,
        vsn: Vec::new().into(),
    };
    rmp_serde::to_vec_named(&member).unwrap()
}

/// Starts a mock leader that has `pruned` in memberlist but not in Serf. Reports for each gossip
/// exchange whether it was an announcement.
pub fn serve_pruning_leader(leader: &LocalServer, pruned: &LocalServer) -> Receiver<bool> {
    serve_peer(leader.ip, healthy(leader));
    let header = json!({"Nodes": 2, "UserStateLen": 0, "Join": false});
    let serf = json!({"StatusLTimes": {&leader.name: 1}});
    let [header, serf] = [header, serf].map(|value| rmp_serde::to_vec(&value).unwrap());
    // The two bytes are the message types of memberlist and of Serf.
    let response = [
        vec![6],
        header,
        member(leader),
        member(pruned),
        vec![2],
        serf,
    ]
    .concat();
    let listener = TcpListener::bind((leader.ip, 8301)).unwrap();
    let (name, (sender, exchanges)) = (pruned.name.clone(), mpsc::channel());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = Vec::new();
            let _ = stream.write_all(&response);
            let _ = stream.shutdown(Shutdown::Write);
            let _ = stream.read_to_end(&mut request);
            // A join first tests the port with an empty connection.
            if !request.is_empty() {
                let _ = sender.send(String::from_utf8_lossy(&request).contains(&name));
            }
        }
    });
    exchanges
}

#[test]
fn pruned_server_announces_a_leave_unless_its_agent_is_leaving() {
    const ALIVE: u8 = 1;
    const LEAVING: u8 = 2;
    // A server without a leader rejoins by a search, and one with a leader by announcing its address.
    let cases = [(ALIVE, true), (ALIVE, false), (LEAVING, true)];
    in_parallel(cases, |(status, has_leader)| {
        let (mut server, leader) = (fake(RUN_UNTIL_SIGTERM), LocalServer::new("leader"));
        let exchanges = serve_pruning_leader(&leader, &server);
        let mut responses = healthy(&server);
        let known_leader = has_leader.then(|| format!("{}:8300", leader.ip));
        responses["/v1/status/leader"] = json!(known_leader.unwrap_or_default());
        responses["/v1/status/peers"] =
            json!([server.ip, leader.ip].map(|ip| format!("{ip}:8300")));
        responses["/v1/operator/raft/configuration"] = json!({"Servers": []});
        responses["/v1/agent/self"]["Member"] =
            json!({"Name": server.name, "Addr": server.ip, "Status": status});
        let address = SocketAddr::new(server.ip, 8500);
        serve_agent(address, responses);
        write_file(&server, "raft/raft.db", "data");
        let (discover, command) = (format!("--discover=static:{}", leader.ip), agent(&server));
        server.set("CONSUL_HTTP_ADDR", &address.to_string());
        server.run(&[&discover], &command);
        // Skip the exchanges of the start.
        until_up(&server);
        exchanges.try_iter().for_each(drop);
        let next = || server.until("an exchange", || exchanges.try_recv().ok());
        assert_eq!([next(), next()].contains(&true), status == ALIVE);
    });
}
