//! Generates random clusters and schedules: failures first, then a rescue interleaved with further
//! events.

use super::events::WorldEvent;
use super::world::{ALL, Installation, LeftoverPvcs, SERVERS, ServerFault, VolumeKind};
use fastrand::Rng;

const FAULTS: [ServerFault; 11] = [
    ServerFault::Crashes,
    ServerFault::OfflineTooLong,
    ServerFault::AntiAffinity,
    ServerFault::Pending,
    ServerFault::NodeOff,
    ServerFault::NodeOff,
    ServerFault::KubeletOff,
    ServerFault::Slow,
    ServerFault::Slow,
    ServerFault::PortClosed,
    ServerFault::ExecFails,
];

/// The actions that [`Move::Break`] breaks. A PVC that cannot be deleted only causes a warning.
const BREAKABLE_ACTIONS: [&str; 4] = ["Save", "MoveDataAside", "ForceLeader", "Join"];

/// One item of a schedule. The number selects one of two terminals, so that two rescues can run
/// concurrently.
#[derive(Debug, Clone)]
pub enum Move {
    World(WorldEvent),
    /// Starts a rescue in this terminal, interrupting any that is running there.
    Begin(usize, LostServers),
    /// One round of the rescue: it collects a view and acts on it.
    Round(usize),
    /// Like [`Self::Round`], but the action fails.
    Fail(usize),
    /// From now on, every action with this name fails.
    Break(&'static str),
    /// The rescue runs to completion.
    Finish(usize),
}

/// The servers that the operator passes to `--lost`. A server on a node that is still running is
/// never included.
#[derive(Debug, Clone)]
pub enum LostServers {
    Nobody,
    /// The servers whose disks are empty or corrupt, or whose node is gone.
    Broken,
    These(Vec<usize>),
    /// The servers that look empty. This is the only variant that includes merely unmounted disks.
    Empty,
}

pub fn setup(random: &mut Rng) -> Installation {
    let (size, has_convene) = (
        [1, 3, 3, 3, 3, 5, 5, 5][random.usize(..8)],
        random.u8(..6) == 0,
    );
    let storage = match random.u8(..8) {
        0 if !has_convene => VolumeKind::EmptyDir,
        1 if !has_convene => VolumeKind::HostPath,
        _ => VolumeKind::Claim,
    };
    let leftover_pvcs = match random.u8(..6) {
        _ if size == SERVERS || storage != VolumeKind::Claim || has_convene => {
            LeftoverPvcs::Nothing
        }
        0 => LeftoverPvcs::Shrunk,
        1 => LeftoverPvcs::Predecessor,
        _ => LeftoverPvcs::Nothing,
    };
    Installation {
        size,
        storage,
        leftover_pvcs,
        has_convene,
        keeps_addresses: has_convene || random.u8(..5) == 0,
        is_ordered: !has_convene && random.u8(..5) == 0,
        removes_dead_servers: random.bool(),
        has_connect: random.bool(),
        acls_deny: random.u8(..5) == 0,
    }
}

pub fn moves(random: &mut Rng, Installation { size, .. }: Installation) -> Vec<Move> {
    let mut moves = Vec::new();
    for _ in 0..random.usize(1..=5) {
        for _ in 0..random.usize(..3) {
            moves.push(Move::World(routine_event(random, size)));
        }
        moves.push(Move::World(failure_event(random, size)));
    }
    if random.u8(..4) > 0 {
        moves.push(Move::World(WorldEvent::Kubelet));
    }
    if random.u8(..6) == 0 {
        moves.push(Move::Break(random.choice(BREAKABLE_ACTIONS).unwrap()));
    }
    moves.push(Move::Begin(0, lost_servers(random, size)));
    for _ in 0..random.usize(..12) {
        let terminal = usize::from(random.u8(..6) == 0);
        moves.push(match random.u8(..20) {
            0..8 => Move::Round(terminal),
            8 => Move::Fail(terminal),
            9 => Move::Finish(terminal),
            10 => Move::Begin(random.usize(..2), lost_servers(random, size)),
            11 => Move::World(failure_event(random, size)),
            12 | 13 => Move::World(WorldEvent::Heal(subset(random, size))),
            14 => Move::World(WorldEvent::Kubelet),
            _ => Move::World(routine_event(random, size)),
        });
    }
    moves.push(Move::Finish(0));
    moves.push(Move::World(WorldEvent::Write(subset(random, size))));
    moves
}

/// Picks one server, or about half of them.
fn subset(random: &mut Rng, size: usize) -> Vec<usize> {
    if random.u8(..3) == 0 {
        return vec![random.usize(..size)];
    }
    let mut servers = ALL[..size].to_vec();
    random.shuffle(&mut servers);
    servers.truncate(size / 2 + random.usize(..4).min(1));
    servers.extend((size..SERVERS).filter(|_| random.bool()));
    servers.sort_unstable();
    servers
}

fn lost_servers(random: &mut Rng, size: usize) -> LostServers {
    match random.u8(..8) {
        0..4 => LostServers::Nobody,
        4..7 => LostServers::Broken,
        _ => LostServers::These(subset(random, size)),
    }
}

fn routine_event(random: &mut Rng, size: usize) -> WorldEvent {
    match random.u8(..16) {
        0..5 => WorldEvent::Write(subset(random, size)),
        5 => WorldEvent::Write(ALL.to_vec()),
        6 => WorldEvent::Elect(random.usize(..size)),
        7 => WorldEvent::Autopilot,
        8 => WorldEvent::Kubelet,
        9..13 => WorldEvent::Settle(random.usize(..size)),
        13 => WorldEvent::Restart(ALL.to_vec()),
        14 => WorldEvent::Heal(subset(random, size)),
        _ => WorldEvent::RepairJoinList,
    }
}

fn failure_event(random: &mut Rng, size: usize) -> WorldEvent {
    let servers = subset(random, size);
    match random.u8(..32) {
        0..7 => WorldEvent::DeleteClaims(servers),
        7 | 8 => WorldEvent::Wipe(servers),
        9 | 10 => WorldEvent::Unmount(servers),
        11 | 12 => WorldEvent::Damage(servers),
        13..22 => WorldEvent::Inject(FAULTS[random.usize(..FAULTS.len())], servers),
        22 => WorldEvent::DeletePods(servers),
        23 => WorldEvent::DeletePods(ALL.to_vec()),
        24 => WorldEvent::Leave(random.usize(..size)),
        25 | 26 => WorldEvent::BreakJoinList,
        27 | 28 => WorldEvent::Scale(random.usize(..=SERVERS)),
        29 => WorldEvent::BadRollout,
        30 => WorldEvent::GoodRollout,
        _ => WorldEvent::SplitOff(random.usize(..size)),
    }
}

/// Generates a schedule with a rare scenario: disks are restored from older copies, a controller
/// reverts steps, or the operator chooses between two clusters or declares unmounted disks,
/// unresponsive servers or all data lost.
pub fn rare_moves(random: &mut Rng, setup: Installation) -> Vec<Move> {
    let (size, all) = (setup.size, ALL.to_vec());
    let servers = subset(random, size);
    let (mut events, lost_servers) = match random.u8(..7) {
        0 => {
            let mut events = vec![WorldEvent::Backup(all.clone())];
            events.extend((0..random.usize(1..4)).map(|_| routine_event(random, size)));
            events.extend([
                WorldEvent::Write(all.clone()),
                WorldEvent::BreakJoinList,
                WorldEvent::Restore(servers),
                WorldEvent::DeletePods(all),
            ]);
            (events, LostServers::Nobody)
        }
        // Without a PVC, such a disk cannot be fenced.
        1 if setup.storage == VolumeKind::Claim => {
            (vec![WorldEvent::Unmount(servers)], LostServers::Empty)
        }
        2 => {
            let destroy = [WorldEvent::Wipe, WorldEvent::Damage];
            let events = vec![destroy[random.usize(..2)](all), WorldEvent::Settle(0)];
            (events, LostServers::Broken)
        }
        3 => {
            let events = vec![
                WorldEvent::Inject(ServerFault::Crashes, vec![random.usize(..size)]),
                WorldEvent::Settle(random.usize(..size)),
                WorldEvent::Inject(ServerFault::Slow, subset(random, size)),
            ];
            (events, LostServers::These(servers))
        }
        4 | 5 => {
            let stray = random.usize(..size);
            let others = (0..size).filter(|at| *at != stray).collect();
            let lost_servers = [
                LostServers::Nobody,
                LostServers::These(vec![stray]),
                LostServers::These(others),
            ];
            let mut events = vec![
                WorldEvent::SplitOff(stray),
                WorldEvent::Restart(all.clone()),
                WorldEvent::Settle(random.usize(..size)),
            ];
            events.extend(vec![WorldEvent::Write(all); random.usize(..3)]);
            if random.bool() {
                events.push(WorldEvent::Inject(
                    ServerFault::Slow,
                    vec![random.usize(..size)],
                ));
            }
            (events, random.choice(lost_servers).unwrap())
        }
        _ => {
            let changes = [
                WorldEvent::BadRollout,
                WorldEvent::Scale(random.usize(..size)),
            ];
            (
                vec![WorldEvent::SelfHeal, random.choice(changes).unwrap()],
                LostServers::Nobody,
            )
        }
    };
    if random.u8(..3) == 0 {
        events.push(failure_event(random, size));
    }
    events.push(WorldEvent::Kubelet);
    let mut moves = Vec::from_iter(events.into_iter().map(Move::World));
    moves.push(Move::Begin(0, lost_servers));
    for _ in 0..random.usize(..5) {
        moves.push(match random.u8(..6) {
            0 => Move::Fail(0),
            1 => Move::World(WorldEvent::Settle(random.usize(..size))),
            _ => Move::Round(0),
        });
    }
    moves.push(Move::Finish(0));
    moves
}
