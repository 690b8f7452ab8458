//! Searches for a case in which `convene rescue` makes a cluster worse. Production's `next` decides
//! each step, from a view of a small model of Consul and Kubernetes ([`world`], [`consul`],
//! [`view`]).
//!
//! Six properties must hold ([`properties`]):
//!
//! 1. No acknowledged write is lost while a disk has it, unless the person has given up that disk,
//!    and a step has shown the loss.
//! 2. A forced leader has no rival: the disks that can return by themselves cannot elect a leader.
//! 3. If a cluster would heal without an action, it also heals with it, and survives a restart.
//! 4. If a disk has data, and only disks and addresses are lost, the rescue ends with a whole
//!    cluster. The person names the lost disks. The rescue never calls another cluster whole.
//! 5. Each server that runs is saved before the first action, and each claim before a scale-up
//!    starts it beside others. A join that can lose nothing loses nothing, also if disks have gone
//!    back in time.
//! 6. The rescue ends when somebody takes back its change of the StatefulSet.
//!
//! [`trial::Limit`] names what no rule can prevent, and a schedule below shows each limit.
//!
//! The model assumes that a view and its action are one step, and that an action either succeeds or
//! has no effect. Only an adoption changes one server after the other. No server gets an address
//! that another one had. A disk does not return once its server has joined with an empty directory.
//! Servers with convene follow a short stand-in for its rules, in which the marker is the fence. The
//! model has no catalog, gossip keys, full disks, snapshots to restore, or correction of
//! `bootstrap_expect=1`: `crates/tools/src/rescue/rules` has those cases.

mod consul;
mod disk;
mod effects;
mod events;
mod properties;
mod schedule;
mod trial;
mod view;
mod weaker;
mod world;

use crate::search::{SEED, schedules, shortest};
use consul::{ALL, Harm};
use events::Event::{self, *};
use fastrand::Rng;
use properties::Broken;
use std::collections::BTreeMap;
use trial::{End, Limit, Move, Names, Trial};
use weaker::Rules;
use world::{Fault, Past, Setup, Storage};

const PLAIN: Setup = Setup {
    size: 3,
    storage: Storage::Claim,
    past: Past::Nothing,
    has_convene: false,
    keeps_addresses: false,
    is_ordered: false,
    cleans_up: true,
    has_connect: true,
    hides_facts: false,
};

/// Returns how a schedule ends, and what its rescues have reached.
fn run(setup: Setup, rules: Rules, moves: &[Move]) -> (Result<(), End>, Vec<String>) {
    let mut trial = Trial::new(setup, rules);
    let end = trial.play(moves).and_then(|()| trial.conclude());
    (end.map_err(|end| trial.excuse(end)), trial.reached)
}

fn broken(setup: Setup, rules: Rules, moves: &[Move]) -> Option<Broken> {
    match run(setup, rules, moves).0 {
        Err(End::Broken(broken)) => Some(broken),
        _ => None,
    }
}

/// Returns clusters without end, each with a schedule from `moves`.
fn draw(moves: fn(&mut Rng, Setup) -> Vec<Move>) -> impl Iterator<Item = (Setup, Vec<Move>)> {
    let mut random = Rng::with_seed(SEED);
    std::iter::repeat_with(move || {
        let setup = schedule::setup(&mut random);
        (setup, moves(&mut random, setup))
    })
}

/// Returns the events, and then a rescue that runs to its end.
fn rescued(events: &[Event], names: Names) -> Vec<Move> {
    let rescue = [Move::Begin(0, names), Move::Finish(0)];
    events
        .iter()
        .cloned()
        .map(Move::World)
        .chain(rescue)
        .collect()
}

#[test]
fn a_rescue_keeps_its_promises() {
    let mut counts: BTreeMap<String, u32> = BTreeMap::new();
    let rare = draw(schedule::rare_moves).take(schedules(1200) / 3);
    for (setup, moves) in rare.chain(draw(schedule::moves).take(schedules(1200))) {
        let (end, mut reached) = run(setup, Rules::Production, &moves);
        match end {
            Ok(()) => {}
            Err(End::Limit(limit)) => reached.push(format!("{limit:?}")),
            Err(End::Broken(found)) => {
                let (found, moves) = shortest(found, moves, |moves| {
                    broken(setup, Rules::Production, moves)
                });
                panic!("{found:?}\n{setup:?}\n{moves:?}");
            }
        }
        for kind in reached {
            *counts.entry(kind).or_default() += 1;
        }
    }
    println!("{counts:?}");
    for kind in [
        "Save",
        "SaveStopped",
        "Adopt",
        "RemoveFile",
        "CreatePod",
        "Place",
        "Scale",
        "Join",
        "Undo",
        "SetAside",
        "ReplaceDisk",
        "Lead",
        "RemovePeer",
        "NewToken",
        "Reverted",
        "OlderCopy",
        "Whole",
        "Stop(Person)",
        "Stop(Time)",
    ] {
        assert!(counts.contains_key(kind), "no schedule reaches {kind}");
    }
}

/// Finds a schedule in which these rules break a promise, and checks that the real rules keep it.
fn assert_only_they_fail(
    rules: Rules,
    expected: Broken,
    mut schedules: impl Iterator<Item = (Setup, Vec<Move>)>,
) {
    let found = schedules.find(|(setup, moves)| broken(*setup, rules, moves) == Some(expected));
    let (setup, moves) = found.unwrap_or_else(|| panic!("{rules:?} cannot fail"));
    assert_eq!(
        broken(setup, Rules::Production, &moves),
        None,
        "{setup:?} {moves:?}"
    );
}

#[test]
fn each_weaker_rule_breaks_a_promise_in_a_common_accident() {
    for (rules, expected) in [
        (Rules::ForcesBesideMajority, Broken::Rival),
        (Rules::NoFence, Broken::Rival),
        (Rules::SkipsUnknownLog, Broken::Destroyed),
        (Rules::EmptyIsLost, Broken::Rival),
        (Rules::StartsEveryClaim, Broken::Worse),
        (Rules::UndoesEndedRollout, Broken::Worse),
    ] {
        let schedules = draw(schedule::moves)
            .take(100_000)
            .filter(|(setup, moves)| rules.may_matter(setup.size, moves));
        assert_only_they_fail(rules, expected, schedules);
    }
}

#[test]
fn each_weaker_rule_breaks_a_promise_in_a_rare_accident() {
    for (rules, expected) in [
        (Rules::SavesLate, Broken::Unsaved),
        (Rules::JoinsAll, Broken::NothingWasUnknown),
        (Rules::CountsKeys, Broken::Destroyed),
        (Rules::ReplacesWhileRunning, Broken::Lost(Harm::ClustersMet)),
        (Rules::KeepsClaims, Broken::Rival),
        (Rules::RepeatsChanges, Broken::Fights),
    ] {
        assert_only_they_fail(rules, expected, draw(schedule::rare_moves).take(2000));
    }
    let moves = rescued(&[ExpectOne, Damage(vec![2]), Settle(0)], Names::Broken);
    let ends = [Rules::IgnoresExpect, Rules::Production]
        .map(|rules| Trial::new(PLAIN, rules).play(&moves));
    assert_eq!(ends, [Err(End::Broken(Broken::Worse)), Ok(())]);
}

#[test]
fn the_one_disk_that_did_not_go_back_in_time_wins() {
    for newest in 0..3 {
        let older = Vec::from_iter((0..3).filter(|at| *at != newest));
        let events = [
            Backup(older.clone()),
            Write(ALL.to_vec()),
            BreakJoinList,
            Restore(older),
            DeletePods(ALL.to_vec()),
            Kubelet,
        ];
        let (end, reached) = run(PLAIN, Rules::Production, &rescued(&events, Names::Nobody));
        assert_eq!(end, Ok(()));
        assert_eq!(reached, ["Save", "Join", "Join", "Whole"]);
    }
}

#[test]
fn these_clusters_are_rescued_although_the_person_names_nobody() {
    let (two, all) = (vec![1, 2], ALL.to_vec());
    let five = Setup { size: 5, ..PLAIN };
    for (setup, events, needed) in [
        (PLAIN, vec![DeleteClaims(two.clone())], "Lead"),
        (
            Setup {
                hides_facts: true,
                ..PLAIN
            },
            vec![DeleteClaims(vec![0, 2])],
            "Lead",
        ),
        (
            Setup {
                storage: Storage::EmptyDir,
                ..PLAIN
            },
            vec![DeletePods(two.clone())],
            "Lead",
        ),
        (
            Setup {
                past: Past::Predecessor,
                ..PLAIN
            },
            vec![DeleteClaims(two)],
            "Lead",
        ),
        (five, vec![DeleteClaims(vec![0, 2, 4])], "SetAside"),
        (
            Setup {
                has_convene: true,
                keeps_addresses: true,
                ..five
            },
            vec![DeleteClaims(vec![0, 2, 4])],
            "Lead",
        ),
        (PLAIN, vec![Scale(5), Settle(0), Scale(1)], "Scale"),
        (PLAIN, vec![Scale(0)], "Scale"),
        (
            Setup {
                is_ordered: true,
                ..PLAIN
            },
            vec![DeletePods(all.clone())],
            "CreatePod",
        ),
        (PLAIN, vec![BreakJoinList, DeletePods(all)], "Join"),
        (PLAIN, vec![Secede(0)], "Adopt"),
        (PLAIN, vec![BadRollout], "Undo"),
    ] {
        let mut trial = Trial::new(setup, Rules::Production);
        let moves = rescued(&[events, vec![Settle(0)]].concat(), Names::Nobody);
        assert_eq!(trial.play(&moves), Ok(()), "{moves:?}");
        let reached = trial.reached;
        assert!(
            reached.iter().any(|it| it == needed),
            "{moves:?}: {reached:?}"
        );
        assert_eq!(reached.last().unwrap(), "Whole", "{moves:?}");
    }
}

/// Each harm also happens after a rescue has ended.
#[test]
fn consul_loses_writes_by_itself() {
    let earlier = rescued(&[DeleteClaims(vec![1, 2]), Settle(0)], Names::Nobody);
    let stale_vote = vec![
        Write(vec![1]),
        Suffer(Fault::Crashes, vec![0]),
        Wipe(vec![1]),
        Settle(2),
    ];
    for (events, harm) in [
        (stale_vote, Harm::EmptyServerVoted),
        (vec![Unmount(ALL.to_vec()), Settle(0)], Harm::NewCluster),
        (
            vec![Secede(2), RepairJoinList, Settle(0)],
            Harm::ClustersMet,
        ),
    ] {
        let moves = Vec::from_iter(events.into_iter().map(Move::World));
        let end = |moves: &[Move]| run(PLAIN, Rules::Production, moves).0;
        assert_eq!(end(&moves), Err(End::Limit(Limit::BeforeRescue)));
        assert_eq!(
            end(&[earlier.clone(), moves].concat()),
            Err(End::Limit(Limit::Consul(harm)))
        );
    }
}

#[test]
fn empty_servers_can_elect_a_server_that_a_rescue_has_started() {
    let events = [BadRollout, Write(ALL.to_vec()), Wipe(vec![1, 2]), Kubelet];
    let mut moves = rescued(&events, Names::Nobody);
    moves.splice(5..5, [Move::Round(0), Move::Round(0)]);
    let setup = Setup {
        size: 5,
        keeps_addresses: true,
        ..PLAIN
    };
    let (end, _) = run(setup, Rules::Production, &moves);
    assert_eq!(end, Err(End::Limit(Limit::StartedBesideEmpty)));
}

#[test]
fn data_that_was_given_up_can_return_in_the_middle_of_a_fence() {
    let events = [
        Write(vec![3, 4]),
        Suffer(Fault::Crashes, vec![1, 2]),
        Suffer(Fault::PortClosed, vec![0]),
        Kubelet,
    ];
    let mut moves = Vec::from(events.map(Move::World));
    moves.push(Move::Begin(0, Names::These(vec![0, 1, 2])));
    // The rescue waits for an election, saves, makes a snapshot, and empties one server. Then the
    // others return.
    moves.extend(vec![Move::Round(0); 4]);
    moves.extend([Heal(ALL.to_vec()), Settle(1)].map(Move::World));
    let (end, _) = run(Setup { size: 5, ..PLAIN }, Rules::Production, &moves);
    assert_eq!(end, Err(End::Limit(Limit::ReturnedBeforeFence)));
}

#[test]
fn a_claim_that_the_survivor_does_not_list_counts_only_if_it_is_younger() {
    let end = |size, before: &[Event]| {
        let unseen = [
            Suffer(Fault::PortClosed, vec![0]),
            Scale(5),
            Settle(1),
            Write(ALL.to_vec()),
            Scale(3),
            DeleteClaims(vec![1, 2]),
            Heal(vec![0]),
            Settle(0),
        ];
        let moves = rescued(&[before, &unseen].concat(), Names::Nobody);
        run(Setup { size, ..PLAIN }, Rules::Production, &moves).0
    };
    assert_eq!(end(3, &[]), Ok(()));
    assert_eq!(
        end(5, &[Leave(3), Leave(4)]),
        Err(End::Limit(Limit::UnlistedClaim))
    );
}

#[test]
fn a_rescue_does_not_see_which_cluster_a_stopped_server_has() {
    // It starts a claim of another cluster. It calls a new cluster whole, beside the claims of the
    // old one.
    for events in [[Secede(1), Scale(1)], [Secede(0), Scale(1)]] {
        let (end, _) = run(PLAIN, Rules::Production, &rescued(&events, Names::Nobody));
        assert_eq!(end, Err(End::Limit(Limit::HiddenCluster)), "{events:?}");
    }
}

#[test]
fn a_voter_that_has_missed_new_servers_must_be_named() {
    let setup = Setup {
        cleans_up: false,
        ..PLAIN
    };
    let events = [
        Scale(5),
        Suffer(Fault::Pending, vec![0]),
        Settle(1),
        DeleteClaims(vec![1, 2]),
    ];
    let (end, _) = run(setup, Rules::Production, &events.map(Move::World));
    assert_eq!(end, Err(End::Limit(Limit::StaleVoter)));
}
