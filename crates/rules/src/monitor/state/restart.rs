//! The restart backoff, and restarts that tasks request.

use crate::monitor::restart_cause::RestartCause;
use std::time::Duration;

/// Holds a task's restart request until the [rules](crate::monitor) evaluate it,
/// and drops requests during backoff.
#[derive(Default)]
pub struct RestartGate {
    /// How long the agent must have been running before it may be restarted. Some restart causes
    /// ignore the backoff.
    backoff: Duration,
    request: Option<RestartCause>,
}

impl RestartGate {
    pub fn set_backoff(&mut self, backoff: Duration) {
        self.backoff = backoff;
    }

    pub(super) fn is_backoff_over(&self, now: Duration) -> bool {
        now >= self.backoff
    }

    pub(super) fn request(&mut self, now: Duration, cause: RestartCause) {
        self.request = self.is_backoff_over(now).then_some(cause);
    }

    pub fn requested(&self) -> Option<RestartCause> {
        self.request
    }

    pub fn clear_request(&mut self) {
        self.request = None;
    }
}
