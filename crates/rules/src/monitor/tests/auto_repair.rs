//! Tests for which actions stop, and which continue, while auto-repair is disabled.

use super::*;
use crate::monitor::auto_repair::AutoRepair;
use crate::monitor::failover::tests::failover_with_pods;
use crate::monitor::state::ReadResponse;

type StateSetup = fn(&mut MonitorState);

/// A scenario for each repair, in which that repair becomes due.
const SCENARIOS: [(Repair, Timeline, StateSetup); 8] = [
    (
        Repair::KillHungLeader,
        |s| IDLE.status(Leader).fsync_wait(s),
        |_| {},
    ),
    (
        Repair::ReplaceSlowLeader,
        |_| IDLE.status(Leader).fsync_wait(6),
        |_| {},
    ),
    (
        Repair::RestartAfterFullVolume,
        |s| IDLE.volume_full(s == 0).status(Behind),
        |_| {},
    ),
    (
        Repair::RestartForUntrackedLeader,
        |_| IDLE,
        |state| state.record_forwarding(Some(failure()), true),
    ),
    (
        Repair::RestartClient,
        |_| IDLE,
        |state| state.request_restart(RestartCause::GossipShutDown),
    ),
    (
        Repair::ReplaceStuckLeader,
        |_| IDLE.status(Leader),
        |state| _ = report_starvation(state, peer_disk(1, Some(0)), Some(1)),
    ),
    (
        Repair::ReplaceLimitedLeader,
        |_| IDLE.status(Leader),
        refuse_reads_as_leader,
    ),
    (
        Repair::MarkUnreachablePod,
        |_| IDLE.status(Leader),
        make_third_pod_unreachable,
    ),
];

fn refuse_reads_as_leader(state: &mut MonitorState) {
    if !state.read_limit.is_active() {
        state.record_read_limit(Default::default());
        state.read_limit.record_reload_request();
    }
    state.record_leader(LeaderStatus::Leader(at(0)), None);
    state.record_read(ReadResponse::Refused);
}

fn make_third_pod_unreachable(state: &mut MonitorState) {
    if !state.failover.is_enabled() {
        state.failover = failover_with_pods("RRR");
    }
    state.record_leader(LeaderStatus::Leader(at(0)), None);
    state
        .failover
        .record_round(&[0, 1, 2].map(|number| (at(number).ip(), number != 2)));
}

fn due_repairs(due: &DueWork) -> Vec<Repair> {
    let tasks = due.tasks.iter().filter_map(|task| task.repair());
    tasks
        .chain(due.restart.and_then(RestartCause::repair))
        .collect()
}

#[test]
fn each_repair_is_reported_when_it_would_have_run() {
    for (repair, timeline, setup) in SCENARIOS {
        let performed_at = first_second_when(timeline, DISK_TIMEOUT, |state| {
            setup(state);
            let due = decide(state);
            assert!(!due.tasks.contains(&Task::ReportSkipped(repair)));
            due_repairs(&due).contains(&repair)
        });
        let reported_at = first_second_when(timeline, DISK_TIMEOUT, |state| {
            state.auto_repair = AutoRepair::new(false);
            setup(state);
            let due = decide(state);
            assert_eq!(due_repairs(&due), [], "{repair:?}");
            due.tasks.contains(&Task::ReportSkipped(repair))
        });
        assert!(performed_at.is_some(), "{repair:?}");
        assert_eq!(reported_at, performed_at, "{repair:?}");
    }
}

#[test]
fn pod_is_marked_only_by_the_leader_and_by_one_task_at_a_time() {
    let mut state = MonitorState::default();
    state.record_cluster(IDLE.status(Leader).view());
    for _ in 0..10 {
        make_third_pod_unreachable(&mut state);
    }
    let marks_pod = |state: &MonitorState| decide(state).tasks.contains(&Task::MarkUnreachablePod);
    assert!(marks_pod(&state));
    state.start_task(Task::MarkUnreachablePod);
    state.advance_to(seconds(10));
    assert!(!marks_pod(&state));
    state.finish_task(Task::MarkUnreachablePod);
    assert!(marks_pod(&state));
    state.record_leader(LeaderStatus::Leader(at(1)), None);
    assert!(!marks_pod(&state));
}

#[test]
fn skipped_repair_is_reported_every_five_minutes_and_runs_once_enabled() {
    let report = Task::ReportSkipped(Repair::ReplaceSlowLeader);
    let report_times = std::cell::RefCell::new(Vec::new());
    let transferred_at = first_second_when(
        |_| IDLE.status(Leader).fsync_wait(6),
        DISK_TIMEOUT,
        |state| {
            state.auto_repair = AutoRepair::new(state.now() >= seconds(400));
            if decide(state).tasks.contains(&report) {
                state.start_task(report);
                state.finish_task(report);
                report_times.borrow_mut().push(state.now().as_secs());
            }
            transfers_leadership(state)
        },
    );
    assert_eq!(
        (report_times.take(), transferred_at),
        (vec![10, 310], Some(400))
    );
}

#[test]
fn skipped_repair_does_not_mask_a_config_change() {
    const EXPECT_CHANGED: RestartCause = RestartCause::ExpectChanged { old: 3, new: 5 };
    let changes: [(RestartCause, StateSetup); 2] = [
        (RestartCause::AddressChanged(at(9).ip()), |state| {
            state.record_new_address(Some(at(9).ip()))
        }),
        (EXPECT_CHANGED, |state| {
            state.request_restart(EXPECT_CHANGED)
        }),
    ];
    for (repair, timeline, setup) in SCENARIOS {
        for (cause, change) in changes {
            let restarted_at = first_second_when(timeline, DISK_TIMEOUT, |state| {
                state.auto_repair = AutoRepair::new(false);
                setup(state);
                if state.now() >= seconds(100) {
                    change(state);
                }
                decide(state).restart == Some(cause)
            });
            assert!(
                restarted_at.is_some_and(|second| second <= 101),
                "{repair:?}: {cause:?}"
            );
        }
    }
}

#[test]
fn disabling_auto_repair_does_not_stop_joins_readiness_or_peer_removal() {
    let cases: [(Task, StateSetup); 2] = [
        (Task::Search, |state| {
            state.record_leader(LeaderStatus::NoLeader, None)
        }),
        (Task::RecordReady, |state| {
            state.record_leader(LeaderStatus::Leader(at(1)), None);
            state.record_voter_check(Ok(String::new()));
        }),
    ];
    for (task, setup) in cases {
        let due_at = first_second_when(
            |_| IDLE,
            DISK_TIMEOUT,
            |state| {
                state.auto_repair = AutoRepair::new(false);
                setup(state);
                decide(state).tasks.contains(&task)
            },
        );
        assert!(due_at.is_some(), "{task:?}");
    }
    let unready_at = first_second_when(
        |_| IDLE.status(Behind),
        DISK_TIMEOUT,
        |state| {
            state.auto_repair = AutoRepair::new(false);
            reports_log_stalled(state)
        },
    );
    assert_eq!(unready_at, Some(30));
}

#[test]
fn annotation_is_polled_by_servers_and_by_clients_without_a_leader() {
    // The polls are counted over two minutes.
    for (is_client, leader_status, is_forbidden, expected_polls) in [
        (false, LeaderStatus::Leader(at(1)), false, 12),
        (false, LeaderStatus::Leader(at(1)), true, 2),
        (true, LeaderStatus::Leader(at(1)), false, 0),
        (true, LeaderStatus::NoServer, false, 12),
    ] {
        let mut state = if is_client {
            client()
        } else {
            MonitorState::default()
        };
        let task = Task::ReadAutoRepairAnnotation;
        if is_forbidden {
            state.auto_repair.record_forbidden();
        }
        let polls = (0..120).filter(|second| {
            state.advance_to(seconds(*second));
            state.record_leader(leader_status, None);
            let is_due = decide(&state).tasks.contains(&task);
            if is_due {
                state.start_task(task);
                state.finish_task(task);
            }
            is_due
        });
        assert_eq!(
            polls.count(),
            expected_polls,
            "{is_client}, {leader_status:?}"
        );
    }
}
