//! Reads from Raft's own files to which cluster a volume belongs. The agent may not run, or may
//! have run without convene, which then knows nothing of the volume.
//!
//! Raft writes its configuration into its log as MessagePack, and into each snapshot as JSON. The
//! cluster's ID is in the settings of Connect, which are in the log or in a snapshot (1.22.6). Only
//! entries of these types count: a key's value can have any bytes, also those of another log.

mod log;

use crate::{RaftPeer, if_exists};
use log::Entry;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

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
        let raft = data_dir.join("raft");
        let snapshot = newest_snapshot(&raft)?;
        let covered = snapshot.as_ref().map_or(0, |(_, meta)| meta.index);
        let mut found = Found::default();
        let mut note = |entry: Entry| {
            if entry.index > covered {
                found.note(&entry);
            }
        };
        // Consul keeps `raft.db` if there is one, unless its settings say otherwise. The names of
        // the other files begin with the index of their first entry.
        if let Some(file) = if_exists(File::open(raft.join("raft.db")))? {
            log::read_database(&file, &mut note);
        }
        for path in entries(&raft.join("wal"))? {
            log::read_segment(File::open(path)?, &mut note)?;
        }
        let mut cluster_id = found.cluster_ids.into_values().next_back();
        let mut configuration = found.configurations.into_values().next_back();
        if let Some((directory, meta)) = snapshot {
            cluster_id = cluster_id.or_else(|| cluster_id_in(&directory.join("state.bin")));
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

fn newest_snapshot(raft: &Path) -> io::Result<Option<(PathBuf, Snapshot)>> {
    let snapshots = entries(&raft.join("snapshots"))?
        .into_iter()
        // Raft has not finished these.
        .filter(|path| path.extension().is_none_or(|end| end != "tmp"))
        .filter_map(|directory| {
            let text = fs::read(directory.join("meta.json")).ok()?;
            let meta: Snapshot = serde_json::from_slice(&text).ok()?;
            Some((directory, meta))
        });
    Ok(snapshots.max_by_key(|(_, meta)| (meta.term, meta.index)))
}

/// Reads a snapshot's data: a header, and then records, each a byte for its type and one value.
fn cluster_id_in(state: &Path) -> Option<String> {
    let mut file = BufReader::new(File::open(state).ok()?);
    let mut kind = [0];
    while kind != [CA_RECORD] {
        rmp_serde::from_read::<_, IgnoredAny>(&mut file).ok()?;
        file.read_exact(&mut kind).ok()?;
    }
    let settings: CaSettings = rmp_serde::from_read(file).ok()?;
    Some(settings.cluster_id).filter(|id| !id.is_empty())
}

/// Returns what is in a directory, sorted by name. Nothing if the directory does not exist.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let found = if_exists(fs::read_dir(directory))?.into_iter().flatten();
    let mut paths: Vec<_> = found
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<_>>()?;
    paths.sort();
    Ok(paths)
}

#[cfg(test)]
mod tests;
