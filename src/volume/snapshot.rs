//! Raft's snapshots. Raft names each one's directory `TERM-INDEX-MILLISECONDS`, with the suffix
//! `.tmp` until the snapshot is complete.

use super::{DIRECTORY, DataDir, Error, MOVED_SNAPSHOT};
use convene_consul::LogPosition;
use convene_consul::raft_files::{MovedSnapshot, Snapshot};
use convene_rules::volume::SnapshotFile;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

const SNAPSHOTS: &str = "raft/snapshots";
/// The file in a snapshot's directory that holds its data.
const STATE_FILE: &str = "state.bin";

impl DataDir {
    /// Returns the snapshots, complete or not, that Consul began writing after `start`. `None` if
    /// they cannot be listed.
    pub fn snapshots_since(&self, start: SystemTime) -> Option<Vec<SnapshotFile>> {
        let mut snapshots: Vec<_> = fs::read_dir(self.path.join(SNAPSHOTS))
            .ok()?
            .filter_map(|entry| read(&entry.ok()?.path(), start))
            .collect();
        snapshots.sort();
        Some(snapshots)
    }

    /// When Consul last wrote to a snapshot that reaches beyond `last_log`, and so comes from the
    /// leader.
    pub fn last_snapshot_receipt(&self, last_log: Option<LogPosition>) -> Option<SystemTime> {
        self.paths(SNAPSHOTS)
            .filter(|it| read(it, UNIX_EPOCH).is_some_and(|it| Some(it.position()) > last_log))
            .filter_map(|it| it.join(STATE_FILE).metadata().ok()?.modified().ok())
            .max()
    }

    /// Returns the position of the newest complete snapshot.
    pub fn newest_snapshot(&self) -> Result<Option<LogPosition>, Error> {
        Ok(self
            .read_raft(Snapshot::list)?
            .first()
            .map(|it| it.position))
    }

    /// Returns the snapshot in [`MOVED_SNAPSHOT`], if there is a readable one.
    pub fn moved_snapshot(&self) -> Option<MovedSnapshot> {
        MovedSnapshot::parse(
            &self
                .read_bytes(&format!("{MOVED_SNAPSHOT}/meta.json"))
                .ok()??,
        )
    }

    /// Moves a snapshot to the directory `target`, replacing whatever that holds. The target is
    /// [`MOVED_SNAPSHOT`], or a subdirectory of it.
    pub fn move_snapshot_aside(&self, name: &str, target: &str) -> Result<(), Error> {
        let snapshot = format!("{SNAPSHOTS}/{name}");
        self.delete_directory(target)?;
        // `rename` would mistake a missing target directory for a missing snapshot.
        self.create_directory(DIRECTORY)?;
        match self.rename(&snapshot, target) {
            Err(error) if error.cause.kind() == ErrorKind::CrossesDevices => {}
            result => return result,
        }
        // The snapshots are on another volume.
        if let Err(error) = self.copy_directory(&snapshot, target) {
            self.delete_directory(target)?;
            return Err(error);
        }
        self.delete_snapshot(&snapshot)
    }

    /// Deletes a snapshot's directory. It is first renamed to a partial snapshot, which Raft
    /// ignores, so that Raft never sees it half deleted.
    pub fn delete_snapshot(&self, snapshot: &str) -> Result<(), Error> {
        let partial = format!("{snapshot}.tmp");
        self.rename(snapshot, &partial)?;
        // The next start deletes whatever remains.
        let _ = self.delete_directory(&partial);
        Ok(())
    }

    /// Deletes the partial snapshots that a kill or a full disk has left, which Raft never does.
    /// Call it only while no agent runs. Errors are ignored.
    pub fn delete_partial_snapshots(&self) {
        for entry in self.entries(SNAPSHOTS).unwrap_or_default() {
            let name = format!("{SNAPSHOTS}/{entry}");
            let is_directory =
                fs::symlink_metadata(self.path.join(&name)).is_ok_and(|it| it.is_dir());
            if entry.ends_with(".tmp") && is_directory {
                let _ = self.delete_directory(&name);
            }
        }
    }
}

/// Returns `None` if `directory` is not a snapshot, or if it was created before `since`.
fn read(directory: &Path, since: SystemTime) -> Option<SnapshotFile> {
    let (term, rest) = directory.file_stem()?.to_str()?.split_once('-')?;
    let (index, created_ms) = rest.split_once('-')?;
    if created_ms.parse::<u128>().ok()? < since.duration_since(UNIX_EPOCH).ok()?.as_millis() {
        return None;
    }
    Some(SnapshotFile {
        term: term.parse().ok()?,
        index: index.parse().ok()?,
        bytes: directory
            .join(STATE_FILE)
            .metadata()
            .map_or(0, |metadata| metadata.len()),
        is_partial: directory.extension().is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::MOVED_SNAPSHOT;

    fn with_snapshots(names: &[&str]) -> (tempfile::TempDir, DataDir) {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        for name in names {
            data.write(&format!("{SNAPSHOTS}/{name}/{STATE_FILE}"), "data")
                .unwrap();
        }
        (directory, data)
    }

    #[test]
    fn only_a_snapshot_beyond_the_log_counts_as_received() {
        let (_directory, data) = with_snapshots(&["2-10-1", "2-10-2.tmp"]);
        assert_eq!(data.last_snapshot_receipt(Some((2, 10))), None);
        assert!(data.last_snapshot_receipt(Some((2, 9))).is_some());
    }

    #[test]
    fn moved_snapshot_replaces_its_target() {
        let (_directory, data) = with_snapshots(&["2-10-1", "2-20-2", "2-30-3"]);
        for name in ["2-30-3", "2-20-2"] {
            data.write(&format!("{SNAPSHOTS}/{name}/meta.json"), name)
                .unwrap();
            data.move_snapshot_aside(name, MOVED_SNAPSHOT).unwrap();
        }
        assert_eq!(data.entries(SNAPSHOTS).unwrap(), ["2-10-1"]);
        let kept = data.read(&format!("{MOVED_SNAPSHOT}/meta.json")).unwrap();
        assert_eq!(kept.as_deref(), Some("2-20-2"));
    }

    #[test]
    fn snapshot_on_another_file_system_is_moved_too() {
        let (_directory, data) = with_snapshots(&[]);
        let raft = tempfile::tempdir_in("/dev/shm").unwrap();
        std::os::unix::fs::symlink(raft.path(), data.path.join("raft")).unwrap();
        data.write(&format!("{SNAPSHOTS}/2-10-1/{STATE_FILE}"), "data")
            .unwrap();
        data.move_snapshot_aside("2-10-1", MOVED_SNAPSHOT).unwrap();
        assert_eq!(data.entries(SNAPSHOTS).unwrap(), [""; 0]);
        let kept = data.read(&format!("{MOVED_SNAPSHOT}/{STATE_FILE}"));
        assert_eq!(kept.unwrap().as_deref(), Some("data"));
    }

    #[test]
    fn only_partial_snapshots_are_deleted() {
        let (_directory, data) = with_snapshots(&["2-10-1", "2-20-2.tmp"]);
        let snapshots = data.path.join(SNAPSHOTS);
        std::os::unix::fs::symlink("2-10-1", snapshots.join("link.tmp")).unwrap();
        data.delete_partial_snapshots();
        let mut entries = data.entries(SNAPSHOTS).unwrap();
        entries.sort();
        assert_eq!(entries, ["2-10-1", "link.tmp"]);
        assert!(snapshots.join("2-10-1").join(STATE_FILE).is_file());
    }
}
