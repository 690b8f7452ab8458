//! Runs a schedule in the [`DiskWorld`] and checks the resulting cluster.

use crate::rules::StartRules;
use crate::schedule::{draws, elected, events, replicated};
use crate::world::{DiskEvent, DiskWorld};
use raft::RaftCluster;
use raft::search::search;

/// Plays a schedule with no limit on the number of lost servers, and returns the resulting cluster.
pub fn run(
    rules: StartRules,
    size: usize,
    schedule: &[Vec<DiskEvent>],
) -> Result<DiskWorld, String> {
    let mut world = DiskWorld::formed(size, rules, size);
    world.play(&schedule.concat())?;
    Ok(world)
}

/// Asserts that a schedule loses a write under the weakened `rules`, but not under convene's.
/// Returns the cluster that convene's rules produce.
#[track_caller]
pub fn assert_loses_write_only_under(
    rules: StartRules,
    size: usize,
    schedule: &[Vec<DiskEvent>],
) -> DiskWorld {
    let lost = run(rules, size, schedule).expect_err("the weakened rules must lose a write");
    assert!(lost.contains("without the acknowledged"), "{lost}");
    run(StartRules::Convene, size, schedule).unwrap()
}

/// Asserts [`assert_loses_write_only_under`] with three servers. Under convene's rules, `server`
/// must not have started, and the cluster must become healthy once all servers are back.
#[track_caller]
pub fn assert_waits_for_data(rules: StartRules, server: usize, schedule: &[Vec<DiskEvent>]) {
    let world = assert_loses_write_only_under(rules, 3, schedule);
    assert!(!world.runs(server), "a server started without its data");
    heal_cluster(world).unwrap();
}

/// Searches for a schedule in which a leader lacks an acknowledged write, or after which `check`
/// fails.
pub fn search_world(
    cases: usize,
    formed: &DiskWorld,
    check: fn(DiskWorld) -> Result<(), String>,
) -> Option<String> {
    search(cases, draws(formed.size()), |draws| {
        let (mut world, mut schedule) = (formed.clone(), Vec::new());
        let played = draws.iter().try_for_each(|draw| {
            let first_new = schedule.len();
            schedule.extend(events(&world, draw));
            world.play(&schedule[first_new..])
        });
        let failure = played.and_then(|()| check(world)).err()?;
        Some(format!("{failure} after {schedule:?}"))
    })
}

/// Brings all servers back, while the leader removes stopped servers and adds and promotes running
/// ones. Fails if the cluster does not become healthy, unless it had lost a majority.
pub fn heal_cluster(mut world: DiskWorld) -> Result<(), String> {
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
                vec![DiskEvent::Add(at, server), DiskEvent::Promote(at, server)]
            } else {
                vec![DiskEvent::Remove(at, server)]
            };
            for change in changes {
                world.play(&replicated(at, &all))?;
                world.apply(&change)?;
            }
            world.apply(&DiskEvent::Ready(server))?;
        }
    }
    if world.has_lost_majority {
        return Ok(());
    }
    Err(format!(
        "all servers are back, but the cluster is unhealthy (leader: {:?})",
        world.leader()
    ))
}

/// Brings back all servers except `absent`, and returns whether they elect a leader.
pub fn regains_leader(mut world: DiskWorld, absent: Option<usize>) -> Result<bool, String> {
    let mut returning = world.all();
    returning.retain(|server| Some(*server) != absent);
    repair(&mut world, &returning)?;
    world.play(absent.map(DiskEvent::Kill).as_slice())?;
    for round in 0..4 * world.size() {
        if start_and_elect(&mut world, &returning, round)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Heals all partitions, restores the Kubernetes API and the replica count, and mounts the disks of
/// `servers`.
fn repair(world: &mut DiskWorld, servers: &[usize]) -> Result<(), String> {
    let all = world.all();
    let mut events = vec![DiskEvent::Api(false), DiskEvent::Scale(all.len())];
    for a in &all {
        events.extend(all.iter().map(|b| DiskEvent::Heal(*a, *b)));
    }
    events.extend(servers.iter().copied().map(DiskEvent::Mount));
    world.play(&events)
}

/// Runs one round in which `servers` try to start and hold an election. Returns the leader.
fn start_and_elect(
    world: &mut DiskWorld,
    servers: &[usize],
    round: usize,
) -> Result<Option<usize>, String> {
    let all = world.all();
    for server in servers {
        world.play(&[
            DiskEvent::StepDown(*server),
            DiskEvent::Discover(*server, all.clone()),
            DiskEvent::Start(*server),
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
