//! The facts about gossip that a [withdrawal](convene_rules::stop::withdrawal) depends on.

use super::{client, eventually, gossip_entry, push_pull, rpc_address, start, started};
use crate::consul::run::pods::{FAILED, status};
use convene_consul::gossip::MemberState::{Alive, Dead, Left, Suspect};
use convene_consul::gossip::{Encryption, GossipMember, MemberState, left_packet};
use reqwest::Method;
use std::net::UdpSocket;
use support::server::LocalServer;

const KEY: &str = "-encrypt=AQEBAQEBAQEBAQEBAQEBAQ==";

fn encryption() -> Encryption {
    Encryption {
        keys: vec![vec![1; 16]],
        ..Encryption::default()
    }
}

fn entry(agent: &LocalServer, member: &LocalServer) -> GossipMember {
    gossip_entry(agent, &member.name, &encryption())
}

fn until_state(agent: &LocalServer, member: &LocalServer, state: MemberState) {
    agent.until(&format!("{state:?}"), || {
        (entry(agent, member).state == state).then_some(())
    });
}

fn send_left(agent: &LocalServer, member: &LocalServer, incarnation: u32) {
    let packet = left_packet(&member.name, incarnation, &encryption()).unwrap();
    let socket = UdpSocket::bind((agent.ip, 0)).unwrap();
    socket.send_to(&packet, (agent.ip, 8301)).unwrap();
}

/// Runs one round. Returns the incarnation of the leader's suspicion.
fn withdraw(member: &LocalServer, leader: &LocalServer, others: &[LocalServer]) -> u32 {
    let old = entry(leader, member);
    let incarnation = old.incarnation + 5;
    let updates = [Alive, Suspect].map(|state| old.update(state, incarnation));
    push_pull(leader, &encryption(), &updates);
    for other in others {
        send_left(other, member, incarnation - 1);
    }
    incarnation
}

#[test]
#[ignore = "needs consul"]
fn leader_keeps_a_suspect_that_the_others_list_as_left() {
    let leader = started("server", &["-server", "-bootstrap", KEY]);
    let flags = [KEY, &format!("-retry-join={}", leader.ip)];
    let others = ["one", "two"].map(|name| started(name, &flags));
    let mut member = started("member", &flags);
    let until_refuted = |member: &LocalServer, incarnation| {
        for agent in others.iter().chain([&leader]) {
            agent.until("the refutation", || {
                let entry = entry(agent, member);
                (entry.state == Alive && entry.incarnation > incarnation).then_some(())
            });
        }
    };
    until_refuted(&member, 0);
    assert!(entry(&leader, &member).is_client() && !entry(&member, &leader).is_client());
    assert_eq!(
        entry(&member, &leader).rpc_address(),
        Some(rpc_address(&leader))
    );
    until_refuted(&member, withdraw(&member, &leader, &others));

    member.kill();
    let incarnation = leader.until("the withdrawal", || {
        let incarnation = withdraw(&member, &leader, &others);
        let has_left = |other| entry(other, &member).state == Left;
        others.iter().all(has_left).then_some(incarnation)
    });
    // The leader ignores the older leave, and the others ignore the newer suspicion.
    let suspect = entry(&leader, &member);
    push_pull(
        &leader,
        &encryption(),
        &[suspect.update(Left, incarnation - 1)],
    );
    assert_eq!(
        entry(&leader, &member),
        suspect.update(Suspect, incarnation)
    );
    push_pull(&others[0], &encryption(), &[suspect]);
    assert_eq!(entry(&others[0], &member).state, Left);
    assert_eq!(status(&others[0], &member.name), FAILED);
    eventually("the member in the catalog", async || {
        Ok(client(&leader, None).lists_as_alive(&member.name).await? == Some(true))
    });
    assert_eq!(entry(&leader, &member).state, Suspect);

    // memberlist waits for its maximum if no member confirms.
    until_state(&leader, &member, Dead);
    let timeout = "Marking member as failed, suspect timeout reached (0 peer confirmations)";
    leader.until("the log line", || {
        leader.output().contains(timeout).then_some(())
    });
    start(&mut member, &flags);
    until_refuted(&member, incarnation);
}

#[test]
#[ignore = "needs consul"]
fn client_drops_a_server_that_has_left_but_keeps_its_connection() {
    let flags = ["-server", "-bootstrap", KEY];
    let mut server = started("server", &flags);
    let node = started("client", &[KEY, &format!("-retry-join={}", server.ip)]);
    let write = || {
        let (status, body) = node.agent().send(Method::PUT, "/v1/kv/key", "x")?;
        Some((status, String::from_utf8(body).unwrap()))
    };
    let mut stops = 0;
    // The client's own requests can find the dead connection first.
    node.until("a write on the dead connection", || {
        node.put("key", "x");
        server.kill();
        node.until("the leave", || {
            send_left(&node, &server, entry(&node, &server).incarnation);
            (status(&node, &server.name) == FAILED).then_some(())
        });
        // A write would discard the connection, so wait without one.
        stops += 1;
        node.until("an empty server list", || {
            (node.output().matches("removing server").count() >= stops).then_some(())
        });
        assert_eq!(write().unwrap().1, "No known Consul servers");
        start(
            &mut server,
            &[&flags[..], &[&format!("-retry-join={}", node.ip)]].concat(),
        );
        let (_, response) = node.until("the server", || {
            write().filter(|(_, body)| body != "No known Consul servers")
        });
        response.ends_with("stream closed").then_some(())
    });
}
