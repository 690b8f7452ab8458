//! Runs random schedules, and looks for the shortest one that fails.

use crate::schedule::{ALL, Draw, KINDS, elected, events};
use crate::world::{Event, World};
use fastrand::Rng;

/// The highest number of draws in a schedule.
const LENGTH: usize = 90;
pub const SEED: u64 = 7;

/// Runs a schedule, and returns its events and the result. With `and_return`, all servers return at
/// the end.
fn run(mut world: World, draws: &[Draw], and_return: bool) -> (Vec<Event>, Result<(), String>) {
    let mut schedule = Vec::new();
    for draw in draws {
        for event in events(&world, *draw) {
            let outcome = world.apply(&event);
            schedule.push(event);
            if outcome.is_err() {
                return (schedule, outcome);
            }
        }
    }
    (
        schedule,
        if and_return {
            all_return(&mut world)
        } else {
            Ok(())
        },
    )
}

/// Repairs the network and starts all servers. Leaders remove servers that are down. They add
/// servers that run, and give them a vote.
pub fn all_return(world: &mut World) -> Result<(), String> {
    let all: Vec<usize> = (0..world.servers.len()).collect();
    let pairs = all.iter().flat_map(|a| all.iter().map(move |b| (*a, *b)));
    pairs
        .clone()
        .try_for_each(|(a, b)| world.apply(&Event::Heal(a, b)))?;
    [Event::Api(false), Event::Scale(all.len())]
        .iter()
        .try_for_each(|event| world.apply(event))?;
    let mut mounted = all.iter().map(|server| Event::Mount(*server));
    mounted.try_for_each(|event| world.apply(&event))?;
    for round in 0..10 * world.servers.len() {
        for server in &all {
            let start = [
                Event::StepDown(*server),
                Event::Discover(*server, all.clone()),
                Event::Start(*server),
            ];
            start.iter().try_for_each(|event| world.apply(event))?;
        }
        // In each round, another server is the first candidate. If a server with an old log always
        // were the first, it could prevent every election.
        for server in all.iter().cycle().skip(round % all.len()).take(all.len()) {
            if world.leader().is_none() {
                elected(*server, &all)
                    .iter()
                    .try_for_each(|event| world.apply(event))?;
            }
        }
        let Some(at) = world.leader() else { continue };
        if world.is_healthy(at) {
            return Ok(());
        }
        for server in &all {
            let running = vec![Event::Add(at, *server), Event::Promote(at, *server)];
            for change in if world.servers[*server].running {
                running
            } else {
                vec![Event::Remove(at, *server)]
            } {
                let sends = all.iter().map(|to| Event::Send(at, *to, ALL));
                let changed: Vec<Event> = sends.chain([Event::Commit(at), change]).collect();
                changed.iter().try_for_each(|event| world.apply(event))?;
            }
            world.apply(&Event::Ready(*server))?;
        }
    }
    if world.has_lost_majority {
        return Ok(());
    }
    Err(format!(
        "all servers have returned, but with leader {:?} there is no healthy cluster",
        world.leader()
    ))
}

/// The limits of random schedules.
#[derive(Clone, Copy)]
pub struct Draws {
    /// One above the highest kind of event.
    pub kinds: u8,
    /// The highest number of draws in a schedule.
    pub length: usize,
    /// The number of servers.
    pub size: usize,
}

/// Does [`search_with`] for the events of [`crate::schedule`].
pub fn search(
    cases: u32,
    size: usize,
    fails: impl Fn(&[Draw]) -> Option<String>,
) -> Option<(String, Vec<Draw>)> {
    let draws = Draws {
        kinds: KINDS,
        length: LENGTH,
        size,
    };
    search_with(cases, draws, fails)
}

/// Runs this number of random schedules. Returns the first failure, with the shortest schedule that
/// causes it.
pub fn search_with(
    cases: u32,
    limits: Draws,
    fails: impl Fn(&[Draw]) -> Option<String>,
) -> Option<(String, Vec<Draw>)> {
    let mut random = Rng::with_seed(SEED);
    for _ in 0..schedules(cases) {
        let mut draw = || {
            (
                random.u8(..limits.kinds),
                random.usize(..2 * limits.size),
                random.usize(..limits.size),
                random.u8(..),
            )
        };
        let length = 1 + draw().3 as usize * limits.length / 256;
        let draws: Vec<Draw> = (0..length).map(|_| draw()).collect();
        if let Some(failure) = fails(&draws) {
            return Some(shortest(failure, draws, fails));
        }
    }
    None
}

/// Returns how many schedules a search runs.
pub fn schedules(short: u32) -> u32 {
    let long = std::env::var("CONVENE_SCHEDULES").ok();
    long.and_then(|it| it.parse().ok()).unwrap_or(short)
}

/// Leaves out each draw without which the schedule still fails.
pub fn shortest<T: Clone, Failure>(
    mut failure: Failure,
    mut draws: Vec<T>,
    fails: impl Fn(&[T]) -> Option<Failure>,
) -> (Failure, Vec<T>) {
    let mut at = draws.len();
    while at > 0 {
        at -= 1;
        let mut shorter = draws.clone();
        shorter.remove(at);
        if let Some(same) = fails(&shorter) {
            (draws, failure) = (shorter, same);
        }
    }
    (failure, draws)
}

/// Searches for a schedule in which a leader lacks a write, or the servers do not return. Returns the events.
pub fn search_world(cases: u32, world: &World, and_return: bool) -> Option<(String, Vec<Event>)> {
    let fails = |draws: &[Draw]| run(world.clone(), draws, and_return).1.err();
    let (failure, draws) = search(cases, world.servers.len(), fails)?;
    Some((failure, run(world.clone(), &draws, and_return).0))
}
