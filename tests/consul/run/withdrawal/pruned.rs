//! Tests that a server returns after `consul force-leave -prune`, and only then announces a leave.

use super::{Cluster, LAST, QUIET_GOSSIP, create_session};
use crate::consul::contract::gossip_entry;
use crate::consul::run::pods::{FAILED, make_leader, node_id, status};
use convene_consul::gossip::{Encryption, MemberState};
use reqwest::Method;
use serde_json::Value;
use std::net::UdpSocket;
use support::server::LocalServer;

const ANNOUNCED: &str = "PrunedMemberLeft";
const FIRST: &str = "consul-server-0";
const PRUNED: &str = "consul-server-1";
/// Together with [`QUIET_GOSSIP`] on all agents, this keeps an agent from passing on any news.
const MUTE: &str = r#"-hcl=gossip_lan { gossip_interval = "1h" }"#;

fn request(agent: &LocalServer, method: &Method, path: &str, body: &str) {
    agent.until(path, || {
        let response = agent.agent().send(method.clone(), path, body);
        response.filter(|(status, _)| *status == 200)
    });
}

fn until_erased(agent: &LocalServer, name: &str) {
    agent.until("the prune", || {
        let members = agent.agent().get("/v1/agent/members")?;
        let is_erased = members.as_array()?.iter().all(|it| it["Name"] != name);
        is_erased.then_some(())
    });
}

/// Returns the leader's Raft entry for `server`.
fn raft_entry(leader: &LocalServer, server: &LocalServer) -> Option<Value> {
    let path = "/v1/operator/raft/configuration";
    let configuration = leader.until(path, || leader.agent().get(path));
    let servers = configuration["Servers"].as_array().unwrap();
    servers
        .iter()
        .find(|it| it["ID"] == node_id(server))
        .cloned()
}

/// Forms a cluster that is led by [`FIRST`], and in which [`LAST`] passes on no news.
fn form_with_mute_follower() -> Cluster {
    let mut cluster = Cluster::form_with(&[QUIET_GOSSIP], &[MUTE]);
    make_leader(&cluster.servers[cluster.number(FIRST)]);
    cluster.until_all_alive();
    cluster
}

/// Makes only [`LAST`] erase [`PRUNED`], and returns the three servers in the order of their names.
fn prune_on_follower(cluster: &Cluster) -> [&LocalServer; 3] {
    let servers = [FIRST, PRUNED, LAST].map(|name| &cluster.servers[cluster.number(name)]);
    // memberlist's user message, with Serf's leave message {LTime: 65535, Prune: true, Node: …}.
    let header = b"\x08\x00\x83\xa5LTime\xcd\xff\xff\xa5Prune\xc3\xa4Node\xaf";
    let (packet, follower) = ([header, PRUNED.as_bytes()].concat(), servers[2]);
    let socket = UdpSocket::bind((follower.ip, 0)).unwrap();
    socket.send_to(&packet, (follower.ip, 8301)).unwrap();
    until_erased(follower, PRUNED);
    servers
}

#[test]
#[ignore = "needs consul"]
fn server_that_was_pruned_during_its_restart_votes_again() {
    let mut cluster = Cluster::form(&[]);
    // Serf's state includes the recent events.
    request(&cluster.servers[0], &Method::PUT, "/v1/event/fire/a", "b");
    assert_eq!(cluster.stop(1).1, None);
    let ([leader, pruned, _], client) = (&cluster.servers, &cluster.clients[0]);
    client.until("the failure", || {
        (status(client, &pruned.name) == FAILED).then_some(())
    });
    let path = format!("/v1/agent/force-leave/{}?prune", pruned.name);
    request(client, &Method::PUT, &path, "");
    until_erased(leader, &pruned.name);
    leader.until("the removal", || {
        raft_entry(leader, pruned).is_none().then_some(())
    });
    let entry = gossip_entry(leader, &pruned.name, &Encryption::default());
    assert_eq!(entry.state, MemberState::Suspect);

    cluster.start(1);
    cluster.servers[1].until_logged(ANNOUNCED);
    cluster.servers[1].until_logged("Ready");
    cluster.until_all_alive();
}

#[test]
#[ignore = "needs consul"]
fn ready_voter_rejoins_once_a_server_that_pruned_it_is_the_leader() {
    let mut cluster = form_with_mute_follower();
    let number = cluster.number(PRUNED);
    assert_eq!(cluster.stop(number).1, None);
    cluster.restart(number);
    let [_, pruned, follower] = prune_on_follower(&cluster);
    make_leader(follower);
    pruned.until_logged(ANNOUNCED);
    follower.until("the voter's name", || {
        raft_entry(follower, pruned).filter(|it| it["Node"] == PRUNED && it["Voter"] == true)
    });
}

#[test]
#[ignore = "needs consul"]
fn rejoining_server_keeps_its_session_if_only_a_follower_has_pruned_it() {
    let cluster = form_with_mute_follower();
    let [leader, server, _] = prune_on_follower(&cluster);
    let session = create_session(server);
    let entry = || gossip_entry(leader, PRUNED, &Encryption::default());
    let join = format!("lan_addresses=[\"{}:8301\"]", leader.ip);
    let joins = || server.output_since_start().matches(&join).count();
    let (before, joins_before) = (entry(), joins());
    // The server then has no leader, and rejoins. The leader adds it again once a minute.
    server.until("a rejoin", || {
        let path = format!("/v1/operator/raft/peer?id={}", node_id(server));
        leader.agent().send(Method::DELETE, &path, "");
        (joins() > joins_before).then_some(())
    });
    assert_eq!(server.count(ANNOUNCED), 0);
    assert_eq!(entry(), before);
    assert!(cluster.has_session(&session));
}
