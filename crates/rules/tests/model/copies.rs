//! Schedules in which the operator copies, restores or moves volumes.

use crate::checks::{
    assert_loses_write_only_under, assert_waits_for_data, heal_cluster, regains_leader, run,
};
use crate::rules::StartRules;
use crate::schedule::{elected, replicated, started, written};
use crate::world::DiskEvent;
use raft::ALL_ENTRIES;

#[test]
fn copy_on_new_pvc_does_not_vote() {
    let schedule = [
        vec![DiskEvent::Copy(1)],
        elected(0, &[1]),
        vec![DiskEvent::Send(0, 2, ALL_ENTRIES)],
        written(0, &[1]),
        vec![DiskEvent::Restore(1, 0, true)],
        started(&[1], 3),
        vec![DiskEvent::Kill(0)],
        elected(2, &[1]),
    ];
    assert_waits_for_data(StartRules::WithoutCopies, 1, &schedule);
}

/// Moved volumes are indistinguishable from volumes restored from an older backup.
#[test]
fn two_copies_do_not_outvote_a_current_volume() {
    let copied = vec![DiskEvent::Copy(1), DiskEvent::Copy(2)];
    let restored = vec![
        DiskEvent::Reinstall(vec![]),
        DiskEvent::Restore(1, 0, true),
        DiskEvent::Restore(2, 0, true),
    ];
    let then = [
        copied,
        elected(0, &[1]),
        written(0, &[1, 2]),
        restored,
        started(&[0, 1, 2], 3),
        elected(2, &[1]),
    ];
    let world = assert_loses_write_only_under(StartRules::WithoutCopies, 3, &then);
    assert!(!world.runs(1) && !world.runs(2));
}

/// Servers that lost their disks together keep their node IDs, so the IDs do not reveal that their
/// previous volumes are stale.
#[test]
fn reappearing_lost_volumes_do_not_outvote_a_current_one() {
    let find = [1, 2].map(|server| DiskEvent::Discover(server, vec![0, 1, 2]));
    let then = [
        vec![DiskEvent::Copy(1), DiskEvent::Copy(2)],
        elected(0, &[1]),
        written(0, &[1, 2]),
        vec![DiskEvent::Lose(vec![1, 2])],
        find.to_vec(),
        started(&[1, 2], 3),
        written(0, &[1, 2]),
        vec![DiskEvent::Ready(1), DiskEvent::Ready(2)],
        vec![
            DiskEvent::Restore(1, 0, true),
            DiskEvent::Restore(2, 0, true),
        ],
        started(&[1, 2], 3),
        elected(2, &[1]),
    ];
    let world = assert_loses_write_only_under(StartRules::WithoutCopies, 3, &then);
    assert!(!world.runs(1) && !world.runs(2));
}

#[test]
fn cluster_recovers_after_all_volumes_move() {
    let moved = [0, 1, 2].map(DiskEvent::Move);
    let schedule = [elected(0, &[1]), written(0, &[1]), moved.to_vec()];
    heal_cluster(run(StartRules::Convene, 3, &schedule).unwrap()).unwrap();
}

/// Server 1 rejoins with an empty disk, which is then replaced by a copy from before the wipe.
#[test]
fn copy_from_before_a_wipe_does_not_vote() {
    let schedule = [
        elected(0, &[1, 2]),
        replicated(0, &[1, 2]),
        vec![
            DiskEvent::Copy(1),
            DiskEvent::Wipe(1),
            DiskEvent::Remove(0, 1),
        ],
        replicated(0, &[2]),
        started(&[1], 3),
        vec![DiskEvent::Add(0, 1)],
        replicated(0, &[1, 2]),
        vec![DiskEvent::Promote(0, 1)],
        replicated(0, &[1, 2]),
        written(0, &[1]),
        vec![DiskEvent::Restore(1, 0, false)],
        started(&[1], 3),
        vec![DiskEvent::Kill(0)],
        elected(2, &[1]),
    ];
    assert_waits_for_data(StartRules::WithoutNodeIds, 1, &schedule);
}

/// Returns a schedule in which the `reverted` servers get a write from leader 0, record it, and then
/// return to a copy from before that write.
fn revert(size: usize, reverted: &[usize]) -> Vec<DiskEvent> {
    let (all, for_each) = (Vec::from_iter(0..size), |event: fn(usize) -> DiskEvent| {
        reverted.iter().copied().map(event).collect()
    });
    [
        elected(0, &all),
        replicated(0, &all),
        for_each(DiskEvent::Copy),
        written(0, reverted),
        for_each(DiskEvent::Ready),
        for_each(|server| DiskEvent::Restore(server, 0, false)),
    ]
    .concat()
}

#[test]
fn reverted_volume_does_not_elect_a_lagging_server() {
    let schedule = [
        revert(3, &[1]),
        vec![DiskEvent::Kill(0)],
        started(&[1], 3),
        elected(2, &[1]),
    ];
    assert_waits_for_data(StartRules::WithoutLogs, 1, &schedule);
}

#[test]
fn two_reverted_volumes_do_not_outvote_a_current_one() {
    for server_0 in [DiskEvent::Kill(0), DiskEvent::StepDown(0)] {
        let schedule = [
            revert(3, &[1, 2]),
            vec![server_0],
            started(&[1, 2, 1], 3),
            elected(2, &[1]),
        ];
        let world = assert_loses_write_only_under(StartRules::WithoutLogs, 3, &schedule);
        let started = [1, 2].into_iter().filter(|server| world.runs(*server));
        assert_eq!(started.count(), usize::from(world.runs(0)));
        heal_cluster(world).unwrap();
    }
}

/// If only two of three volumes go back, the third server had missed the later write anyway.
#[test]
fn cluster_recovers_after_all_volumes_are_reverted() {
    for (size, reverted) in [
        (1, &[0][..]),
        (3, &[0, 1, 2]),
        (3, &[0, 1]),
        (5, &[0, 1, 2]),
    ] {
        let stop = vec![DiskEvent::Reinstall(vec![])];
        let world = run(StartRules::Convene, size, &[revert(size, reverted), stop]).unwrap();
        assert_eq!(regains_leader(world, None), Ok(true), "{reverted:?}");
    }
}

#[test]
fn one_reverted_volume_of_two_gets_its_writes_back() {
    let schedule = [revert(2, &[1]), vec![DiskEvent::StepDown(0)]];
    heal_cluster(run(StartRules::Convene, 2, &schedule).unwrap()).unwrap();
}
