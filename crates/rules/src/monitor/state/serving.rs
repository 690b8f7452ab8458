//! Whether a server should stay in its Services: readiness, with tolerance for an election.

use super::replication::UNREADY_AFTER;
use crate::tracking::Streak;
use std::time::Duration;

#[derive(Default)]
pub struct Serving {
    is_serving: bool,
    unready: Streak,
}

impl Serving {
    pub fn is_serving(&self) -> bool {
        self.is_serving
    }

    /// A server starts serving when it becomes ready. It stops after [`UNREADY_AFTER`] without
    /// readiness, or as soon as it is unready and `must_leave_services` is set.
    pub fn update(&mut self, now: Duration, is_ready: bool, must_leave_services: bool) {
        self.unready.observe(now, !is_ready);
        let is_tolerated = !must_leave_services && self.unready.duration() < UNREADY_AFTER;
        self.is_serving = is_ready || self.is_serving && is_tolerated;
    }
}
