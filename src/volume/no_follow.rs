//! Opens files below the data directory without following symlinks.
//!
//! convene may run as root on a volume that the agent's user can write to. A symlink there must not
//! redirect a write, a delete, `chmod` or `chown` to a file elsewhere. So paths are resolved one
//! component at a time, relative to an open directory.

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, renameat};
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::fs::File;
use std::io;
use std::path::Path;

/// The directories that may be symlinks, because users move Raft's data to another disk that way.
const ALLOWED_SYMLINKS: [&str; 3] = ["raft", "raft/snapshots", "raft/wal"];

/// A file name together with its open parent directory, as `openat` and related calls take them.
/// The file need not exist.
pub struct PathAt<'a> {
    pub directory: File,
    name: &'a str,
}

impl<'a> PathAt<'a> {
    /// Opens the directory that contains `path`, which is relative to `root`. `root` itself may be
    /// a symlink.
    pub fn resolve(root: &Path, path: &'a str) -> io::Result<Self> {
        let Some((parent, name)) = path.rsplit_once('/') else {
            return Ok(Self {
                directory: File::open(root)?,
                name: path,
            });
        };
        let parent_entry = PathAt::resolve(root, parent)?;
        let directory = if may_be_symlink(parent) {
            parent_entry.open(OFlag::O_DIRECTORY, Mode::empty())?
        } else {
            parent_entry.open_directory()?
        };
        Ok(Self { directory, name })
    }

    /// Opens the directory with this name. Fails if it is a symlink.
    pub fn open_directory(&self) -> io::Result<File> {
        match self.open(OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW, Mode::empty()) {
            Err(Errno::ELOOP | Errno::ENOTDIR) => Err(io::Error::new(
                io::ErrorKind::NotADirectory,
                format!("{} must be a directory, not a symlink or a file", self.name),
            )),
            result => Ok(result?),
        }
    }

    /// Creates the directory. Does nothing if a file, directory or symlink with this name exists.
    pub fn create_directory(&self) -> io::Result<()> {
        match mkdirat(&self.directory, self.name, Mode::from_bits_truncate(0o777)) {
            Ok(()) | Err(Errno::EEXIST) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Opens an existing file for reading.
    pub fn open_read_only(&self) -> io::Result<File> {
        Ok(self.open(OFlag::O_RDONLY | OFlag::O_NOFOLLOW, Mode::empty())?)
    }

    /// Opens an existing file for writing.
    pub fn open_existing(&self) -> io::Result<File> {
        Ok(self.open(OFlag::O_WRONLY | OFlag::O_NOFOLLOW, Mode::empty())?)
    }

    /// Opens a file for writing without truncating it. A missing file is created, readable only by
    /// its owner. A symlink is replaced by such a file.
    pub fn open_or_create(&self) -> io::Result<File> {
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_NOFOLLOW;
        let mode = Mode::S_IRUSR | Mode::S_IWUSR;
        match self.open(flags, mode) {
            Err(Errno::ELOOP) => {
                self.remove_file()?;
                Ok(self.open(flags, mode)?)
            }
            result => Ok(result?),
        }
    }

    /// Like [`Self::open_or_create`], but truncates the file.
    pub fn create(&self) -> io::Result<File> {
        let file = self.open_or_create()?;
        file.set_len(0)?;
        Ok(file)
    }

    pub fn remove_file(&self) -> io::Result<()> {
        Ok(unlinkat(
            &self.directory,
            self.name,
            UnlinkatFlags::NoRemoveDir,
        )?)
    }

    pub fn rename(&self, to: &PathAt<'_>) -> io::Result<()> {
        Ok(renameat(
            &self.directory,
            self.name,
            &to.directory,
            to.name,
        )?)
    }

    fn open(&self, flags: OFlag, mode: Mode) -> nix::Result<File> {
        openat(&self.directory, self.name, flags | OFlag::O_CLOEXEC, mode).map(File::from)
    }
}

/// Whether the directory at `path`, relative to the data directory, is allowed to be a symlink.
pub fn may_be_symlink(path: &str) -> bool {
    ALLOWED_SYMLINKS.contains(&path)
}
