//! Whether this server's Raft log keeps pace with the leader's.

use super::disk::SnapshotChange;
use crate::tracking::{Streak, update_known};
use crate::view::{ClusterView, LeaderStatus, ReplicationStatus, ServerAddrs};
use convene_consul::LogPosition;
use std::time::Duration;

/// How long a ready server may fail its readiness check, or have a stalled log, before it is
/// removed from its Services. This must outlast an election. Otherwise an election during a rollout
/// would make all Pods unready, and Kubernetes 1.37 would replace all outdated ones at the same
/// time.
pub const UNREADY_AFTER: Duration = Duration::from_secs(30);
/// How long a server must appear isolated before it is removed from its Services. One observation
/// is not enough, because a new leader does not reach all followers at the same instant.
const ISOLATED_AFTER: Duration = Duration::from_secs(1);

/// Whether a server is not ready because its log has made no progress for `stalled_for`. This
/// requires a caught-up majority, because `consul snapshot restore` stalls the logs of all
/// followers, and they must stay ready.
pub fn stall_fails_readiness(stalled_for: Duration, view: &ClusterView) -> bool {
    is_prolonged_stall(stalled_for, view) && view.is_majority_caught_up()
}

fn is_prolonged_stall(stalled_for: Duration, view: &ClusterView) -> bool {
    stalled_for >= UNREADY_AFTER && view.replication_status() == ReplicationStatus::Behind
}

#[derive(Default)]
pub struct Replication {
    view: ClusterView,
    /// The last known Raft peers and log position. Kept separately, because the latest `view` lacks
    /// them if a query failed.
    peers: ServerAddrs,
    last_log: Option<LogPosition>,
    /// See [`Self::set_stall_before_restart`].
    stall_before_restart: Option<LogPosition>,
    is_unready_from_stall: bool,

    /// This server reports no leader, although a majority has one.
    isolated: Streak,
    /// Neither the log nor any snapshot has changed.
    unchanged: Streak,
    /// The log is unchanged, and lacks entries that the leader has.
    stalled: Streak,
    /// The log is unchanged although a full volume has space again, and this server is either
    /// behind the leader or has none. See [`Self::sealed_for`].
    sealed: Streak,
}

impl Replication {
    /// The most recent view of the cluster.
    pub fn view(&self) -> &ClusterView {
        &self.view
    }

    #[cfg(test)]
    pub fn view_mut(&mut self) -> &mut ClusterView {
        &mut self.view
    }

    /// The last known Raft peers, including this server.
    pub fn peers(&self) -> &ServerAddrs {
        &self.peers
    }

    /// The last known term and index of this server's last log entry.
    pub fn last_log(&self) -> Option<LogPosition> {
        self.last_log
    }

    pub fn is_isolated(&self) -> bool {
        self.isolated.is_active()
    }

    /// How long neither the log nor a snapshot has changed. This is normal in an idle cluster.
    pub fn unchanged_for(&self) -> Duration {
        self.unchanged.duration()
    }

    pub fn is_stalled(&self) -> bool {
        self.stalled.is_active()
    }

    /// How long the log has been behind the leader's without making progress.
    pub fn stalled_for(&self) -> Duration {
        self.stalled.duration()
    }

    /// Whether the log has been stalled for [`UNREADY_AFTER`], and the latest view confirms that.
    pub fn has_prolonged_stall(&self) -> bool {
        is_prolonged_stall(self.stalled_for(), &self.view)
    }

    /// How long the log has made no progress since space was freed on a full volume. This suggests
    /// a sealed WAL segment, which rejects all writes until the agent restarts.
    pub fn sealed_for(&self) -> Duration {
        self.sealed.duration()
    }

    /// Whether this server fails readiness with `NotStoring`, because its log has stalled while a
    /// majority is caught up. This lasts until the log makes progress again.
    pub fn is_unready_from_stall(&self) -> bool {
        self.is_unready_from_stall
    }

    /// Identifies where the log is stalled: the leader's term, paired with this server's last log
    /// index. The term of the local log can be outdated, because a sealed log has no entries from a
    /// leader that was elected after the log was sealed.
    pub fn stall_point(&self) -> Option<LogPosition> {
        let ((term, _), (_, index)) = self.view.leader_last_log().zip(self.last_log)?;
        Some((term, index))
    }

    pub fn stall_before_restart(&self) -> Option<LogPosition> {
        self.stall_before_restart
    }

    /// Sets the [stall point](Self::stall_point) at which convene restarted the previous agent,
    /// whose volume had been full.
    pub fn set_stall_before_restart(&mut self, stall_point: Option<LogPosition>) {
        self.stall_before_restart = stall_point;
    }

    /// Whether an unready server must be removed from its Services immediately, instead of after
    /// [`UNREADY_AFTER`].
    pub(super) fn must_leave_services(&self) -> bool {
        self.is_unready_from_stall || self.isolated.duration() >= ISOLATED_AFTER
    }

    pub(super) fn record_view(&mut self, now: Duration, view: ClusterView, is_space_freed: bool) {
        let status = view.replication_status();
        let has_grown = update_known(&mut self.last_log, view.last_log);
        if has_grown {
            self.unchanged.reset();
        }
        if view.last_log.is_some() {
            self.unchanged.observe(now, true);
        }
        if has_grown
            || matches!(
                status,
                ReplicationStatus::Leader | ReplicationStatus::CaughtUp
            )
        {
            self.stalled.reset();
            self.sealed.reset();
            self.is_unready_from_stall = false;
        } else if status != ReplicationStatus::Unknown {
            self.sealed.observe(now, is_space_freed);
            if status == ReplicationStatus::Behind {
                self.stalled.observe(now, true);
            }
        }
        if let Some(peers) = &view.peers {
            self.peers.clone_from(peers);
        }
        let lacks_leader = matches!(
            view.leader_status,
            LeaderStatus::NoLeader | LeaderStatus::TimedOut
        );
        self.isolated
            .observe(now, lacks_leader && view.has_other_leader(&self.peers));
        self.view = view;
        self.is_unready_from_stall |= stall_fails_readiness(self.stalled_for(), &self.view);
    }

    pub(super) fn record_leader_contact(&mut self) {
        self.isolated.reset();
    }

    pub(super) fn record_volume_full(&mut self) {
        self.sealed.reset();
    }

    /// Any snapshot shows that the disk works. A received one is also progress, because the log
    /// does not change while it is being installed.
    pub(super) fn record_snapshot_change(&mut self, change: SnapshotChange) {
        self.unchanged.reset();
        if change == SnapshotChange::Received {
            self.stalled.reset();
            self.sealed.reset();
        }
    }
}
