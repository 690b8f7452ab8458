//! Tests for the probe results, and for when a client joins or restarts.

use super::*;
use CheckResult::{Election, Isolated, NotReady, Ready};

/// What one round of queries shows about server 0 in a cluster of three.
#[derive(Clone, Copy, PartialEq)]
enum CheckResult {
    Ready,
    /// No server reports a leader.
    Election,
    /// This server reports no leader, but the others do.
    Isolated,
    /// The voter check fails.
    NotReady,
}

fn record_check(state: &mut MonitorState, result: CheckResult) {
    let mut view = healthy(3, 0, 1);
    match result {
        Ready => state.record_voter_check(Ok(String::new())),
        NotReady => return state.record_voter_check(Err(VoterCheckError::Failed(failure()))),
        Election => (view.leader_status, view.others) = (LeaderStatus::NoLeader, [].into()),
        Isolated => view.leader_status = LeaderStatus::NoLeader,
    }
    state.record_leader(view.leader_status, None);
    state.record_cluster(view);
}

#[test]
fn server_stops_serving_after_30_s_or_after_1_s_of_isolation() {
    // Each check is its time in tenths of a second, its result, and whether the server is then
    // serving.
    type TimedCheck = (u32, CheckResult, bool);
    let cases: [(&str, &[TimedCheck]); 8] = [
        ("a start", &[(0, Election, false), (9, NotReady, false)]),
        (
            "a long election",
            &[
                (0, Ready, true),
                (10, Election, true),
                (309, NotReady, true),
                (310, Election, false),
            ],
        ),
        (
            "two elections",
            &[
                (0, Ready, true),
                (10, Election, true),
                (200, Ready, true),
                (400, Election, true),
            ],
        ),
        (
            "a partition",
            &[
                (0, Ready, true),
                (10, Isolated, true),
                (19, Isolated, true),
                (20, Isolated, false),
            ],
        ),
        (
            "finding the leader resets the isolation timer",
            &[
                (0, Ready, true),
                (10, Isolated, true),
                (20, Ready, true),
                (30, Isolated, true),
            ],
        ),
        (
            "the others lose the leader too",
            &[
                (0, Ready, true),
                (10, Isolated, true),
                (20, Election, true),
                (30, Isolated, true),
            ],
        ),
        (
            "a failed voter check does not reset the isolation timer",
            &[
                (0, Ready, true),
                (10, Isolated, true),
                (25, NotReady, true),
                (30, Isolated, false),
            ],
        ),
        (
            "only a ready server serves again",
            &[
                (0, Ready, true),
                (10, Isolated, true),
                (20, Isolated, false),
                (30, Election, false),
                (40, Ready, true),
            ],
        ),
    ];
    for (case, checks) in cases {
        let mut state = MonitorState::default();
        for (tenths, result, serves) in checks {
            state.advance_to(Duration::from_millis(100) * *tenths);
            record_check(&mut state, *result);
            assert_eq!(state.serving().is_ok(), *serves, "{case}: {tenths}");
        }
    }
}

#[test]
fn inconclusive_voter_check_neither_grants_readiness_nor_releases_the_restart_lock() {
    for (previous_check, is_ready) in [(Election, false), (NotReady, false), (Ready, true)] {
        let mut state = MonitorState::default();
        record_check(&mut state, previous_check);
        state.record_leader(LeaderStatus::Leader(at(1)), None);
        state.record_voter_check(Err(VoterCheckError::Inconclusive(failure())));
        assert_eq!(state.ready().is_ok(), is_ready);
        assert!(!decide(&state).tasks.contains(&Task::RecordReady));
        record_check(&mut state, Ready);
        assert!(decide(&state).tasks.contains(&Task::RecordReady));
    }
}

#[test]
fn server_that_cannot_be_queried_keeps_serving_for_30_s() {
    let mut state = MonitorState::default();
    record_check(&mut state, Ready);
    let stopped_serving_at = (0..60).find(|second| {
        state.advance_to(seconds(*second));
        state.record_leader(LeaderStatus::Unknown, Some(failure()));
        state.record_cluster(ClusterView {
            leader_status: LeaderStatus::Unknown,
            ..healthy(3, 0, 1)
        });
        state.serving().is_err()
    });
    assert_eq!(stopped_serving_at, Some(30));
}

#[test]
fn client_joins_or_restarts_only_if_that_can_help() {
    use AfterSearch::{Join, Restart, Wait};
    use LeaderStatus::{NoLeader, NoServer, RateLimited, TimedOut, Unknown};
    // Each case gives the agent's response to a leader query, whether the servers have a leader,
    // and the seconds since the first join.
    for (leader_status, servers_have_leader, seconds_since_join, expected) in [
        (NoLeader, Some(false), None, Wait),
        (NoLeader, Some(false), Some(6000), Wait),
        (NoLeader, None, None, Join),
        (NoLeader, None, Some(6000), Wait),
        (NoLeader, Some(true), None, Join),
        (NoLeader, Some(true), Some(30), Join),
        (NoLeader, Some(true), Some(60), Restart),
        (NoServer, Some(false), Some(6000), Join),
        (NoServer, None, Some(6000), Join),
        (TimedOut, Some(true), Some(60), Restart),
        (RateLimited, Some(true), Some(60), Wait),
        (Unknown, Some(true), Some(60), Wait),
        (LeaderStatus::Leader(at(0)), Some(true), Some(60), Wait),
    ] {
        let [server_state, mut client_state] =
            [MonitorState::default(), client()].map(|mut state| {
                if let Some(seconds_ago) = seconds_since_join {
                    state.advance_to(seconds(6000 - seconds_ago));
                    state.record_search(Some(true), true);
                }
                state.advance_to(seconds(6000));
                state
            });
        assert_eq!(
            after_search(&server_state, leader_status, servers_have_leader),
            Join,
            "a server"
        );
        assert_eq!(
            after_search(&client_state, leader_status, servers_have_leader),
            expected,
            "{leader_status:?} {servers_have_leader:?} {seconds_since_join:?}"
        );
        client_state.agent.record_catalog(Some(failure()));
        assert_eq!(
            after_search(
                &client_state,
                LeaderStatus::Leader(at(0)),
                servers_have_leader
            ),
            Join
        );
    }
}

#[test]
fn client_restart_timer_does_not_run_during_an_outage() {
    // What a search finds: whether the servers have a leader, and whether a join succeeds.
    type SearchResult = (Option<bool>, bool);
    const HEALTHY: SearchResult = (Some(true), true);
    const LEADERLESS: SearchResult = (Some(false), true);
    const DOWN: SearchResult = (None, false);
    const UNKNOWN: SearchResult = (None, true);
    // Searches find healthy servers, except during the seconds in `outage`, when they return
    // `search_result`.
    for (name, search_result, outage, expected) in [
        ("no outage", HEALTHY, 0..0, Some(60)),
        ("an outage ends", LEADERLESS, 0..300, Some(360)),
        ("the servers return", DOWN, 0..300, Some(360)),
        ("an outage after the join", LEADERLESS, 30..300, Some(360)),
        ("a shutdown after the join", DOWN, 30..300, Some(360)),
        ("an endless outage", LEADERLESS, 0..600, None),
        ("a rejected certificate", UNKNOWN, 0..600, None),
        ("some queries time out", UNKNOWN, 20..50, Some(60)),
    ] {
        let mut state = client();
        let restarted_at = (0..600).step_by(10).find(|second| {
            let (servers_have_leader, can_join) = if outage.contains(second) {
                search_result
            } else {
                HEALTHY
            };
            state.advance_to(seconds(*second));
            state.record_leader(LeaderStatus::NoServer, None);
            let next_step = after_search(&state, LeaderStatus::NoServer, servers_have_leader);
            state.record_search(
                servers_have_leader,
                can_join && next_step == AfterSearch::Join,
            );
            next_step == AfterSearch::Restart
        });
        assert_eq!(restarted_at, expected, "{name}");
    }
}

#[test]
fn idle_or_rate_limited_client_scans_members_once_a_minute_and_never_searches() {
    for leader_status in [LeaderStatus::Leader(at(0)), LeaderStatus::RateLimited] {
        let (mut state, mut completed_tasks) = (client(), Vec::new());
        for second in 0..300 {
            state.advance_to(seconds(second));
            state.record_leader(leader_status, None);
            for task in decide(&state).tasks {
                state.start_task(task);
                state.finish_task(task);
                completed_tasks.push(task);
            }
            assert!(state.joined().is_ok());
        }
        let count = |task| {
            completed_tasks
                .iter()
                .filter(|completed| **completed == task)
                .count()
        };
        assert_eq!(
            [Task::Query(Query::Members), Task::Search].map(count),
            [5, 0]
        );
    }
}

#[test]
fn forwarding_error_is_cleared_only_by_a_success() {
    let mut state = MonitorState::default();
    record_check(&mut state, Ready);
    state.record_voter_check(Err(VoterCheckError::Inconclusive(failure())));
    state.record_forwarding(Some(failure()), false);
    for leader_status in [LeaderStatus::TimedOut, LeaderStatus::Leader(at(1))] {
        state.record_leader(leader_status, None);
        assert!(state.ready().is_err());
    }
    state.record_forwarding(None, false);
    assert!(state.ready().is_ok());
}

#[test]
fn unknown_token_is_retried_with_backoff() {
    let attempt_times = |token_known_from| {
        let mut state = MonitorState::default();
        state.voter.mark_readiness_recorded();
        let attempts = (0..600).filter(|second| {
            state.advance_to(seconds(*second));
            let is_due = decide(&state)
                .tasks
                .contains(&Task::DisableAutopilotCleanup);
            if is_due {
                state.start_task(Task::DisableAutopilotCleanup);
                state
                    .voter
                    .record_disable_cleanup_attempt(*second < token_known_from);
                state.finish_task(Task::DisableAutopilotCleanup);
            }
            is_due
        });
        Vec::from_iter(attempts)
    };
    assert_eq!(attempt_times(0), [0]);
    assert_eq!(attempt_times(3), [0, 1, 2, 3]);
    let in_last_minute = attempt_times(u64::MAX)
        .into_iter()
        .filter(|second| *second >= 540);
    assert_eq!(in_last_minute.count(), 2);
}
