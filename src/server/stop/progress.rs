//! What a server that stops knows, and what it has done so far. The [rules](super::rules) read only
//! this. Times count from the beginning of the stop.

use super::cause::Plan;
use super::rules::{self, WhyRestart};
use super::stall::StallDetector;
use crate::server::view::{Answer, ClusterView, Servers};
use crate::volume::Snapshot;
use std::time::Duration;

/// What is known of a stop from its beginning.
#[derive(Debug, Clone, Default)]
pub struct Request {
    pub plan: Plan,
    pub grace_period: Duration,
    /// Only a Pod gets requests from Services.
    pub is_in_pod: bool,
    /// False in a scale-down, and with `--leave=always`.
    pub is_expected_back: bool,
    /// Whether the server may never return, so that a leave it gives up would be lost for good.
    pub is_permanent: bool,
    /// Whether the server's own Service has a new address.
    pub has_moved: bool,
    /// The voters outside of this StatefulSet, if the whole StatefulSet stops and they continue the
    /// cluster. Otherwise empty.
    pub external_voters: Servers,
}

/// The cluster at one moment, and what Kubernetes and gossip add.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    pub cluster: ClusterView,
    pub siblings: Siblings,
    /// For a leave: whether gossip shows another leave, 5 s before its removal. For a restart:
    /// whether a server that was scaled down is still a Raft peer.
    pub leaving: Leaving,
    /// Whether the servers are being uninstalled, so that no wait for the others can succeed.
    pub is_uninstalled: bool,
    /// The voters that accept no connections. Probed only when it could confirm a stall.
    pub down: Servers,
    /// The recent snapshots in this server's data directory.
    pub snapshots: Vec<Snapshot>,
}

/// What the other servers of this StatefulSet do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Siblings {
    /// Nothing shows that all of them stop.
    #[default]
    MayRun,
    /// The Kubernetes API says that all their Pods are being deleted.
    AllStop,
    /// Some answer at their Pods, but not at the addresses that Raft has.
    HaveMoved,
    /// The StatefulSet cannot be read, and this server has the first ordinal.
    FirstIsThis,
    /// The StatefulSet cannot be read, and the server with the first ordinal answers.
    FirstAnswers,
    /// The StatefulSet cannot be read, and the server with the first ordinal does not run.
    FirstIsSilent,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Leaving {
    #[default]
    Unknown,
    Nobody,
    Somebody,
}

/// The result of a request for the restart lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lock {
    Taken,
    HeldBy(String),
    /// There is no lock, or no right to take it.
    Skipped,
    /// The API server responded with 429.
    Throttled,
    /// The Kubernetes API has failed.
    Unknown,
}

#[derive(Debug, Clone, Default)]
pub struct Progress {
    pub request: Request,
    pub now: Duration,
    /// The latest observation.
    pub observed: Observation,
    /// When this server began to observe, or last offered leadership.
    pub waits_since: Duration,
    /// The last times at which this server may have had a leader, it told its Raft peers, and it
    /// was known whether others leave.
    pub last_leader: Duration,
    pub last_peers: Duration,
    pub last_leaving: Duration,
    /// When the cluster last could not spare a voter, or had a server that did not vote yet.
    pub last_degraded: Option<Duration>,
    /// When the others last were no majority, if a voter that stored nothing was ever the cause.
    pub last_stall: Option<Duration>,
    /// Detects that the cluster cannot commit even with this server.
    pub stall: StallDetector,
    /// Whether the first ordinal was silent in any observation. It may have returned since.
    pub first_was_silent: bool,
    /// Whether another server has led at any time during this stop.
    pub has_followed: bool,
    /// Whether this server has offered leadership since it became the leader.
    pub has_offered: bool,
    /// The last result for the restart lock, and since when it has been the same.
    pub lock: Option<Lock>,
    pub lock_since: Duration,
    /// Since when the requests for the lock fail. A failure does not replace a known holder.
    pub lock_fails_since: Option<Duration>,
    /// When the wait for the restart lock has ended.
    pub lock_ended: Option<Duration>,
    /// Since when this server lets the others leave first.
    pub others_first: Option<Duration>,
    /// Why a server that was meant to leave restarts instead.
    pub keeps_vote: Option<WhyRestart>,
}

impl Progress {
    pub fn new(request: Request, now: Duration) -> Self {
        Self {
            request,
            now,
            waits_since: now,
            last_leader: now,
            last_peers: now,
            last_leaving: now,
            ..Self::default()
        }
    }

    pub fn note(&mut self, observed: Observation, now: Duration) {
        let cluster = &observed.cluster;
        self.now = now;
        self.first_was_silent |= observed.siblings == Siblings::FirstIsSilent;
        self.has_followed |= cluster.answer.leader().is_some() && !cluster.leads();
        self.has_offered &= cluster.leads();
        if !matches!(cluster.answer, Answer::NoLeader | Answer::Refused) {
            self.last_leader = now;
        }
        if cluster.peers.is_some() {
            self.last_peers = now;
        }
        if observed.leaving != Leaving::Unknown {
            self.last_leaving = now;
        }
        if cluster.has_joining() || !cluster.allow_restart() {
            self.last_degraded = Some(now);
        }
        if !cluster.allow_restart() && (self.last_stall.is_some() || !cluster.behind().is_empty()) {
            self.last_stall = Some(now);
        }
        self.stall
            .update(cluster, &observed.down, &observed.snapshots, now);
        self.observed = observed;
    }

    /// An accepted offer of leadership counts as another leader, since leadership may return before
    /// the next observation.
    pub fn note_offer(&mut self, is_accepted: bool, now: Duration) {
        self.has_offered = true;
        self.has_followed |= is_accepted;
        self.waits_since = now;
    }

    pub fn note_lock(&mut self, lock: Lock, now: Duration) {
        self.now = now;
        let has_failed = matches!(lock, Lock::Unknown | Lock::Throttled);
        let mut since = self.lock_fails_since.unwrap_or(now);
        if lock == Lock::Throttled {
            since = since.max(now.min(rules::last_throttle_extension(self.request.grace_period)));
        }
        self.lock_fails_since = has_failed.then_some(since);
        if has_failed {
            self.lock.get_or_insert(Lock::Unknown);
        } else if self.lock.replace(lock) != self.lock {
            self.lock_since = now;
        }
        self.lock_ended = (!rules::waits_for_lock(self)).then_some(now);
    }

    pub fn since(&self, time: Duration) -> Duration {
        self.now.saturating_sub(time)
    }

    /// Whether no more than `reserve` is left of the grace period.
    pub fn has_at_most(&self, reserve: Duration) -> bool {
        self.now + reserve >= self.request.grace_period
    }
}
