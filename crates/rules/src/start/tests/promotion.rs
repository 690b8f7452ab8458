//! Tests which servers wait for their promotion. This server was last at 10.0.0.7.

use super::*;
use crate::start::promotion::joins_as_non_voter;

fn with_data(peers: Vec<Peer>) -> StartScenario {
    let state = PersistedState {
        advertise: Some(ip(7)),
        ..in_cluster_state()
    };
    StartScenario {
        state: Some(state),
        has_data: true,
        peers,
        ..StartScenario::default()
    }
}

fn empty(peers: Vec<Peer>) -> StartScenario {
    StartScenario {
        peers,
        ..StartScenario::default()
    }
}

#[test]
fn only_a_peer_with_a_leader_shows_that_the_vote_is_gone() {
    let listing = two_peers_listing;
    let leaderless = || vec![in_cluster(0, None, &[0, 1])];
    let before_convene = |peers| StartScenario {
        state: None,
        ..with_data(peers)
    };
    let reused = vec![in_cluster(7, Some(7), &[0, 7])];
    let new_peer = vec![peer(0, PeerStatus::Uninitialized)];
    for (case, scenario, in_gossip, expected) in [
        ("left", with_data(listing(&[0, 1])), None, true),
        ("kept its vote", with_data(listing(&[0, 1, 7])), None, false),
        ("address reused", with_data(reused), None, true),
        ("full restart", with_data(leaderless()), None, false),
        ("no peer runs", with_data(Vec::new()), None, false),
        ("new cluster", empty(new_peer), None, false),
        ("joins empty", empty(listing(&[0, 1, 7])), None, true),
        (
            "moved without convene",
            with_data(listing(&[0, 1, 8])),
            Some(8),
            false,
        ),
        (
            "adopted after a leave",
            before_convene(listing(&[0, 1])),
            Some(8),
            true,
        ),
        (
            "adopted with its vote",
            before_convene(listing(&[0, 1, 8])),
            Some(8),
            false,
        ),
        (
            "unknown address",
            before_convene(listing(&[0, 1])),
            None,
            false,
        ),
    ] {
        let waits = scenario
            .with_facts(|facts| joins_as_non_voter(facts, Rule::Data.start(), in_gossip.map(ip)));
        assert_eq!(waits, expected, "{case}");
    }
}
