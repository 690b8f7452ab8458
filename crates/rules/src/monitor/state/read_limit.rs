//! Whether this server still has the [read limit](crate::start::read_limit) that it started with.

use crate::monitor::catch_up::CatchUp;
use crate::tracking::Streak;
use std::time::Duration;

/// The limit is *set* at the start, and *lifting* from the first reload that convene requests. It
/// is off once the server then accepts a read.
#[derive(Default)]
pub struct ReadLimit {
    pub catch_up: CatchUp,
    phase: Phase,
    /// When the agent was last known not to have started.
    set_at: Duration,
    /// See [`Self::unknown_since`].
    unknown_since: Option<Duration>,
    progress: LogProgress,
    /// The server refuses reads, although convene has requested a reload.
    refusing_after_reload: Streak,
    /// The same, and the server is the leader.
    refusing_as_leader: Streak,
    has_tried_transfer: bool,
    lifted_at: Option<Duration>,
    persistence: TokenPersistence,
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
    /// The agent did not respond, or convene could not get the leader's last index.
    #[default]
    Unknown,
    Behind,
    Applied,
    /// The agent does not reveal its applied index, for example because ACLs deny the request.
    Hidden,
}

/// Why an agent with the limit persists the tokens that are set through its API.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum TokenPersistence {
    /// convene has added no flag for it.
    #[default]
    Unchanged,
    /// convene has added its flag, and has not inspected the running agent yet.
    Unchecked,
    /// Only convene's flag turns it on.
    Forced,
    /// The user's config turns it on too, a wrapper has overridden the flag, or ACLs are off.
    Configured,
    /// convene could not read all config files of the running agent.
    Unknown,
}

/// How the server responded to a read on its server port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadResponse {
    Accepted,
    Refused,
}

impl ReadLimit {
    /// The state for an agent that starts with the limit.
    pub(super) fn set(now: Duration, persistence: TokenPersistence) -> Self {
        Self {
            persistence,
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

    /// When the agent last showed that it has not applied its log, or else when it first responded.
    /// `None` until then, when a SIGHUP could still terminate it.
    pub fn unknown_since(&self) -> Option<Duration> {
        self.unknown_since
    }

    /// When the server first accepted a read after the reload.
    pub fn lifted_at(&self) -> Option<Duration> {
        self.lifted_at
    }

    pub fn persistence(&self) -> TokenPersistence {
        self.persistence
    }

    pub fn has_tried_transfer(&self) -> bool {
        self.has_tried_transfer
    }

    pub fn progress(&self) -> LogProgress {
        self.progress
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

    pub fn record_persistence(&mut self, persistence: TokenPersistence) {
        self.persistence = persistence;
    }

    pub fn record_transfer_attempt(&mut self) {
        self.has_tried_transfer = true;
    }

    pub(super) fn record_progress(&mut self, now: Duration, progress: LogProgress) {
        self.progress = progress;
        if progress == LogProgress::Behind {
            self.unknown_since = Some(now);
        }
    }

    pub(super) fn record_agent_missing(&mut self, now: Duration) {
        self.set_at = now;
    }

    pub(super) fn record_no_leader(&mut self, now: Duration) {
        self.catch_up.clear_target();
        self.record_progress(now, LogProgress::Behind);
    }

    pub fn record_reload_request(&mut self) {
        if self.is_active() {
            self.phase = Phase::Lifting;
        }
    }

    pub(super) fn record_response(&mut self, now: Duration) {
        self.unknown_since.get_or_insert(now);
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
            self.lifted_at = Some(now);
        }
    }
}
