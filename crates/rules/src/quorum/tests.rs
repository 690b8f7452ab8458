//! Tests for the majority calculations, and cluster fixtures that other tests share.

use crate::view::{ClusterView, LeaderStatus, ServerAddrs, ServerStatus};
use convene_consul::{RaftPeer, RaftServer};
use std::net::SocketAddr;

/// Returns the Raft address of the server with this number.
pub fn at(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 8300))
}

pub fn servers(numbers: &[u8]) -> ServerAddrs {
    numbers.iter().copied().map(at).collect()
}

/// Returns the entry of a follower that votes, as the Raft configuration lists it.
pub fn voter(number: u8) -> RaftServer {
    RaftServer {
        id: format!("id-{number}"),
        node: format!("consul-server-{number}"),
        address: at(number).to_string(),
        leader: false,
        voter: true,
        last_index: 0,
    }
}

/// Like [`voter`], as the server's own agent reports it.
pub fn raft_peer(number: u8) -> RaftPeer {
    RaftPeer {
        id: voter(number).id,
        address: at(number),
        voter: true,
    }
}

/// Returns the view of server `own_number` in a healthy cluster of `size` servers, which server
/// `leader` leads. The last log index is 9.
pub fn healthy(size: u8, own_number: u8, leader: u8) -> ClusterView {
    let peers: ServerAddrs = (0..size).map(at).collect();
    let status_of = |number| ServerStatus {
        leader: Some(at(leader)),
        peers: Some(peers.clone()),
        last_log: Some((1, 9)),
        has_fresh_contact: number != leader,
    };
    ClusterView {
        own_addresses: servers(&[own_number]),
        leader_status: LeaderStatus::Leader(at(leader)),
        last_log: Some((1, 9)),
        others: (0..size)
            .filter(|number| *number != own_number)
            .map(|number| (at(number), status_of(number)))
            .collect(),
        peers: Some(peers),
        ..ClusterView::default()
    }
}

#[test]
fn restart_and_leave_require_a_remaining_majority() {
    let faults: [fn(&mut ServerStatus); 2] = [
        |status| status.leader = None,
        |status| status.last_log = Some((1, 8)),
    ];
    for (voters, healthy_peers, may_restart, may_leave) in [
        (0, 0, false, false),
        (1, 0, true, false),
        (2, 1, true, true),
        (3, 2, true, true),
        (3, 1, false, false),
        (5, 3, true, true),
        (5, 2, false, false),
        (4, 2, false, true),
    ] {
        for fault in faults {
            let mut view = healthy(voters, 0, 0);
            view.others.values_mut().skip(healthy_peers).for_each(fault);
            let actual = (view.allows_restart(), view.keeps_quorum_after_leave());
            assert_eq!(actual, (may_restart, may_leave), "{view:?}");
        }
    }
    let mut view = healthy(3, 0, 0);
    view.non_voters = servers(&[2]);
    assert!(
        !view.allows_restart(),
        "a third server is about to become a voter"
    );
}

#[test]
fn restart_relies_on_a_voter_with_an_unknown_log_but_not_on_a_blocked_leader() {
    let mut view = healthy(3, 2, 0);
    assert!(view.allows_restart() && view.is_majority_caught_up());
    view.others.get_mut(&at(1)).unwrap().last_log = None;
    assert!(view.allows_restart() && !view.is_majority_caught_up());
    for (size, expected) in [(3, false), (5, true)] {
        let mut view = healthy(size, 2, 0);
        view.is_leader_blocked = true;
        assert_eq!(view.allows_restart(), expected);
    }
}

#[test]
fn auto_repair_does_not_rely_on_a_voter_that_has_lost_its_leader() {
    let mut view = healthy(3, 2, 0);
    view.others.get_mut(&at(1)).unwrap().leader = None;
    assert!(!view.is_majority_caught_up());
}

#[test]
fn server_without_a_leader_detects_a_voter_behind_its_own_or_the_leaders_log() {
    for own_status in [
        LeaderStatus::NoLeader,
        LeaderStatus::TimedOut,
        LeaderStatus::Leader(at(9)),
    ] {
        let (short, long) = (Some((1, 8)), Some((1, 9)));
        for (own_log, follower_log, leader_log, may_restart) in [
            (short, short, long, false),
            (long, short, None, false),
            (short, long, long, true),
            (short, long, short, true),
            (long, None, long, true),
            (None, short, None, true),
        ] {
            let mut view = healthy(3, 2, 0);
            (view.leader_status, view.last_log) = (own_status, own_log);
            view.others.get_mut(&at(0)).unwrap().last_log = leader_log;
            view.others.get_mut(&at(1)).unwrap().last_log = follower_log;
            assert_eq!(view.allows_restart(), may_restart, "{view:?}");
            assert!(!view.is_majority_caught_up(), "allows an auto-repair");
        }
    }
}

#[test]
fn external_voters_must_all_remain_and_mostly_report_a_leader() {
    // In the last case an external voter has left, so all of them may be shutting down.
    for (size, last_responding_server, expected) in
        [(4, 3, true), (4, 2, true), (4, 1, false), (3, 2, false)]
    {
        let mut view = healthy(size, 0, 1);
        view.others
            .retain(|server, _| *server <= at(last_responding_server));
        assert_eq!(
            view.external_voters_have_quorum(&servers(&[1, 2, 3])),
            expected,
            "{view:?}"
        );
    }
}

#[test]
fn other_leader_requires_a_majority_of_followers() {
    // `reported_leaders` lists the leader that each of the other servers reports, in order.
    for (case, reported_leaders, size, expected) in [
        ("no follower", &[][..], 3, false),
        ("two of three", &[1], 3, true),
        ("this server was the leader", &[0, 0], 3, false),
        ("two of four", &[1], 4, false),
        ("two of five", &[1], 5, false),
        ("three of five", &[1, 1], 5, true),
        ("two leaders", &[1, 2], 5, false),
    ] {
        let mut view = healthy(size, 0, 0);
        for (index, status) in view.others.values_mut().enumerate() {
            status.leader = reported_leaders.get(index).copied().map(at);
        }
        assert_eq!(view.has_other_leader(&view.voters()), expected, "{case}");
        // Followers keep reporting a dead leader for several seconds.
        for status in view.others.values_mut() {
            status.has_fresh_contact = false;
        }
        assert!(!view.has_other_leader(&view.voters()), "{case}");
    }
}
