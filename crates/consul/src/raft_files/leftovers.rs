//! The data that remains on a volume whose Raft log was deleted or emptied.

use super::files::in_file;
use super::{Files, wal};
use crate::{LogPosition, RaftPeer};
use std::io;
use std::path::Path;

/// A complete snapshot, WAL segments with entries, or both, on a volume without a usable log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leftovers {
    /// The newest complete snapshot.
    pub snapshot: Option<LeftoverSnapshot>,
    /// Whether a WAL segment has entries. Consul cannot use them: it deletes the segments if
    /// `wal-meta.db` is missing, and ignores them if `raft.db` exists.
    pub has_wal_entries: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftoverSnapshot {
    /// The position of the last log entry that the snapshot covers.
    pub position: LogPosition,
    /// The Raft configuration at that position.
    pub peers: Vec<RaftPeer>,
}

impl Leftovers {
    /// Reads a data directory that has [no log store](super::StoreKind::of). Returns `None` if it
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
        Ok((snapshot.is_some() || has_wal_entries).then_some(Self {
            snapshot,
            has_wal_entries,
        }))
    }
}
