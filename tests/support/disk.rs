//! A loop-mounted file system that tests can freeze or fill up. Requires root.

use crate::wait::{DEADLINE, within};
use nix::sys::statvfs::statvfs;
use std::fs::{self, File, Permissions};
use std::io::{self, Error};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The number of seconds after which a frozen disk is thawed even if the test is stuck.
const THAW_AFTER_S: &str = "400";
/// The major device number of Linux loop devices.
const LOOP_MAJOR: u64 = 7;
/// The file that [`LoopDisk::fill`] creates to use up space.
const FILLER_FILE: &str = "filler";

/// A mounted disk. Dropping it unmounts the disk and discards its data.
pub struct LoopDisk {
    path: PathBuf,
}

/// Keeps a disk frozen until dropped. A separate process thaws it, even if the test is killed.
pub struct Frozen(Child);

impl LoopDisk {
    /// Mounts an empty, world-writable disk of `size` bytes at `path`.
    pub fn mount(path: &Path, size: u64) -> io::Result<Self> {
        // The loop device keeps the image alive after it is unlinked.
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

    /// Blocks all writes to the disk.
    pub fn freeze(&self) -> io::Result<Frozen> {
        self.require_loop_mount()?;
        // The script thaws the disk when its stdin closes or the timeout expires. File descriptor 3
        // keeps the file system reachable even after it has been unmounted.
        let script = r#"exec 3<"$1" && timeout "$2" cat; fsfreeze --unfreeze /proc/self/fd/3"#;
        let thaw_process = Command::new("sh")
            .args(["-c", script, "sh"])
            .arg(&self.path)
            .arg(THAW_AFTER_S)
            .stdin(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        let frozen = Frozen(thaw_process);
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.path))?;
        Ok(frozen)
    }

    /// Fills the disk until only `free` bytes remain.
    pub fn fill(&self, free: u64) -> io::Result<()> {
        self.require_loop_mount()?;
        let stats = statvfs(&self.path)?;
        let size = (stats.blocks_available() * stats.fragment_size()).saturating_sub(free);
        File::create(self.path.join(FILLER_FILE))?;
        run(Command::new("fallocate")
            .arg(format!("--length={size}"))
            .arg(self.path.join(FILLER_FILE)))
    }

    /// Undoes [`LoopDisk::fill`].
    pub fn make_space(&self) -> io::Result<()> {
        fs::remove_file(self.path.join(FILLER_FILE))
    }

    /// Fails unless the disk is still mounted, so that a test never freezes or fills the host's
    /// disk.
    fn require_loop_mount(&self) -> io::Result<()> {
        let device = fs::metadata(&self.path)?.dev();
        if nix::sys::stat::major(device) == LOOP_MAJOR
            && device != fs::metadata(self.path.join(".."))?.dev()
        {
            return Ok(());
        }
        Err(Error::other(format!(
            "{} is not a loop mount",
            self.path.display()
        )))
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = run(Command::new("umount").arg("--lazy").arg(&self.path));
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // Closing stdin makes `cat` exit and the script thaw the disk.
        drop(self.0.stdin.take());
        within(DEADLINE, Duration::from_millis(20), || {
            self.0.try_wait().transpose()
        });
    }
}

fn run(command: &mut Command) -> io::Result<()> {
    crate::command::run(command)
        .map(drop)
        .map_err(|error| Error::other(format!("{command:?}: {}", error.trim())))
}
