//! The data that remains on a volume whose Raft log was deleted or emptied.

use super::files::in_file;
use super::{Files, StoreKind, wal};
use crate::{LogPosition, RaftPeer};
use std::io;
use std::path::Path;

/// A complete snapshot, WAL segments with entries, or both, on a volume without a usable log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leftovers {
    /// The newest complete snapshot.
    pub snapshot: Option<LeftoverSnapshot>,
    /// Why Consul would not start on the entries in the WAL. `None` if no segment has any.
    pub wal: Option<LeftoverWal>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeftoverWal {
    /// The WAL is complete, but Consul ignores it because an empty `raft.db` exists.
    Hidden,
    /// `wal-meta.db` is missing or empty. Consul then starts a new log, and deletes every segment
    /// but the first one that a log has. If that one exists, Consul fails once, and uses its entries
    /// at the next start.
    WithoutMeta,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftoverSnapshot {
    /// The position of the last log entry that the snapshot covers.
    pub position: LogPosition,
    /// The Raft configuration at that position.
    pub peers: Vec<RaftPeer>,
}

impl Leftovers {
    /// Reads a data directory that has [no log store](StoreKind::of). Returns `None` if it
    /// holds no data. Reads only metadata and one entry of each segment.
    ///
    /// # Errors
    /// Fails if any of those is unreadable, because the volume may then hold more data.
    pub fn read(data_dir: &Path) -> io::Result<Option<Self>> {
        let files = Files::in_data_dir(data_dir)?;
        let snapshots: Vec<_> = files.snapshots().collect::<io::Result<_>>()?;
        let snapshot = snapshots
            .into_iter()
            .filter(|(directory, meta)| {
                let state = files.0.get(&directory.join("state.bin"));
                state.is_some_and(|state| state.length == meta.size)
            })
            .map(|(_, meta)| LeftoverSnapshot {
                position: (meta.term, meta.index),
                peers: meta.configuration.peers(),
            })
            .max_by_key(|snapshot| snapshot.position);
        let mut has_wal_entries = false;
        for (name, segment) in files.segments() {
            let has_entries = segment.open().and_then(wal::has_entries);
            has_wal_entries |= has_entries.map_err(in_file(name))?;
        }
        let wal = match files.0.get(Path::new(StoreKind::Wal.database())) {
            _ if !has_wal_entries => None,
            Some(meta) if meta.length > 0 => Some(LeftoverWal::Hidden),
            _ => Some(LeftoverWal::WithoutMeta),
        };
        Ok((snapshot.is_some() || wal.is_some()).then_some(Self { snapshot, wal }))
    }
}
