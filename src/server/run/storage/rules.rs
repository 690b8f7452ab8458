//! Decides what to do about a server that stores nothing. Nothing here has an effect.
//!
//! | the server | action | but not |
//! |---|---|---|
//! | leads, and its disk hangs | end the agent | if its log or a snapshot has grown meanwhile, or if the others could not elect |
//! | had a full volume, and is behind or without a leader | restart the agent | while the volume is full, the disk is slow or a snapshot grows, or if the log has grown since |
//! | stands still behind the leader | make it unready | while a snapshot grows, or if no majority keeps up without it |
//! | leads, and sends nothing to a follower that was restarted for a full volume | give up leadership | while its own volume is full or slow, if that follower has stored anything since, or if it stopped in an earlier term |
//!
//! The caller asks the other servers.

#[cfg(test)]
mod tests;

use crate::server::ready::stall::STALLED_AFTER;
use convene_consul::rpc::LogEnd;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

/// How long a server with space may fail to store before its agent restarts. An election with
/// Consul's default timing takes up to 10 s, and so does the leader's pause after a failed write.
const SEALED_AFTER: Duration = Duration::from_secs(15);
/// A disk that needs this long for a write explains by itself why a log stands still.
const SLOW_WRITE: Duration = Duration::from_secs(2);

/// What a server has stored: the end of its log, and the size of its snapshots.
pub type Stored = (LogEnd, u64);

/// How this server's log compares with the leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    Leads,
    Level,
    /// The log lacks entries of this leader.
    Behind(SocketAddr),
    NoLeader,
    Unknown,
}

/// What one check of the server has found. `None` means unknown.
#[derive(Debug, Clone, Copy)]
pub struct Observation {
    pub log_end: Option<LogEnd>,
    /// The size of all snapshots, including a snapshot that Consul is writing.
    pub snapshot_bytes: Option<u64>,
    pub position: Position,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Nothing,
    /// Kill the agent, if a majority can store writes without it.
    EndLeader,
    /// Restart the agent: Consul never tries again to begin a file of its log (raft-wal 0.4.1).
    Restart,
    /// Make the server unready, if a majority keeps up with `leader` without it.
    Withdraw {
        leader: SocketAddr,
        still: Duration,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Volume {
    /// The volume was never full, or the log has grown since.
    Harmless,
    Full,
    HasSpaceAgain {
        since: Instant,
        /// The first end of the log that was seen with space.
        log_end: Option<LogEnd>,
    },
}

/// What convene has seen during one run of the agent.
#[derive(Debug)]
pub struct History {
    last: Observation,
    /// The last values that were known.
    log_end: Option<LogEnd>,
    snapshot_bytes: Option<u64>,
    /// When the log or a snapshot was last seen to change.
    moved: Instant,
    /// Since when the log stands still behind the leader's.
    behind: Option<Instant>,
    /// Since when the log stands still, behind the leader's or without a leader.
    failing: Option<Instant>,
    volume: Volume,
    /// The agent is not restarted before this time.
    earliest_restart: Instant,
}

impl History {
    pub fn new(now: Instant, earliest_restart: Instant) -> Self {
        Self {
            last: Observation {
                log_end: None,
                snapshot_bytes: None,
                position: Position::Unknown,
            },
            log_end: None,
            snapshot_bytes: None,
            moved: now,
            behind: None,
            failing: None,
            volume: Volume::Harmless,
            earliest_restart,
        }
    }

    pub fn note_space(&mut self, is_full: bool, now: Instant) {
        if is_full {
            self.volume = Volume::Full;
        } else if self.is_full() {
            self.volume = Volume::HasSpaceAgain {
                since: now,
                log_end: None,
            };
        }
    }

    /// Takes one observation. Returns whether it shows that the server stores writes.
    pub fn note(&mut self, seen: Observation, now: Instant) -> bool {
        let has_stored = changes(&mut self.log_end, seen.log_end);
        let has_moved = changes(&mut self.snapshot_bytes, seen.snapshot_bytes) || has_stored;
        let is_level = matches!(seen.position, Position::Leads | Position::Level);
        self.last = seen;
        if has_moved {
            self.moved = now;
        }
        if has_moved || is_level {
            (self.behind, self.failing) = (None, None);
        } else if let Position::Behind(_) = seen.position {
            self.behind.get_or_insert(now);
            self.failing.get_or_insert(now);
        } else if seen.position == Position::NoLeader {
            self.failing.get_or_insert(now);
        }
        if let Volume::HasSpaceAgain { log_end, .. } = &mut self.volume
            && changes(log_end, seen.log_end)
        {
            self.volume = Volume::Harmless;
        }
        has_stored || is_level
    }

    pub fn is_full(&self) -> bool {
        self.volume == Volume::Full
    }

    /// Whether no rule is about to act, so that rare observations are enough.
    pub fn is_calm(&self) -> bool {
        self.behind.is_none() && !matches!(self.volume, Volume::HasSpaceAgain { .. })
    }

    /// How long the log has stood still behind the leader's.
    pub fn stalled_for(&self, now: Instant) -> Duration {
        self.behind.map_or(Duration::ZERO, |since| now - since)
    }

    /// `None` while a part of it is unknown.
    pub fn stored(&self) -> Option<Stored> {
        self.log_end.zip(self.snapshot_bytes)
    }

    /// Returns where this follower's log ends, if only a new leader can help it. Its last agent had
    /// stored `sealed` when it was restarted for a full volume, and the new agent gets nothing.
    pub fn starved_at(&self, sealed: Option<Stored>, now: Instant) -> Option<LogEnd> {
        let (log_end, _) = sealed?;
        let is_starved = self.stored() == sealed
            && self.volume == Volume::Harmless
            && self.stalled_for(now) >= SEALED_AFTER;
        is_starved.then_some(log_end)
    }

    /// Returns this leader's term, if its agent may be restarted for the sake of a follower.
    pub fn term_to_give_up(&self, disk_waited: Duration, now: Instant) -> Option<u64> {
        let (term, _) = self.last.log_end?;
        let may_restart = self.last.position == Position::Leads
            && !self.is_full()
            && disk_waited < SLOW_WRITE
            && now >= self.earliest_restart;
        may_restart.then_some(term)
    }

    /// `disk_waited` is how long convene's own write has been waiting for the disk.
    pub fn decide(
        &self,
        disk_waited: Duration,
        disk_timeout: Option<Duration>,
        now: Instant,
    ) -> Action {
        let Observation {
            log_end, position, ..
        } = self.last;
        if position == Position::Leads
            && log_end.is_some()
            && disk_timeout.is_some_and(|timeout| disk_waited.min(now - self.moved) >= timeout)
        {
            return Action::EndLeader;
        }
        if let Volume::HasSpaceAgain { since, .. } = self.volume
            && let Some(failing) = self.failing
            && now - since.max(failing) >= SEALED_AFTER
            && position != Position::Unknown
            && disk_waited < SLOW_WRITE
            && now >= self.earliest_restart
        {
            return Action::Restart;
        }
        let still = self.stalled_for(now);
        match position {
            Position::Behind(leader) if still >= STALLED_AFTER => {
                Action::Withdraw { leader, still }
            }
            _ => Action::Nothing,
        }
    }
}

/// Stores `seen` in `known` unless it is `None`. Returns whether it replaces a different value.
fn changes<T: Copy + PartialEq>(known: &mut Option<T>, seen: Option<T>) -> bool {
    seen.is_some_and(|seen| known.replace(seen).is_some_and(|before| before != seen))
}
