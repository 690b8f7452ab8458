//! Models Raft and autopilot as far as they depend on node IDs and addresses. Elections are atomic.

use super::world::{Pod, PodPhase, PodWorld};
use raft::{ALL_ENTRIES, ConfigChange, ConfigPeer, Entry, Raft, RaftCluster, RaftNode};

/// Seconds of downtime after which autopilot may remove a server.
const FAILED_AFTER: u64 = 6;

/// Raft treats a paused agent as stopped.
impl RaftCluster for PodWorld {
    fn size(&self) -> usize {
        self.pods.len()
    }

    fn raft(&self, at: usize) -> &Raft {
        &self.pods[at].raft
    }

    fn raft_mut(&mut self, at: usize) -> &mut Raft {
        &mut self.pods[at].raft
    }

    fn node(&self, at: usize) -> Option<&RaftNode> {
        if self.pods[at].is_paused {
            return None;
        }
        self.pods[at].agent()
    }

    fn node_mut(&mut self, at: usize) -> Option<&mut RaftNode> {
        match &mut self.pods[at].phase {
            PodPhase::Running(node) => Some(node),
            PodPhase::Absent(_) | PodPhase::Preparing(_) => None,
        }
    }

    /// Routes to the agent that gossip lists under the peer's node ID, and falls back to the agent
    /// at the peer's address. No agent counts as two voters.
    fn route(&self, from: usize, peer: &ConfigPeer) -> Option<usize> {
        let has_id = |pod: &Pod| pod.agent().is_some_and(|agent| agent.id == peer.id);
        let has_address = |pod: &Pod| {
            pod.address == peer.address
                && (pod.agent()).is_some_and(|agent| !self.raft(from).has_voter(agent.id))
        };
        (self.pods.iter().position(has_id))
            .or_else(|| self.pods.iter().position(has_address))
            .filter(|at| self.pods[*at].is_responsive())
    }
}

impl PodWorld {
    /// Forms a cluster once enough empty agents run with the same `bootstrap_expect`, and no other
    /// running agent has data.
    pub fn bootstrap(&mut self, expect: usize) {
        let running = self.pods.iter_mut().filter(|pod| pod.agent().is_some());
        let mut running = Vec::from_iter(running);
        let is_waiting =
            |pod: &&mut Pod| pod.raft.is_empty() && pod.bootstrap_expect == Some(expect);
        if running.len() >= expect && running.iter().all(is_waiting) {
            let peer = |pod: &&mut Pod| ConfigPeer {
                id: pod.id.unwrap(),
                address: pod.address,
                votes: true,
            };
            let peers = Vec::from_iter(running.iter().map(peer));
            running
                .iter_mut()
                .for_each(|pod| pod.raft.bootstrap(peers.clone()));
        }
    }

    /// Holds an election. As with Raft's pre-vote, one that would fail has no effect.
    pub fn hold_election(&mut self, candidate: usize, reached: &[usize]) {
        let Some(supporters) = self.pre_vote(candidate, reached) else {
            return;
        };
        self.elect(candidate, &supporters);
        let raft = &self.pods[candidate].raft;
        let missing = self.acknowledged.iter().filter(|write| !raft.has(**write));
        self.lost.extend(missing);
        self.replicate(candidate, reached);
    }

    pub fn write(&mut self, reached: &[usize]) {
        self.writes += 1;
        if let Some(leader) = self.leader() {
            self.append(leader, Entry::Write(self.writes));
            self.replicate(leader, reached);
        }
    }

    /// Sends the whole log to the `reached` servers, and acknowledges its writes once a majority
    /// has it.
    fn replicate(&mut self, leader: usize, reached: &[usize]) {
        let raft = self.raft(leader).clone();
        for peer in &raft.receivers() {
            if (self.route(leader, peer))
                .is_some_and(|at| reached.contains(&at) && !self.pods[at].is_stalled)
            {
                self.send(leader, peer, ALL_ENTRIES);
            }
        }
        self.commit(leader);
        if !self.has_committed_all(leader) {
            return;
        }
        self.acknowledged.extend(raft.writes());
        // A lagging server may not have learned yet that a lost server is a voter again.
        let all_caught_up = (self.pods.iter()).all(|pod| pod.is_lost || pod.raft.log == raft.log);
        for pod in &mut self.pods {
            if all_caught_up
                && pod.raft.log == raft.log
                && pod.id.is_some_and(|id| raft.has_voter(id))
            {
                (pod.is_lost, pod.was_in_cluster) = (pod.has_left, true);
            }
        }
    }

    pub fn change_peers(&mut self, leader: usize, change: ConfigChange, reached: &[usize]) {
        let loses_vote = match change {
            ConfigChange::Remove(id) if self.raft(leader).has_voter(id) => Some(id),
            ConfigChange::Remove(_) | ConfigChange::Set(_) => None,
        };
        if !self.change(leader, change) {
            return;
        }
        if let Some(id) = loses_vote {
            let owner = &mut self.pods[self.owners[id]];
            owner.is_lost |= owner.id == Some(id);
        }
        self.replicate(leader, reached);
    }

    pub fn autopilot(&mut self, reached: &[usize]) {
        let Some(leader) = self.leader() else { return };
        self.replicate(leader, reached);
        // With the chart, servers keep their addresses and stay voters.
        if !self.rules.is_chart()
            && let Some(change) = self.next_change(leader)
        {
            self.change_peers(leader, change, reached);
        }
    }

    /// Returns autopilot's next change. It removes servers that have left or failed before it
    /// admits running ones.
    fn next_change(&self, leader: usize) -> Option<ConfigChange> {
        let (own_id, raft) = (self.node(leader)?.id, self.raft(leader));
        let owner = |peer: &ConfigPeer| &self.pods[self.owners[peer.id]];
        let has_left = |peer: &&ConfigPeer| {
            peer.id != own_id && owner(peer).has_left && owner(peer).id == Some(peer.id)
        };
        let has_failed = |peer: &ConfigPeer| match owner(peer).phase {
            _ if owner(peer).id != Some(peer.id) => true,
            PodPhase::Absent(since) | PodPhase::Preparing(since) => {
                self.now >= since + FAILED_AFTER
            }
            PodPhase::Running(_) => false,
        };
        let may_remove = |id| id != own_id && (!raft.has_voter(id) || raft.voters().count() > 2);
        let is_dead = |peer: &&ConfigPeer| has_failed(peer) && may_remove(peer.id);
        let peers = || raft.peers().iter();
        if let Some(peer) = peers().find(has_left).or_else(|| peers().find(is_dead)) {
            return Some(ConfigChange::Remove(peer.id));
        }
        (self.pods.iter())
            .filter(|pod| pod.is_responsive() && !pod.has_left)
            .filter_map(|pod| {
                raft.reconcile(ConfigPeer {
                    id: pod.id?,
                    address: pod.address,
                    votes: pod.raft.log == raft.log,
                })
            })
            .find(|change| !matches!(change, ConfigChange::Remove(id) if !may_remove(*id)))
    }
}
