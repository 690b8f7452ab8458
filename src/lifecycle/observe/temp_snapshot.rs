//! Detects the scratch file that Consul writes while it saves or restores a snapshot.
//!
//! For both operations, Consul first writes the whole snapshot to `$TMPDIR/snapshot<digits>` and
//! fsyncs it (`snapshot/snapshot.go`). If that directory shares a disk with the data directory, the
//! disk is saturated while `raft/snapshots` shows nothing.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// Consul leaks the file when a restore fails, so a file that has been unmodified for this long is
/// ignored.
const MAX_AGE: Duration = Duration::from_secs(900);

/// Returns the size of the largest scratch file in `directory` that was modified since
/// `agent_start`. `None` if there is no such file.
pub fn size(directory: &Path, agent_start: SystemTime) -> Option<u64> {
    fs::read_dir(directory)
        .ok()?
        .flatten()
        .filter(|entry| is_scratch_name(&entry.file_name()))
        .filter_map(|entry| entry.metadata().ok())
        .filter(|file| {
            file.modified().is_ok_and(|modified| {
                modified >= agent_start && modified.elapsed().unwrap_or_default() < MAX_AGE
            })
        })
        .map(|file| file.len())
        .max()
}

fn is_scratch_name(name: &OsStr) -> bool {
    name.to_str()
        .and_then(|name| name.strip_prefix("snapshot"))
        .is_some_and(|suffix| suffix.parse::<u64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;

    #[test]
    fn only_recent_scratch_files_of_the_running_agent_count() {
        let ago = |seconds| SystemTime::now() - Duration::from_secs(seconds);
        for (case, name, age, agent_age, expected) in [
            ("in progress", "snapshot2481077153", 30, 60, Some(7)),
            ("left by an earlier agent", "snapshot1", 90, 60, None),
            ("leaked by a failed restore", "snapshot1", 901, 3600, None),
            ("a user's backup", "snapshot.snap", 30, 60, None),
            ("no suffix", "snapshot", 30, 60, None),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let file = File::create(directory.path().join(name)).unwrap();
            file.set_len(7).unwrap();
            file.set_modified(ago(age)).unwrap();
            assert_eq!(size(directory.path(), ago(agent_age)), expected, "{case}");
        }
    }
}
