//! Estimates whether the volume has enough space for a recovery. A server that cannot write its
//! recovery snapshot crashes on every start.

use super::DataDir;
use convene_consul::recovery::{has_room_for_copy, space_for_recovery};
use std::fs;
use std::path::{Path, PathBuf};

/// The volume's free space and the size of the Raft data, in bytes.
#[derive(Debug)]
pub struct RecoverySpace {
    free: u64,
    /// The size of the directory `raft`, including its snapshots.
    raft_size: u64,
    snapshot_sizes: Vec<u64>,
}

impl RecoverySpace {
    /// Returns `None` if the free space is unknown.
    pub fn of(data: &DataDir) -> Option<Self> {
        let raft = data.path.join("raft");
        Some(Self {
            free: data.capacity()?.free,
            raft_size: size(&raft),
            snapshot_sizes: entries(&raft.join("snapshots"))
                .map(|snapshot| size(&snapshot))
                .collect(),
        })
    }

    /// Returns a warning if space may run out. The estimate is an upper bound, so it never blocks a
    /// recovery.
    pub fn warning(&self) -> Option<String> {
        let needed = space_for_recovery(self.raft_size, &self.snapshot_sizes);
        (self.free < needed).then(|| {
            format!(
                "LittleSpace: this volume has {} MB free, but the server may need up to {} MB for \
                 a full snapshot. Without enough space, it crashes on every start",
                self.free / 1_000_000,
                needed.div_ceil(1_000_000)
            )
        })
    }

    /// Whether the recovery would still fit after making a copy of the Raft data.
    pub fn has_room_for_copy(&self) -> bool {
        has_room_for_copy(self.free, self.raft_size, &self.snapshot_sizes)
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Returns the total size of a file or directory tree, without following symlinks.
fn size(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => entries(path).map(|entry| size(&entry)).sum(),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use convene_consul::recovery::WAL_SEGMENT_SIZE;

    #[test]
    fn copy_needs_room_beyond_the_log_and_one_snapshot() {
        let data = tempfile::tempdir().unwrap();
        for (file, length) in [
            ("wal/1", 7),
            ("snapshots/a/state", 10),
            ("snapshots/b/state", 20),
        ] {
            let file = data.path().join("raft").join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, vec![0; length]).unwrap();
        }
        let mut space = RecoverySpace::of(&DataDir::open(data.path()).unwrap()).unwrap();
        // A recovery needs room for the log (7), the largest snapshot (20) and a new log segment. A
        // copy needs another 37 bytes, the size of all three files.
        let needed = 27 + WAL_SEGMENT_SIZE;
        // `expected` is whether there is a warning, and whether there is room for a copy.
        for (free, expected) in [
            (needed - 1, (true, false)),
            (needed, (false, false)),
            (needed + 36, (false, false)),
            (needed + 37, (false, true)),
        ] {
            space.free = free;
            assert_eq!(
                (space.warning().is_some(), space.has_room_for_copy()),
                expected
            );
        }
    }
}
