//! What the agents do: gossip, elections, replication and autopilot. An election is one step.

use super::disk::{Entry, Peer, Raft};
use super::world::{Fault, SERVERS, World};

#[derive(Debug, Clone, Copy)]
pub struct Agent {
    /// Agents with the same number know each other by gossip.
    pub pool: u32,
    pub leader: Option<usize>,
    /// An agent that has once met a server with data forms no new cluster.
    pub may_bootstrap: bool,
}

/// How Consul has lost acknowledged writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    /// A leader commits, and lacks a write.
    LeaderLacksWrite,
    /// The same, but the leader needed the vote of a server whose disk was lost or is not mounted.
    EmptyServerVoted,
    /// The same, but a person had called the leader's data lost for ever, and it has returned while
    /// a rescue had emptied only some of the other servers.
    GivenUpServerWon,
    /// Empty servers have formed a new cluster, although a disk has data.
    NewCluster,
    /// A leader has sent its log to a server of another cluster.
    ClustersMet,
}

impl World {
    pub fn raft(&self, at: usize) -> &Raft {
        &self.servers[at].disk.raft
    }

    pub fn leader_of(&self, at: usize) -> Option<usize> {
        self.servers[at].agent?.leader
    }

    pub fn leads(&self, at: usize) -> bool {
        self.leader_of(at) == Some(at)
    }

    pub fn leaders(&self) -> Vec<usize> {
        (0..SERVERS).filter(|at| self.leads(*at)).collect()
    }

    /// Returns the servers that this one sees alive in gossip, with itself.
    pub fn pool(&self, at: usize) -> Vec<usize> {
        (0..SERVERS).filter(|it| self.knows(at, *it)).collect()
    }

    fn knows(&self, at: usize, other: usize) -> bool {
        match (&self.servers[at].agent, &self.servers[other].agent) {
            (Some(own), Some(other)) => own.pool == other.pool,
            _ => false,
        }
    }

    pub fn join(&mut self, at: usize, other: usize) {
        let Some(agent) = self.servers[other].agent else {
            return;
        };
        if self.knows(at, other) {
            return;
        }
        for member in self.pool(at) {
            self.servers[member].agent.as_mut().unwrap().pool = agent.pool;
        }
        let pool = self.pool(other);
        let has_data = pool.iter().any(|it| !self.raft(*it).is_empty());
        let members = Vec::from_iter(pool.iter().map(|it| (*it, self.servers[*it].address())));
        for member in pool {
            let server = &mut self.servers[member];
            server.disk.members.extend(&members);
            server.agent.as_mut().unwrap().may_bootstrap &= !has_data;
        }
    }

    /// Joins the servers that `retry_join` finds, and those at the addresses that the disk
    /// remembers.
    pub fn find_others(&mut self, at: usize) {
        for other in 0..SERVERS {
            let member = (other, self.servers[other].address());
            if self.has_join_list || self.servers[at].disk.members.contains(&member) {
                self.join(at, other);
            }
        }
    }

    /// Returns the server that gets a call for a peer. Gossip overrides the stored address.
    fn reach(&self, from: usize, peer: &Peer) -> Option<usize> {
        if self.servers[from].disk.id == peer.id {
            return Some(from);
        }
        let mut found = None;
        for (at, server) in self.servers.iter().enumerate() {
            if server.disk.id == peer.id && self.knows(from, at) {
                found = Some(at);
                break;
            }
            if server.agent.is_some() && server.address() == peer.address && at != from {
                found = Some(at);
            }
        }
        found.filter(|to| self.can_talk(from, *to))
    }

    fn can_talk(&self, from: usize, to: usize) -> bool {
        self.servers[from].fault != Some(Fault::PortClosed)
            && self.servers[to].fault != Some(Fault::PortClosed)
    }

    /// Forms a new cluster if as many empty servers know each other as `bootstrap_expect` says.
    pub fn bootstrap(&mut self, at: usize) {
        if !self.raft(at).is_empty()
            || !self.servers[at]
                .agent
                .is_some_and(|it| it.may_bootstrap || self.bootstraps_alone)
        {
            return;
        }
        let (pool, expect) = if self.bootstraps_alone {
            (vec![at], 1)
        } else {
            (self.pool(at), self.expect)
        };
        if pool.len() >= expect && pool.iter().all(|it| self.raft(*it).is_empty()) {
            if !self.acknowledged.is_empty() {
                self.harm.get_or_insert(Harm::NewCluster);
            }
            self.form(&pool);
        }
    }

    pub fn form(&mut self, servers: &[usize]) {
        let peers = servers.iter().map(|at| self.peer(*at, true)).collect();
        let raft = Raft {
            cluster: self.number(),
            term: 1,
            log: vec![(1, Entry::Peers(peers))],
            ..Raft::default()
        };
        for at in servers {
            self.servers[*at].disk.raft = raft.clone();
        }
    }

    pub fn peer(&self, at: usize, votes: bool) -> Peer {
        Peer {
            id: self.servers[at].disk.id,
            address: self.servers[at].address(),
            votes,
        }
    }

    /// Lets a server without a leader ask for votes. A server that has a leader gives none.
    pub fn elect(&mut self, at: usize) {
        let (disk, raft) = (&self.servers[at].disk, self.raft(at));
        if self.servers[at].agent.is_none_or(|it| it.leader.is_some()) || !raft.has_voter(disk.id) {
            return;
        }
        let voters: Vec<_> = (raft.peers().iter())
            .filter_map(|peer| self.reach(at, peer))
            .filter(|it| self.leader_of(*it).is_none() && self.raft(*it).grants(disk))
            .collect();
        if !raft.has_majority(|peer| self.reach(at, peer).is_some_and(|it| voters.contains(&it))) {
            return;
        }
        let needs_empty = !raft.has_majority(|peer| {
            self.reach(at, peer).is_some_and(|it| {
                let disk = &self.servers[it].disk;
                voters.contains(&it) && (!disk.raft.is_empty() || disk.has_set_aside)
            })
        });
        if needs_empty && self.lacks_write(at) {
            self.harm.get_or_insert(Harm::EmptyServerVoted);
        }
        let has_emptied = voters
            .iter()
            .any(|it| self.servers[*it].disk.has_set_aside && self.raft(*it).is_empty());
        if has_emptied && self.raft(at).is_given_up && self.lacks_write(at) {
            self.harm.get_or_insert(Harm::GivenUpServerWon);
        }
        let term = voters.iter().map(|it| self.raft(*it).term).max();
        self.servers[at].disk.raft.term = term.unwrap() + 1;
        self.set_leader(at, Some(at));
        self.append(at, Entry::Noop, &voters);
    }

    fn set_leader(&mut self, at: usize, leader: Option<usize>) {
        self.servers[at].agent.as_mut().unwrap().leader = leader;
    }

    /// Whether a server lacks an acknowledged write of its cluster.
    pub fn lacks_write(&self, at: usize) -> bool {
        let raft = self.raft(at);
        (self.acknowledged.iter()).any(|it| it.cluster == raft.cluster && !raft.has(it.number))
    }

    /// Appends an entry, and returns whether it is committed.
    pub fn append(&mut self, leader: usize, entry: Entry, to: &[usize]) -> bool {
        self.changes += 1;
        let raft = &mut self.servers[leader].disk.raft;
        raft.log.push((raft.term, entry));
        let is_committed = self.replicate(leader, to);
        if is_committed && self.lacks_write(leader) {
            self.harm.get_or_insert(Harm::LeaderLacksWrite);
        }
        is_committed
    }

    /// Sends the log to the peers among these servers. Returns whether a majority has taken it.
    pub fn replicate(&mut self, leader: usize, to: &[usize]) -> bool {
        let raft = std::mem::take(&mut self.servers[leader].disk.raft);
        let (mut taken, mut term) = (vec![self.servers[leader].disk.id], raft.term);
        for peer in raft.peers() {
            let Some(at) = self.reach(leader, peer) else {
                continue;
            };
            if at == leader || !to.contains(&at) {
                continue;
            }
            let own = &mut self.servers[at].disk.raft;
            if !own.is_empty() && own.cluster != raft.cluster {
                self.harm.get_or_insert(Harm::ClustersMet);
            } else if own.term > raft.term {
                term = term.max(own.term);
            } else {
                own.follow(&raft);
                self.set_leader(at, Some(leader));
                taken.push(peer.id);
            }
        }
        let is_committed = raft.has_majority(|peer| taken.contains(&peer.id));
        if term > raft.term {
            self.changes += 1;
            self.set_leader(leader, None);
        }
        self.servers[leader].disk.raft = Raft { term, ..raft };
        self.forget_unmounted();
        self.expire();
        is_committed
    }

    /// Leaders without a majority step down, and followers forget a leader that is silent.
    pub fn expire(&mut self) {
        for at in 0..SERVERS {
            if self.leads(at) && !(self.raft(at)).has_majority(|it| self.reach(at, it).is_some()) {
                self.set_leader(at, None);
            }
        }
        for at in 0..SERVERS {
            let Some(leader) = self.leader_of(at) else {
                continue;
            };
            let mut peers = self.raft(leader).peers().iter();
            if !self.leads(leader) || !peers.any(|it| self.reach(leader, it) == Some(at)) {
                self.set_leader(at, None);
            }
        }
    }

    /// Makes the next change of the Raft peers. Returns whether there was one.
    pub fn autopilot(&mut self, leader: usize) -> bool {
        if !self.leads(leader) {
            return false;
        }
        let (mut peers, pool) = (self.raft(leader).peers().to_vec(), self.pool(leader));
        for &at in &pool {
            let new = self.peer(at, false);
            let same_address =
                (peers.iter()).find(|it| it.address == new.address && it.id != new.id);
            if let Some(old) = same_address {
                return self.remove_peer(leader, old.id);
            }
            match peers.iter_mut().find(|it| it.id == new.id) {
                None => peers.push(new),
                Some(peer) if peer.address != new.address => peer.address = new.address,
                Some(peer) if !peer.votes && self.leader_of(at) == Some(leader) => {
                    peer.votes = true
                }
                Some(_) => continue,
            }
            return self.change_peers(leader, peers);
        }
        let dead =
            (peers.iter()).find(|it| pool.iter().all(|at| self.servers[*at].disk.id != it.id));
        match dead {
            Some(dead) if self.setup.cleans_up => self.remove_peer(leader, dead.id),
            _ => false,
        }
    }

    pub fn remove_peer(&mut self, leader: usize, id: u32) -> bool {
        let mut peers = self.raft(leader).peers().to_vec();
        peers.retain(|peer| peer.id != id);
        id != self.servers[leader].disk.id && self.change_peers(leader, peers)
    }

    /// Raft allows a change only when the last one is committed.
    fn change_peers(&mut self, leader: usize, peers: Vec<Peer>) -> bool {
        self.replicate(leader, ALL)
            && self.leads(leader)
            && self.append(leader, Entry::Peers(peers.into()), ALL)
    }
}

pub const ALL: &[usize] = &[0, 1, 2, 3, 4];
