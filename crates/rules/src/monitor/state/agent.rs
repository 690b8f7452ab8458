//! Whether the local agent responds and is connected to a cluster. Applies to servers and clients.

use crate::tracking::Streak;
use crate::view::LeaderStatus;
use convene_report::Failure;
use std::time::Duration;

#[derive(Default)]
pub struct AgentHealth {
    is_client: bool,
    /// A random delay before a client searches for servers. It spreads the load when all clients
    /// lose the servers at the same time.
    search_jitter: Duration,

    /// The result of the last leader query, from the HTTP API or else from the server RPC port.
    leader_status: LeaderStatus,
    /// The result of the last leader query to the HTTP API, without that fallback.
    http_leader_status: LeaderStatus,
    http_failure: Option<Failure>,
    liveness: Option<Result<String, Failure>>,
    members_failure: Option<Failure>,
    catalog_failure: Option<Failure>,

    /// The HTTP API refuses connections.
    http_refused: Streak,
    /// The HTTP API fails, but neither refuses connections nor shows that the agent is
    /// disconnected.
    http_failing: Streak,
    /// The agent has no leader, or a client has lost its servers.
    disconnected: Streak,
    /// Whether a join has succeeded during the current `disconnected` streak.
    has_joined: bool,
    /// See [`Self::joined_at`].
    joined_at: Option<Duration>,
}

impl AgentHealth {
    pub(super) fn for_client(search_jitter: Duration) -> Self {
        Self {
            is_client: true,
            search_jitter,
            ..Self::default()
        }
    }

    pub fn is_client(&self) -> bool {
        self.is_client
    }

    pub fn search_jitter(&self) -> Duration {
        self.search_jitter
    }

    pub fn leader_status(&self) -> LeaderStatus {
        self.leader_status
    }

    pub fn has_leader(&self) -> bool {
        self.leader_status.leader().is_some()
    }

    pub fn http_leader_status(&self) -> LeaderStatus {
        self.http_leader_status
    }

    /// Why the last leader query to the HTTP API failed.
    pub fn http_failure(&self) -> Option<&Failure> {
        self.http_failure.as_ref()
    }

    /// How long the HTTP API has been refusing connections or failing.
    pub fn http_unavailable_for(&self) -> Duration {
        self.http_refused
            .duration()
            .max(self.http_failing.duration())
    }

    /// The result of the last liveness check. `None` before the first one.
    pub fn liveness(&self) -> Option<&Result<String, Failure>> {
        self.liveness.as_ref()
    }

    /// Set if the agent's member list has servers, but none of them is alive.
    pub fn members_failure(&self) -> Option<&Failure> {
        self.members_failure.as_ref()
    }

    /// Set if the catalog does not list this client as alive.
    pub fn catalog_failure(&self) -> Option<&Failure> {
        self.catalog_failure.as_ref()
    }

    pub fn is_disconnected(&self) -> bool {
        self.disconnected.is_active()
    }

    pub fn disconnected_for(&self) -> Duration {
        self.disconnected.duration()
    }

    /// Whether a join has succeeded since the agent became disconnected.
    pub fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// When a search first joined a server during the current disconnection. `None` again once a
    /// search finds the cluster down or leaderless. A client that is still disconnected a minute
    /// after this time is restarted.
    pub fn joined_at(&self) -> Option<Duration> {
        self.joined_at
    }

    /// Discards the refused connections that probes ran into before the agent was started.
    pub fn record_process_start(&mut self) {
        self.http_refused.reset();
    }

    pub fn record_http_leader_status(&mut self, leader_status: LeaderStatus) {
        self.http_leader_status = leader_status;
    }

    pub fn record_liveness(&mut self, result: Result<String, Failure>) {
        self.liveness = Some(result);
    }

    pub fn record_members(&mut self, members_failure: Option<Failure>) {
        self.members_failure = members_failure;
    }

    pub fn record_catalog(&mut self, catalog_failure: Option<Failure>) {
        self.catalog_failure = catalog_failure;
    }

    pub(super) fn record_search(
        &mut self,
        now: Duration,
        servers_have_leader: Option<bool>,
        has_joined: bool,
    ) {
        self.has_joined |= has_joined;
        // Time spent in a cluster outage must not count toward the client's restart. If the servers
        // could not be queried, as with a rejected certificate, a successful join at least shows
        // that they are running.
        let is_cluster_up = servers_have_leader.unwrap_or(has_joined);
        if !is_cluster_up {
            self.joined_at = None;
        } else if has_joined {
            self.joined_at.get_or_insert(now);
        }
    }

    pub(super) fn record_leader(
        &mut self,
        now: Duration,
        leader_status: LeaderStatus,
        http_failure: Option<Failure>,
    ) {
        let is_disconnected = match leader_status {
            LeaderStatus::Leader(_) => {
                self.members_failure.is_some() || self.catalog_failure.is_some()
            }
            LeaderStatus::NoLeader | LeaderStatus::NoServer => true,
            // A client forwards the query, so it may be waiting for servers that no longer exist.
            LeaderStatus::TimedOut => self.is_client,
            LeaderStatus::Refused | LeaderStatus::RateLimited | LeaderStatus::Unknown => false,
        };
        let is_refused = leader_status == LeaderStatus::Refused;
        let is_failing = http_failure.is_some() && !is_refused && !is_disconnected;
        self.disconnected.observe(now, is_disconnected);
        self.http_refused.observe(now, is_refused);
        self.http_failing.observe(now, is_failing);
        if !is_disconnected {
            self.has_joined = false;
            self.joined_at = None;
        }
        self.leader_status = leader_status;
        self.http_failure = http_failure;
    }
}
