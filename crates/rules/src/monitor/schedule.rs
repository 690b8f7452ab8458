//! The monitor's tasks, and when each of them last ran.

use super::auto_repair::Repair;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A query that needs no Kubernetes access, so that probes can run it too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Query {
    /// Whether the HTTP API responds at all.
    Live,
    /// Which leader the agent reports.
    Leader,
    /// Whether gossip lists a live server. Expensive: the agent scans all members.
    Members,
    /// Whether this server is a voter and has applied the log.
    Voter,
    /// Whether this server can forward requests to the leader.
    Forwarding,
    /// The leader and last log index of every server.
    Cluster,
}

/// A unit of work that the monitor schedules: first the observations, then the actions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    Query(Query),
    /// Check whether the catalog lists this client as alive. The query goes to the leader.
    QueryCatalog,
    /// Check whether Consul accepts convene's ACL token. The query goes to the leader.
    QueryToken,
    /// Check whether a server with the read limit has applied its log.
    QueryLogProgress,
    /// Check whether this server refuses reads.
    QueryReadLimit,
    /// Fetch `/disk` from the other servers.
    QueryPeerDisks,
    /// Read the volume's free space, its snapshots and the state file, `convene/state.json`.
    ReadVolume,
    /// Check whether the per-Pod Service has a new address.
    ReadService,
    /// Read the StatefulSet's Pods, for fast failover.
    ReadPods,
    ReadAutoRepairAnnotation,
    /// Check which of the StatefulSet's Pods are reachable.
    ConnectToPods,

    /// Set the label by which the per-Pod Service selects this Pod.
    AddToService,
    /// Delete the read limit's file, and make the agent reload its config.
    LiftReadLimit,
    /// Record whether the agent persists its tokens only because of the read limit, and remove them
    /// once the limit no longer needs them.
    CheckPersistedTokens,
    /// Release the restart lock once the server is ready. From then on, periodically persist the
    /// cluster state and remove the Raft peers of scaled-down servers.
    RecordReady,
    /// Turn off autopilot's dead server cleanup as soon as Consul accepts convene's token.
    DisableAutopilotCleanup,
    /// Join the other servers so that they learn this server's address sooner than by gossip.
    AnnounceAddress,
    /// Discover servers and join them.
    Search,
    MarkUnreachablePod,
    ReplaceSlowLeader,
    ReplaceStuckLeader,
    ReplaceLimitedLeader,
    /// Log a repair that is due while auto-repair is disabled.
    ReportSkipped(Repair),
}

impl Task {
    /// The auto-repair action that this task performs. `None` for a task that runs even without
    /// auto-repair.
    pub fn repair(self) -> Option<Repair> {
        match self {
            Self::MarkUnreachablePod => Some(Repair::MarkUnreachablePod),
            Self::ReplaceSlowLeader => Some(Repair::ReplaceSlowLeader),
            Self::ReplaceStuckLeader => Some(Repair::ReplaceStuckLeader),
            Self::ReplaceLimitedLeader => Some(Repair::ReplaceLimitedLeader),
            _ => None,
        }
    }
}

/// When each task last started and finished.
#[derive(Default)]
pub struct Schedule {
    started_at: BTreeMap<Task, Duration>,
    finished_at: BTreeMap<Task, Duration>,
    running: BTreeSet<Task>,
}

impl Schedule {
    pub fn start(&mut self, task: Task, now: Duration) {
        self.started_at.insert(task, now);
        self.running.insert(task);
    }

    pub fn finish(&mut self, task: Task, now: Duration) {
        self.finished_at.insert(task, now);
        self.running.remove(&task);
    }

    /// Makes `task` due regardless of its interval.
    pub fn expedite(&mut self, task: Task) {
        self.started_at.remove(&task);
    }

    /// Whether `interval` has passed since `task` last started. A running task is never due.
    pub fn is_due(&self, task: Task, interval: Duration, now: Duration) -> bool {
        let started_at = self.started_at.get(&task);
        !self.running.contains(&task) && started_at.is_none_or(|at| *at + interval <= now)
    }

    pub fn finished_within(&self, task: Task, max_age: Duration, now: Duration) -> bool {
        self.finished_at
            .get(&task)
            .is_some_and(|at| *at + max_age >= now)
    }
}
