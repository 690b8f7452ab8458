//! Models the chart's servers, which keep their addresses, stay voters, and restart under the
//! restart lock. A restart that the rules allow must never break quorum, whichever Pods are deleted
//! and whichever disks stall.
//!
//! An agent exits one second after the rules allow it. The model does not cover a takeover of the
//! lock during that second.

use super::world::{Event, Rules, World};
use crate::raft::Cluster;
use crate::search::{Draw, DrawBounds, search};

fn event(world: &World, draw: &Draw) -> Event {
    match draw.kind {
        0..3 => Event::Delete(draw.some.clone()),
        3..6 => Event::Pass(1 + 4 * draw.b as u64),
        6..8 => Event::Return(draw.a, draw.a),
        8 => Event::Stall(draw.a),
        9 => Event::Resume(draw.a),
        _ => Event::Elect(draw.a, world.all()),
    }
}

fn lost_quorum(size: usize, rules: Rules) -> Option<String> {
    let draws = DrawBounds {
        kinds: 11,
        length: 20,
        size,
    };
    search(400, draws, |draws| {
        let (mut world, mut schedule) = (World::formed(size, rules, false), Vec::new());
        for draw in draws {
            let event = event(&world, draw);
            if world.allows(&event) {
                world.apply(&event);
                world.write(&world.all());
                schedule.push(event);
            }
        }
        world.has_stop_cost_quorum.then(|| format!("{schedule:?}"))
    })
}

#[test]
fn allowed_restart_never_breaks_quorum() {
    for size in [3, 5] {
        assert_eq!(lost_quorum(size, Rules::Chart), None);
    }
}

#[test]
fn search_finds_quorum_loss_without_the_lock_or_log_positions() {
    for weaker in [Rules::ChartWithoutLock, Rules::ChartWithoutLogs] {
        assert!(lost_quorum(3, weaker).is_some(), "{weaker:?}");
    }
}

/// Server 1 holds the lock and waits for server 0, until server 2 takes the lock over.
#[test]
fn a_server_that_has_lost_the_lock_does_not_stop_together_with_its_holder() {
    let mut world = World::formed(3, Rules::Chart, false);
    for event in [
        Event::Elect(1, world.all()),
        Event::Stall(0),
        Event::Write(world.all()),
        Event::Delete(vec![1, 2]),
        Event::Pass(18),
        Event::Resume(0),
        Event::Pass(6),
    ] {
        world.apply(&event);
    }
    assert_eq!(
        [1, 2].map(|server| world.pods[server].exists()),
        [true, false]
    );
}
