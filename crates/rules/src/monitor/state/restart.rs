//! The restarts that are pending: one that a task has requested, and one for a new address.

use crate::monitor::restart_cause::RestartCause;
use crate::tracking::Streak;
use std::net::IpAddr;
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

/// Tracks whether the per-Pod Service still has the address that the agent advertises.
#[derive(Default)]
pub struct AdvertisedAddress {
    /// The address that the agent advertises.
    current: Option<IpAddr>,
    /// The Service's address at the last read, if it differed from `current`.
    new: Option<IpAddr>,
    /// Active while consecutive reads have the same result.
    same_result: Streak,
}

impl AdvertisedAddress {
    pub fn current(&self) -> Option<IpAddr> {
        self.current
    }

    /// The Service's new address, once two consecutive reads have agreed on it.
    pub fn confirmed_change(&self) -> Option<IpAddr> {
        if !self.same_result.is_active() {
            return None;
        }
        self.new
    }

    /// Records the address that the agent was started with. `None` keeps the last known one.
    pub fn record_current(&mut self, address: Option<IpAddr>) {
        self.current = address.or(self.current);
    }

    pub(super) fn record_new(&mut self, now: Duration, new: Option<IpAddr>) {
        self.same_result.observe(now, new == self.new);
        self.new = new;
    }
}
