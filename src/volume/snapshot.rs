//! Reads a snapshot in `raft/snapshots`. Raft names its directory `TERM-INDEX-MILLISECONDS`, with
//! the suffix `.tmp` until the snapshot is complete.

use convene_rules::volume::SnapshotFile;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// Returns `None` if `directory` is not a snapshot, or if it was created before `since`.
pub(super) fn read(directory: &Path, since: SystemTime) -> Option<SnapshotFile> {
    let (term, rest) = directory.file_stem()?.to_str()?.split_once('-')?;
    let (index, created_ms) = rest.split_once('-')?;
    if created_ms.parse::<u128>().ok()? < since.duration_since(UNIX_EPOCH).ok()?.as_millis() {
        return None;
    }
    Some(SnapshotFile {
        term: term.parse().ok()?,
        index: index.parse().ok()?,
        bytes: directory
            .join("state.bin")
            .metadata()
            .map_or(0, |metadata| metadata.len()),
        is_partial: directory.extension().is_some(),
    })
}
