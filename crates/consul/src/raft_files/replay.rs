//! Predicts what a `peers.json` recovery would do with a server's log. Consul loads the latest
//! snapshot and replays the later entries, but through a different code path than on a normal start
//! (Consul 1.22.6).

use super::log::LogEntry;
use super::{COMMAND, Files};
use serde::Deserialize;
use std::io;
use std::path::Path;

/// Explains why a chunked log entry prevents recovery. Messages put a server's name before this
/// text.
pub const CHUNKED_ENTRY_PROBLEM: &str = "has a value of about 512 KiB or more in its log. Consul stored \
    it as a chunked log entry, and would crash on every start with peers.json";
/// Explains the risk of recovering a damaged log. Messages put a server's name before this text.
pub const DAMAGED_LOG_PROBLEM: &str = "has a damaged Raft log, so convene cannot rule out that Consul \
    drops entries or crashes when it applies peers.json";
/// The advice to print when `peers.json` recovery is not possible.
pub const ELECTION_ADVICE: &str = "An election needs no peers.json, and keeps all data: \
    docs/recovery.md#recover-by-election";

/// The type byte of a command that registers a node, check or service.
const REGISTER: u8 = 0;
/// The type bytes of the commands other than `REGISTER` that may need a virtual IP: transaction,
/// intention and config entry.
const MESH_COMMANDS: [u8; 3] = [8, 12, 22];
/// Command types from this value up are for virtual IPs, peering or newer features. All of them are
/// assumed to need a virtual IP.
const FIRST_UNKNOWN_COMMAND: u8 = 32;
/// The flag in the type byte that allows older Consul versions to ignore the command.
const IGNORE_UNKNOWN_FLAG: u8 = 0x80;
/// raft-wal 0.4 writes checkpoint entries to verify the log, and starts their `extensions` field
/// with these bytes. Any other entry with a non-empty `extensions` field is one chunk of a chunked
/// log entry.
const CHECKPOINT_MAGIC: [u8; 8] = 0xafd1_f9d6_0392_a503_u64.to_le_bytes();

/// A summary of the snapshot and log entries that a `peers.json` recovery would replay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Replay {
    /// The last index included in the latest snapshot, or 0.
    pub snapshot: u64,
    /// The index of the last chunk of a chunked log entry after the snapshot, or 0. Consul splits a
    /// large value into chunks, and stores each one as a log entry.
    pub last_chunk: u64,
    /// The index of the last entry that recovery [may
    /// drop](crate::recovery::recovery_drops_entries), or 0. `None` if no entry could be read.
    pub last_droppable: Option<u64>,
    /// The total size of the snapshot and the later entries, in bytes.
    pub size: u64,
    /// Whether the log is damaged, so that the other fields may miss entries that Consul can read.
    /// Assume that a recovery drops entries then, but don't refuse it for that: no snapshot is sure
    /// to remove the damage.
    pub is_damaged: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Registration {
    service: Option<RegistrationService>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RegistrationService {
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
    fn is_mesh_service(&self) -> bool {
        self.service
            .as_ref()
            .is_some_and(|service| !service.kind.is_empty() || service.connect.native)
    }
}

impl Replay {
    /// Analyzes the Raft files in `data_dir`.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        Self::from_files(&Files::in_data_dir(data_dir)?)
    }

    pub fn from_files(files: &Files) -> io::Result<Self> {
        let (snapshot, mut size) = files
            .newest_snapshot()
            .map_or((0, 0), |(_, meta)| (meta.index, meta.size));
        let (mut chunk_indexes, mut droppable_indexes, mut has_entries) =
            (Vec::new(), Vec::new(), false);
        let is_intact = files.read_and_verify_log(&mut |entry| {
            has_entries = true;
            // A new leader may truncate the log, so an entry supersedes those at or after its
            // index. Discard their indexes.
            for indexes in [&mut chunk_indexes, &mut droppable_indexes] {
                indexes.truncate(indexes.partition_point(|index| *index < entry.index));
            }
            if entry.index <= snapshot || !changes_data(&entry) {
                return;
            }
            size = size.saturating_add(entry.data.len() as u64);
            if !entry.extensions.is_empty() {
                chunk_indexes.push(entry.index);
            } else if may_need_virtual_ip(entry.data) {
                droppable_indexes.push(entry.index);
            }
        })?;
        Ok(Self {
            snapshot,
            last_chunk: chunk_indexes.pop().unwrap_or(0),
            last_droppable: has_entries.then_some(droppable_indexes.pop().unwrap_or(0)),
            size,
            is_damaged: !is_intact,
        })
    }

    /// Whether Consul would panic, because recovery does not reassemble chunked log entries.
    pub fn would_crash(&self) -> bool {
        self.last_chunk > self.snapshot
    }

    /// Whether the readable entries after the snapshot include one that recovery may drop. `None`
    /// if no entry is readable.
    pub fn has_droppable(&self) -> Option<bool> {
        Some(self.last_droppable? > self.snapshot)
    }
}

/// Whether the entry is a command for Consul's state machine, other than a WAL checkpoint.
fn changes_data(entry: &LogEntry) -> bool {
    entry.kind == COMMAND && !entry.extensions.starts_with(&CHECKPOINT_MAGIC)
}

/// Whether applying this command may allocate a virtual IP, in which case recovery may drop it.
/// True for an unknown command type, or a registration that cannot be decoded.
fn may_need_virtual_ip(command: &[u8]) -> bool {
    let Some((kind, data)) = command.split_first() else {
        return false;
    };
    match kind & !IGNORE_UNKNOWN_FLAG {
        REGISTER => rmp_serde::from_slice(data)
            .map_or(true, |request: Registration| request.is_mesh_service()),
        kind => kind >= FIRST_UNKNOWN_COMMAND || MESH_COMMANDS.contains(&kind),
    }
}
