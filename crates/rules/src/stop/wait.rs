//! Decides when the wait of a shutdown is worth reporting. No rule depends on this.

use super::progress::ShutdownProgress;
use super::timing::STOP_RESERVE;
use super::{ShutdownStep, WaitReason};
use crate::view::ServerAddrs;
use std::fmt;
use std::time::Duration;

/// How long a shutdown waits before it reports that.
pub const NOTICE_DELAY: Duration = Duration::from_secs(5);
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Quorum => "the other servers to have a quorum without this one",
            Self::RestartLock => "the restart lock",
            Self::Promotion => "a server that has joined to become a voter",
            Self::OtherLeave => "another server to leave the cluster",
            Self::RemainingServer => {
                "a remaining server to join, because this one has the only vote"
            }
            Self::Restore => "the restore of a snapshot to complete",
            Self::RaftPeers => "the agent to report its Raft peers",
            Self::ExternalVoters => "the voters outside this StatefulSet to report a leader",
            Self::ServiceDrain => "the Services to stop routing requests to this Pod",
            Self::FirstOrdinal => "a sign that the server with the first ordinal is stopping too",
        })
    }
}

/// The report of a long wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitNotice {
    pub reason: WaitReason,
    /// The other voters that are unreachable, have no leader or lag.
    pub missing: ServerAddrs,
    /// The time until the server stops at the latest.
    pub remaining: Duration,
    /// Whether the cluster has a leader, but would have no quorum without this server.
    pub is_needed_for_quorum: bool,
}

/// Schedules the notices of one shutdown.
#[derive(Debug, Default)]
pub struct WaitNotices {
    /// `None` before the first wait.
    next_at: Option<Duration>,
}

impl WaitNotices {
    /// Records the step that the rules have just chosen, and returns a notice if one is due.
    pub fn update(
        &mut self,
        progress: &ShutdownProgress,
        step: ShutdownStep,
        now: Duration,
    ) -> Option<WaitNotice> {
        let reason = match step {
            // These take a few seconds in every leave.
            ShutdownStep::Wait(WaitReason::ServiceDrain | WaitReason::FirstOrdinal) => return None,
            ShutdownStep::Wait(reason) => reason,
            ShutdownStep::WaitForOthersToLeave => WaitReason::OtherLeave,
            ShutdownStep::TakeLock if progress.lock().is_waiting() => WaitReason::RestartLock,
            _ => return None,
        };
        if now < *self.next_at.get_or_insert(now + NOTICE_DELAY) {
            return None;
        }
        self.next_at = Some(now + NOTICE_INTERVAL);
        let cluster = &progress.observed().cluster;
        Some(WaitNotice {
            reason,
            missing: cluster.missing_voters(),
            remaining: progress
                .params()
                .grace_period
                .saturating_sub(now + STOP_RESERVE),
            is_needed_for_quorum: cluster.leader_status.leader().is_some()
                && cluster.peers.is_some()
                && !cluster.allows_restart(),
        })
    }
}
