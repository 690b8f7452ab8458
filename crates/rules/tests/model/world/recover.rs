//! Runs `convene recover` under its production [`preconditions`]. The operator declares the data of
//! all stopped servers lost.

use super::DiskWorld;
use crate::facts::{name, peer};
use crate::rules::{StartRules, status};
use convene_consul::known_position;
use convene_rules::cluster::marker::{MarkerStatus, is_claim_of};
use convene_rules::discovery::Discovery;
use convene_rules::recover::facts::{DataStatus, OtherServer, RecoveryFacts, ThisServer};
use convene_rules::recover::{all_met, preconditions};
use raft::{RaftCluster, socket};

impl DiskWorld {
    /// Whether `convene recover` accepts a server. The command needs a Pod, and the marker to find
    /// the other servers.
    pub(super) fn may_recover(&self, server: usize) -> bool {
        if server >= self.replicas || self.api_fails {
            return false;
        }
        let mut results = preconditions(&self.recovery_facts(server));
        if let StartRules::SkipsPrecondition(skipped) = self.rules {
            results.retain(|(name, _)| *name != skipped);
        }
        all_met(&results)
    }

    fn recovery_facts(&self, server: usize) -> RecoveryFacts {
        // By the time of a recovery, the servers have detected the loss of their leader.
        let leader_of = |at: usize| self.leader_of(at).filter(|leader| self.leads(*leader));
        let others = (0..self.size()).filter(|other| *other != server);
        let responding = others.clone().filter(|other| self.responds(server, *other));
        let last_log = known_position(self.raft(server).last_log_position());
        RecoveryFacts {
            this_server: ThisServer {
                node_id: self.node_ids[server].clone(),
                last_log: last_log.filter(|_| self.runs(server)),
                raft_peers: self.raft_peers(server),
                ..ThisServer::default()
            },
            leader: leader_of(server).map(socket),
            others: others
                .filter_map(|other| self.other_server(server, other))
                .collect(),
            discovery: Discovery {
                peers: responding
                    .map(|at| peer(name(at), at, status(leader_of(at), self.raft(at))))
                    .collect(),
                ..Discovery::default()
            },
            ..RecoveryFacts::default()
        }
    }

    /// Returns what `server` finds out about `other`. `None` if that server is not a Raft peer, has
    /// no PVC in the marker, and does not respond with data.
    fn other_server(&self, server: usize, other: usize) -> Option<OtherServer> {
        let (raft, listed) = (self.raft(other), self.raft(server).peer(other));
        let data = if self.runs(other) && !self.responds(server, other) {
            DataStatus::Unverified("is unreachable".to_owned())
        } else if self.runs(other) && !raft.is_empty() {
            DataStatus::Intact(known_position(raft.last_log_position()))
        } else {
            DataStatus::Lost
        };
        let mut owners = self.marker.iter().flat_map(|marker| &marker.owners);
        let is_known = listed.is_some()
            || matches!(data, DataStatus::Intact(_))
            || owners.any(|owner| is_claim_of(owner, &name(other)));
        is_known.then(|| OtherServer {
            name: name(other),
            id: listed.map_or_else(String::new, |_| self.node_ids[other].clone()),
            voter: listed.is_some_and(|peer| peer.votes),
            data,
        })
    }

    /// Writes `peers.json`. If the agent is not running, also assigns the new cluster ID. Returns
    /// an error if that abandons an acknowledged write of a server that was not declared lost.
    pub(super) fn recover(&mut self, server: usize) -> Result<(), String> {
        for other in (0..self.size()).filter(|other| self.runs(*other)) {
            let raft = self.raft(other);
            let (last_term, _) = raft.last_log_position();
            // A log that ends before the term of the commit can look older than one without the
            // write, as in figure 8 of the Raft paper.
            let mut writes = self
                .acknowledged
                .iter()
                .filter(|(_, term)| **term <= last_term);
            if !self.allows_lost_writes
                && writes.any(|(write, _)| raft.has(*write) && !self.raft(server).has(*write))
            {
                return Err(format!(
                    "server {server} recovers without the acknowledged writes of server {other}"
                ));
            }
        }
        let (raft_peers, was_running) = (self.raft_peers(server), self.runs(server));
        self.kill(server);
        self.expire_leaders();
        let id = self.new_name("recovery");
        let node_id = self.servers[server].disk.volume.node_id.clone();
        let node_id = node_id.unwrap_or_default();
        self.record(server, |ledger| {
            if was_running {
                ledger.marker = MarkerStatus::Unused;
            }
            ledger.recover(&id, &node_id, &raft_peers)
        });
        Ok(())
    }
}
