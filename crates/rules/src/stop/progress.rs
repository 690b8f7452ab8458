//! The state of a shutdown: its parameters, the history of its observations, and the steps it has
//! taken. This is the only input of the [rules](super). All times are measured from the
//! start of the shutdown.

mod rules;

use super::cause::ShutdownMode;
use super::observation::{LockResult, Observation, PendingLeave, Siblings};
use super::restore::RestoreDetector;
use super::stall::StallDetector;
use super::timing::{
    KUBERNETES_TIMEOUT, LEADERLESS_TIMEOUT, LEAVE_RESERVE, STOP_RESERVE, last_throttle_extension,
};
use super::{ShutdownStep, Verdict};
use crate::view::{LeaderStatus, ServerAddrs};
use std::time::Duration;

/// The parameters that are fixed when a shutdown starts.
#[derive(Debug, Clone, Default)]
pub struct ShutdownParams {
    pub mode: ShutdownMode,
    pub grace_period: Duration,
    /// Whether the server runs in a Pod, and so may receive requests through Services.
    pub is_in_pod: bool,
    /// Whether the server will return, and `--leave=auto` lets [the rules](super) cancel its leave.
    pub is_expected_back: bool,
    /// Whether the server may never return. If it gave up its leave, it would remain a dead voter.
    pub is_permanent: bool,
    /// Whether the per-Pod Service has a new address.
    pub address_changed: bool,
    /// The healthy voters outside this StatefulSet if the whole StatefulSet is shutting down.
    /// Otherwise empty.
    pub external_voters: ServerAddrs,
}

/// The shutdown's progress in acquiring the restart lock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum LockPhase {
    #[default]
    NotRequested,
    /// The request is being retried after this result.
    Waiting(LockResult),
    /// The shutdown moved on at time `at`, with or without the lock.
    Finished { result: LockResult, at: Duration },
}

/// Why a server that was going to leave restarts instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepVoteReason {
    /// This server has the first ordinal, and lacks permission to read its StatefulSet.
    FirstOrdinal,
    /// Another server did not release the restart lock in time.
    LockHeld,
}

/// The state of one shutdown. The caller passes each observation to [`Self::advance`], runs the step
/// that it returns, and reports the result of a transfer or a lock request.
#[derive(Debug, Clone, Default)]
pub struct ShutdownProgress {
    params: ShutdownParams,
    /// The time of the latest observation or lock request.
    now: Duration,
    /// The latest observation.
    observed: Observation,
    /// When the observations started, or when this server last tried to transfer leadership.
    waiting_since: Duration,
    /// When this server last had a leader. An inconclusive observation counts as having one.
    had_leader_at: Duration,
    /// When the agent last reported its Raft peers.
    peers_known_at: Duration,
    /// When it was last known whether another server is leaving.
    pending_leave_known_at: Duration,
    /// When the cluster last had no voter to spare, or had a server that was not a voter yet.
    last_degraded_at: Option<Duration>,
    /// When the other voters were last short of a majority. `None` until a voter has lagged during
    /// such a shortfall. From then on, every shortfall updates this time.
    last_lag_at: Option<Duration>,
    stall: StallDetector,
    restore: RestoreDetector,
    /// Whether any observation found the first ordinal down. It may have come back since.
    first_ordinal_was_down: bool,
    /// Whether another server has been the leader at any time during this shutdown.
    has_seen_other_leader: bool,
    /// Whether this server has tried to transfer leadership since it last became the leader.
    has_tried_transfer: bool,
    lock: LockPhase,
    /// When the result of the lock requests last changed, ignoring failures.
    lock_result_changed_at: Duration,
    /// When the current run of failed lock requests started.
    lock_failing_since: Option<Duration>,
    /// When this server started to wait for other servers to leave first.
    waiting_for_leaves_since: Option<Duration>,
    /// Set once the leave has been abandoned in favor of a restart.
    keep_vote_reason: Option<KeepVoteReason>,
}

impl LockPhase {
    /// The latest result. A failed request does not replace an earlier result.
    pub fn result(&self) -> Option<&LockResult> {
        match self {
            Self::NotRequested => None,
            Self::Waiting(result) | Self::Finished { result, .. } => Some(result),
        }
    }

    /// The other server that holds the lock.
    pub fn holder(&self) -> Option<&str> {
        match self.result()? {
            LockResult::HeldBy(holder) => Some(holder),
            _ => None,
        }
    }

    pub fn is_requested(&self) -> bool {
        *self != Self::NotRequested
    }

    pub fn is_taken(&self) -> bool {
        self.result() == Some(&LockResult::Taken)
    }

    pub fn finished_at(&self) -> Option<Duration> {
        match self {
            Self::Finished { at, .. } => Some(*at),
            Self::NotRequested | Self::Waiting(_) => None,
        }
    }
}

impl ShutdownProgress {
    /// `stall` has the observations that were made while the cause was still unknown.
    pub fn new(params: ShutdownParams, stall: StallDetector, now: Duration) -> Self {
        Self {
            params,
            stall,
            now,
            waiting_since: now,
            had_leader_at: now,
            peers_known_at: now,
            pending_leave_known_at: now,
            ..Self::default()
        }
    }

    /// Records an observation, and returns the next step.
    pub fn advance(&mut self, observed: Observation, now: Duration) -> ShutdownStep {
        self.record(observed, now);
        let step = rules::next_step(self);
        match step {
            ShutdownStep::KeepVote(why) => self.keep_vote_reason = Some(why),
            ShutdownStep::WaitForOthersToLeave => {
                self.waiting_for_leaves_since.get_or_insert(now);
            }
            _ => {}
        }
        step
    }

    /// The verdict if the [deadline](super::timing::deadline) passes before the rules reach one.
    pub fn verdict_at_deadline(&self) -> Verdict {
        if self.params.mode == ShutdownMode::Leave && self.keep_vote_reason.is_none() {
            return Verdict::GiveUp;
        }
        Verdict::RestartWithoutQuorum
    }

    pub fn params(&self) -> &ShutdownParams {
        &self.params
    }

    /// The latest observation.
    pub fn observed(&self) -> &Observation {
        &self.observed
    }

    pub fn lock(&self) -> &LockPhase {
        &self.lock
    }

    /// When this server started to wait for other servers to leave first.
    pub fn waiting_for_leaves_since(&self) -> Option<Duration> {
        self.waiting_for_leaves_since
    }

    /// Why the leave was abandoned in favor of a restart.
    pub fn keep_vote_reason(&self) -> Option<KeepVoteReason> {
        self.keep_vote_reason
    }

    fn record(&mut self, observed: Observation, now: Duration) {
        let cluster = &observed.cluster;
        self.now = now;
        self.first_ordinal_was_down |= observed.siblings == Siblings::FirstDown;
        self.has_seen_other_leader |=
            cluster.leader_status.leader().is_some() && !cluster.is_leader();
        self.has_tried_transfer &= cluster.is_leader();
        if !matches!(
            cluster.leader_status,
            LeaderStatus::NoLeader | LeaderStatus::Refused
        ) {
            self.had_leader_at = now;
        }
        if cluster.peers.is_some() {
            self.peers_known_at = now;
        }
        if observed.pending_leave != PendingLeave::Unknown {
            self.pending_leave_known_at = now;
        }
        if cluster.has_non_voters() || !cluster.allows_restart() {
            self.last_degraded_at = Some(now);
        }
        if !cluster.allows_restart()
            && (self.last_lag_at.is_some() || !cluster.lagging_voters().is_empty())
        {
            self.last_lag_at = Some(now);
        }
        self.stall.update(&observed, now);
        self.restore.update(&observed, now);
        self.observed = observed;
    }

    /// Records an attempt to transfer leadership. A successful one counts as having followed
    /// another leader, because leadership may come back before the next observation.
    pub fn record_transfer(&mut self, succeeded: bool, now: Duration) {
        self.has_tried_transfer = true;
        self.has_seen_other_leader |= succeeded;
        self.waiting_since = now;
    }

    /// Records the result of a lock request, and finishes the wait unless a retry is worthwhile.
    pub fn record_lock(&mut self, result: LockResult, now: Duration) {
        self.now = now;
        let failing_since = self.lock_failing_since.unwrap_or(now);
        self.lock_failing_since = match result {
            LockResult::Unknown => Some(failing_since),
            // Each 429 restarts the failure timeout, up to a limit.
            LockResult::Throttled => {
                let extended = now.min(last_throttle_extension(self.params.grace_period));
                Some(failing_since.max(extended))
            }
            _ => None,
        };
        // A failed request does not replace an earlier result.
        let result = if self.lock_failing_since.is_some() {
            self.lock.result().cloned().unwrap_or(LockResult::Unknown)
        } else {
            result
        };
        if self.lock.result() != Some(&result) {
            self.lock_result_changed_at = now;
        }
        let is_settled = matches!(result, LockResult::Taken | LockResult::Skipped);
        self.lock = if is_settled || !self.may_retry_lock() {
            LockPhase::Finished { result, at: now }
        } else {
            LockPhase::Waiting(result)
        };
    }

    /// Whether to retry the lock request. False once quorum is lost, because the lock's holder may
    /// then be waiting for this server to restart.
    fn may_retry_lock(&self) -> bool {
        self.now < self.lock_deadline()
            && !self.is_quorum_gone()
            && self
                .lock_failing_since
                .is_none_or(|time| self.since(time) < KUBERNETES_TIMEOUT)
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
        let is_overdue = self.since(self.lock_result_changed_at) >= self.params.grace_period / 2;
        self.lock.holder().filter(|_| is_overdue)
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
            || self.since(self.had_leader_at) >= LEADERLESS_TIMEOUT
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
