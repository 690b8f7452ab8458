//! The rules for an empty server that has no cluster marker. The server under test is number 2.
//!
//! In the test names, "vote" means to start under `Rule::Vote`: the empty server takes its
//! predecessor's place as a voter, so that a cluster without a leader can elect one. Under
//! `Rule::Join`, it becomes a voter only after an existing leader adds it.

use super::*;

/// An empty server that has no marker, has these peers, and has waited past every timeout.
fn scenario_with_peers(peers: Vec<Peer>) -> StartScenario {
    StartScenario {
        marker: MarkerStatus::Unused,
        peers,
        waited: 3600,
        ..StartScenario::default()
    }
}

/// A server with ACLs, which reports only addresses.
fn peer_with_acls(number: u8, leader: Option<u8>, listed: &[u8]) -> Peer {
    with_view(in_cluster(number, leader, listed), |view| {
        view.servers = None;
    })
}

/// The empty server `consul-server-{number}`, which reports that name from 10.0.0.`address`.
fn empty_peer(number: u8, address: u8) -> Peer {
    Peer {
        node_name: Some(format!("consul-server-{number}")),
        ..peer(address, PeerStatus::Empty)
    }
}

#[test]
fn waiting_long_enough_never_lets_an_empty_server_vote() {
    for listed in [&[0, 1, 2], &[0, 1, 2 + ADDRESS_OFFSET]] {
        scenario_with_peers(vec![peer_with_names(0, None, listed), podless_peer(1)])
            .waits(Reason::NoLeader);
        let peers_with_leader = [0, 1].map(|number| peer_with_names(number, Some(0), listed));
        scenario_with_peers(peers_with_leader.to_vec()).waits(Reason::PredecessorListed);
    }
}

#[test]
fn join_waits_while_the_stored_node_id_is_still_a_raft_peer() {
    let with_stored_id = |node_id| StartScenario {
        node_id: Some(node_id),
        ..scenario_with_peers(two_peers_listing(&[0, 1, 2 + ADDRESS_OFFSET]))
    };
    with_stored_id("id-102").waits(Reason::PredecessorListed);
    with_stored_id("another").starts(Rule::Join, None);
}

#[test]
fn with_acls_a_server_at_a_new_address_joins_despite_a_dead_peer() {
    let peers_with_leader = |listed| [0, 1].map(|number| peer_with_acls(number, Some(0), listed));
    scenario_with_peers(peers_with_leader(&[0, 1, 2 + ADDRESS_OFFSET]).to_vec())
        .starts(Rule::Join, None);
    scenario_with_peers(peers_with_leader(&[0, 1, 2]).to_vec()).waits(Reason::PredecessorListed);
}

#[test]
fn server_at_its_old_address_votes_only_if_no_other_voter_may_have_data() {
    let listed = [0, 1, 2, 3];
    let with_server_1 = |status| {
        let survivors = [0, 3].map(|number| in_cluster(number, None, &listed));
        scenario_with_peers([&survivors[..], &[peer(1, status)]].concat())
    };
    with_server_1(PeerStatus::Empty).starts(Rule::Vote, None);
    with_server_1(PeerStatus::Uninitialized).starts(Rule::Vote, None);
    with_server_1(PeerStatus::Starting).waits(Reason::NoLeader);
    with_server_1(PeerStatus::NotRunning("may have data".to_owned())).waits(Reason::NoLeader);
    // Three of four servers have data, so they elect a leader without this server.
    with_server_1(in_cluster(1, None, &listed).status).waits(Reason::NoLeader);
    StartScenario {
        marker: formed_marker(),
        ..with_server_1(PeerStatus::Empty)
    }
    .waits(Reason::QuorumLost);
}

/// One of four Raft peers may be a non-voter, and two empty voters are then a quorum.
#[test]
fn with_acls_only_one_empty_server_of_two_votes() {
    scenario_with_peers(vec![peer_with_acls(0, None, &[0, 2])]).starts(Rule::Vote, None);
    let survivors = [0, 3].map(|number| peer_with_acls(number, None, &[0, 1, 2, 3]));
    scenario_with_peers([&survivors[..], &[empty_peer(1, 1)]].concat()).waits(Reason::NoLeader);
}

/// Servers 0 and 5 have data, and report this view. `others` are the remaining peers.
fn with_two_survivors(survivor: Peer, others: &[Peer]) -> StartScenario {
    let second = peer(5, survivor.status.clone());
    scenario_with_peers([&[survivor, second], others].concat())
}

#[test]
fn at_new_addresses_the_voters_are_found_by_their_names() {
    let listed = [0, 1 + ADDRESS_OFFSET, 2 + ADDRESS_OFFSET, 5];
    let survivor = || peer_with_names(0, None, &listed);
    with_two_survivors(survivor(), &[empty_peer(1, 1)]).starts(Rule::Vote, None);
    scenario_with_peers(vec![peer_with_acls(0, None, &[0, 2 + ADDRESS_OFFSET])])
        .waits(Reason::NoLeader);
    // Server 1 has not reported its node name.
    with_two_survivors(survivor(), &[peer(1, PeerStatus::Empty)]).waits(Reason::NoLeader);
    // Consul has no name for server 1, which has kept its address.
    let with_unnamed_voter = with_view(peer_with_names(0, None, &[0, 1, 2, 5]), |view| {
        view.servers.as_mut().unwrap()[1] = nameless_voter(1);
    });
    with_two_survivors(with_unnamed_voter, &[empty_peer(1, 1)]).starts(Rule::Vote, None);
    // This server has reused the address of the absent server 3.
    let with_absent_voter = with_view(peer_with_names(0, None, &[0, 2]), |view| {
        view.servers.as_mut().unwrap()[1].node = "consul-server-3".to_owned();
    });
    scenario_with_peers(vec![with_absent_voter]).waits(Reason::NoLeader);
    // A new server has reused the address of an absent voter.
    with_two_survivors(survivor(), &[empty_peer(3, 1 + ADDRESS_OFFSET)]).waits(Reason::NoLeader);
}

#[test]
fn outside_a_stateful_set_voters_with_obsolete_names_are_matched_by_address() {
    let peer_with_old_names = |listed| {
        with_view(peer_with_names(0, None, listed), |view| {
            for server in view.servers.iter_mut().flatten() {
                server.node += "-old";
            }
        })
    };
    let outside_stateful_set = |scenario| StartScenario {
        namespace: None,
        ..scenario
    };
    let with_old_names =
        |listed| with_two_survivors(peer_with_old_names(listed), &[empty_peer(1, 1)]);
    outside_stateful_set(with_old_names(&[0, 1, 2, 5])).starts(Rule::Vote, None);
    with_old_names(&[0, 1, 2, 5]).waits(Reason::NoLeader);
    outside_stateful_set(with_old_names(&[0, 1 + ADDRESS_OFFSET, 2, 5])).waits(Reason::NoLeader);
    // Server 1 has moved to 10.0.0.4, so the empty server at its old address is not that voter.
    let moved = Peer {
        node_name: Some("consul-server-1".to_owned()),
        ..podless_peer(4)
    };
    let survivor = peer_with_names(0, None, &[0, 1, 2, 5]);
    outside_stateful_set(with_two_survivors(survivor, &[empty_peer(3, 1), moved]))
        .waits(Reason::NoLeader);
}

#[test]
fn only_a_server_that_votes_inherits_a_node_id() {
    let discovery = Discovery {
        peers: vec![peer_with_names(0, None, &[0, 1, 2])],
        ..Discovery::default()
    };
    for (rule, expected) in [(Rule::Vote, Some("id-2")), (Rule::Join, None)] {
        let scenario = StartScenario {
            peers: discovery.peers.clone(),
            ..StartScenario::default()
        };
        let inherited = scenario.with_facts(|facts| inherited_node_id(rule.start(), facts));
        assert_eq!(inherited.as_deref(), expected);
    }
}

#[test]
fn two_empty_servers_vote_only_if_both_survivors_have_the_same_log() {
    let listed = [0, 1, 2, 3];
    let with_server_1_view = |change: fn(&mut PeerView)| {
        scenario_with_peers(vec![
            peer_with_names(0, None, &listed),
            with_view(peer_with_names(1, None, &listed), change),
            empty_peer(3, 3),
        ])
    };
    with_server_1_view(|_| ()).starts(Rule::Vote, None);
    with_server_1_view(|view| view.last_log = Some((1, 8))).waits(Reason::QuorumLost);
    with_server_1_view(|view| view.last_log = None).waits(Reason::NoLeader);
    let mut neither_log_is_known = with_server_1_view(|view| view.last_log = None);
    neither_log_is_known.peers[0] = with_view(peer_with_names(0, None, &listed), |view| {
        view.last_log = None;
    });
    neither_log_is_known.waits(Reason::NoLeader);
}

/// Server 1 was removed while it was down. With this server's vote, it could win an election under
/// its own configuration, without the writes that server 0 has.
#[test]
fn empty_server_does_not_vote_while_the_survivors_list_different_peers() {
    let unaware = || {
        with_view(peer_with_names(1, None, &[0, 1, 2]), |view| {
            view.last_log = Some((1, 5));
        })
    };
    scenario_with_peers(vec![unaware(), peer_with_names(0, None, &[0, 2])]).waits(Reason::NoLeader);
}

/// Server 1 is no longer a voter, and its log is older.
#[test]
fn removed_server_is_ignored_if_aware_of_its_removal() {
    let when_former_voter_lists = |listed| {
        let former_voter = with_view(peer_with_names(1, None, listed), |view| {
            view.last_log = Some((1, 5))
        });
        scenario_with_peers(vec![peer_with_names(0, None, &[0, 2]), former_voter])
    };
    when_former_voter_lists(&[0, 2]).starts(Rule::Vote, None);
    when_former_voter_lists(&[0, 1, 2]).waits(Reason::NoLeader);
    // The empty server under test (2) was the only voter.
    scenario_with_peers(vec![
        peer_with_names(0, None, &[2]),
        peer_with_names(1, None, &[2]),
    ])
    .waits(Reason::QuorumLost);
}

/// A marker that records no cluster may have been deleted.
#[test]
fn bootstrap_waits_for_peers_that_may_be_starting_with_data() {
    for marker in [MarkerStatus::Unused, unformed_marker()] {
        let after_waiting = |waited, status| StartScenario {
            waited,
            marker: marker.clone(),
            ..scenario_with_peers(vec![peer(0, status), podless_peer(1)])
        };
        for (status, limit) in [(podless_peer(0).status, 15), (PeerStatus::Starting, 60)] {
            after_waiting(limit - 1, status.clone()).waits(Reason::PeerUnknown);
            after_waiting(limit, status).starts(Rule::Bootstrap, Some(3));
        }
        // The Pods of a new cluster start together.
        for status in [PeerStatus::Empty, PeerStatus::Uninitialized] {
            after_waiting(0, status).starts(Rule::Bootstrap, Some(3));
        }
    }
}
