//! The rules for an empty server that has no cluster marker.

use super::*;

/// The offset between a server's old and new address.
const MOVED: u8 = 100;

fn with_peers(peers: Vec<Peer>) -> StartScenario {
    StartScenario {
        marker: MarkerStatus::Unused,
        peers,
        waited: 3600,
        ..StartScenario::default()
    }
}

fn with_view(mut peer: Peer, change: impl FnOnce(&mut PeerView)) -> Peer {
    if let PeerStatus::InCluster(view) = &mut peer.status {
        change(view);
    }
    peer
}

/// A server that reports the names of its Raft peers.
fn with_names(number: u8, leader: Option<u8>, listed: &[u8]) -> Peer {
    with_view(in_cluster(number, leader, listed), |view| {
        for (server, number) in view.servers.iter_mut().flatten().zip(listed) {
            server.node = format!("consul-server-{}", number % MOVED);
        }
    })
}

/// A server with ACLs, which reports only addresses.
fn with_acls(number: u8, leader: Option<u8>, listed: &[u8]) -> Peer {
    with_view(in_cluster(number, leader, listed), |view| {
        view.servers = None;
    })
}

/// An empty server whose greeting at this address includes its name.
fn empty(number: u8, address: u8) -> Peer {
    Peer {
        node_name: Some(format!("consul-server-{number}")),
        ..peer(address, PeerStatus::Empty)
    }
}

#[test]
fn waiting_long_enough_never_lets_an_empty_server_vote() {
    for listed in [&[0, 1, 2], &[0, 1, 2 + MOVED]] {
        with_peers(vec![with_names(0, None, listed), gone(1)]).waits(Reason::NoLeader);
        let with_leader = [0, 1].map(|number| with_names(number, Some(0), listed));
        with_peers(with_leader.to_vec()).waits(Reason::PredecessorListed);
    }
}

#[test]
fn a_node_id_that_stays_on_the_volume_must_be_removed_first() {
    let keeping = |node_id| StartScenario {
        node_id: Some(node_id),
        ..with_peers(two_peers_listing(&[0, 1, 2 + MOVED]))
    };
    keeping("id-102").waits(Reason::PredecessorListed);
    keeping("another").starts(Rule::Join, None);
}

#[test]
fn with_acls_a_server_at_a_new_address_joins_despite_a_dead_peer() {
    let with_leader = |listed| [0, 1].map(|number| with_acls(number, Some(0), listed));
    with_peers(with_leader(&[0, 1, 2 + MOVED]).to_vec()).starts(Rule::Join, None);
    with_peers(with_leader(&[0, 1, 2]).to_vec()).waits(Reason::PredecessorListed);
}

#[test]
fn server_at_its_old_address_votes_only_if_no_other_voter_may_have_data() {
    let last = |status| with_peers(vec![with_acls(0, None, &[0, 1, 2]), peer(1, status)]);
    last(PeerStatus::Empty).starts(Rule::Vote, None);
    last(PeerStatus::Uninitialized).starts(Rule::Vote, None);
    last(PeerStatus::Starting).waits(Reason::NoLeader);
    last(PeerStatus::NotRunning("may have data".to_owned())).waits(Reason::NoLeader);
    // Two of three servers have data, so they elect a leader without this server.
    last(in_cluster(1, None, &[0, 1, 2]).status).waits(Reason::NoLeader);
    StartScenario {
        marker: marker(true),
        ..last(PeerStatus::Empty)
    }
    .waits(Reason::NoLeader);
}

#[test]
fn at_new_addresses_the_voters_are_found_by_their_names() {
    let listed = [0, 1 + MOVED, 2 + MOVED];
    let last = || with_names(0, None, &listed);
    with_peers(vec![last(), empty(1, 1)]).starts(Rule::Vote, None);
    with_peers(vec![with_acls(0, None, &listed), empty(1, 1)]).waits(Reason::NoLeader);
    // Older versions of convene send no name in the greeting.
    with_peers(vec![last(), peer(1, PeerStatus::Empty)]).waits(Reason::NoLeader);
    // A new server has reused the address of an absent voter.
    with_peers(vec![last(), empty(3, 1 + MOVED)]).waits(Reason::NoLeader);
}

#[test]
fn outside_a_stateful_set_obsolete_names_are_matched_by_address() {
    let with_old_names = |listed| {
        with_view(with_names(0, None, listed), |view| {
            for server in view.servers.iter_mut().flatten() {
                server.node += "-old";
            }
        })
    };
    let outside = |peers| StartScenario {
        namespace: None,
        ..with_peers(peers)
    };
    let at_same_addresses = || vec![with_old_names(&[0, 1, 2]), empty(1, 1)];
    outside(at_same_addresses()).starts(Rule::Vote, None);
    with_peers(at_same_addresses()).waits(Reason::NoLeader);
    outside(vec![with_old_names(&[0, 1 + MOVED, 2]), empty(1, 1)]).waits(Reason::NoLeader);
    // The named server is at another address, so the one at its old address is a different server.
    let moved = vec![with_names(0, None, &[0, 1, 2]), empty(3, 1), gone(4)];
    let mut moved = outside(moved);
    moved.peers[2].node_name = Some("consul-server-1".to_owned());
    moved.waits(Reason::NoLeader);
}

#[test]
fn only_a_server_that_votes_inherits_a_node_id() {
    let discovery = Discovery {
        peers: vec![with_names(0, None, &[0, 1, 2])],
        ..Discovery::default()
    };
    for (rule, expected) in [(Rule::Vote, Some("id-2")), (Rule::Join, None)] {
        let inherited = inherited_node_id(rule.start(), &discovery, THIS);
        assert_eq!(inherited.as_deref(), expected);
    }
}

#[test]
fn of_five_servers_three_vote_only_if_the_other_two_have_the_same_log() {
    let listed = [0, 1, 2, 3, 4];
    let second = |change: fn(&mut PeerView)| {
        with_peers(vec![
            with_names(0, None, &listed),
            with_view(with_names(1, None, &listed), change),
            empty(3, 3),
            empty(4, 4),
        ])
    };
    second(|_| ()).starts(Rule::Vote, None);
    second(|view| view.log_end = Some((1, 8))).waits(Reason::NoLeader);
    second(|view| view.log_end = None).waits(Reason::NoLeader);
}

/// Server 1 is no longer a voter, and its log is older.
#[test]
fn removed_server_is_ignored_if_aware_of_its_removal() {
    let former = |listed| {
        let former = with_view(with_names(1, None, listed), |view| {
            view.log_end = Some((1, 5))
        });
        with_peers(vec![with_names(0, None, &[0, 2]), former])
    };
    former(&[0, 2]).starts(Rule::Vote, None);
    former(&[0, 1, 2]).waits(Reason::NoLeader);
    // This server was the only voter.
    with_peers(vec![with_names(0, None, &[2]), with_names(1, None, &[2])]).waits(Reason::NoLeader);
}

#[test]
fn bootstrap_waits_for_peers_that_may_be_starting_with_data() {
    let after = |waited, status| StartScenario {
        waited,
        ..with_peers(vec![peer(0, status), gone(1)])
    };
    for (status, limit) in [(gone(0).status, 15), (PeerStatus::Starting, 60)] {
        after(limit - 1, status.clone()).waits(Reason::PeerUnknown);
        after(limit, status).starts(Rule::Bootstrap, Some(3));
    }
    after(0, PeerStatus::Uninitialized).starts(Rule::Bootstrap, Some(3));
}
