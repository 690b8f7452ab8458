//! Schedules in which a server returns with the volume of an earlier cluster, or new Pods start
//! before those with the data. Each one loses a write under a weakened rule.

use super::world::PodEvent::{
    Delete, EarlierVolumes, Elect, Kill, MoveRaftAside, Pass, Pause, Resume, Return, Scale, Slow,
    Wipe, Write,
};
use super::world::{PodEvent, PodRules, PodWorld};
use raft::RaftCluster;

fn play(mut world: PodWorld, schedule: &[PodEvent]) -> PodWorld {
    schedule.iter().for_each(|event| world.apply(event));
    world
}

/// Asserts that a schedule loses a write under `weakened`, and returns convene's result, which has
/// lost none.
#[track_caller]
fn assert_loses_write_only_under(
    weakened: PodRules,
    formed: impl Fn(PodRules) -> PodWorld,
    schedule: &[PodEvent],
) -> PodWorld {
    assert!(!play(formed(weakened), schedule).lost.is_empty());
    let world = play(formed(PodRules::Convene), schedule);
    assert!(world.lost.is_empty() && !world.acknowledged.is_empty());
    world
}

fn three(rules: PodRules) -> PodWorld {
    PodWorld::formed(3, rules, false)
}

/// A single server with a write is scaled to three, onto an earlier cluster's volumes.
fn scale_up_onto_old_volumes(before: &[PodEvent], after: &[PodEvent]) -> Vec<PodEvent> {
    let single = [Delete(vec![1, 2]), Pass(30), Write(vec![])];
    let start = [
        EarlierVolumes(vec![1, 2]),
        Return(1, 4),
        Return(2, 5),
        Pass(5),
    ];
    [
        &single,
        before,
        &start,
        after,
        &[Pass(70), Elect(1, vec![2])],
    ]
    .concat()
}

#[test]
fn earlier_cluster_does_not_start_beside_a_leader_that_is_prompt_slow_or_stalled() {
    for (weakened, before, after) in [
        (PodRules::SkipsComparison, vec![], vec![]),
        (PodRules::IgnoresSlowPeers, vec![Slow(0)], vec![]),
        (PodRules::IgnoresAge, vec![Pause(0)], vec![Resume(0)]),
    ] {
        let schedule = scale_up_onto_old_volumes(&before, &after);
        let world = assert_loses_write_only_under(weakened, three, &schedule);
        assert!(world.pods[1].other_cluster_record.is_some(), "{weakened:?}");
    }
}

#[test]
fn earlier_cluster_stays_down_after_a_full_stop_and_joins_without_its_log() {
    let restart = [Kill(0), Kill(1), Kill(2), Return(1, 6), Return(2, 7)];
    let world = play(
        three(PodRules::Convene),
        &scale_up_onto_old_volumes(&[], &restart),
    );
    assert!(world.lost.is_empty());
    let world = play(world, &[MoveRaftAside(1), MoveRaftAside(2)]);
    assert!(world.settled(None).is_healthy());
}

/// Server 0 forms a new cluster on a volume that still has its node ID, and is then scaled up onto
/// the other volumes of its earlier cluster.
#[test]
fn new_cluster_does_not_share_a_node_id_with_the_earlier_one() {
    let schedule = [
        Kill(1),
        Kill(2),
        MoveRaftAside(0),
        Scale(1),
        Return(0, 3),
        Pass(20),
        Elect(0, vec![]),
        Write(vec![]),
        Scale(3),
        Return(1, 4),
        Return(2, 5),
        Elect(1, vec![2]),
    ];
    assert_loses_write_only_under(PodRules::KeepsNodeId, three, &schedule);
}

/// A stopped cluster of two is scaled to five, of which three may bootstrap.
#[test]
fn new_pods_do_not_form_a_cluster_before_the_first_pod_has_reported() {
    let formed = |rules| {
        let mut world = PodWorld::with_role(5, rules);
        world.expect = Some(3);
        world
    };
    let new_pods = 2..5;
    let schedule = [
        vec![Scale(2), Delete(new_pods.clone().collect()), Pass(120)],
        vec![Write(vec![1]), Kill(0), Kill(1), Scale(5)],
        (new_pods.flat_map(|at| [Wipe(at), Return(at, 5 + at)])).collect(),
        vec![Pass(70), Pass(70), Elect(2, vec![3, 4])],
    ];
    let world =
        assert_loses_write_only_under(PodRules::IgnoresFirstPod, formed, &schedule.concat());
    assert!(world.settled(None).is_healthy());
}

#[test]
fn server_expects_a_promotion_exactly_if_it_has_lost_its_vote() {
    for (stop, has_vote) in [
        (vec![Kill(2)], true),
        (vec![Kill(2), Pass(10)], false),
        (vec![Delete(vec![2]), Pass(30)], false),
        (vec![Wipe(2), Pass(10)], false),
    ] {
        let stopped = play(PodWorld::formed(3, PodRules::Convene, true), &stop);
        assert_eq!(stopped.raft(0).has_voter(2), has_vote, "{stop:?}");
        let pod = &play(stopped, &[Return(2, 3)]).pods[2];
        assert!(pod.agent().is_some());
        assert_eq!(pod.joins_as_non_voter, !has_vote, "{stop:?}");
    }
}
