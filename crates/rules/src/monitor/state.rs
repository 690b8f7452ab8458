//! What the monitor has observed during one run of the agent.
//!
//! Each component keeps its fields private and owns its transitions. An observation that affects
//! several components, or needs the current time, goes through a `record_*` method of
//! [`MonitorState`]. All times are relative to the moment convene began to prepare this run.

mod agent;
mod api_access;
mod disk;
mod probes;
mod read_limit;
mod replication;
mod restart;
mod voter;

pub use agent::AgentHealth;
pub use api_access::{ApiAccess, ApiResponse, unauthorized_failure};
pub use disk::{DiskHealth, DiskSpace, FAST_DISK_MAX_WAIT};
pub use probes::{log_stalled_failure, reads_refused_failure};
pub use read_limit::{LogProgress, ReadLimit, ReadResponse, TokenPersistence};
pub use replication::{Replication, UNREADY_AFTER, stall_fails_readiness};
pub use restart::{AdvertisedAddress, RestartGate};
pub use voter::VoterHealth;

use super::auto_repair::AutoRepair;
use super::check_error::VoterCheckError;
use super::failover::Failover;
use super::restart_cause::RestartCause;
use super::schedule::{Query, Schedule, Task};
use crate::view::{ClusterView, LeaderStatus};
use crate::volume::SnapshotFile;
use convene_report::Failure;
use probes::Serving;
use std::net::IpAddr;
use std::time::Duration;

#[derive(Default)]
pub struct MonitorState {
    pub agent: AgentHealth,
    pub voter: VoterHealth,
    pub replication: Replication,
    pub disk: DiskHealth,
    pub address: AdvertisedAddress,
    pub failover: Failover,
    pub read_limit: ReadLimit,
    pub restart: RestartGate,
    pub auto_repair: AutoRepair,
    pub api_access: ApiAccess,
    serving: Serving,
    schedule: Schedule,
    now: Duration,
}

impl MonitorState {
    /// The initial state for a client. [`Default`] returns the initial state for a server.
    pub fn for_client(search_jitter: Duration) -> Self {
        Self {
            agent: AgentHealth::for_client(search_jitter),
            ..Self::default()
        }
    }

    pub fn now(&self) -> Duration {
        self.now
    }

    /// Sets the clock. The state never reads the time itself, so tests can simulate it.
    pub fn advance_to(&mut self, now: Duration) {
        self.now = now;
    }

    pub fn start_task(&mut self, task: Task) {
        self.schedule.start(task, self.now);
    }

    pub fn finish_task(&mut self, task: Task) {
        self.schedule.finish(task, self.now);
    }

    /// Makes `task` due regardless of its interval.
    pub fn expedite(&mut self, task: Task) {
        self.schedule.expedite(task);
    }

    pub fn is_due(&self, task: Task, interval: Duration) -> bool {
        self.schedule.is_due(task, interval, self.now)
    }

    pub fn finished_within(&self, task: Task, max_age: Duration) -> bool {
        self.schedule.finished_within(task, max_age, self.now)
    }

    /// Records the result of a leader query. `http_failure` is set if the HTTP API failed, in which
    /// case `leader_status` may have come from the server RPC port.
    pub fn record_leader(&mut self, leader_status: LeaderStatus, http_failure: Option<Failure>) {
        if leader_status != self.agent.leader_status() {
            self.expedite(Task::Query(Query::Voter));
            self.voter.record_leader_change();
        }
        if http_failure.is_none() {
            self.read_limit.record_response(self.now);
        }
        if leader_status == LeaderStatus::NoLeader {
            self.read_limit.record_no_leader(self.now);
        }
        self.agent
            .record_leader(self.now, leader_status, http_failure);
        if self.agent.has_leader() {
            self.replication.record_leader_contact();
        }
        self.update_serving();
    }

    pub fn record_voter_check(&mut self, result: Result<String, VoterCheckError>) {
        self.voter.record_check(self.now, result);
        self.update_serving();
    }

    /// Records that the agent is about to start with the read limit.
    pub fn record_read_limit(&mut self, persistence: TokenPersistence) {
        self.read_limit = ReadLimit::set(self.now, persistence);
    }

    /// Records that a wrapper has not started the agent yet, which postpones the limit's timeout.
    pub fn record_agent_missing(&mut self) {
        self.read_limit.record_agent_missing(self.now);
    }

    pub fn record_log_progress(&mut self, progress: LogProgress) {
        self.read_limit.record_progress(self.now, progress);
    }

    /// Records how this server responded to a read, while it may have the read limit.
    pub fn record_read(&mut self, response: ReadResponse) {
        self.read_limit
            .record_read(self.now, response, self.is_leader());
        self.update_serving();
    }

    /// Records why Consul denies convene's requests, or `None` if it did not deny the last one.
    pub fn record_token_check(&mut self, problem: Option<Failure>) {
        self.voter.record_token_check(self.now, problem);
    }

    /// Ignored for a client, whose shutdown does not need the Kubernetes API.
    pub fn record_api_response(&mut self, response: ApiResponse) {
        if !self.agent.is_client() {
            self.api_access.record(self.now, response);
        }
    }

    /// Records whether requests reach the leader. `is_leader_untracked` means that they fail
    /// because Consul has dropped a live leader from its internal table of servers.
    pub fn record_forwarding(&mut self, failure: Option<Failure>, is_leader_untracked: bool) {
        self.voter
            .record_forwarding(self.now, failure, is_leader_untracked);
    }

    pub fn record_cluster(&mut self, view: ClusterView) {
        self.disk.record_last_log(view.last_log);
        self.replication
            .record_view(self.now, view, self.disk.is_space_freed());
        self.update_serving();
    }

    pub fn record_space(&mut self, is_full: bool) {
        self.disk.record_space(is_full);
        if is_full {
            self.replication.record_volume_full();
        }
    }

    /// Records the snapshots in `raft/snapshots` that the running agent has started.
    pub fn record_snapshots(&mut self, snapshots: Vec<SnapshotFile>) {
        let last_log = self.replication.last_log();
        if let Some(change) = self.disk.record_snapshots(self.now, snapshots, last_log) {
            self.replication.record_snapshot_change(change);
        }
    }

    /// Records the per-Pod Service's address if it differs from the advertised one.
    pub fn record_new_address(&mut self, new_address: Option<IpAddr>) {
        self.address.record_new(self.now, new_address);
    }

    /// Records the result of a search for servers. `servers_have_leader` is `None` if no server
    /// responded, and `has_joined` is whether the search ended with a successful join.
    pub fn record_search(&mut self, servers_have_leader: Option<bool>, has_joined: bool) {
        self.agent
            .record_search(self.now, servers_have_leader, has_joined);
    }

    /// Requests a restart. Ignored during backoff, because the cause may have cleared by the time a
    /// restart is allowed.
    pub fn request_restart(&mut self, cause: RestartCause) {
        self.restart.request(self.now, cause);
    }

    /// Whether the last leader query returned one of this server's addresses.
    pub fn is_leader(&self) -> bool {
        self.agent
            .leader_status()
            .leader()
            .is_some_and(|leader| self.replication.view().own_addresses.contains(&leader))
    }

    /// Whether the restart backoff has elapsed.
    pub fn may_restart(&self) -> bool {
        self.restart.is_backoff_over(self.now)
    }

    fn update_serving(&mut self) {
        let is_ready = self.ready().is_ok();
        self.serving
            .update(self.now, is_ready, self.replication.must_leave_services());
    }
}
