//! What the rules do, and no longer do, while auto-repair is disabled.

use super::*;
use crate::server::monitor::auto_repair::AutoRepair;
use crate::server::monitor::failover::tests::servers as pods;

type Setup = fn(&mut History);

/// A scenario for each repair, in which that repair becomes due.
const SCENARIOS: [(Repair, Case, Setup); 7] = [
    (Repair::KillHungLeader, |s| IDLE.at(Leads).disk(s), |_| {}),
    (
        Repair::ReplaceSlowLeader,
        |_| IDLE.at(Leads).disk(6),
        |_| {},
    ),
    (
        Repair::RestartAfterFullVolume,
        |s| IDLE.full(s == 0).at(Behind),
        |_| {},
    ),
    (
        Repair::RestartForUntrackedLeader,
        |_| IDLE,
        |history| history.note_forwarding(Some(failure()), true),
    ),
    (
        Repair::RestartClient,
        |_| IDLE,
        |history| history.wanted_restart = Some(RestartCause::GossipEnded),
    ),
    (
        Repair::ReplaceStuckLeader,
        |_| IDLE.at(Leads),
        |history| _ = hears_of(history, witness(1, Some(0)), Some(1)),
    ),
    (
        Repair::MarkUnreachablePod,
        |_| IDLE.at(Leads),
        lose_third_pod,
    ),
];

fn lose_third_pod(history: &mut History) {
    if !history.failover.has_right() {
        history.failover = pods("RRR");
    }
    history.note_answer(Answer::Leader(at(0)), None);
    history
        .failover
        .count(&[0, 1, 2].map(|number| (at(number).ip(), number != 2)));
}

fn repairs(verdict: &Verdict) -> Vec<Repair> {
    let tasks = verdict.tasks.iter().filter_map(|task| task.repair());
    tasks
        .chain(verdict.restart.and_then(RestartCause::repair))
        .collect()
}

#[test]
fn each_repair_is_reported_when_it_would_have_run() {
    for (repair, case, setup) in SCENARIOS {
        let performed = first(case, TIMEOUT, |history| {
            setup(history);
            let verdict = decide(history);
            assert!(!verdict.tasks.contains(&Task::ReportSkipped(repair)));
            repairs(&verdict).contains(&repair)
        });
        let reported = first(case, TIMEOUT, |history| {
            history.auto_repair = AutoRepair::new(false);
            setup(history);
            let verdict = decide(history);
            assert_eq!(repairs(&verdict), [], "{repair:?}");
            verdict.tasks.contains(&Task::ReportSkipped(repair))
        });
        assert!(performed.is_some(), "{repair:?}");
        assert_eq!(reported, performed, "{repair:?}");
    }
}

#[test]
fn skipped_repair_is_reported_every_five_minutes_and_runs_once_enabled() {
    let report = Task::ReportSkipped(Repair::ReplaceSlowLeader);
    let reports = std::cell::RefCell::new(Vec::new());
    let transferred = first(
        |_| IDLE.at(Leads).disk(6),
        TIMEOUT,
        |history| {
            history.auto_repair = AutoRepair::new(history.now >= seconds(400));
            if decide(history).tasks.contains(&report) {
                history.begin(report);
                history.end(report);
                reports.borrow_mut().push(history.now.as_secs());
            }
            transfers(history)
        },
    );
    assert_eq!((reports.take(), transferred), (vec![10, 310], Some(400)));
}

#[test]
fn skipped_repair_does_not_mask_a_config_change() {
    const EXPECT_CHANGED: RestartCause = RestartCause::ExpectChanged { old: 3, new: 5 };
    let changes: [(RestartCause, Setup); 2] = [
        (RestartCause::AddressChanged(at(9).ip()), |history| {
            history.note_address(Some(at(9).ip()))
        }),
        (EXPECT_CHANGED, |history| {
            history.wanted_restart = Some(EXPECT_CHANGED)
        }),
    ];
    for (repair, case, setup) in SCENARIOS {
        for (cause, change) in changes {
            let restarted = first(case, TIMEOUT, |history| {
                history.auto_repair = AutoRepair::new(false);
                setup(history);
                if history.now >= seconds(100) {
                    change(history);
                }
                decide(history).restart == Some(cause)
            });
            assert!(
                restarted.is_some_and(|at| at <= 101),
                "{repair:?}: {cause:?}"
            );
        }
    }
}

#[test]
fn joins_readiness_and_peer_removal_continue() {
    let cases: [(Task, Setup); 2] = [
        (Task::Search, |history| {
            history.note_answer(Answer::NoLeader, None)
        }),
        (Task::Record, |history| {
            history.note_answer(Answer::Leader(at(1)), None);
            history.note_vote(Ok(String::new()));
        }),
    ];
    for (task, setup) in cases {
        let due = first(
            |_| IDLE,
            TIMEOUT,
            |history| {
                history.auto_repair = AutoRepair::new(false);
                setup(history);
                decide(history).tasks.contains(&task)
            },
        );
        assert!(due.is_some(), "{task:?}");
    }
    let unready = first(
        |_| IDLE.at(Behind),
        TIMEOUT,
        |history| {
            history.auto_repair = AutoRepair::new(false);
            withdraws(history)
        },
    );
    assert_eq!(unready, Some(30));
}

#[test]
fn annotation_is_polled_by_servers_and_by_clients_without_a_leader() {
    for (is_client, answer, is_forbidden, expected) in [
        (false, Answer::Leader(at(1)), false, 12),
        (false, Answer::Leader(at(1)), true, 2),
        (true, Answer::Leader(at(1)), false, 0),
        (true, Answer::NoServer, false, 12),
    ] {
        let (mut history, task) = (History::default(), Task::ReadAutoRepairAnnotation);
        history.is_client = is_client;
        if is_forbidden {
            history.auto_repair.record_forbidden();
        }
        let polls = (0..120).filter(|second| {
            history.now = seconds(*second);
            history.note_answer(answer, None);
            let is_due = decide(&history).tasks.contains(&task);
            if is_due {
                history.begin(task);
                history.end(task);
            }
            is_due
        });
        assert_eq!(polls.count(), expected, "{is_client}, {answer:?}");
    }
}
