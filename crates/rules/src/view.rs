//! Observations of this server, its disk and its peers, as plain data. [`super::quorum`] computes
//! majorities from them.
//!
//! `None` means unknown unless documented otherwise, and is never evidence of a fault.

use convene_consul::LogPosition;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

/// A set of servers, identified by their RPC addresses.
pub type ServerAddrs = BTreeSet<SocketAddr>;

/// The result of querying the local agent for the leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LeaderStatus {
    Leader(SocketAddr),
    NoLeader,
    /// The agent is a client, and cannot reach any server.
    NoServer,
    /// The connection was refused: the agent is starting or has exited.
    Refused,
    /// The request timed out.
    TimedOut,
    /// The agent is running, but rejected the request because of a rate or connection limit.
    RateLimited,
    /// convene could not send the request, for example because it lacks a certificate.
    #[default]
    Unknown,
}

/// The Raft status that a server reported on its RPC port.
#[derive(Debug, Clone, Default)]
pub struct ServerStatus {
    /// `None` if the server reports no leader.
    pub leader: Option<SocketAddr>,
    pub peers: Option<ServerAddrs>,
    pub last_log: Option<LogPosition>,
    /// Whether the server was contacted by a leader, or granted a vote, within the last second.
    pub has_fresh_contact: bool,
}

/// The cluster as observed from this server.
#[derive(Debug, Clone, Default)]
pub struct ClusterView {
    /// The addresses under which this server may appear in the Raft configuration.
    pub own_addresses: ServerAddrs,
    pub leader_status: LeaderStatus,
    /// The position of the last entry in this server's log.
    pub last_log: Option<LogPosition>,
    /// The Raft peers, including this server. Empty if it never joined a cluster.
    pub peers: Option<ServerAddrs>,
    /// The peers that are known to be non-voters. With ACLs, this needs `operator:read`.
    ///
    /// If the query fails, all peers count as voters. While a server awaits its promotion, that can
    /// let another one stop too early, which pauses writes but loses none. Waiting instead would
    /// delay every shutdown without a token for the whole grace period.
    pub non_voters: ServerAddrs,
    /// The other servers that responded. The leader is queried before its followers.
    pub others: BTreeMap<SocketAddr, ServerStatus>,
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
pub enum ReplicationStatus {
    Leader,
    CaughtUp,
    Behind,
    NoLeader,
    Unknown,
}

/// Whether the cluster commits log entries, counting this server's vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Commits {
    /// A majority has the leader's whole log. This includes an idle cluster.
    Working,
    /// No majority has entries beyond this position, and the leader is ahead, blocked or missing.
    StalledAt(LogPosition),
    Unknown,
}

/// The health of this server's disk, as measured by convene's periodic write and fsync.
#[derive(Debug, Clone, Default)]
pub struct DiskView {
    /// How long the pending fsync has been blocked. Zero if none is pending.
    pub current_fsync_wait: Duration,
    /// The total time that writes were blocked within the last [`Self::WINDOW`].
    pub recent_fsync_wait: Duration,
    /// The error of the last write. `None` if it succeeded.
    pub error: Option<String>,
    /// `--disk-timeout`. `None` if the user disabled it.
    pub timeout: Option<Duration>,
    /// Time since the volume's block device last completed a write, from any process. `None` if the
    /// kernel has no counter for the device.
    pub device_idle: Option<Duration>,
}

/// The `/disk` response of a server that has just completed an fsync.
///
/// Different versions of convene exchange this during an upgrade, so the JSON must stay compatible.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PeerDiskStatus {
    /// The addresses under which the server may appear in the Raft configuration.
    pub addresses: ServerAddrs,
    /// The leader that the server's agent reports. Proves that the agent runs, and identifies its
    /// cluster.
    pub leader: Option<SocketAddr>,
    /// The leader's term and the server's last log index, if the server is starved: it was
    /// restarted after its volume had been full, and has received no entries since.
    pub starved_at: Option<LogPosition>,
    /// The total time that the server has recently spent waiting for fsync.
    #[serde(rename = "busy")]
    pub recent_fsync_wait: Duration,
}

impl LeaderStatus {
    pub fn leader(self) -> Option<SocketAddr> {
        match self {
            Self::Leader(leader) => Some(leader),
            _ => None,
        }
    }

    /// Whether the query failed in a way that reveals nothing about the agent's health.
    pub fn is_unknown(self) -> bool {
        matches!(self, Self::RateLimited | Self::Unknown)
    }
}

impl From<Option<SocketAddr>> for LeaderStatus {
    fn from(leader: Option<SocketAddr>) -> Self {
        leader.map_or(Self::NoLeader, Self::Leader)
    }
}

impl ClusterView {
    pub fn is_leader(&self) -> bool {
        self.leader_status
            .leader()
            .is_some_and(|leader| self.own_addresses.contains(&leader))
    }

    /// The term of the last entry in this server's log.
    pub fn term(&self) -> Option<u64> {
        self.last_log.map(|(term, _)| term)
    }

    pub fn leader_last_log(&self) -> Option<LogPosition> {
        if self.is_leader() {
            return self.last_log;
        }
        self.status_from_leader()?.last_log
    }

    /// The status that the leader itself reported. `None` if this server is the leader, or if no
    /// leader responded.
    fn status_from_leader(&self) -> Option<&ServerStatus> {
        self.others.get(&self.leader_status.leader()?)
    }

    pub fn replication_status(&self) -> ReplicationStatus {
        match self.status_from_leader() {
            _ if self.is_leader() => ReplicationStatus::Leader,
            None if self.leader_status == LeaderStatus::NoLeader => ReplicationStatus::NoLeader,
            Some(leader) if self.last_log.is_some() && self.last_log < leader.last_log => {
                ReplicationStatus::Behind
            }
            // The supposed leader does not report itself as the leader, so there is none. This
            // happens when a server cannot persist entries: it steps down as soon as it is elected,
            // while its followers still report it as the leader.
            Some(leader) if leader.leader != self.leader_status.leader() => {
                ReplicationStatus::NoLeader
            }
            Some(leader) if self.last_log.and(leader.last_log).is_some() => {
                ReplicationStatus::CaughtUp
            }
            _ => ReplicationStatus::Unknown,
        }
    }
}

impl DiskView {
    /// The period over which [`Self::recent_fsync_wait`] is summed.
    pub const WINDOW: Duration = Duration::from_secs(10);

    pub fn is_hung(&self) -> bool {
        self.timeout
            .is_some_and(|timeout| self.current_fsync_wait >= timeout)
    }

    /// Whether the block device still completes writes. A pending fsync is then queued behind other
    /// I/O, such as a snapshot, and the disk is busy rather than hung.
    pub fn is_device_progressing(&self) -> bool {
        // Shorter than the default `--disk-timeout`, so that a single completed write on an
        // otherwise hung device, such as a journal commit, delays detection by less than a full
        // timeout.
        const MAX_IDLE: Duration = Duration::from_secs(5);
        let max_idle = self.timeout.unwrap_or(MAX_IDLE).min(MAX_IDLE);
        self.device_idle.is_some_and(|idle| idle < max_idle)
    }
}
