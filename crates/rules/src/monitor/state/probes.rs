//! Derives the probe results from the state. A success carries a one-line summary for the user.

use super::MonitorState;
use super::replication::UNREADY_AFTER;
use crate::tracking::Streak;
use crate::view::{DiskView, LeaderStatus};
use convene_report::{Failure, Reason};
use std::net::SocketAddr;
use std::time::Duration;

impl MonitorState {
    /// The result of `/joined`. Ignores whether the catalog lists a client: after a snapshot
    /// restore, the catalog is wrong for up to a minute, and all clients would fail together.
    pub fn joined(&self) -> Result<String, Failure> {
        let summary = match self.agent.leader_status() {
            LeaderStatus::RateLimited if self.agent.is_client() => {
                "the agent is rate-limiting requests".to_owned()
            }
            _ => format!("leader {}", self.leader()?),
        };
        match self.agent.members_failure() {
            Some(failure) => Err(failure.clone()),
            None => Ok(format!("joined: {summary}")),
        }
    }

    /// The result of `/ready`. Once a check has confirmed that this server is a voter, that result
    /// is reused until a later check shows otherwise. An inconclusive check leaves the
    /// result unchanged.
    pub fn ready(&self) -> Result<String, Failure> {
        let summary = self.ready_apart_from_read_limit()?;
        if self.read_limit.is_active() {
            return Err(reads_refused_failure());
        }
        Ok(summary)
    }

    pub(in crate::monitor) fn ready_apart_from_read_limit(&self) -> Result<String, Failure> {
        if self.agent.is_client() {
            return self.joined();
        }
        if self.replication.is_unready_from_stall() {
            return Err(log_stalled_failure(self.disk.view()));
        }
        let leader = self.leader()?;
        let summary = self
            .voter
            .result()
            .cloned()
            .ok_or_else(|| self.last_query_error())??;
        match self.voter.forwarding_error() {
            Some(failure) => Err(failure.clone()),
            None => Ok(format!("{summary}, leader {leader}")),
        }
    }

    /// The result of `/serving`, which is `/ready` with tolerance for an election.
    pub fn serving(&self) -> Result<String, Failure> {
        match self.ready() {
            Err(failure) if self.is_serving() => {
                Ok(format!("still serving: {}: {failure}", failure.reason))
            }
            result => result,
        }
    }

    /// Whether the server has been ready, and has not since been unready for long enough to be
    /// removed from its Services.
    pub fn is_serving(&self) -> bool {
        self.serving.is_serving()
    }

    /// The result of `/live`. A missing leader never fails this probe.
    pub fn live(&self) -> Result<String, Failure> {
        if self.disk.view().is_hung() {
            return Ok("live: the disk is hung, and a restart would not help".into());
        }
        match self.agent.liveness() {
            Some(result) => result.clone(),
            None => Ok("live: the agent has not responded yet".into()),
        }
    }

    /// The most recent error from querying the agent.
    pub fn last_query_error(&self) -> Failure {
        self.agent
            .http_failure()
            .or(self.voter.check_error())
            .cloned()
            .unwrap_or_else(|| {
                Failure::new(Reason::AgentUnavailable, "the agent has not responded yet")
            })
    }

    fn leader(&self) -> Result<SocketAddr, Failure> {
        match self.agent.leader_status() {
            LeaderStatus::Leader(leader) => Ok(leader),
            LeaderStatus::NoLeader => Err(Failure::new(Reason::NoLeader, "no leader is known")),
            LeaderStatus::NoServer => {
                let message = format!("no leader is known: {}", self.last_query_error());
                Err(Failure::new(Reason::NoLeader, message))
            }
            _ => Err(self.last_query_error()),
        }
    }
}

/// The readiness failure of a server that still has the read limit.
pub fn reads_refused_failure() -> Failure {
    let message = "this server refuses reads until it has applied its log and reloaded its config";
    Failure::new(Reason::ReadsRefused, message)
}

/// The readiness failure for a stalled Raft log, with the disk's error if there is one.
pub fn log_stalled_failure(disk: &DiskView) -> Failure {
    let cause = match &disk.error {
        Some(error) => format!("writes to the volume fail: {error}"),
        None => "the agent's log shows whether the network or the disk is the cause".to_owned(),
    };
    let message = format!("Raft log is stalled behind the leader's: {cause}");
    Failure::new(Reason::NotStoring, message)
}

/// Whether a server should stay in its Services: readiness, with tolerance for an election.
#[derive(Default)]
pub struct Serving {
    is_serving: bool,
    unready: Streak,
}

impl Serving {
    pub fn is_serving(&self) -> bool {
        self.is_serving
    }

    /// A server starts serving when it becomes ready. It stops after [`UNREADY_AFTER`] without
    /// readiness, or as soon as it is unready and `must_leave_services` is set.
    pub fn update(&mut self, now: Duration, is_ready: bool, must_leave_services: bool) {
        self.unready.observe(now, !is_ready);
        let is_tolerated = !must_leave_services && self.unready.duration() < UNREADY_AFTER;
        self.is_serving = is_ready || self.is_serving && is_tolerated;
    }
}
