//! Schedules in which servers stop, leave or come back. Each one fails under a weakened rule.

use crate::checks::{assert_loses_write_only_under, heal_cluster, regains_leader, run};
use crate::rules::StartRules;
use crate::schedule::{elected, replicated, scaled_down, started, written};
use crate::world::{DiskEvent, DiskWorld};
use raft::{ALL_ENTRIES, socket};

/// Asserts that the cluster becomes healthy after a schedule under convene's rules, but not under
/// the weakened `rules`.
#[track_caller]
fn assert_heals_except_under(rules: StartRules, size: usize, schedule: &[Vec<DiskEvent>]) {
    heal_cluster(run(rules, size, schedule).unwrap())
        .expect_err("the weakened rules must prevent recovery");
    heal_cluster(run(StartRules::Convene, size, schedule).unwrap()).unwrap();
}

/// Server 0 loses its disk. The operator scales to 1, replaces that disk, and scales back to 3.
#[test]
fn failed_leave_keeps_the_marker_entries() {
    let ready = [0, 1, 2].map(DiskEvent::Ready).to_vec();
    let schedule = [
        elected(0, &[1, 2]),
        written(0, &[1, 2]),
        ready,
        vec![DiskEvent::Wipe(0)],
        scaled_down(1, 3),
        vec![DiskEvent::Lose(vec![0])],
        started(&[0], 3),
        elected(0, &[]),
    ];
    heal_cluster(assert_loses_write_only_under(
        StartRules::DropsMarkerEntries,
        3,
        &schedule,
    ))
    .unwrap();
}

/// All servers stop simultaneously, and each requested a leave while it still had a leader.
#[test]
fn cluster_recovers_after_unconfirmed_leaves() {
    let schedule = [
        elected(0, &[1, 2]),
        written(0, &[1, 2]),
        [0, 1, 2].map(DiskEvent::Leave).to_vec(),
        [0, 1, 2].map(DiskEvent::Stop).to_vec(),
    ];
    assert_heals_except_under(StartRules::AssumesRemoval, 3, &schedule);
}

/// The leader appends the removal of server 2, and is killed before it replicates the entry. Server
/// 2 is then still a voter, and the cluster needs its data.
#[test]
fn uncommitted_removal_does_not_make_data_stale() {
    for confirms in [DiskEvent::Ready(0), DiskEvent::Leave(0)] {
        let schedule = [
            elected(0, &[1, 2]),
            written(0, &[1, 2]),
            vec![
                DiskEvent::Kill(2),
                DiskEvent::RecordRemoval(2),
                DiskEvent::Remove(0, 2),
                confirms,
                DiskEvent::Kill(0),
            ],
        ];
        let recovers = |rules| regains_leader(run(rules, 3, &schedule).unwrap(), Some(0));
        assert_eq!(recovers(StartRules::Convene), Ok(true));
        assert_eq!(recovers(StartRules::TrustsUncommittedRemovals), Ok(false));
    }
}

/// All PVCs are new and only one volume was restored. The start order must not matter.
#[test]
fn operator_can_force_a_cluster_to_continue_with_one_restored_volume() {
    let restore_only = |restored: usize| {
        let events = [
            elected(0, &[1, 2]),
            written(0, &[1, 2]),
            [0, 1, 2].map(DiskEvent::Ready).to_vec(),
            vec![
                DiskEvent::Copy(restored),
                DiskEvent::Reinstall(vec![0, 1, 2]),
                DiskEvent::Restore(restored, 0, true),
            ],
        ];
        events.concat()
    };
    let heal_after_start = |restored: usize, first: usize, rules| {
        let order: Vec<usize> = (first..first + 3).map(|server| server % 3).collect();
        let schedule = [restore_only(restored), started(&order, 3)];
        heal_cluster(run(rules, 3, &schedule).unwrap())
    };
    // The first server bootstraps and votes for the restored one, which then re-adds it.
    let assert_regains_leader = |restored: usize, first: usize| {
        let last = 3 - restored - first;
        let schedule = [
            restore_only(restored),
            started(&[first, restored], 3),
            elected(restored, &[first]),
            written(restored, &[first]),
            vec![
                DiskEvent::Remove(restored, first),
                DiskEvent::StepDown(restored),
            ],
            started(&[last], 3),
        ];
        let world = run(StartRules::AlwaysForced, 3, &schedule).unwrap();
        assert_eq!(regains_leader(world, None), Ok(true), "{restored} {first}");
    };
    for restored in 0..3 {
        assert_regains_leader(restored, (restored + 1) % 3);
        assert_regains_leader(restored, (restored + 2) % 3);
    }
    let mut fails = false;
    for restored in 0..3 {
        for first in 0..3 {
            heal_after_start(restored, first, StartRules::AlwaysForced).unwrap();
            fails |= heal_after_start(restored, first, StartRules::ForgetsClaims).is_err();
        }
    }
    assert!(fails, "the weakened rules never failed");
}

/// All PVCs are new and two volumes were restored. The empty server creates the marker, and server 0
/// is killed between recording its data there and on its volume.
#[test]
fn restored_volumes_stay_valid_if_an_empty_server_created_the_marker() {
    let schedule = [
        elected(0, &[1, 2]),
        written(0, &[1, 2]),
        vec![
            DiskEvent::Backup,
            DiskEvent::RestoreAll(true),
            DiskEvent::Wipe(2),
        ],
        started(&[2], 3),
        vec![DiskEvent::Interrupt],
        started(&[0], 3),
    ];
    heal_cluster(run(StartRules::Convene, 3, &schedule).unwrap()).unwrap();
}

/// Plain Consul wrote server 0's data, so `convene recover` creates its first state file, and is
/// killed before it updates the marker.
#[test]
fn interrupted_recovery_does_not_make_data_of_plain_consul_stale() {
    let schedule = [
        elected(2, &[0, 1]),
        written(2, &[0, 1]),
        replicated(2, &[0, 1]),
        vec![
            DiskEvent::Replace(0),
            DiskEvent::Reinstall(vec![1]),
            DiskEvent::Interrupt,
            DiskEvent::Recover(0),
        ],
        started(&[0], 3),
    ];
    heal_cluster(run(StartRules::Convene, 3, &schedule).unwrap()).unwrap();
}

/// The marker is deleted while server 2's disk is unmounted. Server 0 recreates it and then loses
/// its PVC. The marker must not be garbage-collected with that PVC, because server 2 has a write
/// that server 1 lacks.
#[test]
fn recreated_marker_outlives_the_pvc_of_its_writer() {
    let schedule = [
        elected(0, &[1, 2]),
        written(0, &[2]),
        vec![
            DiskEvent::Unmount(2),
            DiskEvent::DeleteMarker,
            DiskEvent::Reinstall(vec![0]),
        ],
        started(&[0, 2, 1], 3),
        elected(1, &[2]),
    ];
    assert_loses_write_only_under(StartRules::ForgetsClaims, 3, &schedule);
}

/// convene is removed, two disks are replaced under plain Consul, and convene is added back.
#[test]
fn data_written_by_plain_consul_is_not_stale() {
    let schedule = [
        elected(0, &[1, 2]),
        written(0, &[1, 2]),
        vec![
            DiskEvent::Commit(0),
            DiskEvent::Send(0, 1, ALL_ENTRIES),
            DiskEvent::Send(0, 2, ALL_ENTRIES),
        ],
        vec![DiskEvent::Replace(1), DiskEvent::Start(1)],
        vec![
            DiskEvent::Replace(2),
            DiskEvent::Kill(0),
            DiskEvent::Kill(1),
        ],
    ];
    assert_heals_except_under(StartRules::DistrustsPlainData, 3, &schedule);
}

/// One cluster spans two StatefulSets that are scaled to 0 simultaneously. The servers of each
/// could wrongly leave by relying on the voters of the other.
#[test]
fn stateful_sets_that_stop_together_keep_their_votes() {
    let stopped = |rules| {
        let all = [0, 1, 2, 3, 4];
        let mut world = run(rules, 5, &[elected(0, &all), written(0, &all)]).unwrap();
        // The leader stops last.
        for server in [1, 3, 2, 4, 0] {
            let other_set = if server < 3 { 3..5 } else { 0..3 };
            let other_set = other_set.map(socket).collect();
            if rules == StartRules::LeavesAnyway
                || world.others(server).external_voters_have_quorum(&other_set)
            {
                let leave = vec![DiskEvent::Leave(server), DiskEvent::Remove(0, server)];
                world.play(&[leave, replicated(0, &all)].concat()).unwrap();
            }
            world.apply(&DiskEvent::Stop(server)).unwrap();
        }
        world
    };
    let tolerates_one_absent_server = |world: &DiskWorld| {
        (0..5).all(|absent| regains_leader(world.clone(), Some(absent)).unwrap())
    };
    assert!(tolerates_one_absent_server(&stopped(StartRules::Convene)));
    assert!(!tolerates_one_absent_server(&stopped(
        StartRules::LeavesAnyway
    )));
}
