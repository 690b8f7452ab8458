//! Models servers that have a Role and advertise their Pod IPs, as in HashiCorp's chart. There, a
//! scale-down also changes the Pod template, so the Pods that remain are replaced at the same time.

use super::led_by;
use super::world::PodEvent::{Delete, Kill, Pass, Return, Scale};
use super::world::{PodEvent, PodRules, PodWorld};
use raft::RaftCluster;

/// Whether the remaining servers end up as the only voters, with all writes.
fn heals(size: usize, rules: PodRules, schedule: &[PodEvent]) -> bool {
    let mut world = PodWorld::with_role(size, rules);
    schedule.iter().for_each(|event| world.apply(event));
    world.settled(None).is_healthy()
}

#[test]
fn scale_down_with_a_new_template_keeps_a_leader() {
    for (size, replicas) in [(3, 1), (3, 2), (5, 1), (5, 2), (5, 3)] {
        let mut weakened_fails = false;
        for (leader, head_start) in (0..size).flat_map(|at| [(at, 0), (at, 1), (at, 2)]) {
            let stop = vec![
                Scale(replicas),
                Delete((0..replicas).collect()),
                Pass(head_start),
                Delete((replicas..size).collect()),
            ];
            let schedule = [led_by(leader, size), stop].concat();
            assert!(heals(size, PodRules::Convene, &schedule), "{schedule:?}");
            weakened_fails |= !heals(size, PodRules::IgnoresScaleDown, &schedule);
        }
        assert!(weakened_fails || replicas > 1, "{size}");
    }
}

#[test]
fn remaining_server_removes_a_scaled_down_one_that_is_not_running() {
    let schedule = [Kill(2), Scale(1), Delete(vec![0, 1])];
    assert!(heals(3, PodRules::Convene, &schedule));
}

/// Server 0 has left for a drain, and returns only after the others have taken over its lock.
#[test]
fn last_voter_waits_for_a_server_that_was_drained_before_the_scale_down() {
    let schedule = [
        Delete(vec![0]),
        Pass(10),
        Scale(1),
        Delete(vec![1, 2]),
        Pass(90),
        Return(0, 3),
    ];
    assert!(heals(3, PodRules::Convene, &schedule));
    assert!(!heals(3, PodRules::IgnoresScaleDown, &schedule));
}

#[test]
fn no_server_waits_at_zero_replicas() {
    let mut world = PodWorld::with_role(3, PodRules::Convene);
    for event in [
        Delete(vec![0]),
        Pass(10),
        Scale(1),
        Delete(vec![1, 2]),
        Pass(90),
    ] {
        world.apply(&event);
    }
    assert!(world.leader().is_some());
    [Scale(0), Pass(1)].iter().for_each(|it| world.apply(it));
    assert!(world.pods.iter().all(|pod| !pod.exists()));
}
