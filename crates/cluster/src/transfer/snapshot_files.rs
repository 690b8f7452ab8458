//! Verifies the three files of a Consul snapshot, and reads its metadata.

use aws_lc_rs::digest::{self, SHA256};
use data_encoding::HEXLOWER;
use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read};

const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";
/// The only entries that Consul accepts in a snapshot.
pub const NAMES: [&str; 3] = [META, STATE, SUMS];
/// How many bytes are read at a time.
pub const BUFFER_SIZE: usize = 64 << 10;
/// The most bytes that are read of `meta.json` and `SHA256SUMS`, which are tiny.
const MAX_TEXT_SIZE: u64 = 1 << 20;

/// The description of a verified snapshot file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The Raft index of the last write that it contains.
    pub index: u64,
    /// The size of the file in bytes.
    pub size: u64,
    /// When it was taken, by the clock of the server that took it.
    pub taken: Option<Timestamp>,
    /// The node IDs of the Raft peers at that time.
    pub node_ids: BTreeSet<String>,
}

/// What has been read of a snapshot's files. As in Consul, entries with the same name count as
/// the parts of one file.
#[derive(Default)]
pub struct SnapshotFiles {
    /// The checksums of `meta.json` and `state.bin`.
    hashes: BTreeMap<&'static str, digest::Context>,
    listed_sums: String,
    meta: Meta,
    state_size: u64,
}

/// Raft's `SnapshotMeta`, in lowercase because Go matches JSON keys in any case. The unused fields
/// are here because Consul rejects a value of another type.
#[derive(Default, Deserialize)]
struct Meta {
    /// `TERM-INDEX-MILLISECONDS`.
    id: Option<String>,
    index: Option<u64>,
    configuration: Option<Configuration>,
    /// The size of `state.bin`.
    size: Option<u64>,
    #[serde(rename = "version")]
    _version: Option<u64>,
    #[serde(rename = "term")]
    _term: Option<u64>,
    #[serde(rename = "configurationindex")]
    _configuration_index: Option<u64>,
}

#[derive(Deserialize)]
struct Configuration {
    servers: Option<Vec<Peer>>,
}

#[derive(Deserialize)]
struct Peer {
    id: Option<String>,
}

impl SnapshotFiles {
    /// Reads an entry that has one of the [`NAMES`].
    pub fn read(&mut self, name: &str, content: impl Read) -> io::Result<()> {
        match name {
            STATE => self.state_size += self.hash(STATE, content)?,
            META => {
                let text = io::read_to_string(content.take(MAX_TEXT_SIZE))?;
                self.hash(META, text.as_bytes())?;
                // `Value` accepts a repeated key, as Go does.
                let meta: Value = serde_json::from_str(&text.to_ascii_lowercase())?;
                self.meta = serde_json::from_value(meta)?;
            }
            _ => self.listed_sums += &io::read_to_string(content.take(MAX_TEXT_SIZE))?,
        }
        Ok(())
    }

    /// Adds `content` to a file's checksum, and returns its length.
    fn hash(&mut self, name: &'static str, mut content: impl Read) -> io::Result<u64> {
        let hash = self
            .hashes
            .entry(name)
            .or_insert_with(|| digest::Context::new(&SHA256));
        let (mut buffer, mut total) = (vec![0; BUFFER_SIZE], 0);
        while let length @ 1.. = content.read(&mut buffer)? {
            hash.update(buffer.split_at(length).0);
            total += length as u64;
        }
        Ok(total)
    }

    pub fn is_complete(&self) -> bool {
        self.hashes.len() == 2 && !self.listed_sums.is_empty()
    }

    /// Describes the snapshot, whose archive has `size` bytes. Fails if a checksum is wrong, or if
    /// the metadata has another size for the state, which Raft rejects.
    pub fn verify(self, size: u64) -> io::Result<Snapshot> {
        let computed_sums = self
            .hashes
            .into_iter()
            .map(|(name, hash)| (HEXLOWER.encode(hash.finish().as_ref()), name))
            .collect();
        if parse_sums(&self.listed_sums) != Some(computed_sums)
            || self.meta.size != Some(self.state_size)
        {
            return Err(ErrorKind::InvalidData.into());
        }
        let peers = self.meta.configuration.and_then(|it| it.servers);
        Ok(Snapshot {
            index: self.meta.index.unwrap_or(0),
            size,
            taken: self.meta.id.as_deref().and_then(time_in_id),
            node_ids: peers.into_iter().flatten().filter_map(|it| it.id).collect(),
        })
    }
}

/// Returns the checksum and the name on each line. `None` if a line lacks either.
fn parse_sums(text: &str) -> Option<BTreeSet<(String, &str)>> {
    text.lines()
        .map(|line| {
            let mut words = line.split_whitespace();
            Some((words.next()?.to_ascii_lowercase(), words.next()?))
        })
        .collect()
}

fn time_in_id(id: &str) -> Option<Timestamp> {
    Timestamp::from_millisecond(id.split('-').nth(2)?.parse().ok()?).ok()
}
