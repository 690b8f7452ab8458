//! The state of a shutdown: its parameters, the history of its observations, and the steps it has
//! taken. This is the only input of the [rules](super). All times are measured from the
//! start of the shutdown.

mod lock;
mod rules;

pub use lock::LockWait;

use super::cause::ShutdownMode;
use super::observation::{LockResult, Observation, Siblings};
use super::plan::ShutdownParams;
use super::restore::RestoreDetector;
use super::stall::StallDetector;
use super::timing::{LEADERLESS_TIMEOUT, LEAVE_RESERVE, STOP_RESERVE};
use super::{CancelReason, KeepVoteReason, ShutdownStep, Verdict};
use crate::view::{ClusterView, LeaderStatus, ServerAddrs};
use std::time::Duration;

/// The state of one shutdown. The caller passes each observation to [`Self::advance`], runs the
/// step that it returns, and reports the result of a transfer or a lock request.
#[derive(Debug, Clone)]
pub struct ShutdownProgress {
    params: ShutdownParams,
    /// The time of the latest observation or lock request.
    now: Duration,
    /// The latest observation.
    observed: Observation,
    history: ClusterHistory,
    leadership: Leadership,
    lock: LockWait,
    leave: LeavePhase,
    stall: StallDetector,
    restore: RestoreDetector,
}

/// What earlier observations have shown about the cluster.
#[derive(Debug, Clone)]
struct ClusterHistory {
    /// When this server last had a leader. An inconclusive observation counts as having one.
    had_leader_at: Duration,
    /// When the agent last reported its Raft peers.
    peers_known_at: Duration,
    /// The last known [`Observation::scaled_down`], and when it was observed.
    scaled_down: Option<ServerAddrs>,
    scaled_down_known_at: Duration,
    /// When the cluster last had no voter to spare, or had a server that was not a voter yet.
    last_degraded_at: Option<Duration>,
    /// When the other voters were last short of a majority. `None` until a voter has lagged during
    /// such a shortfall. From then on, every shortfall updates this time.
    last_lag_at: Option<Duration>,
    /// Whether any observation found the first ordinal down. It may have come back since.
    first_ordinal_was_down: bool,
}

/// This server's attempts to hand over its leadership.
#[derive(Debug, Clone)]
struct Leadership {
    /// Whether another server has been the leader at any time during this shutdown.
    has_seen_other_leader: bool,
    /// Whether this server has tried a transfer since it last became the leader.
    has_tried_transfer: bool,
    /// When this server last tried a transfer, or else when the observations started. Short waits
    /// count from here, because a transfer briefly looks like a lost majority.
    undisturbed_since: Duration,
}

/// How far a shutdown in the mode `Leave` has come. Other modes remain in `Planned`.
#[derive(Debug, Clone, Copy)]
enum LeavePhase {
    Planned,
    /// This server has let other servers leave first since this time.
    WaitingForOthers(Duration),
    /// The shutdown continues as a restart.
    Cancelled(CancelReason),
}

impl ClusterHistory {
    fn new(now: Duration) -> Self {
        Self {
            had_leader_at: now,
            peers_known_at: now,
            scaled_down: None,
            scaled_down_known_at: now,
            last_degraded_at: None,
            last_lag_at: None,
            first_ordinal_was_down: false,
        }
    }

    fn update(&mut self, observed: &Observation, now: Duration) {
        let cluster = &observed.cluster;
        if !matches!(
            cluster.leader_status,
            LeaderStatus::NoLeader | LeaderStatus::Refused
        ) {
            self.had_leader_at = now;
        }
        if cluster.peers.is_some() {
            self.peers_known_at = now;
        }
        if observed.scaled_down.is_some() {
            self.scaled_down.clone_from(&observed.scaled_down);
            self.scaled_down_known_at = now;
        }
        if cluster.has_non_voters() || !cluster.allows_restart() {
            self.last_degraded_at = Some(now);
        }
        let has_ever_lagged = self.last_lag_at.is_some() || !cluster.lagging_voters().is_empty();
        if has_ever_lagged && !cluster.allows_restart() {
            self.last_lag_at = Some(now);
        }
        self.first_ordinal_was_down |= observed.siblings == Siblings::FirstDown;
    }
}

impl Leadership {
    fn new(now: Duration) -> Self {
        Self {
            has_seen_other_leader: false,
            has_tried_transfer: false,
            undisturbed_since: now,
        }
    }

    fn update(&mut self, cluster: &ClusterView) {
        if !cluster.is_leader() {
            self.has_seen_other_leader |= cluster.leader_status.leader().is_some();
            self.has_tried_transfer = false;
        }
    }
}

impl ShutdownProgress {
    /// `stall` has the observations that were made while the cause was still unknown.
    pub fn new(params: ShutdownParams, stall: StallDetector, now: Duration) -> Self {
        Self {
            params,
            now,
            observed: Observation::default(),
            history: ClusterHistory::new(now),
            leadership: Leadership::new(now),
            lock: LockWait::default(),
            leave: LeavePhase::Planned,
            stall,
            restore: RestoreDetector::default(),
        }
    }

    /// Records an observation, and returns the next step.
    pub fn advance(&mut self, observed: Observation, now: Duration) -> ShutdownStep {
        self.now = now;
        self.history.update(&observed, now);
        self.leadership.update(&observed.cluster);
        self.stall.update(&observed, now);
        self.restore.update(&observed, now);
        self.observed = observed;

        let step = rules::next_step(self);
        if matches!(step, ShutdownStep::Wait(_)) {
            self.lock.mark_stale();
        }
        self.leave = match (step, self.leave) {
            (ShutdownStep::CancelLeave(why), _) => LeavePhase::Cancelled(why),
            (ShutdownStep::WaitForOthersToLeave, LeavePhase::Planned) => {
                LeavePhase::WaitingForOthers(now)
            }
            (_, phase) => phase,
        };
        step
    }

    /// Records an attempt to transfer leadership. A successful one counts as having followed
    /// another leader, because leadership may come back before the next observation.
    pub fn record_transfer(&mut self, succeeded: bool, now: Duration) {
        self.leadership.has_tried_transfer = true;
        self.leadership.has_seen_other_leader |= succeeded;
        self.leadership.undisturbed_since = now;
    }

    /// Records the result of a lock request, and finishes the wait unless a retry is worthwhile. It
    /// is not once quorum is lost, because the holder may then be waiting for this server.
    pub fn record_lock(&mut self, result: LockResult, now: Duration) {
        self.now = now;
        self.lock.record(result, now, self.params.grace_period);
        if now >= self.lock_deadline() || self.is_quorum_gone() {
            self.lock.finish(now);
        }
    }

    /// The verdict if the [deadline](super::timing::deadline) passes before the rules reach one.
    pub fn verdict_at_deadline(&self) -> Verdict {
        let is_leaving = self.params.mode == ShutdownMode::Leave && self.cancel_reason().is_none();
        Verdict::KeepVote(if !is_leaving {
            KeepVoteReason::QuorumUnconfirmed
        } else if self.observed.cluster.keeps_quorum_after_leave() {
            KeepVoteReason::OutOfTime
        } else {
            KeepVoteReason::LeaveIsUnsafe
        })
    }

    pub fn params(&self) -> &ShutdownParams {
        &self.params
    }

    /// The latest observation.
    pub fn observed(&self) -> &Observation {
        &self.observed
    }

    pub fn lock(&self) -> &LockWait {
        &self.lock
    }

    /// When this server started to wait for other servers to leave first.
    pub fn waiting_for_leaves_since(&self) -> Option<Duration> {
        match self.leave {
            LeavePhase::WaitingForOthers(since) => Some(since),
            LeavePhase::Planned | LeavePhase::Cancelled(_) => None,
        }
    }

    /// Why the leave was cancelled in favor of a restart.
    pub fn cancel_reason(&self) -> Option<CancelReason> {
        match self.leave {
            LeavePhase::Cancelled(why) => Some(why),
            LeavePhase::Planned | LeavePhase::WaitingForOthers(_) => None,
        }
    }

    /// The time at which the wait for the restart lock times out.
    pub fn lock_deadline(&self) -> Duration {
        let reserve = match self.params.mode {
            ShutdownMode::Leave => LEAVE_RESERVE + STOP_RESERVE,
            ShutdownMode::Restart | ShutdownMode::Stop => STOP_RESERVE,
        };
        self.params.grace_period.saturating_sub(reserve)
    }

    /// The lock's holder, once this server has waited half of the grace period for that holder to
    /// release the lock.
    pub fn overdue_holder(&self) -> Option<&str> {
        if self.since(self.lock.result_changed_at()) < self.params.grace_period / 2 {
            return None;
        }
        self.lock.holder()
    }

    /// Whether this server stops waiting because the cluster [cannot commit](super::stall) anyway.
    /// A server that will not return keeps waiting: without its leave, it would count toward the
    /// quorum size forever.
    pub fn is_waiting_futile(&self) -> bool {
        self.stall.is_stalled() && !self.params.is_permanent
    }

    /// Whether the servers are being uninstalled, have been without a leader for too long, or
    /// cannot commit.
    fn is_quorum_gone(&self) -> bool {
        self.observed.is_uninstalled
            || self.since(self.history.had_leader_at) >= LEADERLESS_TIMEOUT
            || self.is_waiting_futile()
    }

    /// The time that has passed since `time`.
    fn since(&self, time: Duration) -> Duration {
        self.now.saturating_sub(time)
    }

    /// Whether no more than `reserve` is left of the grace period.
    fn remains_at_most(&self, reserve: Duration) -> bool {
        self.now + reserve >= self.params.grace_period
    }
}
