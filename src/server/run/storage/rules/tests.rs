use super::Position::{Leads, Level, NoLeader, Unknown};
use super::*;
use std::net::{IpAddr, Ipv4Addr};

const BEHIND: Position = Position::Behind(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8300));
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(20));

/// The server in one second of a case.
#[derive(Clone, Copy)]
struct Second {
    position: Position,
    /// The index of the last entry. 0 means unknown.
    log: u64,
    snapshot: Option<u64>,
    is_full: bool,
    /// How many seconds convene's write has waited.
    disk: u64,
}

/// Returns the server in each second.
type Case = fn(u64) -> Second;

const IDLE: Second = Second {
    position: Level,
    log: 1,
    snapshot: Some(0),
    is_full: false,
    disk: 0,
};

impl Second {
    fn at(self, position: Position) -> Self {
        Self { position, ..self }
    }

    fn log(self, log: u64) -> Self {
        Self { log, ..self }
    }

    fn snapshot(self, snapshot: Option<u64>) -> Self {
        Self { snapshot, ..self }
    }

    fn full(self, is_full: bool) -> Self {
        Self { is_full, ..self }
    }

    fn disk(self, disk: u64) -> Self {
        Self { disk, ..self }
    }
}

/// Returns the first second of five minutes in which the rules choose a `wanted` action.
fn first(case: Case, timeout: Option<Duration>, wanted: fn(Action) -> bool) -> Option<u64> {
    first_second(case, |history, disk_waited, now| {
        wanted(history.decide(disk_waited, timeout, now))
    })
}

/// Returns the first second of five minutes in which a condition `holds`.
fn first_second(case: Case, holds: impl Fn(&History, Duration, Instant) -> bool) -> Option<u64> {
    let begun = Instant::now();
    let mut history = History::new(begun, begun);
    (0..300).find(|second| {
        let (server, now) = (case(*second), begun + Duration::from_secs(*second));
        history.note_space(server.is_full, now);
        let seen = Observation {
            log_end: (server.log > 0).then_some((1, server.log)),
            snapshot_bytes: server.snapshot,
            position: server.position,
        };
        history.note(seen, now);
        holds(&history, Duration::from_secs(server.disk), now)
    })
}

#[test]
fn a_leader_is_ended_only_if_nothing_reaches_its_disk() {
    let cases: [(&str, Case, Option<u64>); 12] = [
        ("the disk hangs", |s| IDLE.at(Leads).disk(s), Some(20)),
        (
            "reads hang too",
            |s| IDLE.at(Leads).disk(s).snapshot(None),
            Some(20),
        ),
        (
            "the log grows at first",
            |s| IDLE.at(Leads).disk(s).log(1 + s.min(9)),
            Some(29),
        ),
        ("an idle cluster", |_| IDLE.at(Leads), None),
        ("each write takes 1 s", |s| IDLE.at(Leads).disk(s % 2), None),
        (
            "each write takes 19 s",
            |s| IDLE.at(Leads).disk(s % 20),
            None,
        ),
        (
            "heavy writes",
            |s| IDLE.at(Leads).disk(s).log(1 + s / 15),
            None,
        ),
        (
            "a large snapshot",
            |s| IDLE.at(Leads).disk(s).snapshot(Some(s)),
            None,
        ),
        (
            "the log is unknown",
            |s| IDLE.at(Leads).disk(s).log(0),
            None,
        ),
        ("a follower", |s| IDLE.at(BEHIND).disk(s), None),
        (
            "a server that is cut off",
            |s| IDLE.at(NoLeader).disk(s),
            None,
        ),
        ("a silent agent", |s| IDLE.at(Unknown).disk(s), None),
    ];
    for (name, case, expected) in cases {
        let ends = |action| action == Action::EndLeader;
        assert_eq!(first(case, TIMEOUT, ends), expected, "{name}");
        assert_eq!(first(case, None, ends), None, "{name}, turned off");
    }
}

#[test]
fn an_agent_restarts_only_if_its_log_may_be_sealed() {
    /// The volume is full for the first ten seconds.
    fn was_full(second: u64) -> Second {
        IDLE.full(second < 10)
    }
    let cases: [(&str, Case, Option<u64>); 14] = [
        ("a follower", |s| was_full(s).at(BEHIND), Some(25)),
        ("no leader", |s| was_full(s).at(NoLeader), Some(25)),
        (
            "another server restarts first, and leads",
            |s| was_full(s).at(if s < 15 { NoLeader } else { BEHIND }),
            Some(25),
        ),
        (
            "the next write comes late",
            |s| was_full(s).at(if s < 100 { Level } else { BEHIND }),
            Some(115),
        ),
        (
            "the last entry is seen together with the space",
            |s| was_full(s).at(BEHIND).log(1 + s.min(10)),
            Some(26),
        ),
        ("the volume was never full", |_| IDLE.at(NoLeader), None),
        (
            "the volume stays full",
            |_| IDLE.full(true).at(BEHIND),
            None,
        ),
        ("an idle cluster", was_full, None),
        (
            "the log has grown, and later the leader is lost",
            |s| {
                was_full(s)
                    .log(1 + s.min(11))
                    .at(if s < 20 { Level } else { NoLeader })
            },
            None,
        ),
        (
            "an election",
            |s| {
                was_full(s).at(if (20..34).contains(&s) {
                    NoLeader
                } else {
                    Level
                })
            },
            None,
        ),
        (
            "the leader tries again after 10 s",
            |s| was_full(s).at(BEHIND).log(1 + u64::from(s > 20)),
            None,
        ),
        (
            "a snapshot arrives",
            |s| was_full(s).at(BEHIND).snapshot(Some(s)),
            None,
        ),
        ("the disk hangs", |s| was_full(s).at(BEHIND).disk(s), None),
        (
            "the leader falls silent",
            |s| was_full(s).at(if s < 12 { BEHIND } else { Unknown }),
            None,
        ),
    ];
    for (name, case, expected) in cases {
        let restarts = |action| action == Action::Restart;
        assert_eq!(first(case, TIMEOUT, restarts), expected, "{name}");
    }
}

#[test]
fn a_follower_is_withdrawn_only_if_it_stands_still_behind_the_leader() {
    let cases: [(&str, Case, Option<u64>); 9] = [
        ("the log stands still", |_| IDLE.at(BEHIND), Some(30)),
        (
            "the volume is full",
            |_| IDLE.at(BEHIND).full(true),
            Some(30),
        ),
        (
            "the first write after a long time",
            |s| IDLE.at(if s < 100 { Level } else { BEHIND }),
            Some(130),
        ),
        (
            "the leader answers only now and then",
            |s| IDLE.at(if s % 7 == 0 { BEHIND } else { Unknown }),
            Some(35),
        ),
        ("an idle cluster", |_| IDLE, None),
        (
            "it lags, and moves",
            |s| IDLE.at(BEHIND).log(1 + s / 25),
            None,
        ),
        (
            "a snapshot arrives",
            |s| IDLE.at(BEHIND).snapshot(Some(s / 10)),
            None,
        ),
        ("it is cut off", |_| IDLE.at(NoLeader), None),
        ("nothing is known", |_| IDLE.at(Unknown).log(0), None),
    ];
    for (name, case, expected) in cases {
        let withdraws = |action| matches!(action, Action::Withdraw { .. });
        assert_eq!(first(case, TIMEOUT, withdraws), expected, "{name}");
    }
}

#[test]
fn a_server_that_must_not_restart_yet_becomes_unready_meanwhile() {
    let begun = Instant::now();
    let earliest_restart = begun + STALLED_AFTER * 2;
    let mut history = History::new(begun, earliest_restart);
    history.note_space(true, begun);
    history.note_space(false, begun);
    let behind = Observation {
        log_end: Some((1, 1)),
        snapshot_bytes: Some(0),
        position: BEHIND,
    };
    history.note(behind, begun);
    let action = |now| history.decide(Duration::ZERO, TIMEOUT, now);
    assert!(matches!(
        action(begun + STALLED_AFTER),
        Action::Withdraw { .. }
    ));
    assert_eq!(action(earliest_restart), Action::Restart);
}

#[test]
fn a_follower_is_starved_only_if_its_new_agent_gets_nothing() {
    let sealed = Some(((1, 1), 0));
    let cases: [(&str, Case, Option<u64>); 9] = [
        ("nothing arrives", |_| IDLE.at(BEHIND), Some(15)),
        ("an idle cluster", |_| IDLE, None),
        ("it applies a long log", |_| IDLE.at(BEHIND).log(2), None),
        (
            "the leader tries again after 10 s",
            |s| IDLE.at(BEHIND).log(1 + u64::from(s > 10)),
            None,
        ),
        (
            "it receives a snapshot, and loads it",
            |s| IDLE.at(BEHIND).snapshot(Some(s.min(60))),
            None,
        ),
        (
            "the volume was full again",
            |s| IDLE.at(BEHIND).full(s == 5),
            None,
        ),
        ("it is cut off", |_| IDLE.at(NoLeader), None),
        ("its log is unknown", |_| IDLE.at(BEHIND).log(0), None),
        (
            "its snapshots are unknown",
            |_| IDLE.at(BEHIND).snapshot(None),
            None,
        ),
    ];
    for (name, case, expected) in cases {
        let starved = first_second(case, |history, _, now| {
            history.starved_at(sealed, now).is_some()
        });
        assert_eq!(starved, expected, "{name}");
        let never_full = first_second(case, |history, _, now| {
            history.starved_at(None, now).is_some()
        });
        assert_eq!(never_full, None, "{name}, without a full volume");
    }
}

#[test]
fn only_a_leader_that_can_start_again_gives_up_leadership() {
    let cases: [(&str, Case, Option<u64>); 5] = [
        ("a leader", |_| IDLE.at(Leads), Some(0)),
        ("a follower", |_| IDLE, None),
        ("its volume is full", |_| IDLE.at(Leads).full(true), None),
        ("its disk is slow", |_| IDLE.at(Leads).disk(2), None),
        ("its log is unknown", |_| IDLE.at(Leads).log(0), None),
    ];
    for (name, case, expected) in cases {
        let gives_up = first_second(case, |history, disk_waited, now| {
            history.term_to_give_up(disk_waited, now) == Some(1)
        });
        assert_eq!(gives_up, expected, "{name}");
    }
}
