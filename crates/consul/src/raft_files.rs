//! Reads from Raft's own files to which cluster a volume belongs. The agent may not run, or may
//! have run without convene, which then knows nothing of the volume.
//!
//! Raft writes its configuration into its log as MessagePack, and into each snapshot as JSON. The
//! cluster's ID is in the settings of Connect, which are in the log or in a snapshot (1.22.6). Only
//! entries of these types count: a key's value can have any bytes, also those of another log.

mod files;
mod log;
mod replay;

pub use files::{Extent, Files};
pub use replay::{ELECT_INSTEAD, Replay, SPLIT_CRASHES};

use crate::RaftPeer;
use log::Entry;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::path::Path;

/// Raft's types of entries: a command for Consul, and a new configuration.
const COMMAND: u64 = 0;
const CONFIGURATION: u64 = 5;
/// The first byte of a command that changes the certificate authority of Connect.
const CA_COMMAND: u8 = 13;
/// The first byte of the record in a snapshot that has the settings of that authority.
const CA_RECORD: u8 = 15;

/// What Raft's files say of a server's cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RaftFiles {
    /// The newest Raft configuration. Empty if the server was never part of a cluster.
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
    /// 0 if the server votes.
    suffrage: u8,
    #[serde(rename = "ID")]
    id: String,
    address: String,
}

/// What `meta.json` says of a snapshot.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Snapshot {
    term: u64,
    index: u64,
    #[serde(default)]
    size: u64,
    configuration: Configuration,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CaCommand {
    config: Option<CaSettings>,
}

#[derive(Deserialize)]
struct CaSettings {
    #[serde(rename = "ClusterID")]
    cluster_id: String,
}

/// The entries of a log that matter here, by their indexes.
#[derive(Default)]
struct Found {
    configurations: BTreeMap<u64, Configuration>,
    cluster_ids: BTreeMap<u64, String>,
}

impl RaftFiles {
    /// Reads the files below a data directory.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        let files = Files::below(data_dir)?;
        let snapshot = files.newest_snapshot();
        let covered = snapshot.as_ref().map_or(0, |(_, meta)| meta.index);
        let mut found = Found::default();
        files.read_log(&mut |entry| {
            if entry.index > covered {
                found.note(&entry);
            }
        })?;
        let mut cluster_id = found.cluster_ids.into_values().next_back();
        let mut configuration = found.configurations.into_values().next_back();
        if let Some((directory, meta)) = snapshot {
            cluster_id =
                cluster_id.or_else(|| cluster_id_in(files.0.get(&directory.join("state.bin"))?));
            configuration.get_or_insert(meta.configuration);
        }
        Ok(Self {
            peers: configuration.map(Configuration::peers).unwrap_or_default(),
            cluster_id,
        })
    }
}

impl Found {
    /// An entry replaces those at and after its index, as when a new leader has cut the log.
    fn note(&mut self, entry: &Entry) {
        self.configurations.split_off(&entry.index);
        self.cluster_ids.split_off(&entry.index);
        match (entry.kind, entry.data) {
            (CONFIGURATION, data) => {
                if let Ok(configuration) = rmp_serde::from_slice(data) {
                    self.configurations.insert(entry.index, configuration);
                }
            }
            (COMMAND, [CA_COMMAND, data @ ..]) => {
                if let Ok(CaCommand { config: Some(it) }) = rmp_serde::from_slice(data)
                    && !it.cluster_id.is_empty()
                {
                    self.cluster_ids.insert(entry.index, it.cluster_id);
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

/// Reads a snapshot's data: a header, and then records, each a byte for its type and one value.
fn cluster_id_in(state: &Extent) -> Option<String> {
    let mut file = BufReader::new(state.open().ok()?);
    let mut kind = [0];
    while kind != [CA_RECORD] {
        rmp_serde::from_read::<_, IgnoredAny>(&mut file).ok()?;
        file.read_exact(&mut kind).ok()?;
    }
    let settings: CaSettings = rmp_serde::from_read(file).ok()?;
    Some(settings.cluster_id).filter(|id| !id.is_empty())
}

#[cfg(test)]
mod tests;
