//! Simulates shutdowns second by second, and checks the verdict and when it is reached.

mod scale_down;
mod waits;

use super::ShutdownStep::{
    CancelLeave, Finish, TakeLock, TransferLeadership, Wait, WaitForOthersToLeave,
};
use super::Verdict::{KeepVote, Leave};
use super::cause::ShutdownMode;
use super::observation::Siblings::{AllTerminating, FirstDown, FirstRunning, ThisIsFirst};
use super::observation::{LockResult, Observation, PendingLeave, Siblings};
use super::plan::ShutdownParams;
use super::progress::ShutdownProgress;
use super::stall::StallDetector;
use super::timing::{KILL_AFTER, deadline};
use super::*;
use crate::quorum::tests as views;
use crate::quorum::tests::{at, servers};
use crate::view::{ClusterView, LeaderStatus, ServerStatus};
use crate::volume::SnapshotFile;
use std::time::Duration;

const SAFE_RESTART: Verdict = KeepVote(KeepVoteReason::RestartIsSafe);
const UNSAFE_RESTART: Verdict = KeepVote(KeepVoteReason::QuorumUnconfirmed);
const LEAVE_FAILS: Verdict = KeepVote(KeepVoteReason::LeaveIsUnsafe);

/// Modifies the observation from a given second on.
type ObservationChange = fn(&mut Observation);

/// The observation of server 2 in a healthy cluster of three.
fn healthy() -> Observation {
    Observation {
        cluster: views::healthy(3, 2, 0),
        scaled_down: Some(servers(&[])),
        ..Observation::default()
    }
}

/// The server that holds the restart lock, and never releases it.
const STUCK_LOCK_HOLDER: &str = "consul-0";

fn held_by_other() -> LockResult {
    LockResult::HeldBy(STUCK_LOCK_HOLDER.to_owned())
}

/// A leave in a Pod with the default grace period, by a server that is expected to return.
fn leave_in_pod() -> ShutdownParams {
    ShutdownParams {
        grace_period: Duration::from_secs(30),
        is_in_pod: true,
        is_expected_back: true,
        mode: ShutdownMode::Leave,
        ..ShutdownParams::default()
    }
}

fn begin(params: ShutdownParams) -> ShutdownProgress {
    ShutdownProgress::new(params, StallDetector::default(), Duration::ZERO)
}

/// Simulates a shutdown with one observation per second, in which every lock request returns
/// `lock`. Returns the verdict and the second in which it was reached.
fn simulate(
    params: ShutdownParams,
    lock: LockResult,
    changes: &[(u64, ObservationChange)],
) -> (Verdict, u64) {
    simulate_with(params, lock, changes, |_, _, _| {})
}

/// Like [`simulate`], and calls `on_step` with each step that the rules choose.
fn simulate_with(
    params: ShutdownParams,
    lock: LockResult,
    changes: &[(u64, ObservationChange)],
    mut on_step: impl FnMut(&ShutdownProgress, ShutdownStep, Duration),
) -> (Verdict, u64) {
    let (mut progress, mut observed) = (begin(params), healthy());
    for second in 0..200 {
        let now = Duration::from_secs(second);
        for (_, change) in changes
            .iter()
            .filter(|(from_second, _)| *from_second == second)
        {
            change(&mut observed);
        }
        loop {
            let step = progress.advance(observed.clone(), now);
            on_step(&progress, step, now);
            match step {
                Wait(_) | WaitForOthersToLeave => break,
                CancelLeave(_) => {}
                TransferLeadership(_) => progress.record_transfer(false, now),
                TakeLock => {
                    let can_take_over = progress.overdue_holder() == Some(STUCK_LOCK_HOLDER);
                    progress.record_lock(
                        if can_take_over || progress.lock().is_taken() {
                            LockResult::Taken
                        } else {
                            lock.clone()
                        },
                        now,
                    );
                    if progress.lock().finished_at().is_none() {
                        break;
                    }
                }
                Finish(verdict) => return (verdict, second),
            }
        }
    }
    panic!("the shutdown never finishes");
}

/// A description, the changes by second, and the expected verdict and its second.
type VerdictCase<'a> = (&'a str, &'a [(u64, ObservationChange)], Verdict, u64);

#[track_caller]
fn assert_verdicts(params: &ShutdownParams, lock: LockResult, cases: &[VerdictCase]) {
    for (case, changes, verdict, second) in cases {
        let outcome = simulate(params.clone(), lock.clone(), changes);
        assert_eq!(outcome, (*verdict, *second), "{case}");
    }
}

const IS_LEADER: ObservationChange = |it| it.cluster.leader_status = LeaderStatus::Leader(at(2));
const ONE_IS_DOWN: ObservationChange = |it| it.cluster.others.retain(|server, _| *server != at(1));
const NO_LEADER: ObservationChange =
    |it| (it.cluster.leader_status, it.cluster.others) = (LeaderStatus::NoLeader, [].into());
/// convene cannot send requests to the local agent.
const UNOBSERVABLE: ObservationChange = |it| it.cluster = ClusterView::default();
/// Requests to the local agent time out.
const FROZEN: ObservationChange = |it| {
    it.cluster = ClusterView {
        leader_status: LeaderStatus::TimedOut,
        ..ClusterView::default()
    };
};
const LEADER_BLOCKED: ObservationChange = |it| it.cluster.is_leader_blocked = true;
const ONE_LAGS: ObservationChange =
    |it| it.cluster.others.get_mut(&at(1)).unwrap().last_log = Some((1, 8));
const RECOVERS: ObservationChange = |it| it.cluster = healthy().cluster;
const NON_VOTER_JOINS: ObservationChange = |it| it.cluster.non_voters = servers(&[9]);
const NON_VOTER_PROMOTED: ObservationChange = |it| it.cluster.non_voters.clear();
// Without permission to read the StatefulSet, convene watches the server with the first ordinal.
const IS_FIRST_ORDINAL: ObservationChange = |it| it.siblings = ThisIsFirst;
const FIRST_RUNNING: ObservationChange = |it| it.siblings = FirstRunning;
const FIRST_DOWN: ObservationChange = |it| it.siblings = FirstDown;
/// Another server is leaving the cluster.
const PENDING_LEAVE: ObservationChange = |it| it.pending_leave = PendingLeave::InProgress;
const NO_PENDING_LEAVE: ObservationChange = |it| it.pending_leave = PendingLeave::Absent;
const ONE_SCALED_DOWN: ObservationChange = |it| it.scaled_down = Some(servers(&[1]));
const NONE_SCALED_DOWN: ObservationChange = |it| it.scaled_down = Some(servers(&[]));
const SCALE_DOWN_UNKNOWN: ObservationChange = |it| it.scaled_down = None;
const FIVE_VOTERS: ObservationChange = |it| it.cluster = views::healthy(5, 2, 0);
const TWO_VOTERS: ObservationChange = |it| it.cluster.peers = Some(servers(&[0, 2]));

#[test]
fn leave_waits_until_the_remaining_voters_have_a_quorum() {
    let uninstalled: ObservationChange = |it| it.is_uninstalled = true;
    let only_voter: ObservationChange = |it| {
        it.cluster.peers = Some(servers(&[2, 9]));
        it.cluster.non_voters = servers(&[9]);
    };
    let recovers: ObservationChange = |it| *it = healthy();
    let all_stop: ObservationChange = |it| it.siblings = AllTerminating;
    let cases: &[(_, &[_], _, _)] = &[
        ("healthy", &[], Leave, 2),
        ("the leader holds the lock", &[(0, IS_LEADER)], Leave, 2),
        ("one returns", &[(0, ONE_IS_DOWN), (7, recovers)], Leave, 7),
        ("one stays down", &[(0, ONE_IS_DOWN)], LEAVE_FAILS, 15),
        ("one has lagged", &[(0, ONE_LAGS), (5, RECOVERS)], Leave, 7),
        ("no leader", &[(0, NO_LEADER)], LEAVE_FAILS, 10),
        ("frozen", &[(0, FROZEN)], LEAVE_FAILS, 10),
        (
            "uninstall",
            &[(0, ONE_IS_DOWN), (4, uninstalled)],
            LEAVE_FAILS,
            4,
        ),
        (
            "one is promoted soon",
            &[(0, NON_VOTER_JOINS), (9, NON_VOTER_PROMOTED)],
            Leave,
            9,
        ),
        ("one is never promoted", &[(0, NON_VOTER_JOINS)], Leave, 15),
        (
            "replacements are promoted late",
            &[(0, only_voter), (22, recovers)],
            Leave,
            22,
        ),
        (
            "replacements are never promoted",
            &[(0, only_voter)],
            LEAVE_FAILS,
            25,
        ),
        (
            "all stop",
            &[(1, all_stop)],
            KeepVote(KeepVoteReason::AllTerminating),
            2,
        ),
    ];
    assert_verdicts(&leave_in_pod(), LockResult::Taken, cases);
    let outcome = simulate(leave_in_pod(), held_by_other(), &[]);
    assert_eq!(outcome, (SAFE_RESTART, 15));
}

/// In a revert, the previous server runs plain Consul, which is Ready before it votes and never
/// releases the lock. Without a token, only this wait gives autopilot the time to promote it.
#[test]
fn leave_waits_half_the_grace_period_for_a_lock_that_is_never_released() {
    for (grace_period, expected_second) in [(60, 32), (120, 62)] {
        let params = ShutdownParams {
            grace_period: Duration::from_secs(grace_period),
            ..leave_in_pod()
        };
        let outcome = simulate(params, held_by_other(), &[]);
        assert_eq!(outcome, (Leave, expected_second));
    }
}

#[test]
fn first_ordinal_distinguishes_scale_down_from_full_shutdown() {
    let (restarts, stays) = (SAFE_RESTART, KeepVote(KeepVoteReason::FirstOrdinalDown));
    let (is_first, first_running) = ((0, IS_FIRST_ORDINAL), (0, FIRST_RUNNING));
    let cases: &[(_, &[_], _, _)] = &[
        ("the first ordinal", &[is_first], restarts, 2),
        (
            "the first ordinal leads",
            &[is_first, (0, IS_LEADER)],
            restarts,
            2,
        ),
        (
            "the first ordinal becomes the leader",
            &[is_first, (1, IS_LEADER)],
            KeepVote(KeepVoteReason::LeaderTerminating),
            2,
        ),
        (
            "the first ordinal becomes the leader, and three of five keep running",
            &[is_first, (0, FIVE_VOTERS), (1, IS_LEADER)],
            restarts,
            2,
        ),
        (
            "the first ordinal of two",
            &[is_first, (0, TWO_VOTERS)],
            Leave,
            2,
        ),
        (
            "the first ordinal, while another leaves",
            &[is_first, (0, PENDING_LEAVE), (6, NO_PENDING_LEAVE)],
            restarts,
            6,
        ),
        ("a scale-down", &[first_running], Leave, 5),
        (
            "one is never promoted",
            &[first_running, (0, NON_VOTER_JOINS)],
            Leave,
            15,
        ),
        (
            "one stays down",
            &[first_running, (0, ONE_IS_DOWN)],
            LEAVE_FAILS,
            15,
        ),
        ("all stop", &[first_running, (4, FIRST_DOWN)], stays, 4),
        (
            "the first ordinal has returned",
            &[(0, FIRST_DOWN), (1, FIRST_RUNNING)],
            stays,
            2,
        ),
        (
            "all stop just after a new server is promoted",
            &[
                first_running,
                (0, NON_VOTER_JOINS),
                (8, NON_VOTER_PROMOTED),
                (9, FIRST_DOWN),
            ],
            stays,
            9,
        ),
    ];
    assert_verdicts(&leave_in_pod(), LockResult::Skipped, cases);
}

#[test]
fn short_grace_period_still_fits_a_leave() {
    let short_grace = ShutdownParams {
        grace_period: Duration::from_secs(15),
        ..leave_in_pod()
    };
    assert_eq!(
        simulate(short_grace, LockResult::Skipped, &[(0, FIRST_RUNNING)]),
        (Leave, 5)
    );
    let shorter_grace = ShutdownParams {
        grace_period: Duration::from_secs(10),
        ..leave_in_pod()
    };
    let cases: &[(_, &[_], _, _)] = &[
        ("a scale-down", &[(0, FIRST_RUNNING)], Leave, 3),
        (
            "the first ordinal",
            &[(0, IS_FIRST_ORDINAL)],
            SAFE_RESTART,
            0,
        ),
        (
            "all stop",
            &[(0, FIRST_RUNNING), (3, FIRST_DOWN)],
            KeepVote(KeepVoteReason::FirstOrdinalDown),
            3,
        ),
        (
            "leadership moves",
            &[(0, NO_LEADER), (1, RECOVERS)],
            Leave,
            1,
        ),
    ];
    assert_verdicts(&shorter_grace, LockResult::Skipped, cases);
}

#[test]
fn forced_leave_ignores_terminating_siblings() {
    let must_leave = ShutdownParams {
        is_expected_back: false,
        ..leave_in_pod()
    };
    let all_stop: ObservationChange = |it| it.siblings = AllTerminating;
    for change in [IS_FIRST_ORDINAL, FIRST_DOWN, all_stop] {
        let outcome = simulate(must_leave.clone(), held_by_other(), &[(0, change)]);
        assert_eq!(outcome, (Leave, 15));
    }
}

#[test]
fn leader_without_the_lock_leaves_last() {
    let (leads, stays) = ((0, IS_LEADER), KeepVote(KeepVoteReason::LastServer));
    let only_peer: ObservationChange = |it| it.cluster.peers = Some(servers(&[2]));
    let others_exit: ObservationChange = |it| it.cluster.others.clear();
    let follows: ObservationChange = |it| it.cluster.leader_status = LeaderStatus::Leader(at(0));
    let cases: &[(_, &[_], _, _)] = &[
        (
            "a lower ordinal takes over",
            &[leads, (1, follows)],
            Leave,
            2,
        ),
        ("nobody leaves", &[leads, (0, NO_PENDING_LEAVE)], Leave, 5),
        ("gossip is inconclusive", &[leads], Leave, 11),
        (
            "all others leave",
            &[leads, (8, only_peer), (9, others_exit)],
            stays,
            9,
        ),
        (
            "the removed servers keep running",
            &[leads, (8, only_peer)],
            stays,
            11,
        ),
    ];
    assert_verdicts(&leave_in_pod(), LockResult::Skipped, cases);
    // A leaving server stops responding before its removal, which needs this leader.
    let short_grace = ShutdownParams {
        grace_period: Duration::from_secs(20),
        ..leave_in_pod()
    };
    let changes = [leads, (3, ONE_IS_DOWN), (6, only_peer), (7, others_exit)];
    assert_eq!(
        simulate(short_grace, LockResult::Skipped, &changes),
        (stays, 7)
    );
}

#[test]
fn outside_kubernetes_a_restart_waits_longer_only_for_a_promotion() {
    let on_a_host = ShutdownParams {
        is_in_pod: false,
        ..rollout()
    };
    let one_is_down = (0, ONE_IS_DOWN);
    #[rustfmt::skip]
    let cases: &[VerdictCase] = &[
        ("all may be stopping", &[one_is_down], UNSAFE_RESTART, 2),
        ("a promotion", &[one_is_down, (0, NON_VOTER_JOINS), (9, RECOVERS)], SAFE_RESTART, 9),
    ];
    assert_verdicts(&on_a_host, LockResult::Skipped, cases);
}

#[test]
fn leader_at_an_outdated_address_transfers_before_it_waits() {
    let mut observed = healthy();
    IS_LEADER(&mut observed);
    let mut progress = begin(ShutdownParams {
        address_changed: true,
        ..rollout()
    });
    let step = progress.advance(observed, Duration::ZERO);
    assert_eq!(step, TransferLeadership(NextLeader::FurthestFromRestart));
}

#[test]
fn transfer_is_tried_once_per_leadership() {
    let mut progress = begin(leave_in_pod());
    for (leader, expected) in [
        (2, TransferLeadership(NextLeader::LowerOrdinal)),
        (2, Wait(WaitReason::ServiceDrain)),
        (0, Wait(WaitReason::ServiceDrain)),
        (2, TransferLeadership(NextLeader::LowerOrdinal)),
    ] {
        let step = progress.advance(
            Observation {
                cluster: views::healthy(3, 2, leader),
                ..healthy()
            },
            Duration::ZERO,
        );
        assert_eq!(step, expected);
        if matches!(expected, TransferLeadership(_)) {
            progress.record_transfer(false, Duration::ZERO);
        }
    }
}

#[test]
fn replaced_server_leaves_only_if_external_voters_stay_healthy() {
    let replaced_server = ShutdownParams {
        is_expected_back: false,
        external_voters: servers(&[0, 1]),
        ..leave_in_pod()
    };
    let stays = KeepVote(KeepVoteReason::ExternalVotersTerminating);
    let cases: &[(_, &[_], _, _)] = &[
        ("the external voters stay healthy", &[], Leave, 4),
        ("one has left", &[(3, TWO_VOTERS)], stays, 3),
        ("one is down", &[(3, ONE_IS_DOWN)], stays, 12),
    ];
    assert_verdicts(&replaced_server, LockResult::Taken, cases);
    // The StatefulSet with the lowest address leaves first, so that the other one can observe that.
    let with_lowest_address = ShutdownParams {
        external_voters: servers(&[1, 3, 4]),
        ..replaced_server.clone()
    };
    let outcome = simulate(with_lowest_address, LockResult::Taken, &[(0, FIVE_VOTERS)]);
    assert_eq!(outcome, (Leave, 3));
    let short_grace = ShutdownParams {
        grace_period: Duration::from_secs(10),
        ..replaced_server
    };
    let cases: &[VerdictCase] = &[
        ("the external voters stay healthy", &[], Leave, 2),
        ("one is down", &[(1, ONE_IS_DOWN)], stays, 1),
    ];
    assert_verdicts(&short_grace, LockResult::Taken, cases);
}

#[test]
fn restart_waits_for_the_lock_and_a_majority() {
    let restart = ShutdownParams {
        mode: ShutdownMode::Restart,
        ..leave_in_pod()
    };
    let exited: ObservationChange = |it| it.cluster.leader_status = LeaderStatus::Refused;
    let addresses_changed: ObservationChange = |it| it.siblings = Siblings::AddressesChanged;
    let never_joined: ObservationChange = |it| it.cluster.peers = Some(servers(&[]));
    let cases: &[(_, &[_], _, _)] = &[
        ("healthy", &[], SAFE_RESTART, 0),
        (
            "it has never joined",
            &[(0, never_joined)],
            KeepVote(KeepVoteReason::NotInCluster),
            0,
        ),
        (
            "other addresses changed, but a majority works",
            &[(0, addresses_changed)],
            SAFE_RESTART,
            0,
        ),
        (
            "the agent has exited",
            &[(0, exited)],
            KeepVote(KeepVoteReason::NotInCluster),
            0,
        ),
        (
            "a scale-down",
            &[(0, ONE_SCALED_DOWN), (8, NONE_SCALED_DOWN)],
            SAFE_RESTART,
            8,
        ),
        (
            "a scale-down that hangs",
            &[(0, ONE_SCALED_DOWN)],
            SAFE_RESTART,
            15,
        ),
        (
            "scale-down status unknown",
            &[(0, SCALE_DOWN_UNKNOWN)],
            SAFE_RESTART,
            5,
        ),
        (
            "one returns",
            &[(0, ONE_IS_DOWN), (7, RECOVERS)],
            SAFE_RESTART,
            7,
        ),
        ("one stays down", &[(0, ONE_IS_DOWN)], UNSAFE_RESTART, 25),
        (
            "the leader's disk hangs",
            &[(0, LEADER_BLOCKED), (20, RECOVERS)],
            SAFE_RESTART,
            22,
        ),
        (
            "a follower's disk works for a moment",
            &[(0, ONE_LAGS), (5, RECOVERS), (6, ONE_LAGS), (10, RECOVERS)],
            SAFE_RESTART,
            12,
        ),
        (
            "the leader's disk works for a moment, and an election follows",
            &[
                (0, LEADER_BLOCKED),
                (5, RECOVERS),
                (6, NO_LEADER),
                (12, RECOVERS),
            ],
            SAFE_RESTART,
            14,
        ),
        (
            "one of five lags",
            &[(0, FIVE_VOTERS), (0, ONE_LAGS)],
            SAFE_RESTART,
            0,
        ),
        ("no leader", &[(0, NO_LEADER)], UNSAFE_RESTART, 10),
        (
            "agent cannot be queried",
            &[(0, UNOBSERVABLE)],
            UNSAFE_RESTART,
            10,
        ),
        ("frozen", &[(0, FROZEN)], UNSAFE_RESTART, 10),
        (
            "frozen for a moment, while one is down",
            &[(0, FROZEN), (9, RECOVERS), (9, ONE_IS_DOWN), (20, RECOVERS)],
            SAFE_RESTART,
            20,
        ),
        (
            "other addresses changed too",
            &[(0, ONE_IS_DOWN), (0, addresses_changed)],
            KeepVote(KeepVoteReason::AddressesChanged),
            2,
        ),
    ];
    assert_verdicts(&restart, LockResult::Taken, cases);
    let cases: &[(_, &[_], _, _)] = &[
        ("the lock is taken over", &[], SAFE_RESTART, 15),
        ("no leader", &[(0, NO_LEADER)], UNSAFE_RESTART, 10),
        ("frozen", &[(0, FROZEN)], UNSAFE_RESTART, 15),
        (
            "agent cannot be queried",
            &[(0, UNOBSERVABLE)],
            UNSAFE_RESTART,
            15,
        ),
    ];
    assert_verdicts(&restart, held_by_other(), cases);
    assert_eq!(
        simulate(restart, LockResult::Unknown, &[]),
        (SAFE_RESTART, 5)
    );
}

/// This server is the leader, and neither follower has its last entry.
const STALLED_LEADER: ObservationChange = |it| {
    it.cluster = views::healthy(3, 2, 2);
    it.cluster.last_log = Some((1, 12));
};
/// Server 0 is the leader, and neither follower has its last entry.
const STALLED_OTHER_LEADER: ObservationChange = |it| status_mut(it, 0).last_log = Some((1, 12));
/// Server 0 has resigned, but this server still reports it as the leader.
const RESIGNED: ObservationChange = |it| {
    it.cluster = healthy().cluster;
    for status in it.cluster.others.values_mut() {
        status.leader = None;
    }
};
const ELECTION: ObservationChange = |it| {
    RESIGNED(it);
    it.cluster.leader_status = LeaderStatus::NoLeader;
};
const HAS_SCRATCH_FILE: ObservationChange = |it| it.has_temp_snapshot = true;
const DEVICE_WRITES: ObservationChange = |it| *it.sectors_written.get_or_insert(0) += 1;
const RESTORING: ObservationChange = |it| it.snapshots = vec![snapshot(13, true)];
/// The leader has restored a snapshot, which the followers are still installing.
const RESTORED: ObservationChange = |it| {
    it.snapshots = vec![snapshot(13, false)];
    it.cluster.is_leader_blocked = false;
    it.cluster.last_log = Some((1, 14));
};

fn status_mut(observation: &mut Observation, server: u8) -> &mut ServerStatus {
    observation.cluster.others.get_mut(&at(server)).unwrap()
}

fn snapshot(index: u64, is_partial: bool) -> SnapshotFile {
    SnapshotFile {
        term: 1,
        index,
        bytes: 1,
        is_partial,
    }
}

/// A restart with the chart's grace period. Its wait for the other voters times out after 115 s.
fn rollout() -> ShutdownParams {
    ShutdownParams {
        mode: ShutdownMode::Restart,
        grace_period: Duration::from_secs(120),
        ..leave_in_pod()
    }
}

#[test]
fn restart_stops_waiting_when_the_cluster_cannot_commit() {
    let stalled = (0, STALLED_LEADER);
    let one_refuses_connections: ObservationChange = |it| it.down = servers(&[1]);
    let leader_appends: ObservationChange = |it| it.cluster.last_log = Some((1, 20));
    let follower_replicates: ObservationChange = |it| status_mut(it, 0).last_log = Some((1, 10));
    let old_snapshot: ObservationChange = |it| it.snapshots = vec![snapshot(9, false)];
    let repeated_resignations: Vec<_> = (0..120)
        .map(|second| (second, [RESIGNED, ELECTION][second as usize / 4 % 2]))
        .collect();
    let cases: &[VerdictCase] = &[
        ("leader", &[stalled], UNSAFE_RESTART, 10),
        (
            "only the leader's log grows",
            &[stalled, (5, leader_appends)],
            UNSAFE_RESTART,
            10,
        ),
        (
            "last commit at 5 s",
            &[stalled, (5, follower_replicates)],
            UNSAFE_RESTART,
            15,
        ),
        (
            "old snapshot",
            &[stalled, (0, old_snapshot)],
            UNSAFE_RESTART,
            10,
        ),
        (
            "scale-down pending",
            &[(0, ONE_SCALED_DOWN), stalled],
            UNSAFE_RESTART,
            10,
        ),
        (
            "one follower is stalled and one is down",
            &[stalled, (0, ONE_IS_DOWN), (0, one_refuses_connections)],
            UNSAFE_RESTART,
            10,
        ),
        (
            "some queries are lost",
            &[stalled, (4, ONE_IS_DOWN), (12, STALLED_LEADER)],
            UNSAFE_RESTART,
            12,
        ),
        ("follower", &[(0, STALLED_OTHER_LEADER)], UNSAFE_RESTART, 30),
        (
            "a new leader is blocked because it cannot commit",
            &[(0, STALLED_OTHER_LEADER), (0, LEADER_BLOCKED)],
            UNSAFE_RESTART,
            30,
        ),
        (
            "a backup left its scratch file on the leader",
            &[stalled, (0, HAS_SCRATCH_FILE)],
            UNSAFE_RESTART,
            10,
        ),
        (
            "a backup left its scratch file on a follower",
            &[
                (0, STALLED_OTHER_LEADER),
                (0, LEADER_BLOCKED),
                (0, HAS_SCRATCH_FILE),
            ],
            UNSAFE_RESTART,
            30,
        ),
        (
            "leaders keep resigning",
            &repeated_resignations,
            UNSAFE_RESTART,
            30,
        ),
    ];
    assert_verdicts(&rollout(), LockResult::Taken, cases);
    assert_verdicts(&rollout(), held_by_other(), cases);
    let blocked_leader = [(0, IS_LEADER), (0, LEADER_BLOCKED)];
    assert_eq!(
        simulate(rollout(), held_by_other(), &blocked_leader),
        (SAFE_RESTART, 10)
    );
    let rollout_with_leave = ShutdownParams {
        mode: ShutdownMode::Leave,
        ..rollout()
    };
    assert_eq!(
        simulate(rollout_with_leave, held_by_other(), &[stalled]),
        (LEAVE_FAILS, 10)
    );
}

#[test]
fn restart_keeps_waiting_without_evidence_of_a_stall() {
    let stalled = (0, STALLED_LEADER);
    let one_refuses_connections: ObservationChange = |it| it.down = servers(&[1]);
    let unknown_log: ObservationChange = |it| {
        it.cluster = views::healthy(3, 2, 2);
        it.cluster.others.remove(&at(0));
        status_mut(it, 1).last_log = None;
    };
    let unknown_own_log: ObservationChange =
        |it| (it.cluster.last_log, status_mut(it, 1).leader) = (None, None);
    let replicates_one_entry: ObservationChange = |it| {
        it.cluster.last_log = Some((1, 999));
        status_mut(it, 0).last_log.as_mut().unwrap().1 += 1;
    };
    let slow_replication: Vec<_> = [stalled]
        .into_iter()
        .chain((0..15).map(|round| (round * 8, replicates_one_entry)))
        .collect();
    let writes_snapshot: ObservationChange = |it| it.snapshots = vec![snapshot(9, true)];
    let cases: [(_, &[_]); 12] = [
        ("periodic snapshot", &[stalled, (0, writes_snapshot)]),
        (
            "snapshot upload",
            &[stalled, (0, LEADER_BLOCKED), (0, HAS_SCRATCH_FILE)],
        ),
        (
            "snapshot install from a blocked leader",
            &[
                (0, STALLED_OTHER_LEADER),
                (0, LEADER_BLOCKED),
                (0, RESTORING),
            ],
        ),
        (
            "idle follower",
            &[(0, ONE_IS_DOWN), (0, one_refuses_connections)],
        ),
        (
            "idle leader",
            &[
                (0, IS_LEADER),
                (0, ONE_IS_DOWN),
                (0, one_refuses_connections),
            ],
        ),
        ("this server completes the majority", &[(0, ONE_LAGS)]),
        ("slow replication", &slow_replication),
        ("one follower may be fine", &[stalled, (0, ONE_IS_DOWN)]),
        ("unknown logs", &[(0, unknown_log)]),
        (
            "unknown own log",
            &[(0, STALLED_OTHER_LEADER), (0, unknown_own_log)],
        ),
        ("the leader may be restoring", &[(0, LEADER_BLOCKED)]),
        (
            "snapshot install",
            &[(0, STALLED_OTHER_LEADER), (0, RESTORING)],
        ),
    ];
    for (case, changes) in cases {
        let outcome = simulate(rollout(), LockResult::Taken, changes);
        assert_eq!(outcome, (UNSAFE_RESTART, 115), "{case}");
    }
}

#[test]
fn slow_restore_is_awaited_in_a_rollout_and_in_a_scale_down() {
    let installed: ObservationChange = |it| {
        for status in it.cluster.others.values_mut() {
            status.last_log = Some((1, 14));
        }
    };
    let restore = [
        (0, NO_PENDING_LEAVE),
        (0, IS_LEADER),
        (0, LEADER_BLOCKED),
        (0, RESTORING),
        (20, DEVICE_WRITES),
        (40, RESTORED),
        (80, installed),
    ];
    for lock in [LockResult::Taken, held_by_other()] {
        assert_eq!(simulate(rollout(), lock, &restore), (SAFE_RESTART, 82));
    }
    assert_eq!(
        simulate(scale_down(), LockResult::Taken, &restore),
        (Leave, 82)
    );
    // A leader that leaves requests the lock only after its restore, so it waits for the holder.
    assert_eq!(
        simulate(scale_down(), held_by_other(), &restore),
        (Leave, 108)
    );
}

#[test]
fn leader_waits_for_its_restore_only_while_that_makes_progress() {
    let (leads, restoring) = ((0, IS_LEADER), (0, RESTORING));
    let grows: ObservationChange = |it| it.snapshots[0].bytes += 1;
    let completes: ObservationChange = |it| it.snapshots[0].is_partial = false;
    let fails: ObservationChange = |it| it.snapshots.clear();
    let ordinary: ObservationChange = |it| it.snapshots = vec![snapshot(9, true)];
    let earlier_term: ObservationChange = |it| it.snapshots[0].term = 0;
    let unknown_logs: ObservationChange = |it| {
        for status in it.cluster.others.values_mut() {
            status.last_log = None;
        }
    };
    let endless: Vec<_> = [leads, restoring]
        .into_iter()
        .chain((1..12).map(|round| (round * 10, grows)))
        .collect();
    let cases: &[(_, &[_], _)] = &[
        ("no progress", &[leads, restoring], 30),
        ("grows", &[leads, restoring, (20, grows)], 50),
        ("fsync", &[leads, restoring, (20, DEVICE_WRITES)], 50),
        (
            "other writes after the fsync",
            &[leads, restoring, (10, completes), (20, DEVICE_WRITES)],
            40,
        ),
        ("fails", &[leads, restoring, (4, fails)], 4),
        ("outlasts the grace period", &endless, 115),
        ("ordinary snapshot", &[leads, (0, ordinary)], 0),
        ("leftover", &[leads, restoring, (0, earlier_term)], 0),
        ("unknown logs", &[leads, restoring, (0, unknown_logs)], 0),
        ("follower", &[restoring], 0),
    ];
    for (case, changes, second) in cases {
        let outcome = simulate(rollout(), LockResult::Taken, changes);
        assert_eq!(outcome, (SAFE_RESTART, *second), "{case}");
    }
}

fn scale_down() -> ShutdownParams {
    ShutdownParams {
        mode: ShutdownMode::Leave,
        is_expected_back: false,
        is_permanent: true,
        ..rollout()
    }
}

#[test]
fn scaled_down_server_outwaits_a_stall_to_leave() {
    for stall in [STALLED_LEADER, STALLED_OTHER_LEADER] {
        let outcome = simulate(
            scale_down(),
            LockResult::Taken,
            &[(0, stall), (90, RECOVERS)],
        );
        assert_eq!(outcome, (Leave, 92));
    }
}

#[test]
fn throttled_lock_requests_are_retried_until_20_s_remain() {
    for (grace, lock, second) in [
        (120, LockResult::Throttled, 100),
        (30, LockResult::Throttled, 10),
        (20, LockResult::Throttled, 5),
        (120, LockResult::Unknown, 5),
    ] {
        let params = ShutdownParams {
            grace_period: Duration::from_secs(grace),
            ..rollout()
        };
        let outcome = simulate(params, lock.clone(), &[(0, NO_PENDING_LEAVE)]);
        assert_eq!(outcome, (SAFE_RESTART, second), "{grace} {lock:?}");
    }
}

/// Whether any random shutdown misses its deadline if it overestimates the grace period by
/// `surplus` seconds.
fn is_any_shutdown_late(surplus: u64) -> bool {
    let changes = [
        IS_LEADER,
        ONE_IS_DOWN,
        NO_LEADER,
        UNOBSERVABLE,
        FROZEN,
        LEADER_BLOCKED,
        RECOVERS,
        NON_VOTER_JOINS,
        IS_FIRST_ORDINAL,
        FIRST_RUNNING,
        FIRST_DOWN,
        PENDING_LEAVE,
        NO_PENDING_LEAVE,
        ONE_SCALED_DOWN,
        SCALE_DOWN_UNKNOWN,
        scale_down::BOTH_SCALED_DOWN,
        scale_down::IS_ALONE,
        FIVE_VOTERS,
        TWO_VOTERS,
        RESTORING,
    ];
    let mut random = fastrand::Rng::with_seed(1);
    (5..=120).flat_map(|grace| [grace; 16]).any(|grace| {
        let params = ShutdownParams {
            mode: random
                .choice([ShutdownMode::Restart, ShutdownMode::Leave])
                .unwrap(),
            grace_period: Duration::from_secs(grace + surplus),
            is_in_pod: random.u8(..4) > 0,
            is_expected_back: random.bool(),
            is_permanent: random.bool(),
            is_scaled_down: random.bool(),
            address_changed: random.bool(),
            external_voters: servers(if random.u8(..4) == 0 { &[0, 1] } else { &[] }),
        };
        let lock = random
            .choice([
                LockResult::Taken,
                LockResult::Skipped,
                LockResult::Unknown,
                LockResult::Throttled,
                held_by_other(),
            ])
            .unwrap();
        // Five random changes, each at a random second no later than its entry in this list.
        let schedule = [0, 0, 3, grace, grace]
            .map(|latest| (random.u64(..=latest), random.choice(changes).unwrap()));
        let (_, second) = simulate(params, lock, &schedule);
        let grace = Duration::from_secs(grace);
        assert!(deadline(grace) + KILL_AFTER < grace);
        Duration::from_secs(second) > deadline(grace)
    })
}

#[test]
fn shutdown_finishes_within_any_grace_period() {
    assert!(!is_any_shutdown_late(0));
    // Confirms that the simulation can detect a late shutdown.
    assert!(is_any_shutdown_late(2));
}

#[test]
fn restart_requests_the_lock_again_only_after_a_wait() {
    let waits = [(0, NO_PENDING_LEAVE), (0, ONE_IS_DOWN), (2, RECOVERS)];
    for (changes, expected) in [(&waits[..1], &[0][..]), (&waits, &[0, 2])] {
        let (mut requests, mut taken_at) = (Vec::new(), None);
        let on_step = |progress: &ShutdownProgress, step, now: Duration| {
            requests.extend((step == TakeLock).then_some(now.as_secs()));
            taken_at = progress.lock().finished_at();
        };
        let (verdict, _) = simulate_with(rollout(), LockResult::Taken, changes, on_step);
        assert_eq!((verdict, &requests[..]), (SAFE_RESTART, expected));
        // The metrics count the wait for the voters from here.
        assert_eq!(taken_at, Some(Duration::ZERO));
    }
}

#[test]
fn api_failures_do_not_delay_the_lock_takeover() {
    let mut progress = begin(leave_in_pod());
    for (second, lock) in [
        (0, held_by_other()),
        (7, LockResult::Unknown),
        (8, held_by_other()),
        (15, LockResult::Unknown),
    ] {
        let now = Duration::from_secs(second);
        progress.advance(healthy(), now);
        progress.record_lock(lock, now);
    }
    assert_eq!(progress.overdue_holder(), Some(STUCK_LOCK_HOLDER));
    let step = progress.advance(healthy(), Duration::from_secs(15));
    assert_eq!(step, CancelLeave(CancelReason::LockHeld));
}

#[test]
fn deadline_fails_a_leave_unless_it_was_cancelled() {
    let out_of_time = KeepVote(KeepVoteReason::OutOfTime);
    for (params, change, expected) in [
        (leave_in_pod(), RECOVERS, out_of_time),
        (leave_in_pod(), ONE_IS_DOWN, LEAVE_FAILS),
        (leave_in_pod(), IS_FIRST_ORDINAL, UNSAFE_RESTART),
        (rollout(), RECOVERS, UNSAFE_RESTART),
    ] {
        let (mut progress, mut observed) = (begin(params), healthy());
        change(&mut observed);
        progress.advance(observed, Duration::from_secs(3));
        assert_eq!(progress.verdict_at_deadline(), expected);
    }
}
