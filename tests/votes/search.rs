//! Runs random schedules, and finds the shortest one that fails.

use fastrand::Rng;

pub const SEED: u64 = 7;

/// Random numbers from which a model makes one or more events.
#[derive(Clone)]
pub struct Draw {
    pub kind: u8,
    /// Two servers.
    pub a: usize,
    pub b: usize,
    /// Whether an event of a leader happens at the current leader, and not at server `a`.
    pub is_at_leader: bool,
    pub some: Vec<usize>,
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

/// Runs this number of random schedules. Returns the failure of the first one that fails, after it
/// was made as short as possible.
pub fn search(
    cases: usize,
    limits: Draws,
    fails: impl Fn(&[Draw]) -> Option<String>,
) -> Option<String> {
    let (mut random, size) = (Rng::with_seed(SEED), limits.size);
    let mut numbers = || {
        (
            random.u8(..limits.kinds),
            random.usize(..2 * size),
            random.usize(..size),
            random.u8(..),
        )
    };
    let draw = |(kind, a, b, bits): (u8, usize, usize, u8)| Draw {
        kind,
        a: a % size,
        b,
        is_at_leader: a >= size,
        some: (0..size).filter(|at| bits & (1 << at) != 0).collect(),
    };
    (0..schedules(cases)).find_map(|_| {
        let length = 1 + usize::from(numbers().3) * limits.length / 256;
        let draws: Vec<Draw> = (0..length).map(|_| draw(numbers())).collect();
        Some(shortest(fails(&draws)?, draws, &fails).0)
    })
}

/// Returns how many schedules a search runs.
pub fn schedules(short: usize) -> usize {
    let long = std::env::var("CONVENE_SCHEDULES").ok();
    long.and_then(|it| it.parse().ok()).unwrap_or(short)
}

/// Leaves out each draw without which the schedule still fails.
pub fn shortest<T: Clone, Failure>(
    mut failure: Failure,
    mut draws: Vec<T>,
    fails: impl Fn(&[T]) -> Option<Failure>,
) -> (Failure, Vec<T>) {
    for at in (0..draws.len()).rev() {
        let mut shorter = draws.clone();
        shorter.remove(at);
        if let Some(same) = fails(&shorter) {
            (draws, failure) = (shorter, same);
        }
    }
    (failure, draws)
}
