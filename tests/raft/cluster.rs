//! Raft interactions between servers. A step whose preconditions do not hold is a no-op.

use super::{ConfigChange, ConfigPeer, Entry, LeaderState, NodeRole, Raft, RaftNode};
use std::collections::BTreeSet;

/// A set of servers running Raft. Numbers are server ordinals, except those named `id`.
pub trait RaftCluster {
    fn size(&self) -> usize;
    fn raft(&self, at: usize) -> &Raft;
    fn raft_mut(&mut self, at: usize) -> &mut Raft;
    /// Returns the server's volatile state, or `None` if its agent is not running.
    fn node(&self, at: usize) -> Option<&RaftNode>;
    fn node_mut(&mut self, at: usize) -> Option<&mut RaftNode>;
    /// Returns the running server that receives a request addressed to `peer`.
    fn route(&self, from: usize, peer: &ConfigPeer) -> Option<usize>;

    fn all(&self) -> Vec<usize> {
        (0..self.size()).collect()
    }

    /// Returns the current leader according to server `at`.
    fn leader_of(&self, at: usize) -> Option<usize> {
        self.node(at)?.leader
    }

    fn leader_state(&self, at: usize) -> Option<&LeaderState> {
        match &self.node(at)?.role {
            NodeRole::Leader(leadership) => Some(leadership),
            NodeRole::Follower | NodeRole::Candidate(_) => None,
        }
    }

    fn leads(&self, at: usize) -> bool {
        self.leader_state(at).is_some()
    }

    fn leaders(&self) -> Vec<usize> {
        (0..self.size()).filter(|at| self.leads(*at)).collect()
    }

    /// Returns the leader with the highest term.
    fn leader(&self) -> Option<usize> {
        let leaders = self.leaders().into_iter();
        leaders.max_by_key(|at| self.raft(*at).term)
    }

    /// Makes a voter a candidate in a new term.
    fn campaign(&mut self, at: usize) {
        let Some(id) = self.node(at).map(|node| node.id) else {
            return;
        };
        if !self.leads(at) && self.raft(at).has_voter(id) {
            observe_term(self, at, self.raft(at).term + 1);
            self.raft_mut(at).vote = Some(id);
            running_node(self, at).role = NodeRole::Candidate(BTreeSet::from([id]));
        }
    }

    /// Requests the vote of `server`, which responds even if it already has a leader.
    fn solicit_vote(&mut self, candidate: usize, server: usize) {
        let Some(NodeRole::Candidate(_)) = self.node(candidate).map(|node| &node.role) else {
            return;
        };
        let is_target = |peer: &&ConfigPeer| self.route(candidate, peer) == Some(server);
        let Some(peer) = self.raft(candidate).voters().find(is_target).copied() else {
            return;
        };
        let is_granted = request_vote(self, candidate, server);
        observe_term(self, candidate, self.raft(server).term);
        if is_granted && let NodeRole::Candidate(votes) = &mut running_node(self, candidate).role {
            votes.insert(peer.id);
        }
    }

    /// Makes a candidate the leader if it has a majority of the votes. Returns whether it did.
    fn win(&mut self, at: usize) -> bool {
        let Some(NodeRole::Candidate(votes)) = self.node(at).map(|node| &node.role) else {
            return false;
        };
        if !self.raft(at).has_majority(|peer| votes.contains(&peer.id)) {
            return false;
        }
        running_node(self, at).role = NodeRole::Leader(LeaderState {
            term_start: self.raft(at).log.len() + 1,
            ..LeaderState::default()
        });
        running_node(self, at).leader = Some(at);
        self.append(at, Entry::Noop);
        true
    }

    /// Returns the candidate and the `reached` servers that would vote for it, or `None` if they
    /// are not a majority.
    fn pre_vote(&self, candidate: usize, reached: &[usize]) -> Option<Vec<usize>> {
        let (id, raft) = (self.node(candidate)?.id, self.raft(candidate));
        if self.leads(candidate) || !raft.has_voter(id) {
            return None;
        }
        let supporter = |peer: &ConfigPeer| {
            self.route(candidate, peer).filter(|at| {
                *at == candidate || reached.contains(at) && self.raft(*at).would_vote_for(id, raft)
            })
        };
        raft.has_majority(|peer| supporter(peer).is_some())
            .then(|| raft.peers().iter().filter_map(supporter).collect())
    }

    /// Holds a complete election among the servers returned by [`Self::pre_vote`].
    fn elect(&mut self, candidate: usize, supporters: &[usize]) {
        for at in supporters {
            observe_term(self, candidate, self.raft(*at).term);
        }
        self.campaign(candidate);
        supporters
            .iter()
            .for_each(|at| self.solicit_vote(candidate, *at));
        assert!(self.win(candidate), "the pre-vote was wrong");
    }

    /// Demotes a leader that cannot reach a majority of the voters.
    fn step_down(&mut self, at: usize) {
        let is_reachable = |peer: &ConfigPeer| self.route(at, peer).is_some();
        if self.leads(at) && !self.raft(at).has_majority(is_reachable) {
            running_node(self, at).follow(None);
        }
    }

    /// Simulates timeouts: leaders without a majority step down, and followers drop an unreachable
    /// leader.
    fn expire_leaders(&mut self) {
        (0..self.size()).for_each(|at| self.step_down(at));
        for at in 0..self.size() {
            let Some(leader) = self.leader_of(at) else {
                continue;
            };
            let mut peers = self.raft(leader).peers().iter();
            if !self.leads(leader) || !peers.any(|peer| self.route(leader, peer) == Some(at)) {
                running_node(self, at).follow(None);
            }
        }
    }

    /// Appends an entry to the leader's own log.
    fn append(&mut self, leader: usize, entry: Entry) {
        let raft = self.raft_mut(leader);
        raft.log.push((raft.term, entry));
    }

    /// Sends up to `max_entries` entries to `peer`. Returns whether the peer accepted them.
    fn send(&mut self, leader: usize, peer: &ConfigPeer, max_entries: usize) -> bool {
        let Some(to) = self.route(leader, peer) else {
            return false;
        };
        if to == leader || !self.leads(leader) {
            return false;
        }
        if self.raft(to).term > self.raft(leader).term {
            observe_term(self, leader, self.raft(to).term);
            return false;
        }
        // Move the leader's state out temporarily to avoid borrowing two servers at once.
        let raft = std::mem::take(self.raft_mut(leader));
        observe_term(self, to, raft.term);
        running_node(self, to).follow(Some(leader));
        let sent = self.raft_mut(to).follow(&raft, max_entries);
        *self.raft_mut(leader) = raft;
        let matched = leader_state_mut(self, leader)
            .matched
            .entry(peer.id)
            .or_default();
        *matched = sent.max(*matched);
        true
    }

    /// Commits up to the latest entry of the leader's term that a majority has. Returns the new
    /// commit index if it advanced.
    fn commit(&mut self, leader: usize) -> Option<usize> {
        let (id, leadership, raft) = (
            self.node(leader)?.id,
            self.leader_state(leader)?,
            self.raft(leader),
        );
        let mut uncommitted = leadership.term_start.max(leadership.committed + 1)..=raft.log.len();
        let committed = uncommitted.rfind(|length| {
            raft.has_majority(|peer| peer.id == id || leadership.matched(peer.id) >= *length)
        })?;
        leader_state_mut(self, leader).committed = committed;
        Some(committed)
    }

    fn has_committed_all(&self, leader: usize) -> bool {
        self.leader_state(leader)
            .is_some_and(|leadership| leadership.committed == self.raft(leader).log.len())
    }

    /// Appends a configuration change, and returns whether it did. The leader must first have
    /// committed the previous change and an entry of its own term, and it never removes itself.
    fn change(&mut self, leader: usize, change: ConfigChange) -> bool {
        let (config_index, peers) = self.raft(leader).configuration();
        let may_change = |leadership: &LeaderState| {
            leadership.committed >= config_index.max(leadership.term_start)
        };
        if !self.leader_state(leader).is_some_and(may_change) {
            return false;
        }
        let mut peers = peers.to_vec();
        match change {
            ConfigChange::Set(new) => match peers.iter_mut().find(|peer| peer.id == new.id) {
                Some(peer) => *peer = new,
                None => peers.push(new),
            },
            ConfigChange::Remove(id) if id == running_node(self, leader).id => return false,
            ConfigChange::Remove(id) => {
                peers.retain(|peer| peer.id != id);
                leader_state_mut(self, leader).matched.remove(&id);
            }
        }
        self.append(leader, Entry::Peers(peers.into()));
        true
    }
}

fn running_node(cluster: &mut (impl RaftCluster + ?Sized), at: usize) -> &mut RaftNode {
    cluster.node_mut(at).expect("the agent must be running")
}

fn leader_state_mut(cluster: &mut (impl RaftCluster + ?Sized), at: usize) -> &mut LeaderState {
    match &mut running_node(cluster, at).role {
        NodeRole::Leader(leadership) => leadership,
        role => panic!("server {at} is a {role:?}"),
    }
}

/// Makes a running server a follower in `term`, if that is newer than its own.
fn observe_term(cluster: &mut (impl RaftCluster + ?Sized), at: usize, term: u64) {
    if cluster.node(at).is_some() && term > cluster.raft(at).term {
        let raft = cluster.raft_mut(at);
        (raft.term, raft.vote) = (term, None);
        running_node(cluster, at).follow(None);
    }
}

/// Returns whether server `at` grants its vote, following `requestVote` in hashicorp/raft.
fn request_vote(cluster: &mut (impl RaftCluster + ?Sized), candidate: usize, at: usize) -> bool {
    let (id, term) = (
        running_node(cluster, candidate).id,
        cluster.raft(candidate).term,
    );
    let raft = cluster.raft(at);
    if term < raft.term || !raft.is_empty() && raft.peer(id).is_none() {
        return false;
    }
    observe_term(cluster, at, term);
    let raft = cluster.raft(at);
    let is_granted = match raft.vote {
        Some(vote) => vote == id && (raft.is_empty() || raft.has_voter(id)),
        None => raft.would_vote_for(id, cluster.raft(candidate)),
    };
    if is_granted {
        cluster.raft_mut(at).vote = Some(id);
    }
    is_granted
}
