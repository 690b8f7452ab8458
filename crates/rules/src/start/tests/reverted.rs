//! The start of a server whose volume was reverted to an older copy on the same PVC.

use super::*;
use crate::cluster::marker::RecordedLog;
use crate::start::commit::{keeps_agent_state, requires_marker_write};
use crate::start::reverted::{is_reverted, must_announce, warning};

const RIVAL: &str = "consul-server-1";
const RECORDED_UNIX: u64 = NOW_UNIX - 100;

type Change = fn(&mut StartScenario);

/// This server's log had reached term 2 and index 9. The other two servers have no Pods.
fn reverted() -> StartScenario {
    let mut marker = marker_of_three();
    let log = RecordedLog {
        cluster_id: "cluster".to_owned(),
        node_id: "id-2".to_owned(),
        claim_uid: "pvc-2".to_owned(),
        position: (2, 9),
        recorded_unix: RECORDED_UNIX,
    };
    marker.logs.insert(THIS_SERVER.to_owned(), log);
    StartScenario {
        has_data: true,
        node_id: Some("id-2"),
        state: Some(in_cluster_state()),
        claim_uid: Some("pvc-2".to_owned()),
        last_position: Some((2, 8)),
        last_run_unix: Some(RECORDED_UNIX),
        marker: MarkerStatus::Present(marker),
        replicas: Some(3),
        ..StartScenario::default()
    }
}

fn changed(change: Change) -> StartScenario {
    let mut scenario = reverted();
    change(&mut scenario);
    scenario
}

fn marker(scenario: &mut StartScenario) -> &mut Marker {
    match &mut scenario.marker {
        MarkerStatus::Present(marker) => marker,
        other => panic!("{other:?}"),
    }
}

fn running(number: u8, last_log: Option<LogPosition>) -> Peer {
    with_view(in_cluster(number, None, &[0, 1, 2]), |it| {
        it.last_log = last_log
    })
}

/// Returns the reason of the wait, or the reason of the start's warning.
fn outcome(scenario: StartScenario) -> Result<Option<Reason>, Reason> {
    scenario.with_facts(|facts| match decide(facts) {
        Decision::Start(start) => Ok(warning(facts, start).map(|it| it.reason)),
        other => Err(other.blocker().reason),
    })
}

#[test]
fn only_data_that_ends_before_its_own_recorded_position_is_reverted() {
    #[rustfmt::skip]
    let cases: &[(&str, Change, bool)] = &[
        ("a lower index", |_| (), true),
        ("a lower term with a higher index", |it| it.last_position = Some((1, 50)), true),
        ("a copy from before convene", |it| (it.state, it.last_run_unix) = (None, None), true),
        ("the same position", |it| it.last_position = Some((2, 9)), false),
        ("a higher term with a lower index", |it| it.last_position = Some((3, 5)), false),
        ("an unreadable log", |it| it.last_position = None, false),
        ("a missing log", |it| it.has_data = false, false),
        ("peers.json", |it| it.has_peers_json = true, false),
        ("a new PVC", |it| it.claim_uid = Some("new".to_owned()), false),
        ("another node ID", |it| it.node_id = Some("other"), false),
        ("a recovery since", |it| marker(it).record_recovery("recovery", None), false),
        ("a start since", |it| it.last_run_unix = Some(RECORDED_UNIX + 1), false),
    ];
    for (case, change, expected) in cases {
        assert_eq!(
            changed(*change).with_facts(is_reverted),
            *expected,
            "{case}"
        );
    }
}

#[test]
fn reverted_data_is_archived_once_a_leader_has_removed_the_server() {
    let listed = changed(|it| it.peers = two_peers_listing(&[0, 1, 2]));
    assert!(listed.waits(Reason::PredecessorListed).is_some());
    let removed = || changed(|it| it.peers = two_peers_listing(&[0, 1]));
    removed().archives_and_starts(Rule::OldData);
    let keeps_keyring = |scenario: StartScenario| {
        scenario.with_facts(
            |facts| matches!(decide(facts), Decision::Start(it) if keeps_agent_state(it, facts)),
        )
    };
    // A peer may confirm the removal of the predecessor before this server starts.
    let (mut confirmed, mut after_recovery) = (removed(), removed());
    marker(&mut confirmed).record_removal(THIS_SERVER);
    after_recovery.state.as_mut().unwrap().marker_id = Some("cluster".to_owned());
    marker(&mut after_recovery).record_recovery("recovery", None);
    assert!(keeps_keyring(removed()) && keeps_keyring(confirmed) && !keeps_keyring(after_recovery));
    assert_eq!(outcome(removed()), Ok(None));
}

#[test]
fn without_a_leader_the_server_waits_only_while_another_pod_may_have_the_writes() {
    let (waits, loses) = (Err(Reason::VolumeOutdated), Ok(Some(Reason::DataLost)));
    let gone_back: Change = |it| _ = marker(it).reverted.insert("consul-server-0".to_owned());
    #[rustfmt::skip]
    let cases: &[(&str, Change, _)] = &[
        ("it is down", |_| (), waits),
        ("it is starting", |it| it.peers[0].status = PeerStatus::Starting, waits),
        ("it has the writes, and a quorum", |it| it.peers = vec![running(0, Some((2, 9))), running(1, Some((2, 1)))], waits),
        ("it has the writes, and another is down", |it| it.peers = vec![running(0, Some((2, 9))), podless_peer(1)], waits),
        ("it cannot be queried", |it| (it.peers[0].status, it.waited) = (PeerStatus::Stalled(String::new()), 59), waits),
        ("it cannot be queried for a minute", |it| (it.peers[0].status, it.waited) = (PeerStatus::Stalled(String::new()), 60), loses),
        ("it has the writes, and needs this vote", |it| it.peers[0] = running(0, Some((2, 9))), loses),
        ("its log is unknown", |it| it.peers[0] = running(0, None), waits),
        ("the Pods are unknown", |it| (it.peers, it.replicas) = (vec![], None), waits),
        ("it lacks the writes", |it| it.peers[0] = running(0, Some((2, 8))), loses),
        ("it is empty", |it| it.peers[0].status = PeerStatus::Empty, loses),
        ("it has gone back too", gone_back, loses),
        ("it is no Pod of the StatefulSet", |it| it.peers[0].name = "vm-0".to_owned(), loses),
        ("a single server", |it| it.peers.clear(), loses),
    ];
    for (case, change, expected) in cases {
        let mut scenario = changed(|it| it.peers[1].status = PeerStatus::Empty);
        change(&mut scenario);
        assert_eq!(outcome(scenario), *expected, "{case}");
    }
}

/// Server 0 runs with the writes. Server 1 is marked as reverted, and has not started.
fn with_rival() -> StartScenario {
    let mut scenario = reverted();
    scenario.peers = vec![running(0, Some((2, 9))), peer(1, PeerStatus::Starting)];
    let marker = marker(&mut scenario);
    let log = marker.logs[THIS_SERVER].clone();
    marker.logs.insert(RIVAL.to_owned(), log);
    marker.reverted.insert(RIVAL.to_owned());
    scenario
}

#[test]
fn reverted_server_votes_for_the_current_one_unless_another_has_started() {
    let (waits, starts) = (Err(Reason::VolumeOutdated), Ok(Some(Reason::DataLost)));
    #[rustfmt::skip]
    let cases: &[(&str, Change, _)] = &[
        ("the other one waits", |_| (), starts),
        ("it is down", |it| it.peers[1] = podless_peer(1), starts),
        ("it runs", |it| it.peers[1] = running(1, Some((2, 8))), waits),
        ("it has recorded its start", |it| _ = marker(it).logs.remove(RIVAL), waits),
        ("it has recorded its start, and is down", |it| { marker(it).logs.remove(RIVAL); it.peers[1] = podless_peer(1) }, waits),
        ("it is down, and not marked", |it| { marker(it).reverted.clear(); it.peers[1] = podless_peer(1) }, waits),
    ];
    for (case, change, expected) in cases {
        let mut scenario = with_rival();
        change(&mut scenario);
        assert_eq!(outcome(scenario), *expected, "{case}");
    }
}

#[test]
fn only_a_start_that_competes_for_a_vote_must_win_the_marker_write() {
    #[rustfmt::skip]
    let cases: &[(&str, Change, Rule, bool)] = &[
        ("another Pod is marked", |_| (), Rule::Data, true),
        ("a forced start", |_| (), Rule::StartNow, false),
        ("no Pod is marked", |it| { marker(it).reverted.clear(); it.peers[1].status = PeerStatus::Empty }, Rule::Data, false),
        ("no Pod has the writes", |it| it.peers[0] = running(0, Some((2, 8))), Rule::Data, false),
        ("this server has current data", |it| it.last_position = Some((2, 9)), Rule::Data, false),
    ];
    for (case, change, rule, expected) in cases {
        let mut scenario = with_rival();
        change(&mut scenario);
        let is_required = scenario.with_facts(|facts| requires_marker_write(rule.start(), facts));
        assert_eq!(is_required, *expected, "{case}");
    }
}

#[test]
fn one_of_two_starts_without_a_loss_once_the_other_runs_with_the_writes() {
    let with_peer = |peer| StartScenario {
        peers: vec![peer],
        ..reverted()
    };
    let current = with_view(in_cluster(0, None, &[0, 2]), |it| {
        it.last_log = Some((2, 9))
    });
    assert_eq!(outcome(with_peer(current)), Ok(None));
    for other in [podless_peer(0), running(0, Some((2, 9)))] {
        assert_eq!(outcome(with_peer(other)), Err(Reason::VolumeOutdated));
    }
}

#[test]
fn operator_can_start_reverted_data_unless_it_is_stale_too() {
    let forced_start_warning = |scenario: StartScenario| {
        scenario.with_facts(|facts| {
            let start = suggested_start_now(facts, &decide(facts).blocker())?;
            Some((start.rule, warning(facts, start)?.reason))
        })
    };
    assert_eq!(
        forced_start_warning(reverted()),
        Some((Rule::StartNow, Reason::DataLost))
    );
    assert_eq!(
        forced_start_warning(changed(|it| marker(it).record_removal(THIS_SERVER))),
        None
    );
}

#[test]
fn server_tells_its_peers_once_that_it_was_reverted() {
    #[rustfmt::skip]
    let cases: &[(&str, Change, bool)] = &[
        ("reverted", |_| (), true),
        ("reverted to an earlier node ID", |it| it.node_id = Some("earlier"), true),
        ("already recorded", |it| _ = marker(it).reverted.insert(THIS_SERVER.to_owned()), false),
        ("there is a leader", |it| it.peers = two_peers_listing(&[0, 1, 2]), false),
        ("moved to a new PVC", |it| (it.claim_uid, it.peer_on_old_claim) = (None, Some("other")), false),
    ];
    for (case, change, expected) in cases {
        assert_eq!(
            changed(*change).with_facts(must_announce),
            *expected,
            "{case}"
        );
    }
}
