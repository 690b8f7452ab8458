//! Tests the recovery preconditions, and when a prepared recovery is cancelled.

use super::PreconditionResult;
use super::facts::{DataStatus, OtherServer, ThisServer};
use super::*;
use crate::cluster::ledger::VolumeRecord;
use crate::cluster::marker::tests::marker_of_three;
use crate::cluster::pending_recovery::cancellation_reason;
use crate::discovery::{Discovery, Peer, PeerStatus, PeerView};
use crate::quorum::tests::{at, raft_peer};
use crate::volume::{PendingRecovery, PersistedState};
use std::collections::BTreeSet;

/// Returns server 0's facts about a cluster with one other server for each of `statuses`.
fn facts_with_peers(statuses: &[DataStatus]) -> RecoveryFacts {
    let other_server = |(number, data): (u8, &DataStatus)| {
        let name = raft_peer(number).id;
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
        node_id: "id-0".to_owned(),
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
    assert_eq!(all_met(&results), expected.is_empty());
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
fn non_voters_neither_break_nor_keep_the_quorum() {
    let (lost, intact) = (|| DataStatus::Lost, || DataStatus::Intact(Some((2, 90))));
    for (statuses, expected_unmet) in [
        ([lost(), intact(), lost(), lost()], vec!["QuorumLost"]),
        ([lost(), lost(), intact(), intact()], vec![]),
    ] {
        let mut facts = facts_with_peers(&statuses);
        for number in [3, 4] {
            facts.this_server.raft_peers[number].voter = false;
            facts.others[number - 1].voter = false;
        }
        assert_unmet(&facts, &expected_unmet);
    }
}

#[test]
fn only_one_of_two_servers_with_equal_logs_may_recover() {
    let lost = || DataStatus::Lost;
    let mut facts = facts_with_peers(&[lost(), lost(), DataStatus::Intact(Some((2, 100)))]);
    assert_unmet(&facts, &[]);
    // Swap the node IDs of the two servers, so that the other one wins the tie.
    (facts.this_server.node_id, facts.others[2].id) = ("id-3".to_owned(), "id-0".to_owned());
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
        prefers_ipv6: false,
        serf_port: None,
        is_discovered: true,
        node_name: None,
        status: PeerStatus::InCluster(view),
    });
    assert_unmet(&recovery_facts, &["NoLeader"]);
    // That leader also cancels a `peers.json` that already exists.
    let discovery = &recovery_facts.discovery;
    assert!(cancellation_reason(&VolumeRecord::default(), None, discovery).is_some());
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
    for (node_id, is_cancelled) in [("id-0", true), ("id-1", false)] {
        let volume = VolumeRecord {
            state: Some(state.clone()),
            node_id: Some(node_id.to_owned()),
            ..VolumeRecord::default()
        };
        let why = cancellation_reason(&volume, None, &Discovery::default());
        assert_eq!(why.is_some(), is_cancelled, "{node_id}");
    }
}

#[test]
fn returning_voters_cancel_a_recovery_only_until_the_marker_has_its_id() {
    #[rustfmt::skip]
    let cases = [
        ("a voter has returned", 1, Some("new"), "cluster", true),
        ("only a non-voter has returned", 3, Some("new"), "cluster", false),
        ("the voter's data is already stale", 1, Some("new"), "new", false),
        ("the operator wrote peers.json", 1, None, "cluster", false),
        ("another server was recovered later", 3, Some("new"), "later", true),
    ];
    for (case, returned, recovery_id, cluster_id, is_cancelled) in cases {
        let mut raft_peers = [0, 1, 2, 3, 4].map(raft_peer);
        for non_voter in &mut raft_peers[3..] {
            non_voter.voter = false;
        }
        let state = PersistedState {
            marker_id: Some("cluster".to_owned()),
            recovery: recovery_id.map(|id| PendingRecovery {
                id: id.to_owned(),
                unrecorded: false,
            }),
            raft_peers: Some(raft_peers.to_vec()),
            ..PersistedState::default()
        };
        let volume = VolumeRecord {
            state: Some(state),
            node_id: Some("id-0".to_owned()),
            ..VolumeRecord::default()
        };
        let mut marker = marker_of_three();
        marker.ids = [cluster_id.to_owned()].into();
        let discovery = Discovery {
            peers: vec![Peer {
                status: PeerStatus::InCluster(PeerView::default()),
                ..Peer::at(at(returned).ip())
            }],
            ..Discovery::default()
        };
        let why = cancellation_reason(&volume, Some(&marker), &discovery);
        assert_eq!(why.is_some(), is_cancelled, "{case}");
    }
}
