//! Decides when a server may stop, and whether it leaves the cluster first. The functions here are
//! pure. The [`cause`] selects a mode, and [`next_step`] applies the first matching
//! rule of that mode. The mode `Stop` never waits, so it has no rules.
//!
//! In the other two modes, a leader that is [restoring a snapshot](restore) neither
//! transfers leadership nor stops while there is time to wait.
//!
//! # Restart: the server keeps its vote
//!
//! | situation | step |
//! |---|---|
//! | The servers are being uninstalled, or the agent is not running or never joined a cluster. | Stop. |
//! | The cluster [cannot commit](stall) even with this server. | Skip all the waits below. |
//! | This server is the leader, and its per-Pod Service has a new address. | Transfer leadership first. |
//! | Several per-Pod Services have new addresses, including this one, so no majority is reachable. | Stop after 2 s. No server can become ready until the others have restarted too. |
//! | A scaled-down server needs this server's vote to leave. | Wait for up to half of the grace period, or for 5 s if convene cannot determine whether such a server exists. |
//! | Another server holds the restart lock. | Wait, and take the lock over after half of the grace period. Continue without it after 10 s without a leader, or when the Kubernetes API keeps failing. |
//! | There are at least three voters, and the others are not a caught-up majority. | Wait. A blocked leader still counts as a leader, but not toward that majority. |
//! | A lagging voter broke that majority, and recovered less than 3 s ago. | Keep waiting. |
//! | The wait for that majority times out: near the end of the grace period, after 10 s without a leader, or after 10 s in which the local agent is frozen or cannot be queried. Outside Kubernetes it times out after 2 s, unless a server is joining. | Stop as in the last row, with a warning. |
//! | The wait for that majority succeeded, but took half of the grace period. | Request the lock again. |
//! | Otherwise. | Transfer leadership, remove the Pod from its per-Pod Service, and stop. |
//!
//! # Leave: the server is removed from the Raft configuration
//!
//! | | situation | step |
//! |---|---|---|
//! | | The Raft peers are unknown. | Wait while there is time. |
//! | | All other servers have left. | Wait up to 9 s for them to exit, and stay. |
//! | * | The cluster cannot commit even with this server. | Give up. |
//! | * | convene lacks permission to read the StatefulSet. | See "The first ordinal" below. |
//! | | This server is the leader. | Transfer leadership to a lower ordinal. |
//! | | Services may still route requests to this Pod. | Wait. |
//! | * | The Pods of all other servers are terminating too. | Stay. |
//! | | This server does not hold the restart lock. | Request it as above, until 15 s remain. |
//! | * | Another server still holds the restart lock after that. | Restart. |
//! | | The whole StatefulSet is shutting down, and so are the external voters. | Stay. |
//! | | The remaining voters would have no quorum. | Wait, and eventually give up. |
//! | | Another server has joined but is not a voter yet, or a voter has just lagged. | Wait while there is time. |
//! | | This server is still the leader, and does not hold the lock. | Let the others leave first. |
//! | | Otherwise. | Leave. |
//!
//! The rules marked * apply only to a server that is expected to return. Only the last step removes
//! the server. The other three outcomes keep its vote: "stay" stops immediately, "restart" first
//! waits for a quorum without this server, and "give up" reports a failure.
//!
//! # The first ordinal
//!
//! When all servers shut down together, they must all keep their votes, or a single disk would hold
//! the whole cluster. In a scale-down, however, the terminating servers must leave. A server that
//! lacks permission to read its StatefulSet tells the two apart by watching the first ordinal,
//! usually Pod 0, which no scale-down removes. With at least three voters:
//!
//! | this server | step |
//! |---|---|
//! | has the first ordinal | Keep the vote: wait for leaves in progress, transfer leadership, and restart. Stay if a terminating leader has just handed over to it. |
//! | finds the first ordinal down | Stay. If this server kept running, the cluster would keep a leader, whose autopilot would remove the first ordinal. |
//! | finds the first ordinal running for 5 s, or until 7 s remain | Continue with the rules above, and so leave. If the cluster had no voter to spare, watch for another 3 s after it recovers. |
//!
//! # Concurrent leaves
//!
//! Without the restart lock, several servers can leave at the same time. That is safe as long as
//! the leader stays, because only the leader can remove a server. But Consul lets a leaving leader
//! pick any successor, even one that is leaving too. So the leader first transfers leadership to a
//! lower ordinal, which a scale-down keeps. If that fails, the leader leaves last.
//!
//! # Limits without a Role
//!
//! - Servers that shut down more than 3 s apart look like a scale-down, so the earlier ones leave.
//! - If the first ordinal shuts down together with another of three servers, writes pause until one
//!   is back.
//! - Finding the first ordinal needs node names that contain the Pod's name, with the same text
//!   around it on every server. Every server leaves if a Raft peer is not a Pod of this
//!   StatefulSet.
//! - With ACLs and no token, a first ordinal that shuts down 3 to 4 s after another server may not
//!   notice that server's leave. The cluster then has no quorum until the first ordinal returns.

pub mod cause;
pub mod next_leader;
pub mod observation;
pub mod progress;
pub mod restore;
mod revert;
pub mod stall;
pub mod timing;
mod unchanged;

use crate::view::{LeaderStatus, ServerAddrs};
use cause::ShutdownMode;
pub use next_leader::NextLeader;
use observation::{PendingLeave, Siblings};
use progress::{KeepVoteReason, LockPhase, ShutdownProgress};
use std::time::Duration;
use timing::{
    KUBERNETES_TIMEOUT, LEADERLESS_TIMEOUT, LEAVE_RESERVE, QUICK_TIMEOUT, REMOVAL_TIME,
    STOP_RESERVE,
};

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

/// What a shutdown does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownStep {
    Wait,
    TransferLeadership(NextLeader),
    TakeLock,
    /// Stay the leader for now, so that other servers can be removed.
    WaitForOthersToLeave,
    /// Abandon the leave, and continue as in a restart.
    KeepVote(KeepVoteReason),
    Finish(Verdict),
}

/// How the server stops once the waiting is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Leave,
    /// Keep the vote. The others have a quorum without this server, or waiting cannot give them
    /// one.
    Restart,
    /// Keep the vote. The wait for the others timed out, so the Event is a warning.
    RestartWithoutQuorum,
    /// Stop immediately, because the agent is not in a cluster.
    NoCluster,
    /// Keep the vote, and stop immediately.
    Stay(StayReason),
    /// Stop without leaving, because the remaining voters would have no quorum.
    GiveUp,
}

/// Why a server keeps its vote and stops without waiting. The text appears in the final Event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StayReason {
    #[error("this is the last server in the cluster, so it keeps its data")]
    LastServer,
    #[error(
        "the previous leader is shutting down too, so all servers may be, and this one keeps its \
         vote"
    )]
    LeaderTerminating,
    #[error(
        "the server with the first ordinal is down, so all servers may be shutting down, and this \
         one keeps its vote"
    )]
    FirstOrdinalDown,
    #[error("all other servers are shutting down too, so this one keeps its vote")]
    AllTerminating,
    #[error(
        "the voters outside this StatefulSet are shutting down too, so this server keeps its vote"
    )]
    ExternalVotersTerminating,
}

impl ShutdownProgress {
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

    /// Whether the other voters can regain a majority, and convene would notice. False if convene
    /// has long been unable to query the agent, as with a frozen process or a bad certificate: the
    /// restart may then be the fix.
    fn can_others_recover(&self) -> bool {
        !self.is_quorum_gone() && self.since(self.peers_known_at) < LEADERLESS_TIMEOUT
    }

    /// Whether waiting for the other servers can succeed, and there is still time for a leave
    /// afterwards.
    fn may_wait(&self) -> bool {
        !self.must_leave_now() && self.can_others_recover()
    }

    fn has_lagged_recently(&self) -> bool {
        self.last_lag_at
            .is_some_and(|time| self.since(time) < STABLE_AFTER_LAG)
    }

    /// Whether the cluster keeps its quorum if this server restarts now.
    fn is_restart_safe(&self) -> bool {
        self.observed.cluster.allows_restart() && !self.has_lagged_recently()
    }

    /// Whether this server is the leader, and has time for a transfer that it has not tried yet.
    fn should_transfer(&self) -> bool {
        self.observed.cluster.is_leader()
            && !self.has_tried_transfer
            && !self.remains_at_most(STOP_RESERVE)
    }

    /// Whether to wait because a Service may still route requests to this Pod.
    fn is_draining(&self) -> bool {
        self.params.is_in_pod && self.now < ENDPOINT_REMOVAL_DELAY && !self.must_leave_now()
    }
}

/// Applies the first matching rule from the tables in the module docs.
pub fn next_step(progress: &ShutdownProgress) -> ShutdownStep {
    let step = match progress.params.mode {
        _ if progress.keep_vote_reason.is_some() => wait_for_majority(progress),
        ShutdownMode::Leave => leave(progress),
        ShutdownMode::Restart | ShutdownMode::Stop => restart(progress),
    };
    match step {
        ShutdownStep::TransferLeadership(_) | ShutdownStep::Finish(_)
            if progress.restore.is_in_progress() && progress.now < progress.lock_deadline() =>
        {
            ShutdownStep::Wait
        }
        step => step,
    }
}

/// The verdict if the [deadline](timing::deadline) passes before the rules reach one.
pub fn verdict_at_deadline(progress: &ShutdownProgress) -> Verdict {
    if progress.params.mode == ShutdownMode::Leave && progress.keep_vote_reason.is_none() {
        return Verdict::GiveUp;
    }
    Verdict::RestartWithoutQuorum
}

/// The rules under "Restart" in the module docs.
fn restart(progress: &ShutdownProgress) -> ShutdownStep {
    let cluster = &progress.observed.cluster;
    if progress.observed.is_uninstalled {
        return ShutdownStep::Finish(Verdict::Stay(StayReason::AllTerminating));
    }
    if cluster.leader_status == LeaderStatus::Refused
        || cluster.peers.as_ref().is_some_and(ServerAddrs::is_empty)
    {
        return ShutdownStep::Finish(Verdict::NoCluster);
    }
    // After this long, another server may have taken the lock over and would now stop too, so the
    // lock must be requested again.
    let takeover_time = (progress.params.grace_period / 2).max(KUBERNETES_TIMEOUT);
    match progress.lock {
        LockPhase::NotRequested => before_restart_lock(progress),
        LockPhase::Waiting(_) => ShutdownStep::TakeLock,
        LockPhase::Finished { at, .. }
            if progress.is_restart_safe() && progress.since(at) >= takeover_time =>
        {
            ShutdownStep::TakeLock
        }
        LockPhase::Finished { .. } => wait_for_majority(progress),
    }
}

/// The steps of a restart before its first lock request.
fn before_restart_lock(progress: &ShutdownProgress) -> ShutdownStep {
    let ShutdownProgress {
        params, observed, ..
    } = progress;
    if progress.remains_at_most(STOP_RESERVE) || progress.is_waiting_futile() {
        return ShutdownStep::TakeLock;
    }
    // Transfer first, because the other servers cannot forward requests to a leader at its previous
    // address.
    if params.address_changed && progress.should_transfer() {
        return ShutdownStep::TransferLeadership(NextLeader::FurthestFromRestart);
    }
    if observed.siblings == Siblings::AddressesChanged && !observed.cluster.allows_restart() {
        // Wait briefly, because a leadership transfer can also look like a lost majority.
        if progress.since(progress.waiting_since) < QUICK_TIMEOUT {
            return ShutdownStep::Wait;
        }
        return ShutdownStep::Finish(Verdict::Restart);
    }
    // Let a scaled-down server leave first: one `kubectl apply` can both scale down and start a
    // rollout.
    if observed.pending_leave != PendingLeave::Absent
        && progress.since(progress.pending_leave_known_at) < KUBERNETES_TIMEOUT
        && progress.now < params.grace_period / 2
    {
        return ShutdownStep::Wait;
    }
    ShutdownStep::TakeLock
}

/// Waits until the cluster keeps its quorum without this server.
fn wait_for_majority(progress: &ShutdownProgress) -> ShutdownStep {
    let cluster = &progress.observed.cluster;
    if progress.is_restart_safe() {
        return ShutdownStep::Finish(Verdict::Restart);
    }
    // Outside Kubernetes, all servers may be shutting down together. Only a new server that is
    // about to become a voter justifies a longer wait there.
    let others_may_return = progress.params.is_in_pod
        || cluster.has_non_voters() && !cluster.voters_with_leader().is_empty()
        || progress.since(progress.waiting_since) < QUICK_TIMEOUT;
    if others_may_return && progress.can_others_recover() && !progress.remains_at_most(STOP_RESERVE)
    {
        return ShutdownStep::Wait;
    }
    ShutdownStep::Finish(Verdict::RestartWithoutQuorum)
}

/// The rules under "Leave" in the module docs.
fn leave(progress: &ShutdownProgress) -> ShutdownStep {
    let ShutdownProgress {
        params,
        observed,
        lock,
        ..
    } = progress;
    match &observed.cluster.peers {
        None if progress.may_wait() => return ShutdownStep::Wait,
        // Servers that have left but still run need this server to replicate their removal.
        Some(peers) if peers.len() < 2 => {
            if !observed.cluster.others.is_empty() && may_wait_for_other_leaves(progress) {
                return ShutdownStep::WaitForOthersToLeave;
            }
            return ShutdownStep::Finish(Verdict::Stay(StayReason::LastServer));
        }
        _ => {}
    }
    if progress.is_waiting_futile() {
        return ShutdownStep::Finish(Verdict::GiveUp);
    }
    if let Some(step) = check_first_ordinal(progress) {
        return step;
    }
    if progress.should_transfer() {
        return ShutdownStep::TransferLeadership(NextLeader::LowerOrdinal);
    }
    if progress.is_draining() {
        return ShutdownStep::Wait;
    }
    let all_will_return = params.is_expected_back && observed.siblings == Siblings::AllTerminating;
    let lock_finished_at = match lock {
        LockPhase::NotRequested if all_will_return => {
            return ShutdownStep::Finish(Verdict::Stay(StayReason::AllTerminating));
        }
        LockPhase::NotRequested | LockPhase::Waiting(_) => return ShutdownStep::TakeLock,
        LockPhase::Finished { at, .. } => *at,
    };
    if params.is_expected_back && lock.holder().is_some() {
        return ShutdownStep::KeepVote(KeepVoteReason::LockHeld);
    }
    if let Some(step) = check_external_voters(progress, lock_finished_at) {
        return step;
    }
    let leaves_last = observed.cluster.is_leader()
        && !lock.is_taken()
        && may_wait_for_other_leaves(progress)
        && !is_leaving_alone(progress);
    match check_remaining_quorum(progress) {
        // A leaving server stops responding before it is removed. Quorum then briefly appears to be
        // lost, which must not end the leader's wait.
        _ if leaves_last && progress.waiting_for_leaves_since.is_some() => {
            ShutdownStep::WaitForOthersToLeave
        }
        Some(step) => step,
        None if leaves_last => ShutdownStep::WaitForOthersToLeave,
        None => ShutdownStep::Finish(Verdict::Leave),
    }
}

/// Distinguishes a shutdown of all servers from a scale-down without reading the StatefulSet.
/// `None` defers to the remaining rules.
fn check_first_ordinal(progress: &ShutdownProgress) -> Option<ShutdownStep> {
    let observed = &progress.observed;
    if !progress.params.is_expected_back || observed.cluster.voters().len() < MIN_VOTERS_FOR_RESTART
    {
        return None;
    }
    match observed.siblings {
        Siblings::ThisIsFirst => Some(step_as_first_ordinal(progress)),
        _ if progress.first_ordinal_was_down && progress.is_draining() => Some(ShutdownStep::Wait),
        _ if progress.first_ordinal_was_down => Some(ShutdownStep::Finish(Verdict::Stay(
            StayReason::FirstOrdinalDown,
        ))),
        Siblings::FirstRunning
            if may_first_ordinal_be_terminating(progress) && !progress.should_transfer() =>
        {
            Some(ShutdownStep::Wait)
        }
        _ => None,
    }
}

/// Whether the first ordinal may be shutting down although it still responds. Its shutdown can
/// start later than this one, and then waits for its Services to drain and for a healthy cluster.
fn may_first_ordinal_be_terminating(progress: &ShutdownProgress) -> bool {
    let was_just_degraded = progress
        .last_degraded_at
        .is_some_and(|time| progress.since(time) < TERMINATION_SKEW);
    progress.is_within_termination_skew() || was_just_degraded && progress.may_wait()
}

/// The next step of the server with the first ordinal if it lacks permission to read its
/// StatefulSet. That server always keeps its vote.
fn step_as_first_ordinal(progress: &ShutdownProgress) -> ShutdownStep {
    let observed = &progress.observed;
    // Leaving servers need this server's vote to commit their removal.
    if observed.pending_leave == PendingLeave::InProgress && !progress.must_leave_now() {
        return ShutdownStep::Wait;
    }
    // If this server became the leader during its shutdown, the previous leader is shutting down
    // too. If the voters other than these two are not a majority, waiting to restart is futile, and
    // a new leader could acknowledge writes that this server lacks. So this server keeps leadership
    // and stops immediately.
    let keeps_leadership = observed.cluster.is_leader()
        && progress.has_seen_other_leader
        && !observed.cluster.can_spare_two();
    if progress.should_transfer() && !progress.has_seen_other_leader {
        ShutdownStep::TransferLeadership(NextLeader::FurthestFromRestart)
    } else if progress.is_draining() {
        ShutdownStep::Wait
    } else if keeps_leadership {
        ShutdownStep::Finish(Verdict::Stay(StayReason::LeaderTerminating))
    } else {
        ShutdownStep::KeepVote(KeepVoteReason::FirstOrdinal)
    }
}

/// Watches the external voters briefly before leaving the cluster to them. If all StatefulSets of a
/// cluster shut down together, every server must keep its vote.
///
/// Two StatefulSets may watch each other. To break the tie, the one with the lowest voter address
/// watches for a shorter time and leaves first. The other one observes that leave, and stays.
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
        let reason = StayReason::ExternalVotersTerminating;
        return Some(ShutdownStep::Finish(Verdict::Stay(reason)));
    }
    Some(ShutdownStep::Wait)
}

/// Waits until the remaining voters would keep a quorum, and until servers that have just joined
/// are voters too. `None` if this server can leave.
fn check_remaining_quorum(progress: &ShutdownProgress) -> Option<ShutdownStep> {
    let cluster = &progress.observed.cluster;
    let keeps_quorum = cluster.keeps_quorum_after_leave();
    let is_unsettled = !keeps_quorum || cluster.has_non_voters() || progress.has_lagged_recently();
    // If the quorum depends on a server that is not a voter yet, no leave is possible before its
    // promotion. So that wait may also use the time reserved for the leave.
    let needs_promotion = cluster.has_non_voters() && !keeps_quorum;
    if is_unsettled && progress.may_wait()
        || !keeps_quorum && progress.is_within_termination_skew() && progress.can_others_recover()
        || needs_promotion
            && progress.can_others_recover()
            && !progress.remains_at_most(STOP_RESERVE)
    {
        return Some(ShutdownStep::Wait);
    }
    (!keeps_quorum).then_some(ShutdownStep::Finish(Verdict::GiveUp))
}

/// Whether a concurrently terminating server may still need this one to remove it, and there is
/// time to wait for that.
fn may_wait_for_other_leaves(progress: &ShutdownProgress) -> bool {
    let waited = progress.since(progress.waiting_for_leaves_since.unwrap_or(progress.now));
    waited < TERMINATION_SKEW + REMOVAL_TIME
        && !progress.remains_at_most(REMOVAL_TIME + STOP_RESERVE)
}

/// Whether no other voter has started to leave, although this server has waited for
/// [`TERMINATION_SKEW`].
fn is_leaving_alone(progress: &ShutdownProgress) -> bool {
    let has_waited = progress
        .waiting_for_leaves_since
        .is_some_and(|started| progress.since(started) >= TERMINATION_SKEW);
    has_waited && progress.observed.pending_leave == PendingLeave::Absent
}

#[cfg(test)]
mod tests;
