//! The state of this server's disk (fsync latency, free space, snapshots) and of its peers' disks.

use crate::tracking::{Streak, update_known};
use crate::view::{DiskView, PeerDiskStatus};
use crate::volume::SnapshotFile;
use convene_consul::LogPosition;
use std::time::Duration;

/// A disk is fast if its total fsync wait within [`DiskView::WINDOW`] stays below this.
pub const FAST_DISK_MAX_WAIT: Duration = Duration::from_secs(1);

/// Whether the volume is full, and whether Raft has recovered since it last was.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DiskSpace {
    /// The volume was never full, or the log has grown since.
    #[default]
    Ok,
    Full,
    /// The volume was full and has space again, but the log has not grown yet. Holds the first log
    /// position observed after the space was freed, as the baseline for detecting growth.
    Freed(Option<LogPosition>),
}

/// How the snapshots have changed since the last listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotChange {
    /// The server saved what it already has, which it can do even while its log is stalled.
    Saved,
    /// A snapshot with entries that the server lacks has grown.
    Received,
}

#[derive(Default)]
pub struct DiskHealth {
    view: DiskView,
    space: DiskSpace,
    /// The snapshots that the running agent has started. Earlier ones are excluded, because Raft
    /// never deletes a partial snapshot after a crash, and that snapshot would look active forever.
    /// `None` until the first successful listing.
    snapshots: Option<Vec<SnapshotFile>>,
    /// The size of the snapshot in Consul's temporary directory, if there is one.
    temp_snapshot: Option<u64>,
    /// Consul is not saving, installing or restoring a snapshot.
    snapshot_idle: Streak,
    peers: Vec<PeerDiskStatus>,
}

impl DiskHealth {
    pub fn view(&self) -> &DiskView {
        &self.view
    }

    #[cfg(test)]
    pub fn view_mut(&mut self) -> &mut DiskView {
        &mut self.view
    }

    pub fn is_fast(&self) -> bool {
        self.view.recent_fsync_wait < FAST_DISK_MAX_WAIT
    }

    /// Whether fsync was pending for most of the last [`DiskView::WINDOW`]. Always false with
    /// `--disk-timeout=0`.
    pub fn is_slow(&self) -> bool {
        self.view.timeout.is_some() && self.view.recent_fsync_wait > DiskView::WINDOW / 2
    }

    pub fn space(&self) -> DiskSpace {
        self.space
    }

    pub fn is_space_freed(&self) -> bool {
        matches!(self.space, DiskSpace::Freed(_))
    }

    /// Whether the running agent is known not to have started any snapshot.
    pub fn has_no_snapshots(&self) -> bool {
        self.snapshots.as_ref().is_some_and(Vec::is_empty)
    }

    pub fn is_snapshot_idle(&self) -> bool {
        self.snapshot_idle.is_active()
    }

    pub fn snapshot_idle_for(&self) -> Duration {
        self.snapshot_idle.duration()
    }

    /// The size of the snapshot that is being restored. Raft gives such a snapshot the current term
    /// and an index beyond `last_log`, the position of this server's last log entry.
    pub fn restore_size(&self, last_log: Option<LogPosition>) -> Option<u64> {
        let (term, index) = last_log?;
        self.snapshots
            .iter()
            .flatten()
            .rfind(|snapshot| snapshot.term == term && snapshot.index > index)
            .map(|snapshot| snapshot.bytes)
    }

    /// The size of the largest snapshot that Consul is saving, installing or restoring.
    pub fn active_snapshot_size(&self, last_log: Option<LogPosition>) -> Option<u64> {
        self.snapshots
            .iter()
            .flatten()
            .filter(|snapshot| snapshot.is_partial)
            .map(|snapshot| snapshot.bytes)
            .chain(self.restore_size(last_log))
            .chain(self.temp_snapshot)
            .max()
    }

    /// The peers that completed an fsync when they were last queried.
    pub fn peers(&self) -> &[PeerDiskStatus] {
        &self.peers
    }

    pub fn record_view(&mut self, view: DiskView) {
        self.view = view;
    }

    pub fn record_temp_snapshot(&mut self, size: Option<u64>) {
        self.temp_snapshot = size;
    }

    pub fn record_peers(&mut self, peers: Vec<PeerDiskStatus>) {
        self.peers = peers;
    }

    pub(super) fn record_space(&mut self, is_full: bool) {
        if is_full {
            self.space = DiskSpace::Full;
        } else if self.space == DiskSpace::Full {
            self.space = DiskSpace::Freed(None);
        }
    }

    pub(super) fn record_last_log(&mut self, last_log: Option<LogPosition>) {
        if let DiskSpace::Freed(baseline) = &mut self.space
            && update_known(baseline, last_log)
        {
            self.space = DiskSpace::Ok;
        }
    }

    /// Returns `None` if the snapshots have not changed since the last listing.
    pub(super) fn record_snapshots(
        &mut self,
        now: Duration,
        snapshots: Vec<SnapshotFile>,
        last_log: Option<LogPosition>,
    ) -> Option<SnapshotChange> {
        let is_receiving = self.snapshots.as_ref().is_some_and(|earlier| {
            let complete = earlier.iter().filter(|it| !it.is_partial);
            let stored = complete.map(SnapshotFile::position).max().max(last_log);
            let mut changed = snapshots.iter().filter(|it| !earlier.contains(it));
            changed.any(|it| Some(it.position()) > stored)
        });
        let has_changed = update_known(&mut self.snapshots, Some(snapshots));
        let is_idle = !has_changed && self.active_snapshot_size(last_log).is_none();
        self.snapshot_idle.observe(now, is_idle);
        has_changed.then_some(if is_receiving {
            SnapshotChange::Received
        } else {
            SnapshotChange::Saved
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_snapshot_beyond_the_stored_entries_is_progress() {
        let partial = |index, bytes| SnapshotFile {
            term: 1,
            index,
            bytes,
            is_partial: true,
        };
        let complete = |index| SnapshotFile {
            is_partial: false,
            ..partial(index, 9)
        };
        // The log ends at index 10.
        for (earlier, later, expected) in [
            (vec![], vec![partial(10, 1)], false),
            (vec![complete(10)], vec![complete(10), complete(10)], false),
            (vec![partial(20, 1)], vec![partial(20, 2)], true),
            (vec![partial(20, 2)], vec![partial(20, 2)], false),
            (vec![partial(20, 9)], vec![complete(20)], true),
            (
                vec![complete(20)],
                vec![complete(20), partial(20, 1)],
                false,
            ),
        ] {
            let mut disk = DiskHealth::default();
            disk.record_snapshots(Duration::ZERO, earlier, Some((1, 10)));
            let change = disk.record_snapshots(Duration::ZERO, later.clone(), Some((1, 10)));
            assert_eq!(
                change == Some(SnapshotChange::Received),
                expected,
                "{later:?}"
            );
        }
    }
}
