//! A disk that can hang and fill: a file system of its own, in a file. This needs root.

use nix::sys::statvfs::statvfs;
use std::fs::{self, File, Permissions};
use std::io::{self, Error};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// After so many seconds, a disk thaws in any case.
const THAW_AFTER_S: &str = "400";
/// Linux's major number of loop devices.
const LOOP: u64 = 7;
const FILLER: &str = "filler";

/// A mounted disk. When it is dropped, it is unmounted, and its data is gone.
pub struct Disk {
    path: PathBuf,
}

/// A disk hangs until this is dropped. Another process thaws it, also if this one is killed.
pub struct Frozen(Child);

impl Disk {
    /// Mounts an empty disk of this many bytes at the directory `path`. Everybody may write there.
    pub fn mount(path: &Path, size: u64) -> io::Result<Self> {
        // The mount keeps the file after its name is deleted.
        let image = tempfile::NamedTempFile::new()?;
        image.as_file().set_len(size)?;
        run(Command::new("mkfs.ext4")
            .args(["-q", "-m0", "-Elazy_journal_init"])
            .arg(image.path()))?;
        run(Command::new("mount")
            .args(["-o", "loop,noinit_itable"])
            .args([image.path(), path]))?;
        let path = path.to_owned();
        fs::set_permissions(&path, Permissions::from_mode(0o777))?;
        Ok(Self { path })
    }

    /// Makes all writes wait.
    pub fn freeze(&self) -> io::Result<Frozen> {
        self.check_device()?;
        // The open directory still leads to this disk after somebody has unmounted it.
        let script = r#"exec 3<"$1" && timeout "$2" cat; fsfreeze --unfreeze /proc/self/fd/3"#;
        let thaw = Command::new("sh")
            .args(["-c", script, "sh"])
            .arg(&self.path)
            .arg(THAW_AFTER_S)
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()?;
        let frozen = Frozen(thaw);
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.path))?;
        Ok(frozen)
    }

    /// Leaves only this many bytes free.
    pub fn fill(&self, free: u64) -> io::Result<()> {
        self.check_device()?;
        let found = statvfs(&self.path)?;
        let size = (found.blocks_available() * found.fragment_size()).saturating_sub(free);
        File::create(self.path.join(FILLER))?;
        run(Command::new("fallocate")
            .arg(format!("--length={size}"))
            .arg(self.path.join(FILLER)))
    }

    /// Undoes [`Disk::fill`].
    pub fn make_space(&self) -> io::Result<()> {
        fs::remove_file(self.path.join(FILLER))
    }

    /// Fails unless the disk is still mounted. Otherwise the machine's own disk would be hit.
    fn check_device(&self) -> io::Result<()> {
        let device = fs::metadata(&self.path)?.dev();
        if nix::sys::stat::major(device) == LOOP
            && device != fs::metadata(self.path.join(".."))?.dev()
        {
            return Ok(());
        }
        Err(Error::other(format!(
            "{} is no loop mount",
            self.path.display()
        )))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = run(Command::new("umount").arg("--lazy").arg(&self.path));
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // This first closes the input of `cat`.
        let _ = self.0.wait();
    }
}

fn run(command: &mut Command) -> io::Result<()> {
    crate::command::run(command)
        .map(drop)
        .map_err(|error| Error::other(format!("{command:?}: {}", error.trim())))
}
