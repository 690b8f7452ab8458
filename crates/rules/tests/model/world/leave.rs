//! Runs a server's leave through convene's production [`Removal`] rule. Any event can occur between
//! the queries to the peers and the query to the agent.

use super::DiskWorld;
use crate::facts::name;
use crate::rules::StartRules;
use convene_rules::stop::removal::{
    AgentPeers, LeaveStatus, Removal, RemovalObservation, RemovalStep,
};
use convene_rules::view::ServerAddrs;
use raft::{ConfigPeer, RaftCluster, socket};
use std::time::Duration;

/// How much time each round of queries takes.
const ROUND: Duration = Duration::from_secs(3);
const LIMIT: Duration = Duration::from_secs(60);

/// The state of convene while its agent leaves.
#[derive(Debug, Clone)]
pub(super) struct ModelLeave {
    removal: Removal,
    /// The peers' responses in this round. `None` until they have been queried.
    reports: Option<Vec<ServerAddrs>>,
    elapsed: Duration,
}

impl DiskWorld {
    /// Records that a server is about to request a leave, if the others keep quorum without it.
    pub(super) fn request_leave(&mut self, server: usize) {
        let may_leave = self.others(server).keeps_quorum_after_leave();
        if !self.runs(server) || !may_leave {
            return;
        }
        if self.record(server, |ledger| ledger.leave()) && self.confirm_removals(server) {
            self.servers[server].leave = Some(ModelLeave {
                removal: Removal::new([socket(server)].into(), true, LIMIT),
                reports: None,
                elapsed: Duration::ZERO,
            });
        }
    }

    /// Stops the agent of a leaving server, while convene keeps running.
    pub(super) fn exit_agent(&mut self, server: usize) {
        if let Some(leave) = self.servers[server].leave.take() {
            self.kill(server);
            self.servers[server].leave = Some(leave);
        }
    }

    /// Starts a round of queries, unless one is in progress.
    pub(super) fn query_peers(&mut self, server: usize) {
        let others = (0..self.size()).filter(|at| *at != server && self.responds(server, *at));
        let reports = others.map(|at| self.peer_addresses(at)).collect();
        if let Some(leave) = &mut self.servers[server].leave {
            leave.reports.get_or_insert(reports);
        }
    }

    /// Completes a round of queries, and carries out the rule's step.
    pub(super) fn poll_leave(&mut self, server: usize) -> Result<(), String> {
        self.query_peers(server);
        let Some(mut leave) = self.servers[server].leave.take() else {
            return Ok(());
        };
        let reports = leave.reports.take().unwrap_or_default();
        let own_log = match reports
            .iter()
            .min_by_key(|peers| peers.contains(&socket(server)))
        {
            Some(peers) if self.rules == StartRules::TrustsPeersReport => peers.clone(),
            _ => self.peer_addresses(server),
        };
        let observed = RemovalObservation {
            reports,
            agent: if self.runs(server) {
                AgentPeers::Reported(own_log.clone())
            } else {
                AgentPeers::Exited
            },
            // The model has no gossip. The leader learns of the leave only through a `Remove`.
            has_left_gossip: None,
        };
        leave.elapsed += ROUND;
        match leave.removal.advance(&observed, leave.elapsed) {
            RemovalStep::Wait => {}
            RemovalStep::RequestRemoval => {
                if let Some(leader) = self.leader().filter(|_| self.may_lose(server)) {
                    self.remove(leader, server);
                }
            }
            RemovalStep::ReadLog => {
                return self.finish(server, Some(leave.removal.finish_with_log(&own_log)));
            }
            RemovalStep::Finish(status) => return self.finish(server, Some(status)),
        }
        self.servers[server].leave = Some(leave);
        Ok(())
    }

    /// Ends a server's shutdown after one more round of queries, whether or not it has left.
    pub(super) fn stop(&mut self, server: usize) -> Result<(), String> {
        self.poll_leave(server)?;
        match self.servers[server].leave.take() {
            Some(leave) => self.finish(server, Some(leave.removal.status())),
            None if self.runs(server) => self.finish(server, None),
            None => Ok(()),
        }
    }

    /// Records the result of a shutdown. `status` is `None` if the server requested no leave.
    fn finish(&mut self, server: usize, status: Option<LeaveStatus>) -> Result<(), String> {
        let has_left = status == Some(LeaveStatus::Left);
        if has_left {
            self.check_removed(server)?;
            self.confirmed_leaves += 1;
        }
        let returns = server < self.replicas;
        if has_left || self.rules == StartRules::DropsMarkerEntries && !returns {
            self.record(server, |ledger| ledger.left(returns));
        } else if self.rules == StartRules::AssumesRemoval && status.is_some() {
            let marker = self.marker.get_or_insert_default();
            marker.record_removal(&name(server));
        }
        self.kill(server);
        Ok(())
    }

    /// Returns an error if a server that counts as having left is still a Raft peer.
    fn check_removed(&self, server: usize) -> Result<(), String> {
        for (at, log) in [(Some(server), "its own log"), (self.leader(), "the leader")] {
            if at.is_some_and(|at| self.raft(at).peer(server).is_some()) {
                return Err(format!(
                    "server {server} has left, but {log} still lists it"
                ));
            }
        }
        Ok(())
    }

    fn peer_addresses(&self, at: usize) -> ServerAddrs {
        let peers = self.raft(at).peers().iter();
        peers.map(ConfigPeer::socket).collect()
    }
}
