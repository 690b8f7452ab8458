//! Runs Raft in fine-grained steps, so that any event can occur between two of them. A server's
//! ordinal is also its Raft node ID and its address.

use super::records::is_stale;
use super::{DiskWorld, ModelServer, name};
use raft::{ALL_ENTRIES, ConfigChange, ConfigPeer, Raft, RaftCluster, RaftNode};

impl RaftCluster for DiskWorld {
    fn size(&self) -> usize {
        self.servers.len()
    }

    fn raft(&self, at: usize) -> &Raft {
        &self.servers[at].disk.raft
    }

    fn raft_mut(&mut self, at: usize) -> &mut Raft {
        &mut self.servers[at].disk.raft
    }

    fn node(&self, at: usize) -> Option<&RaftNode> {
        self.servers[at].node.as_ref()
    }

    fn node_mut(&mut self, at: usize) -> Option<&mut RaftNode> {
        self.servers[at].node.as_mut()
    }

    fn route(&self, from: usize, peer: &ConfigPeer) -> Option<usize> {
        self.reaches(from, peer.id).then_some(peer.id)
    }
}

impl DiskWorld {
    /// If no cluster exists, the servers bootstrap one as soon as all replicas run.
    pub(super) fn bootstrap(&mut self) {
        let expect = u32::try_from(self.replicas).ok();
        let waits = |ModelServer { disk, .. }: &&mut ModelServer| {
            let state = disk.volume.state.as_ref();
            disk.raft.is_empty() && state.and_then(|state| state.bootstrap_expect) == expect
        };
        let running = Vec::from_iter(self.servers.iter_mut().filter(|it| it.node.is_some()));
        if running.len() == self.replicas && running.iter().all(waits) {
            for ModelServer { disk, .. } in running {
                disk.raft
                    .bootstrap((0..self.replicas).map(ConfigPeer::voter));
            }
        }
    }

    /// Returns an error if a new leader lacks an acknowledged write.
    pub(super) fn check_writes(&self, leader: usize) -> Result<(), String> {
        let (raft, term) = (self.raft(leader), self.raft(leader).term());
        // Check only writes up to this leader's term. Votes can arrive late, so the leader of a
        // later term may already have acknowledged more. The stale leader may lack those, because
        // it cannot commit anything.
        let missing: Vec<_> = (self.acknowledged.iter())
            .filter(|(write, acknowledged_in)| **acknowledged_in <= term && !raft.has(**write))
            .map(|(write, _)| write)
            .collect();
        if missing.is_empty() || self.allows_lost_writes {
            return Ok(());
        }
        Err(format!(
            "server {leader} leads in term {term} without the acknowledged {missing:?}"
        ))
    }

    pub(super) fn replicate(&mut self, leader: usize, to: usize, max_entries: usize) {
        let receivers = self.raft(leader).receivers();
        let Some(peer) = receivers.iter().find(|peer| peer.id == to) else {
            return;
        };
        // A server that started voting without data gets the whole log in one step. This assumes
        // that the only server with data survives the second or so that replication takes.
        let marker = self.marker.as_ref();
        let votes = marker.is_some_and(|marker| marker.started_to_vote(&name(to)));
        self.send(leader, peer, if votes { ALL_ENTRIES } else { max_entries });
    }

    /// Commits and acknowledges writes. A lost server that has all of them no longer counts as
    /// lost.
    pub(super) fn acknowledge(&mut self, leader: usize) {
        if !self.leads(leader) || !self.write_marker_before_first_commit(leader) {
            return;
        }
        let Some(length) = self.commit(leader) else {
            return;
        };
        let committed = self.raft(leader).up_to(length);
        self.voters = committed.voters().map(|voter| voter.id).collect();
        for write in committed.writes() {
            self.acknowledged.entry(write).or_insert(committed.term());
        }
        let is_back = |server: &usize| {
            let mut others = (0..self.size()).filter(|other| !self.lost.contains(other));
            self.runs(*server)
                && committed.has_voter(*server)
                && self.raft(*server).log.starts_with(&committed.log)
                && !is_stale(self.marker.as_ref(), *server, &self.servers[*server].disk)
                && others.all(|other| self.raft(other).has_voter(*server))
        };
        self.lost = self
            .lost
            .iter()
            .copied()
            .filter(|it| !is_back(it))
            .collect();
    }

    pub(super) fn remove(&mut self, leader: usize, server: usize) {
        if self.raft(leader).peer(server).is_some()
            && self.change(leader, ConfigChange::Remove(server))
        {
            self.lost.insert(server);
        }
    }

    /// Adds a running server as a non-voter or, with `votes`, promotes it if it has caught up.
    pub(super) fn admit(&mut self, leader: usize, server: usize, votes: bool) {
        let Some(leadership) = self.leader_state(leader) else {
            return;
        };
        let member = ConfigPeer {
            votes: leadership.matched(server) >= leadership.committed,
            ..ConfigPeer::voter(server)
        };
        if let Some(ConfigChange::Set(peer)) = self.raft(leader).reconcile(member)
            && peer.votes == votes
            && self.runs(server)
        {
            self.change(leader, ConfigChange::Set(peer));
        }
    }
}
