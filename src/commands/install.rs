//! `convene install DIR`: copies this binary into a volume that the agent's container mounts.

use convene_report::{Failure, Reason};
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::NamedTempFile;

pub(super) fn install(directory: &Path) -> Result<(), Failure> {
    let target = directory.join("convene");
    copy_current_exe(directory, &target).map_err(|error| {
        let message = format!("could not write {}: {error}", target.display());
        Failure::new(Reason::VolumeNotWritable, message)
    })
}

/// Copies the running binary to `target` in `directory` atomically.
fn copy_current_exe(directory: &Path, target: &Path) -> io::Result<()> {
    let mut file = NamedTempFile::new_in(directory)?;
    io::copy(&mut File::open("/proc/self/exe")?, file.as_file_mut())?;
    file.as_file()
        .set_permissions(Permissions::from_mode(0o755))?;
    file.persist(target)?;
    Ok(())
}
