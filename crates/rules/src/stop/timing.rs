//! The timeouts of a shutdown, and how they divide up the grace period.
//!
//! Waiting ends 5 s before the grace period does, and any step that is still running is cancelled
//! at the [`deadline`], which leaves 3 s for stopping the agent. Only a leave in progress may run
//! past the deadline.

use std::time::Duration;

/// How long an agent that does not leave may take to exit before it is killed. An agent can hang
/// while replicating to an unresponsive peer, and keeps sending heartbeats meanwhile. Killing it
/// does not harm its data.
pub const KILL_AFTER: Duration = Duration::from_secs(3);
/// The last part of the grace period, reserved for the final steps and for stopping the agent.
pub const STOP_RESERVE: Duration = Duration::from_secs(5);
/// The part of the grace period that is reserved for leaving the cluster.
pub const LEAVE_RESERVE: Duration = Duration::from_secs(10);
/// How long the Kubernetes API may fail before the shutdown continues without it.
pub const KUBERNETES_TIMEOUT: Duration = Duration::from_secs(5);
/// Kubernetes API requests that are throttled (HTTP 429) are retried until this much of the grace
/// period remains.
const THROTTLE_RESERVE: Duration = Duration::from_secs(20);
/// How long to wait for peers when the node may be shutting down, or all servers may be stopping.
pub const QUICK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for peers while there is no leader, in which case quorum is already lost.
pub const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for publishing the final Event.
pub const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the leader may take to remove a leaving server. It does so as soon as gossip reports
/// the leave: after 0.5 s, or after 5.4 s if the agent leaves the WAN pool first.
pub const REMOVAL_TIME: Duration = Duration::from_secs(6);
/// The steps get this much time even if the grace period is too short for them.
const MIN_DEADLINE: Duration = Duration::from_secs(1);

/// Returns the time, measured from the start of the shutdown, at which every step except a leave in
/// progress is cancelled.
pub fn deadline(grace_period: Duration) -> Duration {
    grace_period
        .saturating_sub(KILL_AFTER + REPORT_TIMEOUT)
        .max(MIN_DEADLINE)
}

/// Measures [`KUBERNETES_TIMEOUT`] for a series of failed requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct ApiTimeout {
    started: Duration,
}

impl ApiTimeout {
    pub fn starting_at(started: Duration) -> Self {
        Self { started }
    }

    /// Restarts the timeout after a 429 response, but not so late that it would expire within
    /// [`THROTTLE_RESERVE`]. A throttling API server is worth a long wait. An unreachable one is
    /// not, because this node may be shutting down.
    pub fn extend(&mut self, now: Duration, grace_period: Duration) {
        let latest_start = grace_period.saturating_sub(THROTTLE_RESERVE + KUBERNETES_TIMEOUT);
        self.started = self.started.max(now.min(latest_start));
    }

    pub fn has_expired(self, now: Duration) -> bool {
        now.saturating_sub(self.started) >= KUBERNETES_TIMEOUT
    }
}
