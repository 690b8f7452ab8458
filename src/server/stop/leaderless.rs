//! Ends a wait for other servers if they have no leader: the quorum is lost anyway then.

use std::time::Duration;
use tokio::time::Instant;

/// How long to wait for other servers while there is no leader.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// When a wait began, or last saw a leader.
pub(super) struct Leaderless(Instant);

impl Leaderless {
    pub(super) fn start() -> Self {
        Self(Instant::now())
    }

    /// Takes the result of one look, and returns whether the wait must end.
    pub(super) fn is_too_long(&mut self, has_leader: bool) -> bool {
        if has_leader {
            self.0 = Instant::now();
        }
        self.0.elapsed() >= TIMEOUT
    }
}
