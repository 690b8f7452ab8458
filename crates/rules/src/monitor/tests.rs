//! Table tests for the disk and replication rules, and the fixtures for all rule tests.

mod auto_repair;
mod probes;
mod properties;
mod reads;
mod restarts;
mod slow_disks;

use super::ReplicationStatus::{Behind, CaughtUp, Leader, NoLeader, Unknown};
use super::check_error::VoterCheckError;
use super::*;
use crate::quorum::tests::{at, healthy, servers};
use crate::view::ClusterView;
use crate::volume::SnapshotFile;

const DISK_TIMEOUT: Option<Duration> = Some(Duration::from_secs(20));

/// The server's condition during one second of a scenario.
#[derive(Clone, Copy)]
struct Sample {
    replication: ReplicationStatus,
    /// The last log index. 0 means unknown.
    last_index: u64,
    /// The size of the running agent's snapshot in bytes. 0 means no snapshot, and `None` means
    /// unknown.
    snapshot: Option<u64>,
    /// The term and the index of the snapshot.
    snapshot_at: LogPosition,
    is_partial: bool,
    is_volume_full: bool,
    /// How many seconds convene's fsync has been pending.
    fsync_wait: u64,
}

/// A scenario, which maps each second (`s` in the tables below) to the server's condition.
type Timeline = fn(u64) -> Sample;

/// A healthy follower in a cluster without writes. The methods of [`Sample`] derive variations.
const IDLE: Sample = Sample {
    replication: CaughtUp,
    last_index: 1,
    snapshot: Some(0),
    snapshot_at: (1, 1),
    is_partial: false,
    is_volume_full: false,
    fsync_wait: 0,
};

impl Sample {
    fn status(self, replication: ReplicationStatus) -> Self {
        Self {
            replication,
            ..self
        }
    }

    fn last_index(self, last_index: u64) -> Self {
        Self { last_index, ..self }
    }

    fn snapshot(self, snapshot: Option<u64>) -> Self {
        Self { snapshot, ..self }
    }

    /// A snapshot from the leader, of which `bytes` have arrived.
    fn receiving(self, bytes: u64) -> Self {
        Self {
            snapshot_at: (2, 1000),
            is_partial: true,
            ..self.snapshot(Some(bytes))
        }
    }

    fn restoring_mb(self, megabytes: u64, snapshot_at: LogPosition) -> Self {
        Self {
            snapshot_at,
            ..self.snapshot(Some(megabytes * 1_000_000))
        }
    }

    /// The view of server 0 in a cluster of three, whose other two servers are caught up.
    fn view(self) -> ClusterView {
        let mut view = healthy(3, 0, u8::from(self.replication != Leader));
        view.last_log = (self.last_index > 0).then_some((1, self.last_index));
        for other in view.others.values_mut() {
            other.last_log = Some((1, self.last_index + u64::from(self.replication == Behind)));
        }
        match self.replication {
            NoLeader => view.leader_status = LeaderStatus::NoLeader,
            Unknown => view.leader_status = LeaderStatus::Unknown,
            _ => {}
        }
        view
    }

    fn volume_full(self, is_volume_full: bool) -> Self {
        Self {
            is_volume_full,
            ..self
        }
    }

    fn fsync_wait(self, fsync_wait: u64) -> Self {
        Self { fsync_wait, ..self }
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

fn disk_view(current_fsync_wait: u64, timeout: Option<Duration>) -> DiskView {
    DiskView {
        current_fsync_wait: seconds(current_fsync_wait),
        recent_fsync_wait: seconds(current_fsync_wait.min(10)),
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
        recent_fsync_wait: Duration::ZERO,
    }
}

/// Plays a scenario for 20 minutes, and returns the first second in which `condition` returns true.
/// `condition` may also modify the state. `disk_timeout` is the value of `--disk-timeout`.
fn first_second_when(
    timeline: Timeline,
    disk_timeout: Option<Duration>,
    condition: impl Fn(&mut MonitorState) -> bool,
) -> Option<u64> {
    let mut state = MonitorState::default();
    // Use coarser steps after 150 s, to keep the tests fast.
    (0..150).chain((150..1200).step_by(10)).find(|second| {
        let sample = timeline(*second);
        state.advance_to(seconds(*second));
        state
            .disk
            .record_view(disk_view(sample.fsync_wait, disk_timeout));
        state.record_space(sample.is_volume_full);
        if let Some(bytes) = sample.snapshot {
            let (term, index) = sample.snapshot_at;
            let snapshot = SnapshotFile {
                term,
                index,
                bytes,
                is_partial: sample.is_partial,
            };
            state.record_snapshots(Vec::from_iter((bytes > 0).then_some(snapshot)));
        }
        state.record_cluster(sample.view());
        state
            .disk
            .record_peers(vec![peer_disk(1, Some(0)), peer_disk(2, Some(0))]);
        state.finish_task(Task::Query(Query::Cluster));
        state.finish_task(Task::QueryPeerDisks);
        condition(&mut state)
    })
}

fn kills_leader(state: &mut MonitorState) -> bool {
    matches!(decide(state).restart, Some(RestartCause::DiskHung(_)))
}

fn restarts_for_sealed_log(state: &mut MonitorState) -> bool {
    decide(state).restart == Some(RestartCause::LogSealed)
}

fn reports_log_stalled(state: &mut MonitorState) -> bool {
    state
        .ready()
        .is_err_and(|failure| failure.reason == Reason::NotStoring)
}

fn transfers_leadership(state: &mut MonitorState) -> bool {
    decide(state).tasks.contains(&Task::ReplaceSlowLeader)
}

#[test]
fn server_that_has_been_ready_rejoins_despite_a_leader_only_if_it_is_pruned() {
    for (reason, was_ready, has_leader, rejoins) in [
        (Reason::NotAVoter, false, true, true),
        (Reason::NotAVoter, true, true, false),
        (Reason::ServerPruned, false, true, true),
        (Reason::ServerPruned, true, true, true),
        (Reason::ServerPruned, true, false, false),
    ] {
        let mut state = MonitorState::default();
        state.advance_to(OUTAGE_TOLERANCE);
        state.record_leader(has_leader.then(|| at(1)).into(), None);
        if was_ready {
            state.voter.mark_readiness_recorded();
        }
        state.record_voter_check(Err(VoterCheckError::Failed(Failure::new(reason, ""))));
        let actual = decide(&state).tasks.contains(&Task::AnnounceAddress);
        assert_eq!(actual, rejoins, "{reason} {was_ready} {has_leader}");
    }
}

#[test]
fn leader_is_killed_only_if_nothing_reaches_its_disk() {
    let cases: [(&str, Timeline, Option<u64>); 16] = [
        (
            "a restore",
            |s| IDLE.status(Leader).fsync_wait(s).restoring_mb(60, (1, 2)),
            Some(80),
        ),
        (
            "a huge restore",
            |s| IDLE.status(Leader).fsync_wait(s).restoring_mb(9000, (1, 2)),
            Some(920),
        ),
        (
            "a restore that is complete",
            |s| IDLE.status(Leader).fsync_wait(s).restoring_mb(60, (1, 1)),
            Some(20),
        ),
        (
            "a leftover snapshot from another term",
            |s| IDLE.status(Leader).fsync_wait(s).restoring_mb(60, (0, 2)),
            Some(20),
        ),
        (
            "the disk hangs",
            |s| IDLE.status(Leader).fsync_wait(s),
            Some(20),
        ),
        (
            "reads hang too",
            |s| IDLE.status(Leader).fsync_wait(s).snapshot(None),
            Some(20),
        ),
        (
            "the log grows at first",
            |s| IDLE.status(Leader).fsync_wait(s).last_index(1 + s.min(9)),
            Some(29),
        ),
        ("an idle cluster", |_| IDLE.status(Leader), None),
        (
            "each write takes 1 s",
            |s| IDLE.status(Leader).fsync_wait(s % 2),
            None,
        ),
        (
            "each write takes 19 s",
            |s| IDLE.status(Leader).fsync_wait(s % 20),
            None,
        ),
        (
            "heavy writes",
            |s| IDLE.status(Leader).fsync_wait(s).last_index(1 + s / 15),
            None,
        ),
        (
            "a large snapshot",
            |s| IDLE.status(Leader).fsync_wait(s).snapshot(Some(s)),
            None,
        ),
        (
            "the log is unknown",
            |s| IDLE.status(Leader).fsync_wait(s).last_index(0),
            None,
        ),
        ("a follower", |s| IDLE.status(Behind).fsync_wait(s), None),
        (
            "a server that is partitioned",
            |s| IDLE.status(NoLeader).fsync_wait(s),
            None,
        ),
        (
            "an unresponsive agent",
            |s| IDLE.status(Unknown).fsync_wait(s),
            None,
        ),
    ];
    for (name, timeline, expected) in cases {
        assert_eq!(
            first_second_when(timeline, DISK_TIMEOUT, kills_leader),
            expected,
            "{name}"
        );
        assert_eq!(
            first_second_when(timeline, None, kills_leader),
            None,
            "{name}, with --disk-timeout=0"
        );
    }
}

#[test]
fn agent_restarts_only_if_its_log_may_be_sealed() {
    /// The volume is full for the first ten seconds.
    fn was_full(second: u64) -> Sample {
        IDLE.volume_full(second < 10)
    }
    #[rustfmt::skip]
    let cases: [(&str, Timeline, Option<u64>); 16] = [
        ("a follower", |s| was_full(s).status(Behind), Some(25)),
        ("no leader", |s| was_full(s).status(NoLeader), Some(25)),
        ("another server restarts first and becomes the leader", |s| was_full(s).status(if s < 15 { NoLeader } else { Behind }), Some(25)),
        ("the next write comes late", |s| was_full(s).status(if s < 100 { CaughtUp } else { Behind }), Some(115)),
        ("the last entry and the freed space are observed at the same time", |s| was_full(s).status(Behind).last_index(1 + s.min(10)), Some(26)),
        ("the volume fills up again", |s| IDLE.volume_full(s < 10 || s == 20).status(if s == 20 { Unknown } else { Behind }), Some(36)),
        ("the status is unknown at first", |s| was_full(s).status(if s < 50 { Unknown } else { Behind }), Some(65)),
        ("the volume was never full", |_| IDLE.status(NoLeader), None),
        ("the volume stays full", |_| IDLE.volume_full(true).status(Behind), None),
        ("an idle cluster", was_full, None),
        ("the log has grown, and later the leader is lost", |s| was_full(s).last_index(1 + s.min(11)).status(if s < 20 { CaughtUp } else { NoLeader }), None),
        ("an election", |s| was_full(s).status(if (20..34).contains(&s) { NoLeader } else { CaughtUp }), None),
        ("the leader retries after 10 s", |s| was_full(s).status(Behind).last_index(1 + u64::from(s > 20)), None),
        ("a snapshot arrives", |s| was_full(s).status(Behind).receiving(s), None),
        ("the disk hangs", |s| was_full(s).status(Behind).fsync_wait(s), None),
        ("the leader becomes unresponsive", |s| was_full(s).status(if s < 12 { Behind } else { Unknown }), None),
    ];
    for (name, timeline, expected) in cases {
        assert_eq!(
            first_second_when(timeline, DISK_TIMEOUT, restarts_for_sealed_log),
            expected,
            "{name}"
        );
    }
}

#[test]
fn follower_becomes_unready_only_if_its_log_is_stalled() {
    let cases: [(&str, Timeline, Option<u64>); 10] = [
        ("the log is stalled", |_| IDLE.status(Behind), Some(30)),
        (
            "the volume is full",
            |_| IDLE.status(Behind).volume_full(true),
            Some(30),
        ),
        (
            "the first write after a long time",
            |s| IDLE.status(if s < 100 { CaughtUp } else { Behind }),
            Some(130),
        ),
        (
            "the leader responds intermittently",
            |s| IDLE.status(if s % 7 == 0 { Behind } else { Unknown }),
            Some(35),
        ),
        ("an idle cluster", |_| IDLE, None),
        (
            "it lags, but makes progress",
            |s| IDLE.status(Behind).last_index(1 + s / 25),
            None,
        ),
        (
            "a snapshot arrives",
            |s| IDLE.status(Behind).receiving(s / 10),
            None,
        ),
        (
            "it saves the same state again and again",
            |s| IDLE.status(Behind).snapshot(Some(s / 10)),
            Some(30),
        ),
        ("it is partitioned", |_| IDLE.status(NoLeader), None),
        (
            "nothing is known",
            |_| IDLE.status(Unknown).last_index(0),
            None,
        ),
    ];
    for (name, timeline, expected) in cases {
        assert_eq!(
            first_second_when(timeline, DISK_TIMEOUT, reports_log_stalled),
            expected,
            "{name}"
        );
    }
}

#[test]
fn server_in_restart_backoff_still_becomes_unready() {
    let sealed_log: Timeline = |s| IDLE.volume_full(s == 0).status(Behind);
    assert_eq!(
        first_second_when(sealed_log, DISK_TIMEOUT, reports_log_stalled),
        Some(30)
    );
    let restarted_at = first_second_when(sealed_log, DISK_TIMEOUT, |state| {
        state.restart.set_backoff(seconds(60));
        restarts_for_sealed_log(state)
    });
    assert_eq!(restarted_at, Some(60));
}

#[test]
fn follower_is_starved_only_if_it_receives_nothing_after_its_restart() {
    let cases: [(&str, Timeline, Option<u64>); 9] = [
        ("nothing arrives", |_| IDLE.status(Behind), Some(15)),
        ("an idle cluster", |_| IDLE, None),
        (
            "it applies a long log",
            |_| IDLE.status(Behind).last_index(2),
            None,
        ),
        (
            "the leader retries after 10 s",
            |s| IDLE.status(Behind).last_index(1 + u64::from(s > 10)),
            None,
        ),
        (
            "it receives a snapshot, and loads it",
            |s| IDLE.status(Behind).snapshot(Some(s.min(60))),
            None,
        ),
        (
            "the volume was full again",
            |s| IDLE.status(Behind).volume_full(s == 5),
            None,
        ),
        ("it is partitioned", |_| IDLE.status(NoLeader), None),
        (
            "its log is unknown",
            |_| IDLE.status(Behind).last_index(0),
            None,
        ),
        (
            "its snapshots are unknown",
            |_| IDLE.status(Behind).snapshot(None),
            None,
        ),
    ];
    for (name, timeline, expected) in cases {
        let starved_since = first_second_when(timeline, DISK_TIMEOUT, |state| {
            state.replication.set_stall_before_restart(Some((1, 1)));
            starved_at(state).is_some()
        });
        assert_eq!(starved_since, expected, "{name}");
        let without_previous_stall =
            first_second_when(timeline, DISK_TIMEOUT, |state| starved_at(state).is_some());
        assert_eq!(
            without_previous_stall, None,
            "{name}, without a full volume"
        );
    }
}

#[test]
fn stuck_leader_steps_down_only_if_it_would_survive_a_restart() {
    let cases: [(&str, Timeline, Option<u64>); 5] = [
        ("a leader", |_| IDLE.status(Leader), Some(0)),
        ("a follower", |_| IDLE, None),
        (
            "its volume is full",
            |_| IDLE.status(Leader).volume_full(true),
            None,
        ),
        (
            "its disk is slow",
            |_| IDLE.status(Leader).fsync_wait(2),
            None,
        ),
        (
            "its log is unknown",
            |_| IDLE.status(Leader).last_index(0),
            None,
        ),
    ];
    for (name, timeline, expected) in cases {
        let steps_down_at = first_second_when(timeline, DISK_TIMEOUT, |state| {
            report_starvation(state, peer_disk(1, Some(0)), Some(1)).is_some()
        });
        assert_eq!(steps_down_at, expected, "{name}");
    }
}

/// Makes server 1 lag behind, and records `peer_disk` as a response that reports starvation in
/// `term`, or no starvation if `term` is `None`. Returns the follower that the leader then
/// considers starved.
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
    // The server under test is server 0, the leader in term 5. Server 1 is behind. Each case gives
    // the server that responds, the leader that it reports, and the term of its starvation.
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
    // Each `/disk` response is a pair: the peer's server number, and the number of the leader that
    // it reports. The server under test is server 0.
    for (case, voters, peer_disks, expected) in [
        ("two of three", 3, &[(1, Some(0)), (2, Some(0))][..], true),
        ("a new leader", 3, &[(1, Some(1)), (2, Some(1))], true),
        ("all disks hang", 3, &[], false),
        ("two disks hang", 3, &[(1, Some(0))], false),
        ("one server", 1, &[(0, Some(0))], false),
        ("two servers", 2, &[(1, Some(0))], false),
        ("no voter is known", 0, &[(1, Some(0))], false),
        (
            "one peer responds twice",
            3,
            &[(1, Some(0)), (1, Some(0))],
            false,
        ),
        (
            "one peer is not a voter",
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
        let killed_at = first_second_when(
            |s| IDLE.status(Leader).fsync_wait(s),
            DISK_TIMEOUT,
            |state| {
                *state.replication.view_mut() = healthy(voters, 0, 0);
                state.disk.record_peers(
                    peer_disks
                        .iter()
                        .map(|&(number, leader)| peer_disk(number, leader))
                        .collect(),
                );
                kills_leader(state)
            },
        );
        assert_eq!(killed_at.is_some(), expected, "{case}");
    }
}

#[test]
fn stale_responses_never_cause_a_kill() {
    for refreshed_task in [Task::QueryPeerDisks, Task::Query(Query::Cluster)] {
        let killed_at = first_second_when(
            |s| IDLE.status(Leader).fsync_wait(s),
            DISK_TIMEOUT,
            |state| {
                // Let both responses go stale, and then refresh only one of them.
                state.advance_to(state.now() + MAX_RESPONSE_AGE * 2);
                state.finish_task(refreshed_task);
                kills_leader(state)
            },
        );
        assert_eq!(killed_at, None);
    }
}

#[test]
fn slow_leader_transfers_leadership_only_to_fast_disks() {
    let slow_leader: Timeline = |_| IDLE.status(Leader).fsync_wait(6);
    let cases: [(&str, Timeline, Option<u64>); 7] = [
        ("a slow disk", slow_leader, Some(10)),
        (
            "fsync is pending only half of the time",
            |_| IDLE.status(Leader).fsync_wait(5),
            None,
        ),
        ("a follower", |_| IDLE.fsync_wait(6), None),
        (
            "a snapshot",
            |s| IDLE.status(Leader).fsync_wait(6).snapshot(Some(s.min(50))),
            Some(61),
        ),
        (
            "a restore",
            |_| IDLE.status(Leader).fsync_wait(6).restoring_mb(1, (1, 2)),
            None,
        ),
        (
            "unknown snapshots",
            |_| IDLE.status(Leader).fsync_wait(6).snapshot(None),
            None,
        ),
        (
            "an unknown log",
            |_| IDLE.status(Leader).fsync_wait(6).last_index(0),
            None,
        ),
    ];
    for (name, timeline, expected) in cases {
        assert_eq!(
            first_second_when(timeline, DISK_TIMEOUT, transfers_leadership),
            expected,
            "{name}"
        );
        assert_eq!(
            first_second_when(timeline, None, transfers_leadership),
            None,
            "{name}, with --disk-timeout=0"
        );
    }
}

#[test]
fn peer_with_a_slow_disk_permits_a_kill_but_not_a_transfer() {
    let killed_at = first_second_when(
        |s| IDLE.status(Leader).fsync_wait(s),
        DISK_TIMEOUT,
        |state| {
            state.disk.record_peers(vec![
                peer_disk(1, Some(0)),
                PeerDiskStatus {
                    recent_fsync_wait: DiskView::WINDOW,
                    ..peer_disk(2, Some(0))
                },
            ]);
            assert!(!transfers_leadership(state));
            kills_leader(state)
        },
    );
    assert_eq!(killed_at, Some(20));
}

#[test]
fn stalled_majority_reports_not_replicated_unless_the_disk_is_hung() {
    for (current_fsync_wait, expected) in [(0, Reason::NotReplicated), (30, Reason::DiskHangs)] {
        let (mut state, mut view) = (MonitorState::default(), IDLE.status(Behind).view());
        view.others.get_mut(&at(2)).unwrap().last_log = view.last_log;
        for second in [0, 30] {
            state.advance_to(seconds(second));
            state
                .disk
                .record_view(disk_view(current_fsync_wait, DISK_TIMEOUT));
            state.record_snapshots(Vec::new());
            state.record_cluster(view.clone());
        }
        let reasons: Vec<_> = warnings(&state)
            .iter()
            .map(|warning| warning.reason)
            .collect();
        assert_eq!(reasons, [expected]);
    }
}

#[test]
fn log_stalled_failure_includes_the_disk_error() {
    let error = "Input/output error (os error 5)".to_owned();
    let disk = DiskView {
        error: Some(error.clone()),
        ..DiskView::default()
    };
    assert!(log_stalled_failure(&disk).message.contains(&error));
}

#[test]
fn starvation_is_tied_to_the_leaders_term_at_the_restart() {
    let follower_behind_leader_in_term = |term| {
        let (mut state, mut view) = (MonitorState::default(), IDLE.status(Behind).view());
        view.others.get_mut(&at(1)).unwrap().last_log = Some((term, 2));
        state.record_snapshots(Vec::new());
        state.record_cluster(view.clone());
        state.advance_to(SEALED_AFTER);
        state.record_cluster(view);
        state
    };
    for (term, expected) in [(36, Some((36, 1))), (37, None)] {
        let mut state = follower_behind_leader_in_term(term);
        state
            .replication
            .set_stall_before_restart(follower_behind_leader_in_term(36).replication.stall_point());
        assert_eq!(starved_at(&state), expected);
    }
}

#[test]
fn denied_token_is_a_warning_only_after_the_time_to_create_it() {
    let mut state = MonitorState::default();
    for (second, is_denied, is_reported) in [
        // The first install.
        (0, true, false),
        (60, true, false),
        (90, false, false),
        // The token is deleted, and later replaced.
        (120, true, false),
        (210, true, true),
        (240, false, false),
    ] {
        state.advance_to(seconds(second));
        state.record_token_check(is_denied.then(|| Failure::new(Reason::TokenUnknown, "")));
        let reasons: Vec<_> = warnings(&state)
            .iter()
            .map(|warning| warning.reason)
            .collect();
        assert_eq!(
            reasons.contains(&Reason::TokenUnknown),
            is_reported,
            "{second}"
        );
    }
}
