//! A client that writes during a disturbance.
//!
//! It begins writes at a steady rate, at each agent in turn, without waiting for the earlier ones.
//! So a pause means that the cluster accepted no write, not that one connection hung.

use crate::agent::Agent;
use crate::new_number;
use crate::wait::repeat_during;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

/// 20 writes a second.
pub const WRITE_EVERY: Duration = Duration::from_millis(50);
/// After so many writes, the client asks for the voters.
const WRITES_PER_COUNT: u32 = 4;
const PREFIX: &str = "writes/";

pub struct Writer {
    every: Duration,
    writes: Mutex<Writes>,
}

/// What the client has noticed.
#[derive(Clone)]
pub struct Writes {
    /// When the last disturbance began, and when it ended.
    pub begun: Instant,
    pub end: Instant,
    /// Each acknowledged key, with the time of the answer.
    pub acknowledged: Vec<(Instant, String)>,
    /// When each failed write began.
    pub failed: Vec<Instant>,
    /// How many voters the leader had, each time that this changed.
    pub voters: Vec<(Instant, usize)>,
    /// The acknowledged keys that a server lacked in [`Self::compare_with`].
    pub lost: BTreeSet<String>,
}

impl Writer {
    pub fn new(every: Duration) -> Self {
        Self {
            every,
            writes: Mutex::default(),
        }
    }

    pub fn writes(&self) -> MutexGuard<'_, Writes> {
        self.writes.lock().unwrap()
    }

    /// Writes until `disturb` ends. `agents` returns the agents of that moment, and must not wait.
    pub fn during<T>(
        &self,
        agents: impl Fn() -> Vec<Agent> + Sync,
        disturb: impl FnOnce() -> T,
    ) -> T {
        let agent = |turn: usize| {
            let agents = agents();
            agents.get(turn.checked_rem(agents.len())?).cloned()
        };
        self.writes().begun = Instant::now();
        let (mut writes, mut counts) = (0.., 0..);
        let count = || {
            if let Some(agent) = counts.next().and_then(agent) {
                self.count_voters(&agent);
            }
        };
        thread::scope(|scope| {
            let write = || {
                let agent = writes.next().and_then(agent);
                scope.spawn(|| self.write(agent));
            };
            repeat_during(self.every * WRITES_PER_COUNT, count, || {
                repeat_during(self.every, write, || {
                    let result = disturb();
                    self.writes().end = Instant::now();
                    result
                })
            })
        })
    }

    fn write(&self, agent: Option<Agent>) {
        let (begun, key) = (Instant::now(), format!("{PREFIX}{}", new_number()));
        if agent.is_some_and(|agent| agent.put(&key, "x")) {
            // Read the clock under the lock, so that the list is sorted.
            let mut writes = self.writes();
            writes.acknowledged.push((Instant::now(), key));
        } else {
            self.writes().failed.push(begun);
        }
    }

    fn count_voters(&self, agent: &Agent) {
        let Some(count) = agent.voters().map(|voters| voters.len()) else {
            return;
        };
        let voters = &mut self.writes().voters;
        if voters.last().is_none_or(|(_, last)| *last != count) {
            voters.push((Instant::now(), count));
        }
    }
}

impl Default for Writes {
    fn default() -> Self {
        Self {
            begun: Instant::now(),
            end: Instant::now(),
            acknowledged: Vec::new(),
            failed: Vec::new(),
            voters: Vec::new(),
            lost: BTreeSet::new(),
        }
    }
}

impl Writes {
    /// Adds the acknowledged keys that the own data of one of these servers lacks to `lost`.
    #[track_caller]
    pub fn compare_with(&mut self, agents: &[Agent]) {
        assert!(!agents.is_empty());
        for agent in agents {
            let kept = agent.keys(PREFIX);
            let keys = self.acknowledged.iter().map(|(_, key)| key);
            self.lost
                .extend(keys.filter(|key| !kept.contains(*key)).cloned());
        }
    }

    /// How long the disturbance lasted, in seconds.
    pub fn seconds(&self) -> f64 {
        (self.end - self.begun).as_secs_f64()
    }

    /// Returns each time without an acknowledged write: when it began, and how long it lasted.
    pub fn pauses(&self) -> impl Iterator<Item = (Instant, Duration)> {
        let answers = self.acknowledged.iter().map(|(at, _)| *at);
        let begins = [self.begun].into_iter().chain(answers.clone());
        begins
            .zip(answers.chain([self.end]))
            .map(|(begin, end)| (begin, end.duration_since(begin)))
    }

    /// The longest time without an acknowledged write.
    pub fn pause(&self) -> Duration {
        self.pauses().map(|(_, pause)| pause).max().unwrap()
    }

    /// The seconds until the last write began that failed.
    pub fn last_failure(&self) -> f64 {
        let last = self.failed.iter().max().unwrap_or(&self.begun);
        last.duration_since(self.begun).as_secs_f64()
    }

    /// The fewest voters in any answer, or 0 without an answer.
    pub fn fewest_voters(&self) -> usize {
        let counts = self.voters.iter().map(|(_, count)| *count);
        counts.min().unwrap_or_default()
    }

    /// Asserts that no acknowledged write is lost.
    #[track_caller]
    pub fn assert_kept(&self) {
        eprintln!("{self}");
        assert!(!self.acknowledged.is_empty());
        assert!(self.lost.is_empty(), "lost: {:?}", self.lost);
    }

    /// Asserts that clients noticed nothing: no write is lost, three servers always vote, and
    /// writes never pause for long.
    #[track_caller]
    pub fn assert_steady(&self) {
        self.assert_kept();
        assert_eq!(self.fewest_voters(), 3);
        // The limit is high, since the machine may be busy. On an idle machine, writes pause for a
        // tenth of this time.
        assert!(self.pause() < Duration::from_secs(3));
    }
}

impl fmt::Display for Writes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.1} s, {} writes, longest pause {:.1} s, never fewer than {} voters",
            self.seconds(),
            self.acknowledged.len(),
            self.pause().as_secs_f64(),
            self.fewest_voters()
        )
    }
}
