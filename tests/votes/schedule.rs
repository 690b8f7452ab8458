//! Builds schedules from random draws, and provides named helpers for common event sequences.

use crate::raft::{ALL_ENTRIES, Cluster};
use crate::search::{Draw, Draws};
use crate::world::{Event, World};

/// Returns the bounds of the draws for [`events`].
pub fn draws(size: usize) -> Draws {
    Draws {
        kinds: 184,
        length: 90,
        size,
    }
}

/// Maps a random draw to an event, or to a sequence of events that usually occur together.
pub fn events(world: &World, draw: &Draw) -> Vec<Event> {
    let (kind, a, b, some) = (draw.kind, draw.a, draw.b, draw.some.clone());
    let (size, all) = (world.size(), world.all());
    let leader = world.leader().filter(|_| draw.is_at_leader).unwrap_or(a);
    let start = |server| started(&[server], size);
    match kind {
        0..18 => elected(a, &some),
        18..20 => vec![Event::Stand(a), Event::Ask(a, some)],
        20..22 => vec![Event::Ask(a, some), Event::Win(a)],
        22..36 => written(leader, &some),
        36..50 => replicated(leader, &[b]),
        50..54 => vec![Event::Send(leader, b, some.len())],
        54..56 => vec![Event::Commit(leader)],
        56..58 => vec![Event::Remove(leader, b)],
        58..62 => [vec![Event::Wipe(b), Event::Remove(leader, b)], start(b)].concat(),
        62..67 => [vec![Event::Add(leader, b)], replicated(leader, &[b])].concat(),
        67..71 => vec![Event::Promote(leader, b)],
        71..74 => vec![Event::Cut(a, b)],
        74..77 => vec![Event::Heal(a, b)],
        77..82 => vec![Event::Kill(a)],
        82..85 => vec![Event::Wipe(a)],
        85..87 => [vec![Event::Restore(a, some.len(), b == a)], start(a)].concat(),
        87..90 => vec![Event::Discover(a, some)],
        90..94 => vec![Event::Start(a)],
        100..103 => vec![Event::Reinstall(some)],
        103..106 => [vec![Event::Recover(a, b == a)], start(a)].concat(),
        106..108 => {
            let recovery = vec![Event::Reinstall(vec![]), Event::Recover(a, false)];
            [recovery, start(a), elected(a, &[]), written(a, &[])].concat()
        }
        108..116 => some.iter().map(|server| Event::Ready(*server)).collect(),
        116..119 => vec![Event::Copy(a)],
        119..121 => vec![Event::Api(true)],
        121..126 => vec![Event::Api(false)],
        126..128 => vec![Event::Scale(1 + b)],
        128..132 => vec![Event::Scale(size)],
        132..134 => vec![Event::Interrupt, Event::Start(a)],
        134..138 => left(leader, b),
        138..140 => vec![Event::RecordRemoval(b), Event::Remove(leader, b)],
        140..142 => vec![Event::RecordRemoval(b)],
        142..146 => joined(leader, b, size),
        146 => vec![Event::Backup],
        147 => [vec![Event::RestoreAll(b == a)], started(&all, size)].concat(),
        148 => vec![Event::DeleteMarker],
        149..152 => vec![Event::Kill(b), Event::CleanUp(leader, b)],
        152..154 => vec![Event::Lose(some)],
        // All servers but one lose their disks.
        154 => vec![Event::Lose(
            all.into_iter().filter(|server| *server != a).collect(),
        )],
        155..157 => vec![Event::Unmount(a)],
        157..159 => vec![Event::Mount(a)],
        159 => vec![Event::Move(a)],
        170..172 => vec![Event::Leave(a)],
        172..174 => vec![Event::Stop(a)],
        174 => some.into_iter().map(Event::Stop).collect(),
        175 => scaled_down(1 + b, size),
        176..179 => vec![Event::Interrupt],
        179..181 => vec![Event::Replace(b)],
        _ => start(a),
    }
}

/// Returns the events of a server leaving the cluster and stopping.
pub fn left(leader: usize, server: usize) -> Vec<Event> {
    vec![
        Event::Leave(server),
        Event::Remove(leader, server),
        Event::Send(leader, server, ALL_ENTRIES),
        Event::Commit(leader),
        Event::Stop(server),
    ]
}

/// Returns the events of a scale-down to `replicas` in which the surplus servers stop without
/// having left.
pub fn scaled_down(replicas: usize, size: usize) -> Vec<Event> {
    let stops = (replicas..size).map(Event::Stop);
    [Event::Scale(replicas)].into_iter().chain(stops).collect()
}

/// Returns the events of a server starting, joining and being promoted to voter.
fn joined(leader: usize, server: usize, size: usize) -> Vec<Event> {
    [
        started(&[server], size),
        vec![Event::Add(leader, server)],
        replicated(leader, &[server]),
        vec![Event::Promote(leader, server)],
        replicated(leader, &[server]),
        vec![Event::Ready(server)],
    ]
    .concat()
}

pub fn elected(server: usize, by: &[usize]) -> Vec<Event> {
    vec![
        Event::Stand(server),
        Event::Ask(server, by.to_vec()),
        Event::Win(server),
    ]
}

/// Returns the events of a write that leader `at` replicates to the servers `to`. The write is
/// acknowledged if a majority has it.
pub fn written(at: usize, to: &[usize]) -> Vec<Event> {
    [vec![Event::Write(at)], replicated(at, to)].concat()
}

/// Returns the events of leader `at` replicating its log to the servers `to` and committing.
pub fn replicated(at: usize, to: &[usize]) -> Vec<Event> {
    let sends = to.iter().map(|to| Event::Send(at, *to, ALL_ENTRIES));
    sends.chain([Event::Commit(at)]).collect()
}

/// Returns the events of `servers` discovering their peers and starting.
pub fn started(servers: &[usize], all: usize) -> Vec<Event> {
    let start = |server: &usize| {
        let others = (0..all).collect();
        vec![Event::Discover(*server, others), Event::Start(*server)]
    };
    servers.iter().flat_map(start).collect()
}
