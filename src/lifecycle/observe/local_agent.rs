//! Builds a view of the cluster, starting at the local agent. That agent is queried through its
//! HTTP API or, as a fallback, through its server RPC port.

use super::port;
use crate::settings::Config;
use convene_consul::{AgentClient, Error, RaftServer};
use convene_rules::monitor::state::ReadResponse;
use convene_rules::view::{ClusterView, LeaderStatus, ServerAddrs, ServerStatus};
use serde::de::IgnoredAny;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a healthy follower may take to persist an entry that the leader already has.
pub const REPLICATION_TIMEOUT: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The HTTP API and the server port of the local agent.
#[derive(Clone)]
pub struct LocalAgent {
    pub agent: AgentClient,
    /// All addresses at which the local agent's server port may be reachable.
    pub own_addresses: ServerAddrs,
    /// The server port at the address that the agent advertises, if that is known.
    pub advertised: Option<SocketAddr>,
}

/// Classifies the result of a leader query.
pub fn classify_leader_result(result: &Result<Option<SocketAddr>, Error>) -> LeaderStatus {
    match result {
        Ok(leader) => (*leader).into(),
        Err(error) if error.is_refused() => LeaderStatus::Refused,
        Err(Error::Timeout { .. }) => LeaderStatus::TimedOut,
        Err(Error::Status {
            status: 429 | 503, ..
        }) => LeaderStatus::RateLimited,
        Err(Error::Status { status: 500, .. }) => LeaderStatus::NoServer,
        Err(_) => LeaderStatus::Unknown,
    }
}

impl LocalAgent {
    pub fn new(config: &Config, agent: &AgentClient, advertise: Option<IpAddr>) -> Self {
        Self {
            agent: agent.clone(),
            own_addresses: config.own_rpc_addresses(advertise),
            advertised: advertise.map(|ip| (ip, config.server_port()).into()),
        }
    }

    /// Returns the addresses of the local server port, the advertised one first.
    pub fn addresses_by_priority(&self) -> Vec<SocketAddr> {
        let mut addresses = Vec::from_iter(self.own_addresses.iter().copied());
        addresses.sort_by_key(|address| Some(*address) != self.advertised);
        addresses
    }

    /// Queries the local server port.
    pub async fn server_status(&self) -> Option<ServerStatus> {
        for address in self.addresses_by_priority() {
            if let Ok(own_status) =
                port::query_status(&self.agent, address, port::RESPONSE_TIMEOUT).await
            {
                return Some(own_status);
            }
        }
        None
    }

    /// Sends a read to the local server port. If that does not respond, the HTTP API can still show
    /// that reads are accepted, but its 429 has other causes too.
    pub async fn test_read(&self) -> Option<ReadResponse> {
        for address in self.addresses_by_priority() {
            if let Some(response) = port::test_read(&self.agent, address).await {
                return Some(response);
            }
        }
        let response = self
            .agent
            .get::<IgnoredAny>("/v1/catalog/datacenters")
            .await;
        response.ok().map(|_| ReadResponse::Accepted)
    }

    /// Returns the Raft peers. If the server port fails too, returns the HTTP API's error.
    pub async fn raft_peers(&self) -> Result<ServerAddrs, Error> {
        match self.agent.raft_peers().await {
            Ok(peers) => Ok(ServerAddrs::from_iter(peers)),
            Err(error) => self
                .server_status()
                .await
                .and_then(|status| status.peers)
                .ok_or(error),
        }
    }

    /// Builds a view of the cluster by querying this server, its current Raft peers, and
    /// `previous_peers`.
    ///
    /// Followers that are behind are polled until they reach the leader's last log index, for at
    /// most [`REPLICATION_TIMEOUT`], or for `quorum_timeout` if there is no majority without them.
    pub async fn cluster(
        &self,
        previous_peers: &ServerAddrs,
        quorum_timeout: Duration,
    ) -> ClusterView {
        let mut view = self.own_view().await;
        let peers = view.peers.clone().unwrap_or_default();
        let (leader_only, mut followers): (ServerAddrs, ServerAddrs) = (&peers | previous_peers)
            .difference(&self.own_addresses)
            .partition(|server| view.leader_status == LeaderStatus::Leader(**server));
        // Use a shorter timeout without a leader. If this server is partitioned, it stays in its
        // Services and fails requests for as long as this query takes.
        let response_timeout = port::RESPONSE_TIMEOUT
            / if view.leader_status == LeaderStatus::NoLeader {
                2
            } else {
                1
            };
        // Query the leader first and only once, so that the followers have a fixed index to reach.
        view.others = port::query_statuses(&self.agent, &leader_only, response_timeout).await;
        let started = Instant::now();
        loop {
            view.others
                .extend(port::query_statuses(&self.agent, &followers, response_timeout).await);
            followers = view.lagging_voters();
            let catch_up_timeout = if view.is_majority_caught_up() {
                REPLICATION_TIMEOUT
            } else {
                quorum_timeout
            };
            if followers.is_empty() || started.elapsed() >= catch_up_timeout {
                return view;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Queries only the local agent, through the HTTP API and the server port concurrently.
    pub async fn own_view(&self) -> ClusterView {
        let (leader_result, peers, configuration, own_status) = tokio::join!(
            self.agent.leader(),
            self.agent.raft_peers(),
            self.agent.stale_raft_configuration(),
            self.server_status(),
        );
        let leader_status = match &own_status {
            Some(own_status) if leader_result.is_err() => own_status.leader.into(),
            _ => classify_leader_result(&leader_result),
        };
        let own_status = own_status.unwrap_or_default();
        ClusterView {
            own_addresses: self.own_addresses.clone(),
            leader_status,
            last_log: own_status.last_log,
            peers: peers.ok().map(ServerAddrs::from_iter).or(own_status.peers),
            non_voters: configuration
                .iter()
                .flatten()
                .filter(|server| !server.voter)
                .filter_map(RaftServer::socket)
                .collect(),
            ..ClusterView::default()
        }
    }
}
