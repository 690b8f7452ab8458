//! Raft and autopilot, as far as node IDs and addresses matter. Consul sends a request for a Raft peer
//! to the agent that gossip knows by this node ID, and else to whoever has the peer's address.

use super::world::{Phase, Pod, World};
use std::collections::BTreeSet;

/// Autopilot can remove a server that has not run for this many seconds.
const FAILED_AFTER: u64 = 6;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Peer {
    pub id: usize,
    pub address: u8,
    pub votes: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Entry {
    Noop,
    Write(u32),
    /// The latest such entry counts, even before it is committed.
    Peers(Vec<Peer>),
}

#[derive(Debug, Clone, Default)]
pub struct Disk {
    /// The node ID. `None` until an agent has run with this disk.
    pub id: Option<usize>,
    pub log: Vec<(u64, Entry)>,
    /// A server that is asked in a term has given its vote for that term.
    pub term: u64,
}

/// What an agent keeps in memory.
#[derive(Debug, Clone, Default)]
pub struct Agent {
    /// The server that it takes for the leader.
    pub leader: Option<usize>,
    /// How many entries are committed, if it leads.
    committed: usize,
    /// Whether it has heard a leader, or has voted. Before that, it tells only addresses.
    pub has_contact: bool,
}

impl Disk {
    pub fn peers(&self) -> &[Peer] {
        let mut entries = self.log.iter().rev();
        let peers = entries.find_map(|(_, entry)| match entry {
            Entry::Peers(peers) => Some(&peers[..]),
            Entry::Noop | Entry::Write(_) => None,
        });
        peers.unwrap_or_default()
    }

    pub fn voters(&self) -> impl Iterator<Item = &Peer> {
        self.peers().iter().filter(|peer| peer.votes)
    }

    fn lists_as_voter(&self, id: Option<usize>) -> bool {
        self.voters().any(|voter| Some(voter.id) == id)
    }

    pub fn end(&self) -> (u64, u64) {
        let term = self.log.last().map_or(0, |last| last.0);
        (term, self.log.len() as u64)
    }

    pub fn writes(&self) -> BTreeSet<u32> {
        let writes = self.log.iter().filter_map(|(_, entry)| match entry {
            Entry::Write(write) => Some(*write),
            Entry::Noop | Entry::Peers(_) => None,
        });
        writes.collect()
    }
}

impl World {
    pub fn leads(&self, server: usize) -> bool {
        let pod = &self.pods[server];
        pod.answers() && pod.agent().unwrap().leader == Some(server)
    }

    /// Returns the leader with the highest term.
    pub fn leader(&self) -> Option<usize> {
        (0..self.pods.len())
            .filter(|server| self.leads(*server))
            .max_by_key(|server| self.pods[*server].disk.term)
    }

    /// How many voters a server lists.
    pub fn voters(&self, server: usize) -> usize {
        self.pods[server].disk.voters().count()
    }

    /// Returns the server that answers a request for a Raft peer.
    fn route(&self, peer: &Peer) -> Option<usize> {
        let running = |is_it: &dyn Fn(&Pod) -> bool| {
            let mut pods = self.pods.iter();
            pods.position(|pod| pod.agent().is_some() && is_it(pod))
        };
        running(&|pod| pod.disk.id == Some(peer.id))
            .or_else(|| running(&|pod| pod.address == peer.address))
            .filter(|server| self.pods[*server].answers())
    }

    /// Returns the servers that answer for the voters of `server`.
    fn reached_voters(&self, server: usize) -> BTreeSet<usize> {
        let voters = self.pods[server].disk.voters();
        voters.filter_map(|voter| self.route(voter)).collect()
    }

    fn is_majority(&self, server: usize, count: usize) -> bool {
        2 * count > self.voters(server)
    }

    /// A leader without a majority resigns, and its followers notice that it is gone.
    pub fn notice_lost_leaders(&mut self) {
        for server in self.all() {
            if self.leads(server) && !self.is_majority(server, self.reached_voters(server).len()) {
                self.follow(server, None);
            }
        }
        for server in self.all() {
            let Some(leader) = self.pods[server].agent().and_then(|agent| agent.leader) else {
                continue;
            };
            let mut peers = self.pods[leader].disk.peers().iter();
            let is_led = self.leads(leader) && peers.any(|peer| self.route(peer) == Some(server));
            if !is_led && !self.pods[server].is_paused {
                self.follow(server, None);
            }
        }
    }

    fn follow(&mut self, server: usize, leader: Option<usize>) {
        if let Some(agent) = self.pods[server].agent_mut() {
            (agent.leader, agent.has_contact) = (leader, true);
        }
    }

    /// As with Raft's pre-vote, an election that would fail changes nothing.
    pub fn elect(&mut self, candidate: usize, reached: &[usize]) {
        let disk = &self.pods[candidate].disk;
        if !self.pods[candidate].answers() || self.leads(candidate) || !disk.lists_as_voter(disk.id)
        {
            return;
        }
        // A server without Raft peers votes for anybody.
        let grants = |voter: &Disk| {
            (voter.peers().is_empty() || voter.lists_as_voter(disk.id)) && voter.end() <= disk.end()
        };
        let mut votes = self.reached_voters(candidate);
        votes.retain(|at| *at == candidate || reached.contains(at) && grants(&self.pods[*at].disk));
        if !self.is_majority(candidate, votes.len()) {
            return;
        }
        let terms = votes.iter().map(|voter| self.pods[*voter].disk.term);
        let term = 1 + terms.max().unwrap_or_default();
        for voter in &votes {
            self.pods[*voter].disk.term = term;
            self.follow(*voter, None);
        }
        let writes = self.pods[candidate].disk.writes();
        self.lost.extend(self.acknowledged.difference(&writes));
        self.follow(candidate, Some(candidate));
        self.append(candidate, Entry::Noop, reached);
    }

    pub fn write(&mut self, reached: &[usize]) {
        self.writes += 1;
        if let Some(leader) = self.leader() {
            self.append(leader, Entry::Write(self.writes), reached);
        }
    }

    fn append(&mut self, leader: usize, entry: Entry, reached: &[usize]) {
        let disk = &mut self.pods[leader].disk;
        disk.log.push((disk.term, entry));
        self.replicate(leader, reached);
    }

    /// Sends the whole log, and commits it if a majority has it.
    fn replicate(&mut self, leader: usize, reached: &[usize]) {
        let disk = self.pods[leader].disk.clone();
        // A server that is removed still gets this entry.
        let before = Disk {
            log: disk.log[..disk.log.len() - 1].to_vec(),
            ..Disk::default()
        };
        let peers = disk.peers().iter().chain(before.peers());
        let receivers: BTreeSet<usize> = peers.filter_map(|peer| self.route(peer)).collect();
        for server in receivers {
            if server == leader || !reached.contains(&server) {
                continue;
            }
            let other = &mut self.pods[server].disk;
            if other.term > disk.term {
                self.pods[leader].disk.term = other.term;
                return self.follow(leader, None);
            }
            other.term = disk.term;
            other.log.clone_from(&disk.log);
            self.follow(server, Some(leader));
        }
        let mut having = self.reached_voters(leader);
        having.retain(|server| self.pods[*server].disk.log == disk.log);
        if self.is_majority(leader, having.len()) {
            self.commit(leader, &disk);
        }
    }

    fn commit(&mut self, leader: usize, disk: &Disk) {
        self.pods[leader].agent_mut().unwrap().committed = disk.log.len();
        self.acknowledged.extend(disk.writes());
        // A server that lags may not know yet that a lost one votes again.
        let all_know = self
            .pods
            .iter()
            .all(|pod| pod.is_lost || pod.disk.log == disk.log);
        for pod in &mut self.pods {
            if all_know && pod.disk.log == disk.log && disk.lists_as_voter(pod.disk.id) {
                pod.is_lost = pod.has_left;
            }
        }
    }

    /// Changes the Raft peers, unless the leader's last entry is not committed.
    pub fn change(&mut self, leader: usize, peers: Vec<Peer>, reached: &[usize]) {
        let pod = &self.pods[leader];
        if !self.leads(leader) || pod.agent().unwrap().committed < pod.disk.log.len() {
            return;
        }
        for voter in pod.disk.voters().copied().collect::<Vec<_>>() {
            let owner = &mut self.pods[self.owners[voter.id]];
            let is_removed = !peers.iter().any(|peer| peer.id == voter.id);
            owner.is_lost |= is_removed && owner.disk.id == Some(voter.id);
        }
        self.append(leader, Entry::Peers(peers), reached);
    }

    pub fn autopilot(&mut self, reached: &[usize]) {
        let Some(leader) = self.leader() else { return };
        self.replicate(leader, reached);
        if let Some(peers) = self.next_peers(leader) {
            self.change(leader, peers, reached);
        }
    }

    /// Returns the Raft peers after autopilot's next change.
    fn next_peers(&self, leader: usize) -> Option<Vec<Peer>> {
        let disk = &self.pods[leader].disk;
        let mut peers = disk.peers().to_vec();
        let owner = |peer: &Peer| &self.pods[self.owners[peer.id]];
        let may_go = |peer: &Peer| Some(peer.id) != disk.id;
        let has_left = |peer: &Peer| owner(peer).has_left && owner(peer).disk.id == Some(peer.id);
        if let Some(at) = peers.iter().position(|it| has_left(it) && may_go(it)) {
            peers.remove(at);
            return Some(peers);
        }
        let may_lose_voter = self.voters(leader) > 2;
        let has_failed = |peer: &Peer| match owner(peer).phase {
            _ if owner(peer).disk.id != Some(peer.id) => true,
            Phase::Away(since) | Phase::Preparing(since) => self.now >= since + FAILED_AFTER,
            Phase::Running(_) => false,
        };
        let is_dead = |peer: &Peer| has_failed(peer) && (may_lose_voter || !peer.votes);
        if let Some(at) = peers.iter().position(is_dead) {
            peers.remove(at);
            return Some(peers);
        }
        for pod in self.pods.iter().filter(|it| it.answers() && !it.has_left) {
            let (id, address) = (pod.disk.id?, pod.address);
            let own = peers.iter().position(|peer| peer.id == id);
            let there = peers.iter().position(|peer| peer.address == address);
            match (own, there) {
                (Some(own), Some(there)) if own == there => {
                    if peers[own].votes || pod.disk.log != disk.log {
                        continue;
                    }
                    peers[own].votes = true;
                }
                // Consul first removes another server that it lists at this address.
                (_, Some(there)) => {
                    if !may_go(&peers[there]) || peers[there].votes && !may_lose_voter {
                        continue;
                    }
                    peers.remove(there);
                }
                (Some(own), None) => peers[own].address = address,
                (None, None) => peers.push(Peer {
                    id,
                    address,
                    votes: false,
                }),
            }
            return Some(peers);
        }
        None
    }
}
