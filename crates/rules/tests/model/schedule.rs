//! Builds schedules from random draws, and provides named helpers for common event sequences.

use crate::world::{DiskEvent, DiskWorld};
use raft::search::{Draw, DrawBounds};
use raft::{ALL_ENTRIES, RaftCluster};

/// Returns the bounds of the draws for [`events`].
pub fn draws(size: usize) -> DrawBounds {
    DrawBounds {
        kinds: 196,
        length: 90,
        size,
    }
}

/// Maps a random draw to an event, or to a sequence of events that usually occur together.
pub fn events(world: &DiskWorld, draw: &Draw) -> Vec<DiskEvent> {
    let (kind, a, b, subset) = (draw.kind, draw.a, draw.b, draw.subset.clone());
    let (size, all) = (world.size(), world.all());
    let leader = match world.leader() {
        Some(leader) if draw.is_at_leader => leader,
        _ => a,
    };
    let start = |server| started(&[server], size);
    // The width of each range is the event's weight.
    match kind {
        0..18 => elected(a, &subset),
        18..20 => vec![DiskEvent::Campaign(a), DiskEvent::RequestVotes(a, subset)],
        20..22 => vec![DiskEvent::RequestVotes(a, subset), DiskEvent::Win(a)],
        22..36 => written(leader, &subset),
        36..50 => replicated(leader, &[b]),
        50..54 => vec![DiskEvent::Send(leader, b, subset.len())],
        54..56 => vec![DiskEvent::Commit(leader)],
        56..58 => vec![DiskEvent::Remove(leader, b)],
        58..62 => [
            vec![DiskEvent::Wipe(b), DiskEvent::Remove(leader, b)],
            start(b),
        ]
        .concat(),
        62..67 => [vec![DiskEvent::Add(leader, b)], replicated(leader, &[b])].concat(),
        67..71 => vec![DiskEvent::Promote(leader, b)],
        71..74 => vec![DiskEvent::Cut(a, b)],
        74..77 => vec![DiskEvent::Heal(a, b)],
        77..82 => vec![DiskEvent::Kill(a)],
        82..85 => vec![DiskEvent::Wipe(a)],
        85..87 => [vec![DiskEvent::Restore(a, subset.len(), b == a)], start(a)].concat(),
        87..90 => vec![DiskEvent::Discover(a, subset)],
        90..94 => vec![DiskEvent::Start(a)],
        100..103 => vec![DiskEvent::Reinstall(subset)],
        103 => [vec![DiskEvent::Kill(a), DiskEvent::Recover(a)], start(a)].concat(),
        104..106 => [vec![DiskEvent::Recover(a)], start(a)].concat(),
        106..108 => {
            let recovery = vec![DiskEvent::Reinstall(vec![]), DiskEvent::Recover(a)];
            [recovery, start(a), elected(a, &[]), written(a, &[])].concat()
        }
        108..116 => subset
            .iter()
            .map(|server| DiskEvent::Ready(*server))
            .collect(),
        116..119 => vec![DiskEvent::Copy(a)],
        119..121 => vec![DiskEvent::Api(true)],
        121..126 => vec![DiskEvent::Api(false)],
        126..128 => vec![DiskEvent::Scale(1 + b)],
        128..132 => vec![DiskEvent::Scale(size)],
        132..134 => vec![DiskEvent::Interrupt, DiskEvent::Start(a)],
        134..138 => left(leader, b),
        138..140 => vec![DiskEvent::RecordRemoval(b), DiskEvent::Remove(leader, b)],
        140..142 => vec![DiskEvent::RecordRemoval(b)],
        142..146 => joined(leader, b, size),
        146 => vec![DiskEvent::Backup],
        147 => [vec![DiskEvent::RestoreAll(b == a)], started(&all, size)].concat(),
        148 => vec![DiskEvent::DeleteMarker],
        149..152 => vec![DiskEvent::Kill(b), DiskEvent::CleanUp(leader, b)],
        152..154 => vec![DiskEvent::Lose(subset)],
        // All servers but one lose their disks.
        154 => vec![DiskEvent::Lose(
            all.into_iter().filter(|server| *server != a).collect(),
        )],
        155..157 => vec![DiskEvent::Unmount(a)],
        157..159 => vec![DiskEvent::Mount(a)],
        159 => vec![DiskEvent::Move(a)],
        160..162 => vec![DiskEvent::ReadMarker(a)],
        162..165 => [
            vec![
                DiskEvent::Ready(a),
                DiskEvent::Restore(a, subset.len(), false),
            ],
            start(a),
        ]
        .concat(),
        170..172 => vec![DiskEvent::Leave(a)],
        172..174 => vec![DiskEvent::Stop(a)],
        174 => subset.into_iter().map(DiskEvent::Stop).collect(),
        175 => scaled_down(1 + b, size),
        176..179 => vec![DiskEvent::Interrupt],
        179..181 => vec![DiskEvent::Replace(b)],
        184..186 => vec![DiskEvent::QueryPeers(b)],
        186..189 => vec![DiskEvent::Poll(b)],
        189 => vec![DiskEvent::Exit(b)],
        // Gossip loses the leave, so the server requests its removal.
        190..193 => [
            vec![DiskEvent::Leave(b), DiskEvent::Poll(b), DiskEvent::Poll(b)],
            replicated(leader, &subset),
        ]
        .concat(),
        // The agent exits between two queries.
        193..196 => [
            vec![
                DiskEvent::Leave(b),
                DiskEvent::QueryPeers(b),
                DiskEvent::Remove(leader, b),
            ],
            replicated(leader, &subset),
            vec![DiskEvent::Exit(b), DiskEvent::Poll(b), DiskEvent::Poll(b)],
        ]
        .concat(),
        _ => start(a),
    }
}

/// Returns the events of a server leaving the cluster and stopping.
pub fn left(leader: usize, server: usize) -> Vec<DiskEvent> {
    vec![
        DiskEvent::Leave(server),
        DiskEvent::Remove(leader, server),
        DiskEvent::Send(leader, server, ALL_ENTRIES),
        DiskEvent::Commit(leader),
        DiskEvent::Stop(server),
    ]
}

/// Returns the events of a scale-down to `replicas` in which the surplus servers stop without
/// having left.
pub fn scaled_down(replicas: usize, size: usize) -> Vec<DiskEvent> {
    let stops = (replicas..size).map(DiskEvent::Stop);
    [DiskEvent::Scale(replicas)]
        .into_iter()
        .chain(stops)
        .collect()
}

/// Returns the events of a server starting, joining and being promoted to voter.
fn joined(leader: usize, server: usize, size: usize) -> Vec<DiskEvent> {
    [
        started(&[server], size),
        vec![DiskEvent::Add(leader, server)],
        replicated(leader, &[server]),
        vec![DiskEvent::Promote(leader, server)],
        replicated(leader, &[server]),
        vec![DiskEvent::Ready(server)],
    ]
    .concat()
}

/// Returns the events of `server` campaigning and requesting the votes of the servers `by`.
pub fn elected(server: usize, by: &[usize]) -> Vec<DiskEvent> {
    vec![
        DiskEvent::Campaign(server),
        DiskEvent::RequestVotes(server, by.to_vec()),
        DiskEvent::Win(server),
    ]
}

/// Returns the events of a write that leader `at` replicates to the servers `to`. The write is
/// acknowledged if a majority has it.
pub fn written(at: usize, to: &[usize]) -> Vec<DiskEvent> {
    [vec![DiskEvent::Write(at)], replicated(at, to)].concat()
}

/// Returns the events of leader `at` replicating its log to the servers `to` and committing.
pub fn replicated(at: usize, to: &[usize]) -> Vec<DiskEvent> {
    let sends = to.iter().map(|to| DiskEvent::Send(at, *to, ALL_ENTRIES));
    sends.chain([DiskEvent::Commit(at)]).collect()
}

/// Returns the events of `servers` discovering their peers and starting.
pub fn started(servers: &[usize], all: usize) -> Vec<DiskEvent> {
    let start = |server: &usize| {
        let others = (0..all).collect();
        vec![
            DiskEvent::Discover(*server, others),
            DiskEvent::Start(*server),
        ]
    };
    servers.iter().flat_map(start).collect()
}
