//! A server's data directory.

use raft::{ConfigPeer, Raft};
use std::collections::BTreeSet;

#[derive(Debug, Clone, Default)]
pub struct SimDisk {
    /// The node ID. Zero before the first start.
    pub id: usize,
    pub first_start: i64,
    /// Whether a rescue has moved earlier Raft data aside on this disk.
    pub has_pre_rescue_raft_dir: bool,
    /// The gossip members persisted on disk, as pairs of ordinal and address.
    pub members: BTreeSet<(usize, usize)>,
    /// This field and the following ones model the `raft` directory.
    pub raft: Raft,
    pub cluster: usize,
    /// The cluster marker's recovery count when this data was last updated.
    pub recoveries: u32,
    pub peers_json: Option<ConfigPeer>,
    pub is_damaged: bool,
    /// Whether `--lost` listed this data, and no leader has replicated to it since.
    pub is_given_up: bool,
}

impl SimDisk {
    /// Whether an agent can start with this data.
    pub fn is_usable(&self) -> bool {
        !self.raft.is_empty() && !self.is_damaged
    }

    /// Replaces the `raft` directory with that of `source`. The node ID is stored elsewhere, and is
    /// kept.
    pub fn replace_raft(&mut self, source: Self) {
        *self = Self {
            id: self.id,
            first_start: self.first_start,
            has_pre_rescue_raft_dir: self.has_pre_rescue_raft_dir,
            members: std::mem::take(&mut self.members),
            ..source
        };
    }

    /// Renames the `raft` directory, which exists once an agent has started on this disk.
    pub fn set_aside(&mut self) {
        self.replace_raft(Self::default());
        self.has_pre_rescue_raft_dir = self.id != 0;
    }

    /// Counts the KV entries. Even-numbered writes are KV entries, and the others register
    /// services.
    pub fn keys(&self) -> usize {
        self.raft.writes().filter(|write| write % 2 == 0).count()
    }
}
