//! What the probes answer, and when a client joins.

use super::*;
use CheckResult::{CutOff, Election, NotReady, Ready};

#[derive(Clone, Copy, PartialEq)]
enum CheckResult {
    Ready,
    Election,
    CutOff,
    NotReady,
}

fn check(history: &mut History, result: CheckResult) {
    let mut view = healthy(3, 0, 1);
    match result {
        Ready => history.note_vote(Ok(String::new())),
        NotReady => return history.note_vote(Err(NotProved::No(failure()))),
        Election => (view.answer, view.others) = (Answer::NoLeader, [].into()),
        CutOff => view.answer = Answer::NoLeader,
    }
    history.note_answer(view.answer, None);
    history.note_cluster(view);
}

#[test]
fn a_server_stops_serving_after_30_s_or_when_it_is_cut_off_twice() {
    // Each check has its time in tenths of a second, and whether the server then serves.
    type Check = (u32, CheckResult, bool);
    let cases: [(&str, &[Check]); 8] = [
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
            "a cut",
            &[
                (0, Ready, true),
                (10, CutOff, true),
                (19, CutOff, true),
                (20, CutOff, false),
            ],
        ),
        (
            "the leader comes late",
            &[
                (0, Ready, true),
                (10, CutOff, true),
                (20, Ready, true),
                (30, CutOff, true),
            ],
        ),
        (
            "the others lose the leader too",
            &[
                (0, Ready, true),
                (10, CutOff, true),
                (20, Election, true),
                (30, CutOff, true),
            ],
        ),
        (
            "a slow check",
            &[
                (0, Ready, true),
                (10, CutOff, true),
                (25, NotReady, true),
                (30, CutOff, false),
            ],
        ),
        (
            "only a ready server serves again",
            &[
                (0, Ready, true),
                (10, CutOff, true),
                (20, CutOff, false),
                (30, Election, false),
                (40, Ready, true),
            ],
        ),
    ];
    for (case, checks) in cases {
        let mut history = History::default();
        for (tenths, result, serves) in checks {
            history.now = Duration::from_millis(100) * *tenths;
            check(&mut history, *result);
            assert_eq!(serving(&history).is_ok(), *serves, "{case}: {tenths}");
        }
    }
}

#[test]
fn an_unknown_vote_neither_makes_a_server_ready_nor_releases_the_lock() {
    for (before, is_ready) in [(Election, false), (NotReady, false), (Ready, true)] {
        let mut history = History::default();
        check(&mut history, before);
        history.note_answer(Answer::Leader(at(1)), None);
        history.note_vote(Err(NotProved::Unknown(failure())));
        assert_eq!(ready(&history).is_ok(), is_ready);
        assert!(!decide(&history).tasks.contains(&Task::Record));
        check(&mut history, Ready);
        assert!(decide(&history).tasks.contains(&Task::Record));
    }
}

#[test]
fn a_server_that_cannot_be_asked_in_any_way_serves_for_30_s() {
    let mut history = History::default();
    check(&mut history, Ready);
    let unready = (0..60).find(|second| {
        history.now = seconds(*second);
        history.note_answer(Answer::Unknown, Some(failure()));
        history.note_cluster(ClusterView {
            answer: Answer::Unknown,
            ..healthy(3, 0, 1)
        });
        serving(&history).is_err()
    });
    assert_eq!(unready, Some(30));
}

#[test]
fn a_client_joins_or_restarts_only_if_that_can_help() {
    use AfterSearch::{Join, Restart, Wait};
    use Answer::{Limited, NoLeader, NoServer, Silent, Unknown};
    // The agent's answer, whether the servers have a leader, and the seconds since the first join.
    for (answer, are_led, joined, expected) in [
        (NoLeader, Some(false), None, Wait),
        (NoLeader, Some(false), Some(6000), Wait),
        (NoLeader, None, None, Join),
        (NoLeader, None, Some(6000), Wait),
        (NoLeader, Some(true), None, Join),
        (NoLeader, Some(true), Some(30), Join),
        (NoLeader, Some(true), Some(60), Restart),
        (NoServer, Some(false), Some(6000), Join),
        (NoServer, None, Some(6000), Join),
        (Silent, Some(true), Some(60), Restart),
        (Limited, Some(true), Some(60), Wait),
        (Unknown, Some(true), Some(60), Wait),
        (Answer::Leader(at(0)), Some(true), Some(60), Wait),
    ] {
        let mut history = History::default();
        (history.now, history.joined_at) = (seconds(6000), joined.map(|ago| seconds(6000 - ago)));
        history.has_joined = joined.is_some();
        assert_eq!(after_search(&history, answer, are_led), Join, "a server");
        history.is_client = true;
        assert_eq!(
            after_search(&history, answer, are_led),
            expected,
            "{answer:?} {are_led:?} {joined:?}"
        );
        history.not_a_member = Some(failure());
        assert_eq!(after_search(&history, Answer::Leader(at(0)), are_led), Join);
    }
}

#[test]
fn client_restart_timer_runs_only_while_the_servers_have_a_leader() {
    // Each case maps the current second to whether the servers have a leader.
    type Servers = fn(u64) -> Option<bool>;
    let cases: [(&str, Servers, Option<u64>); 6] = [
        ("no outage", |_| Some(true), Some(60)),
        ("an outage ends", |s| Some(s >= 300), Some(360)),
        (
            "the servers return",
            |s| (s >= 300).then_some(true),
            Some(360),
        ),
        (
            "an outage after the join",
            |s| Some(!(30..300).contains(&s)),
            Some(360),
        ),
        ("an endless outage", |_| Some(false), None),
        ("a rejected certificate", |_| None, None),
    ];
    for (name, servers, expected) in cases {
        let mut history = History::default();
        history.is_client = true;
        let restarted = (0..600).step_by(10).find(|second| {
            history.now = seconds(*second);
            history.note_answer(Answer::NoServer, None);
            history.note_search(servers(*second));
            let next = after_search(&history, Answer::NoServer, servers(*second));
            if next == AfterSearch::Join {
                history.note_join(servers(*second));
            }
            next == AfterSearch::Restart
        });
        assert_eq!(restarted, expected, "{name}");
    }
}

#[test]
fn an_idle_or_limited_client_scans_its_members_once_a_minute_and_never_searches() {
    for answer in [Answer::Leader(at(0)), Answer::Limited] {
        let (mut history, mut done) = (History::default(), Vec::new());
        history.is_client = true;
        for second in 0..300 {
            history.now = seconds(second);
            history.note_answer(answer, None);
            for task in decide(&history).tasks {
                history.begin(task);
                history.end(task);
                done.push(task);
            }
            assert!(joined(&history).is_ok());
        }
        let count = |task| done.iter().filter(|it| **it == task).count();
        assert_eq!(
            [Task::Ask(Question::Members), Task::Search].map(count),
            [5, 0]
        );
    }
}

#[test]
fn only_a_success_makes_a_server_ready_whose_requests_did_not_reach_the_leader() {
    let mut history = History::default();
    check(&mut history, Ready);
    history.note_vote(Err(NotProved::Unknown(failure())));
    history.note_forwarding(Some(failure()), false);
    for answer in [Answer::Silent, Answer::Leader(at(1))] {
        history.note_answer(answer, None);
        assert!(ready(&history).is_err());
    }
    history.note_forwarding(None, false);
    assert!(ready(&history).is_ok());
}

#[test]
fn a_token_that_consul_does_not_know_is_tried_ever_more_rarely() {
    let tries = |known_from| {
        let mut history = History::default();
        history.is_confirmed = true;
        let tried = (0..600).filter(|second| {
            history.now = seconds(*second);
            let is_due = decide(&history).tasks.contains(&Task::KeepVotes);
            if is_due {
                history.begin(Task::KeepVotes);
                history.has_tried_token = *second >= known_from;
                history.end(Task::KeepVotes);
            }
            is_due
        });
        Vec::from_iter(tried)
    };
    assert_eq!(tries(0), [0]);
    assert_eq!(tries(3), [0, 1, 2, 3]);
    let in_last_minute = tries(u64::MAX).into_iter().filter(|second| *second >= 540);
    assert_eq!(in_last_minute.count(), 2);
}
