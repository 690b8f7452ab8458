//! The Raft model shared by all searches, based on hashicorp/raft. This file holds the state of a
//! single server. [`RaftCluster`] holds the interactions between servers: voting, replication and
//! configuration changes.
//!
//! Each search only supplies the connectivity, the order of the steps, and its definition of data
//! loss.

// Clippy allows panics only in `#[test]` functions, but test helpers need them too.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod cluster;
pub mod search;

pub use cluster::RaftCluster;
use convene_consul::RaftServer;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;

/// An entry limit that exceeds the length of any log in the model.
pub const ALL_ENTRIES: usize = 1000;

/// A server in a Raft configuration. [`ip`] maps its `address` to an IP address.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ConfigPeer {
    /// The node ID.
    pub id: usize,
    pub address: usize,
    pub votes: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Entry {
    Noop,
    Write(usize),
    /// A Raft configuration. The latest one takes effect even before it is committed.
    Peers(Rc<[ConfigPeer]>),
}

/// A single-server change of the Raft configuration.
#[derive(Debug, Clone, Copy)]
pub enum ConfigChange {
    /// Adds a peer, or replaces the peer that has this node ID.
    Set(ConfigPeer),
    Remove(usize),
}

/// A server's persistent Raft state.
#[derive(Debug, Clone, Default)]
pub struct Raft {
    term: u64,
    /// The node ID that this server voted for in the current term.
    pub vote: Option<usize>,
    /// The log, as pairs of term and entry.
    pub log: Vec<(u64, Entry)>,
    /// The log length at the last recovery, and the single peer in the recovered configuration.
    snapshot: Option<(usize, ConfigPeer)>,
}

/// The volatile Raft state of a running agent.
#[derive(Debug, Clone, Default)]
pub struct RaftNode {
    pub id: usize,
    role: NodeRole,
    /// The current leader, according to this agent.
    pub leader: Option<usize>,
    /// Whether a leader or a candidate has contacted the agent since it started.
    pub has_contact: bool,
}

#[derive(Debug, Clone, Default)]
enum NodeRole {
    #[default]
    Follower,
    /// Holds the node IDs of the peers that granted their vote.
    Candidate(BTreeSet<usize>),
    Leader(LeaderState),
}

/// The volatile state of a leader.
#[derive(Debug, Clone, Default)]
pub struct LeaderState {
    /// The match index of each peer, by node ID.
    matched: BTreeMap<usize, usize>,
    pub committed: usize,
    /// The index of the first entry in the leader's term.
    pub term_start: usize,
}

pub fn ip(address: usize) -> IpAddr {
    Ipv4Addr::from_bits((10 << 24) + u32::try_from(address).unwrap()).into()
}

pub fn socket(address: usize) -> SocketAddr {
    SocketAddr::new(ip(address), 8300)
}

impl ConfigPeer {
    /// Returns a voter whose node ID and address are its ordinal.
    pub fn voter(ordinal: usize) -> Self {
        Self {
            id: ordinal,
            address: ordinal,
            votes: true,
        }
    }

    pub fn socket(&self) -> SocketAddr {
        socket(self.address)
    }

    /// Returns this peer as Consul's API lists it.
    pub fn listed_as(&self, node: &str) -> RaftServer {
        RaftServer {
            id: self.id.to_string(),
            node: node.to_owned(),
            address: self.socket().to_string(),
            leader: false,
            voter: self.votes,
            last_index: 0,
        }
    }
}

impl Raft {
    pub fn bootstrap(&mut self, peers: impl IntoIterator<Item = ConfigPeer>) {
        self.log = vec![(1, Entry::Peers(peers.into_iter().collect()))];
        self.term = self.term.max(1);
    }

    /// Appends the entry of a leader that was elected in `term`.
    pub fn continue_in_term(&mut self, term: u64) {
        self.term = term;
        self.log.push((term, Entry::Noop));
    }

    /// Applies a `peers.json` with a single peer, which compacts the whole log into a snapshot.
    pub fn recover(&mut self, peer: ConfigPeer) {
        self.snapshot = Some((self.log.len(), peer));
    }

    pub fn is_empty(&self) -> bool {
        self.log.is_empty()
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    /// Returns the term and the index of the last entry.
    pub fn last_log_position(&self) -> (u64, u64) {
        let term = self.log.last().map_or(0, |(term, _)| *term);
        (term, self.log.len() as u64)
    }

    pub fn snapshot_length(&self) -> usize {
        self.snapshot.map_or(0, |(length, _)| length)
    }

    /// Returns a copy with the log truncated to `length` entries.
    pub fn up_to(&self, length: usize) -> Self {
        Self {
            log: self.log[..length].to_vec(),
            ..*self
        }
    }

    pub fn writes(&self) -> impl Iterator<Item = usize> {
        self.log.iter().filter_map(|(_, entry)| match entry {
            Entry::Write(write) => Some(*write),
            Entry::Noop | Entry::Peers(_) => None,
        })
    }

    pub fn has(&self, write: usize) -> bool {
        self.writes().any(|own| own == write)
    }

    /// Returns the log index and the peers of the latest configuration.
    pub fn configuration(&self) -> (usize, &[ConfigPeer]) {
        for index in (self.snapshot_length()..self.log.len()).rev() {
            if let (_, Entry::Peers(peers)) = &self.log[index] {
                return (index + 1, peers);
            }
        }
        match &self.snapshot {
            Some((length, peer)) => (*length, std::slice::from_ref(peer)),
            None => (0, &[]),
        }
    }

    pub fn peers(&self) -> &[ConfigPeer] {
        self.configuration().1
    }

    pub fn peer(&self, id: usize) -> Option<ConfigPeer> {
        self.peers().iter().find(|peer| peer.id == id).copied()
    }

    pub fn peer_at(&self, address: usize) -> Option<ConfigPeer> {
        let mut peers = self.peers().iter();
        peers.find(|peer| peer.address == address).copied()
    }

    /// Returns the peers that a leader replicates to. A removed peer still receives the entry that
    /// removes it.
    pub fn receivers(&self) -> Vec<ConfigPeer> {
        let (config_index, peers) = self.configuration();
        let mut receivers = peers.to_vec();
        if config_index == self.log.len() && config_index > self.snapshot_length() {
            let before = self.up_to(config_index - 1);
            let is_removed = |peer: &&ConfigPeer| self.peer(peer.id).is_none();
            receivers.extend(before.peers().iter().filter(is_removed));
        }
        receivers
    }

    pub fn voters(&self) -> impl Iterator<Item = &ConfigPeer> {
        self.peers().iter().filter(|peer| peer.votes)
    }

    pub fn has_voter(&self, id: usize) -> bool {
        self.peer(id).is_some_and(|peer| peer.votes)
    }

    /// Whether `test` holds for a majority of the voters.
    pub fn has_majority(&self, test: impl Fn(&ConfigPeer) -> bool) -> bool {
        let (mut passed, mut voters) = (0, 0);
        for peer in self.peers() {
            voters += usize::from(peer.votes);
            passed += usize::from(peer.votes && test(peer));
        }
        2 * passed > voters
    }

    /// Whether this server would vote for node ID `id` in a new term. An empty server votes for any
    /// candidate.
    pub fn would_vote_for(&self, id: usize, candidate: &Self) -> bool {
        self.is_empty()
            || self.has_voter(id) && self.last_log_position() <= candidate.last_log_position()
    }

    /// Appends up to `max_entries` of the leader's entries, but always installs its whole snapshot.
    /// Returns the resulting match index.
    fn follow(&mut self, leader: &Self, max_entries: usize) -> usize {
        // Log matching: entries with the same index and term are assumed equal, as are all earlier
        // entries. That can be false after a recovery, or across two clusters.
        let mut common = self.log.len().min(leader.log.len());
        while common > 0 && self.log[common - 1].0 != leader.log[common - 1].0 {
            common -= 1;
        }
        let sent = (common + max_entries).clamp(leader.snapshot_length(), leader.log.len());
        if common < leader.snapshot_length().max(self.snapshot_length()) {
            self.log = leader.log[..sent].to_vec();
        } else if common < sent {
            self.log.truncate(common);
            self.log.extend_from_slice(&leader.log[common..sent]);
        }
        self.snapshot = leader.snapshot;
        sent
    }

    /// Returns the next change that the leader makes for an alive gossip member. `member.votes` is
    /// whether that server has caught up.
    pub fn reconcile(&self, member: ConfigPeer) -> Option<ConfigChange> {
        // Consul first removes any other server that is listed at this address.
        if let Some(other) = self.peer_at(member.address)
            && other.id != member.id
        {
            return Some(ConfigChange::Remove(other.id));
        }
        let votes = match self.peer(member.id) {
            None => false,
            Some(listed) if listed.address != member.address => listed.votes,
            Some(listed) if !listed.votes && member.votes => true,
            Some(_) => return None,
        };
        Some(ConfigChange::Set(ConfigPeer { votes, ..member }))
    }
}

impl RaftNode {
    pub fn new(id: usize) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    fn follow(&mut self, leader: Option<usize>) {
        (self.role, self.leader, self.has_contact) = (NodeRole::Follower, leader, true);
    }
}

impl LeaderState {
    /// Returns the match index of the peer with node ID `id`.
    pub fn matched(&self, id: usize) -> usize {
        self.matched.get(&id).copied().unwrap_or_default()
    }
}
