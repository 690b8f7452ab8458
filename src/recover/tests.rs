use super::others::{DataStatus, Other};
use super::preconditions::Answer;
use super::this_server::ThisServer;
use super::*;
use crate::server::cluster::ledger::Volume;
use crate::server::cluster::pending_recovery::why_void;
use crate::server::peers::{Discovery, Peer, Status, View};
use crate::volume::{PendingRecovery, State};
use convene_consul::RaftPeer;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

fn raft(number: u8) -> RaftPeer {
    RaftPeer {
        id: number.to_string(),
        address: SocketAddr::new(IpAddr::from([10, 0, 0, number]), 8300),
        voter: true,
    }
}

/// Returns server 0's facts about a cluster with one other server for each of `statuses`.
fn facts(statuses: &[DataStatus]) -> RecoveryFacts {
    let other = |(number, data): (u8, &DataStatus)| {
        let name = number.to_string();
        Other {
            id: name.clone(),
            name,
            voter: true,
            data: data.clone(),
        }
    };
    let others: Vec<Other> = (1..).zip(statuses).map(other).collect();
    let raft_peers = (0..=statuses.len() as u8).map(raft).collect();
    let this = ThisServer {
        node_id: "0".to_owned(),
        log_end: Some((2, 100)),
        raft_peers,
        ..ThisServer::default()
    };
    RecoveryFacts {
        this,
        others,
        ..RecoveryFacts::default()
    }
}

#[track_caller]
fn refuses(facts: &RecoveryFacts, expected: &[&str]) {
    let answers = preconditions(facts);
    let refused: Vec<_> = answers
        .iter()
        .filter(|(_, answer)| matches!(answer, Answer::No(_)))
        .map(|(name, _)| *name)
        .collect();
    assert_eq!(refused, expected, "{answers:?}");
}

#[test]
fn every_other_server_is_gone_or_remains_without_a_quorum_and_without_more_data() {
    let (gone, unclear) = (
        || DataStatus::Lost,
        || DataStatus::Unclear("Pending".to_owned()),
    );
    let remains = |term, index| DataStatus::Remains(Some((term, index)));
    for (statuses, refused) in [
        (vec![gone(), gone()], vec![]),
        (vec![gone(), unclear()], vec!["OthersKnown"]),
        (vec![gone(), remains(2, 100)], vec!["QuorumLost"]),
        (vec![gone()], vec![]),
        (vec![], vec!["QuorumLost"]),
        (vec![gone(), gone(), gone(), remains(2, 100)], vec![]),
        (vec![gone(), gone(), gone(), remains(1, 500)], vec![]),
        (
            vec![gone(), gone(), gone(), remains(2, 101)],
            vec!["LatestData"],
        ),
        (
            vec![gone(), gone(), gone(), remains(3, 1)],
            vec!["LatestData"],
        ),
        (
            vec![gone(), gone(), gone(), DataStatus::Remains(None)],
            vec!["LatestData"],
        ),
    ] {
        refuses(&facts(&statuses), &refused);
    }
    let mut offline = facts(&[gone(), gone()]);
    offline.this.log_end = None;
    refuses(&offline, &[]);
    let mut offline = facts(&[gone(), gone(), gone(), remains(1, 1)]);
    offline.this.log_end = None;
    refuses(&offline, &["LatestData"]);
}

#[test]
fn of_two_servers_with_the_same_data_one_may_lead() {
    let gone = || DataStatus::Lost;
    let mut facts = facts(&[gone(), gone(), DataStatus::Remains(Some((2, 100)))]);
    refuses(&facts, &[]);
    (facts.this.node_id, facts.others[2].id) = ("3".to_owned(), "0".to_owned());
    refuses(&facts, &["LatestData"]);
}

#[test]
fn a_server_that_never_was_in_a_cluster_has_nothing_to_recover() {
    refuses(&RecoveryFacts::default(), &["ClusterData"]);
}

#[test]
fn a_leader_anywhere_forbids_a_recovery_and_so_does_a_source_that_fails() {
    let mut found = facts(&[DataStatus::Lost, DataStatus::Lost]);
    let view = View {
        leader: Some(raft(3).address),
        ..View::default()
    };
    found.discovery.peers.push(Peer {
        name: "consul-server-3".to_owned(),
        addresses: BTreeSet::new(),
        service: Vec::new(),
        serf_port: None,
        is_discovered: true,
        node_name: None,
        status: Status::InCluster(view),
    });
    refuses(&found, &["NoLeader"]);
    found = RecoveryFacts {
        leader: Some(raft(0).address),
        discovery: Discovery::default(),
        ..found
    };
    refuses(&found, &["NoLeader"]);
    found.leader = None;
    found.discovery = Discovery {
        failures: vec!["no answer".to_owned()],
        ..Discovery::default()
    };
    refuses(&found, &["NoLeader"]);
}

#[test]
fn a_server_that_has_left_is_no_majority_against_its_own_recovery() {
    let state = State {
        recovery: Some(PendingRecovery {
            id: "new".to_owned(),
            unrecorded: false,
        }),
        raft_peers: Some(vec![raft(0)]),
        ..State::default()
    };
    for (node_id, is_void) in [("0", true), ("1", false)] {
        let volume = Volume {
            state: Some(state.clone()),
            node_id: Some(node_id.to_owned()),
            ..Volume::default()
        };
        let why = why_void(&volume, None, &Discovery::default());
        assert_eq!(why.is_some(), is_void, "{node_id}");
    }
}
