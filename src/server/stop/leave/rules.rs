//! Decides whether a server that is meant to leave really leaves, and when. This code only
//! computes: it reads and writes nothing. [`next_step`] tests these rules in this order:
//!
//! | | situation | step |
//! |---|---|---|
//! | | All other servers have left. | Wait until they have stopped, and stay. |
//! | * | convene may not read the StatefulSet. | See "The first ordinal" below. |
//! | | This server leads. | Offer leadership to a lower ordinal. |
//! | | Services may still send requests to this Pod. | Wait. |
//! | * | The Pods of all other servers are being deleted too. | Stay. |
//! | | This server has not asked for the restart lock. | Ask for the lock. |
//! | * | Another server keeps the restart lock. | Restart. |
//! | | The external voters stop too. | Stay. |
//! | | The other voters would have no quorum. | Wait, and in the end give up. |
//! | | Another server has joined, and does not vote yet. | Wait while there is time. |
//! | | This server still leads, and has no lock. | Let the others leave first. |
//! | | None of these applies. | Leave. |
//!
//! The rules with * apply only to a server that [is expected back](LeaveRequest::is_expected_back).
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
//! | has the first ordinal | Keep the vote: transfer leadership, and restart. |
//! | sees the first ordinal stop | Stay. If this server ran on, the cluster would keep a leader, whose autopilot would remove the first ordinal. |
//! | sees the first ordinal run for some seconds | Go on with the rules above, and so leave. |
//!
//! # Several servers leave at once
//!
//! Without the restart lock, servers can leave at the same time. That is safe as long as the leader
//! stays, since only the leader can remove a server. But Consul lets a leader that leaves choose
//! any successor, even a server that is leaving too. So the leader first offers leadership to a
//! lower ordinal, which a scale-down keeps. If that fails, the leader leaves last.

use crate::server::stop::leadership::NextLeader;
use crate::server::stop::other_voters::OtherVoters;
pub use crate::server::stop::steps::Lock;
use crate::server::stop::{LEADERLESS_TIMEOUT, LEAVE_RESERVE, STOP_RESERVE};
use convene_consul::quorum::is_majority;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// How long the others may take to remove a server that leaves. They do so as soon as gossip tells
/// them, which takes half a second, or 5.4 s if the agent also leaves the WAN.
pub(super) const REMOVED_AFTER: Duration = Duration::from_secs(6);
/// How long kube-proxy may take until no Service sends requests to a Pod that was deleted.
const SERVICE_DELAY: Duration = Duration::from_secs(2);
/// How much later than this server another one may begin to stop, if Kubernetes deletes both Pods
/// at once.
const STOP_SKEW: Duration = Duration::from_secs(3);
/// How long a server watches the external voters before it leaves the cluster to them.
const WATCH_EXTERNAL: Duration = Duration::from_secs(1);
/// How long a server waits until most external voters see a leader. Then it keeps its vote.
const EXTERNAL_TIMEOUT: Duration = Duration::from_secs(10);
/// With fewer voters, a restart costs the quorum, so even the first ordinal leaves.
const VOTERS_FOR_RESTART: usize = 3;

/// What is known of a leave from its beginning.
#[derive(Debug, Clone, Default)]
pub struct LeaveRequest {
    pub grace_period: Duration,
    /// Only a Pod gets requests from Services.
    pub is_in_pod: bool,
    /// Turns the rules with * on. False in a scale-down, and with `--leave=always`.
    pub is_expected_back: bool,
    /// The voters outside of this StatefulSet, if the whole StatefulSet stops and they continue the
    /// cluster. Otherwise empty.
    pub external_voters: BTreeSet<SocketAddr>,
}

/// The state of the cluster at one moment.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    pub others: OtherVoters,
    pub leader: Leader,
    pub other_peers: OtherPeers,
    pub siblings: Siblings,
    pub leaving: Leaving,
    /// Whether the servers are being uninstalled, so that no wait for the others can succeed.
    pub is_uninstalled: bool,
}

/// The leader that this server's agent names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Leader {
    #[default]
    None,
    This,
    Another,
}

/// Whether this server's agent still lists other Raft peers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OtherPeers {
    #[default]
    Listed,
    /// All others have left. Some still run, and must learn that from this server.
    LeftButRun,
    /// All others have left and stopped.
    LeftAndStopped,
}

/// Whether the other servers of this StatefulSet stop too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Siblings {
    /// Nothing shows that all of them stop.
    #[default]
    MayRun,
    /// The Kubernetes API says that all their Pods are being deleted.
    AllStop,
    /// The StatefulSet cannot be read, and this server has the first ordinal.
    FirstIsThis,
    /// The StatefulSet cannot be read, and the server with the first ordinal answers.
    FirstAnswers,
    /// The StatefulSet cannot be read, and the server with the first ordinal does not run.
    FirstIsSilent,
}

/// Whether another voter has begun to leave. A server first leaves the WAN, so gossip shows that
/// 5 s before its removal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Leaving {
    #[default]
    Unknown,
    Nobody,
    Somebody,
}

/// The situation of a server that is meant to leave. Times count from the beginning of its stop.
#[derive(Debug, Clone, Default)]
pub struct LeaveFacts {
    pub request: LeaveRequest,
    /// The latest observation.
    pub observed: Observation,
    now: Duration,
    /// Whether the first ordinal was silent in any observation. It may have returned since.
    first_was_silent: bool,
    /// When this server last saw a leader, or else began to observe.
    last_leader: Duration,
    /// When the cluster last could not spare a voter, or had a server that did not vote yet. The
    /// first ordinal delays its own stop for that long.
    last_degraded: Option<Duration>,
    /// Whether another server has led at any time during this stop.
    has_followed: bool,
    /// Whether this server has offered leadership since it became the leader.
    has_offered: bool,
    /// How and when the wait for the restart lock has ended.
    lock: Option<(Lock, Duration)>,
    /// Since when this server lets the others leave first.
    others_first: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaveStep {
    Wait,
    /// Transfer leadership to such a server, if there is one.
    OfferLeadership(NextLeader),
    TakeLock,
    /// Wait as the leader, so that others can leave.
    LetOthersLeave,
    Leave,
    /// Keep the vote, and stop when the others have a quorum without this server.
    Restart(WhyRestart),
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhyStay {
    /// All other servers have left.
    Last,
    /// This server has the first ordinal, and a leader that stops too has transferred leadership to
    /// this server.
    LeaderStops,
    /// The server with the first ordinal does not run, so all servers may be stopping.
    FirstStops,
    /// The Pods of all servers are being deleted.
    AllStop,
    /// The voters outside of this StatefulSet stop too.
    ExternalVotersStop,
}

impl LeaveFacts {
    pub fn new(request: LeaveRequest, now: Duration) -> Self {
        Self {
            request,
            now,
            last_leader: now,
            ..Self::default()
        }
    }

    /// Takes a new observation.
    pub fn note(&mut self, observed: Observation, now: Duration) {
        self.now = now;
        self.first_was_silent |= observed.siblings == Siblings::FirstIsSilent;
        self.has_followed |= observed.leader == Leader::Another;
        self.has_offered &= observed.leader == Leader::This;
        if observed.leader != Leader::None {
            self.last_leader = now;
        }
        if observed.others.joining || !observed.others.allow_restart() {
            self.last_degraded = Some(now);
        }
        self.observed = observed;
    }

    /// [`LeaveStep::OfferLeadership`] was done. An accepted offer counts as another leader, since
    /// leadership may return before the next observation.
    pub fn note_offer(&mut self, is_accepted: bool) {
        self.has_offered = true;
        self.has_followed |= is_accepted;
    }

    /// [`LeaveStep::TakeLock`] was done.
    pub fn note_lock(&mut self, lock: Lock, now: Duration) {
        self.lock = Some((lock, now));
    }

    /// [`LeaveStep::LetOthersLeave`] was done.
    pub fn note_others_first(&mut self) {
        self.others_first.get_or_insert(self.now);
    }

    /// Since when this server lets the others leave first.
    pub fn others_first(&self) -> Option<Duration> {
        self.others_first
    }

    fn since(&self, time: Duration) -> Duration {
        self.now.saturating_sub(time)
    }

    /// Whether no more than `reserve` is left of the grace period.
    fn has_at_most(&self, reserve: Duration) -> bool {
        self.now + reserve >= self.request.grace_period
    }

    /// Whether the rest of the grace period is needed for the leave itself.
    fn must_leave_now(&self) -> bool {
        self.has_at_most(LEAVE_RESERVE + STOP_RESERVE)
    }

    /// False if the servers are being uninstalled, or have had no leader for long.
    fn can_others_recover(&self) -> bool {
        !self.observed.is_uninstalled && self.since(self.last_leader) < LEADERLESS_TIMEOUT
    }

    /// Whether a wait for the other servers can succeed, and there is time for it.
    fn may_wait(&self) -> bool {
        !self.must_leave_now() && self.can_others_recover()
    }

    /// Whether this server leads, and has not tried to transfer leadership yet.
    fn must_offer(&self) -> bool {
        self.observed.leader == Leader::This && !self.has_offered
    }

    /// Whether a Service may still send requests to this Pod.
    fn still_serves(&self) -> bool {
        self.request.is_in_pod && self.now < SERVICE_DELAY && !self.must_leave_now()
    }
}

/// Returns what a server that is meant to leave does next.
pub fn next_step(facts: &LeaveFacts) -> LeaveStep {
    let LeaveFacts {
        request, observed, ..
    } = facts;
    match observed.other_peers {
        OtherPeers::LeftButRun if may_let_others_leave(facts) => return LeaveStep::LetOthersLeave,
        OtherPeers::LeftButRun | OtherPeers::LeftAndStopped => {
            return LeaveStep::Stay(WhyStay::Last);
        }
        OtherPeers::Listed => {}
    }
    if let Some(step) = by_first_ordinal(facts) {
        return step;
    }
    if facts.must_offer() {
        return LeaveStep::OfferLeadership(NextLeader::LowerOrdinal);
    }
    if facts.still_serves() {
        return LeaveStep::Wait;
    }
    let Some((lock, locked_at)) = facts.lock else {
        if request.is_expected_back && observed.siblings == Siblings::AllStop {
            return LeaveStep::Stay(WhyStay::AllStop);
        }
        return LeaveStep::TakeLock;
    };
    if request.is_expected_back && lock == Lock::HeldByAnother {
        return LeaveStep::Restart(WhyRestart::LockHeld);
    }
    if let Some(step) = by_external_voters(facts, locked_at) {
        return step;
    }
    let leaves_last = observed.leader == Leader::This
        && lock != Lock::Taken
        && may_let_others_leave(facts)
        && !is_nobody_else_leaving(facts);
    match by_quorum(facts) {
        // A server that leaves stops answering before it is removed. So the quorum seems to be lost
        // for a moment, which must not end the leader's wait.
        _ if leaves_last && facts.others_first.is_some() => LeaveStep::LetOthersLeave,
        Some(step) => step,
        None if leaves_last => LeaveStep::LetOthersLeave,
        None => LeaveStep::Leave,
    }
}

/// Tells a stop of all servers from a scale-down, without reading the StatefulSet. `None` if the
/// other rules decide.
fn by_first_ordinal(facts: &LeaveFacts) -> Option<LeaveStep> {
    let observed = &facts.observed;
    if !facts.request.is_expected_back || observed.others.voters.len() < VOTERS_FOR_RESTART {
        return None;
    }
    match observed.siblings {
        Siblings::FirstIsThis => Some(as_first_ordinal(facts)),
        _ if facts.first_was_silent && facts.still_serves() => Some(LeaveStep::Wait),
        _ if facts.first_was_silent => Some(LeaveStep::Stay(WhyStay::FirstStops)),
        Siblings::FirstAnswers if may_first_still_stop(facts) && !facts.must_offer() => {
            Some(LeaveStep::Wait)
        }
        _ => None,
    }
}

/// Whether the first ordinal may be stopping too, although it still answers. Its stop can begin
/// later than this server's, and it then waits for its Services and for a healthy cluster.
fn may_first_still_stop(facts: &LeaveFacts) -> bool {
    let may_serve =
        facts.now < SERVICE_DELAY + STOP_SKEW && !facts.has_at_most(REMOVED_AFTER + STOP_RESERVE);
    let may_have_waited = facts
        .last_degraded
        .is_some_and(|time| facts.since(time) < STOP_SKEW);
    may_serve || may_have_waited && facts.may_wait()
}

/// Returns the next step of a first ordinal that may not read its StatefulSet. It keeps its vote.
fn as_first_ordinal(facts: &LeaveFacts) -> LeaveStep {
    let observed = &facts.observed;
    // Servers that have begun to leave need this server's vote for their removal.
    if observed.leaving == Leaving::Somebody && !facts.must_leave_now() {
        return LeaveStep::Wait;
    }
    // If this server became the leader during its stop, the former leader stops too. If the rest
    // has no majority without the two, a restart would wait in vain. Also, a new leader could
    // acknowledge writes that this server lacks. So this server keeps leadership, and stops now.
    let voters = observed.others.voters.len();
    let keeps_leadership =
        observed.leader == Leader::This && facts.has_followed && !is_majority(voters - 2, voters);
    if facts.must_offer() && !facts.has_followed {
        LeaveStep::OfferLeadership(NextLeader::RestartsLast)
    } else if facts.still_serves() {
        LeaveStep::Wait
    } else if keeps_leadership {
        LeaveStep::Stay(WhyStay::LeaderStops)
    } else {
        LeaveStep::Restart(WhyRestart::FirstOrdinal)
    }
}

/// If all StatefulSets of the cluster stop at the same time, all servers must keep their votes for
/// their return. So this server watches the external voters for a moment before it leaves.
///
/// Two StatefulSets may watch each other. The StatefulSet with the lowest address watches for a
/// shorter time, and leaves first. The other StatefulSet sees that leave, and stays.
fn by_external_voters(facts: &LeaveFacts, begun: Duration) -> Option<LeaveStep> {
    let (others, external_voters) = (&facts.observed.others, &facts.request.external_voters);
    if external_voters.is_empty() {
        return None;
    }
    let has_lowest_address = others.voters.first() < external_voters.first();
    let watch = WATCH_EXTERNAL * if has_lowest_address { 1 } else { 2 };
    let go_on = others.go_on(external_voters);
    if go_on && facts.since(begun) >= watch {
        return None;
    }
    let have_left = !external_voters.is_subset(&others.voters);
    if have_left || facts.must_leave_now() || facts.since(begun) >= EXTERNAL_TIMEOUT {
        return Some(LeaveStep::Stay(WhyStay::ExternalVotersStop));
    }
    Some(LeaveStep::Wait)
}

/// Waits until the other voters keep a quorum after this server has left, and until servers that
/// have just joined vote too.
fn by_quorum(facts: &LeaveFacts) -> Option<LeaveStep> {
    let others = &facts.observed.others;
    let keeps_quorum = others.keep_quorum_after_leave();
    // If the quorum needs a server that does not vote yet, no leave is possible before it votes. So
    // this wait may also use the time that is reserved for the leave.
    let needs_votes = others.joining && !keeps_quorum;
    if facts.may_wait() && (!keeps_quorum || others.joining)
        || needs_votes && facts.can_others_recover() && !facts.has_at_most(STOP_RESERVE)
    {
        return Some(LeaveStep::Wait);
    }
    (!keeps_quorum).then_some(LeaveStep::GiveUp)
}

/// Whether a server that stops at the same time may still need this server to remove it.
fn may_let_others_leave(facts: &LeaveFacts) -> bool {
    let waited = facts.since(facts.others_first.unwrap_or(facts.now));
    waited < STOP_SKEW + REMOVED_AFTER && !facts.has_at_most(REMOVED_AFTER + STOP_RESERVE)
}

/// Whether no other voter has begun to leave, although this server has waited for [`STOP_SKEW`].
fn is_nobody_else_leaving(facts: &LeaveFacts) -> bool {
    let has_waited = facts
        .others_first
        .is_some_and(|begun| facts.since(begun) >= STOP_SKEW);
    has_waited && facts.observed.leaving == Leaving::Nobody
}

#[cfg(test)]
mod tests;
