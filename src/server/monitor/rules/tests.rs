//! Tables of cases for the rules about disks.

mod auto_repair;
mod probes;
mod properties;
mod slow_disks;

use super::Position::{Behind, Leads, Level, NoLeader, Unknown};
use super::*;
use crate::server::observe::vote::NotProved;
use crate::server::quorum::tests::{at, healthy, servers};
use crate::server::view::ClusterView;
use crate::volume::Snapshot;

const TIMEOUT: Option<Duration> = Some(Duration::from_secs(20));

/// The server in one second of a case.
#[derive(Clone, Copy)]
struct Second {
    position: Position,
    /// The index of the last entry. 0 means unknown.
    log: u64,
    /// The size of this agent's snapshot. 0 means none.
    snapshot: Option<u64>,
    /// The term and the index of that snapshot.
    snapshot_at: LogEnd,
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
    snapshot_at: (1, 1),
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

    fn restores(self, megabytes: u64, snapshot_at: LogEnd) -> Self {
        Self {
            snapshot_at,
            ..self.snapshot(Some(megabytes * 1_000_000))
        }
    }

    /// What server 0 of three sees. The other two keep up.
    fn view(self) -> ClusterView {
        let mut view = healthy(3, 0, u8::from(self.position != Leads));
        view.log_end = (self.log > 0).then_some((1, self.log));
        for other in view.others.values_mut() {
            other.log_end = Some((1, self.log + u64::from(self.position == Behind)));
        }
        match self.position {
            NoLeader => view.answer = Answer::NoLeader,
            Unknown => view.answer = Answer::Unknown,
            _ => {}
        }
        view
    }

    fn full(self, is_full: bool) -> Self {
        Self { is_full, ..self }
    }

    fn disk(self, disk: u64) -> Self {
        Self { disk, ..self }
    }
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn failure() -> Failure {
    Failure::new(Reason::AgentUnavailable, "")
}

fn disk(waited: u64, timeout: Option<Duration>) -> DiskView {
    DiskView {
        waited: seconds(waited),
        busy: seconds(waited.min(10)),
        error: None,
        timeout,
        device_idle: None,
    }
}

fn witness(number: u8, leader: Option<u8>) -> Witness {
    Witness {
        addresses: servers(&[100 + number, number]),
        leader: leader.map(at),
        starved_at: None,
        busy: Some(Duration::ZERO),
    }
}

/// Returns the first second of 20 minutes in which a condition `holds`. The condition may first
/// change what is known.
fn first(
    case: Case,
    timeout: Option<Duration>,
    holds: impl Fn(&mut History) -> bool,
) -> Option<u64> {
    let mut history = History::default();
    (0..150).chain((150..1200).step_by(10)).find(|second| {
        let server = case(*second);
        (history.now, history.disk) = (seconds(*second), disk(server.disk, timeout));
        history.note_space(server.is_full);
        if let Some(bytes) = server.snapshot {
            let (term, index) = server.snapshot_at;
            let snapshot = Snapshot {
                term,
                index,
                bytes,
                is_partial: false,
            };
            history.note_snapshots(Vec::from_iter((bytes > 0).then_some(snapshot)));
        }
        history.note_cluster(server.view());
        history.witnesses = vec![witness(1, Some(0)), witness(2, Some(0))];
        history.end(Task::Ask(Question::Cluster));
        history.end(Task::AskDisks);
        holds(&mut history)
    })
}

fn ends(history: &mut History) -> bool {
    matches!(decide(history).restart, Some(RestartCause::DiskHangs(_)))
}

fn restarts(history: &mut History) -> bool {
    decide(history).restart == Some(RestartCause::VolumeHasSpace)
}

fn withdraws(history: &mut History) -> bool {
    ready(history).is_err_and(|failure| failure.reason == Reason::NotStoring)
}

fn transfers(history: &mut History) -> bool {
    decide(history).tasks.contains(&Task::TransferFromSlowDisk)
}

#[test]
fn a_leader_is_ended_only_if_nothing_reaches_its_disk() {
    let cases: [(&str, Case, Option<u64>); 16] = [
        (
            "a restore",
            |s| IDLE.at(Leads).disk(s).restores(60, (1, 2)),
            Some(80),
        ),
        (
            "a huge restore",
            |s| IDLE.at(Leads).disk(s).restores(9000, (1, 2)),
            Some(920),
        ),
        (
            "a restore that is complete",
            |s| IDLE.at(Leads).disk(s).restores(60, (1, 1)),
            Some(20),
        ),
        (
            "a leftover of another term",
            |s| IDLE.at(Leads).disk(s).restores(60, (0, 2)),
            Some(20),
        ),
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
        ("a follower", |s| IDLE.at(Behind).disk(s), None),
        (
            "a server that is cut off",
            |s| IDLE.at(NoLeader).disk(s),
            None,
        ),
        ("a silent agent", |s| IDLE.at(Unknown).disk(s), None),
    ];
    for (name, case, expected) in cases {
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
        ("a follower", |s| was_full(s).at(Behind), Some(25)),
        ("no leader", |s| was_full(s).at(NoLeader), Some(25)),
        (
            "another server restarts first, and leads",
            |s| was_full(s).at(if s < 15 { NoLeader } else { Behind }),
            Some(25),
        ),
        (
            "the next write comes late",
            |s| was_full(s).at(if s < 100 { Level } else { Behind }),
            Some(115),
        ),
        (
            "the last entry is seen together with the space",
            |s| was_full(s).at(Behind).log(1 + s.min(10)),
            Some(26),
        ),
        ("the volume was never full", |_| IDLE.at(NoLeader), None),
        (
            "the volume stays full",
            |_| IDLE.full(true).at(Behind),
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
            |s| was_full(s).at(Behind).log(1 + u64::from(s > 20)),
            None,
        ),
        (
            "a snapshot arrives",
            |s| was_full(s).at(Behind).snapshot(Some(s)),
            None,
        ),
        ("the disk hangs", |s| was_full(s).at(Behind).disk(s), None),
        (
            "the leader falls silent",
            |s| was_full(s).at(if s < 12 { Behind } else { Unknown }),
            None,
        ),
    ];
    for (name, case, expected) in cases {
        assert_eq!(first(case, TIMEOUT, restarts), expected, "{name}");
    }
}

#[test]
fn a_follower_is_withdrawn_only_if_it_stands_still_behind_the_leader() {
    let cases: [(&str, Case, Option<u64>); 9] = [
        ("the log stands still", |_| IDLE.at(Behind), Some(30)),
        (
            "the volume is full",
            |_| IDLE.at(Behind).full(true),
            Some(30),
        ),
        (
            "the first write after a long time",
            |s| IDLE.at(if s < 100 { Level } else { Behind }),
            Some(130),
        ),
        (
            "the leader answers only now and then",
            |s| IDLE.at(if s % 7 == 0 { Behind } else { Unknown }),
            Some(35),
        ),
        ("an idle cluster", |_| IDLE, None),
        (
            "it lags, and moves",
            |s| IDLE.at(Behind).log(1 + s / 25),
            None,
        ),
        (
            "a snapshot arrives",
            |s| IDLE.at(Behind).snapshot(Some(s / 10)),
            None,
        ),
        ("it is cut off", |_| IDLE.at(NoLeader), None),
        ("nothing is known", |_| IDLE.at(Unknown).log(0), None),
    ];
    for (name, case, expected) in cases {
        assert_eq!(first(case, TIMEOUT, withdraws), expected, "{name}");
    }
}

#[test]
fn a_server_that_must_not_restart_yet_becomes_unready_meanwhile() {
    let sealed: Case = |s| IDLE.full(s == 0).at(Behind);
    assert_eq!(first(sealed, TIMEOUT, withdraws), Some(30));
    let restart = first(sealed, TIMEOUT, |history| {
        history.earliest_restart = seconds(60);
        restarts(history)
    });
    assert_eq!(restart, Some(60));
}

#[test]
fn a_follower_is_starved_only_if_its_new_agent_gets_nothing() {
    let cases: [(&str, Case, Option<u64>); 9] = [
        ("nothing arrives", |_| IDLE.at(Behind), Some(15)),
        ("an idle cluster", |_| IDLE, None),
        ("it applies a long log", |_| IDLE.at(Behind).log(2), None),
        (
            "the leader tries again after 10 s",
            |s| IDLE.at(Behind).log(1 + u64::from(s > 10)),
            None,
        ),
        (
            "it receives a snapshot, and loads it",
            |s| IDLE.at(Behind).snapshot(Some(s.min(60))),
            None,
        ),
        (
            "the volume was full again",
            |s| IDLE.at(Behind).full(s == 5),
            None,
        ),
        ("it is cut off", |_| IDLE.at(NoLeader), None),
        ("its log is unknown", |_| IDLE.at(Behind).log(0), None),
        (
            "its snapshots are unknown",
            |_| IDLE.at(Behind).snapshot(None),
            None,
        ),
    ];
    for (name, case, expected) in cases {
        let starved = first(case, TIMEOUT, |history| {
            history.sealed_at = Some((1, 1));
            starved_at(history).is_some()
        });
        assert_eq!(starved, expected, "{name}");
        let never_full = first(case, TIMEOUT, |history| starved_at(history).is_some());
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
        let gives_up = first(case, TIMEOUT, |history| {
            hears_of(history, witness(1, Some(0)), Some(1)).is_some()
        });
        assert_eq!(gives_up, expected, "{name}");
    }
}

/// Server 1 is behind. Returns whom the leader starves, if `witness` has stopped in this term.
fn hears_of(history: &mut History, witness: Witness, term: Option<u64>) -> Option<SocketAddr> {
    history.cluster.others.get_mut(&at(1)).unwrap().log_end = Some((1, 0));
    history.witnesses = vec![Witness {
        starved_at: term.map(|term| (term, 0)),
        ..witness
    }];
    starved_follower(history)
}

#[test]
fn only_the_leader_that_starves_a_voter_hears_of_it() {
    // This server has the number 0, and leads in term 5. Server 1 is behind.
    for (case, number, leader, term, expected) in [
        ("it is starved", 1, Some(0), Some(5), Some(at(1))),
        ("it only lags", 1, Some(0), None, None),
        ("an election has not helped", 1, Some(0), Some(4), None),
        ("another cluster", 1, Some(9), Some(5), None),
        ("it is cut off", 1, None, Some(5), None),
        (
            "it has caught up, or has no vote",
            2,
            Some(0),
            Some(5),
            None,
        ),
    ] {
        let mut history = History::default();
        history.cluster = ClusterView {
            log_end: Some((5, 9)),
            ..healthy(3, 0, 0)
        };
        history.cluster.others.get_mut(&at(2)).unwrap().log_end = Some((5, 9));
        history.end(Task::AskDisks);
        assert_eq!(
            hears_of(&mut history, witness(number, leader), term),
            expected,
            "{case}"
        );
    }
}

#[test]
fn only_a_majority_of_this_leaders_voters_counts() {
    // Each witness has its number, and that of its leader. This server has the number 0.
    for (case, voters, witnesses, expected) in [
        ("two of three", 3, &[(1, Some(0)), (2, Some(0))][..], true),
        ("a new leader", 3, &[(1, Some(1)), (2, Some(1))], true),
        ("all disks hang", 3, &[], false),
        ("two disks hang", 3, &[(1, Some(0))], false),
        ("one server", 1, &[(0, Some(0))], false),
        ("two servers", 2, &[(1, Some(0))], false),
        ("no voter is known", 0, &[(1, Some(0))], false),
        ("one answers twice", 3, &[(1, Some(0)), (1, Some(0))], false),
        ("one has no vote", 3, &[(1, Some(0)), (3, Some(0))], false),
        ("an agent is down", 3, &[(1, Some(0)), (2, None)], false),
        ("another cluster", 3, &[(1, Some(0)), (2, Some(9))], false),
        ("two of five", 5, &[(1, Some(0)), (2, Some(0))], false),
        (
            "three of five",
            5,
            &[(1, Some(0)), (2, Some(0)), (4, Some(0))],
            true,
        ),
    ] {
        let killed = first(
            |s| IDLE.at(Leads).disk(s),
            TIMEOUT,
            |history| {
                history.cluster = healthy(voters, 0, 0);
                history.witnesses = witnesses.iter().map(|it| witness(it.0, it.1)).collect();
                ends(history)
            },
        );
        assert_eq!(killed.is_some(), expected, "{case}");
    }
}

#[test]
fn an_old_answer_causes_no_kill() {
    for renewed in [Task::AskDisks, Task::Ask(Question::Cluster)] {
        let killed = first(
            |s| IDLE.at(Leads).disk(s),
            TIMEOUT,
            |history| {
                history.now += FRESH * 2;
                history.end(renewed);
                ends(history)
            },
        );
        assert_eq!(killed, None);
    }
}

#[test]
fn only_a_slow_leader_beside_fast_disks_transfers_leadership() {
    let slow: Case = |_| IDLE.at(Leads).disk(6);
    let cases: [(&str, Case, Option<u64>); 7] = [
        ("a slow disk", slow, Some(10)),
        ("half of the time", |_| IDLE.at(Leads).disk(5), None),
        ("a follower", |_| IDLE.disk(6), None),
        (
            "a snapshot",
            |s| IDLE.at(Leads).disk(6).snapshot(Some(s.min(50))),
            Some(61),
        ),
        (
            "a restore",
            |_| IDLE.at(Leads).disk(6).restores(1, (1, 2)),
            None,
        ),
        (
            "unknown snapshots",
            |_| IDLE.at(Leads).disk(6).snapshot(None),
            None,
        ),
        ("an unknown log", |_| IDLE.at(Leads).disk(6).log(0), None),
    ];
    for (name, case, expected) in cases {
        assert_eq!(first(case, TIMEOUT, transfers), expected, "{name}");
        assert_eq!(first(case, None, transfers), None, "{name}, turned off");
    }
}

#[test]
fn a_server_of_an_earlier_version_counts_for_a_kill_but_is_not_fast() {
    let answer = r#"{"addresses":["10.0.0.2:8300"],"leader":"10.0.0.0:8300","starved_at":null}"#;
    let killed = first(
        |s| IDLE.at(Leads).disk(s),
        TIMEOUT,
        |history| {
            history.witnesses = vec![witness(1, Some(0)), serde_json::from_str(answer).unwrap()];
            assert!(!transfers(history));
            ends(history)
        },
    );
    assert_eq!(killed, Some(20));
}

#[test]
fn followers_that_all_get_nothing_warn_unless_their_disks_explain_it() {
    for (waited, expected) in [(0, Reason::NotReplicated), (30, Reason::DiskHangs)] {
        let (mut history, mut view) = (History::default(), IDLE.at(Behind).view());
        view.others.get_mut(&at(2)).unwrap().log_end = view.log_end;
        for second in [0, 30] {
            (history.now, history.disk) = (seconds(second), disk(waited, TIMEOUT));
            history.note_snapshots(Vec::new());
            history.note_cluster(view.clone());
        }
        let reasons: Vec<_> = warnings(&history).iter().map(|it| it.reason).collect();
        assert_eq!(reasons, [expected]);
    }
}

#[test]
fn a_server_that_stores_nothing_passes_its_disks_error_on() {
    let error = std::io::Error::from(nix::errno::Errno::EIO).to_string();
    let disk = DiskView {
        error: Some(error.clone()),
        ..DiskView::default()
    };
    assert!(not_storing(&disk).message.contains(&error));
}

#[test]
fn a_leader_that_was_elected_while_the_volume_was_full_can_starve_too_but_not_its_successor() {
    let behind_leader_of = |term| {
        let (mut history, mut view) = (History::default(), IDLE.at(Behind).view());
        view.others.get_mut(&at(1)).unwrap().log_end = Some((term, 2));
        history.note_snapshots(Vec::new());
        history.note_cluster(view.clone());
        history.now = SEALED_AFTER;
        history.note_cluster(view);
        history
    };
    for (term, expected) in [(36, Some((36, 1))), (37, None)] {
        let mut history = behind_leader_of(term);
        history.sealed_at = behind_leader_of(36).seal();
        assert_eq!(starved_at(&history), expected);
    }
}
