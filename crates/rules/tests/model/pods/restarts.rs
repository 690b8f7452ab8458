//! Models the chart's servers, which keep their addresses, stay voters, and restart under the
//! restart lock. A restart that the rules allow must never break quorum, whichever Pods are deleted
//! and whichever disks stall.
//!
//! An agent exits one second after the rules allow it. The model does not cover a takeover of the
//! lock during that second.

use super::world::{PodEvent, PodRules, PodWorld};
use raft::RaftCluster;
use raft::search::{Draw, DrawBounds, search};

fn event(world: &PodWorld, draw: &Draw) -> PodEvent {
    match draw.kind {
        0..3 => PodEvent::Delete(draw.subset.clone()),
        3..6 => PodEvent::Pass(1 + 4 * draw.b as u64),
        6..8 => PodEvent::Return(draw.a, draw.a),
        8 => PodEvent::Stall(draw.a),
        9 => PodEvent::Resume(draw.a),
        _ => PodEvent::Elect(draw.a, world.all()),
    }
}

fn lost_quorum(size: usize, rules: PodRules) -> Option<String> {
    let draws = DrawBounds {
        kinds: 11,
        length: 20,
        size,
    };
    search(400, draws, |draws| {
        let (mut world, mut schedule) = (PodWorld::formed(size, rules, false), Vec::new());
        for draw in draws {
            let event = event(&world, draw);
            if world.allows(&event) {
                world.apply(&event);
                world.write(&world.all());
                schedule.push(event);
            }
        }
        world
            .has_restart_broken_quorum
            .then(|| format!("{schedule:?}"))
    })
}

#[test]
fn allowed_restart_never_breaks_quorum() {
    for size in [3, 5] {
        assert_eq!(lost_quorum(size, PodRules::Chart), None);
    }
}

#[test]
fn search_finds_quorum_loss_without_the_lock_or_log_positions() {
    for weakened in [PodRules::ChartWithoutLock, PodRules::ChartWithoutLogs] {
        assert!(lost_quorum(3, weakened).is_some(), "{weakened:?}");
    }
}

/// In each schedule, a server is deleted again right after its start, while a voter is stalled.
#[test]
fn a_second_restart_waits_for_a_stalled_voter_and_for_the_lock() {
    use PodEvent::{Delete, Elect, Pass, Resume, Return, Stall};
    let all = || vec![0, 1, 2];
    let schedules = [
        (
            "the server has not found the leader yet",
            vec![
                Elect(2, all()),
                Delete(vec![1]),
                Stall(0),
                Stall(1),
                Pass(5),
                Delete(all()),
                Return(1, 1),
                Delete(all()),
            ],
        ),
        (
            "the others still report the server as their leader",
            vec![
                Delete(vec![0, 2]),
                Elect(0, all()),
                Stall(1),
                Pass(1),
                Return(0, 0),
                Delete(vec![0, 2]),
            ],
        ),
        (
            "another server has waited for the lock since the first restart",
            vec![
                Delete(all()),
                Pass(9),
                Stall(1),
                Return(0, 0),
                Delete(vec![0]),
                Pass(5),
                Resume(1),
                Pass(5),
            ],
        ),
    ];
    for (case, schedule) in schedules {
        let mut world = PodWorld::formed(3, PodRules::Chart, false);
        for event in schedule {
            world.apply(&event);
            world.write(&all());
        }
        assert!(!world.has_restart_broken_quorum, "{case}");
    }
}

/// Server 1 holds the lock and waits for server 0, until server 2 takes the lock over.
#[test]
fn a_server_that_has_lost_the_lock_does_not_stop_together_with_its_holder() {
    let mut world = PodWorld::formed(3, PodRules::Chart, false);
    for event in [
        PodEvent::Elect(1, world.all()),
        PodEvent::Stall(0),
        PodEvent::Write(world.all()),
        PodEvent::Delete(vec![1, 2]),
        PodEvent::Pass(18),
        PodEvent::Resume(0),
        PodEvent::Pass(6),
    ] {
        world.apply(&event);
    }
    assert_eq!(
        [1, 2].map(|server| world.pods[server].exists()),
        [true, false]
    );
}
