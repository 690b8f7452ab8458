//! Tests for when a restart must not happen, because it would not help or would cost the quorum.

use super::*;
use crate::monitor::auto_repair::AutoRepair;
use crate::monitor::restarts::RestartHistory;

type StateChange = fn(&mut MonitorState);

#[test]
fn server_that_cannot_forward_restarts_only_if_that_helps_and_is_safe() {
    let untracked: StateChange = |it| it.record_forwarding(Some(failure()), true);
    let other_error: StateChange = |it| it.record_forwarding(Some(failure()), false);
    let one_is_down: StateChange = |it| _ = it.replication.view_mut().others.remove(&at(2));
    let view_ages: StateChange = |it| it.advance_to(it.now() + MAX_RESPONSE_AGE * 2);
    let leader_changes: StateChange = |it| {
        let leader = if it.now() < seconds(30) { 1 } else { 2 };
        it.record_leader(LeaderStatus::Leader(at(leader)), None);
    };
    #[rustfmt::skip]
    let cases: [(_, &[_], _); 5] = [
        ("the leader is untracked", &[untracked], Some(60)),
        ("requests fail for another reason", &[other_error], None),
        ("the quorum needs this server", &[untracked, one_is_down], None),
        ("the cluster view is stale", &[untracked, view_ages], None),
        ("the new leader may be tracked soon", &[leader_changes, untracked], Some(90)),
    ];
    let restarted_at = |changes: &[StateChange]| {
        first_second_when(
            |_| IDLE,
            DISK_TIMEOUT,
            |state| {
                changes.iter().for_each(|change| change(state));
                decide(state).restart == Some(RestartCause::LeaderUntracked)
            },
        )
    };
    for (case, changes, expected) in cases {
        assert_eq!(restarted_at(changes), expected, "{case}");
    }
}

#[test]
fn forwarding_error_is_ignored_after_a_successful_voter_check() {
    let mut state = MonitorState::default();
    state.record_voter_check(Ok(String::new()));
    for second in [0, 60] {
        state.advance_to(seconds(second));
        state.record_forwarding(Some(failure()), true);
    }
    assert_eq!(state.voter.leader_untracked_for(), Duration::ZERO);
    assert_eq!(state.voter.forwarding_error(), None);
}

#[test]
fn leader_is_not_killed_once_its_log_is_unknown() {
    let idle_then_unknown: Timeline = |s| {
        let leader = IDLE.status(Leader).fsync_wait(s.saturating_sub(30));
        leader.last_index(u64::from(s < 30))
    };
    assert_eq!(
        first_second_when(idle_then_unknown, DISK_TIMEOUT, kills_leader),
        None
    );
}

#[test]
fn sealed_log_causes_no_restart_once_its_status_is_unknown() {
    let restarted_at = first_second_when(
        |s| {
            IDLE.volume_full(s == 0)
                .status(if s < 30 { Behind } else { Unknown })
        },
        DISK_TIMEOUT,
        |state| {
            state.restart.set_backoff(seconds(60));
            restarts_for_sealed_log(state)
        },
    );
    assert_eq!(restarted_at, None);
}

#[test]
fn restart_that_was_requested_during_the_backoff_is_dropped() {
    let mut state = client();
    state.restart.set_backoff(seconds(60));
    state.request_restart(RestartCause::ClientDisconnected);
    state.advance_to(seconds(60));
    assert_eq!(decide(&state).restart, None);
    state.request_restart(RestartCause::ClientDisconnected);
    assert_eq!(
        decide(&state).restart,
        Some(RestartCause::ClientDisconnected)
    );
}

#[test]
fn new_address_causes_a_restart_only_after_two_equal_reads() {
    for (reads, expected) in [
        (&[Some(8), Some(8)][..], Some(8)),
        (&[None, None, Some(8)], None),
        (&[Some(8), Some(9)], None),
        (&[Some(8), Some(8), None], None),
    ] {
        let mut state = MonitorState::default();
        for read in reads {
            state.record_new_address(read.map(|number| at(number).ip()));
        }
        let expected = expected.map(|number| RestartCause::AddressChanged(at(number).ip()));
        assert_eq!(decide(&state).restart, expected, "{reads:?}");
    }
}

#[test]
fn leader_in_restart_backoff_is_not_replaced_for_a_starved_follower() {
    let steps_down_at = first_second_when(
        |_| IDLE.status(Leader),
        DISK_TIMEOUT,
        |state| {
            state.restart.set_backoff(seconds(60));
            report_starvation(state, peer_disk(1, Some(0)), Some(1)).is_some()
        },
    );
    assert_eq!(steps_down_at, Some(60));
}

#[test]
fn follower_can_report_starvation_only_after_a_restart_for_a_sealed_log() {
    for (cause, expected) in [
        (RestartCause::LogSealed, Some((1, 1))),
        (RestartCause::LeaderUntracked, None),
    ] {
        let mut history = RestartHistory::for_server(AutoRepair::default());
        let (mut first_run, mut second_run) = (MonitorState::default(), MonitorState::default());
        first_run.record_cluster(IDLE.status(Behind).view());
        history.end_run(cause, &first_run);
        history.begin_run(&mut second_run);
        assert_eq!(second_run.replication.stall_before_restart(), expected);
    }
}

#[test]
fn liveness_does_not_restart_an_agent_whose_disk_is_hung() {
    for (fsync_wait, is_live) in [(0, false), (30, true)] {
        let mut state = MonitorState::default();
        state.agent.record_liveness(Err(failure()));
        state.disk.record_view(disk_view(fsync_wait, DISK_TIMEOUT));
        assert_eq!(state.live().is_ok(), is_live);
    }
}
