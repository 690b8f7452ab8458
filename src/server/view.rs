//! Observations of this server, its disk and its peers, as plain data. [`super::observe`] collects
//! them, and [`super::quorum`] computes majorities from them.
//!
//! `None` means unknown unless documented otherwise, and is never evidence of a fault.

use convene_consul::rpc::LogEnd;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

/// A set of servers, identified by their RPC addresses.
pub type Servers = BTreeSet<SocketAddr>;

/// The result of querying the local agent for the leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Answer {
    Leader(SocketAddr),
    NoLeader,
    /// The agent is a client, and cannot reach any server.
    NoServer,
    /// The connection was refused: the agent is starting or has exited.
    Refused,
    /// The request timed out.
    Silent,
    /// The agent is running, but rejected the request because of a rate or connection limit.
    Limited,
    /// convene could not send the request, for example because it lacks a certificate.
    #[default]
    Unknown,
}

/// The Raft status that a server reported on its RPC port.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// `None` if the server reports no leader.
    pub leader: Option<SocketAddr>,
    pub peers: Option<Servers>,
    pub log_end: Option<LogEnd>,
    /// Whether the server was contacted by a leader, or granted a vote, within the last second.
    pub has_fresh_contact: bool,
}

/// The cluster as observed from this server.
#[derive(Debug, Clone, Default)]
pub struct ClusterView {
    /// The addresses under which this server may appear in the Raft configuration.
    pub own: Servers,
    pub answer: Answer,
    pub log_end: Option<LogEnd>,
    /// The Raft peers, including this server. Empty if it never joined a cluster.
    pub peers: Option<Servers>,
    /// The peers that are known to be non-voters. With ACLs, this needs `operator:read`.
    pub non_voters: Servers,
    /// The other servers that responded. The leader is queried before its followers.
    pub others: BTreeMap<SocketAddr, Report>,
    /// Whether the leader is known not to process writes, for example while it waits for its disk.
    pub is_leader_blocked: bool,
}

/// This server's StatefulSet and its Pods, as returned by the Kubernetes API.
#[derive(Debug, Clone, Default)]
pub struct Replicas {
    pub stateful_set: StatefulSet,
    /// The desired number of replicas.
    pub count: usize,
    pub pods: Vec<Pod>,
}

/// How this server's log compares with the leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    Leads,
    Level,
    Behind,
    NoLeader,
    Unknown,
}

/// Whether the cluster commits log entries, counting this server's vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Commits {
    /// A majority has the leader's whole log. This includes an idle cluster.
    Working,
    /// No majority has entries beyond this one, and the leader is ahead, blocked or missing.
    StalledAt(LogEnd),
    Unknown,
}

/// The health of this server's disk, as measured by convene's periodic write and fsync.
#[derive(Debug, Clone, Default)]
pub struct DiskView {
    /// How long the pending write has been blocked.
    pub waited: Duration,
    /// The total time that writes were blocked within the last [`Self::WINDOW`].
    pub busy: Duration,
    /// The error of the last write. `None` if it succeeded.
    pub error: Option<String>,
    /// `--disk-timeout`. `None` if the user disabled it.
    pub timeout: Option<Duration>,
    /// Time since the volume's block device last completed a write, from any process. `None` if the
    /// kernel has no counter for the device.
    pub device_idle: Option<Duration>,
}

impl Answer {
    pub fn leader(self) -> Option<SocketAddr> {
        match self {
            Self::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    pub fn is_unknown(self) -> bool {
        matches!(self, Self::Limited | Self::Unknown)
    }
}

impl From<Option<SocketAddr>> for Answer {
    fn from(leader: Option<SocketAddr>) -> Self {
        leader.map_or(Self::NoLeader, Self::Leader)
    }
}

impl ClusterView {
    pub fn leads(&self) -> bool {
        self.answer
            .leader()
            .is_some_and(|leader| self.own.contains(&leader))
    }

    /// The term of the last entry in this server's log.
    pub fn term(&self) -> Option<u64> {
        self.log_end.map(|(term, _)| term)
    }

    pub fn leaders_end(&self) -> Option<LogEnd> {
        if self.leads() {
            return self.log_end;
        }
        self.leaders_report()?.log_end
    }

    fn leaders_report(&self) -> Option<&Report> {
        self.others.get(&self.answer.leader()?)
    }

    pub fn position(&self) -> Position {
        match self.leaders_report() {
            _ if self.leads() => Position::Leads,
            None if self.answer == Answer::NoLeader => Position::NoLeader,
            Some(leader) if self.log_end.is_some() && self.log_end < leader.log_end => {
                Position::Behind
            }
            // A server that cannot persist entries steps down as soon as it is elected, but its
            // followers still report it as the leader.
            Some(leader) if leader.leader != self.answer.leader() => Position::NoLeader,
            Some(leader) if self.log_end.and(leader.log_end).is_some() => Position::Level,
            _ => Position::Unknown,
        }
    }
}

impl DiskView {
    pub const WINDOW: Duration = Duration::from_secs(10);

    pub fn hangs(&self) -> bool {
        self.timeout.is_some_and(|timeout| self.waited >= timeout)
    }

    /// Whether the block device still completes writes. A pending fsync is then queued behind other
    /// I/O, such as a snapshot, and the disk is busy rather than hung.
    pub fn is_device_progressing(&self) -> bool {
        // Shorter than the default timeout, so that a stray journal commit on an otherwise hung
        // device does not restart the whole countdown.
        const MAX_IDLE: Duration = Duration::from_secs(5);
        let max_idle = self.timeout.unwrap_or(MAX_IDLE).min(MAX_IDLE);
        self.device_idle.is_some_and(|idle| idle < max_idle)
    }
}
