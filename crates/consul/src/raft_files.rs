//! Reads the Raft files on a volume, for example to determine which cluster it belongs to. This
//! works while the agent is stopped, and for volumes that convene has never managed.
//!
//! Raft stores its configuration in the log as MessagePack, and in each snapshot as JSON. The
//! cluster ID is part of the Connect CA config, which is in the log or in a snapshot (as of Consul
//! 1.22.6). Entries are decoded by type instead of searched for byte patterns, because a KV value
//! can contain anything, including another cluster's log.

mod bolt;
mod empty_log;
mod files;
mod leftovers;
mod log;
mod replay;
mod snapshots;
mod store;
mod wal;

pub use empty_log::empty_log;
pub use files::{ByteRange, Files};
pub use leftovers::{LeftoverSnapshot, LeftoverWal, Leftovers};
pub use replay::{CHUNKED_ENTRY_PROBLEM, DAMAGED_LOG_PROBLEM, ELECTION_ADVICE, Replay};
pub use snapshots::{MOVED_SNAPSHOT, MovedSnapshot, Snapshot};
pub use store::{LogStore, StoreKind};

use crate::RaftPeer;
use log::LogEntry;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::path::Path;

/// Raft log entry types: a command for Consul's state machine, and a configuration change.
const COMMAND: u64 = 0;
const CONFIGURATION: u64 = 5;
/// The type byte of a Connect CA command.
const CA_COMMAND: u8 = 13;
/// The type byte of the snapshot record that holds the Connect CA config.
const CA_RECORD: u8 = 15;

/// The cluster membership recorded in a server's Raft files.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RaftFiles {
    /// The latest Raft configuration. Empty if the server has never been part of a cluster.
    pub peers: Vec<RaftPeer>,
    pub cluster_id: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Configuration {
    servers: Vec<StoredPeer>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoredPeer {
    /// 0 for a voter.
    suffrage: u8,
    #[serde(rename = "ID")]
    id: String,
    address: String,
}

/// The contents of a snapshot's `meta.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SnapshotMeta {
    /// The name of the snapshot's directory.
    #[serde(default, rename = "ID")]
    id: Option<String>,
    term: u64,
    index: u64,
    #[serde(default)]
    size: u64,
    /// The CRC-64 of `state.bin`, in Base64.
    #[serde(default, rename = "CRC")]
    crc: Option<String>,
    configuration: Configuration,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CaCommand {
    config: Option<CaConfig>,
}

#[derive(Deserialize)]
struct CaConfig {
    #[serde(rename = "ClusterID")]
    cluster_id: String,
}

/// The Raft configurations and cluster IDs found in a log, by log index.
#[derive(Default)]
struct MembershipEntries {
    configurations: BTreeMap<u64, Configuration>,
    cluster_ids: BTreeMap<u64, String>,
}

impl RaftFiles {
    /// Reads the Raft files in `data_dir`.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        let files = Files::in_data_dir(data_dir)?;
        let (directory, snapshot) = files.newest_snapshot().unzip();
        let Self { peers, cluster_id } = Self::read_log_after(&files, snapshot)?;
        let cluster_id =
            cluster_id.or_else(|| cluster_id_in(files.0.get(&directory?.join("state.bin"))?));
        Ok(Self { peers, cluster_id })
    }

    /// Reads only the latest Raft configuration, which needs no scan of a snapshot's state.
    pub fn read_peers(data_dir: &Path) -> io::Result<Vec<RaftPeer>> {
        let files = Files::in_data_dir(data_dir)?;
        let snapshot = files.newest_snapshot().map(|(_, meta)| meta);
        Ok(Self::read_log_after(&files, snapshot)?.peers)
    }

    /// Reads the log entries after `snapshot`, whose configuration applies if they contain none.
    fn read_log_after(files: &Files, snapshot: Option<SnapshotMeta>) -> io::Result<Self> {
        let snapshot_index = snapshot.as_ref().map_or(0, |meta| meta.index);
        let mut membership = MembershipEntries::default();
        files.read_log(&mut |entry| {
            if entry.index > snapshot_index {
                membership.record(&entry);
            }
        })?;
        let configuration = membership.configurations.into_values().next_back();
        let configuration = configuration.or(snapshot.map(|meta| meta.configuration));
        Ok(Self {
            peers: configuration.map_or_default(Configuration::peers),
            cluster_id: membership.cluster_ids.into_values().next_back(),
        })
    }
}

impl MembershipEntries {
    /// Records the Raft configuration or cluster ID in `entry`, if any. First discards those
    /// recorded at or after the entry's index, because a new leader may have truncated the log.
    fn record(&mut self, entry: &LogEntry) {
        self.configurations.split_off(&entry.index);
        self.cluster_ids.split_off(&entry.index);
        match (entry.kind, entry.data) {
            (CONFIGURATION, data) => {
                if let Ok(configuration) = rmp_serde::from_slice(data) {
                    self.configurations.insert(entry.index, configuration);
                }
            }
            (COMMAND, [CA_COMMAND, data @ ..]) => {
                if let Ok(CaCommand {
                    config: Some(config),
                }) = rmp_serde::from_slice(data)
                    && !config.cluster_id.is_empty()
                {
                    self.cluster_ids.insert(entry.index, config.cluster_id);
                }
            }
            _ => {}
        }
    }
}

impl Configuration {
    fn peers(self) -> Vec<RaftPeer> {
        self.servers
            .into_iter()
            .filter_map(|server| {
                Some(RaftPeer {
                    id: server.id,
                    address: server.address.parse().ok()?,
                    voter: server.suffrage == 0,
                })
            })
            .collect()
    }
}

/// Finds the cluster ID in a snapshot's `state.bin`, which consists of a header followed by
/// records. Each record is a type byte and one MessagePack value.
fn cluster_id_in(state: &ByteRange) -> Option<String> {
    let mut file = BufReader::new(state.open().ok()?);
    let mut kind = [0];
    // The first iteration skips the header, and each later one skips a record of another type.
    while kind != [CA_RECORD] {
        rmp_serde::from_read::<_, IgnoredAny>(&mut file).ok()?;
        file.read_exact(&mut kind).ok()?;
    }
    let config: CaConfig = rmp_serde::from_read(file).ok()?;
    Some(config.cluster_id).filter(|id| !id.is_empty())
}

#[cfg(test)]
mod tests;
