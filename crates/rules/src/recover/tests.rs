//! Tests the recovery preconditions, and when a prepared recovery is cancelled.

use super::PreconditionResult;
use super::facts::{DataStatus, OtherServer, ThisServer};
use super::*;
use crate::cluster::ledger::VolumeRecord;
use crate::cluster::pending_recovery::cancellation_reason;
use crate::discovery::{Discovery, Peer, PeerStatus, PeerView};
use crate::volume::{PendingRecovery, PersistedState};
use convene_consul::RaftPeer;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

fn raft_peer(number: u8) -> RaftPeer {
    RaftPeer {
        id: number.to_string(),
        address: SocketAddr::new(IpAddr::from([10, 0, 0, number]), 8300),
        voter: true,
    }
}

/// Returns server 0's facts about a cluster with one other server for each of `statuses`.
fn facts_with_peers(statuses: &[DataStatus]) -> RecoveryFacts {
    let other_server = |(number, data): (u8, &DataStatus)| {
        let name = number.to_string();
        OtherServer {
            id: name.clone(),
            name,
            voter: true,
            data: data.clone(),
        }
    };
    let others: Vec<OtherServer> = (1..).zip(statuses).map(other_server).collect();
    let raft_peers = (0..=statuses.len() as u8).map(raft_peer).collect();
    let this_server = ThisServer {
        node_id: "0".to_owned(),
        last_log: Some((2, 100)),
        raft_peers,
        ..ThisServer::default()
    };
    RecoveryFacts {
        this_server,
        others,
        ..RecoveryFacts::default()
    }
}

#[track_caller]
fn assert_unmet(facts: &RecoveryFacts, expected: &[&str]) {
    let results = preconditions(facts);
    let unmet: Vec<_> = results
        .iter()
        .filter(|(_, result)| matches!(result, PreconditionResult::Unmet(_)))
        .map(|(name, _)| *name)
        .collect();
    assert_eq!(unmet, expected, "{results:?}");
}

#[test]
fn preconditions_depend_on_peer_data_and_quorum() {
    let (lost, unverified) = (
        || DataStatus::Lost,
        || DataStatus::Unverified("Pending".to_owned()),
    );
    let intact = |term, index| DataStatus::Intact(Some((term, index)));
    for (statuses, expected_unmet) in [
        (vec![lost(), lost()], vec![]),
        (vec![lost(), unverified()], vec!["OthersKnown"]),
        (vec![lost(), intact(2, 100)], vec!["QuorumLost"]),
        (vec![lost()], vec![]),
        (vec![], vec!["QuorumLost"]),
        (vec![lost(), lost(), lost(), intact(2, 100)], vec![]),
        (vec![lost(), lost(), lost(), intact(1, 500)], vec![]),
        (
            vec![lost(), lost(), lost(), intact(2, 101)],
            vec!["LatestData"],
        ),
        (
            vec![lost(), lost(), lost(), intact(3, 1)],
            vec!["LatestData"],
        ),
        (
            vec![lost(), lost(), lost(), DataStatus::Intact(None)],
            vec!["LatestData"],
        ),
    ] {
        assert_unmet(&facts_with_peers(&statuses), &expected_unmet);
    }
    // A stopped agent reports no last log index, which matters only if another server has data.
    let mut agent_stopped = facts_with_peers(&[lost(), lost()]);
    agent_stopped.this_server.last_log = None;
    assert_unmet(&agent_stopped, &[]);
    let mut agent_stopped = facts_with_peers(&[lost(), lost(), lost(), intact(1, 1)]);
    agent_stopped.this_server.last_log = None;
    assert_unmet(&agent_stopped, &["LatestData"]);
}

#[test]
fn only_one_of_two_servers_with_equal_logs_may_recover() {
    let lost = || DataStatus::Lost;
    let mut facts = facts_with_peers(&[lost(), lost(), DataStatus::Intact(Some((2, 100)))]);
    assert_unmet(&facts, &[]);
    // Swap the node IDs of the two servers, so that the other one wins the tie.
    (facts.this_server.node_id, facts.others[2].id) = ("3".to_owned(), "0".to_owned());
    assert_unmet(&facts, &["LatestData"]);
}

#[test]
fn server_without_cluster_data_cannot_recover() {
    assert_unmet(&RecoveryFacts::default(), &["ClusterData"]);
}

#[test]
fn any_leader_or_discovery_failure_blocks_recovery() {
    let mut recovery_facts = facts_with_peers(&[DataStatus::Lost, DataStatus::Lost]);
    let view = PeerView {
        leader: Some(raft_peer(3).address),
        ..PeerView::default()
    };
    recovery_facts.discovery.peers.push(Peer {
        name: "consul-server-3".to_owned(),
        addresses: BTreeSet::new(),
        service: Vec::new(),
        serf_port: None,
        is_discovered: true,
        node_name: None,
        status: PeerStatus::InCluster(view),
    });
    assert_unmet(&recovery_facts, &["NoLeader"]);
    recovery_facts = RecoveryFacts {
        leader: Some(raft_peer(0).address),
        discovery: Discovery::default(),
        ..recovery_facts
    };
    assert_unmet(&recovery_facts, &["NoLeader"]);
    recovery_facts.leader = None;
    recovery_facts.discovery = Discovery {
        failures: vec!["no answer".to_owned()],
        ..Discovery::default()
    };
    assert_unmet(&recovery_facts, &["NoLeader"]);
}

/// A prepared recovery is cancelled if the cluster has quorum without it. Here the only voter is
/// server 0, so its own vote is a quorum.
#[test]
fn own_vote_cancels_a_recovery_only_if_this_server_is_a_voter() {
    let state = PersistedState {
        recovery: Some(PendingRecovery {
            id: "new".to_owned(),
            unrecorded: false,
        }),
        raft_peers: Some(vec![raft_peer(0)]),
        ..PersistedState::default()
    };
    for (node_id, is_cancelled) in [("0", true), ("1", false)] {
        let volume = VolumeRecord {
            state: Some(state.clone()),
            node_id: Some(node_id.to_owned()),
            ..VolumeRecord::default()
        };
        let why = cancellation_reason(&volume, None, &Discovery::default());
        assert_eq!(why.is_some(), is_cancelled, "{node_id}");
    }
}
