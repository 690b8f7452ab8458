//! Searches for schedules in which a server with an empty disk causes the loss of an acknowledged
//! write. The search runs on a small model of Raft ([`raft`]) and of the servers' disks
//! ([`world`]), in which convene's production code decides when a server may start ([`rules`]). A
//! schedule is a random sequence of elections, writes, partitions, kills, disk losses and Raft
//! configuration changes.
//!
//! Three properties must hold:
//!
//! 1. Every leader has all acknowledged writes, no matter how many disks are lost.
//! 2. Once all servers are back, they elect a leader and all become voters, provided that at most a
//!    minority was lost at any time.
//! 3. With a minority lost, there is a leader whenever plain Consul would have one ([`plain`]).
//!
//! A server that lost its disk counts as lost until it has every committed entry again and all
//! healthy servers list it as a voter. A server that was running during `convene recover` also
//! counts as lost until it has recorded the recovery. Two kinds of data loss are allowed: `convene
//! recover` may lose writes that only lost servers had, and deleting all volumes loses all writes.
//!
//! The model is more permissive than hashicorp/raft: servers grant votes even while they have a
//! leader, there is no pre-vote, and leaders step down only at the end of a schedule. It has no
//! leadership transfers, and only a recovery creates a snapshot. It also makes two assumptions.
//! First, a single disk is never rolled back in place, which Consul cannot detect either. Second, a
//! Kubernetes API outage ends before a server with data stops waiting for the API.
//!
//! Two more searches use the same Raft model, with pre-vote. [`pods`] models servers without RBAC
//! permissions whose addresses change. [`rescue`] models Pods, PVCs and time.
//!
//! All searches use a fixed seed, and shrink a failing schedule before printing it. Set
//! `CONVENE_SCHEDULES=200000` to change the number of schedules per search. Run long searches with
//! `cargo test --test votes --config profile.test.package.consul-convene.opt-level=2`.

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
mod plain;
mod pods;
mod raft;
mod rescue;
mod rules;
mod schedule;
mod search;
mod stops;
mod world;

use checks::{all_return, loses_only_under, run, search_world, waits_unless};
use raft::ALL_ENTRIES;
use rules::Rules;
use schedule::{elected, left, replicated, started, written};
use world::{Event, World};

#[test]
fn a_server_without_its_data_costs_no_acknowledged_write() {
    for (size, losses, cases) in [(3, 1, 3000), (4, 1, 2000), (5, 2, 2000)] {
        let found = search_world(
            cases,
            &World::formed(size, Rules::Convene, losses),
            all_return,
        );
        assert!(found.is_none(), "{found:?}");
    }
}

#[test]
fn however_many_disks_are_lost_no_leader_lacks_an_acknowledged_write() {
    for size in [3, 4, 5] {
        let found = search_world(3000, &World::formed(size, Rules::Convene, size), |_| Ok(()));
        assert!(found.is_none(), "{found:?}");
    }
}

#[test]
fn a_server_that_starts_at_once_costs_an_acknowledged_write() {
    for (size, losses) in [(3, 1), (5, 2)] {
        let found = search_world(8000, &World::formed(size, Rules::None, losses), |_| Ok(()));
        assert!(found.is_some(), "the model cannot fail");
    }
}

/// Returns a three-server schedule in which leader 0 commits a write on servers 0 and 1, followed
/// by `loss` and the events in `then`.
fn after_a_loss(loss: Event, then: &[Vec<Event>]) -> [Vec<Event>; 5] {
    [
        elected(0, &[1]),
        vec![Event::Send(0, 2, ALL_ENTRIES)],
        written(0, &[1]),
        vec![loss],
        then.concat(),
    ]
}

#[test]
fn empty_servers_vote_for_the_only_one_that_kept_its_data() {
    for size in [2, 3, 4, 5] {
        for stops in [true, false] {
            let all: Vec<usize> = (0..size).collect();
            let lost = all[1..].to_vec();
            let loss = if stops {
                Event::Reinstall(lost)
            } else {
                Event::Lose(lost)
            };
            let schedule = [
                elected(0, &all),
                written(0, &all),
                vec![loss],
                started(&[0], size),
                // One empty server is killed right after writing the marker.
                vec![Event::Discover(1, all), Event::Interrupt, Event::Start(1)],
            ];
            all_return(run(Rules::Convene, size, &schedule).unwrap()).unwrap();
        }
    }
}

/// Asserts that a five-server schedule loses a write under the weakened `rules`, but not under
/// convene's. Server 0 is the leader, and every server except the last has the write.
#[track_caller]
fn votes_only_under(rules: Rules, then: &[Vec<Event>]) {
    let schedule = [elected(0, &[1, 2]), written(0, &[1, 2, 3]), then.concat()];
    loses_only_under(rules, 5, &schedule);
}

#[test]
fn empty_servers_do_not_vote_while_data_can_return() {
    let lost = || vec![Event::Reinstall(vec![1, 2, 3])];
    let elected = || elected(4, &[1, 2, 3]);
    let others = || started(&[4, 1, 2, 3], 5);
    let prepared = || started(&[1, 2, 3], 5);
    // Server 0 is down.
    votes_only_under(
        Rules::VoteWithoutAnswers,
        &[lost(), prepared(), others(), elected()],
    );
    // Server 0 is running, but the others can elect server 4 without it.
    let zero = || started(&[0], 5);
    votes_only_under(
        Rules::VoteBesideData,
        &[lost(), prepared(), zero(), others(), elected()],
    );
    // The disk of server 0 is not mounted.
    let unmounted = vec![Event::Unmount(0)];
    votes_only_under(
        Rules::VoteBesideClaims,
        &[
            lost(),
            unmounted,
            started(&[0, 1, 2, 3], 5),
            others(),
            elected(),
        ],
    );
}

#[test]
fn the_list_of_a_leader_whose_removal_is_not_committed_is_not_enough() {
    let then = [
        vec![Event::Remove(0, 1)],
        started(&[1], 3),
        vec![Event::Cut(0, 1), Event::Cut(0, 2)],
        elected(2, &[1]),
    ];
    waits_unless(Rules::OneList, 1, &after_a_loss(Event::Wipe(1), &then));
}

#[test]
fn a_listed_server_that_is_silent_may_still_list_this_one() {
    let then = [
        vec![Event::Cut(1, 2), Event::Remove(0, 1)],
        started(&[1], 3),
        vec![Event::Kill(0), Event::Heal(1, 2)],
        elected(2, &[1]),
    ];
    let schedule = after_a_loss(Event::Wipe(1), &then);
    waits_unless(Rules::EveryListThatAnswers, 1, &schedule);
}

#[test]
fn a_marker_keeps_an_empty_server_from_bootstrapping_while_the_others_are_down() {
    let then = [
        vec![Event::Kill(0), Event::Kill(2)],
        started(&[1], 3),
        vec![Event::Start(2)],
        elected(2, &[1]),
    ];
    let schedule = after_a_loss(Event::Wipe(1), &then);
    waits_unless(Rules::WithoutMarker, 1, &schedule);
}

#[test]
fn servers_that_a_recovery_left_out_do_not_vote_after_a_power_loss() {
    let power_loss = vec![Event::Reinstall(vec![]), Event::Start(1), Event::Start(2)];
    let then = [
        vec![Event::Reinstall(vec![]), Event::Recover(0, false)],
        started(&[0], 3),
        elected(0, &[]),
        written(0, &[]),
        power_loss,
        elected(1, &[2]),
    ];
    waits_unless(Rules::WithoutId, 1, &after_a_loss(Event::Kill(1), &then));
}

/// `convene recover` reseeds the cluster from server 0 while server 1 keeps running with the
/// previous Raft configuration. Then the lost servers 2 and 3 come back.
#[test]
fn a_server_that_does_not_know_of_a_recovery_gets_no_votes() {
    let schedule = [
        vec![Event::Wipe(2), Event::Wipe(3), Event::Recover(0, false)],
        started(&[0], 4),
        elected(0, &[]),
        written(0, &[]),
        started(&[2, 3], 4),
        elected(1, &[2, 3]),
    ];
    all_return(run(Rules::Convene, 4, &schedule).unwrap()).unwrap();
}

/// Returns a schedule in which `removal` removes server 2 while it is down, and server 1 leaves and
/// loses its disk. Both then come back, initially partitioned from server 0.
fn removed_while_down(removal: &[Event]) -> Vec<Vec<Event>> {
    vec![
        elected(0, &[1, 2]),
        written(0, &[1]),
        vec![Event::Kill(2)],
        removal.to_vec(),
        replicated(0, &[1]),
        left(0, 1),
        written(0, &[]),
        vec![Event::Wipe(1)],
        started(&[1], 3),
        vec![Event::Cut(0, 2), Event::Cut(0, 1)],
        started(&[2], 3),
        elected(2, &[1]),
    ]
}

#[test]
fn a_server_that_was_removed_while_it_was_down_does_not_vote() {
    let schedule = removed_while_down(&[Event::RecordRemoval(2), Event::Remove(0, 2)]);
    waits_unless(Rules::WithoutRemovals, 2, &schedule);
}

/// This limitation is documented in `docs/limits.md`. The random schedules also include autopilot
/// removals, and show that no write is lost as long as only one server is.
#[test]
fn a_removal_by_autopilot_is_not_recorded() {
    let schedule = removed_while_down(&[Event::CleanUp(0, 2)]);
    assert!(run(Rules::Convene, 3, &schedule).is_err());
}

/// Server 2 is scaled down and keeps its volume. The other servers are then deleted and form a new
/// cluster.
#[test]
fn a_volume_of_an_earlier_cluster_does_not_vote() {
    let schedule = [
        elected(0, &[1, 2]),
        written(0, &[1, 2]),
        vec![Event::Kill(2), Event::Scale(2)],
        vec![Event::RecordRemoval(2), Event::Remove(0, 2)],
        replicated(0, &[1]),
        vec![Event::Ready(0), Event::Reinstall(vec![0, 1])],
        // The second cluster.
        started(&[0, 1], 3),
        elected(0, &[1]),
        written(0, &[1]),
        written(0, &[1]),
        vec![Event::Ready(0), Event::Ready(1), Event::Scale(3)],
        // Server 2 comes back and is promoted to voter.
        started(&[2], 3),
        vec![Event::Add(0, 2)],
        replicated(0, &[1, 2]),
        vec![Event::Promote(0, 2)],
        replicated(0, &[1, 2]),
        vec![Event::Kill(0)],
        elected(2, &[1]),
    ];
    all_return(loses_only_under(Rules::WithoutId, 3, &schedule)).unwrap();
}

#[test]
fn an_api_that_fails_is_no_missing_marker() {
    let then = [
        vec![Event::Kill(0), Event::Kill(2), Event::Api(true)],
        started(&[1], 3),
        vec![Event::Api(false), Event::Start(2)],
        elected(2, &[1]),
    ];
    let schedule = after_a_loss(Event::Wipe(1), &then);
    waits_unless(Rules::ErrorsAreAnswers, 1, &schedule);
}
