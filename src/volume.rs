//! The data directory: Consul's own files, and what convene remembers beside them.
//!
//! No file of convene contains a secret, and each that a rule depends on is written completely or
//! not at all. The agent may run as another user than convene. So all users can read the files, and
//! the owner of the data directory owns them.
//!
//! `docs/reference/files.md` is made of the comments on the constants.

mod no_follow;
mod snapshot;
mod space;
mod state;

pub use convene_consul::RaftPeer;
pub use snapshot::Snapshot;
pub use space::Space;
pub use state::{PendingRecovery, SavedDiscovery, State};

use convene_consul::{agent_command, if_exists};
use convene_report::{Failure, Reason};
use nix::sys::statvfs::statvfs;
use no_follow::{Entry, is_linkable};
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown, lchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const DIRECTORY: &str = "convene";
/// The agent's node ID. Consul creates this file. But convene writes it if you set `node_id`, for
/// clients in Kubernetes, and for an empty server that has a cluster marker or takes over a vote.
pub const NODE_ID: &str = "node-id";
/// The settings that convene adds to the agent's configuration: see [the agent's
/// configuration](agent.md#the-agents-configuration).
pub const RENDERED_CONFIG: &str = agent_command::RENDERED_CONFIG;
/// What convene remembers between two starts.
pub const STATE: &str = "convene/state.json";
/// A state file that was damaged, and that convene has replaced: see [a damaged state
/// file](../runbook.md#a-damaged-state-file).
pub const DAMAGED_STATE: &str = "convene/state.json.damaged";
/// The Raft configuration with which Consul recovers a cluster at its next start. `convene recover`
/// writes this file.
pub const PEERS_JSON: &str = "raft/peers.json";
/// A file that Consul 1.22.6 needs to recover a cluster. Without it, Consul deletes `peers.json`
/// and recovers nothing.
pub const PEERS_INFO: &str = "raft/peers.info";
/// The `peers.json` of a recovery that was cancelled.
pub const CANCELLED_PEERS_JSON: &str = "raft/peers.json.void";
/// A copy of the Raft data. `convene recover` makes a snapshot of it, and then deletes it.
pub const LOG_COPY: &str = "convene/log-copy";
/// A lock file, which is locked while a convene process prepares or supervises the agent.
const LOCK: &str = "convene/lock";
/// A file that you create to end a wait: see [a Pod waits](../runbook.md#a-pod-waits). It counts
/// for one start, and convene deletes it.
pub const START_NOW: &str = "convene/start-now";
/// Whether the server has applied its log since the agent's last start. Until then, it is not
/// ready.
pub const LOG_APPLIED: &str = "convene/log-applied.json";
/// `convene run` writes this file each second, to see whether a server's disk works.
const DISK_CHECK: &str = "convene/disk-check";
/// Data that the server no longer uses, with one directory for each time that convene moved or
/// copied data here. Delete these directories when you no longer need them.
const ARCHIVE: &str = "convene/archive";

/// The entries of the data directory that hold Consul's state, in the order in which they are
/// archived. Everything else, such as config or TLS files, belongs to the user.
///
/// `raft` is first, because the rest is harmless without it if the move is interrupted. The list
/// covers every use of `DataDir` in Consul 1.22.6, plus `proxies` and `hcp-config` of older versions.
const CONSUL_STATE: [&str; 12] = [
    "raft",
    "node-id",
    "serf",
    "services",
    "checks",
    "proxies",
    "acl-tokens.json",
    "acl-bootstrap-reset",
    "auto-config.json",
    "server_metadata.json",
    "checkpoint-signature",
    "hcp-config",
];

#[derive(Debug, thiserror::Error)]
#[error("could not {action} {}", .path.display())]
pub struct Error {
    action: &'static str,
    path: PathBuf,
    #[source]
    cause: io::Error,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::from_error(Reason::DataDirUnusable, &error)
    }
}

/// What a volume has in the place of the state file.
#[derive(Debug)]
pub enum StateFile {
    Missing,
    Damaged(serde_json::Error),
    Read(Box<State>),
}

/// The bytes of a volume.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    pub free: u64,
    pub size: u64,
}

#[derive(Debug, Clone)]
pub struct DataDir {
    pub path: PathBuf,
}

impl DataDir {
    /// Opens a data directory. In a Pod, a missing directory means that the volume is not mounted.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let this = Self {
            path: path.to_owned(),
        };
        fs::read_dir(path).map_err(this.error("open the data directory", ""))?;
        Ok(this)
    }

    /// Reads the state file. Returns `None` if it is missing or damaged. A start tells the two
    /// apart, by [`DataDir::state_file`].
    pub fn state(&self) -> Result<Option<State>, Error> {
        Ok(match self.state_file()? {
            StateFile::Read(state) => Some(*state),
            StateFile::Missing | StateFile::Damaged(_) => None,
        })
    }

    pub fn state_file(&self) -> Result<StateFile, Error> {
        let content = if_exists(fs::read(self.path.join(STATE)));
        let Some(content) = content.map_err(self.error("read", STATE))? else {
            return Ok(StateFile::Missing);
        };
        Ok(State::parse(&content)
            .map_or_else(StateFile::Damaged, |state| StateFile::Read(state.into())))
    }

    pub fn state_is_recent(&self, time: Duration) -> bool {
        let written = fs::metadata(self.path.join(STATE)).and_then(|file| file.modified());
        written.is_ok_and(|written| written.elapsed().is_ok_and(|age| age < time))
    }

    pub fn write_state(&self, state: &State) -> Result<(), Error> {
        let text = state.to_text().map_err(io::Error::from);
        self.write(STATE, &text.map_err(self.error("write", STATE))?)
    }

    /// Makes [`DataDir::state_is_recent`] true again, even if the state has not changed.
    pub fn touch_state(&self) {
        let file = self.entry(STATE).and_then(|entry| entry.open_existing());
        let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
    }

    pub fn node_id(&self) -> Result<Option<String>, Error> {
        Ok(self
            .read(NODE_ID)?
            .map(|id| id.trim().to_lowercase())
            .filter(|id| !id.is_empty()))
    }

    /// Whether the volume has a server's Raft log. Snapshots alone do not count as data: a server
    /// without its log has forgotten its votes.
    pub fn has_raft_data(&self) -> Result<bool, Error> {
        let exists = |file: &str| {
            self.path
                .join(file)
                .try_exists()
                .map_err(self.error("read", file))
        };
        Ok(exists("raft/raft.db")? || exists("raft/wal/wal-meta.db")?)
    }

    /// Whether the Raft directory contains anything, even if it is only snapshots. An empty one may
    /// be a symlink or a mount point that the user prepared.
    pub fn has_raft_files(&self) -> Result<bool, Error> {
        Ok(self
            .entries("raft")?
            .iter()
            .any(|name| name != "lost+found"))
    }

    /// `None` if the file system does not tell.
    pub fn capacity(&self) -> Option<Capacity> {
        let found = statvfs(&self.path)
            .ok()
            .filter(|found| found.blocks() > 0)?;
        // The type of a count differs between systems.
        #[allow(clippy::useless_conversion)]
        Some(Capacity {
            free: u64::from(found.blocks_available()) * found.fragment_size(),
            size: u64::from(found.blocks()) * found.fragment_size(),
        })
    }

    /// Writes one byte, and waits until the disk has it. This needs no new space after the first
    /// time.
    pub fn check_disk(&self) -> io::Result<()> {
        let is_new =
            !fs::symlink_metadata(self.path.join(DISK_CHECK)).is_ok_and(|file| file.is_file());
        let mut file = self.entry(DISK_CHECK)?.open_or_create()?;
        if is_new {
            self.share(&file);
        }
        file.write_all(b"\n")?;
        file.sync_data()
    }

    /// The snapshots that Consul has begun since `start`. `None` if they cannot be listed.
    pub fn snapshots_since(&self, start: SystemTime) -> Option<Vec<Snapshot>> {
        let mut snapshots: Vec<_> = fs::read_dir(self.path.join("raft/snapshots"))
            .ok()?
            .filter_map(|entry| Snapshot::read(&entry.ok()?.path(), start))
            .collect();
        snapshots.sort();
        Some(snapshots)
    }

    /// When Consul last wrote to its log or to a snapshot.
    pub fn last_raft_write(&self) -> Option<SystemTime> {
        self.paths("raft/wal")
            .chain([self.path.join("raft/raft.db")])
            .chain(self.snapshots())
            .filter_map(|file| fs::metadata(file).ok()?.modified().ok())
            .max()
    }

    fn snapshots(&self) -> impl Iterator<Item = PathBuf> {
        self.paths("raft/snapshots")
            .map(|directory| directory.join("state.bin"))
    }

    /// The paths in a directory below the data directory, as far as they can be read.
    fn paths(&self, name: &str) -> impl Iterator<Item = PathBuf> + use<> {
        let (directory, entries) = (self.path.join(name), self.entries(name));
        entries
            .into_iter()
            .flatten()
            .map(move |entry| directory.join(entry))
    }

    /// Moves Consul's state into a new directory below `convene/archive`, and returns its path. A
    /// symlink is moved as a link, so its target stays untouched.
    pub fn archive(&self) -> Result<PathBuf, Error> {
        let target = new_archive();
        self.create_directory(&target)?;
        for name in CONSUL_STATE {
            self.rename(name, &format!("{target}/{name}"))?;
        }
        Ok(self.path.join(target))
    }

    /// Copies the Raft data into a new directory below `convene/archive`, and returns the path of
    /// this directory.
    pub fn archive_copy(&self) -> Result<PathBuf, Error> {
        Ok(self.copy_raft_data(&new_archive())?.path)
    }

    /// Makes `name` a data directory with a copy of the Raft data. After a failure, nothing of the
    /// copy is left.
    pub fn copy_raft_data(&self, name: &str) -> Result<Self, Error> {
        self.delete_directory(name)?;
        if let Err(error) = self.copy_directory("raft", &format!("{name}/raft")) {
            self.delete_directory(name)?;
            return Err(error);
        }
        Self::open(&self.path.join(name))
    }

    fn copy_directory(&self, name: &str, target: &str) -> Result<(), Error> {
        self.create_directory(target)?;
        for entry in self.entries(name)? {
            let (from, to) = (format!("{name}/{entry}"), format!("{target}/{entry}"));
            if self.path.join(&from).is_dir() {
                self.copy_directory(&from, &to)?;
                continue;
            }
            self.copy_file(&from, &to)
                .map_err(self.error("write", &to))?;
        }
        Ok(())
    }

    fn copy_file(&self, from: &str, to: &str) -> io::Result<()> {
        let mut original = File::open(self.path.join(from))?;
        let mut copy = self.entry(to)?.create()?;
        io::copy(&mut original, &mut copy)?;
        copy.set_permissions(original.metadata()?.permissions())?;
        copy.sync_all()
    }

    /// Returns the names in a directory below the data directory. A missing directory has none.
    pub fn entries(&self, name: &str) -> Result<Vec<String>, Error> {
        let entries =
            fs::read_dir(self.path.join(name)).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = if_exists(entries).map_err(self.error("read", name))?;
        Ok(entries
            .iter()
            .flatten()
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .collect())
    }

    /// Deletes a directory below the data directory, if it exists.
    pub fn delete_directory(&self, name: &str) -> Result<(), Error> {
        // `remove_dir_all` follows no symlink at or below its path. `entry` checks the parents.
        if_exists(
            self.entry(name)
                .and_then(|_| fs::remove_dir_all(self.path.join(name))),
        )
        .map_err(self.error("delete", name))
        .map(drop)
    }

    /// Deletes a file below the data directory. Returns whether the file existed.
    pub fn delete_file(&self, name: &str) -> Result<bool, Error> {
        if_exists(self.entry(name).and_then(|entry| entry.remove_file()))
            .map_err(self.error("delete", name))
            .map(|deleted| deleted.is_some())
    }

    /// Renames a file or directory below the data directory, if it exists.
    pub fn rename(&self, name: &str, new: &str) -> Result<(), Error> {
        if_exists(
            self.entry(name)
                .and_then(|entry| entry.rename(&self.entry(new)?)),
        )
        .map_err(self.error("rename", name))
        .map(drop)
    }

    /// Takes the lock of the data directory, which lasts as long as the returned file is open.
    /// Returns `None` if another process holds it.
    pub fn try_lock(&self) -> Result<Option<File>, Error> {
        self.create_directory(DIRECTORY)?;
        let file = self
            .entry(LOCK)
            .and_then(|entry| entry.open_or_create())
            .map_err(self.error("open", LOCK))?;
        self.share(&file);
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(self.error("lock", LOCK)(error)),
        }
    }

    /// Writes a file below the data directory, completely or not at all.
    pub fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        if self
            .read(name)
            .is_ok_and(|old| old.as_deref() == Some(text))
        {
            return Ok(());
        }
        if let Some((directory, _)) = name.rsplit_once('/') {
            self.create_directory(directory)?;
        }
        let temporary = format!("{name}.new");
        let write = || {
            let (entry, temporary) = (self.entry(name)?, self.entry(&temporary)?);
            let mut file = temporary.create()?;
            self.share(&file);
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            temporary.rename(&entry)?;
            entry.directory.sync_all()
        };
        write().map_err(self.error("write", name))
    }

    /// Writes a file that may be lost or damaged. Does not wait for the disk, which may be busy.
    pub fn note(&self, name: &str, text: &str) -> Result<(), Error> {
        self.create_directory(DIRECTORY)?;
        let mut file = self.create_private(name)?;
        self.share(&file);
        file.write_all(text.as_bytes())
            .map_err(self.error("write", name))
    }

    /// Creates or truncates a file below the data directory. Only its owner can read a new one.
    pub fn create_private(&self, name: &str) -> Result<File, Error> {
        self.entry(name)
            .and_then(|entry| entry.create())
            .map_err(self.error("write", name))
    }

    /// Reads a file below the data directory. Returns `None` if the file does not exist.
    pub fn read(&self, name: &str) -> Result<Option<String>, Error> {
        if_exists(fs::read_to_string(self.path.join(name))).map_err(self.error("read", name))
    }

    /// Creates a directory below the data directory, and those above it.
    pub fn create_directory(&self, name: &str) -> Result<(), Error> {
        if let Some((parent, _)) = name.rsplit_once('/') {
            self.create_directory(parent)?;
        }
        let path = self.path.join(name);
        if is_linkable(name) && path.is_symlink() {
            return Ok(());
        }
        let create = || {
            let entry = self.entry(name)?;
            if !path.is_dir() {
                entry.create_directory()?;
            }
            entry.open_directory()
        };
        // Also share an existing directory, because the image's entrypoint may have changed the
        // owner of the data directory.
        self.share(&create().map_err(self.error("create", name))?);
        Ok(())
    }

    /// Resolves a path below the data directory for a write or a delete.
    fn entry<'a>(&self, name: &'a str) -> io::Result<Entry<'a>> {
        Entry::resolve(&self.path, name)
    }

    /// Lets all users read a file. Everyone who can write the data directory can then write the
    /// file too. This is needed because the agent, or convene after the next rollout, may run as
    /// another user. If another user owns the file, nothing changes.
    fn share(&self, file: &File) {
        let Ok(data) = fs::metadata(&self.path) else {
            return;
        };
        let mode = if file.metadata().is_ok_and(|file| file.is_dir()) {
            0o555 | data.mode() & 0o2222
        } else {
            0o444 | data.mode() & 0o222
        };
        let _ = file.set_permissions(Permissions::from_mode(mode));
        let _ = fchown(file, Some(data.uid()), Some(data.gid()));
    }

    fn error(&self, action: &'static str, name: &str) -> impl Fn(io::Error) -> Error {
        let path = if name.is_empty() {
            self.path.clone()
        } else {
            self.path.join(name)
        };
        move |cause| Error {
            action,
            path: path.clone(),
            cause,
        }
    }
}

/// Returns the name of a directory below `convene/archive`, which is the time in seconds.
fn new_archive() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    format!("{ARCHIVE}/{}", now.unwrap_or_default().as_secs())
}

/// Creates the data directory and those above it, unless they exist. Each gets the owner of its
/// parent. If the agent runs `as_another_user`, each also gets the permissions of its parent, such
/// as /tmp.
pub fn create(path: &Path, as_another_user: bool) -> Result<(), Error> {
    if path.exists() {
        return Ok(());
    }
    let parent = path
        .parent()
        .filter(|parent| *parent != Path::new(""))
        .unwrap_or(Path::new("."));
    create(parent, as_another_user)?;
    create_in(parent, path, as_another_user).map_err(|cause| Error {
        action: "create",
        path: path.to_owned(),
        cause,
    })
}

/// Creates one directory, and gives it to the owner of its parent if that is allowed.
fn create_in(parent: &Path, path: &Path, as_another_user: bool) -> std::io::Result<()> {
    fs::create_dir(path)?;
    let above = fs::metadata(parent)?;
    let _ = lchown(path, Some(above.uid()), Some(above.gid()));
    if as_another_user {
        fs::set_permissions(path, above.permissions())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
