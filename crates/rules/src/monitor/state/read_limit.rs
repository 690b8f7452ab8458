//! Whether this server still has the [read limit](crate::start::read_limit) that it started with.

use crate::tracking::Streak;
use std::time::Duration;

/// The limit is *set* at the start, and *lifting* from the first reload that convene requests. It
/// is off once the server then accepts a read.
#[derive(Default)]
pub struct ReadLimit {
    phase: Phase,
    /// When the agent first responded. Before that, a SIGHUP could terminate it.
    responded_at: Option<Duration>,
    /// The server refuses reads, although convene has requested a reload.
    refusing_after_reload: Streak,
    /// The server refuses reads, and is the leader.
    refusing_as_leader: Streak,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Off,
    Set,
    Lifting,
}

/// How the server responded to a read on its server port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadResponse {
    Accepted,
    Refused,
}

impl ReadLimit {
    /// The state for an agent that starts with the limit.
    pub fn set() -> Self {
        Self {
            phase: Phase::Set,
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

    /// When the agent first responded, if it has.
    pub fn responded_at(&self) -> Option<Duration> {
        self.responded_at
    }

    pub fn refusing_after_reload_for(&self) -> Duration {
        self.refusing_after_reload.duration()
    }

    pub fn refusing_as_leader_for(&self) -> Duration {
        self.refusing_as_leader.duration()
    }

    pub fn record_reload_request(&mut self) {
        if self.is_active() {
            self.phase = Phase::Lifting;
        }
    }

    pub(super) fn record_response(&mut self, now: Duration) {
        self.responded_at.get_or_insert(now);
    }

    /// An accepted read counts only after a reload request. Until then the limit's file exists, so
    /// it must still be deleted, even if Consul ignores it.
    pub(super) fn record_read(&mut self, now: Duration, response: ReadResponse, is_leader: bool) {
        self.record_response(now);
        let is_refused = response == ReadResponse::Refused;
        self.refusing_after_reload
            .observe(now, is_refused && self.is_lifting());
        self.refusing_as_leader
            .observe(now, is_refused && is_leader);
        if !is_refused && self.is_lifting() {
            self.phase = Phase::Off;
        }
    }
}
