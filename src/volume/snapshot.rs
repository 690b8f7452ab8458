//! Reads a snapshot in `raft/snapshots`. Raft names its directory `TERM-INDEX-MILLISECONDS`, with
//! the suffix `.tmp` until the snapshot is complete.

use convene_consul::LogPosition;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// A complete or partial Raft snapshot on the volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotFile {
    pub term: u64,
    pub index: u64,
    pub bytes: u64,
    pub is_partial: bool,
}

impl SnapshotFile {
    /// The position of the last log entry that the snapshot covers.
    pub fn position(&self) -> LogPosition {
        (self.term, self.index)
    }

    /// Returns `None` if `directory` is not a snapshot, or if it was created before `since`.
    pub(super) fn read(directory: &Path, since: SystemTime) -> Option<Self> {
        let (term, rest) = directory.file_stem()?.to_str()?.split_once('-')?;
        let (index, created_ms) = rest.split_once('-')?;
        if created_ms.parse::<u128>().ok()? < since.duration_since(UNIX_EPOCH).ok()?.as_millis() {
            return None;
        }
        Some(Self {
            term: term.parse().ok()?,
            index: index.parse().ok()?,
            bytes: directory
                .join("state.bin")
                .metadata()
                .map_or(0, |metadata| metadata.len()),
            is_partial: directory.extension().is_some(),
        })
    }
}
