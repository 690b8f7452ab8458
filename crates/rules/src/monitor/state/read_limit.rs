//! Whether this server still has the [read limit](crate::start::read_limit) that it started with.

use crate::monitor::readiness::FsmSample;
use crate::tracking::Streak;
use std::net::SocketAddr;
use std::time::Duration;

/// How long the FSM may take for its last batch of entries, which no statistic shows.
const LAST_BATCH_TIME: Duration = Duration::from_millis(100);
/// The same after a backlog, when batches are full. One with 64 transactions takes over 100 ms.
const LAST_FULL_BATCH_TIME: Duration = Duration::from_millis(500);

/// The limit is *set* at the start, and *lifting* from the first reload that convene requests. It
/// is off once the server then accepts a read.
#[derive(Default)]
pub struct ReadLimit {
    phase: Phase,
    set_at: Duration,
    /// When the agent first responded. Before that, a SIGHUP could terminate it.
    responded_at: Option<Duration>,
    /// The leader, and its last log index when the agent first reported it.
    target: Option<(SocketAddr, u64)>,
    /// Whether batches of entries have queued up before the FSM.
    had_backlog: bool,
    progress: LogProgress,
    /// The server refuses reads, although convene has requested a reload.
    refusing_after_reload: Streak,
    /// The same, and the server is the leader.
    refusing_as_leader: Streak,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Off,
    Set,
    Lifting,
}

/// Whether the server has applied the leader's log.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum LogProgress {
    /// Also after a timeout, because replaying a log makes the agent slow.
    #[default]
    NotApplied,
    Applied,
    /// The agent does not reveal its applied index, for example because ACLs deny the request.
    Hidden,
}

/// How the server responded to a read on its server port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadResponse {
    Accepted,
    Refused,
}

impl ReadLimit {
    /// The state for an agent that starts with the limit.
    pub(super) fn set(now: Duration) -> Self {
        Self {
            phase: Phase::Set,
            set_at: now,
            ..Self::default()
        }
    }

    /// Whether the server may still refuse reads.
    pub fn is_active(&self) -> bool {
        self.phase != Phase::Off
    }

    pub fn is_lifting(&self) -> bool {
        self.phase == Phase::Lifting
    }

    pub fn set_at(&self) -> Duration {
        self.set_at
    }

    /// When the agent first responded, if it has.
    pub fn responded_at(&self) -> Option<Duration> {
        self.responded_at
    }

    pub fn progress(&self) -> LogProgress {
        self.progress
    }

    /// The index that the server must apply under this leader, if it is known yet. It stays fixed,
    /// because the leader's log keeps growing.
    pub fn target_index(&self, leader: SocketAddr) -> Option<u64> {
        let (target_leader, index) = self.target?;
        (target_leader == leader).then_some(index)
    }

    /// The delay between the two samples that show whether the log is applied.
    pub fn sample_interval(&self) -> Duration {
        if self.had_backlog {
            LAST_FULL_BATCH_TIME
        } else {
            LAST_BATCH_TIME
        }
    }

    pub fn is_refusing_after_reload(&self) -> bool {
        self.refusing_after_reload.is_active()
    }

    pub fn refusing_after_reload_for(&self) -> Duration {
        self.refusing_after_reload.duration()
    }

    pub fn refusing_as_leader_for(&self) -> Duration {
        self.refusing_as_leader.duration()
    }

    pub fn record_target(&mut self, leader: SocketAddr, index: u64) {
        self.target = Some((leader, index));
    }

    pub fn record_sample(&mut self, sample: FsmSample) {
        self.had_backlog |= sample.has_backlog();
    }

    pub fn record_progress(&mut self, progress: LogProgress) {
        self.progress = progress;
    }

    pub fn record_reload_request(&mut self) {
        if self.is_active() {
            self.phase = Phase::Lifting;
        }
    }

    pub(super) fn record_response(&mut self, now: Duration) {
        self.responded_at.get_or_insert(now);
    }

    /// A read counts only after a reload request. Until then the limit's file exists, so it must
    /// still be deleted, even if Consul ignores it.
    pub(super) fn record_read(&mut self, now: Duration, response: ReadResponse, is_leader: bool) {
        self.record_response(now);
        if !self.is_lifting() {
            return;
        }
        let is_refused = response == ReadResponse::Refused;
        self.refusing_after_reload.observe(now, is_refused);
        self.refusing_as_leader
            .observe(now, is_refused && is_leader);
        if !is_refused {
            self.phase = Phase::Off;
        }
    }
}
