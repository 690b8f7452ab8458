//! A load generator that writes KV entries while a test disrupts the cluster.
//!
//! It starts writes at a fixed rate, round-robin across the agents, without waiting for earlier
//! ones. A gap between acknowledged writes (a "pause") therefore means that the cluster accepted no
//! writes, not that one connection hung.

use crate::agent::AgentApi;
use crate::unique_number;
use crate::wait::repeat_during;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

/// The default interval between writes: 20 per second.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// The interval for long tests that run alongside many others: 4 writes per second.
pub const LIGHT_WRITE_INTERVAL: Duration = Duration::from_millis(250);
/// How often the number of voters is sampled, whatever the interval between writes.
const VOTER_SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
const KEY_PREFIX: &str = "writes/";

/// Writes KV entries at a fixed interval and records the outcomes.
pub struct Writer {
    interval: Duration,
    writes: Mutex<Writes>,
}

/// What the writer has observed.
#[derive(Clone)]
pub struct Writes {
    /// When the last disruption started and ended.
    pub start: Instant,
    pub end: Instant,
    /// Each acknowledged key, with the time of the response.
    pub acknowledged: Vec<(Instant, String)>,
    /// The start time of each failed write.
    pub failed: Vec<Instant>,
    /// The number of voters in the leader's Raft configuration, recorded whenever it changed.
    pub voter_counts: Vec<(Instant, usize)>,
    /// Acknowledged keys that [`Self::record_lost_keys`] found missing on a server.
    pub lost: BTreeSet<String>,
}

impl Writer {
    pub fn new(interval: Duration) -> Self {
        Self {
            interval,
            writes: Mutex::default(),
        }
    }

    pub fn writes(&self) -> MutexGuard<'_, Writes> {
        self.writes.lock().unwrap()
    }

    /// Writes until `disturb` returns. `agents` returns the current agents and must not block.
    pub fn during<T>(
        &self,
        agents: impl Fn() -> Vec<AgentApi> + Sync,
        disturb: impl FnOnce() -> T,
    ) -> T {
        let agent_for_turn = |turn: usize| {
            let agents = agents();
            agents.get(turn.checked_rem(agents.len())?).cloned()
        };
        self.writes().start = Instant::now();
        let (mut write_turns, mut sample_turns) = (0.., 0..);
        let sample_voters = || {
            if let Some(agent) = sample_turns.next().and_then(agent_for_turn) {
                self.record_voter_count(&agent);
            }
        };
        thread::scope(|scope| {
            let write = || {
                let agent = write_turns.next().and_then(agent_for_turn);
                scope.spawn(|| self.write(agent));
            };
            repeat_during(VOTER_SAMPLE_INTERVAL, sample_voters, || {
                repeat_during(self.interval, write, || {
                    let result = disturb();
                    self.writes().end = Instant::now();
                    result
                })
            })
        })
    }

    fn write(&self, agent: Option<AgentApi>) {
        let (start, key) = (Instant::now(), format!("{KEY_PREFIX}{}", unique_number()));
        if agent.is_some_and(|agent| agent.put(&key, "x")) {
            // Read the clock under the lock, so that the list stays sorted.
            let mut writes = self.writes();
            writes.acknowledged.push((Instant::now(), key));
        } else {
            self.writes().failed.push(start);
        }
    }

    fn record_voter_count(&self, agent: &AgentApi) {
        let Some(count) = agent.voters().map(|voters| voters.len()) else {
            return;
        };
        let voter_counts = &mut self.writes().voter_counts;
        if voter_counts.last().is_none_or(|(_, last)| *last != count) {
            voter_counts.push((Instant::now(), count));
        }
    }
}

impl Default for Writes {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            end: Instant::now(),
            acknowledged: Vec::new(),
            failed: Vec::new(),
            voter_counts: Vec::new(),
            lost: BTreeSet::new(),
        }
    }
}

impl Writes {
    /// Adds to `lost` every acknowledged key that is missing from one of these servers' local
    /// state.
    #[track_caller]
    pub fn record_lost_keys(&mut self, agents: &[AgentApi]) {
        assert!(!agents.is_empty());
        for agent in agents {
            let stored_keys = agent.keys(KEY_PREFIX);
            let keys = self.acknowledged.iter().map(|(_, key)| key);
            self.lost
                .extend(keys.filter(|key| !stored_keys.contains(*key)).cloned());
        }
    }

    /// The duration of the disruption in seconds.
    pub fn seconds(&self) -> f64 {
        (self.end - self.start).as_secs_f64()
    }

    /// Returns the start and length of each gap between acknowledged writes.
    pub fn pauses(&self) -> impl Iterator<Item = (Instant, Duration)> {
        let acks = self.acknowledged.iter().map(|(at, _)| *at);
        let starts = [self.start].into_iter().chain(acks.clone());
        starts
            .zip(acks.chain([self.end]))
            .map(|(start, end)| (start, end.duration_since(start)))
    }

    /// The longest gap between acknowledged writes.
    pub fn longest_pause(&self) -> Duration {
        self.pauses().map(|(_, pause)| pause).max().unwrap()
    }

    /// Seconds from the start of the disruption to the start of the last failed write.
    pub fn seconds_until_last_failure(&self) -> f64 {
        let last = self.failed.iter().max().unwrap_or(&self.start);
        last.duration_since(self.start).as_secs_f64()
    }

    /// The lowest number of voters observed, or 0 if no agent responded.
    pub fn fewest_voters(&self) -> usize {
        let counts = self.voter_counts.iter().map(|(_, count)| *count);
        counts.min().unwrap_or_default()
    }

    /// Asserts that no acknowledged write is lost.
    #[track_caller]
    pub fn assert_none_lost(&self) {
        eprintln!("{self}");
        assert!(!self.acknowledged.is_empty());
        assert!(self.lost.is_empty(), "lost: {:?}", self.lost);
    }

    /// Asserts that the disruption was invisible to clients: no lost write, three voters
    /// throughout, and no long pause.
    #[track_caller]
    pub fn assert_steady(&self) {
        self.assert_none_lost();
        assert_eq!(self.fewest_voters(), 3);
        // The limit allows for a busy machine. When idle, the longest pause is about 0.3 s.
        assert!(self.longest_pause() < Duration::from_secs(3));
    }
}

impl fmt::Display for Writes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.1} s, {} writes, longest pause {:.1} s, never fewer than {} voters",
            self.seconds(),
            self.acknowledged.len(),
            self.longest_pause().as_secs_f64(),
            self.fewest_voters()
        )
    }
}
