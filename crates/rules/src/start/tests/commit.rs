//! Tests for what must happen between the decision and the start.

use super::*;
use crate::start::commit::{recheck, requires_marker_write, votes};

const ARCHIVES: StartPlan = StartPlan {
    archive: true,
    ..Rule::OldData.start()
};

fn marker_with_own_loss() -> MarkerStatus {
    let mut marker = formed_marker().marker().unwrap().clone();
    marker.record_loss(THIS_SERVER);
    MarkerStatus::Present(marker)
}

#[test]
fn empty_server_takes_a_vote_only_if_there_is_no_leader_to_add_it() {
    let leaderless = || vec![in_cluster(0, None, &[0, 1, 2])];
    let (with_leader, lost) = (|| two_peers_listing(&[0, 1, 2]), marker_with_own_loss);
    #[rustfmt::skip]
    let cases = [
        ("it votes", Rule::Vote, lost(), leaderless(), true),
        ("it bootstraps", Rule::Bootstrap, unformed_marker(), vec![], true),
        ("it joins", Rule::Join, lost(), leaderless(), false),
        ("forced", Rule::StartNow, lost(), leaderless(), true),
        ("forced beside a leader", Rule::StartNow, lost(), with_leader(), false),
        ("forced while no peer responds", Rule::StartNow, lost(), vec![], false),
        ("forced while its data may return", Rule::StartNow, formed_marker(), leaderless(), false),
    ];
    for (case, rule, marker, peers, expected) in cases {
        let scenario = StartScenario {
            marker,
            peers,
            ..StartScenario::default()
        };
        let actual = scenario.with_facts(|facts| votes(rule.start(), facts));
        assert_eq!(actual, expected, "{case}");
    }
}

#[test]
fn data_is_abandoned_only_after_the_marker_is_written_unless_the_start_is_forced() {
    for (start, has_data, expected) in [
        (Rule::Join.start(), false, true),
        (ARCHIVES, true, true),
        (Rule::Data.start(), true, false),
        (Rule::StartNow.start(), false, false),
    ] {
        let scenario = StartScenario {
            has_data,
            ..StartScenario::default()
        };
        let actual = scenario.with_facts(|facts| requires_marker_write(start, facts));
        assert_eq!(actual, expected, "{start:?}");
    }
}

#[test]
fn start_waits_if_the_marker_has_changed_its_decision() {
    let bootstraps = StartPlan {
        bootstrap_expect: Some(3),
        ..Rule::Bootstrap.start()
    };
    let rechecked = |marker| {
        let scenario = StartScenario {
            marker,
            waited: 15,
            ..StartScenario::default()
        };
        scenario.with_facts(|facts| recheck(bootstraps, facts))
    };
    assert_eq!(rechecked(unformed_marker()), Decision::Start(bootstraps));
    for (marker, reason) in [
        (formed_marker(), Reason::ClusterMarkerExists),
        (
            MarkerStatus::Unreadable(String::new()),
            Reason::ClusterMarkerUnreadable,
        ),
        (MarkerStatus::Unused, Reason::ClusterMarkerUnreadable),
    ] {
        assert_eq!(rechecked(marker).blocker().reason, reason);
    }
}

/// The marker was deleted after it had shown the data to be stale.
#[test]
fn start_under_another_rule_needs_a_new_decision() {
    let scenario = StartScenario {
        has_data: true,
        state: Some(in_cluster_state()),
        peers: two_peers_listing(&[0, 1]),
        ..StartScenario::default()
    };
    let decision = scenario.with_facts(|facts| recheck(ARCHIVES, facts));
    assert_eq!(decision.blocker().reason, Reason::ClusterMarkerExists);
}

#[test]
fn predecessor_is_declared_dead_only_by_a_server_that_replaces_it() {
    let blocker = || Failure::new(Reason::PredecessorListed, "");
    let removal = Decision::RemovePredecessor {
        leader: ip(0),
        blocker: blocker(),
    };
    for (decision, expected) in [
        (removal, true),
        (Decision::Start(Rule::Join.start()), true),
        (Decision::Start(ARCHIVES), true),
        (Decision::Start(Rule::Data.start()), false),
        (Decision::Start(Rule::Vote.start()), false),
        (Decision::Wait(blocker()), false),
    ] {
        assert_eq!(decision.replaces_predecessor(), expected, "{decision:?}");
    }
}
