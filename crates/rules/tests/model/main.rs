//! Searches for schedules in which a server with an empty disk causes the loss of an acknowledged
//! write. The search runs on a small model of Raft ([`raft`]) and of the servers' disks
//! ([`world`]), in which convene's production code decides when a server may start ([`rules`]) or
//! be recovered. A schedule is a random sequence of elections, writes, partitions, kills, disk
//! losses and Raft configuration changes.
//!
//! Throughout the models, a server is identified by its StatefulSet ordinal, usually in a variable
//! named `at` or `server`. A "claim" is a PVC, and "the marker" is the cluster marker: the
//! ConfigMap in which convene records that a cluster exists.
//!
//! Four properties must hold:
//!
//! 1. Every leader has all acknowledged writes, no matter how many disks are lost.
//! 2. Once all servers are back, they elect a leader and all become voters, provided that at most a
//!    minority was lost at any time.
//! 3. With a minority lost, there is a leader whenever plain Consul would have one ([`plain`]).
//! 4. A server that counts as having left is removed ([`leaves`]).
//!
//! A server that lost its disk counts as lost until it has every committed entry again and all
//! healthy servers list it as a voter. A server that was running during `convene recover` also
//! counts as lost until it has recorded the recovery. Three kinds of data loss are allowed: `convene
//! recover` may lose writes that only lost servers had, deleting all volumes loses all writes, and a
//! server that starts with the warning `DataLost` gives up the writes that its volume lacks.
//!
//! The model is more permissive than hashicorp/raft: servers grant votes even while they have a
//! leader, there is no pre-vote, and leaders step down only at the end of a schedule. It has no
//! leadership transfers, only a recovery creates a snapshot, and no volume loses only its log. It
//! also makes assumptions that convene does not enforce:
//!
//! - A single disk is reverted in place only to before the position that the marker has recorded.
//! - A Kubernetes API outage ends before a server with data stops waiting for the API.
//! - A new cluster writes its marker before it acknowledges a write.
//! - The servers with data survive until the servers that voted for them have their log.
//!
//! Two more searches use the same Raft model, with pre-vote. [`pods`] models servers without a
//! marker whose addresses change. `crates/rescue/tests/model` adds Pods, PVCs and time.
//!
//! All searches use a fixed seed, and shrink a failing schedule before printing it. Set
//! `CONVENE_SCHEDULES=200000` to change the number of schedules per search. Run long searches with
//! `cargo test -p convene-rules --test model --config profile.test.opt-level=2`.

// Clippy allows panics only in `#[test]` functions, but test helpers need them too.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod checks;
mod copies;
mod facts;
mod leaves;
mod plain;
mod pods;
mod rules;
mod schedule;
mod stops;
mod world;

use checks::{
    assert_loses_write_only_under, assert_waits_for_data, heal_cluster, regains_leader, run,
    search_world,
};
use raft::ALL_ENTRIES;
use rules::StartRules;
use schedule::{elected, left, replicated, started, written};
use world::{DiskEvent, DiskWorld};

#[test]
fn minority_disk_loss_loses_no_acknowledged_write() {
    for (size, losses, cases) in [(3, 1, 3000), (4, 1, 2000), (5, 2, 2000)] {
        let found = search_world(
            cases,
            &DiskWorld::formed(size, StartRules::Convene, losses),
            heal_cluster,
        );
        assert!(found.is_none(), "{found:?}");
    }
}

#[test]
fn leaders_have_all_acknowledged_writes_after_any_disk_loss() {
    for size in [3, 4, 5] {
        let found = search_world(
            3000,
            &DiskWorld::formed(size, StartRules::Convene, size),
            |_| Ok(()),
        );
        assert!(found.is_none(), "{found:?}");
    }
}

#[test]
fn starting_immediately_loses_an_acknowledged_write() {
    for (size, losses) in [(3, 1), (5, 2)] {
        let found = search_world(
            8000,
            &DiskWorld::formed(size, StartRules::None, losses),
            |_| Ok(()),
        );
        assert!(found.is_some(), "the search found no lost write");
    }
}

/// Returns a three-server schedule in which leader 0 commits a write on servers 0 and 1, followed
/// by `loss` and the events in `then`.
fn after_a_loss(loss: DiskEvent, then: &[Vec<DiskEvent>]) -> [Vec<DiskEvent>; 5] {
    [
        elected(0, &[1]),
        vec![DiskEvent::Send(0, 2, ALL_ENTRIES)],
        written(0, &[1]),
        vec![loss],
        then.concat(),
    ]
}

#[test]
fn empty_half_of_the_voters_votes_for_the_other_half() {
    for size in [2, 4] {
        for stops in [true, false] {
            let all: Vec<usize> = (0..size).collect();
            let lost = all[size / 2..].to_vec();
            let loss = if stops {
                DiskEvent::Reinstall(lost)
            } else {
                DiskEvent::Lose(lost)
            };
            let schedule = [
                elected(0, &all),
                written(0, &all),
                vec![loss],
                started(&all[..size / 2], size),
                // One empty server is killed right after writing the marker.
                vec![
                    DiskEvent::Discover(size - 1, all.clone()),
                    DiskEvent::Interrupt,
                    DiskEvent::Start(size - 1),
                ],
            ];
            let world = run(StartRules::Convene, size, &schedule).unwrap();
            assert_eq!(regains_leader(world, None), Ok(true), "{size}");
        }
    }
}

/// Asserts that a five-server schedule loses a write under the weakened `rules`, but not under
/// convene's. Server 0 is the leader, and every server except the last has the write.
#[track_caller]
fn assert_five_servers_lose_write_only_under(rules: StartRules, then: &[Vec<DiskEvent>]) {
    let schedule = [elected(0, &[1, 2]), written(0, &[1, 2, 3]), then.concat()];
    assert_loses_write_only_under(rules, 5, &schedule);
}

#[test]
fn quorum_of_empty_servers_does_not_vote() {
    let then = [started(&[0, 1, 0], 3), elected(2, &[0, 1])];
    let schedule = after_a_loss(DiskEvent::Lose(vec![0, 1]), &then);
    let world = assert_loses_write_only_under(StartRules::AlwaysForced, 3, &schedule);
    assert!(!world.runs(0) && !world.runs(1));
    let weakened = DiskWorld::formed(3, StartRules::AlwaysForced, 3);
    assert!(search_world(3000, &weakened, |_| Ok(())).is_some());
}

#[test]
fn empty_half_does_not_vote_while_a_log_is_unknown_or_differs() {
    for server_0 in [vec![DiskEvent::Kill(0)], Vec::new()] {
        let schedule = [
            elected(0, &[1, 2]),
            written(0, &[1, 2]),
            server_0,
            vec![DiskEvent::Lose(vec![1, 2]), DiskEvent::StepDown(0)],
            started(&[1, 2, 1, 2], 4),
            elected(3, &[1, 2]),
        ];
        assert_loses_write_only_under(StartRules::VoteDespiteLogs, 4, &schedule);
        run(StartRules::WithoutMarker, 4, &schedule).unwrap();
    }
}

/// Server 0 still lists two voters, but was removed while it was down, and server 2 has joined since.
#[test]
fn empty_server_does_not_vote_while_other_data_can_return() {
    let schedule = [
        elected(1, &[0, 2]),
        written(1, &[0, 2]),
        left(1, 2),
        replicated(1, &[0]),
        vec![DiskEvent::Kill(0), DiskEvent::Remove(1, 0)],
        started(&[2], 3),
        replicated(1, &[]),
        vec![DiskEvent::Add(1, 2)],
        replicated(1, &[2]),
        vec![DiskEvent::Promote(1, 2)],
        replicated(1, &[2]),
        written(1, &[2]),
        vec![
            DiskEvent::Ready(2),
            DiskEvent::Kill(2),
            DiskEvent::Lose(vec![1]),
        ],
        started(&[0, 1, 1], 3),
        elected(0, &[1]),
    ];
    assert_loses_write_only_under(StartRules::VoteDespitePvcs, 3, &schedule);
}

#[test]
fn uncommitted_removal_does_not_let_an_empty_server_start() {
    let then = [
        vec![DiskEvent::Remove(0, 1)],
        started(&[1], 3),
        vec![DiskEvent::Cut(0, 1), DiskEvent::Cut(0, 2)],
        elected(2, &[1]),
    ];
    assert_waits_for_data(
        StartRules::AnyPeer,
        1,
        &after_a_loss(DiskEvent::Wipe(1), &then),
    );
}

#[test]
fn empty_server_waits_for_an_unresponsive_peer() {
    let then = [
        vec![DiskEvent::Cut(1, 2), DiskEvent::Remove(0, 1)],
        started(&[1], 3),
        vec![DiskEvent::Kill(0), DiskEvent::Heal(1, 2)],
        elected(2, &[1]),
    ];
    let schedule = after_a_loss(DiskEvent::Wipe(1), &then);
    assert_waits_for_data(StartRules::AllRespondingPeers, 1, &schedule);
}

#[test]
fn a_marker_or_a_service_keeps_an_empty_server_from_bootstrapping_while_the_others_are_down() {
    let then = [
        vec![DiskEvent::Kill(0), DiskEvent::Kill(2)],
        started(&[1], 3),
        vec![DiskEvent::Start(2)],
        elected(2, &[1]),
    ];
    let schedule = after_a_loss(DiskEvent::Wipe(1), &then);
    assert_waits_for_data(StartRules::WithoutMarker, 1, &schedule);
    let world = run(StartRules::WithServicesOnly, 3, &schedule).unwrap();
    assert!(!world.runs(1));
    heal_cluster(world).unwrap();
}

#[test]
fn servers_excluded_by_a_recovery_do_not_vote_after_a_power_loss() {
    let power_loss = vec![
        DiskEvent::Reinstall(vec![]),
        DiskEvent::Start(1),
        DiskEvent::Start(2),
    ];
    let then = [
        vec![DiskEvent::Reinstall(vec![]), DiskEvent::Recover(0)],
        started(&[0], 3),
        elected(0, &[]),
        written(0, &[]),
        power_loss,
        elected(1, &[2]),
    ];
    assert_waits_for_data(
        StartRules::WithoutId,
        1,
        &after_a_loss(DiskEvent::Kill(1), &then),
    );
}

/// `convene recover` reseeds the cluster from server 0 while server 1 keeps running with the
/// previous Raft configuration. Then the lost servers 2 and 3 come back.
#[test]
fn server_that_missed_a_recovery_gets_no_votes() {
    let schedule = [
        vec![
            DiskEvent::Wipe(2),
            DiskEvent::Wipe(3),
            DiskEvent::Recover(0),
        ],
        started(&[0], 4),
        elected(0, &[]),
        written(0, &[]),
        started(&[2, 3], 4),
        elected(1, &[2, 3]),
    ];
    heal_cluster(run(StartRules::Convene, 4, &schedule).unwrap()).unwrap();
}

#[test]
fn recovery_keeps_the_writes_of_every_running_server() {
    let (lost, cut) = (|| DiskEvent::Lose(vec![0, 2, 3]), DiskEvent::Cut(1, 4));
    for (precondition, failure) in [
        ("LatestData", vec![lost()]),
        ("OthersKnown", vec![lost(), cut]),
    ] {
        assert_five_servers_lose_write_only_under(
            StartRules::SkipsPrecondition(precondition),
            &[failure, vec![DiskEvent::Recover(4)]],
        );
    }
}

/// Returns a schedule in which `removal` removes server 2 while it is down, and server 1 leaves and
/// loses its disk. Both then come back, initially partitioned from server 0.
fn removed_while_down(removal: &[DiskEvent]) -> Vec<Vec<DiskEvent>> {
    vec![
        elected(0, &[1, 2]),
        written(0, &[1]),
        vec![DiskEvent::Kill(2)],
        removal.to_vec(),
        replicated(0, &[1]),
        left(0, 1),
        written(0, &[]),
        vec![DiskEvent::Wipe(1)],
        started(&[1], 3),
        vec![DiskEvent::Cut(0, 2), DiskEvent::Cut(0, 1)],
        started(&[2], 3),
        elected(2, &[1]),
    ]
}

#[test]
fn a_server_that_was_removed_while_it_was_down_does_not_vote() {
    let schedule = removed_while_down(&[DiskEvent::RecordRemoval(2), DiskEvent::Remove(0, 2)]);
    assert_waits_for_data(StartRules::WithoutRemovals, 2, &schedule);
}

/// This limitation is documented in `docs/limits.md`. The random schedules also include autopilot
/// removals, and show that no write is lost as long as only one server is.
#[test]
fn a_removal_by_autopilot_is_not_recorded() {
    let schedule = removed_while_down(&[DiskEvent::CleanUp(0, 2)]);
    assert!(run(StartRules::Convene, 3, &schedule).is_err());
}

/// Server 2 is scaled down and keeps its volume. The other servers are then deleted and form a new
/// cluster.
#[test]
fn a_volume_of_an_earlier_cluster_does_not_vote() {
    let schedule = [
        elected(0, &[1, 2]),
        written(0, &[1, 2]),
        vec![DiskEvent::Kill(2), DiskEvent::Scale(2)],
        vec![DiskEvent::RecordRemoval(2), DiskEvent::Remove(0, 2)],
        replicated(0, &[1]),
        vec![DiskEvent::Ready(0), DiskEvent::Reinstall(vec![0, 1])],
        // The second cluster.
        started(&[0, 1], 3),
        elected(0, &[1]),
        written(0, &[1]),
        written(0, &[1]),
        vec![
            DiskEvent::Ready(0),
            DiskEvent::Ready(1),
            DiskEvent::Scale(3),
        ],
        // Server 2 comes back and is promoted to voter.
        started(&[2], 3),
        vec![DiskEvent::Add(0, 2)],
        replicated(0, &[1, 2]),
        vec![DiskEvent::Promote(0, 2)],
        replicated(0, &[1, 2]),
        vec![DiskEvent::Kill(0)],
        elected(2, &[1]),
    ];
    heal_cluster(assert_loses_write_only_under(
        StartRules::WithoutId,
        3,
        &schedule,
    ))
    .unwrap();
}

#[test]
fn api_error_is_not_treated_as_a_missing_marker() {
    let then = [
        vec![DiskEvent::Kill(0), DiskEvent::Kill(2), DiskEvent::Api(true)],
        started(&[1], 3),
        vec![DiskEvent::Api(false), DiskEvent::Start(2)],
        elected(2, &[1]),
    ];
    let schedule = after_a_loss(DiskEvent::Wipe(1), &then);
    assert_waits_for_data(StartRules::ErrorMeansNoMarker, 1, &schedule);
}

/// Server 2 has found no cluster, but before it records its start, the others form one and stop.
#[test]
fn server_does_not_bootstrap_if_a_cluster_forms_before_it_writes_the_marker() {
    let schedule = |then: Vec<DiskEvent>| {
        [
            vec![
                DiskEvent::Reinstall(vec![0, 1, 2]),
                DiskEvent::ReadMarker(2),
            ],
            vec![DiskEvent::Discover(2, vec![0, 1]), DiskEvent::Scale(2)],
            started(&[0, 1], 3),
            then,
            vec![DiskEvent::Scale(3), DiskEvent::Start(2)],
        ]
    };
    let starts = |then| {
        run(StartRules::Convene, 3, &schedule(then))
            .unwrap()
            .runs(2)
    };
    assert!(starts(Vec::new()));
    assert!(!starts([elected(0, &[1]), written(0, &[1])].concat()));
}
