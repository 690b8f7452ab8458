//! Tests the reasons of the waits, and their notices.

use super::WaitReason::*;
use super::*;
use crate::stop::wait::{WaitNotice, WaitNotices};

fn restart() -> ShutdownParams {
    ShutdownParams {
        mode: ShutdownMode::Restart,
        grace_period: Duration::from_secs(40),
        ..leave_in_pod()
    }
}

/// Returns the reasons of the waits in order, and the notices with their seconds.
fn waits(
    params: ShutdownParams,
    lock: LockResult,
    changes: &[ObservationChange],
) -> (Vec<WaitReason>, Vec<(u64, WaitNotice)>) {
    let changes: Vec<_> = [NO_PENDING_LEAVE]
        .iter()
        .chain(changes)
        .map(|change| (0, *change))
        .collect();
    let (mut reasons, mut notices, mut schedule) = (Vec::new(), Vec::new(), WaitNotices::default());
    simulate_with(params, lock, &changes, |progress, step, now| {
        if let Wait(reason) = step {
            reasons.push(reason);
        }
        notices.extend(
            schedule
                .update(progress, step, now)
                .map(|it| (now.as_secs(), it)),
        );
    });
    reasons.dedup();
    (reasons, notices)
}

#[test]
fn each_wait_has_its_reason() {
    let replaced = ShutdownParams {
        external_voters: servers(&[0, 1]),
        ..leave_in_pod()
    };
    let restores: ObservationChange = |it| {
        it.snapshots = vec![SnapshotFile {
            term: 1,
            index: 99,
            bytes: 1,
            is_partial: true,
        }];
    };
    let cases: [(_, &[_], &[_]); 11] = [
        (restart(), &[], &[]),
        (restart(), &[ONE_IS_DOWN], &[Quorum]),
        (restart(), &[ONE_SCALED_DOWN], &[OtherLeave]),
        (restart(), &[IS_LEADER, restores], &[Restore]),
        (leave_in_pod(), &[FROZEN], &[RaftPeers]),
        (leave_in_pod(), &[ONE_IS_DOWN], &[ServiceDrain, Quorum]),
        (
            leave_in_pod(),
            &[NON_VOTER_JOINS],
            &[ServiceDrain, Promotion],
        ),
        (leave_in_pod(), &[FIRST_RUNNING], &[FirstOrdinal]),
        (
            leave_in_pod(),
            &[FIRST_RUNNING, ONE_IS_DOWN],
            &[FirstOrdinal, Quorum],
        ),
        (
            leave_in_pod(),
            &[IS_FIRST_ORDINAL, PENDING_LEAVE],
            &[OtherLeave],
        ),
        (replaced, &[], &[ServiceDrain, ExternalVoters]),
    ];
    for (number, (params, changes, expected)) in cases.into_iter().enumerate() {
        let (reasons, _) = waits(params, LockResult::Taken, changes);
        assert_eq!(reasons, expected, "case {number}");
    }
}

#[test]
fn long_wait_is_reported_after_5_s_and_then_every_10_s() {
    let notice = |(second, reason)| {
        let notice = WaitNotice {
            reason,
            missing: servers(&[1]),
            remaining: Duration::from_secs(35 - second),
            is_needed_for_quorum: true,
        };
        (second, notice)
    };
    for (lock, expected) in [
        (LockResult::Taken, [(5, Quorum), (15, Quorum), (25, Quorum)]),
        (
            held_by_other(),
            [(6, RestartLock), (16, RestartLock), (26, Quorum)],
        ),
    ] {
        assert_eq!(
            waits(restart(), lock, &[ONE_IS_DOWN]).1,
            expected.map(notice)
        );
    }
}

#[test]
fn server_is_needed_only_for_a_quorum_that_is_known_to_depend_on_it() {
    for changes in [&[FIVE_VOTERS, ONE_IS_DOWN][..], &[NO_LEADER], &[FROZEN]] {
        let (_, notices) = waits(restart(), held_by_other(), changes);
        assert!(!notices[0].1.is_needed_for_quorum, "{notices:?}");
    }
}

#[test]
fn ordinary_shutdown_has_no_notice() {
    for params in [restart(), leave_in_pod()] {
        for changes in [
            &[][..],
            &[IS_LEADER],
            &[FIRST_RUNNING, IS_LEADER],
            &[IS_FIRST_ORDINAL],
        ] {
            assert_eq!(waits(params.clone(), LockResult::Skipped, changes).1, []);
        }
    }
}

#[test]
fn dead_peers_are_removed_only_during_a_wait_that_they_can_cause() {
    let short_restart = ShutdownParams {
        grace_period: Duration::from_secs(8),
        ..restart()
    };
    let cases: [(_, &[_], _); 10] = [
        (restart(), &[ONE_SCALED_DOWN], Some(20)),
        (short_restart, &[ONE_SCALED_DOWN], Some(3)),
        (leave_in_pod(), &[ONE_SCALED_DOWN], Some(15)),
        (leave_in_pod(), &[scale_down::BOTH_SCALED_DOWN], Some(25)),
        (leave_in_pod(), &[ONE_IS_DOWN], Some(15)),
        (restart(), &[SCALE_DOWN_UNKNOWN], None),
        (restart(), &[ONE_SCALED_DOWN, NO_LEADER], None),
        (restart(), &[ONE_IS_DOWN], None),
        (leave_in_pod(), &[], None),
        (leave_in_pod(), &[IS_FIRST_ORDINAL, PENDING_LEAVE], None),
    ];
    for (number, (params, changes, expected)) in cases.into_iter().enumerate() {
        let changes: Vec<_> = changes.iter().map(|change| (0, *change)).collect();
        let mut deadlines = Vec::new();
        simulate_with(params, LockResult::Taken, &changes, |progress, step, _| {
            deadlines.extend(progress.cleanup_deadline(step).map(|it| it.as_secs()));
        });
        deadlines.dedup();
        assert_eq!(deadlines, Vec::from_iter(expected), "case {number}");
    }
}
