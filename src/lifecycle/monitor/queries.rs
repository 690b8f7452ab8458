//! Runs the [queries](Query) against the agent and records their results. The monitor, the HTTP
//! probes and `convene check` all use it, so they agree on the agent's health.

use crate::lifecycle::executor::SerialExecutor;
use crate::lifecycle::observe::disk::DiskWatcher;
use crate::lifecycle::observe::{
    LocalAgent, REPLICATION_TIMEOUT, check_members, classify_leader_result, is_leaving, vote,
};
use crate::settings::{Config, Role};
use clap::ValueEnum;
use convene_consul::log::LogPattern;
use convene_consul::{AgentClient, Error};
use convene_report::{Failure, Reason};
use convene_rules::monitor::check_error::unavailable_failure;
use convene_rules::monitor::polling::query_interval;
use convene_rules::monitor::schedule::{Query, Task};
use convene_rules::monitor::state::MonitorState;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// The maximum random delay before a client searches for servers.
const MAX_SEARCH_JITTER_MS: u64 = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Probe {
    /// The server is a healthy voter.
    Ready,
    /// The agent does not need a restart.
    Live,
    /// The agent reports a leader, and at least one server is alive.
    Joined,
    /// Like `Ready`, but tolerates an election. This needs state from earlier probes, so the
    /// one-shot `convene check` does not offer it.
    #[value(skip)]
    Serving,
}

/// Owns the [`MonitorState`] for one run of the agent.
pub struct AgentObserver {
    pub config: Config,
    pub consul: AgentClient,
    pub disk: DiskWatcher,
    /// The wall-clock start of this run, for comparison with the timestamps of snapshots.
    pub started: SystemTime,
    /// The monotonic start of this run. All times in the state are relative to it.
    started_monotonic: Instant,
    state: Mutex<MonitorState>,
}

/// Marks a task as finished when dropped, so that this also happens on cancellation or panic.
struct TaskGuard<'a>(&'a AgentObserver, Task);

impl Drop for TaskGuard<'_> {
    fn drop(&mut self) {
        self.0.state().finish_task(self.1);
    }
}

impl AgentObserver {
    pub fn new(config: &Config, consul: &AgentClient, disk: DiskWatcher) -> Arc<Self> {
        let state = match config.role() {
            Role::Server => MonitorState::default(),
            Role::Client => {
                let jitter_ms = fastrand::u64(..MAX_SEARCH_JITTER_MS);
                MonitorState::for_client(Duration::from_millis(jitter_ms))
            }
        };
        Arc::new(Self {
            config: config.clone(),
            consul: consul.clone(),
            disk,
            started: SystemTime::now(),
            started_monotonic: Instant::now(),
            state: state.into(),
        })
    }

    /// Locks the state, after updating its clock and its view of the disk.
    pub fn state(&self) -> MutexGuard<'_, MonitorState> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.advance_to(self.started_monotonic.elapsed());
        state.disk.record_view(self.disk.view());
        state
    }

    /// Returns a client for the local agent's HTTP API and server RPC port.
    pub fn local_agent(&self) -> LocalAgent {
        let advertise = self.state().address.current();
        LocalAgent::new(&self.config, &self.consul, advertise)
    }

    /// Marks `task` as running from now until `work` completes or is dropped.
    pub fn track(&self, task: Task, work: impl Future<Output = ()>) -> impl Future<Output = ()> {
        self.state().start_task(task);
        let guard = TaskGuard(self, task);
        async move {
            work.await;
            drop(guard);
        }
    }

    /// Evaluates a probe against the current state, without any I/O.
    pub fn evaluate(&self, probe: Probe) -> Result<String, Failure> {
        let state = self.state();
        match probe {
            Probe::Ready => state.ready(),
            Probe::Live => state.live(),
            Probe::Joined => state.joined(),
            Probe::Serving => state.serving(),
        }
    }

    /// Runs the queries behind `probe` whose results are missing or stale. While the probe fails,
    /// the leader and voter queries bypass the cache, so that the agent becomes ready without
    /// delay.
    pub async fn refresh(self: &Arc<Self>, probe: Probe) {
        use Query::{Cluster, Forwarding, Leader, Live, Members, Voter};
        let queries: &[Query] = match probe {
            Probe::Live => &[Live],
            Probe::Ready if self.config.is_server() => &[Leader, Voter, Forwarding],
            Probe::Serving if self.config.is_server() => &[Leader, Voter, Forwarding, Cluster],
            _ => &[Leader, Members],
        };
        for &query in queries {
            let task = Task::Query(query);
            let is_urgent = matches!(query, Leader | Voter) && self.evaluate(probe).is_err();
            let Some(interval) = query_interval(&self.state(), query) else {
                continue;
            };
            let max_age = if is_urgent { Duration::ZERO } else { interval };
            if self.state().is_due(task, max_age) {
                self.track(task, self.run_query(query)).await;
            }
        }
    }

    pub async fn run_query(self: &Arc<Self>, query: Query) {
        match query {
            Query::Live => self.query_liveness().await,
            Query::Leader => self.query_leader().await,
            Query::Members => {
                let failure = check_members(&self.consul).await.err();
                self.state().agent.record_members(failure);
            }
            Query::Voter => self.query_voter().await,
            Query::Forwarding => self.query_forwarding().await,
            Query::Cluster => {
                let peers = self.state().replication.peers().clone();
                let view = self
                    .local_agent()
                    .cluster(&peers, REPLICATION_TIMEOUT)
                    .await;
                self.state().record_cluster(view);
            }
        }
    }

    /// Fails liveness only on a timeout, because no other error would be fixed by a restart.
    async fn query_liveness(&self) {
        let result = match self.consul.ping().await {
            Ok(()) => Ok("live: the agent responds".to_owned()),
            Err(error @ Error::Timeout { .. }) => {
                Err(Failure::from_error(Reason::AgentHangs, &error))
            }
            Err(error) if error.is_refused() => {
                Ok("live: the agent is starting or stopping".to_owned())
            }
            Err(error) => Ok(format!("live: a restart would not fix this error: {error}")),
        };
        self.state().agent.record_liveness(result);
    }

    async fn query_leader(&self) {
        let result = self.consul.leader().await;
        let mut leader_status = classify_leader_result(&result);
        // Fall back to the server RPC port only if the HTTP API may still work for other clients,
        // as after a rate limit or a TLS error. If the API times out or refuses connections, it is
        // down for all clients, and a leader reported by the RPC port must not hide that.
        if leader_status.is_unknown()
            && self.config.is_server()
            && let Some(status) = self.local_agent().server_status().await
        {
            leader_status = status.leader.into();
        }
        let mut state = self.state();
        state
            .agent
            .record_http_leader_status(classify_leader_result(&result));
        state.record_leader(
            leader_status,
            result.as_ref().err().map(unavailable_failure),
        );
    }

    async fn query_voter(self: &Arc<Self>) {
        let Some(leader) = self.state().agent.leader_status().leader() else {
            return;
        };
        // The check reads and writes the volume. That I/O may hang, so run the check on its own
        // thread.
        let (this, advertise) = (Arc::clone(self), self.state().address.current());
        let result = SerialExecutor::default()
            .run(async move || vote::check(&this.config, &this.consul, advertise, leader).await)
            .await;
        self.state().record_voter_check(result);
    }

    /// Checks whether this server can forward requests to the leader. Also detects the Consul bug
    /// that drops a live leader from the agent's internal table of servers, in which case
    /// the monitor restarts the agent.
    async fn query_forwarding(&self) {
        let agent = &self.consul;
        let error = match agent.reach_leader().await {
            Ok(()) => None,
            Err(Error::Status {
                status: 500,
                message,
                ..
            }) => Some(message),
            Err(_) => return,
        };
        let is_leader_untracked = error
            .as_ref()
            .is_some_and(|message| LogPattern::LeaderNotTracked.matches(message))
            && self.is_leader_alive().await
            && !is_leaving(agent).await;
        let failure = error.map(|error| {
            Failure::new(
                Reason::AgentUnavailable,
                format!("requests do not reach the leader: {error}"),
            )
        });
        self.state().record_forwarding(failure, is_leader_untracked);
    }

    /// Whether the agent's gossip lists the leader as alive. If not, gossip may be blocked and a
    /// restart would do harm: the agent would still not find the leader, and could no longer serve
    /// stale reads.
    async fn is_leader_alive(&self) -> bool {
        let leader = self
            .state()
            .agent
            .leader_status()
            .leader()
            .map(|address| address.ip());
        let servers = self.consul.servers().await;
        servers
            .into_iter()
            .flatten()
            .any(|server| server.is_alive() && server.ip() == leader)
    }
}
