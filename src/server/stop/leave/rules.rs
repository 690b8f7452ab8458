//! Decides what a server does next on its way out of the cluster. This code only computes: it reads
//! and writes nothing. [`next_step`] tests these rules in this order:
//!
//! | situation | step |
//! |---|---|
//! | No other server is left. | Wait until the others have stopped, and stay. |
//! | It may stay, the StatefulSet cannot be read, and this server has the first ordinal. | Hand leadership over, and restart. |
//! | The same, but another server has the first ordinal, and was silent. | Stay. |
//! | The same, but that server answers. | Offer it leadership, and watch it for some seconds. |
//! | This server leads. | Offer leadership to a lower number. |
//! | It may stay, and the Pods of all servers are being deleted. | Stay. |
//! | This server has not asked for the restart lock. | Ask for it. |
//! | It may stay, and another server keeps the restart lock. | Restart. |
//! | The external voters, for which this server leaves, stop too. | Stay. |
//! | The others would have no quorum, or one of them votes soon. | Wait, and at last give up. |
//! | This server still leads, and has no lock. | Let the others leave first. |
//! | | Leave. |
//!
//! A server may stay (`may_stay`) unless it is known not to return, or a person demands the leave.
//!
//! **When all servers stop at once, all keep their votes.** If they left, one disk would be the
//! whole cluster. But without the right to read the StatefulSet, that stop looks like a scale-down,
//! in which they must leave. The difference is the first ordinal, which a scale-down never stops. So
//! that server always keeps its vote, and its silence tells the others to keep theirs. They then
//! stop at once: if they waited for its return, autopilot would remove it. Until they stop, they
//! could acknowledge writes that the first ordinal lacks. So it keeps leadership that they offer it.
//!
//! **Without the restart lock, servers can leave at the same time.** That is safe as long as the
//! leader stays, since only the leader can remove a server. But a leader that leaves gives leadership
//! to any server, also to one that is leaving. So the leader first offers leadership to a lower
//! number, which a scale-down keeps. If that fails, it leaves last.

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
    pub is_in_pod: bool,
    /// Whether the server may return, and nobody has ordered it to leave.
    pub may_stay: bool,
    /// The external voters for which this server leaves, since its whole StatefulSet stops.
    pub external_voters: BTreeSet<SocketAddr>,
}

/// What one look at the cluster has shown.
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

/// The situation of a server that is meant to leave. All times count from the beginning of its stop.
#[derive(Debug, Clone, Default)]
pub struct LeaveFacts {
    pub request: LeaveRequest,
    pub observed: Observation,
    now: Duration,
    /// Whether the first ordinal was silent at any look. It may have returned since.
    first_was_silent: bool,
    /// When this server last saw a leader, or else began to look.
    last_leader: Duration,
    /// When this server last saw a reason for which the first ordinal would delay its restart.
    last_unsettled: Option<Duration>,
    /// Whether another server has led at any look.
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
    FirstOrdinal,
    LockHeld,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhyStay {
    Last,
    /// This server has the first ordinal, and the leader has passed leadership to it.
    LeaderStops,
    FirstStops,
    AllStop,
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

    /// Takes the result of one look.
    pub fn note(&mut self, observed: Observation, now: Duration) {
        self.now = now;
        self.first_was_silent |= observed.siblings == Siblings::FirstIsSilent;
        self.has_followed |= observed.leader == Leader::Another;
        self.has_offered &= observed.leader == Leader::This;
        if observed.leader != Leader::None {
            self.last_leader = now;
        }
        if observed.others.joining || !observed.others.allow_restart() {
            self.last_unsettled = Some(now);
        }
        self.observed = observed;
    }

    /// [`LeaveStep::OfferLeadership`] was done. If another server has taken over, this one may lead again
    /// before its next look.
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
    fn has_only(&self, reserve: Duration) -> bool {
        self.now + reserve >= self.request.grace_period
    }

    /// Whether the server must leave now, if it is to leave at all.
    fn is_late(&self) -> bool {
        self.has_only(LEAVE_RESERVE + STOP_RESERVE)
    }

    /// Whether a wait for the other servers can still succeed.
    fn has_hope(&self) -> bool {
        !self.observed.is_uninstalled && self.since(self.last_leader) < LEADERLESS_TIMEOUT
    }

    /// Whether there is still time and hope for a wait for the other servers.
    fn may_wait(&self) -> bool {
        !self.is_late() && self.has_hope()
    }

    fn must_offer(&self) -> bool {
        self.observed.leader == Leader::This && !self.has_offered
    }

    /// Applications use a Service, which still sends them to this Pod for a moment.
    fn still_serves(&self) -> bool {
        self.request.is_in_pod && self.now < SERVICE_DELAY && !self.is_late()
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
        if request.may_stay && observed.siblings == Siblings::AllStop {
            return LeaveStep::Stay(WhyStay::AllStop);
        }
        return LeaveStep::TakeLock;
    };
    if request.may_stay && lock == Lock::HeldByAnother {
        return LeaveStep::Restart(WhyRestart::LockHeld);
    }
    if let Some(step) = by_external_voters(facts, locked_at) {
        return step;
    }
    let leaves_last = observed.leader == Leader::This
        && lock != Lock::Taken
        && may_let_others_leave(facts)
        && !do_all_stay(facts);
    match by_quorum(facts) {
        // Servers that leave are out of reach for a moment before they are removed.
        _ if leaves_last && facts.others_first.is_some() => LeaveStep::LetOthersLeave,
        Some(step) => step,
        None if leaves_last => LeaveStep::LetOthersLeave,
        None => LeaveStep::Leave,
    }
}

/// Tells a stop of all servers from a scale-down, without the StatefulSet.
fn by_first_ordinal(facts: &LeaveFacts) -> Option<LeaveStep> {
    let observed = &facts.observed;
    if !facts.request.may_stay || observed.others.voters.len() < VOTERS_FOR_RESTART {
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

/// Whether the first ordinal may still run although it stops together with this server.
fn may_first_still_stop(facts: &LeaveFacts) -> bool {
    let may_serve =
        facts.now < SERVICE_DELAY + STOP_SKEW && !facts.has_only(REMOVED_AFTER + STOP_RESERVE);
    let may_have_waited = facts
        .last_unsettled
        .is_some_and(|time| facts.since(time) < STOP_SKEW);
    may_serve || may_have_waited && facts.may_wait()
}

fn as_first_ordinal(facts: &LeaveFacts) -> LeaveStep {
    let observed = &facts.observed;
    // Servers that have begun to leave need this one's vote for that.
    if observed.leaving == Leaving::Somebody && !facts.is_late() {
        return LeaveStep::Wait;
    }
    // Only a server that stops gives leadership away. Without two servers, the quorum may be gone.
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
/// their return. So this server watches the external voters for a moment. If two StatefulSets
/// watch each other, the one with the first address decides first, and the others stay when they
/// see that a server has left.
fn by_external_voters(facts: &LeaveFacts, begun: Duration) -> Option<LeaveStep> {
    let (others, external_voters) = (&facts.observed.others, &facts.request.external_voters);
    if external_voters.is_empty() {
        return None;
    }
    let is_first = others.voters.first() < external_voters.first();
    let watch = WATCH_EXTERNAL * if is_first { 1 } else { 2 };
    let go_on = others.go_on(external_voters);
    if go_on && facts.since(begun) >= watch {
        return None;
    }
    let have_left = !external_voters.is_subset(&others.voters);
    if have_left || facts.is_late() || facts.since(begun) >= EXTERNAL_TIMEOUT {
        return Some(LeaveStep::Stay(WhyStay::ExternalVotersStop));
    }
    Some(LeaveStep::Wait)
}

/// Waits until the other voters keep a quorum after this server has left, and until servers that
/// have just joined vote too.
fn by_quorum(facts: &LeaveFacts) -> Option<LeaveStep> {
    let others = &facts.observed.others;
    let keeps_quorum = others.keep_quorum_after_leave();
    // Without their votes, this server cannot leave, so it needs no time for that.
    let needs_votes = others.joining && !keeps_quorum;
    if facts.may_wait() && (!keeps_quorum || others.joining)
        || needs_votes && facts.has_hope() && !facts.has_only(STOP_RESERVE)
    {
        return Some(LeaveStep::Wait);
    }
    (!keeps_quorum).then_some(LeaveStep::GiveUp)
}

/// Whether a server that stops at the same time may still need this one to remove it.
fn may_let_others_leave(facts: &LeaveFacts) -> bool {
    let waited = facts.since(facts.others_first.unwrap_or(facts.now));
    waited < STOP_SKEW + REMOVED_AFTER && !facts.has_only(REMOVED_AFTER + STOP_RESERVE)
}

/// Whether each server that stops at the same time would have begun to leave by now, and none has.
fn do_all_stay(facts: &LeaveFacts) -> bool {
    let has_waited = facts
        .others_first
        .is_some_and(|begun| facts.since(begun) >= STOP_SKEW);
    has_waited && facts.observed.leaving == Leaving::Nobody
}

#[cfg(test)]
mod tests;
