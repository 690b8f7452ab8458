//! Moves or copies Consul's data to [`ARCHIVE`].

use super::{
    ACL_TOKENS, ARCHIVE, DataDir, Error, INNER_ARCHIVE, MOVED_SNAPSHOT, NODE_ID, unix_time,
};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The entries of the data directory that hold Consul's state, in the order in which they are
/// archived. Everything else, such as config or TLS files, belongs to the user.
///
/// `raft` is first, because an interrupted move must not leave a log without its node ID. The list
/// covers every use of `DataDir` in Consul 1.22.6, plus `proxies` and `hcp-config` of older
/// versions.
pub const ALL_STATE: [&str; 13] = [
    "raft",
    MOVED_SNAPSHOT,
    NODE_ID,
    "serf",
    "services",
    "checks",
    "proxies",
    ACL_TOKENS,
    "acl-bootstrap-reset",
    "auto-config.json",
    "server_metadata.json",
    "checkpoint-signature",
    "hcp-config",
];

/// The part of [`ALL_STATE`] that belongs to a Raft peer.
pub const RAFT_STATE: [&str; 3] = ["raft", MOVED_SNAPSHOT, NODE_ID];

impl DataDir {
    /// Returns those of `names` that exist, other than an empty Raft directory.
    pub fn existing<'a>(&self, names: &[&'a str]) -> Result<Vec<&'a str>, Error> {
        let mut existing = Vec::new();
        for &name in names {
            if self.exists(name)? && (name != "raft" || self.has_nonempty_raft_dir()?) {
                existing.push(name);
            }
        }
        Ok(existing)
    }

    /// Moves these entries into a new directory below `convene/archive`, and returns its path. A
    /// symlink is moved as a link, so its target stays untouched.
    pub fn archive(&self, names: &[&str]) -> Result<PathBuf, Error> {
        let timestamp = self.unused_archive_timestamp()?;
        let target = format!("{ARCHIVE}/{timestamp}");
        self.create_directory(&target)?;
        for name in names {
            self.move_to_archive(name, &target, timestamp)?;
        }
        Ok(self.path.join(target))
    }

    /// Returns the current time, or the next second that has no archive, so that a repeated step
    /// cannot overwrite what its first attempt archived.
    fn unused_archive_timestamp(&self) -> Result<u64, Error> {
        let mut timestamp = unix_time();
        while self.exists(&format!("{ARCHIVE}/{timestamp}"))? {
            timestamp += 1;
        }
        Ok(timestamp)
    }

    /// Moves `name` into the directory `target`.
    ///
    /// A mount point cannot be moved, and a directory that contains one must not be, because the
    /// mounted data would reappear at its old path in the next container. Their entries are moved
    /// to an [`INNER_ARCHIVE`] instead, which needs no free space, unlike a copy.
    fn move_to_archive(&self, name: &str, target: &str, timestamp: u64) -> Result<(), Error> {
        if !self.contains_mount_point(name)? {
            let file_name = name.rsplit('/').next().unwrap_or(name);
            match self.rename(name, &format!("{target}/{file_name}")) {
                Err(error) if error.is_mount_point() && self.path.join(name).is_dir() => {}
                result => return result,
            }
        }
        let target = format!("{name}/{INNER_ARCHIVE}/{timestamp}");
        let mut entries = self.consul_entries(name)?;
        // Move the log first: without it, the next start archives whatever an interruption leaves.
        // Consul ignores `wal` if `raft.db` exists, so the unused log must go before the used one.
        entries.sort_by_key(|entry| (entry != "wal", entry != "raft.db"));
        for entry in entries {
            self.create_directory(&target)?;
            self.move_to_archive(&format!("{name}/{entry}"), &target, timestamp)?;
        }
        Ok(())
    }

    /// Whether another file system is mounted at an entry of the directory `name`.
    fn contains_mount_point(&self, name: &str) -> Result<bool, Error> {
        let Some(directory) = self.metadata(name)?.filter(Metadata::is_dir) else {
            return Ok(false);
        };
        for entry in self.entries(name)? {
            let entry = self.metadata(&format!("{name}/{entry}"))?;
            if entry.is_some_and(|entry| entry.is_dir() && entry.dev() != directory.dev()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Copies the Raft data into a new directory below `convene/archive`, and returns the path of
    /// this directory.
    pub fn copy_raft_to_archive(&self) -> Result<PathBuf, Error> {
        let timestamp = self.unused_archive_timestamp()?;
        Ok(self.copy_raft_data(&format!("{ARCHIVE}/{timestamp}"))?.path)
    }
}
