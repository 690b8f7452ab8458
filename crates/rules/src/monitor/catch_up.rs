//! Decides whether a server has applied the leader's log. Both its readiness and the
//! [read limit](super::read_limit) depend on that.
//!
//! The leader's log keeps growing, so the target is the leader's last index at the time the agent
//! first reported this leader.

use convene_consul::AgentSelf;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;

/// The maximum number of entries that Raft hands in one batch to the FSM, the state machine that
/// applies the log (`MaxAppendEntries` in hashicorp/raft).
const MAX_BATCH_SIZE: u64 = 64;
/// How long the FSM may take for its last batch of entries, which no statistic shows.
const LAST_BATCH_TIME: Duration = Duration::from_millis(100);
/// The same after a backlog, when batches are full. One with 64 transactions takes over 100 ms.
const LAST_FULL_BATCH_TIME: Duration = Duration::from_millis(500);

/// A sample of how far the agent has applied its log.
#[derive(Clone, Copy)]
pub struct FsmSample {
    /// The last index that was handed to the FSM. The entry may still be queued.
    pub index: u64,
    /// The number of batches in the FSM's queue.
    pending: u64,
}

/// The progress of one agent process. The readiness check stores it on the volume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUp {
    leader: Option<SocketAddr>,
    #[serde(rename = "log_end")]
    target_index: u64,
    is_applied: bool,
    /// Whether batches of entries have queued up before the FSM.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    had_backlog: bool,
}

impl FsmSample {
    pub fn of(agent: &AgentSelf) -> Option<Self> {
        Some(Self {
            index: agent.numeric_raft_stat("applied_index")?,
            pending: agent.numeric_raft_stat("fsm_pending")?,
        })
    }
}

impl CatchUp {
    pub fn is_applied(self) -> bool {
        self.is_applied
    }

    pub fn target_index(self) -> u64 {
        self.target_index
    }

    /// Whether the target is that of this leader.
    pub fn has_target(self, leader: SocketAddr) -> bool {
        self.leader == Some(leader)
    }

    pub fn set_target(&mut self, leader: SocketAddr, index: u64) {
        (self.leader, self.target_index) = (Some(leader), index);
    }

    /// Forgets the target, because an election may have truncated that leader's log.
    pub fn clear_target(&mut self) {
        self.leader = None;
    }

    /// Returns when to take a second sample, or `None` if the server is still behind the target.
    pub fn record_first_sample(&mut self, first: FsmSample) -> Option<Duration> {
        self.had_backlog |= first.pending > 1;
        let delay = if self.had_backlog {
            LAST_FULL_BATCH_TIME
        } else {
            LAST_BATCH_TIME
        };
        (first.index >= self.target_index).then_some(delay)
    }

    /// A batch is dequeued before it is applied, so a single sample with an empty queue proves
    /// nothing. Under constant load the queue may never be empty, so the target also counts as
    /// applied once the index is beyond it by more than the queued entries.
    pub fn record_second_sample(&mut self, first: FsmSample, second: FsmSample) {
        let is_idle = first.index >= self.target_index && first.pending == 0 && second.pending == 0;
        // Count the queued batches, plus the one that the FSM may be applying.
        let max_unapplied = (second.pending + 1) * MAX_BATCH_SIZE;
        self.is_applied =
            is_idle || second.index.saturating_sub(max_unapplied) >= self.target_index;
    }

    /// Settles for entries that the server has received, because ACLs hide what it has applied.
    pub fn record_received(&mut self, last_index: u64) {
        self.is_applied = last_index >= self.target_index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const LEADER: &str = "10.0.0.1:8300";

    fn until_100() -> CatchUp {
        let mut progress = CatchUp::default();
        progress.set_target(LEADER.parse().unwrap(), 100);
        progress
    }

    fn sample((index, pending): (u64, u64)) -> FsmSample {
        FsmSample { index, pending }
    }

    #[test]
    fn entry_is_applied_once_it_has_left_the_fsm_queue() {
        // Each sample is `(index, pending)`.
        for (first, second, expected) in [
            ((100, 0), (100, 0), true),
            ((99, 0), (100, 0), false),
            ((100, 1), (100, 0), false),
            ((100, 0), (101, 1), false),
            // Under constant load, the queue is never empty.
            ((500, 3), (356, 3), true),
            ((500, 3), (355, 3), false),
        ] {
            let mut progress = until_100();
            progress.record_second_sample(sample(first), sample(second));
            assert_eq!(progress.is_applied(), expected, "{first:?} {second:?}");
        }
    }

    #[test]
    fn last_batch_gets_more_time_after_a_backlog_even_in_another_process() {
        let mut progress = until_100();
        let delay = progress.record_first_sample(sample((100, 1)));
        assert_eq!(delay, Some(LAST_BATCH_TIME));
        assert_eq!(progress.record_first_sample(sample((99, 2))), None);
        let mut stored: CatchUp = serde_json::from_value(json!(progress)).unwrap();
        let delay = stored.record_first_sample(sample((100, 0)));
        assert_eq!(delay, Some(LAST_FULL_BATCH_TIME));
    }

    #[test]
    fn stored_format_is_unchanged() {
        let stored = json!({"leader": LEADER, "log_end": 100, "is_applied": false});
        assert_eq!(json!(until_100()), stored);
        assert_eq!(serde_json::from_value(stored).ok(), Some(until_100()));
    }
}
