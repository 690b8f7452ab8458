//! Decides whether a server is a voter, and whether it has applied its log.

use super::check_error::{VoterCheckError, failed};
use convene_consul::{AgentSelf, RaftServer};
use convene_report::Reason;
use std::net::IpAddr;

/// The maximum number of entries that Raft hands in one batch to the FSM, the state machine that
/// applies the log (`MaxAppendEntries` in hashicorp/raft).
const MAX_BATCH_SIZE: u64 = 64;

/// A sample of how far the agent has applied its log.
#[derive(Clone, Copy)]
pub struct FsmSample {
    /// The last index that was handed to the FSM. The entry may still be queued.
    pub index: u64,
    /// The number of batches in the FSM's queue.
    pending: u64,
}

impl FsmSample {
    pub fn of(agent: &AgentSelf) -> Option<Self> {
        Some(Self {
            index: agent.numeric_raft_stat("applied_index")?,
            pending: agent.numeric_raft_stat("fsm_pending")?,
        })
    }

    /// Whether several batches are queued, as while the agent replays a long log.
    pub fn has_backlog(self) -> bool {
        self.pending > 1
    }

    /// Whether the FSM has applied the entry at `target_index`, given a `later` second sample.
    ///
    /// A batch is dequeued before it is applied, so a single sample with an empty queue proves
    /// nothing. Under constant load the queue may never be empty, so the check also passes once the
    /// index is beyond `target_index` by more than the queued entries.
    pub fn has_applied(self, later: Self, target_index: u64) -> bool {
        let is_idle = self.index >= target_index && self.pending == 0 && later.pending == 0;
        // Count the queued batches, plus the one that the FSM may be applying.
        let max_unapplied = (later.pending + 1) * MAX_BATCH_SIZE;
        is_idle || later.index.saturating_sub(max_unapplied) >= target_index
    }
}

/// Checks this server's entry in the leader's Raft configuration against its current address,
/// `own_ip`.
pub fn check_entry(
    server: Option<&RaftServer>,
    own_ip: Option<IpAddr>,
) -> Result<String, VoterCheckError> {
    let message = match server {
        None => "this server is not in the leader's Raft configuration",
        Some(server) if !server.voter => {
            "this server is not a voter yet: autopilot promotes a server 10 to 25 s after it joins"
        }
        Some(server)
            if server
                .ip()
                .zip(own_ip)
                .is_some_and(|(listed_ip, own_ip)| listed_ip != own_ip) =>
        {
            "the leader still lists this server at its previous address"
        }
        Some(_) => return Ok("ready: a voter".to_owned()),
    };
    failed(Reason::NotAVoter, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::tests::voter;

    #[test]
    fn only_a_voter_at_its_current_address_is_ready() {
        let listed = |is_voter| RaftServer {
            voter: is_voter,
            ..voter(1)
        };
        for (entry, own_ip, expected) in [
            (Some(listed(true)), "10.0.0.1", true),
            (Some(listed(true)), "unknown", true),
            (Some(listed(true)), "10.0.0.2", false),
            (Some(listed(false)), "10.0.0.1", false),
            (None, "10.0.0.1", false),
        ] {
            let result = check_entry(entry.as_ref(), own_ip.parse().ok());
            assert_eq!(result.is_ok(), expected, "{entry:?} {own_ip}");
        }
    }

    #[test]
    fn entry_is_applied_once_it_has_left_the_fsm_queue() {
        // Each sample is `(index, pending)`, and the target index is 100.
        for (first, later, expected) in [
            ((100, 0), (100, 0), true),
            ((99, 0), (100, 0), false),
            ((100, 1), (100, 0), false),
            ((100, 0), (101, 1), false),
            // Under constant load, the queue is never empty.
            ((500, 3), (356, 3), true),
            ((500, 3), (355, 3), false),
        ] {
            let sample = |(index, pending)| FsmSample { index, pending };
            assert_eq!(
                sample(first).has_applied(sample(later), 100),
                expected,
                "{first:?} {later:?}"
            );
        }
    }
}
