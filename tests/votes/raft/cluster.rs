//! The steps of Raft between servers. A step that is impossible at the moment changes nothing.

use super::{Change, Entry, Lead, Node, Peer, Raft, Role};
use std::collections::BTreeSet;

/// Servers that run Raft. A number is a server's ordinal, unless it is named `id`.
pub trait Cluster {
    fn size(&self) -> usize;
    fn raft(&self, at: usize) -> &Raft;
    fn raft_mut(&mut self, at: usize) -> &mut Raft;
    /// Returns `None` if the server's agent does not run.
    fn node(&self, at: usize) -> Option<&Node>;
    fn node_mut(&mut self, at: usize) -> Option<&mut Node>;
    /// Returns the running server that answers a request for a Raft peer.
    fn route(&self, from: usize, peer: &Peer) -> Option<usize>;

    fn all(&self) -> Vec<usize> {
        (0..self.size()).collect()
    }

    /// Returns the server that this one takes for the leader.
    fn leader_of(&self, at: usize) -> Option<usize> {
        self.node(at)?.leader
    }

    fn lead(&self, at: usize) -> Option<&Lead> {
        match &self.node(at)?.role {
            Role::Leader(lead) => Some(lead),
            Role::Follower | Role::Candidate(_) => None,
        }
    }

    fn leads(&self, at: usize) -> bool {
        self.lead(at).is_some()
    }

    fn leaders(&self) -> Vec<usize> {
        (0..self.size()).filter(|at| self.leads(*at)).collect()
    }

    /// Returns the leader with the highest term.
    fn leader(&self) -> Option<usize> {
        let leaders = self.leaders().into_iter();
        leaders.max_by_key(|at| self.raft(*at).term)
    }

    /// A voter begins a new term as a candidate.
    fn stand(&mut self, at: usize) {
        let Some(id) = self.node(at).map(|node| node.id) else {
            return;
        };
        if !self.leads(at) && self.raft(at).has_voter(id) {
            see_term(self, at, self.raft(at).term + 1);
            self.raft_mut(at).vote = Some(id);
            running(self, at).role = Role::Candidate(BTreeSet::from([id]));
        }
    }

    /// A candidate asks a server for its vote. The server answers even if it knows a leader.
    fn ask(&mut self, candidate: usize, server: usize) {
        let Some(Role::Candidate(_)) = self.node(candidate).map(|node| &node.role) else {
            return;
        };
        let is_asked = |peer: &&Peer| self.route(candidate, peer) == Some(server);
        let Some(peer) = self.raft(candidate).voters().find(is_asked).copied() else {
            return;
        };
        let is_granted = request_vote(self, candidate, server);
        see_term(self, candidate, self.raft(server).term);
        if is_granted && let Role::Candidate(votes) = &mut running(self, candidate).role {
            votes.insert(peer.id);
        }
    }

    /// A candidate with the votes of a majority becomes the leader. Returns whether it did.
    fn win(&mut self, at: usize) -> bool {
        let Some(Role::Candidate(votes)) = self.node(at).map(|node| &node.role) else {
            return false;
        };
        if !self.raft(at).has_majority(|peer| votes.contains(&peer.id)) {
            return false;
        }
        running(self, at).role = Role::Leader(Lead {
            begun: self.raft(at).log.len() + 1,
            ..Lead::default()
        });
        running(self, at).leader = Some(at);
        self.append(at, Entry::Noop);
        true
    }

    /// Returns the servers among `reached` that would vote for a candidate, with the candidate
    /// itself, if they are a majority.
    fn pre_vote(&self, candidate: usize, reached: &[usize]) -> Option<Vec<usize>> {
        let (id, raft) = (self.node(candidate)?.id, self.raft(candidate));
        if self.leads(candidate) || !raft.has_voter(id) {
            return None;
        }
        let supporter = |peer: &Peer| {
            self.route(candidate, peer).filter(|at| {
                *at == candidate || reached.contains(at) && self.raft(*at).would_vote_for(id, raft)
            })
        };
        raft.has_majority(|peer| supporter(peer).is_some())
            .then(|| raft.peers().iter().filter_map(supporter).collect())
    }

    /// Holds a whole election, among the servers that [`Self::pre_vote`] has returned.
    fn elect(&mut self, candidate: usize, supporters: &[usize]) {
        for at in supporters {
            see_term(self, candidate, self.raft(*at).term);
        }
        self.stand(candidate);
        supporters.iter().for_each(|at| self.ask(candidate, *at));
        assert!(self.win(candidate), "the pre-vote was wrong");
    }

    /// A leader that reaches no majority of the voters becomes a follower.
    fn step_down(&mut self, at: usize) {
        let answers = |peer: &Peer| self.route(at, peer).is_some();
        if self.leads(at) && !self.raft(at).has_majority(answers) {
            running(self, at).follow(None);
        }
    }

    /// Leaders without a majority step down, and followers forget a leader that is silent.
    fn expire_leaders(&mut self) {
        (0..self.size()).for_each(|at| self.step_down(at));
        for at in 0..self.size() {
            let Some(leader) = self.leader_of(at) else {
                continue;
            };
            let mut peers = self.raft(leader).peers().iter();
            if !self.leads(leader) || !peers.any(|peer| self.route(leader, peer) == Some(at)) {
                running(self, at).follow(None);
            }
        }
    }

    /// A leader appends an entry to its own log.
    fn append(&mut self, leader: usize, entry: Entry) {
        let raft = self.raft_mut(leader);
        raft.log.push((raft.term, entry));
    }

    /// A leader sends a peer up to `most` entries. Returns whether the peer has accepted them.
    fn send(&mut self, leader: usize, peer: &Peer, most: usize) -> bool {
        let Some(to) = self.route(leader, peer) else {
            return false;
        };
        if to == leader || !self.leads(leader) {
            return false;
        }
        if self.raft(to).term > self.raft(leader).term {
            see_term(self, leader, self.raft(to).term);
            return false;
        }
        // The leader's state is taken out for a moment, since two servers cannot be borrowed.
        let raft = std::mem::take(self.raft_mut(leader));
        see_term(self, to, raft.term);
        running(self, to).follow(Some(leader));
        let sent = self.raft_mut(to).follow(&raft, most);
        *self.raft_mut(leader) = raft;
        let matched = leading(self, leader).matched.entry(peer.id).or_default();
        *matched = sent.max(*matched);
        true
    }

    /// A leader commits the latest entry of its own term that a majority has, and with that all
    /// earlier entries. Returns how many entries are committed, if these are more than before.
    fn commit(&mut self, leader: usize) -> Option<usize> {
        let (id, lead, raft) = (self.node(leader)?.id, self.lead(leader)?, self.raft(leader));
        let mut open = lead.begun.max(lead.committed + 1)..=raft.log.len();
        let committed = open.rfind(|length| {
            raft.has_majority(|peer| peer.id == id || lead.matched(peer.id) >= *length)
        })?;
        leading(self, leader).committed = committed;
        Some(committed)
    }

    fn has_committed_all(&self, leader: usize) -> bool {
        self.lead(leader)
            .is_some_and(|lead| lead.committed == self.raft(leader).log.len())
    }

    /// A leader appends a change of the Raft peers. It must first have committed the previous
    /// change, and an entry of its own term. It never removes itself. Returns whether it appended.
    fn change(&mut self, leader: usize, change: Change) -> bool {
        let (since, peers) = self.raft(leader).configuration();
        let may_change = |lead: &Lead| lead.committed >= since.max(lead.begun);
        if !self.lead(leader).is_some_and(may_change) {
            return false;
        }
        let mut peers = peers.to_vec();
        match change {
            Change::Set(new) => match peers.iter_mut().find(|peer| peer.id == new.id) {
                Some(peer) => *peer = new,
                None => peers.push(new),
            },
            Change::Remove(id) if id == running(self, leader).id => return false,
            Change::Remove(id) => {
                peers.retain(|peer| peer.id != id);
                leading(self, leader).matched.remove(&id);
            }
        }
        self.append(leader, Entry::Peers(peers.into()));
        true
    }
}

fn running(cluster: &mut (impl Cluster + ?Sized), at: usize) -> &mut Node {
    cluster.node_mut(at).expect("the agent runs")
}

fn leading(cluster: &mut (impl Cluster + ?Sized), at: usize) -> &mut Lead {
    match &mut running(cluster, at).role {
        Role::Leader(lead) => lead,
        role => panic!("server {at} is a {role:?}"),
    }
}

/// A server that sees a later term becomes a follower in that term.
fn see_term(cluster: &mut (impl Cluster + ?Sized), at: usize, term: u64) {
    if cluster.node(at).is_some() && term > cluster.raft(at).term {
        let raft = cluster.raft_mut(at);
        (raft.term, raft.vote) = (term, None);
        running(cluster, at).follow(None);
    }
}

/// Returns whether a server votes for a candidate, by the rules of `requestVote` in hashicorp/raft.
fn request_vote(cluster: &mut (impl Cluster + ?Sized), candidate: usize, at: usize) -> bool {
    let (id, term) = (running(cluster, candidate).id, cluster.raft(candidate).term);
    let raft = cluster.raft(at);
    if term < raft.term || !raft.is_empty() && raft.peer(id).is_none() {
        return false;
    }
    see_term(cluster, at, term);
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
