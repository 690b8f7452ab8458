//! Table tests for the disk and replication rules, and the fixtures for all rule tests.

mod auto_repair;
mod probes;
mod properties;
mod slow_disks;

use super::ReplicationStatus::{Behind, CaughtUp, Leader, NoLeader, Unknown};
use super::*;
use crate::lifecycle::observe::check_error::VoterCheckError;
use crate::lifecycle::quorum::tests::{at, healthy, servers};
use crate::lifecycle::view::ClusterView;
use crate::volume::SnapshotFile;

const TIMEOUT: Option<Duration> = Some(Duration::from_secs(20));

/// The server's condition during one second of a scenario.
#[derive(Clone, Copy)]
struct Sample {
    replication: ReplicationStatus,
    /// The last log index. 0 means unknown.
    log: u64,
    /// The size of the running agent's snapshot. 0 means no snapshot, and `None` means unknown.
    snapshot: Option<u64>,
    /// The term and the index of that snapshot.
    snapshot_at: LogPosition,
    is_full: bool,
    /// How many seconds convene's fsync has been pending.
    disk: u64,
}

/// A scenario, which maps each second (`s` in the tables below) to the server's condition.
type Timeline = fn(u64) -> Sample;

/// A healthy follower in a cluster without writes. The methods of [`Sample`] derive variations.
const IDLE: Sample = Sample {
    replication: CaughtUp,
    log: 1,
    snapshot: Some(0),
    snapshot_at: (1, 1),
    is_full: false,
    disk: 0,
};

impl Sample {
    fn at(self, replication: ReplicationStatus) -> Self {
        Self {
            replication,
            ..self
        }
    }

    fn log(self, log: u64) -> Self {
        Self { log, ..self }
    }

    fn snapshot(self, snapshot: Option<u64>) -> Self {
        Self { snapshot, ..self }
    }

    fn restores(self, megabytes: u64, snapshot_at: LogPosition) -> Self {
        Self {
            snapshot_at,
            ..self.snapshot(Some(megabytes * 1_000_000))
        }
    }

    /// The view of server 0 in a cluster of three, whose other two servers are caught up.
    fn view(self) -> ClusterView {
        let mut view = healthy(3, 0, u8::from(self.replication != Leader));
        view.last_log = (self.log > 0).then_some((1, self.log));
        for other in view.others.values_mut() {
            other.last_log = Some((1, self.log + u64::from(self.replication == Behind)));
        }
        match self.replication {
            NoLeader => view.leader_status = LeaderStatus::NoLeader,
            Unknown => view.leader_status = LeaderStatus::Unknown,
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

fn client() -> MonitorState {
    MonitorState::for_client(Duration::ZERO)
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

/// The `/disk` response of server `number`, which has a fast disk and a second, unrelated address.
fn peer_disk(number: u8, leader: Option<u8>) -> PeerDiskStatus {
    PeerDiskStatus {
        addresses: servers(&[100 + number, number]),
        leader: leader.map(at),
        starved_at: None,
        busy: Some(Duration::ZERO),
    }
}

/// Plays a scenario for 20 minutes, and returns the first second in which `holds` returns true.
/// `holds` may modify the state before it evaluates its condition.
fn first_second(
    case: Timeline,
    timeout: Option<Duration>,
    holds: impl Fn(&mut MonitorState) -> bool,
) -> Option<u64> {
    let mut state = MonitorState::default();
    // Use coarser steps after 150 s, to keep the tests fast.
    (0..150).chain((150..1200).step_by(10)).find(|second| {
        let server = case(*second);
        state.advance_to(seconds(*second));
        state.disk.record_view(disk(server.disk, timeout));
        state.record_space(server.is_full);
        if let Some(bytes) = server.snapshot {
            let (term, index) = server.snapshot_at;
            let snapshot = SnapshotFile {
                term,
                index,
                bytes,
                is_partial: false,
            };
            state.record_snapshots(Vec::from_iter((bytes > 0).then_some(snapshot)));
        }
        state.record_cluster(server.view());
        state
            .disk
            .record_peers(vec![peer_disk(1, Some(0)), peer_disk(2, Some(0))]);
        state.finish_task(Task::Query(Query::Cluster));
        state.finish_task(Task::QueryPeerDisks);
        holds(&mut state)
    })
}

fn kills(state: &mut MonitorState) -> bool {
    matches!(decide(state).restart, Some(RestartCause::DiskHung(_)))
}

fn restarts_for_sealed_log(state: &mut MonitorState) -> bool {
    decide(state).restart == Some(RestartCause::LogSealed)
}

fn reports_not_storing(state: &mut MonitorState) -> bool {
    state
        .ready()
        .is_err_and(|failure| failure.reason == Reason::NotStoring)
}

fn transfers(state: &mut MonitorState) -> bool {
    decide(state).tasks.contains(&Task::ReplaceSlowLeader)
}

#[test]
fn leader_is_killed_only_if_nothing_reaches_its_disk() {
    let cases: [(&str, Timeline, Option<u64>); 16] = [
        (
            "a restore",
            |s| IDLE.at(Leader).disk(s).restores(60, (1, 2)),
            Some(80),
        ),
        (
            "a huge restore",
            |s| IDLE.at(Leader).disk(s).restores(9000, (1, 2)),
            Some(920),
        ),
        (
            "a restore that is complete",
            |s| IDLE.at(Leader).disk(s).restores(60, (1, 1)),
            Some(20),
        ),
        (
            "a leftover of another term",
            |s| IDLE.at(Leader).disk(s).restores(60, (0, 2)),
            Some(20),
        ),
        ("the disk hangs", |s| IDLE.at(Leader).disk(s), Some(20)),
        (
            "reads hang too",
            |s| IDLE.at(Leader).disk(s).snapshot(None),
            Some(20),
        ),
        (
            "the log grows at first",
            |s| IDLE.at(Leader).disk(s).log(1 + s.min(9)),
            Some(29),
        ),
        ("an idle cluster", |_| IDLE.at(Leader), None),
        (
            "each write takes 1 s",
            |s| IDLE.at(Leader).disk(s % 2),
            None,
        ),
        (
            "each write takes 19 s",
            |s| IDLE.at(Leader).disk(s % 20),
            None,
        ),
        (
            "heavy writes",
            |s| IDLE.at(Leader).disk(s).log(1 + s / 15),
            None,
        ),
        (
            "a large snapshot",
            |s| IDLE.at(Leader).disk(s).snapshot(Some(s)),
            None,
        ),
        (
            "the log is unknown",
            |s| IDLE.at(Leader).disk(s).log(0),
            None,
        ),
        ("a follower", |s| IDLE.at(Behind).disk(s), None),
        (
            "a server that is partitioned",
            |s| IDLE.at(NoLeader).disk(s),
            None,
        ),
        ("an unresponsive agent", |s| IDLE.at(Unknown).disk(s), None),
    ];
    for (name, case, expected) in cases {
        assert_eq!(first_second(case, TIMEOUT, kills), expected, "{name}");
        assert_eq!(first_second(case, None, kills), None, "{name}, turned off");
    }
}

#[test]
fn agent_restarts_only_if_its_log_may_be_sealed() {
    /// The volume is full for the first ten seconds.
    fn was_full(second: u64) -> Sample {
        IDLE.full(second < 10)
    }
    let cases: [(&str, Timeline, Option<u64>); 14] = [
        ("a follower", |s| was_full(s).at(Behind), Some(25)),
        ("no leader", |s| was_full(s).at(NoLeader), Some(25)),
        (
            "another server restarts first, and leads",
            |s| was_full(s).at(if s < 15 { NoLeader } else { Behind }),
            Some(25),
        ),
        (
            "the next write comes late",
            |s| was_full(s).at(if s < 100 { CaughtUp } else { Behind }),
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
                    .at(if s < 20 { CaughtUp } else { NoLeader })
            },
            None,
        ),
        (
            "an election",
            |s| {
                was_full(s).at(if (20..34).contains(&s) {
                    NoLeader
                } else {
                    CaughtUp
                })
            },
            None,
        ),
        (
            "the leader retries after 10 s",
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
            "the leader becomes unresponsive",
            |s| was_full(s).at(if s < 12 { Behind } else { Unknown }),
            None,
        ),
    ];
    for (name, case, expected) in cases {
        assert_eq!(
            first_second(case, TIMEOUT, restarts_for_sealed_log),
            expected,
            "{name}"
        );
    }
}

#[test]
fn follower_becomes_unready_only_if_its_log_is_stalled() {
    let cases: [(&str, Timeline, Option<u64>); 9] = [
        ("the log is stalled", |_| IDLE.at(Behind), Some(30)),
        (
            "the volume is full",
            |_| IDLE.at(Behind).full(true),
            Some(30),
        ),
        (
            "the first write after a long time",
            |s| IDLE.at(if s < 100 { CaughtUp } else { Behind }),
            Some(130),
        ),
        (
            "the leader responds intermittently",
            |s| IDLE.at(if s % 7 == 0 { Behind } else { Unknown }),
            Some(35),
        ),
        ("an idle cluster", |_| IDLE, None),
        (
            "it lags, but makes progress",
            |s| IDLE.at(Behind).log(1 + s / 25),
            None,
        ),
        (
            "a snapshot arrives",
            |s| IDLE.at(Behind).snapshot(Some(s / 10)),
            None,
        ),
        ("it is partitioned", |_| IDLE.at(NoLeader), None),
        ("nothing is known", |_| IDLE.at(Unknown).log(0), None),
    ];
    for (name, case, expected) in cases {
        assert_eq!(
            first_second(case, TIMEOUT, reports_not_storing),
            expected,
            "{name}"
        );
    }
}

#[test]
fn server_in_restart_backoff_still_becomes_unready() {
    let sealed: Timeline = |s| IDLE.full(s == 0).at(Behind);
    assert_eq!(first_second(sealed, TIMEOUT, reports_not_storing), Some(30));
    let restart = first_second(sealed, TIMEOUT, |state| {
        state.restart.set_backoff(seconds(60));
        restarts_for_sealed_log(state)
    });
    assert_eq!(restart, Some(60));
}

#[test]
fn follower_is_starved_only_if_it_receives_nothing_after_its_restart() {
    let cases: [(&str, Timeline, Option<u64>); 9] = [
        ("nothing arrives", |_| IDLE.at(Behind), Some(15)),
        ("an idle cluster", |_| IDLE, None),
        ("it applies a long log", |_| IDLE.at(Behind).log(2), None),
        (
            "the leader retries after 10 s",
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
        ("it is partitioned", |_| IDLE.at(NoLeader), None),
        ("its log is unknown", |_| IDLE.at(Behind).log(0), None),
        (
            "its snapshots are unknown",
            |_| IDLE.at(Behind).snapshot(None),
            None,
        ),
    ];
    for (name, case, expected) in cases {
        let starved = first_second(case, TIMEOUT, |state| {
            state.replication.set_previous_stall(Some((1, 1)));
            starved_at(state).is_some()
        });
        assert_eq!(starved, expected, "{name}");
        let never_full = first_second(case, TIMEOUT, |state| starved_at(state).is_some());
        assert_eq!(never_full, None, "{name}, without a full volume");
    }
}

#[test]
fn stuck_leader_steps_down_only_if_it_would_survive_a_restart() {
    let cases: [(&str, Timeline, Option<u64>); 5] = [
        ("a leader", |_| IDLE.at(Leader), Some(0)),
        ("a follower", |_| IDLE, None),
        ("its volume is full", |_| IDLE.at(Leader).full(true), None),
        ("its disk is slow", |_| IDLE.at(Leader).disk(2), None),
        ("its log is unknown", |_| IDLE.at(Leader).log(0), None),
    ];
    for (name, case, expected) in cases {
        let gives_up = first_second(case, TIMEOUT, |state| {
            report_starvation(state, peer_disk(1, Some(0)), Some(1)).is_some()
        });
        assert_eq!(gives_up, expected, "{name}");
    }
}

/// Puts server 1 behind, and has `peer_disk` report starvation in `term`. Returns the follower that
/// the leader then considers starved.
fn report_starvation(
    state: &mut MonitorState,
    peer_disk: PeerDiskStatus,
    term: Option<u64>,
) -> Option<SocketAddr> {
    state
        .replication
        .view_mut()
        .others
        .get_mut(&at(1))
        .unwrap()
        .last_log = Some((1, 0));
    state.disk.record_peers(vec![PeerDiskStatus {
        starved_at: term.map(|term| (term, 0)),
        ..peer_disk
    }]);
    starved_follower(state)
}

#[test]
fn starvation_report_applies_only_to_the_current_leader_and_term() {
    // This is server 0, the leader in term 5. Server 1 is behind.
    for (case, number, leader, term, expected) in [
        ("it is starved", 1, Some(0), Some(5), Some(at(1))),
        ("it only lags", 1, Some(0), None, None),
        ("an election has not helped", 1, Some(0), Some(4), None),
        ("another cluster", 1, Some(9), Some(5), None),
        ("it is partitioned", 1, None, Some(5), None),
        (
            "it has caught up, or is not a voter",
            2,
            Some(0),
            Some(5),
            None,
        ),
    ] {
        let mut state = MonitorState::default();
        *state.replication.view_mut() = ClusterView {
            last_log: Some((5, 9)),
            ..healthy(3, 0, 0)
        };
        state
            .replication
            .view_mut()
            .others
            .get_mut(&at(2))
            .unwrap()
            .last_log = Some((5, 9));
        state.finish_task(Task::QueryPeerDisks);
        assert_eq!(
            report_starvation(&mut state, peer_disk(number, leader), term),
            expected,
            "{case}"
        );
    }
}

#[test]
fn kill_requires_a_majority_of_voters_with_working_disks() {
    // Each peer is given as its own number and that of its leader. This is server 0.
    for (case, voters, peer_disks, expected) in [
        ("two of three", 3, &[(1, Some(0)), (2, Some(0))][..], true),
        ("a new leader", 3, &[(1, Some(1)), (2, Some(1))], true),
        ("all disks hang", 3, &[], false),
        ("two disks hang", 3, &[(1, Some(0))], false),
        ("one server", 1, &[(0, Some(0))], false),
        ("two servers", 2, &[(1, Some(0))], false),
        ("no voter is known", 0, &[(1, Some(0))], false),
        (
            "one responds twice",
            3,
            &[(1, Some(0)), (1, Some(0))],
            false,
        ),
        (
            "one is not a voter",
            3,
            &[(1, Some(0)), (3, Some(0))],
            false,
        ),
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
        let killed = first_second(
            |s| IDLE.at(Leader).disk(s),
            TIMEOUT,
            |state| {
                *state.replication.view_mut() = healthy(voters, 0, 0);
                state
                    .disk
                    .record_peers(peer_disks.iter().map(|it| peer_disk(it.0, it.1)).collect());
                kills(state)
            },
        );
        assert_eq!(killed.is_some(), expected, "{case}");
    }
}

#[test]
fn stale_responses_never_cause_a_kill() {
    for renewed in [Task::QueryPeerDisks, Task::Query(Query::Cluster)] {
        let killed = first_second(
            |s| IDLE.at(Leader).disk(s),
            TIMEOUT,
            |state| {
                state.advance_to(state.now() + MAX_RESPONSE_AGE * 2);
                state.finish_task(renewed);
                kills(state)
            },
        );
        assert_eq!(killed, None);
    }
}

#[test]
fn slow_leader_transfers_leadership_only_to_fast_disks() {
    let slow: Timeline = |_| IDLE.at(Leader).disk(6);
    let cases: [(&str, Timeline, Option<u64>); 7] = [
        ("a slow disk", slow, Some(10)),
        ("half of the time", |_| IDLE.at(Leader).disk(5), None),
        ("a follower", |_| IDLE.disk(6), None),
        (
            "a snapshot",
            |s| IDLE.at(Leader).disk(6).snapshot(Some(s.min(50))),
            Some(61),
        ),
        (
            "a restore",
            |_| IDLE.at(Leader).disk(6).restores(1, (1, 2)),
            None,
        ),
        (
            "unknown snapshots",
            |_| IDLE.at(Leader).disk(6).snapshot(None),
            None,
        ),
        ("an unknown log", |_| IDLE.at(Leader).disk(6).log(0), None),
    ];
    for (name, case, expected) in cases {
        assert_eq!(first_second(case, TIMEOUT, transfers), expected, "{name}");
        assert_eq!(
            first_second(case, None, transfers),
            None,
            "{name}, turned off"
        );
    }
}

#[test]
fn peer_of_an_earlier_version_permits_a_kill_but_not_a_transfer() {
    let response = r#"{"addresses":["10.0.0.2:8300"],"leader":"10.0.0.0:8300","starved_at":null}"#;
    let killed = first_second(
        |s| IDLE.at(Leader).disk(s),
        TIMEOUT,
        |state| {
            state.disk.record_peers(vec![
                peer_disk(1, Some(0)),
                serde_json::from_str(response).unwrap(),
            ]);
            assert!(!transfers(state));
            kills(state)
        },
    );
    assert_eq!(killed, Some(20));
}

#[test]
fn stalled_majority_reports_not_replicated_unless_the_disk_is_hung() {
    for (waited, expected) in [(0, Reason::NotReplicated), (30, Reason::DiskHangs)] {
        let (mut state, mut view) = (MonitorState::default(), IDLE.at(Behind).view());
        view.others.get_mut(&at(2)).unwrap().last_log = view.last_log;
        for second in [0, 30] {
            state.advance_to(seconds(second));
            state.disk.record_view(disk(waited, TIMEOUT));
            state.record_snapshots(Vec::new());
            state.record_cluster(view.clone());
        }
        let reasons: Vec<_> = warnings(&state).iter().map(|it| it.reason).collect();
        assert_eq!(reasons, [expected]);
    }
}

#[test]
fn not_storing_includes_the_disk_error() {
    let error = std::io::Error::from(nix::errno::Errno::EIO).to_string();
    let disk = DiskView {
        error: Some(error.clone()),
        ..DiskView::default()
    };
    assert!(not_storing(&disk).message.contains(&error));
}

#[test]
fn starvation_is_tied_to_the_leaders_term_at_the_restart() {
    let behind_leader_of = |term| {
        let (mut state, mut view) = (MonitorState::default(), IDLE.at(Behind).view());
        view.others.get_mut(&at(1)).unwrap().last_log = Some((term, 2));
        state.record_snapshots(Vec::new());
        state.record_cluster(view.clone());
        state.advance_to(SEALED_AFTER);
        state.record_cluster(view);
        state
    };
    for (term, expected) in [(36, Some((36, 1))), (37, None)] {
        let mut state = behind_leader_of(term);
        state
            .replication
            .set_previous_stall(behind_leader_of(36).replication.stall_point());
        assert_eq!(starved_at(&state), expected);
    }
}
