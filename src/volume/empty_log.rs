//! Replaces a missing Raft log, so that the server can start on its snapshots.

use super::{DataDir, Error, RAFT_DB};
use convene_consul::raft_files::empty_log;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::PathBuf;

const WAL: &str = "raft/wal";

impl DataDir {
    /// Moves what remains of the WAL to the archive, and returns that directory. `None` if nothing
    /// remains.
    pub fn archive_wal(&self) -> Result<Option<PathBuf>, Error> {
        if self.consul_entries(WAL)?.is_empty() {
            return Ok(None);
        }
        self.archive(&[WAL]).map(Some)
    }

    /// Atomically writes an [`empty_log`]. It will hold Consul's secrets, so only the users who may
    /// write to the Raft directory can read it.
    pub fn create_empty_log(&self, term: u64) -> Result<(), Error> {
        self.replace(RAFT_DB, &empty_log(term), |file, directory| {
            let directory = directory.metadata()?;
            let may_write = directory.mode() & 0o222;
            let may_read = may_write << 1;
            // A file system may not support modes, and only root can give a file away.
            let _ = file.set_permissions(Permissions::from_mode(may_read | may_write));
            let _ = fchown(file, Some(directory.uid()), Some(directory.gid()));
            Ok(())
        })
    }
}
