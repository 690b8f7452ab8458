//! When a server may stop, and whether it leaves the cluster first. This code only computes.
//! [The cause](super::cause) of the stop has chosen a plan, and [`next_step`] tests its rules in
//! order.
//!
//! No wait uses the last 5 s of the grace period, and each step ends at the [`deadline`]. So the
//! agent has 3 s to stop. Only a leave that has begun may use that time too. The plan `Stop` waits
//! for nothing, so its caller does not ask these rules.
//!
//! # A restart: the server keeps its vote
//!
//! | situation | step |
//! |---|---|
//! | The servers are being uninstalled. Or the agent does not run, or was never part of a cluster. | Stop. |
//! | This server leads, and its own Service has a new address. | Transfer leadership first. |
//! | The own Services of this server and of others have new addresses, so no majority answers. | Stop after 2 s: none would be ready before the others have restarted. |
//! | A server that was scaled down needs this server's vote to leave. | Wait, for half of the grace period at most, or 5 s if that is unknown. |
//! | Another server has the restart lock. | Wait. Take the lock over after half of the grace period. Go on without it after 10 s without a leader, or 5 s without Kubernetes. |
//! | Of three voters or more, the others are no majority that keeps up with a leader. | Wait. A leader that takes no writes is still a leader, but no part of that majority. |
//! | That majority was missing since a voter stored nothing, and is back for less than 3 s. | Wait on. |
//! | That wait runs out: with the grace period, after 10 s without a leader, or after 10 s in which this server's agent is frozen or cannot be asked. Outside of Kubernetes, it runs out after 2 s, unless a server is joining. | Stop as in the last row, with a warning. |
//! | That wait has succeeded, but took half of the grace period. | Ask for the lock again. |
//! | None of these applies. | Transfer leadership, leave the own Service, and stop. |
//!
//! # A leave: the cluster removes the server
//!
//! | | situation | step |
//! |---|---|---|
//! | | The Raft peers are unknown. | Wait while there is time. |
//! | | All other servers have left. | Wait up to 9 s until they have stopped, and stay. |
//! | * | convene may not read the StatefulSet. | See "The first ordinal" below. |
//! | | This server leads. | Offer leadership to a lower ordinal. |
//! | | Services may still send requests to this Pod. | Wait. |
//! | * | The Pods of all other servers are being deleted too. | Stay. |
//! | | This server lacks the restart lock. | Ask for it as above, until 15 s are left. |
//! | * | Another server still has the restart lock after that. | Restart. |
//! | | The whole StatefulSet stops, and the voters outside of it stop too. | Stay. |
//! | | The other voters would have no quorum. | Wait, and in the end give up. |
//! | | Another server has joined, and does not vote yet. Or a voter has just stalled, as above. | Wait while there is time. |
//! | | This server still leads, and has no lock. | Let the others leave first. |
//! | | None of these applies. | Leave. |
//!
//! The rules with * apply only to a server that [is expected back](super::progress::Request).
//! Only the last step removes the server. The three other ends keep its vote: "stay" stops now,
//! "restart" first waits for a quorum without this server, and "give up" reports a failure.
//!
//! # The first ordinal
//!
//! When all servers stop at once, all must keep their votes. If they left, one disk would be the
//! whole cluster. But in a scale-down, the servers that stop must leave. A server that may not read
//! its StatefulSet tells the two apart by the first ordinal, usually Pod 0, which no scale-down
//! stops. With three voters or more:
//!
//! | this server | step |
//! |---|---|
//! | has the first ordinal | Keep the vote: let begun leaves end, transfer leadership, and restart. Stay if a leader that stops has just handed over. |
//! | sees the first ordinal stop | Stay. If this server ran on, the cluster would keep a leader, whose autopilot would remove the first ordinal. |
//! | sees the first ordinal run for 5 s, or until 7 s are left | Go on with the rules above, and so leave. If the cluster could not spare a voter, first watch for 3 s after it can. |
//!
//! # Several servers leave at once
//!
//! Without the restart lock, servers can leave at the same time. That is safe as long as the leader
//! stays, since only the leader can remove a server. But Consul lets a leader that leaves choose
//! any successor, even a server that is leaving too. So the leader first offers leadership to a
//! lower ordinal, which a scale-down keeps. If that fails, the leader leaves last.

use super::cause::Plan;
use super::leadership::NextLeader;
use super::progress::{Leaving, Lock, Progress, Siblings};
use crate::server::view::{Answer, Servers};
use std::time::Duration;

/// How long an agent may take to stop, if it does not leave the cluster. An agent can hang while it
/// copies its log to a server that does not answer, and still sends heartbeats meanwhile. So
/// convene then kills the agent, which does not harm its data.
pub const KILL_AFTER: Duration = Duration::from_secs(3);
/// The part of the grace period that is reserved for the last steps, and for stopping the agent.
const STOP_RESERVE: Duration = Duration::from_secs(5);
/// How long the Kubernetes API may fail before convene continues without the restart lock.
pub const KUBERNETES_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests that are rejected with 429 are retried until this much of the grace period remains.
const THROTTLE_RESERVE: Duration = Duration::from_secs(20);
/// How long a server waits for others if its node may be shutting down, or all servers may be
/// stopping.
pub const QUICK_TIMEOUT: Duration = Duration::from_secs(2);
/// The part of the grace period that is reserved for leaving the cluster.
pub const LEAVE_RESERVE: Duration = Duration::from_secs(10);
/// How long to wait for other servers while there is no leader: the quorum is lost anyway then.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the last Event and log line may take.
pub const REPORT_TIME: Duration = Duration::from_millis(500);
/// The steps get this time even if the grace period is too short for them.
const MIN_STEPS: Duration = Duration::from_secs(1);
/// The least time in which a leave is complete: [`REMOVED_AFTER`], and its records.
const MIN_LEAVE: Duration = Duration::from_secs(7);
/// How long the others may take to remove a server that leaves. They do so as soon as gossip tells
/// them, which takes half a second, or 5.4 s if the agent also leaves the WAN.
pub(super) const REMOVED_AFTER: Duration = Duration::from_secs(6);
/// How long kube-proxy may take until no Service sends requests to a Pod that was deleted.
const SERVICE_DELAY: Duration = Duration::from_secs(2);
/// How much later than this server another one may begin to stop, if Kubernetes deletes both Pods
/// at once.
const STOP_SKEW: Duration = Duration::from_secs(3);
/// How long the others must keep up after a stall. A disk that stalls also works for moments.
const STEADY_AFTER: Duration = Duration::from_secs(3);
/// How long a server watches the external voters before it leaves the cluster to them.
const WATCH_EXTERNAL: Duration = Duration::from_secs(1);
/// How long a server waits until most external voters see a leader. Then it keeps its vote.
const EXTERNAL_TIMEOUT: Duration = Duration::from_secs(10);
/// With fewer voters, a restart costs the quorum, so even the first ordinal leaves.
const VOTERS_FOR_RESTART: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Wait,
    /// Transfer leadership to such a server, if there is one.
    OfferLeadership(NextLeader),
    TakeLock,
    /// Wait as the leader, so that others can leave.
    LetOthersLeave,
    /// Give up the leave, and go on as in a restart.
    KeepVote(WhyRestart),
    End(End),
}

/// How a server stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Leave,
    /// Keep the vote. The others have a quorum without this server, or no wait could give them one.
    Restart,
    /// Keep the vote. The wait for the others has run out, so the Event is a warning.
    RestartWithoutQuorum,
    /// Stop now, since the agent is in no cluster.
    NoCluster,
    /// Keep the vote, and stop now.
    Stay(WhyStay),
    /// Stop without a leave, since the others would have no quorum.
    GiveUp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhyRestart {
    /// This server has the first ordinal, and may not read its StatefulSet.
    FirstOrdinal,
    /// Another server has not released the restart lock in time.
    LockHeld,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WhyStay {
    #[error("no other server is in the cluster, so this one keeps its data")]
    Last,
    #[error(
        "the last leader stops too, so all servers may be stopping, and this one keeps its vote"
    )]
    LeaderStops,
    #[error(
        "the server with the first ordinal does not run, so all servers may be stopping, and this \
         one keeps its vote"
    )]
    FirstStops,
    #[error("all other servers stop too, so this one keeps its vote")]
    AllStop,
    #[error("the other servers of the cluster stop too, so this one keeps its vote")]
    ExternalVotersStop,
}

impl Progress {
    /// Whether the rest of the grace period is needed for the leave itself.
    fn must_leave_now(&self) -> bool {
        self.has_at_most(LEAVE_RESERVE + STOP_RESERVE)
    }

    /// Whether a server that stops at the same time may not have shown that yet, and a leave would
    /// still fit.
    fn is_early(&self) -> bool {
        self.now < SERVICE_DELAY + STOP_SKEW && !self.has_at_most(MIN_LEAVE)
    }

    /// Whether this server stops waiting because the cluster [cannot commit](super::stall) anyway.
    /// A server that will not return keeps waiting: a lost leave would cost quorum permanently.
    pub(super) fn is_waiting_futile(&self) -> bool {
        self.stall.is_stalled() && !self.request.is_permanent
    }

    /// Whether the servers are being uninstalled, have had no leader for long, or cannot commit.
    fn is_quorum_gone(&self) -> bool {
        self.observed.is_uninstalled
            || self.since(self.last_leader) >= LEADERLESS_TIMEOUT
            || self.is_waiting_futile()
    }

    /// False also if convene would not see it. A restart may be the fix then, as for a frozen agent
    /// or a certificate.
    fn can_others_recover(&self) -> bool {
        !self.is_quorum_gone() && self.since(self.last_peers) < LEADERLESS_TIMEOUT
    }

    /// Whether a wait for the other servers can succeed, and there is time for it.
    fn may_wait(&self) -> bool {
        !self.must_leave_now() && self.can_others_recover()
    }

    fn has_just_stalled(&self) -> bool {
        self.last_stall
            .is_some_and(|time| self.since(time) < STEADY_AFTER)
    }

    /// Whether the cluster keeps its leader if this server restarts now.
    fn do_others_work(&self) -> bool {
        self.observed.cluster.allow_restart() && !self.has_just_stalled()
    }

    /// Whether this server leads, and has not tried to transfer leadership yet.
    fn must_offer(&self) -> bool {
        self.observed.cluster.leads() && !self.has_offered && !self.has_at_most(STOP_RESERVE)
    }

    /// Whether a Service may still send requests to this Pod.
    fn still_serves(&self) -> bool {
        self.request.is_in_pod && self.now < SERVICE_DELAY && !self.must_leave_now()
    }
}

/// The time at which each step is broken off, except for a leave that has begun.
pub fn deadline(grace_period: Duration) -> Duration {
    grace_period
        .saturating_sub(KILL_AFTER + REPORT_TIME)
        .max(MIN_STEPS)
}

/// The latest time at which a 429 response restarts [`KUBERNETES_TIMEOUT`]. A throttling API server
/// is worth a long wait. An unreachable one is not, because this node may be shutting down.
pub fn last_throttle_extension(grace_period: Duration) -> Duration {
    grace_period.saturating_sub(THROTTLE_RESERVE + KUBERNETES_TIMEOUT)
}

pub fn next_step(stop: &Progress) -> Step {
    match stop.request.plan {
        _ if stop.keeps_vote.is_some() => when_others_work(stop),
        Plan::Leave => leave(stop),
        Plan::Restart | Plan::Stop => restart(stop),
    }
}

/// How a server stops if the [`deadline`] has come first.
pub fn at_deadline(stop: &Progress) -> End {
    if stop.request.plan == Plan::Leave && stop.keeps_vote.is_none() {
        return End::GiveUp;
    }
    End::RestartWithoutQuorum
}

fn restart(stop: &Progress) -> Step {
    let Progress {
        request, observed, ..
    } = stop;
    let cluster = &observed.cluster;
    if observed.is_uninstalled {
        return Step::End(End::Stay(WhyStay::AllStop));
    }
    if cluster.answer == Answer::Refused || cluster.peers.as_ref().is_some_and(Servers::is_empty) {
        return Step::End(End::NoCluster);
    }
    if let Some(ended) = stop.lock_ended {
        // Another server may have taken the lock over, and would now stop too.
        if stop.do_others_work()
            && stop.since(ended) >= (request.grace_period / 2).max(KUBERNETES_TIMEOUT)
        {
            return Step::TakeLock;
        }
        return when_others_work(stop);
    }
    if stop.lock.is_some() || stop.has_at_most(STOP_RESERVE) || stop.is_waiting_futile() {
        return Step::TakeLock;
    }
    // The other servers cannot send requests to a leader at its old address.
    if request.has_moved && stop.must_offer() {
        return Step::OfferLeadership(NextLeader::RestartsLast);
    }
    if observed.siblings == Siblings::HaveMoved && !cluster.allow_restart() {
        // Leadership may just have moved.
        if stop.since(stop.waits_since) < QUICK_TIMEOUT {
            return Step::Wait;
        }
        return Step::End(End::Restart);
    }
    // One `kubectl apply` can change both the replicas and the Pods.
    if observed.leaving != Leaving::Nobody
        && stop.since(stop.last_leaving) < KUBERNETES_TIMEOUT
        && stop.now < request.grace_period / 2
    {
        return Step::Wait;
    }
    Step::TakeLock
}

/// Waits until this server can restart and the cluster keeps its leader.
fn when_others_work(stop: &Progress) -> Step {
    let cluster = &stop.observed.cluster;
    if stop.do_others_work() {
        return Step::End(End::Restart);
    }
    // Outside of Kubernetes, all servers may be stopping at once. So wait longer only for a new
    // server that votes soon.
    let may_return = stop.request.is_in_pod
        || cluster.has_joining() && !cluster.led().is_empty()
        || stop.since(stop.waits_since) < QUICK_TIMEOUT;
    if may_return && stop.can_others_recover() && !stop.has_at_most(STOP_RESERVE) {
        return Step::Wait;
    }
    Step::End(End::RestartWithoutQuorum)
}

/// The time at which the wait for the restart lock ends.
pub fn lock_deadline(stop: &Progress) -> Duration {
    stop.request
        .grace_period
        .saturating_sub(match stop.request.plan {
            Plan::Leave => LEAVE_RESERVE + STOP_RESERVE,
            Plan::Restart | Plan::Stop => STOP_RESERVE,
        })
}

/// Whether to ask for the restart lock again. Without a leader, its holder may wait for this
/// server.
pub fn waits_for_lock(stop: &Progress) -> bool {
    matches!(stop.lock, Some(Lock::HeldBy(_) | Lock::Unknown))
        && stop.now < lock_deadline(stop)
        && !stop.is_quorum_gone()
        && stop
            .lock_fails_since
            .is_none_or(|time| stop.since(time) < KUBERNETES_TIMEOUT)
}

/// Returns the server from which this one takes the restart lock over.
pub fn overdue_holder(stop: &Progress) -> Option<&str> {
    let is_overdue = stop.since(stop.lock_since) >= stop.request.grace_period / 2;
    match &stop.lock {
        Some(Lock::HeldBy(holder)) if is_overdue => Some(holder),
        _ => None,
    }
}

fn leave(stop: &Progress) -> Step {
    let Progress {
        request, observed, ..
    } = stop;
    match &observed.cluster.peers {
        None if stop.may_wait() => return Step::Wait,
        // Servers that have left and still run must learn of their removal from this server.
        Some(peers) if peers.len() < 2 => {
            if !observed.cluster.others.is_empty() && may_let_others_leave(stop) {
                return Step::LetOthersLeave;
            }
            return Step::End(End::Stay(WhyStay::Last));
        }
        _ => {}
    }
    if stop.is_waiting_futile() {
        return Step::End(End::GiveUp);
    }
    if let Some(step) = by_first_ordinal(stop) {
        return step;
    }
    if stop.must_offer() {
        return Step::OfferLeadership(NextLeader::LowerOrdinal);
    }
    if stop.still_serves() {
        return Step::Wait;
    }
    let Some(locked_at) = stop.lock_ended else {
        if request.is_expected_back && stop.lock.is_none() && observed.siblings == Siblings::AllStop
        {
            return Step::End(End::Stay(WhyStay::AllStop));
        }
        return Step::TakeLock;
    };
    if request.is_expected_back && matches!(stop.lock, Some(Lock::HeldBy(_))) {
        return Step::KeepVote(WhyRestart::LockHeld);
    }
    if let Some(step) = by_external_voters(stop, locked_at) {
        return step;
    }
    let leaves_last = observed.cluster.leads()
        && stop.lock != Some(Lock::Taken)
        && may_let_others_leave(stop)
        && !is_nobody_else_leaving(stop);
    match by_quorum(stop) {
        // A server that leaves stops answering before it is removed. So the quorum seems to be lost
        // for a moment, which must not end the leader's wait.
        _ if leaves_last && stop.others_first.is_some() => Step::LetOthersLeave,
        Some(step) => step,
        None if leaves_last => Step::LetOthersLeave,
        None => Step::End(End::Leave),
    }
}

/// Tells a stop of all servers from a scale-down, without reading the StatefulSet. `None` if the
/// other rules decide.
fn by_first_ordinal(stop: &Progress) -> Option<Step> {
    let observed = &stop.observed;
    if !stop.request.is_expected_back || observed.cluster.voters().len() < VOTERS_FOR_RESTART {
        return None;
    }
    match observed.siblings {
        Siblings::FirstIsThis => Some(as_first_ordinal(stop)),
        _ if stop.first_was_silent && stop.still_serves() => Some(Step::Wait),
        _ if stop.first_was_silent => Some(Step::End(End::Stay(WhyStay::FirstStops))),
        Siblings::FirstAnswers if may_first_still_stop(stop) && !stop.must_offer() => {
            Some(Step::Wait)
        }
        _ => None,
    }
}

/// Whether the first ordinal may be stopping too, although it still answers. Its stop can begin
/// later than this server's, and it then waits for its Services and for a healthy cluster.
fn may_first_still_stop(stop: &Progress) -> bool {
    let may_have_waited = stop
        .last_degraded
        .is_some_and(|time| stop.since(time) < STOP_SKEW);
    stop.is_early() || may_have_waited && stop.may_wait()
}

/// Returns the next step of a first ordinal that may not read its StatefulSet. It keeps its vote.
fn as_first_ordinal(stop: &Progress) -> Step {
    let observed = &stop.observed;
    // Servers that have begun to leave need this server's vote for their removal.
    if observed.leaving == Leaving::Somebody && !stop.must_leave_now() {
        return Step::Wait;
    }
    // If this server became the leader during its stop, the former leader stops too. If the rest
    // has no majority without the two, a restart would wait in vain. Also, a new leader could
    // acknowledge writes that this server lacks. So this server keeps leadership, and stops now.
    let keeps_leadership =
        observed.cluster.leads() && stop.has_followed && !observed.cluster.can_spare_two();
    if stop.must_offer() && !stop.has_followed {
        Step::OfferLeadership(NextLeader::RestartsLast)
    } else if stop.still_serves() {
        Step::Wait
    } else if keeps_leadership {
        Step::End(End::Stay(WhyStay::LeaderStops))
    } else {
        Step::KeepVote(WhyRestart::FirstOrdinal)
    }
}

/// If all StatefulSets of the cluster stop at the same time, all servers must keep their votes for
/// their return. So this server watches the external voters for a moment before it leaves.
///
/// Two StatefulSets may watch each other. The StatefulSet with the lowest address watches for a
/// shorter time, and leaves first. The other StatefulSet sees that leave, and stays.
fn by_external_voters(stop: &Progress, begun: Duration) -> Option<Step> {
    let (others, external_voters) = (&stop.observed.cluster, &stop.request.external_voters);
    if external_voters.is_empty() {
        return None;
    }
    let has_lowest_address = others.voters().first() < external_voters.first();
    let watch = WATCH_EXTERNAL * if has_lowest_address { 1 } else { 2 };
    let go_on = others.go_on(external_voters);
    if go_on && stop.since(begun) >= watch {
        return None;
    }
    let have_left = !external_voters.is_subset(&others.voters());
    let is_late = if go_on {
        stop.has_at_most(MIN_LEAVE)
    } else {
        stop.must_leave_now()
    };
    if have_left || is_late || stop.since(begun) >= EXTERNAL_TIMEOUT {
        return Some(Step::End(End::Stay(WhyStay::ExternalVotersStop)));
    }
    Some(Step::Wait)
}

/// Waits until the other voters keep a quorum after this server has left, and until servers that
/// have just joined vote too.
fn by_quorum(stop: &Progress) -> Option<Step> {
    let others = &stop.observed.cluster;
    let keeps_quorum = others.keep_quorum_after_leave();
    // If the quorum needs a server that does not vote yet, no leave is possible before it votes. So
    // this wait may also use the time that is reserved for the leave.
    let needs_votes = others.has_joining() && !keeps_quorum;
    if stop.may_wait() && (!keeps_quorum || others.has_joining() || stop.has_just_stalled())
        || !keeps_quorum && stop.is_early() && stop.can_others_recover()
        || needs_votes && stop.can_others_recover() && !stop.has_at_most(STOP_RESERVE)
    {
        return Some(Step::Wait);
    }
    (!keeps_quorum).then_some(Step::End(End::GiveUp))
}

/// Whether a server that stops at the same time may still need this server to remove it.
fn may_let_others_leave(stop: &Progress) -> bool {
    let waited = stop.since(stop.others_first.unwrap_or(stop.now));
    waited < STOP_SKEW + REMOVED_AFTER && !stop.has_at_most(REMOVED_AFTER + STOP_RESERVE)
}

/// Whether no other voter has begun to leave, although this server has waited for [`STOP_SKEW`].
fn is_nobody_else_leaving(stop: &Progress) -> bool {
    let has_waited = stop
        .others_first
        .is_some_and(|begun| stop.since(begun) >= STOP_SKEW);
    has_waited && stop.observed.leaving == Leaving::Nobody
}

#[cfg(test)]
mod tests;
