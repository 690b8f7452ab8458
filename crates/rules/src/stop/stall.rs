//! Detects that the cluster cannot commit although this server is still running. Delaying the
//! shutdown protects nothing then, and prolongs the outage if this server is the cause.
//!
//! A stall needs positive evidence. None of these is a stall:
//!
//! - An idle cluster, or a slow one whose majority still makes progress.
//! - Logs that convene cannot read. They neither start nor end a stall.
//! - A snapshot that is being written, restored or installed.
//! - Another server that is a blocked leader, as long as a majority has its whole log. A follower
//!   cannot tell whether the leader's disk hangs or it is restoring a snapshot, and restarting the
//!   follower would fix neither.

use super::observation::Observation;
use crate::tracking::Unchanged;
use crate::view::Commits;
use convene_consul::LogPosition;
use std::time::Duration;

/// How long commits must be stalled before the leader stops waiting.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Like [`LEADER_TIMEOUT`], for a follower. It is longer so that a faulty leader is replaced first.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Tracks how long commits have been stalled.
#[derive(Debug, Clone, Default)]
pub struct StallDetector {
    majority_log: Unchanged<LogPosition>,
    own_log: Unchanged<LogPosition>,
    is_stalled: bool,
}

impl StallDetector {
    pub fn update(&mut self, observed: &Observation, now: Duration) {
        let cluster = &observed.cluster;
        self.is_stalled = false;
        let Some(own_position) = cluster.last_log else {
            return;
        };
        let own_stalled_for = self.own_log.track(own_position, now);
        match cluster.commit_status(&observed.down) {
            Commits::StalledAt(position)
                if !is_snapshot_in_progress(observed, position.min(own_position)) =>
            {
                let majority_stalled_for = self.majority_log.track(position, now);
                self.is_stalled = if cluster.is_leader() {
                    majority_stalled_for >= LEADER_TIMEOUT
                } else {
                    majority_stalled_for.min(own_stalled_for) >= FOLLOWER_TIMEOUT
                };
            }
            Commits::StalledAt(_) | Commits::Working => self.majority_log = Unchanged::default(),
            Commits::Unknown => {}
        }
    }

    /// Whether the latest observation confirms a stall that has outlasted its timeout.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }
}

/// Whether a snapshot is incomplete, or lies beyond `position`. An ordinary snapshot covers only
/// committed entries, so one beyond the stalled log is still being restored or installed.
///
/// Consul's scratch file can outlive a failed backup, so it counts only while it can explain the
/// stall: when this server is a blocked leader, whose disk the file may saturate.
fn is_snapshot_in_progress(observed: &Observation, position: LogPosition) -> bool {
    let cluster = &observed.cluster;
    let is_blocked_by_scratch_file =
        observed.has_temp_snapshot && cluster.is_leader() && cluster.is_leader_blocked;
    let has_unfinished_snapshot = observed
        .snapshots
        .iter()
        .any(|snapshot| snapshot.is_partial || snapshot.position() > position);
    is_blocked_by_scratch_file || has_unfinished_snapshot
}
