//! Generates random clusters and schedules: failures first, then a rescue interleaved with further
//! events.

use super::consul::ALL;
use super::events::Event;
use super::trial::{Move, Names};
use super::world::{Fault, Past, SERVERS, Setup, Storage};
use fastrand::Rng;

const FAULTS: [Fault; 10] = [
    Fault::Crashes,
    Fault::OffTooLong,
    Fault::KeptApart,
    Fault::Pending,
    Fault::NodeOff,
    Fault::NodeOff,
    Fault::KubeletOff,
    Fault::Slow,
    Fault::Slow,
    Fault::PortClosed,
];

pub fn setup(random: &mut Rng) -> Setup {
    let (size, has_convene) = (
        [1, 3, 3, 3, 3, 5, 5, 5][random.usize(..8)],
        random.u8(..6) == 0,
    );
    let storage = match random.u8(..8) {
        0 if !has_convene => Storage::EmptyDir,
        1 if !has_convene => Storage::HostPath,
        _ => Storage::Claim,
    };
    let past = match random.u8(..6) {
        _ if size == SERVERS || storage != Storage::Claim || has_convene => Past::Nothing,
        0 => Past::Shrunk,
        1 => Past::Predecessor,
        _ => Past::Nothing,
    };
    Setup {
        size,
        storage,
        past,
        has_convene,
        keeps_addresses: has_convene || random.u8(..5) == 0,
        is_ordered: !has_convene && random.u8(..5) == 0,
        cleans_up: random.bool(),
        has_connect: random.bool(),
        hides_facts: random.u8(..5) == 0,
    }
}

pub fn moves(random: &mut Rng, Setup { size, .. }: Setup) -> Vec<Move> {
    let mut moves = Vec::new();
    for _ in 0..random.usize(1..=5) {
        for _ in 0..random.usize(..3) {
            moves.push(Move::World(daily(random, size)));
        }
        moves.push(Move::World(accident(random, size)));
    }
    if random.u8(..4) > 0 {
        moves.push(Move::World(Event::Kubelet));
    }
    moves.push(Move::Begin(0, names(random, size)));
    for _ in 0..random.usize(..12) {
        let terminal = usize::from(random.u8(..6) == 0);
        moves.push(match random.u8(..20) {
            0..8 => Move::Round(terminal),
            8 => Move::Fail(terminal),
            9 => Move::Finish(terminal),
            10 => Move::Begin(random.usize(..2), names(random, size)),
            11 => Move::World(accident(random, size)),
            12 | 13 => Move::World(Event::Heal(some(random, size))),
            14 => Move::World(Event::Kubelet),
            _ => Move::World(daily(random, size)),
        });
    }
    moves.push(Move::Finish(0));
    moves.push(Move::World(Event::Write(some(random, size))));
    moves
}

/// Picks one server, or about half of them.
fn some(random: &mut Rng, size: usize) -> Vec<usize> {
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

fn names(random: &mut Rng, size: usize) -> Names {
    match random.u8(..8) {
        0..4 => Names::Nobody,
        4..7 => Names::Broken,
        _ => Names::These(some(random, size)),
    }
}

fn daily(random: &mut Rng, size: usize) -> Event {
    match random.u8(..16) {
        0..5 => Event::Write(some(random, size)),
        5 => Event::Write(ALL.to_vec()),
        6 => Event::Elect(random.usize(..size)),
        7 => Event::Autopilot,
        8 => Event::Kubelet,
        9..13 => Event::Settle(random.usize(..size)),
        13 => Event::Restart(ALL.to_vec()),
        14 => Event::Heal(some(random, size)),
        _ => Event::RepairJoinList,
    }
}

fn accident(random: &mut Rng, size: usize) -> Event {
    let servers = some(random, size);
    match random.u8(..32) {
        0..7 => Event::DeleteClaims(servers),
        7 | 8 => Event::Wipe(servers),
        9 | 10 => Event::Unmount(servers),
        11 | 12 => Event::Damage(servers),
        13..22 => Event::Suffer(FAULTS[random.usize(..FAULTS.len())], servers),
        22 => Event::DeletePods(servers),
        23 => Event::DeletePods(ALL.to_vec()),
        24 => Event::Leave(random.usize(..size)),
        25 | 26 => Event::BreakJoinList,
        27 | 28 => Event::Scale(random.usize(..=SERVERS)),
        29 => Event::BadRollout,
        30 => Event::GoodRollout,
        _ => Event::Secede(random.usize(..size)),
    }
}

/// Generates a schedule with a rare scenario: disks are restored from older copies, the operator
/// declares unmounted disks lost or chooses between two clusters, or a controller reverts steps.
pub fn rare_moves(random: &mut Rng, setup: Setup) -> Vec<Move> {
    let (size, all) = (setup.size, ALL.to_vec());
    let servers = some(random, size);
    let (mut events, names) = match random.u8(..4) {
        0 => {
            let mut events = vec![Event::Backup(all.clone())];
            events.extend((0..random.usize(1..4)).map(|_| daily(random, size)));
            events.extend([
                Event::Write(all.clone()),
                Event::BreakJoinList,
                Event::Restore(servers),
                Event::DeletePods(all),
            ]);
            (events, Names::Nobody)
        }
        // Without a PVC, such a disk cannot be fenced.
        1 if setup.storage == Storage::Claim => (vec![Event::Unmount(servers)], Names::Empty),
        2 => {
            let stray = random.usize(..size);
            let others = (0..size).filter(|at| *at != stray).collect();
            let names = [
                Names::Nobody,
                Names::These(vec![stray]),
                Names::These(others),
            ];
            let mut events = vec![
                Event::Secede(stray),
                Event::Restart(all.clone()),
                Event::Settle(random.usize(..size)),
            ];
            events.extend(vec![Event::Write(all); random.usize(..3)]);
            (events, random.choice(names).unwrap())
        }
        _ => {
            let changes = [Event::BadRollout, Event::Scale(random.usize(..size))];
            (
                vec![Event::SelfHeal, random.choice(changes).unwrap()],
                Names::Nobody,
            )
        }
    };
    if random.u8(..3) == 0 {
        events.push(accident(random, size));
    }
    events.push(Event::Kubelet);
    let mut moves = Vec::from_iter(events.into_iter().map(Move::World));
    moves.push(Move::Begin(0, names));
    for _ in 0..random.usize(..5) {
        moves.push(match random.u8(..6) {
            0 => Move::Fail(0),
            1 => Move::World(Event::Settle(random.usize(..size))),
            _ => Move::Round(0),
        });
    }
    moves.push(Move::Finish(0));
    moves
}
