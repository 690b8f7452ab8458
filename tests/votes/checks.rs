//! Runs a schedule in the [`World`] and checks the resulting cluster.

use crate::raft::Cluster;
use crate::rules::Rules;
use crate::schedule::{draws, elected, events, replicated};
use crate::search::search;
use crate::world::{Event, World};

/// Plays a schedule with no limit on the number of lost servers, and returns the resulting cluster.
pub fn run(rules: Rules, size: usize, schedule: &[Vec<Event>]) -> Result<World, String> {
    let mut world = World::formed(size, rules, size);
    world.play(&schedule.concat())?;
    Ok(world)
}

/// Asserts that a schedule loses a write under the weakened `rules`, but not under convene's.
/// Returns the cluster that convene's rules produce.
#[track_caller]
pub fn loses_only_under(rules: Rules, size: usize, schedule: &[Vec<Event>]) -> World {
    let lost = run(rules, size, schedule).expect_err("nothing is lost");
    assert!(lost.contains("without the acknowledged"), "{lost}");
    run(Rules::Convene, size, schedule).unwrap()
}

/// Asserts [`loses_only_under`] for three servers. Under convene's rules, `server` must not have
/// started, and the cluster must become healthy once all servers are back.
#[track_caller]
pub fn waits_unless(rules: Rules, server: usize, schedule: &[Vec<Event>]) {
    let world = loses_only_under(rules, 3, schedule);
    assert!(!world.runs(server), "a server without its data runs");
    all_return(world).unwrap();
}

/// Searches for a schedule in which a leader lacks an acknowledged write, or after which `check`
/// fails.
pub fn search_world(
    cases: usize,
    formed: &World,
    check: fn(World) -> Result<(), String>,
) -> Option<String> {
    search(cases, draws(formed.size()), |draws| {
        let (mut world, mut schedule) = (formed.clone(), Vec::new());
        let played = draws.iter().try_for_each(|draw| {
            let begun = schedule.len();
            schedule.extend(events(&world, draw));
            world.play(&schedule[begun..])
        });
        let failure = played.and_then(|()| check(world)).err()?;
        Some(format!("{failure} after {schedule:?}"))
    })
}

/// Brings all servers back, while the leader removes stopped servers and adds and promotes running
/// ones. Fails if the cluster does not become healthy, unless it had lost a majority.
pub fn all_return(mut world: World) -> Result<(), String> {
    let all = world.all();
    repair(&mut world, &all)?;
    for round in 0..10 * all.len() {
        let Some(at) = start_and_elect(&mut world, &all, round)? else {
            continue;
        };
        if world.is_healthy(at) {
            return Ok(());
        }
        for server in all.iter().copied() {
            let changes = if world.runs(server) {
                vec![Event::Add(at, server), Event::Promote(at, server)]
            } else {
                vec![Event::Remove(at, server)]
            };
            for change in changes {
                world.play(&replicated(at, &all))?;
                world.apply(&change)?;
            }
            world.apply(&Event::Ready(server))?;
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

/// Brings back all servers except `absent`, and returns whether they elect a leader.
pub fn lead_again(mut world: World, absent: Option<usize>) -> Result<bool, String> {
    let mut returning = world.all();
    returning.retain(|server| Some(*server) != absent);
    repair(&mut world, &returning)?;
    world.play(absent.map(Event::Kill).as_slice())?;
    for round in 0..4 * world.size() {
        if start_and_elect(&mut world, &returning, round)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Heals all partitions, restores the Kubernetes API and the replica count, and mounts the disks of
/// `servers`.
fn repair(world: &mut World, servers: &[usize]) -> Result<(), String> {
    let all = world.all();
    let mut events = vec![Event::Api(false), Event::Scale(all.len())];
    for a in &all {
        events.extend(all.iter().map(|b| Event::Heal(*a, *b)));
    }
    events.extend(servers.iter().copied().map(Event::Mount));
    world.play(&events)
}

/// Runs one round in which `servers` try to start and hold an election. Returns the leader.
fn start_and_elect(
    world: &mut World,
    servers: &[usize],
    round: usize,
) -> Result<Option<usize>, String> {
    let all = world.all();
    for server in servers {
        world.play(&[
            Event::StepDown(*server),
            Event::Discover(*server, all.clone()),
            Event::Start(*server),
        ])?;
    }
    // Rotate the first candidate. A server with a stale log that always went first could block
    // every election.
    for server in servers.iter().cycle().skip(round).take(servers.len()) {
        if world.leader().is_none() {
            world.play(&elected(*server, &all))?;
        }
    }
    Ok(world.leader())
}
