//! The data directory: Consul's own files, and the files that convene keeps alongside them.
//!
//! convene's files that affect a decision are written atomically. The agent may run as a different
//! user, so the files are world-readable and belong to the owner of the data directory. They contain
//! no secrets, except for the read limit's, which is then private.
//!
//! `docs/reference/files.md` is generated from the doc comments of the path constants.

mod archive;
mod empty_log;
mod no_follow;
mod private;
mod serf;
mod snapshot;
mod space;

pub use archive::{ALL_STATE, RAFT_STATE};
pub use space::RecoverySpace;

use convene_consul::config::command;
use convene_consul::if_exists;
use convene_consul::raft_files::{self, StoreKind};
use convene_report::{Failure, Reason};
use convene_rules::volume::PersistedState;
use nix::sys::statvfs::statvfs;
use nix::unistd::geteuid;
use no_follow::{PathAt, may_be_symlink};
use std::fs::{self, File, Metadata, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown, lchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const DIRECTORY: &str = "convene";
/// The agent's node ID. Consul normally creates this file. convene writes it in three cases: if you
/// set `node_id`, for a client on Kubernetes, and for an empty server that uses a cluster marker or
/// starts as a voter in place of a server whose data was lost.
pub const NODE_ID: &str = "node-id";
/// The settings that convene adds to the agent's configuration: see [the agent's
/// configuration](agent.md#the-agents-configuration).
pub const RENDERED_CONFIG: &str = command::RENDERED_CONFIG;
/// The rate limit with which a server refuses reads after its start: see [wrong answers from a
/// restarted server](../limits.md#wrong-answers-from-a-restarted-server). With ACLs, it also has a
/// temporary `agent_recovery` token, and only the agent's user can read it.
pub const READ_LIMIT: &str = "convene/read-limit/limit.json";
/// The tokens that were set through the agent's API. If only [the read
/// limit](servers.md#the-read-limit) has turned on `acl.enable_token_persistence`, convene deletes
/// this file.
pub const ACL_TOKENS: &str = "acl-tokens.json";
/// Records that the agent persists its tokens only because of the read limit, so that the next start
/// deletes `acl-tokens.json`.
pub const FORCED_PERSISTENCE: &str = "convene/forced-token-persistence";
/// The state that convene persists across restarts.
pub const STATE: &str = convene_rules::volume::STATE;
/// A damaged state file that convene has replaced: see [a damaged state
/// file](../recovery.md#a-damaged-state-file).
pub const DAMAGED_STATE: &str = "convene/state.json.damaged";
/// The Raft configuration with which Consul recovers a cluster at its next start. `convene recover`
/// writes this file.
pub const PEERS_JSON: &str = "raft/peers.json";
/// A file that Consul 1.22.6 needs to recover a cluster. Without it, Consul deletes `peers.json`
/// and recovers nothing.
pub const PEERS_INFO: &str = "raft/peers.info";
/// The `peers.json` of a cancelled recovery, renamed so that Consul ignores it.
pub const CANCELLED_PEERS_JSON: &str = "raft/peers.json.void";
/// Consul's BoltDB log. convene creates it, without entries, for a server that [starts on its
/// snapshot](../runbook.md#the-raft-log-is-missing).
const RAFT_DB: &str = "raft/raft.db";
/// A temporary copy of the Raft data, from which `convene recover` creates a snapshot.
pub const LOG_COPY: &str = "convene/log-copy";
/// The snapshot that convene last moved aside: see [an interrupted
/// restore](../backups.md#if-a-restore-is-interrupted). If that start moved several, the older ones
/// are in subdirectories. You can delete them once the server is ready. Until then, [a recovery may
/// need them](../recovery.md#a-moved-snapshot-is-newer).
pub const MOVED_SNAPSHOT: &str = raft_files::MOVED_SNAPSHOT;
/// A lock file, which a convene process holds while it prepares or supervises the agent.
const LOCK: &str = "convene/lock";
/// Create this file to start a waiting server anyway: see [a Pod waits](../runbook.md#a-pod-waits).
/// It applies to one start, and convene then deletes it.
pub const START_NOW: &str = "convene/start-now";
/// Records that this volume has [the data of another
/// cluster](../recovery.md#a-volume-of-another-cluster). The server waits while this file exists,
/// unless a leader of its own cluster responds.
pub const OTHER_CLUSTER: &str = "convene/other-cluster";
/// Records when an empty server last saw its old Raft peer at its own address, so that [the
/// cooldown](servers.md#the-cooldown-after-a-lost-disk) outlasts a restart.
pub const PREDECESSOR: &str = "convene/predecessor.json";
/// Records whether the server has applied its Raft log since the agent last started. The server is
/// not ready until it has.
pub const LOG_APPLIED: &str = "convene/log-applied.json";
/// Exists while a server waits for its promotion to voter, if convene has no ACL token to observe
/// it. Records when the server became a Raft peer: see [what each probe
/// checks](servers.md#what-each-probe-checks).
pub const PROMOTION: &str = "convene/promotion";
/// A file that `convene run` writes and fsyncs every second on a server, to detect a hung disk.
const DISK_CHECK: &str = "convene/disk-check";
/// Consul data that convene has moved aside or backed up, in one timestamped directory each time.
/// Your own files in the data directory are never moved here. convene never deletes these
/// directories, so delete them when you no longer need them. If `raft` is a mount point, its
/// contents are moved to `raft/convene-archive` instead.
const ARCHIVE: &str = "convene/archive";

/// The archive inside a directory that cannot be moved, because it is or contains a mount point.
const INNER_ARCHIVE: &str = "convene-archive";

#[derive(Debug, thiserror::Error)]
#[error("could not {action} {} as user {}", .path.display(), geteuid())]
pub struct Error {
    action: &'static str,
    path: PathBuf,
    #[source]
    cause: io::Error,
}

impl Error {
    pub fn kind(&self) -> io::ErrorKind {
        self.cause.kind()
    }

    /// Whether a rename failed because its source is a mount point.
    fn is_mount_point(&self) -> bool {
        self.cause.kind() == io::ErrorKind::ResourceBusy
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::from(&error)
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        let mut failure = Self::from_error(Reason::DataDirUnusable, error);
        failure.message += match error.kind() {
            io::ErrorKind::PermissionDenied => {
                "; run convene as the user that owns Consul's files, for example with \
                 securityContext.runAsUser on the init container"
            }
            io::ErrorKind::ReadOnlyFilesystem => {
                "; unless the volume is mounted with readOnly, repair the volume and delete the Pod"
            }
            _ => "",
        };
        failure
    }
}

/// The result of reading the state file.
#[derive(Debug)]
pub enum StateFile {
    Missing,
    Damaged(serde_json::Error),
    Read(Box<PersistedState>),
}

/// A volume's free space and size, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    pub free: u64,
    pub size: u64,
}

/// The agent's data directory. Methods take paths relative to it.
#[derive(Debug, Clone)]
pub struct DataDir {
    pub path: PathBuf,
}

impl DataDir {
    /// Opens a data directory. In a Pod, a missing directory means that the volume is not mounted.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let data_dir = Self {
            path: path.to_owned(),
        };
        fs::read_dir(path).map_err(data_dir.error("open the data directory", ""))?;
        Ok(data_dir)
    }

    /// Reads the state file. Returns `None` if it is missing or damaged. Use
    /// [`DataDir::state_file`] to distinguish the two.
    pub fn state(&self) -> Result<Option<PersistedState>, Error> {
        Ok(match self.state_file()? {
            StateFile::Read(state) => Some(*state),
            StateFile::Missing | StateFile::Damaged(_) => None,
        })
    }

    pub fn state_file(&self) -> Result<StateFile, Error> {
        let Some(content) = self.read_bytes(STATE)? else {
            return Ok(StateFile::Missing);
        };
        Ok(PersistedState::parse(&content)
            .map_or_else(StateFile::Damaged, |state| StateFile::Read(state.into())))
    }

    /// Whether the state file was written or touched within the last `max_age`.
    pub fn state_is_recent(&self, max_age: Duration) -> bool {
        self.modified(STATE)
            .is_some_and(|modified_at| modified_at.elapsed().is_ok_and(|age| age < max_age))
    }

    /// Returns a file's modification time. `None` if it is missing or cannot be read.
    pub fn modified(&self, name: &str) -> Option<SystemTime> {
        fs::metadata(self.path.join(name)).ok()?.modified().ok()
    }

    pub fn write_state(&self, state: &PersistedState) -> Result<(), Error> {
        let text = state.to_text().map_err(io::Error::from);
        self.write(STATE, &text.map_err(self.error("write", STATE))?)
    }

    /// Updates the state file's modification time for [`DataDir::state_is_recent`].
    pub fn touch_state(&self) {
        let file = self.resolve(STATE).and_then(|entry| entry.open_existing());
        let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
    }

    /// `None` if the file is missing or blank. A power loss can leave it filled with zero bytes.
    /// Bytes that are not UTF-8 yield an invalid ID, and no error.
    pub fn node_id(&self) -> Result<Option<String>, Error> {
        let content = self.read_bytes(NODE_ID)?.unwrap_or_default();
        let id = String::from_utf8_lossy(&content)
            .trim_matches('\0')
            .trim()
            .to_lowercase();
        Ok((!id.is_empty()).then_some(id))
    }

    /// Whether the volume has a Raft log. Snapshots alone do not count, because the record of the
    /// server's votes is stored with the log.
    pub fn has_raft_log(&self) -> Result<bool, Error> {
        Ok(self.read_raft(StoreKind::of)?.is_some())
    }

    /// Runs one of the readers of [`convene_consul::raft_files`] on this directory.
    pub fn read_raft<T>(&self, read: impl FnOnce(&Path) -> io::Result<T>) -> Result<T, Error> {
        read(&self.path).map_err(self.error("read the Raft files in", ""))
    }

    /// Whether the Raft directory contains anything, even if it is only snapshots. An empty
    /// directory does not count, because it may be a symlink or a mount point that the user
    /// prepared.
    pub fn has_nonempty_raft_dir(&self) -> Result<bool, Error> {
        Ok(!self.consul_entries("raft")?.is_empty())
    }

    /// Whether a file, directory or symlink exists below the data directory.
    pub fn exists(&self, name: &str) -> Result<bool, Error> {
        Ok(self.metadata(name)?.is_some())
    }

    /// Reads the metadata of an entry without following a symlink. `None` if it does not exist.
    fn metadata(&self, name: &str) -> Result<Option<Metadata>, Error> {
        match fs::symlink_metadata(self.path.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(None),
            metadata => if_exists(metadata).map_err(self.error("read", name)),
        }
    }

    /// Like [`Self::entries`], but omits what a mount point may contain besides Consul's data.
    fn consul_entries(&self, name: &str) -> Result<Vec<String>, Error> {
        let mut entries = self.entries(name)?;
        entries.retain(|entry| entry != "lost+found" && entry != INNER_ARCHIVE);
        Ok(entries)
    }

    /// Returns the volume's free space and size. `None` if the file system reports no size.
    pub fn capacity(&self) -> Option<Capacity> {
        let stats = statvfs(&self.path)
            .ok()
            .filter(|stats| stats.blocks() > 0)?;
        // The integer type of block counts is platform-specific.
        #[allow(clippy::useless_conversion)]
        Some(Capacity {
            free: u64::from(stats.blocks_available()) * stats.fragment_size(),
            size: u64::from(stats.blocks()) * stats.fragment_size(),
        })
    }

    /// Writes and fsyncs one byte. It overwrites in place, so it also works on a full disk.
    pub fn check_disk(&self) -> Result<(), Error> {
        let is_new = !fs::symlink_metadata(self.path.join(DISK_CHECK))
            .is_ok_and(|metadata| metadata.is_file());
        let write = || {
            let mut file = self.resolve(DISK_CHECK)?.open_or_create()?;
            if is_new {
                self.inherit_permissions(&file);
            }
            file.write_all(b"\n")?;
            file.sync_data()
        };
        write().map_err(self.error("write", DISK_CHECK))
    }

    /// When Consul last wrote to its log.
    pub fn last_log_write(&self) -> Option<SystemTime> {
        self.paths("raft/wal")
            .chain([self.path.join(RAFT_DB)])
            .filter_map(|file| fs::metadata(file).ok()?.modified().ok())
            .max()
    }

    /// The paths in a subdirectory. Empty if it cannot be read.
    fn paths(&self, name: &str) -> impl Iterator<Item = PathBuf> + use<> {
        let (directory, entries) = (self.path.join(name), self.entries(name));
        entries
            .into_iter()
            .flatten()
            .map(move |entry| directory.join(entry))
    }

    /// Creates a data directory at `name` with a copy of the Raft data. A partial copy is removed
    /// on failure.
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
        for entry in self.consul_entries(name)? {
            let (from, to) = (format!("{name}/{entry}"), format!("{target}/{entry}"));
            if self.path.join(&from).is_dir() {
                self.copy_directory(&from, &to)?;
                continue;
            }
            let original = File::open(self.path.join(&from)).map_err(self.error("read", &from))?;
            self.copy_file(original, &to)
                .map_err(self.error("write", &to))?;
        }
        Ok(())
    }

    fn copy_file(&self, mut original: File, to: &str) -> io::Result<()> {
        let mut copy = self.resolve(to)?.create()?;
        io::copy(&mut original, &mut copy)?;
        copy.set_permissions(original.metadata()?.permissions())?;
        copy.sync_all()
    }

    /// Lists the names in a subdirectory. Empty if it does not exist.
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
        // `remove_dir_all` follows no symlink at or below its path. `resolve` checks the parents.
        if_exists(
            self.resolve(name)
                .and_then(|_| fs::remove_dir_all(self.path.join(name))),
        )
        .map_err(self.error("delete", name))
        .map(drop)
    }

    /// Deletes a file below the data directory. Returns whether the file existed.
    pub fn delete_file(&self, name: &str) -> Result<bool, Error> {
        if_exists(self.resolve(name).and_then(|entry| entry.remove_file()))
            .map_err(self.error("delete", name))
            .map(|deleted| deleted.is_some())
    }

    /// Durably renames a file or directory below the data directory, if it exists.
    pub fn rename(&self, name: &str, new_name: &str) -> Result<(), Error> {
        let rename = || {
            let (entry, target) = (self.resolve(name)?, self.resolve(new_name)?);
            entry.rename(&target)?;
            target.directory.sync_all()
        };
        if_exists(rename())
            .map_err(self.error("rename", name))
            .map(drop)
    }

    /// Locks the data directory until the returned file is closed. Returns `None` if another
    /// process holds the lock.
    pub fn try_lock(&self) -> Result<Option<File>, Error> {
        self.create_directory(DIRECTORY)?;
        let file = self
            .resolve(LOCK)
            .and_then(|entry| entry.open_or_create())
            .map_err(self.error("open", LOCK))?;
        self.inherit_permissions(&file);
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(self.error("lock", LOCK)(error)),
        }
    }

    /// Atomically writes a file below the data directory, unless it already has this content.
    pub fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        if self
            .read(name)
            .is_ok_and(|old| old.as_deref() == Some(text))
        {
            return Ok(());
        }
        self.create_parent(name)?;
        self.replace(name, text.as_bytes(), |file, _| {
            self.inherit_permissions(file);
            Ok(())
        })
    }

    /// Atomically creates or replaces a file in an existing directory. `set_access` gets the file
    /// and that directory before any content is written.
    fn replace(
        &self,
        name: &str,
        content: &[u8],
        set_access: impl FnOnce(&File, &File) -> io::Result<()>,
    ) -> Result<(), Error> {
        let temporary_name = format!("{name}.new");
        let write = || {
            let (entry, temporary) = (self.resolve(name)?, self.resolve(&temporary_name)?);
            let mut file = temporary.create()?;
            set_access(&file, &entry.directory)?;
            file.write_all(content)?;
            file.sync_all()?;
            temporary.rename(&entry)?;
            entry.directory.sync_all()
        };
        write().map_err(self.error("write", name))
    }

    /// Writes a file without fsync, so that a busy disk does not block. A crash can lose or corrupt
    /// it.
    pub fn write_without_fsync(&self, name: &str, text: &str) -> Result<(), Error> {
        self.create_directory(DIRECTORY)?;
        let mut file = self.create_private(name)?;
        self.inherit_permissions(&file);
        file.write_all(text.as_bytes())
            .map_err(self.error("write", name))
    }

    /// Creates or truncates a file below the data directory. Only its owner can read a new one.
    pub fn create_private(&self, name: &str) -> Result<File, Error> {
        self.resolve(name)
            .and_then(|entry| entry.create())
            .map_err(self.error("write", name))
    }

    /// Reads a file below the data directory. Returns `None` if the file does not exist.
    pub fn read(&self, name: &str) -> Result<Option<String>, Error> {
        if_exists(fs::read_to_string(self.path.join(name))).map_err(self.error("read", name))
    }

    /// Like [`Self::read`], for a file that may not be UTF-8.
    fn read_bytes(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        if_exists(fs::read(self.path.join(name))).map_err(self.error("read", name))
    }

    /// Creates a directory below the data directory, including its parents.
    pub fn create_directory(&self, name: &str) -> Result<(), Error> {
        self.create_parent(name)?;
        let path = self.path.join(name);
        if may_be_symlink(name) && path.is_symlink() {
            return Ok(());
        }
        let create = || {
            let entry = self.resolve(name)?;
            if !path.is_dir() {
                entry.create_directory()?;
            }
            entry.open_directory()
        };
        // Set the permissions of an existing directory too, because the image's entrypoint may have
        // changed the owner of the data directory.
        self.inherit_permissions(&create().map_err(self.error("create", name))?);
        Ok(())
    }

    fn create_parent(&self, name: &str) -> Result<(), Error> {
        name.rsplit_once('/')
            .map_or(Ok(()), |(parent, _)| self.create_directory(parent))
    }

    /// Resolves a path below the data directory for a write or a delete.
    fn resolve<'a>(&self, name: &'a str) -> io::Result<PathAt<'a>> {
        PathAt::resolve(&self.path, name)
    }

    /// Makes a file world-readable, and gives it the owner and the write permissions of the data
    /// directory. The agent, or convene after the next rollout, may run as a different user. Errors
    /// are ignored, since the file may belong to someone else.
    fn inherit_permissions(&self, file: &File) {
        let Ok(data_dir) = fs::metadata(&self.path) else {
            return;
        };
        // Everyone may read, and may enter a directory. The write bits, and for a directory the
        // setgid bit, come from the data directory.
        let mode = if file.metadata().is_ok_and(|metadata| metadata.is_dir()) {
            0o555 | data_dir.mode() & 0o2222
        } else {
            0o444 | data_dir.mode() & 0o222
        };
        let _ = file.set_permissions(Permissions::from_mode(mode));
        let _ = fchown(file, Some(data_dir.uid()), Some(data_dir.gid()));
    }

    /// Returns a closure for `map_err` that adds the action and the path to an I/O error.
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

/// The current Unix time in seconds.
pub fn unix_time() -> u64 {
    unix_time_ms() / 1000
}

/// The current Unix time in milliseconds.
pub fn unix_time_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_millis() as u64
}

/// Creates the data directory and any missing parents. Each inherits the owner of its parent. If
/// the agent runs `as_another_user`, each also inherits the parent's mode, so that a directory
/// below a world-writable one such as /tmp is writable for that user too.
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

/// Creates one directory and, if permitted, gives it the owner of its parent.
fn create_in(parent: &Path, path: &Path, as_another_user: bool) -> std::io::Result<()> {
    fs::create_dir(path)?;
    let parent_metadata = fs::metadata(parent)?;
    let _ = lchown(
        path,
        Some(parent_metadata.uid()),
        Some(parent_metadata.gid()),
    );
    if as_another_user {
        fs::set_permissions(path, parent_metadata.permissions())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
