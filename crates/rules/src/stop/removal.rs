//! Decides when a leave is over, once the agent has been asked to leave.
//!
//! A server has left when a peer no longer lists it, and its own log has the removal too. Without
//! that entry, its data would still call it a voter, and would be unusable later. Waiting for the
//! response to the leave request instead would take several seconds longer.
//!
//! | situation | step |
//! |---|---|
//! | The server has left, and a peer's gossip agrees. | Finish. Otherwise the catalog would keep a failed node. |
//! | It has left, and no peer's gossip responds. | Finish, because the removal proves that the leave reached the leader. Wait if convene requested the removal itself. |
//! | It is the last server. | Keep the vote. Wait while the removed servers respond, because they need it to replicate their removal. |
//! | The peers still list it after [`REMOVAL_TIME`]. | Request the removal every 2 s. Gossip can lose the leave, and with two voters, the other one would then lose quorum. |
//! | The agent has exited, and a peer reports the removal. | Read the Raft log from the volume. |
//! | The agent has exited, and no peer reports the removal. | Query the peers once more, and then finish. After `leave_drain_time`, the agent exits within 50 ms of its removal, so both can happen between two queries. |

use super::timing::{QUICK_TIMEOUT, REMOVAL_TIME};
use crate::view::ServerAddrs;
use std::time::Duration;

/// How often to repeat the request to remove this server, which fails during an election.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// How far this server's leave has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaveStatus {
    /// The server has left, and its own log contains the removal.
    Left,
    /// The server is still a voter, and may have the latest data.
    StillVoter,
    /// The server requested the leave, but the removal is unconfirmed.
    Unknown,
    /// The agent exited in the middle of the leave, and its peers still list it. If a signal
    /// started the leave, Consul exits on any further signal, even SIGPIPE (hashicorp/consul#4708).
    Interrupted,
}

/// The result of querying the local agent for its Raft peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AgentPeers {
    Reported(ServerAddrs),
    /// The connection was refused.
    Exited,
    Unknown,
}

/// One round of queries: first to the other voters, and then to the local agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovalObservation {
    /// The Raft peers of each voter that responded. A list is empty if it is unknown.
    pub reports: Vec<ServerAddrs>,
    pub agent: AgentPeers,
    /// Whether any peer's gossip no longer lists this server as alive. `None` if no peer responded.
    /// It is needed only if [`Removal::is_confirmed_by`] this observation.
    pub has_left_gossip: Option<bool>,
}

/// What a leave does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemovalStep {
    Wait,
    /// Ask the other voters to remove this server's Raft peer, and observe again.
    RequestRemoval,
    /// Read the Raft peers from the volume, and pass them to [`Removal::finish_with_log`].
    ReadLog,
    Finish(LeaveStatus),
}

/// The state of a leave in progress.
#[derive(Debug, Clone)]
pub struct Removal {
    own_addresses: ServerAddrs,
    status: LeaveStatus,
    /// When to request the removal next. `None` without this server's node ID.
    next_request: Option<Duration>,
    has_requested: bool,
    has_seen_exit: bool,
}

impl Removal {
    /// Starts a leave that may take `limit`.
    pub fn new(own_addresses: ServerAddrs, has_node_id: bool, limit: Duration) -> Self {
        let first_request = REMOVAL_TIME.min(limit.saturating_sub(QUICK_TIMEOUT));
        Self {
            own_addresses,
            status: LeaveStatus::Unknown,
            next_request: has_node_id.then_some(first_request),
            has_requested: false,
            has_seen_exit: false,
        }
    }

    /// The result of the leave if its time runs out now.
    pub fn status(&self) -> LeaveStatus {
        self.status
    }

    /// Whether both a peer and the local agent report the removal.
    pub fn is_confirmed_by(&self, observed: &RemovalObservation) -> bool {
        self.is_removed_on_a_peer(observed)
            && matches!(&observed.agent, AgentPeers::Reported(peers) if self.is_missing_from(peers))
    }

    /// Returns the next step. `elapsed` is the time since the leave was requested.
    pub fn advance(&mut self, observed: &RemovalObservation, elapsed: Duration) -> RemovalStep {
        match &observed.agent {
            AgentPeers::Exited => return self.after_exit(observed),
            AgentPeers::Reported(_) if self.is_confirmed_by(observed) => {
                self.status = LeaveStatus::Left;
                if observed.has_left_gossip.unwrap_or(!self.has_requested) {
                    return RemovalStep::Finish(self.status);
                }
            }
            AgentPeers::Reported(peers) if peers.len() == 1 && !self.is_missing_from(peers) => {
                self.status = LeaveStatus::StillVoter;
                if observed.reports.is_empty() {
                    return RemovalStep::Finish(self.status);
                }
            }
            AgentPeers::Reported(_) => self.status = LeaveStatus::Unknown,
            AgentPeers::Unknown => {}
        }
        match self.next_request {
            Some(due) if elapsed >= due && self.is_still_listed(observed) => {
                self.next_request = Some(due + RETRY_INTERVAL);
                self.has_requested = true;
                RemovalStep::RequestRemoval
            }
            _ => RemovalStep::Wait,
        }
    }

    /// Completes [`RemovalStep::ReadLog`]. `peers` is empty if the log could not be read.
    pub fn finish_with_log(&mut self, peers: &ServerAddrs) -> LeaveStatus {
        if self.is_missing_from(peers) {
            self.status = LeaveStatus::Left;
        }
        self.status
    }

    fn after_exit(&mut self, observed: &RemovalObservation) -> RemovalStep {
        let are_reports_fresh = std::mem::replace(&mut self.has_seen_exit, true);
        if self.status != LeaveStatus::Unknown {
            return RemovalStep::Finish(self.status);
        }
        if self.is_removed_on_a_peer(observed) {
            return RemovalStep::ReadLog;
        }
        if !are_reports_fresh {
            return RemovalStep::Wait;
        }
        if self.is_still_listed(observed) {
            self.status = LeaveStatus::Interrupted;
        }
        RemovalStep::Finish(self.status)
    }

    fn is_removed_on_a_peer(&self, observed: &RemovalObservation) -> bool {
        let mut reports = observed.reports.iter();
        reports.any(|peers| self.is_missing_from(peers))
    }

    /// Whether a voter has responded, and none reports the removal.
    fn is_still_listed(&self, observed: &RemovalObservation) -> bool {
        !observed.reports.is_empty() && !self.is_removed_on_a_peer(observed)
    }

    /// Whether a Raft configuration lacks this server. An empty one proves nothing.
    fn is_missing_from(&self, peers: &ServerAddrs) -> bool {
        !peers.is_empty() && peers.is_disjoint(&self.own_addresses)
    }
}

#[cfg(test)]
mod tests;
