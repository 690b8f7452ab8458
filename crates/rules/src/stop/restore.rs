//! Detects that this server is the leader and is in the middle of a snapshot restore.
//!
//! A restore writes a snapshot beyond the end of the log, which the followers then install. If the
//! leader stopped before they have it, they would continue with the previous data. The leader would
//! return with a snapshot from the future, and install theirs over and over.
//!
//! The shutdown does not wait in these cases:
//!
//! - The snapshot is an ordinary one, or a leftover. It covers only entries that a majority has.
//! - convene cannot read the logs of a majority.
//! - The restore has made no progress for 30 s, for example because the disk hangs.

use super::observation::Observation;
use crate::tracking::Unchanged;
use crate::view::DiskView;
use crate::volume::SnapshotFile;
use convene_consul::LogPosition;
use std::time::Duration;

/// How long a restore may show no progress before the shutdown continues.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The values that change while a restore makes progress.
#[derive(Debug, Clone, PartialEq)]
struct RestoreProgress {
    snapshot: SnapshotFile,
    majority_log: LogPosition,
    /// The only sign of progress during the fsync of a partial snapshot, which can take longer than
    /// writing it. `None` once the snapshot is complete, because other writes change it too.
    sectors_written: Option<u64>,
}

/// Tracks the progress of this leader's restore.
#[derive(Debug, Clone, Default)]
pub struct RestoreDetector {
    progress: Unchanged<RestoreProgress>,
    is_in_progress: bool,
}

impl RestoreDetector {
    pub fn update(&mut self, observed: &Observation, now: Duration) {
        self.is_in_progress = restore_progress(observed)
            .is_some_and(|progress| self.progress.track(progress, now) < TIMEOUT);
    }

    /// Whether the latest observation shows a restore that has recently made progress.
    pub fn is_in_progress(&self) -> bool {
        self.is_in_progress
    }
}

/// Whether a disk that is writing a snapshot has shown no progress for too long. Its fsync may
/// exceed `--disk-timeout`, and a slow device completes its large writes many seconds apart.
///
/// The monitor waits longer, in proportion to the snapshot's size, because it would kill an agent
/// whose Pod is not terminating.
pub fn has_snapshot_timed_out(disk: &DiskView) -> bool {
    disk.device_idle.unwrap_or(disk.current_fsync_wait) >= TIMEOUT
}

/// `None` unless this server is the leader, and has a snapshot beyond the majority's log.
fn restore_progress(observed: &Observation) -> Option<RestoreProgress> {
    let snapshot = *observed.snapshots.iter().max()?;
    let majority_log = observed.cluster.majority_log_upper_bound(&observed.down)?;
    let is_restoring = observed.cluster.is_leader() && snapshot.position() > majority_log;
    let sectors_written = if snapshot.is_partial {
        observed.sectors_written
    } else {
        None
    };
    is_restoring.then_some(RestoreProgress {
        snapshot,
        majority_log,
        sectors_written,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_times_out_after_30_s_without_a_completed_write() {
        for (case, fsync_wait, device_idle, expected) in [
            ("slow device", 60, Some(9), false),
            ("hung device", 60, Some(30), true),
            ("no write counter", 29, None, false),
            ("no write counter, and no end", 30, None, true),
        ] {
            let disk = DiskView {
                current_fsync_wait: Duration::from_secs(fsync_wait),
                device_idle: device_idle.map(Duration::from_secs),
                ..DiskView::default()
            };
            assert_eq!(has_snapshot_timed_out(&disk), expected, "{case}");
        }
    }
}
