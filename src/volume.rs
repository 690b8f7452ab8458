//! The data directory: Consul's own files, and what convene remembers beside them.
//!
//! No file of convene contains a secret, and each that a rule depends on is written completely or
//! not at all. The agent may run as another user than convene. So all users can read the files, and
//! the owner of the data directory owns them.
//!
//! `docs/reference/files.md` is made of the comments on the constants.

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
use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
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
        let file = OpenOptions::new().write(true).open(self.path.join(STATE));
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
        let path = self.path.join(DISK_CHECK);
        let is_new = !path.exists();
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)?;
        if is_new {
            self.share(&path);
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

    /// Moves all data into a directory below `convene/archive`, and returns the path of this
    /// directory.
    pub fn archive(&self) -> Result<PathBuf, Error> {
        let target = new_archive();
        self.create_directory(&target)?;
        // Move the Raft data first. If the move is interrupted, the other files are harmless
        // without the Raft data.
        self.rename("raft", &format!("{target}/raft"))?;
        let names = self.entries("")?.into_iter();
        for name in names.filter(|name| name != DIRECTORY && name != "lost+found") {
            self.rename(&name, &format!("{target}/{name}"))?;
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
            let copy = self.path.join(&to);
            fs::copy(self.path.join(&from), &copy)
                .and_then(|_| File::open(&copy)?.sync_all())
                .map_err(self.error("write", &to))?;
        }
        Ok(())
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
        if_exists(fs::remove_dir_all(self.path.join(name)))
            .map_err(self.error("delete", name))
            .map(drop)
    }

    /// Deletes a file below the data directory. Returns whether the file existed.
    pub fn delete_file(&self, name: &str) -> Result<bool, Error> {
        if_exists(fs::remove_file(self.path.join(name)))
            .map_err(self.error("delete", name))
            .map(|deleted| deleted.is_some())
    }

    /// Renames a file or directory below the data directory, if it exists.
    pub fn rename(&self, name: &str, new: &str) -> Result<(), Error> {
        if_exists(fs::rename(self.path.join(name), self.path.join(new)))
            .map_err(self.error("rename", name))
            .map(drop)
    }

    /// Takes the lock of the data directory, which lasts as long as the returned file is open.
    /// Returns `None` if another process holds it.
    pub fn try_lock(&self) -> Result<Option<File>, Error> {
        self.create_directory(DIRECTORY)?;
        let path = self.path.join(LOCK);
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path);
        let file = file.map_err(self.error("open", LOCK))?;
        self.share(&path);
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
        let (path, new) = (self.path.join(name), self.path.join(format!("{name}.new")));
        let write = || {
            let mut file = OpenOptions::new()
                .create(true)
                .write(true)
                .truncate(true)
                .open(&new)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            self.share(&new);
            fs::rename(&new, &path)?;
            path.parent()
                .map_or(Ok(()), |parent| File::open(parent)?.sync_all())
        };
        write().map_err(self.error("write", name))
    }

    /// Writes a file that may be lost or damaged. Does not wait for the disk, which may be busy.
    pub fn note(&self, name: &str, text: &str) -> Result<(), Error> {
        self.create_directory(DIRECTORY)?;
        let path = self.path.join(name);
        fs::write(&path, text).map_err(self.error("write", name))?;
        self.share(&path);
        Ok(())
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
        if !path.is_dir() {
            fs::create_dir(&path).map_err(self.error("create", name))?;
        }
        // Do this for an existing directory too, since the image's entrypoint may have changed the
        // owner of the data directory.
        self.share(&path);
        Ok(())
    }

    /// Lets all users read a file. Everyone who can write the data directory can then write the
    /// file too. This is needed because the agent, or convene after the next rollout, may run as
    /// another user. If another user owns the file, nothing changes.
    fn share(&self, path: &Path) {
        let Ok(data) = fs::metadata(&self.path) else {
            return;
        };
        let mode = if path.is_dir() {
            0o555 | data.mode() & 0o2222
        } else {
            0o444 | data.mode() & 0o222
        };
        let _ = fs::set_permissions(path, Permissions::from_mode(mode));
        let _ = chown(path, Some(data.uid()), Some(data.gid()));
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
    let _ = chown(path, Some(above.uid()), Some(above.gid()));
    if as_another_user {
        fs::set_permissions(path, above.permissions())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_data_is_archived_but_what_convene_remembers() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        assert!(!data.has_raft_data().unwrap());
        for (file, text) in [("raft/raft.db", "data"), ("node-id", "ID\n"), (STATE, "{}")] {
            data.write(file, text).unwrap();
        }
        assert!(data.has_raft_data().unwrap());
        assert_eq!(data.node_id().unwrap().as_deref(), Some("id"));
        let archive = data.archive().unwrap();
        assert!(archive.join("raft/raft.db").is_file() && archive.join("node-id").is_file());
        assert!(!data.has_raft_data().unwrap() && data.node_id().unwrap().is_none());
        assert!(data.state().unwrap().is_some());
    }

    #[test]
    fn all_who_may_write_the_data_directory_may_write_what_is_in_it() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        for (mode, directories, files) in [(0o2775, 0o2775, 0o664), (0o700, 0o755, 0o644)] {
            fs::set_permissions(directory.path(), Permissions::from_mode(mode)).unwrap();
            data.write("convene/archive/file", &mode.to_string())
                .unwrap();
            let mode =
                |name: &str| fs::metadata(directory.path().join(name)).unwrap().mode() & 0o7777;
            let found = ["convene", "convene/archive", "convene/archive/file"].map(mode);
            assert_eq!(found, [directories, directories, files]);
            fs::remove_dir_all(directory.path().join("convene")).unwrap();
        }
    }

    #[test]
    fn one_process_has_the_lock() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        let lock = data.try_lock().unwrap();
        assert!(lock.is_some() && data.try_lock().unwrap().is_none());
        drop(lock);
        assert!(data.try_lock().unwrap().is_some());
    }

    #[test]
    fn a_missing_directory_is_an_error_unless_it_may_be_created() {
        let path = tempfile::tempdir().unwrap().path().join("missing");
        assert!(DataDir::open(&path).is_err());
        create(&path, false).unwrap();
        assert!(DataDir::open(&path).unwrap().state().unwrap().is_none());
    }
}
