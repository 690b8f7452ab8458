//! A shutdown's wait for the restart lock.

use crate::stop::observation::LockResult;
use crate::stop::timing::{KUBERNETES_TIMEOUT, last_throttle_extension};
use std::time::Duration;

/// Tracks the requests for the restart lock, from the first until the shutdown moves on.
#[derive(Debug, Clone, Default)]
pub struct LockWait {
    /// `None` before the first request.
    result: Option<LockResult>,
    result_changed_at: Duration,
    /// When the current run of failed requests started.
    failing_since: Option<Duration>,
    finished_at: Option<Duration>,
}

impl LockWait {
    /// The latest result. A failed request does not replace an earlier result.
    pub fn result(&self) -> Option<&LockResult> {
        self.result.as_ref()
    }

    /// The other server that holds the lock.
    pub fn holder(&self) -> Option<&str> {
        match self.result()? {
            LockResult::HeldBy(holder) => Some(holder),
            _ => None,
        }
    }

    pub fn is_requested(&self) -> bool {
        self.result.is_some()
    }

    pub fn is_taken(&self) -> bool {
        self.result == Some(LockResult::Taken)
    }

    /// When the shutdown moved on, with or without the lock. `None` before the first request, and
    /// while the request is being retried.
    pub fn finished_at(&self) -> Option<Duration> {
        self.finished_at
    }

    pub(super) fn result_changed_at(&self) -> Duration {
        self.result_changed_at
    }

    /// Records the result of a request. Finishes the wait if the lock is taken or not available to
    /// this server, or if the requests have failed for [`KUBERNETES_TIMEOUT`].
    pub(super) fn record(&mut self, result: LockResult, now: Duration, grace_period: Duration) {
        let failing_since = self.failing_since.unwrap_or(now);
        self.failing_since = match result {
            LockResult::Unknown => Some(failing_since),
            // Each 429 restarts the failure timeout, up to a limit.
            LockResult::Throttled => {
                let extended = now.min(last_throttle_extension(grace_period));
                Some(failing_since.max(extended))
            }
            _ => None,
        };
        let result = if self.failing_since.is_some() {
            self.result.clone().unwrap_or(LockResult::Unknown)
        } else {
            result
        };
        if self.result() != Some(&result) {
            self.result_changed_at = now;
        }
        let is_settled = matches!(result, LockResult::Taken | LockResult::Skipped);
        let has_timed_out = self
            .failing_since
            .is_some_and(|since| now.saturating_sub(since) >= KUBERNETES_TIMEOUT);
        self.finished_at = (is_settled || has_timed_out).then_some(now);
        self.result = Some(result);
    }

    /// Ends the wait with the latest result.
    pub(super) fn finish(&mut self, now: Duration) {
        self.finished_at = Some(now);
    }
}
