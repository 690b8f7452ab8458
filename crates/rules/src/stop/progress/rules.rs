//! The rules of a shutdown, as listed in [`crate::stop`].

use super::ShutdownProgress;
use crate::stop::cause::ShutdownMode;
use crate::stop::observation::{PendingLeave, Siblings};
use crate::stop::timing::{
    KUBERNETES_TIMEOUT, LEADERLESS_TIMEOUT, LEAVE_RESERVE, QUICK_TIMEOUT, REMOVAL_TIME,
    STOP_RESERVE,
};
use crate::stop::{CancelReason, KeepVoteReason, NextLeader, ShutdownStep, Verdict, WaitReason};
use crate::view::{LeaderStatus, ServerAddrs};
use std::time::Duration;

/// The shortest time in which a leave completes: [`REMOVAL_TIME`], plus recording the result.
const MIN_LEAVE_TIME: Duration = Duration::from_secs(7);
/// How long kube-proxy may keep routing requests to a deleted Pod.
const ENDPOINT_REMOVAL_DELAY: Duration = Duration::from_secs(2);
/// How far apart two shutdowns may start when Kubernetes deletes both Pods together.
const TERMINATION_SKEW: Duration = Duration::from_secs(3);
/// How long a majority must stay caught up after lagging. One good observation is not enough,
/// because a failing disk works intermittently.
const STABLE_AFTER_LAG: Duration = Duration::from_secs(3);
/// How long a server watches the external voters before it leaves the cluster to them.
const EXTERNAL_WATCH_TIME: Duration = Duration::from_secs(1);
/// How long to wait for most external voters to report a leader before keeping the vote.
const EXTERNAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The smallest cluster that keeps its quorum during a restart. In a smaller one, even the server
/// with the first ordinal leaves.
const MIN_VOTERS_FOR_RESTART: usize = 3;

impl ShutdownProgress {
    /// Whether the rest of the grace period is needed for stopping the agent.
    fn must_stop_now(&self) -> bool {
        self.remains_at_most(STOP_RESERVE)
    }

    /// Whether the rest of the grace period is needed for the leave itself.
    fn must_leave_now(&self) -> bool {
        self.remains_at_most(LEAVE_RESERVE + STOP_RESERVE)
    }

    /// Whether a concurrent shutdown of another server may not be visible yet, and there is still
    /// time for a leave.
    fn is_within_termination_skew(&self) -> bool {
        self.now < ENDPOINT_REMOVAL_DELAY + TERMINATION_SKEW
            && !self.remains_at_most(MIN_LEAVE_TIME)
    }

    /// Whether the observations have only just started, or leadership has only just moved.
    fn is_within_quick_timeout(&self) -> bool {
        self.since(self.leadership.undisturbed_since) < QUICK_TIMEOUT
    }

    /// Whether the other voters can regain a majority, and convene would notice. False if convene
    /// has long been unable to query the agent, as with a frozen process or a bad certificate: the
    /// restart may then be the fix.
    fn can_others_recover(&self) -> bool {
        !self.is_quorum_gone() && self.since(self.history.peers_known_at) < LEADERLESS_TIMEOUT
    }

    /// Whether waiting for the other servers can succeed, and there is still time for a leave
    /// afterwards.
    fn may_wait(&self) -> bool {
        !self.must_leave_now() && self.can_others_recover()
    }

    fn has_lagged_recently(&self) -> bool {
        self.history
            .last_lag_at
            .is_some_and(|time| self.since(time) < STABLE_AFTER_LAG)
    }

    /// Whether the cluster keeps its quorum if this server restarts now.
    fn is_restart_safe(&self) -> bool {
        self.observed.cluster.allows_restart() && !self.has_lagged_recently()
    }

    /// Whether this server is the leader, and has time for a transfer that it has not tried yet.
    fn should_transfer(&self) -> bool {
        self.observed.cluster.is_leader()
            && !self.leadership.has_tried_transfer
            && !self.must_stop_now()
    }

    /// Labels the wait for a cluster that is degraded, or was a moment ago.
    fn degraded_reason(&self) -> WaitReason {
        if self.observed.cluster.has_non_voters() {
            WaitReason::Promotion
        } else {
            WaitReason::Quorum
        }
    }

    /// Whether a scaled-down server may still need this server's vote to leave, and there is time to
    /// wait for that. One `kubectl apply` can both scale down and start a rollout.
    fn awaits_scale_down(&self) -> bool {
        let history = &self.history;
        history.scaled_down.as_ref().is_none_or(|it| !it.is_empty())
            && self.since(history.scaled_down_known_at) < KUBERNETES_TIMEOUT
            && self.now < self.scale_down_deadline()
    }

    /// A server that must not leave anyway needs no time for that, so it waits longer.
    fn scale_down_deadline(&self) -> Duration {
        if self.params.mode == ShutdownMode::Leave && self.is_only_remaining_voter() {
            return self.params.grace_period.saturating_sub(STOP_RESERVE);
        }
        self.lock_deadline().min(self.params.grace_period / 2)
    }

    /// Whether a scale-down removes all other voters, so that no vote would remain after a leave.
    fn is_only_remaining_voter(&self) -> bool {
        let cluster = &self.observed.cluster;
        let others = &cluster.voters() - &cluster.own_addresses;
        let scaled_down = self.history.scaled_down.as_ref();
        !others.is_empty() && scaled_down.is_some_and(|it| others.is_subset(it))
    }

    /// If a scaled-down server that is not running may be what `step` waits for, returns when that
    /// wait ends. Until then, this server may try to remove such servers. `None` for any other
    /// step, and without a leader, which a removal needs.
    pub fn cleanup_deadline(&self, step: ShutdownStep) -> Option<Duration> {
        self.observed.cluster.leader_status.leader()?;
        match (step, self.params.mode) {
            (ShutdownStep::Wait(WaitReason::OtherLeave), _)
                if (self.observed.scaled_down.as_ref()).is_some_and(|it| !it.is_empty()) =>
            {
                Some(self.scale_down_deadline())
            }
            (ShutdownStep::Wait(WaitReason::Quorum), ShutdownMode::Leave)
                if self.params.is_expected_back && !self.must_leave_now() =>
            {
                Some(self.lock_deadline())
            }
            _ => None,
        }
    }

    /// Whether to wait because a Service may still route requests to this Pod.
    fn is_draining(&self) -> bool {
        self.params.is_in_pod && self.now < ENDPOINT_REMOVAL_DELAY && !self.must_leave_now()
    }
}

/// Applies the first matching rule from the tables in [`crate::stop`].
pub(super) fn next_step(progress: &ShutdownProgress) -> ShutdownStep {
    let step = match progress.params.mode {
        _ if progress.cancel_reason().is_some() => wait_for_majority(progress),
        ShutdownMode::Leave => leave(progress),
        ShutdownMode::Restart | ShutdownMode::Stop => restart(progress),
    };
    let would_abort_restore = progress.restore.is_in_progress()
        && matches!(
            step,
            ShutdownStep::TransferLeadership(_) | ShutdownStep::Finish(_)
        );
    if would_abort_restore && progress.now < progress.lock_deadline() {
        return ShutdownStep::Wait(WaitReason::Restore);
    }
    step
}

fn keep_vote(why: KeepVoteReason) -> ShutdownStep {
    ShutdownStep::Finish(Verdict::KeepVote(why))
}

/// The rules under "Restart" in [`crate::stop`].
fn restart(progress: &ShutdownProgress) -> ShutdownStep {
    let cluster = &progress.observed.cluster;
    if progress.observed.is_uninstalled {
        return keep_vote(KeepVoteReason::AllTerminating);
    }
    if cluster.leader_status == LeaderStatus::Refused
        || cluster.peers.as_ref().is_some_and(ServerAddrs::is_empty)
    {
        return keep_vote(KeepVoteReason::NotInCluster);
    }
    if !progress.lock.is_requested() {
        return before_restart_lock(progress);
    }
    let must_confirm_lock = progress.is_restart_safe() && progress.lock.is_stale();
    if progress.lock.is_waiting() || must_confirm_lock {
        return ShutdownStep::TakeLock;
    }
    wait_for_majority(progress)
}

/// The steps of a restart before its first lock request.
fn before_restart_lock(progress: &ShutdownProgress) -> ShutdownStep {
    let ShutdownProgress {
        params, observed, ..
    } = progress;
    if progress.must_stop_now() || progress.is_waiting_futile() {
        return ShutdownStep::TakeLock;
    }
    // Transfer first, because the other servers cannot forward requests to a leader at its previous
    // address.
    if params.address_changed && progress.should_transfer() {
        return ShutdownStep::TransferLeadership(NextLeader::FurthestFromRestart);
    }
    if observed.siblings == Siblings::AddressesChanged && !observed.cluster.allows_restart() {
        // Wait briefly, because a leadership transfer can also look like a lost majority.
        if progress.is_within_quick_timeout() {
            return ShutdownStep::Wait(WaitReason::Quorum);
        }
        return keep_vote(KeepVoteReason::AddressesChanged);
    }
    if progress.awaits_scale_down() {
        return ShutdownStep::Wait(WaitReason::OtherLeave);
    }
    ShutdownStep::TakeLock
}

/// Waits until the cluster keeps its quorum without this server.
fn wait_for_majority(progress: &ShutdownProgress) -> ShutdownStep {
    let cluster = &progress.observed.cluster;
    if progress.is_restart_safe() {
        return keep_vote(KeepVoteReason::RestartIsSafe);
    }
    // Outside Kubernetes, all servers may be shutting down together. Only a new server that is
    // about to become a voter justifies a longer wait there.
    let expects_promotion = cluster.has_non_voters() && !cluster.voters_with_leader().is_empty();
    let others_may_return =
        progress.params.is_in_pod || expects_promotion || progress.is_within_quick_timeout();
    if others_may_return && progress.can_others_recover() && !progress.must_stop_now() {
        return ShutdownStep::Wait(WaitReason::Quorum);
    }
    keep_vote(KeepVoteReason::QuorumUnconfirmed)
}

/// The rules under "Leave" in [`crate::stop`].
fn leave(progress: &ShutdownProgress) -> ShutdownStep {
    let ShutdownProgress {
        params,
        observed,
        lock,
        ..
    } = progress;
    match &observed.cluster.peers {
        None if progress.may_wait() => return ShutdownStep::Wait(WaitReason::RaftPeers),
        Some(peers) if peers.len() < 2 => return step_as_last_server(progress, peers),
        _ => {}
    }
    if progress.is_waiting_futile() {
        return keep_vote(KeepVoteReason::LeaveIsUnsafe);
    }
    if let Some(step) = check_first_ordinal(progress) {
        return step;
    }
    if progress.should_transfer() {
        return ShutdownStep::TransferLeadership(NextLeader::LowerOrdinal);
    }
    if progress.is_draining() {
        return ShutdownStep::Wait(WaitReason::ServiceDrain);
    }
    if params.is_expected_back && !lock.is_requested() && !observed.is_uninstalled {
        if progress.awaits_scale_down() {
            return ShutdownStep::Wait(WaitReason::OtherLeave);
        }
        if progress.is_only_remaining_voter() {
            return keep_vote(KeepVoteReason::LastServer);
        }
    }
    let all_will_return = params.is_expected_back && observed.siblings == Siblings::AllTerminating;
    if all_will_return && !lock.is_requested() {
        return keep_vote(KeepVoteReason::AllTerminating);
    }
    let Some(lock_finished_at) = lock.finished_at() else {
        return ShutdownStep::TakeLock;
    };
    if params.is_expected_back && lock.holder().is_some() {
        return ShutdownStep::CancelLeave(CancelReason::LockHeld);
    }
    if let Some(step) = check_external_voters(progress, lock_finished_at) {
        return step;
    }
    let leaves_last = observed.cluster.is_leader()
        && !lock.is_taken()
        && may_wait_for_other_leaves(progress)
        && !is_leaving_alone(progress);
    // A leaving server stops responding before it is removed. Quorum then briefly appears to be
    // lost, which must not end a wait that the leader has started.
    if leaves_last && progress.waiting_for_leaves_since().is_some() {
        return ShutdownStep::WaitForOthersToLeave;
    }
    if let Some(step) = check_remaining_quorum(progress) {
        return step;
    }
    if leaves_last {
        return ShutdownStep::WaitForOthersToLeave;
    }
    ShutdownStep::Finish(Verdict::Leave)
}

/// The next step of a server that cannot leave, because no other Raft peer remains.
fn step_as_last_server(progress: &ShutdownProgress, peers: &ServerAddrs) -> ShutdownStep {
    let observed = &progress.observed;
    // A server that has left for its restart can only get its vote back from this one.
    let has_only_vote = !peers.is_disjoint(&observed.cluster.own_addresses);
    if progress.params.is_scaled_down
        && has_only_vote
        && observed.siblings != Siblings::AllTerminating
        && progress.may_wait()
    {
        return ShutdownStep::Wait(WaitReason::RemainingServer);
    }
    // Servers that have left but still run need this server to replicate their removal.
    if !observed.cluster.others.is_empty() && may_wait_for_other_leaves(progress) {
        return ShutdownStep::WaitForOthersToLeave;
    }
    keep_vote(KeepVoteReason::LastServer)
}

/// Distinguishes a shutdown of all servers from a scale-down without reading the StatefulSet.
/// `None` defers to the remaining rules.
fn check_first_ordinal(progress: &ShutdownProgress) -> Option<ShutdownStep> {
    let observed = &progress.observed;
    if !progress.params.is_expected_back || observed.cluster.voters().len() < MIN_VOTERS_FOR_RESTART
    {
        return None;
    }
    if observed.siblings == Siblings::ThisIsFirst {
        return Some(step_as_first_ordinal(progress));
    }
    if progress.history.first_ordinal_was_down {
        if progress.is_draining() {
            return Some(ShutdownStep::Wait(WaitReason::ServiceDrain));
        }
        return Some(keep_vote(KeepVoteReason::FirstOrdinalDown));
    }
    let must_watch_first_ordinal =
        observed.siblings == Siblings::FirstRunning && may_first_ordinal_be_terminating(progress);
    let reason = if progress.is_within_termination_skew() {
        WaitReason::FirstOrdinal
    } else {
        progress.degraded_reason()
    };
    (must_watch_first_ordinal && !progress.should_transfer()).then_some(ShutdownStep::Wait(reason))
}

/// Whether the first ordinal may be shutting down although it still responds. Its shutdown can
/// start later than this one, and then waits for its Services to drain and for a healthy cluster.
fn may_first_ordinal_be_terminating(progress: &ShutdownProgress) -> bool {
    let was_just_degraded = progress
        .history
        .last_degraded_at
        .is_some_and(|time| progress.since(time) < TERMINATION_SKEW);
    progress.is_within_termination_skew() || (was_just_degraded && progress.may_wait())
}

/// The next step of the server with the first ordinal if it lacks permission to read its
/// StatefulSet. That server always keeps its vote.
fn step_as_first_ordinal(progress: &ShutdownProgress) -> ShutdownStep {
    let observed = &progress.observed;
    // Leaving servers need this server's vote to commit their removal.
    if observed.pending_leave == PendingLeave::InProgress && !progress.must_leave_now() {
        return ShutdownStep::Wait(WaitReason::OtherLeave);
    }
    // If this server became the leader during its shutdown, the previous leader is shutting down
    // too. If the voters other than these two are not a majority, waiting to restart is futile, and
    // a new leader could acknowledge writes that this server lacks. So this server keeps leadership
    // and stops immediately.
    let keeps_leadership = observed.cluster.is_leader()
        && progress.leadership.has_seen_other_leader
        && !observed.cluster.can_spare_two();
    if progress.should_transfer() && !progress.leadership.has_seen_other_leader {
        ShutdownStep::TransferLeadership(NextLeader::FurthestFromRestart)
    } else if progress.is_draining() {
        ShutdownStep::Wait(WaitReason::ServiceDrain)
    } else if keeps_leadership {
        keep_vote(KeepVoteReason::LeaderTerminating)
    } else {
        ShutdownStep::CancelLeave(CancelReason::FirstOrdinal)
    }
}

/// Watches the external voters briefly before leaving the cluster to them. If all StatefulSets of a
/// cluster shut down together, every server must keep its vote.
///
/// Two StatefulSets may watch each other. To break the tie, the one with the lowest voter address
/// watches for a shorter time and leaves first. The other one observes that leave, and keeps its
/// votes.
fn check_external_voters(
    progress: &ShutdownProgress,
    watch_started: Duration,
) -> Option<ShutdownStep> {
    let cluster = &progress.observed.cluster;
    let external_voters = &progress.params.external_voters;
    if external_voters.is_empty() {
        return None;
    }
    let has_lowest_address = cluster.voters().first() < external_voters.first();
    let watch_time = EXTERNAL_WATCH_TIME * if has_lowest_address { 1 } else { 2 };
    let externals_have_quorum = cluster.external_voters_have_quorum(external_voters);
    if externals_have_quorum && progress.since(watch_started) >= watch_time {
        return None;
    }
    let was_external_voter_removed = !external_voters.is_subset(&cluster.voters());
    let is_out_of_time = if externals_have_quorum {
        progress.remains_at_most(MIN_LEAVE_TIME)
    } else {
        progress.must_leave_now()
    };
    if was_external_voter_removed
        || is_out_of_time
        || progress.since(watch_started) >= EXTERNAL_TIMEOUT
    {
        return Some(keep_vote(KeepVoteReason::ExternalVotersTerminating));
    }
    Some(ShutdownStep::Wait(WaitReason::ExternalVoters))
}

/// Waits until the remaining voters would keep a quorum, and until servers that have just joined
/// are voters too. `None` if this server can leave.
fn check_remaining_quorum(progress: &ShutdownProgress) -> Option<ShutdownStep> {
    let cluster = &progress.observed.cluster;
    if cluster.keeps_quorum_after_leave() {
        let is_unsettled = cluster.has_non_voters() || progress.has_lagged_recently();
        return (is_unsettled && progress.may_wait())
            .then_some(ShutdownStep::Wait(progress.degraded_reason()));
    }
    // If the quorum depends on a server that is not a voter yet, no leave is possible before its
    // promotion. So that wait may also use the time reserved for the leave.
    let has_time_for_promotion = cluster.has_non_voters() && !progress.must_stop_now();
    let has_time = !progress.must_leave_now()
        || progress.is_within_termination_skew()
        || has_time_for_promotion;
    if has_time && progress.can_others_recover() {
        return Some(ShutdownStep::Wait(WaitReason::Quorum));
    }
    Some(keep_vote(KeepVoteReason::LeaveIsUnsafe))
}

/// Whether a concurrently terminating server may still need this one to remove it, and there is
/// time to wait for that.
fn may_wait_for_other_leaves(progress: &ShutdownProgress) -> bool {
    let waited = progress.since(progress.waiting_for_leaves_since().unwrap_or(progress.now));
    waited < TERMINATION_SKEW + REMOVAL_TIME
        && !progress.remains_at_most(REMOVAL_TIME + STOP_RESERVE)
}

/// Whether no other voter has started to leave, although this server has waited for
/// [`TERMINATION_SKEW`].
fn is_leaving_alone(progress: &ShutdownProgress) -> bool {
    let has_waited = progress
        .waiting_for_leaves_since()
        .is_some_and(|started| progress.since(started) >= TERMINATION_SKEW);
    has_waited && progress.observed.pending_leave == PendingLeave::Absent
}
