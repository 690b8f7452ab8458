//! Schedules in which the operator copies, restores or moves volumes.

use crate::checks::{all_return, loses_only_under, run, waits_unless};
use crate::raft::ALL_ENTRIES;
use crate::rules::Rules;
use crate::schedule::{elected, replicated, started, written};
use crate::world::Event;

#[test]
fn a_copy_on_a_new_claim_does_not_vote() {
    let schedule = [
        vec![Event::Copy(1)],
        elected(0, &[1]),
        vec![Event::Send(0, 2, ALL_ENTRIES)],
        written(0, &[1]),
        vec![Event::Restore(1, 0, true)],
        started(&[1], 3),
        vec![Event::Kill(0)],
        elected(2, &[1]),
    ];
    waits_unless(Rules::WithoutCopies, 1, &schedule);
}

/// Moved volumes are indistinguishable from volumes restored from an older backup.
#[test]
fn two_copies_do_not_outvote_a_current_volume() {
    let copied = vec![Event::Copy(1), Event::Copy(2)];
    let restored = vec![
        Event::Reinstall(vec![]),
        Event::Restore(1, 0, true),
        Event::Restore(2, 0, true),
    ];
    let then = [
        copied,
        elected(0, &[1]),
        written(0, &[1, 2]),
        restored,
        started(&[0, 1, 2], 3),
        elected(2, &[1]),
    ];
    let world = loses_only_under(Rules::WithoutCopies, 3, &then);
    assert!(!world.runs(1) && !world.runs(2));
}

/// Servers that lost their disks together keep their node IDs, so the IDs do not reveal that their
/// previous volumes are stale.
#[test]
fn lost_volumes_that_turn_up_again_do_not_outvote_a_current_one() {
    let find = [1, 2].map(|server| Event::Discover(server, vec![0, 1, 2]));
    let then = [
        vec![Event::Copy(1), Event::Copy(2)],
        elected(0, &[1]),
        written(0, &[1, 2]),
        vec![Event::Lose(vec![1, 2])],
        find.to_vec(),
        started(&[1, 2], 3),
        written(0, &[1, 2]),
        vec![Event::Ready(1), Event::Ready(2)],
        vec![Event::Restore(1, 0, true), Event::Restore(2, 0, true)],
        started(&[1, 2], 3),
        elected(2, &[1]),
    ];
    let world = loses_only_under(Rules::WithoutCopies, 3, &then);
    assert!(!world.runs(1) && !world.runs(2));
}

#[test]
fn volumes_that_all_moved_lead_again() {
    let moved = [0, 1, 2].map(Event::Move);
    let schedule = [elected(0, &[1]), written(0, &[1]), moved.to_vec()];
    all_return(run(Rules::Convene, 3, &schedule).unwrap()).unwrap();
}

/// Server 1 rejoins with an empty disk, which is then replaced by a copy from before the wipe.
#[test]
fn a_disk_from_before_the_server_began_again_does_not_vote() {
    let schedule = [
        elected(0, &[1, 2]),
        replicated(0, &[1, 2]),
        vec![Event::Copy(1), Event::Wipe(1), Event::Remove(0, 1)],
        replicated(0, &[2]),
        started(&[1], 3),
        vec![Event::Add(0, 1)],
        replicated(0, &[1, 2]),
        vec![Event::Promote(0, 1)],
        replicated(0, &[1, 2]),
        written(0, &[1]),
        vec![Event::Restore(1, 0, false)],
        started(&[1], 3),
        vec![Event::Kill(0)],
        elected(2, &[1]),
    ];
    waits_unless(Rules::WithoutNodeIds, 1, &schedule);
}
