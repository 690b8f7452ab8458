//! `convene install DIR`: copies this binary into a volume that the agent's container mounts.

use convene_report::{Failure, Reason};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::ExitCode;

pub(super) fn install(directory: &Path) -> Result<ExitCode, Failure> {
    let target = directory.join("convene");
    copy_current_exe(&target).map_err(|error| {
        let message = format!("could not write {}: {error}", target.display());
        Failure::new(Reason::VolumeNotWritable, message)
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Copies the running binary to `target` atomically.
fn copy_current_exe(target: &Path) -> std::io::Result<()> {
    let temporary_path = target.with_extension("new");
    // Use `create_new` because it never follows a symlink. It fails if the file exists, so first
    // remove any leftover of an interrupted run.
    let _ = fs::remove_file(&temporary_path);
    let mut file = fs::File::create_new(&temporary_path)?;
    std::io::copy(&mut fs::File::open("/proc/self/exe")?, &mut file)?;
    file.set_permissions(fs::Permissions::from_mode(0o755))?;
    fs::rename(&temporary_path, target)
}
