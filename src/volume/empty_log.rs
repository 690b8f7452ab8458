//! Replaces a missing Raft log, so that the server can start on its snapshots.

use super::{DataDir, Error, RAFT_DB};
use convene_consul::raft_files::empty_log;
use std::fs::Permissions;
use std::io::Write;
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
        self.archive_entries(&[WAL]).map(Some)
    }

    /// Atomically writes an [`empty_log`]. It will hold Consul's secrets, so only the users who may
    /// write to the Raft directory can read it.
    pub fn create_empty_log(&self, term: u64) -> Result<(), Error> {
        let temporary_name = format!("{RAFT_DB}.new");
        let write = || {
            let (entry, temporary) = (self.resolve(RAFT_DB)?, self.resolve(&temporary_name)?);
            let directory = entry.directory.metadata()?;
            let may_write = directory.mode() & 0o222;
            let mut file = temporary.create()?;
            // A file system may not support modes, and only root can give a file away.
            let _ = file.set_permissions(Permissions::from_mode(may_write | may_write << 1));
            let _ = fchown(&file, Some(directory.uid()), Some(directory.gid()));
            file.write_all(&empty_log(term))?;
            file.sync_all()?;
            temporary.rename(&entry)?;
            entry.directory.sync_all()
        };
        write().map_err(self.error("write", RAFT_DB))
    }
}
