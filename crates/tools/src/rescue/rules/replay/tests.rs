//! Tests the preparation for a forced leader's log replay.

use crate::rescue::fixtures::*;
use convene_consul::raft_files::{ELECT_INSTEAD, Replay};
use convene_consul::survivors::Memory;

const SMALL_POD: Option<Memory> = Some(Memory {
    limit: 200 * MB,
    used: 90 * MB,
});

fn own() -> Action {
    Action::SnapshotState(name(0))
}

/// A rescue with `--lose-writes` that has saved a log with a snapshot at index 10 and an intention
/// at index 90.
fn saved(view: &ClusterView, last_split: u64) -> Rescue {
    let mut rescue = Rescue::with(view, &allowing(Some(Consent::LoseWrites)));
    let log = Replay {
        snapshot: 10,
        last_split,
        last_droppable: Some(90),
        size: MB,
    };
    rescue
        .did(save(&[0]))
        .history
        .logs
        .insert(name(0), (log, ago(0)));
    rescue
}

#[test]
fn no_server_is_forced_to_lead_until_a_snapshot_has_its_split_writes() {
    let with_convene = changed(two_disks(), |view| disk(view, 0).has_convene = true);
    for view in [two_disks(), with_1_22(two_disks()), with_convene] {
        let mut rescue = saved(&view, 95);
        for _ in 0..2 {
            assert_eq!(rescue.next_step(), Ok((own(), Loss::DroppedAtStart)));
            disk(&mut rescue.did(own()).view, 0).snapshot_index = Some(94);
        }
        let obstacle = rescue.plan().unwrap_err();
        assert_eq!((obstacle.needs, obstacle.by_hand), (Needs::Person, vec![]));
        disk(&mut rescue.view, 0).snapshot_index = Some(95);
        assert_eq!(rescue.outcome(), Ok(vec![lead(0, &[1, 2])]));
    }
}

#[test]
fn the_copy_keeps_what_the_own_snapshot_lacks() {
    let mut rescue = saved(&with_1_22(two_disks()), 50);
    disk(&mut rescue.did(own()).view, 0).snapshot_index = Some(89);
    assert_eq!(rescue.outcome(), Ok(vec![snapshot(), lead_with_snapshot()]));
}

#[test]
fn no_further_agent_starts_in_a_small_pod() {
    let mut view = with_1_22(two_disks());
    (disk(&mut view, 0).memory, disk(&mut view, 0).snapshot_index) = (SMALL_POD, Some(10));
    assert_eq!(
        outcome(&view),
        Ok(vec![save(&[0]), own(), lead(0, &[1, 2])])
    );
    for (index, expected) in [
        (10, Err(Needs::Person)),
        (89, Ok(Loss::WritesAndIntentions(names(&[1, 2])))),
        (90, Ok(Loss::Writes(names(&[1, 2])))),
    ] {
        let mut rescue = saved(&view, 0);
        // Without a writable /tmp, Consul takes the snapshot but cannot send it.
        rescue
            .failed(own(), FailureKind::Other)
            .failed(own(), FailureKind::Other);
        disk(&mut rescue.view, 0).snapshot_index = Some(index);
        assert_eq!(rescue.next_step().map(|(_, loss)| loss), expected);
    }
}

#[test]
fn what_has_failed_on_the_copy_is_not_done_to_the_original() {
    for (kind, expected) in [
        (FailureKind::Other, Err(Needs::Person)),
        (
            FailureKind::NoSecondAgent,
            Ok((own(), Loss::DroppedAtStart)),
        ),
    ] {
        let mut rescue = saved(&with_1_22(two_disks()), 0);
        assert_eq!(rescue.failed(snapshot(), kind).next_step(), expected);
    }
}

#[test]
fn a_log_from_before_the_last_leader_is_read_again() {
    let mut rescue = saved(&two_disks(), 0);
    rescue
        .history
        .see(&changed(healthy(3), |view| view.now = ago(-1)));
    assert_eq!(rescue.next_step(), Ok((save(&[0]), Loss::Nothing)));
}

#[test]
fn a_server_that_crashes_already_gets_the_way_to_an_election() {
    let panic = "panic: failed to decode request: unexpected EOF";
    let view = changed(two_disks(), |view| crash(view, 0, panic));
    assert!(advice(&view).contains(ELECT_INSTEAD));
}
