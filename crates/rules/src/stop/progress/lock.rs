//! A shutdown's wait for the restart lock.

use crate::stop::observation::LockResult;
use crate::stop::timing::ApiTimeout;
use std::time::Duration;

/// Tracks the requests for the restart lock, from the first until the shutdown moves on.
#[derive(Debug, Clone, Default)]
pub struct LockWait {
    /// `None` before the first request.
    result: Option<LockResult>,
    result_changed_at: Duration,
    /// Set while the requests keep failing.
    failure_timeout: Option<ApiTimeout>,
    finished_at: Option<Duration>,
    is_stale: bool,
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

    /// Whether the request is being retried.
    pub fn is_waiting(&self) -> bool {
        self.is_requested() && self.finished_at.is_none()
    }

    pub fn is_taken(&self) -> bool {
        self.result == Some(LockResult::Taken)
    }

    /// When the shutdown moved on with the latest result. `None` before the first request, and
    /// while the request is being retried.
    pub fn finished_at(&self) -> Option<Duration> {
        self.finished_at
    }

    /// Whether the shutdown has waited since the last request. Another server may have taken the
    /// lock over meanwhile. Even a short wait is enough for that, because the other server counts
    /// from when it first saw this holder, which may have been this server's previous Pod.
    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    pub(super) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    pub(super) fn result_changed_at(&self) -> Duration {
        self.result_changed_at
    }

    /// Records the result of a request. Finishes the wait if the lock is taken or not available to
    /// this server, or if the requests have failed for too long.
    pub(super) fn record(&mut self, result: LockResult, now: Duration, grace_period: Duration) {
        let mut timeout = self.failure_timeout.unwrap_or(ApiTimeout::starting_at(now));
        if result == LockResult::Throttled {
            timeout.extend(now, grace_period);
        }
        let has_failed = matches!(result, LockResult::Unknown | LockResult::Throttled);
        self.failure_timeout = has_failed.then_some(timeout);
        let result = if has_failed {
            self.result.clone().unwrap_or(LockResult::Unknown)
        } else {
            result
        };
        if self.result() != Some(&result) {
            self.result_changed_at = now;
            self.finished_at = None;
        }
        let is_settled = matches!(result, LockResult::Taken | LockResult::Skipped);
        let has_timed_out = has_failed && timeout.has_expired(now);
        if is_settled || has_timed_out {
            self.finish(now);
        } else {
            self.finished_at = None;
        }
        self.result = Some(result);
        self.is_stale = false;
    }

    /// Ends the wait with the latest result. A repeated request with the same result keeps the
    /// earlier time, from which the metrics count the wait for the voters.
    pub(super) fn finish(&mut self, now: Duration) {
        self.finished_at.get_or_insert(now);
    }
}
