//! A server's data directory. Unlike in [`crate::raft`], a Raft peer has a node ID and an address.

use std::collections::BTreeSet;
use std::rc::Rc;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Peer {
    pub id: u32,
    pub address: u32,
    pub votes: bool,
}

#[derive(Debug, Clone)]
pub enum Entry {
    Noop,
    Write(u32),
    Peers(Rc<[Peer]>),
}

/// The directory `raft`.
#[derive(Debug, Clone, Default)]
pub struct Raft {
    pub cluster: u32,
    pub term: u64,
    pub log: Vec<(u64, Entry)>,
    /// The length of the log at the last recovery, and the only peer that it has left.
    pub snapshot: Option<(usize, Peer)>,
    /// How many recoveries of convene's marker this data has seen.
    pub recoveries: u32,
    pub peers_json: Option<Peer>,
    pub is_damaged: bool,
    /// Whether a person has named this data in `--lost`, and no leader has reached it since.
    pub is_given_up: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Disk {
    /// The node ID. Zero before the first start.
    pub id: u32,
    pub first_start: i64,
    pub raft: Raft,
    pub has_set_aside: bool,
    /// The servers that gossip has seen, each with an address.
    pub members: BTreeSet<(usize, u32)>,
}

impl Raft {
    pub fn is_empty(&self) -> bool {
        self.log.is_empty()
    }

    /// Whether an agent can start with this data.
    pub fn is_usable(&self) -> bool {
        !self.is_empty() && !self.is_damaged
    }

    pub fn end(&self) -> (u64, u64) {
        let term = self.log.last().map_or(0, |(term, _)| *term);
        (term, self.log.len() as u64)
    }

    pub fn snapshot_length(&self) -> usize {
        self.snapshot.map_or(0, |(length, _)| length)
    }

    pub fn peers(&self) -> &[Peer] {
        for (_, entry) in self.log[self.snapshot_length()..].iter().rev() {
            if let Entry::Peers(peers) = entry {
                return peers;
            }
        }
        match &self.snapshot {
            Some((_, peer)) => std::slice::from_ref(peer),
            None => &[],
        }
    }

    pub fn has_voter(&self, id: u32) -> bool {
        self.peers().iter().any(|it| it.id == id && it.votes)
    }

    /// Whether the voters among the peers that pass the test are a majority.
    pub fn has_majority(&self, test: impl Fn(&Peer) -> bool) -> bool {
        let (mut passed, mut voters) = (0, 0);
        for peer in self.peers() {
            voters += usize::from(peer.votes);
            passed += usize::from(peer.votes && test(peer));
        }
        2 * passed > voters
    }

    pub fn writes(&self) -> impl Iterator<Item = u32> {
        self.log.iter().filter_map(|(_, entry)| match entry {
            Entry::Write(write) => Some(*write),
            _ => None,
        })
    }

    /// The writes with even numbers are keys, and the others register services.
    pub fn keys(&self) -> usize {
        self.writes().filter(|write| write % 2 == 0).count()
    }

    pub fn has(&self, write: u32) -> bool {
        self.writes().any(|it| it == write)
    }

    /// An empty server votes for anybody.
    pub fn grants(&self, candidate: &Disk) -> bool {
        self.is_empty() || self.has_voter(candidate.id) && self.end() <= candidate.raft.end()
    }

    /// Takes a leader's entries. As in hashicorp/raft, entries of the same index and term count as
    /// equal, and so do all entries before them. After a recovery, that can be wrong.
    pub fn follow(&mut self, leader: &Self) {
        let mut common = self.log.len().min(leader.log.len());
        while common > 0 && self.log[common - 1].0 != leader.log[common - 1].0 {
            common -= 1;
        }
        if common < leader.snapshot_length().max(self.snapshot_length()) {
            (self.log, self.snapshot) = (leader.log.clone(), leader.snapshot);
        } else if common < leader.log.len() {
            self.log.truncate(common);
            self.log.extend_from_slice(&leader.log[common..]);
        }
        (self.cluster, self.term) = (leader.cluster, leader.term);
        (self.recoveries, self.is_given_up) = (leader.recoveries, false);
    }
}

impl Disk {
    /// The node ID stays, since it is not in the directory `raft`.
    pub fn set_aside(&mut self) {
        (self.raft, self.has_set_aside) = (Raft::default(), true);
    }
}
