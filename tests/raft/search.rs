//! Runs random schedules and shrinks the first one that fails.

use fastrand::Rng;

pub const SEED: u64 = 7;

/// Random values that a model maps to one or more events.
#[derive(Clone)]
pub struct Draw {
    pub kind: u8,
    /// `a` and `b` are server ordinals.
    pub a: usize,
    pub b: usize,
    /// Whether a leader event applies to the current leader rather than to server `a`.
    pub is_at_leader: bool,
    /// A random subset of the servers.
    pub subset: Vec<usize>,
}

/// The bounds of a random schedule.
#[derive(Clone, Copy)]
pub struct DrawBounds {
    /// The exclusive upper bound of [`Draw::kind`].
    pub kinds: u8,
    /// The maximum number of draws in a schedule.
    pub length: usize,
    /// The number of servers.
    pub size: usize,
}

/// Runs `cases` random schedules. Shrinks the first one that fails, and returns its failure.
pub fn search(
    cases: usize,
    limits: DrawBounds,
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
        subset: (0..size).filter(|at| bits & (1 << at) != 0).collect(),
    };
    (0..schedules(cases)).find_map(|_| {
        let length = 1 + usize::from(numbers().3) * limits.length / 256;
        let draws: Vec<Draw> = (0..length).map(|_| draw(numbers())).collect();
        Some(shrink(fails(&draws)?, draws, &fails).0)
    })
}

/// Returns the number of schedules to run: `CONVENE_SCHEDULES` if set, otherwise `default`.
pub fn schedules(default: usize) -> usize {
    let configured = std::env::var("CONVENE_SCHEDULES").ok();
    configured.and_then(|it| it.parse().ok()).unwrap_or(default)
}

/// Shrinks a failing schedule by dropping every draw that the failure does not depend on.
pub fn shrink<T: Clone, Failure>(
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
