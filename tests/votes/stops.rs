//! Schedules in which servers stop, leave or come back. Each one fails under a weakened rule.

use crate::checks::{all_return, lead_again, loses_only_under, run};
use crate::raft::{ALL_ENTRIES, socket};
use crate::rules::Rules;
use crate::schedule::{elected, replicated, scaled_down, started, written};
use crate::world::{Event, World};

/// Asserts that the cluster becomes healthy after a schedule under convene's rules, but not under
/// the weakened `rules`.
#[track_caller]
fn returns_unless(rules: Rules, size: usize, schedule: &[Vec<Event>]) {
    all_return(run(rules, size, schedule).unwrap()).expect_err("the cluster returns");
    all_return(run(Rules::Convene, size, schedule).unwrap()).unwrap();
}

/// Server 0 loses its disk. The operator scales to 1, replaces that disk, and scales back to 3.
#[test]
fn a_server_that_could_not_leave_keeps_its_part_in_the_marker() {
    let ready = [0, 1, 2].map(Event::Ready).to_vec();
    let schedule = [
        elected(0, &[1, 2]),
        written(0, &[1, 2]),
        ready,
        vec![Event::Wipe(0)],
        scaled_down(1, 3),
        vec![Event::Lose(vec![0])],
        started(&[0], 3),
        elected(0, &[]),
    ];
    all_return(loses_only_under(Rules::GivesUpItsPart, 3, &schedule)).unwrap();
}

/// All servers stop simultaneously, and each requested a leave while it still had a leader.
#[test]
fn servers_that_do_not_know_whether_they_have_left_lead_again() {
    let schedule = [
        elected(0, &[1, 2]),
        written(0, &[1, 2]),
        [0, 1, 2].map(Event::Leave).to_vec(),
        [0, 1, 2].map(Event::Stop).to_vec(),
    ];
    returns_unless(Rules::AssumesRemoval, 3, &schedule);
}

/// All PVCs are new and only one volume was restored. The start order must not matter.
#[test]
fn one_restored_volume_leads_again() {
    let only = |restored: usize| {
        let events = [
            elected(0, &[1, 2]),
            written(0, &[1, 2]),
            [0, 1, 2].map(Event::Ready).to_vec(),
            vec![
                Event::Copy(restored),
                Event::Reinstall(vec![0, 1, 2]),
                Event::Restore(restored, 0, true),
            ],
        ];
        events.concat()
    };
    let after = |restored: usize, first: usize, rules| {
        let order: Vec<usize> = (first..first + 3).map(|server| server % 3).collect();
        let schedule = [only(restored), started(&order, 3)];
        all_return(run(rules, 3, &schedule).unwrap())
    };
    // The first server bootstraps and votes for the restored one, which then re-adds it.
    let replaced = |restored: usize, first: usize| {
        let last = 3 - restored - first;
        let schedule = [
            only(restored),
            started(&[first, restored], 3),
            elected(restored, &[first]),
            written(restored, &[first]),
            vec![Event::Remove(restored, first), Event::StepDown(restored)],
            started(&[last], 3),
        ];
        let world = run(Rules::Convene, 3, &schedule).unwrap();
        assert_eq!(lead_again(world, None), Ok(true), "{restored} {first}");
    };
    for restored in 0..3 {
        replaced(restored, (restored + 1) % 3);
        replaced(restored, (restored + 2) % 3);
    }
    let mut fails = false;
    for restored in 0..3 {
        for first in 0..3 {
            after(restored, first, Rules::Convene).unwrap();
            fails |= after(restored, first, Rules::ForgetsClaims).is_err();
        }
    }
    assert!(fails, "the marker is not needed");
}

/// The marker is deleted while server 2's disk is unmounted. Server 0 recreates it and then loses
/// its PVC. The marker must not be garbage-collected with that PVC, because server 2 has a write
/// that server 1 lacks.
#[test]
fn a_new_marker_outlives_the_claim_of_its_writer() {
    let schedule = [
        elected(0, &[1, 2]),
        written(0, &[2]),
        vec![
            Event::Unmount(2),
            Event::DeleteMarker,
            Event::Reinstall(vec![0]),
        ],
        started(&[0, 2, 1], 3),
        elected(1, &[2]),
    ];
    loses_only_under(Rules::ForgetsClaims, 3, &schedule);
}

/// convene is removed, two disks are replaced under plain Consul, and convene is added back.
#[test]
fn data_that_plain_consul_wrote_is_not_old() {
    let schedule = [
        elected(0, &[1, 2]),
        written(0, &[1, 2]),
        vec![
            Event::Commit(0),
            Event::Send(0, 1, ALL_ENTRIES),
            Event::Send(0, 2, ALL_ENTRIES),
        ],
        vec![Event::Replace(1), Event::Start(1)],
        vec![Event::Replace(2), Event::Kill(0), Event::Kill(1)],
    ];
    returns_unless(Rules::DistrustsPlainData, 3, &schedule);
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
            if rules == Rules::LeavesAnyway || world.others(server).go_on(&other_set) {
                let leave = vec![Event::Leave(server), Event::Remove(0, server)];
                world.play(&[leave, replicated(0, &all)].concat()).unwrap();
            }
            world.apply(&Event::Stop(server)).unwrap();
        }
        world
    };
    let returns =
        |world: &World| (0..5).all(|absent| lead_again(world.clone(), Some(absent)).unwrap());
    assert!(returns(&stopped(Rules::Convene)));
    assert!(!returns(&stopped(Rules::LeavesAnyway)));
}
