//! Models the servers of `deploy/examples`, which advertise their Pod IPs and have no RBAC
//! permissions. Each schedule runs twice, with convene and with plain Consul, and two properties
//! must hold:
//!
//! 1. convene loses no write that plain Consul keeps.
//! 2. With at most a minority lost or down, convene has a leader whenever plain Consul has one
//!    without losing data. A server counts as lost from the moment it loses its disk or its vote
//!    until it is a voter again.
//!
//! convene's production code decides when a server starts, which node ID it uses ([`start`]), and how it
//! shuts down ([`stop`]). [`consul`] models elections and autopilot. A server may come back at a new
//! address, at its previous one, or at another server's. Time advances in seconds.
//!
//! [`restarts`], [`scale_down`] and [`volumes`] use the same model for other setups and events.
//!
//! The model omits Consul behavior that is the same in both runs. Gossip always lists every running
//! agent. A server that took over another's address receives its requests, but counts only once. An
//! empty server that finds no cluster starts just as plain Consul would, so property 1 no longer
//! applies if Raft lists its address. Nor does it once an empty server votes while a server that
//! autopilot has removed is down. Both limits are documented in `docs/limits.md`.

mod consul;
mod restarts;
mod scale_down;
mod start;
mod stop;
mod volumes;
mod world;

use raft::RaftCluster;
use raft::search::{Draw, DrawBounds, search};
use std::collections::BTreeSet;
use world::{PodEvent, PodRules, PodWorld};

/// The exclusive upper bound of [`Draw::kind`].
const KINDS: u8 = 43;

/// The same schedule, played with convene and with plain Consul.
#[derive(Clone)]
struct PairedRun {
    convene: PodWorld,
    plain: PodWorld,
    schedule: Vec<PodEvent>,
}

#[derive(Clone, Copy, Debug)]
struct PodSetup {
    size: usize,
    rules: PodRules,
    /// With ACLs and no token, convene can read neither voter status nor node IDs.
    has_acls: bool,
}

impl PodSetup {
    fn of(size: usize, rules: PodRules) -> Self {
        Self {
            size,
            rules,
            has_acls: false,
        }
    }

    /// Three and five servers, with and without ACLs.
    fn all(rules: PodRules) -> [Self; 4] {
        [(3, false), (3, true), (5, false), (5, true)].map(|(size, has_acls)| Self {
            size,
            rules,
            has_acls,
        })
    }

    fn run(self, events: &[PodEvent]) -> PairedRun {
        let mut paired = PairedRun {
            convene: PodWorld::formed(self.size, self.rules, self.has_acls),
            plain: PodWorld::formed(self.size, PodRules::Plain, self.has_acls),
            schedule: Vec::new(),
        };
        events.iter().for_each(|event| paired.apply(event));
        paired
    }

    /// Searches for a schedule that violates a property, and returns it shrunk.
    fn search(self, cases: usize, fails: fn(&PairedRun) -> Option<String>) -> Option<String> {
        let draws = DrawBounds {
            kinds: KINDS,
            length: 30,
            size: self.size,
        };
        search(cases, draws, |draws| {
            let mut paired = self.run(&[]);
            for draw in draws {
                for event in events(&paired.convene, draw) {
                    paired.apply(&event);
                }
            }
            fails(&paired).map(|text| format!("{self:?}: {text} after {:?}", paired.schedule))
        })
    }
}

impl PairedRun {
    fn apply(&mut self, event: &PodEvent) {
        // A terminating Pod still holds its address and its disk.
        if self.convene.allows(event) {
            self.convene.apply(event);
            self.plain.apply(event);
            self.schedule.push(event.clone());
        }
    }
}

/// Maps a random draw to events.
fn events(world: &PodWorld, draw: &Draw) -> Vec<PodEvent> {
    let (kind, a, b, subset) = (draw.kind, draw.a, draw.b, draw.subset.clone());
    let all = world.all();
    let at_new_address = PodEvent::Return(a, world.new_address());
    // The width of each range is the event's weight.
    match kind {
        0..5 => vec![PodEvent::Elect(a, subset)],
        5..7 => vec![PodEvent::Elect(a, all)],
        7..13 => vec![PodEvent::Write(subset)],
        13..15 => vec![PodEvent::Autopilot(subset)],
        15..17 => vec![PodEvent::Pass(1 + b as u64)],
        17..19 => vec![PodEvent::Pass(70)],
        19..21 => vec![PodEvent::Kill(a)],
        21 => vec![PodEvent::Wipe(a)],
        22..25 => vec![PodEvent::Wipe(a), at_new_address],
        25..27 => vec![PodEvent::Pause(a)],
        27 => vec![PodEvent::Resume(a)],
        28 => vec![PodEvent::Delete(subset)],
        29 => vec![PodEvent::Delete(all), PodEvent::Pass(b as u64)],
        30..32 => vec![PodEvent::Delete(vec![a]), PodEvent::Pass(12)],
        32..35 => vec![at_new_address],
        35..37 => vec![PodEvent::Return(a, world.pods[a].address)],
        40 => vec![PodEvent::MoveRaftAside(a), at_new_address],
        41 => vec![PodEvent::EarlierVolumes(vec![a]), at_new_address],
        42 => vec![PodEvent::Slow(a)],
        _ => vec![PodEvent::Return(a, world.pods[b].address)],
    }
}

/// Checks property 1, and describes the violation if there is one.
fn find_extra_write_loss(paired: &PairedRun) -> Option<String> {
    let convene = paired.convene.settled(None);
    if convene.lost.is_empty() || convene.has_reached_known_limit {
        return None;
    }
    let plain = paired.plain.settled(None);
    let lost: Vec<_> = convene.lost.iter().filter(|it| plain.keeps(**it)).collect();
    (!lost.is_empty()).then(|| format!("only convene loses the writes {lost:?}"))
}

/// Checks property 2, and describes the violation if there is one.
fn find_extra_leader_loss(paired: &PairedRun) -> Option<String> {
    let mut paired = paired.clone();
    paired.convene.finish_shutdowns();
    let size = paired.convene.pods.len();
    (0..size).map(Some).chain([None]).find_map(|absent| {
        let is_minority_gone = |later: &PodWorld| {
            let is_lost = |at: usize| paired.convene.pods[at].is_lost || later.pods[at].is_lost;
            2 * (0..size)
                .filter(|at| Some(*at) == absent || is_lost(*at))
                .count()
                < size
        };
        if !is_minority_gone(&paired.convene) {
            return None;
        }
        let convene = paired.convene.settled(absent);
        // While servers come back, Consul itself may remove one whose address another has taken.
        if convene.leader().is_some() || !is_minority_gone(&convene) {
            return None;
        }
        let plain = paired.plain.settled(absent);
        (plain.leader().is_some() && plain.lost.is_empty())
            .then(|| format!("only plain Consul has a leader, without {absent:?}"))
    })
}

#[test]
fn convene_loses_no_write_that_plain_consul_keeps() {
    for setup in PodSetup::all(PodRules::Convene) {
        assert_eq!(setup.search(600, find_extra_write_loss), None);
    }
}

#[test]
fn convene_has_a_leader_whenever_plain_consul_has_one() {
    for setup in PodSetup::all(PodRules::Convene) {
        assert_eq!(setup.search(300, find_extra_leader_loss), None);
    }
}

#[test]
fn search_finds_lost_writes_if_a_timeout_or_new_address_grants_a_vote() {
    for rules in [
        PodRules::VotesAfterAMinute,
        PodRules::InheritsIdDespiteLeader,
    ] {
        let found = PodSetup::of(3, rules).search(3000, find_extra_write_loss);
        assert!(found.is_some(), "{rules:?}");
    }
}

#[test]
fn search_finds_unavailability_if_servers_wait_for_all_peers() {
    let found = PodSetup::of(3, PodRules::WaitsForAll).search(300, find_extra_leader_loss);
    assert!(found.is_some());
}

/// A follower lags, the leader loses its disk, and the third server is unresponsive for 100 s.
#[test]
fn wiped_server_does_not_elect_a_lagging_one() {
    let schedule = [
        PodEvent::Write(vec![1]),
        PodEvent::Pause(1),
        PodEvent::Wipe(0),
        PodEvent::Return(0, 3),
        PodEvent::Pass(100),
        PodEvent::Elect(2, vec![0]),
    ];
    let loses = |rules| find_extra_write_loss(&PodSetup::of(3, rules).run(&schedule));
    assert!(loses(PodRules::VotesAfterAMinute).is_some());
    assert_eq!(loses(PodRules::Convene), None);
    let paired = PodSetup::of(3, PodRules::Convene).run(&schedule);
    assert!(paired.convene.settled(None).is_healthy());
}

/// Returns events that elect `leader` and replicate a write to all servers.
fn led_by(leader: usize, size: usize) -> Vec<PodEvent> {
    let all = || (0..size).collect();
    vec![PodEvent::Elect(leader, all()), PodEvent::Write(all())]
}

/// Models `kubectl delete -f`, the deletion of one PVC, and `kubectl apply -f`. The Pods start
/// terminating up to 2 s apart.
#[test]
fn cluster_survives_any_single_disk_loss_after_a_full_shutdown() {
    for (setup, weakened) in PodSetup::all(PodRules::Convene)
        .into_iter()
        .zip(PodSetup::all(PodRules::AlwaysLeaves))
    {
        let (size, mut weakened_fails) = (setup.size, false);
        let servers = || 0..size;
        for (leader, late) in servers().flat_map(|a| servers().map(move |b| (a, b))) {
            for (lost, skew) in servers().flat_map(|lost| [(lost, 0), (lost, 2)]) {
                let stop = vec![
                    PodEvent::Delete(servers().filter(|at| *at != late).collect()),
                    PodEvent::Pass(skew),
                    PodEvent::Delete(vec![late]),
                    PodEvent::Pass(30),
                    PodEvent::Wipe(lost),
                ];
                let schedule = [led_by(leader, size), stop].concat();
                let heals =
                    |setup: PodSetup| setup.run(&schedule).convene.settled(None).is_healthy();
                assert!(heals(setup), "{setup:?} {schedule:?}");
                weakened_fails = weakened_fails || !heals(weakened);
            }
        }
        assert!(weakened_fails, "{weakened:?}");
    }
}

/// Server 0 stops first. If it lagged, it could come back at the address of a lost server and win
/// an election by casting that server's vote for itself.
#[test]
fn full_shutdown_of_three_servers_leaves_all_writes_on_each() {
    for leader in 0..3 {
        let mut paired = PodSetup::of(3, PodRules::Convene).run(&led_by(leader, 3));
        paired.apply(&PodEvent::Delete(vec![0, 1, 2]));
        for _ in 0..10 {
            paired.apply(&PodEvent::Pass(1));
            paired.apply(&PodEvent::Write(vec![0, 1, 2]));
        }
        let PodWorld {
            pods, acknowledged, ..
        } = paired.convene;
        assert!(acknowledged.len() > 1);
        for pod in pods {
            assert_eq!(
                (pod.exists(), &BTreeSet::from_iter(pod.raft.writes())),
                (false, &acknowledged)
            );
        }
    }
}

/// The new leader first removes server 2, whose address it took over. It then needs the empty
/// server for a quorum.
#[test]
fn cluster_recovers_from_an_address_swap_with_one_empty_server() {
    for setup in &PodSetup::all(PodRules::Convene)[..2] {
        let schedule = [
            PodEvent::Write(vec![1, 2]),
            PodEvent::Wipe(0),
            PodEvent::Kill(1),
            PodEvent::Kill(2),
            PodEvent::Return(1, 2),
            PodEvent::Return(2, 1),
            PodEvent::Return(0, 0),
        ];
        let PairedRun { convene, plain, .. } = setup.run(&schedule);
        let [convene, plain] = [convene, plain].map(|side| side.settled(None));
        assert!(plain.is_healthy() && convene.is_healthy(), "{setup:?}");
    }
}

#[test]
fn scale_down_keeps_a_leader_even_with_one_replica() {
    for setup in PodSetup::all(PodRules::Convene) {
        let size = setup.size;
        for (leader, replicas) in (0..size).flat_map(|a| (1..size).map(move |b| (a, b))) {
            let stop = vec![
                PodEvent::Delete((replicas..size).collect()),
                PodEvent::Pass(30),
            ];
            let world = setup.run(&[led_by(leader, size), stop].concat()).convene;
            let voters = world
                .leader()
                .map(|leader| world.raft(leader).voters().count());
            assert_eq!(voters, Some(replicas), "{setup:?}, leader {leader}");
        }
    }
}

/// Plain Consul never recovers, because no Raft configuration lists the new addresses.
#[test]
fn empty_servers_elect_a_survivor_only_if_they_are_fewer_than_a_quorum() {
    for (size, kept, heals) in [(2, 1, true), (4, 2, true), (3, 1, false), (5, 2, false)] {
        let lost = (kept..size).map(PodEvent::Wipe).collect();
        let paired =
            PodSetup::of(size, PodRules::Convene).run(&[led_by(size - 1, size), lost].concat());
        let [convene, plain] = [paired.convene, paired.plain].map(|side| side.settled(None));
        let outcome = (convene.leader().is_some(), convene.is_healthy());
        assert_eq!(outcome, (heals, heals), "{kept} of {size}");
        assert_eq!(plain.leader(), None);
    }
}
