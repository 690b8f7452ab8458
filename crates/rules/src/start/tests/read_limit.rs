//! Tests which starts get the read limit, and when a server lets the others elect a leader first.

use super::*;
use crate::start::read_limit::{election_blocker, may_have_log_to_apply};

const ALL: [u8; 3] = [0, 1, 2];

fn restart(peers: impl Into<Vec<Peer>>) -> StartScenario {
    StartScenario {
        has_data: true,
        state: Some(in_cluster_state()),
        marker: MarkerStatus::Unused,
        peers: peers.into(),
        ..StartScenario::default()
    }
}

fn both(leader: Option<u8>, listed: &[u8]) -> [Peer; 2] {
    [0, 1].map(|number| in_cluster(number, leader, listed))
}

fn waits(scenario: StartScenario) -> bool {
    scenario.with_facts(|facts| election_blocker(facts, Rule::Data.start()).is_some())
}

#[test]
fn only_a_server_that_forms_a_new_cluster_has_no_log_to_apply() {
    for (rule, bootstrap_expect, has_unresolved_joins, expected) in [
        (Rule::Bootstrap, Some(3), false, false),
        (Rule::Bootstrap, Some(3), true, true),
        (Rule::Bootstrap, None, false, true),
        // The first start under convene of a single server with data.
        (Rule::Data, Some(1), false, true),
        (Rule::Join, None, false, true),
    ] {
        let start = StartPlan {
            bootstrap_expect,
            ..rule.start()
        };
        let actual = may_have_log_to_apply(start, has_unresolved_joins);
        assert_eq!(actual, expected, "{start:?}");
    }
}

#[test]
fn server_waits_while_the_others_can_elect_a_leader() {
    assert!(waits(restart(both(None, &ALL))));
    // They have not noticed this leader's crash yet.
    assert!(waits(restart(both(Some(2), &ALL))));
    let old = 2 + ADDRESS_OFFSET;
    let mut at_new_address = restart(both(Some(old), &[0, 1, old]));
    at_new_address.state.as_mut().unwrap().advertise = Some(ip(old));
    assert!(waits(at_new_address));
    for (waited, expected) in [(14, true), (15, false)] {
        let scenario = StartScenario {
            waited,
            ..restart(both(None, &ALL))
        };
        assert_eq!(waits(scenario), expected);
    }
}

#[test]
fn server_does_not_wait_if_there_is_a_leader_or_the_others_need_it() {
    let with_server_1 = |status| restart([in_cluster(0, None, &ALL), peer(1, status)]);
    let moved = [ADDRESS_OFFSET, 1 + ADDRESS_OFFSET, 2];
    let without_vote = both(None, &ALL)
        .map(|peer| with_view(peer, |view| view.servers.as_mut().unwrap()[1].voter = false));
    let mut address_reused = restart(both(Some(0), &ALL));
    address_reused.state.as_mut().unwrap().advertise = Some(ip(0));
    let recovery = StartScenario {
        has_peers_json: true,
        ..restart(both(None, &ALL))
    };
    for (case, scenario) in [
        ("a leader", restart(both(Some(0), &ALL))),
        ("a leader at this server's old address", address_reused),
        ("an undiscovered leader", restart(both(Some(3), &[0, 1, 3]))),
        ("a peer only greets", with_server_1(PeerStatus::Starting)),
        ("an empty agent", with_server_1(PeerStatus::Uninitialized)),
        ("two of five", restart(both(None, &[0, 1, 2, 3, 4]))),
        ("other addresses", restart(both(None, &moved))),
        ("a non-voter", restart(without_vote)),
        ("peers.json", recovery),
        ("a single server", restart([])),
    ] {
        assert!(!waits(scenario), "{case}");
    }
    let forced = restart(both(None, &ALL))
        .with_facts(|facts| election_blocker(facts, Rule::StartNow.start()));
    assert_eq!(forced, None);
}

#[test]
fn peer_that_refuses_reads_holds_back_only_a_vote() {
    let limited = |peer| with_view(peer, |view| view.refuses_reads = true);
    let empty = |peers| StartScenario {
        marker: MarkerStatus::Unused,
        peers,
        ..StartScenario::default()
    };
    empty(vec![in_cluster(0, None, &[0, 2])]).starts(Rule::Vote, None);
    empty(vec![limited(in_cluster(0, None, &[0, 2]))]).waits(Reason::NoLeader);
    empty(both(Some(0), &[0, 1]).map(limited).into()).starts(Rule::Join, None);
    restart(both(Some(0), &ALL).map(limited)).starts(Rule::Data, None);
}
