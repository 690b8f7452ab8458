//! What Consul would do with a log if it started with `peers.json`: it loads its newest snapshot,
//! and applies each later entry, but not in the way of an ordinary start (1.22.6).

use super::log::Entry;
use super::{COMMAND, Files};
use serde::Deserialize;
use std::io;
use std::path::Path;

/// Why a split entry forbids a recovery, as part of a sentence.
pub const SPLIT_CRASHES: &str = "has a value of about 512 KiB or more in its log. Consul has split \
    that write, and would crash at each start with peers.json";
/// The way on if no recovery is possible.
pub const ELECT_INSTEAD: &str = "An election needs no peers.json, and keeps all data: \
    docs/recovery.md#an-election-instead";

/// The first byte of a command that registers a node, a check or a service.
const REGISTER: u8 = 0;
/// The first bytes of the other commands that can need a virtual IP: a transaction, an intention
/// and a configuration entry.
const OF_MESH: [u8; 3] = [8, 12, 22];
/// Commands from this number on are for virtual IPs, peerings or later features.
const FIRST_UNKNOWN: u8 = 32;
/// The bit of that byte which lets an older Consul ignore the command.
const OPTIONAL: u8 = 0x80;
/// How the extensions of a checkpoint begin (raft-wal 0.4). All other extensions mark a part of a
/// split write.
const CHECKPOINT: [u8; 8] = 0xafd1_f9d6_0392_a503_u64.to_le_bytes();

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Replay {
    /// The index at which the newest snapshot ends, or 0.
    pub snapshot: u64,
    /// The index of the last part of a split write, or 0.
    pub last_split: u64,
    /// The index of the last entry that a recovery [may
    /// drop](crate::survivors::recovery_drops_entries), or 0. `None` if no entry could be read.
    pub last_droppable: Option<u64>,
    /// The bytes of the snapshot and of the later entries.
    pub size: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Registration {
    service: Option<Service>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Service {
    /// Empty unless this is a proxy or a gateway.
    kind: String,
    connect: Connect,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Connect {
    native: bool,
}

impl Registration {
    fn is_of_mesh(&self) -> bool {
        self.service
            .as_ref()
            .is_some_and(|service| !service.kind.is_empty() || service.connect.native)
    }
}

impl Replay {
    /// Reads the files below a data directory.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        Self::of(&Files::below(data_dir)?)
    }

    pub fn of(files: &Files) -> io::Result<Self> {
        let (snapshot, mut size) = files
            .newest_snapshot()
            .map_or((0, 0), |(_, meta)| (meta.index, meta.size));
        let (mut split, mut droppable, mut has_entries) = (Vec::new(), Vec::new(), false);
        files.read_log(&mut |entry| {
            has_entries = true;
            // An entry replaces those at and after its index, as when a new leader has cut the log.
            for indexes in [&mut split, &mut droppable] {
                indexes.truncate(indexes.partition_point(|index| *index < entry.index));
            }
            if entry.index <= snapshot || !changes_data(&entry) {
                return;
            }
            size = size.saturating_add(entry.data.len() as u64);
            if !entry.extensions.is_empty() {
                split.push(entry.index);
            } else if may_need_virtual_ip(entry.data) {
                droppable.push(entry.index);
            }
        })?;
        Ok(Self {
            snapshot,
            last_split: split.pop().unwrap_or(0),
            last_droppable: has_entries.then_some(droppable.pop().unwrap_or(0)),
            size,
        })
    }

    /// Whether Consul would panic, since a recovery does not join the parts of a split write.
    pub fn crashes(&self) -> bool {
        self.last_split > self.snapshot
    }

    /// Whether the snapshot lacks entries that Consul may drop. `None` if that is unknown.
    pub fn has_droppable(&self) -> Option<bool> {
        Some(self.last_droppable? > self.snapshot)
    }
}

fn changes_data(entry: &Entry) -> bool {
    entry.kind == COMMAND && !entry.extensions.starts_with(&CHECKPOINT)
}

fn may_need_virtual_ip(command: &[u8]) -> bool {
    let Some((kind, data)) = command.split_first() else {
        return false;
    };
    match kind & !OPTIONAL {
        REGISTER => rmp_serde::from_slice(data).map_or(true, |it: Registration| it.is_of_mesh()),
        kind => kind >= FIRST_UNKNOWN || OF_MESH.contains(&kind),
    }
}
