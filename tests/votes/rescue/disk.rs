//! A server's data directory.

use crate::raft::{Peer, Raft};
use std::collections::BTreeSet;

#[derive(Debug, Clone, Default)]
pub struct Disk {
    /// The node ID. Zero before the first start.
    pub id: usize,
    pub first_start: i64,
    pub has_set_aside: bool,
    /// The servers that gossip has seen, each with an address.
    pub members: BTreeSet<(usize, usize)>,
    /// This field and the following ones describe the directory `raft`.
    pub raft: Raft,
    pub cluster: usize,
    /// How many recoveries of convene's marker this data has seen.
    pub recoveries: u32,
    pub peers_json: Option<Peer>,
    pub is_damaged: bool,
    /// Whether a person has named this data in `--lost`, and no leader has reached it since.
    pub is_given_up: bool,
}

impl Disk {
    /// Whether an agent can start with this data.
    pub fn is_usable(&self) -> bool {
        !self.raft.is_empty() && !self.is_damaged
    }

    /// Takes the directory `raft` of another disk. The node ID stays, since it is not in there.
    pub fn replace_raft(&mut self, source: Self) {
        *self = Self {
            id: self.id,
            first_start: self.first_start,
            has_set_aside: self.has_set_aside,
            members: std::mem::take(&mut self.members),
            ..source
        };
    }

    pub fn set_aside(&mut self) {
        self.replace_raft(Self::default());
        self.has_set_aside = true;
    }

    /// The writes with even numbers are keys, and the others register services.
    pub fn keys(&self) -> usize {
        self.raft.writes().filter(|write| write % 2 == 0).count()
    }
}
