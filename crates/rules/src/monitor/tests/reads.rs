//! Tests for lifting the read limit.

use super::*;
use crate::monitor::read_limit::{LiftTrigger, lift_trigger, may_remove_tokens, shutdown_tasks};
use crate::monitor::state::LogProgress::{Applied, Behind, Hidden, Unknown};
use crate::monitor::state::ReadResponse::{Accepted, Refused};
use crate::monitor::state::TokenPersistence;

/// Server 0 with the read limit, before its agent has responded.
fn limited() -> MonitorState {
    let mut state = MonitorState::default();
    state.record_read_limit(TokenPersistence::Unchanged);
    state.record_cluster(IDLE.view());
    state
}

fn record_leader(state: &mut MonitorState, leader: u8) {
    state.record_leader(LeaderStatus::Leader(at(leader)), None);
}

fn is_due(state: &MonitorState, task: Task) -> bool {
    decide(state).tasks.contains(&task)
}

fn unready_reason(state: &MonitorState) -> Option<Reason> {
    state.ready().err().map(|failure| failure.reason)
}

#[test]
fn limit_is_lifted_30_s_after_the_first_response() {
    let mut state = limited();
    state.advance_to(seconds(100));
    state.record_leader(LeaderStatus::Refused, Some(failure()));
    assert!(!is_due(&state, Task::LiftReadLimit));

    record_leader(&mut state, 1);
    state.advance_to(seconds(129));
    assert!(!is_due(&state, Task::LiftReadLimit));
    state.advance_to(seconds(130));
    assert_eq!(lift_trigger(&state), Some(LiftTrigger::Timeout));
}

#[test]
fn timeout_counts_only_while_the_servers_state_is_unknown() {
    type Observe = fn(&mut MonitorState);
    #[rustfmt::skip]
    let cases: [(&str, Observe, bool); 5] = [
        ("no leader", |it| it.record_leader(LeaderStatus::NoLeader, None), false),
        ("behind the leader", |it| it.record_log_progress(Behind), false),
        ("no response", |it| it.record_leader(LeaderStatus::TimedOut, Some(failure())), true),
        ("no index of the leader", |it| it.record_log_progress(Unknown), true),
        ("a hidden index", |it| it.record_log_progress(Hidden), true),
    ];
    for (case, observe, times_out) in cases {
        let mut state = limited();
        record_leader(&mut state, 1);
        state.advance_to(seconds(1000));
        observe(&mut state);
        state.advance_to(seconds(1029));
        assert_eq!(is_due(&state, Task::LiftReadLimit), times_out, "{case}");
        let in_shutdown = shutdown_tasks(&state).contains(&Task::LiftReadLimit);
        assert_eq!(in_shutdown, times_out, "{case}");
        state.advance_to(seconds(1030));
        assert_eq!(lift_trigger(&state), Some(LiftTrigger::Timeout), "{case}");
    }
}

#[test]
fn shutdown_takes_no_other_action() {
    let mut state = limited();
    record_leader(&mut state, 0);
    state.read_limit.record_reload_request();
    for second in [0, 2] {
        state.advance_to(seconds(second));
        state.record_read(Refused);
    }
    for task in [Task::AddToService, Task::ReplaceLimitedLeader] {
        assert!(is_due(&state, task) && !shutdown_tasks(&state).contains(&task));
    }
}

#[test]
fn agent_that_never_responds_gets_one_reload() {
    let mut state = limited();
    state.advance_to(seconds(149));
    assert!(!is_due(&state, Task::LiftReadLimit));
    state.advance_to(seconds(150));
    assert!(is_due(&state, Task::LiftReadLimit));
    state.record_agent_missing();
    state.advance_to(seconds(299));
    assert!(!is_due(&state, Task::LiftReadLimit));
    state.advance_to(seconds(300));
    assert!(is_due(&state, Task::LiftReadLimit));
    state.read_limit.record_reload_request();
    assert!(!is_due(&state, Task::LiftReadLimit));
}

#[test]
fn leadership_and_readiness_lift_the_limit_only_if_the_applied_index_is_hidden() {
    for (progress, leader, is_voter, expected) in [
        (Applied, 1, false, Some(LiftTrigger::Applied)),
        (Applied, 0, true, Some(LiftTrigger::Applied)),
        (Behind, 0, true, None),
        (Behind, 1, true, None),
        (Unknown, 0, true, None),
        (Unknown, 1, true, None),
        (Hidden, 0, false, Some(LiftTrigger::Leader)),
        (Hidden, 1, true, Some(LiftTrigger::Ready)),
        (Hidden, 1, false, None),
    ] {
        let mut state = limited();
        record_leader(&mut state, leader);
        if is_voter {
            state.record_voter_check(Ok(String::new()));
        }
        assert!(is_due(&state, Task::QueryLogProgress));
        state.record_log_progress(progress);
        assert_eq!(lift_trigger(&state), expected, "{progress:?} {leader}");
        assert_eq!(is_due(&state, Task::LiftReadLimit), expected.is_some());
    }
}

#[test]
fn target_index_holds_for_one_leader_until_an_election() {
    let mut state = limited();
    state.read_limit.catch_up.set_target(at(1), 100);
    assert!(state.read_limit.catch_up.has_target(at(1)));
    assert!(!state.read_limit.catch_up.has_target(at(2)));
    state.record_leader(LeaderStatus::NoLeader, None);
    assert!(!state.read_limit.catch_up.has_target(at(1)));
}

#[test]
fn server_is_unready_until_it_accepts_a_read_after_a_reload() {
    let mut state = limited();
    record_leader(&mut state, 1);
    state.record_voter_check(Ok(String::new()));
    state.record_read(Accepted);
    assert_eq!(unready_reason(&state), Some(Reason::ReadsRefused));

    state.read_limit.record_reload_request();
    state.record_read(Refused);
    assert_eq!(unready_reason(&state), Some(Reason::ReadsRefused));
    assert!(!state.is_serving() && !is_due(&state, Task::RecordReady));

    state.record_read(Accepted);
    assert!(state.is_serving() && is_due(&state, Task::RecordReady));
    assert!(!is_due(&state, Task::LiftReadLimit) && !is_due(&state, Task::QueryReadLimit));
}

#[test]
fn server_without_the_limit_is_never_reloaded() {
    let mut state = MonitorState::default();
    state.record_cluster(IDLE.view());
    record_leader(&mut state, 0);
    state.advance_to(seconds(100));
    assert!(!is_due(&state, Task::LiftReadLimit) && !is_due(&state, Task::QueryReadLimit));
    assert!(!is_due(&state, Task::CheckPersistedTokens));
}

#[test]
fn follower_whose_reloads_fail_is_reported_but_never_restarted() {
    let mut state = limited();
    record_leader(&mut state, 1);
    state.read_limit.record_reload_request();
    let (mut reloads, mut first_warning) = (Vec::new(), None);
    for second in 0..45 {
        state.advance_to(seconds(second));
        state.record_read(Refused);
        let due = decide(&state);
        assert!(due.restart.is_none() && !due.tasks.contains(&Task::ReplaceLimitedLeader));
        if due.tasks.contains(&Task::LiftReadLimit) {
            state.start_task(Task::LiftReadLimit);
            state.finish_task(Task::LiftReadLimit);
            reloads.push(second);
        }
        if due
            .warnings
            .iter()
            .any(|it| it.reason == Reason::ReadsRefused)
        {
            first_warning.get_or_insert(second);
        }
    }
    assert_eq!(
        (reloads, first_warning),
        (vec![0, 10, 20, 30, 40], Some(20))
    );
}

#[test]
fn leader_tries_one_transfer_two_seconds_after_the_request_and_is_never_restarted() {
    let mut state = limited();
    record_leader(&mut state, 0);
    state.record_read(Refused);
    state.advance_to(seconds(20));
    state.read_limit.record_reload_request();
    state.record_read(Refused);
    // Time without a response is no evidence.
    state.advance_to(seconds(22));
    assert!(!is_due(&state, Task::ReplaceLimitedLeader));
    state.record_read(Refused);
    assert!(is_due(&state, Task::ReplaceLimitedLeader));

    let view = IDLE.status(Leader).view();
    let mut single = view.clone();
    single.peers = Some([at(0)].into());
    state.record_cluster(single);
    assert!(!is_due(&state, Task::ReplaceLimitedLeader));

    state.read_limit.record_transfer_attempt();
    state.advance_to(seconds(200));
    state.record_cluster(view);
    state.record_read(Refused);
    assert!(!is_due(&state, Task::ReplaceLimitedLeader) && decide(&state).restart.is_none());
}

#[test]
fn leader_is_not_replaced_for_refusals_that_have_ended_or_predate_its_election() {
    #[rustfmt::skip]
    let cases = [
        ("the reload has completed", [(0, Refused), (0, Accepted)], false),
        ("it was just elected", [(1, Refused), (0, Refused)], false),
        ("it keeps refusing", [(0, Refused), (0, Refused)], true),
    ];
    for (case, reads, expected) in cases {
        let mut state = limited();
        state.read_limit.record_reload_request();
        for (second, (leader, response)) in [0, 2].into_iter().zip(reads) {
            state.advance_to(seconds(second));
            record_leader(&mut state, leader);
            state.record_read(response);
        }
        assert_eq!(
            is_due(&state, Task::ReplaceLimitedLeader),
            expected,
            "{case}"
        );
    }
}

#[test]
fn only_forced_tokens_are_removed_and_only_10_s_after_reads_are_accepted() {
    use TokenPersistence::{Configured, Forced, Unchecked};
    for persistence in [Forced, Configured, TokenPersistence::Unknown] {
        let mut state = MonitorState::default();
        state.record_read_limit(Unchecked);
        assert!(!is_due(&state, Task::CheckPersistedTokens));
        state.record_leader(LeaderStatus::NoLeader, None);
        assert!(is_due(&state, Task::CheckPersistedTokens));
        state.read_limit.record_persistence(persistence);

        state.read_limit.record_reload_request();
        state.advance_to(seconds(100));
        assert!(!may_remove_tokens(&state));
        state.record_read(Accepted);
        state.advance_to(seconds(109));
        assert!(!may_remove_tokens(&state));
        state.advance_to(seconds(110));
        assert!(is_due(&state, Task::CheckPersistedTokens));
        assert_eq!(may_remove_tokens(&state), persistence == Forced);
    }
}
