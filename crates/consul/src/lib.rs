//! Consul's HTTP API, RPC and gossip protocols, command line, file formats and quorum rules.
//!
//! [`AgentClient`] is a typed client for the HTTP endpoints that convene needs. Every request has a
//! timeout. The ACL token is sent to the configured agent, and to peers only over verified TLS.

pub mod access;
pub mod acl;
pub mod agent_command;
pub mod agent_config;
pub mod api;
mod certificates;
mod client;
pub mod entrypoint;
pub mod gossip;
mod hcl;
pub mod log;
pub mod quorum;
pub mod raft_files;
mod responses;
pub mod rpc;
mod server_tls;
mod services;
pub mod sockets;
pub mod source;
pub mod survivors;
mod transport;

pub use access::AgentClient;
pub use responses::{AgentSelf, Member, RaftPeer, RaftServer};
pub use responses::{CaRoots, RaftConfiguration};
pub use services::{Health, RegisteredService, Service};

use convene_report::{Failure, Reason};
use log::LogPattern;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use uuid::fmt::Hyphenated;

/// The timeout for requests that the agent serves from memory.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a join, which must exceed Serf's 10 s TCP timeout.
const JOIN_TIMEOUT: Duration = Duration::from_secs(12);

/// A failed HTTP or RPC request to Consul. `url` is the request's target.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{url} refused the connection")]
    Refused { url: String },
    #[error("the agent using {} is not listening on port {port}, or its address is unknown", .data_dir.display())]
    NotListening { data_dir: PathBuf, port: u16 },
    /// The connection was accepted and then closed without a response, as a service mesh sidecar
    /// does when the agent is down.
    #[error("{url} accepted the connection and closed it without a response")]
    Closed { url: String },
    #[error("{url} did not respond within {} ms", .waited.as_millis())]
    Timeout { url: String, waited: Duration },
    /// Any other transport error, such as an unreachable host.
    #[error("request to {url} failed: {reason}")]
    Unreachable { url: String, reason: String },
    /// An HTTP error response. `message` is the body, truncated and collapsed to one line.
    #[error("{url} returned {status}: {message}")]
    Status {
        url: String,
        status: u16,
        message: String,
    },
    /// An RPC error response.
    #[error("{url} returned an error: {message}")]
    Rpc { url: String, message: String },
    #[error("unexpected response from {url}: {reason}")]
    Unexpected { url: String, reason: String },
    #[error("could not read {}: {reason}", .path.display())]
    File { path: PathBuf, reason: String },
    #[error("could not set up TLS: {reason}")]
    Tls { reason: String },
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::from_error(Reason::AgentUnavailable, &error)
    }
}

impl Error {
    /// Whether the request was denied because the token is missing, invalid, or lacks a permission.
    pub fn is_denied(&self) -> bool {
        match self {
            Self::Status { status, .. } => matches!(status, 401 | 403),
            Self::Rpc { message, .. } => {
                message.contains("Permission denied") || self.is_unknown_token()
            }
            _ => false,
        }
    }

    /// Whether the token does not exist, because it was deleted or has not been created yet.
    pub fn is_unknown_token(&self) -> bool {
        matches!(self, Self::Status { message, .. } | Self::Rpc { message, .. } if message.contains("ACL not found"))
    }

    /// Whether the TLS handshake failed because either side rejected the other's certificate.
    pub fn is_certificate_rejected(&self) -> bool {
        matches!(self, Self::Unreachable { reason, .. }
            if reason.contains("peer certificate") || reason.contains("received fatal alert"))
    }

    /// Whether a join failed because the two agents' gossip keys differ, or only one has a key.
    pub fn is_gossip_key_mismatch(&self) -> bool {
        matches!(self, Self::Status { message, .. } if log::is_gossip_key_error(message))
    }

    /// Whether a join failed because only one of the two agents has a gossip key.
    pub fn is_gossip_key_missing(&self) -> bool {
        matches!(self, Self::Status { message, .. } if LogPattern::GossipKeyMissing.matches(message))
    }

    /// Whether a join failed because the agent's Serf instance has shut down, for example after a
    /// node name conflict. Only restarting the agent fixes this.
    pub fn is_serf_shut_down(&self) -> bool {
        matches!(self, Self::Status { message, .. } if message.contains("can't Join after Leave or Shutdown"))
    }

    /// Whether the servers closed a client agent's RPC connection. They do so after they have all
    /// lost their data, including the CA that signed the client's certificate. A network outage
    /// causes a timeout or a refused connection instead.
    pub fn is_closed_by_servers(&self) -> bool {
        const CLOSED_SUFFIXES: [&str; 3] = ["EOF", "broken pipe", "connection reset by peer"];
        matches!(self, Self::Status { message, .. }
            if message.starts_with("rpc error") && CLOSED_SUFFIXES.iter().any(|suffix| message.ends_with(suffix)))
    }

    /// Whether nothing is listening on the target port.
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::NotListening { .. })
    }

    /// Whether the request got no response, for any reason other than a refused connection.
    pub fn is_unresponsive(&self) -> bool {
        matches!(
            self,
            Self::Timeout { .. } | Self::Closed { .. } | Self::Unreachable { .. }
        )
    }
}

impl AgentClient {
    /// Returns the leader's address, or `None` if the agent reports no leader. Requires no token.
    pub async fn leader(&self) -> Result<Option<SocketAddr>, Error> {
        self.leader_with_timeout(TIMEOUT).await
    }

    /// Like [`Self::leader`], but with a longer timeout, because a client agent retries its servers
    /// for 7 s before it responds.
    pub async fn leader_with_long_timeout(&self) -> Result<Option<SocketAddr>, Error> {
        self.leader_with_timeout(JOIN_TIMEOUT).await
    }

    async fn leader_with_timeout(&self, timeout: Duration) -> Result<Option<SocketAddr>, Error> {
        let leader: String = self.get("/v1/status/leader", timeout).await?;
        if leader.is_empty() {
            Ok(None)
        } else {
            self.parse_address(&leader).map(Some)
        }
    }

    /// Checks that the local server can forward a request to the leader. Requires no token.
    pub async fn reach_leader(&self) -> Result<(), Error> {
        // `?leader` makes the server forward the query. The node name `convene` is arbitrary and
        // need not exist. The long timeout outlasts Consul's own 7 s of retries.
        let response = self.call(Method::GET, "/v1/health/node/convene?leader", JOIN_TIMEOUT);
        response.await.map(drop)
    }

    /// Whether the leader reports that ACLs are disabled, as during a rollout that enables them.
    pub async fn leader_has_acls_disabled(&self) -> bool {
        let response = self.call(Method::GET, "/v1/acl/token/self", TIMEOUT).await;
        matches!(response, Err(Error::Status { message, .. }) if message.contains("ACL support disabled"))
    }

    /// Returns the addresses of all servers, including non-voters, in the agent's local copy of the
    /// Raft configuration, whose latest change may be uncommitted. Empty if the agent has never
    /// been part of a cluster. Requires neither a token nor a leader.
    pub async fn raft_peers(&self) -> Result<Vec<SocketAddr>, Error> {
        let peers: Vec<String> = self.get("/v1/status/peers", TIMEOUT).await?;
        peers.iter().map(|peer| self.parse_address(peer)).collect()
    }

    /// Sends a GET request to `path`, and returns the untyped JSON response.
    pub async fn json(&self, path: &str) -> Result<serde_json::Value, Error> {
        self.get(path, TIMEOUT).await
    }

    fn parse_address(&self, text: &str) -> Result<SocketAddr, Error> {
        text.parse().map_err(|_| Error::Unexpected {
            url: self.endpoint.to_string(),
            reason: "invalid server address".to_owned(),
        })
    }

    /// Succeeds if the HTTP API responds with any status, which it does even without a leader.
    pub async fn ping(&self) -> Result<(), Error> {
        match self.call(Method::GET, "/", TIMEOUT).await {
            Ok(_) | Err(Error::Status { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the agent's config and runtime stats. Requires `agent:read`.
    pub async fn agent_self(&self) -> Result<AgentSelf, Error> {
        self.get("/v1/agent/self", TIMEOUT).await
    }

    /// Returns the servers in the LAN gossip pool. Empty if the token lacks `node:read`.
    pub async fn servers(&self) -> Result<Vec<Member>, Error> {
        self.get("/v1/agent/members?filter=Tags.role==consul", TIMEOUT)
            .await
    }

    /// Returns the members of the WAN gossip pool. Empty if that pool is disabled or the token
    /// lacks `node:read`.
    pub async fn wan_members(&self) -> Result<Vec<Member>, Error> {
        let members: Option<Vec<Member>> = self.get("/v1/agent/members?wan=1", TIMEOUT).await?;
        Ok(members.unwrap_or_default())
    }

    /// Whether the leader's catalog lists `node`, the local agent's name, as alive. `None` if the
    /// token lacks `node:read`.
    pub async fn lists_as_alive(&self, node: &str) -> Result<Option<bool>, Error> {
        if let Some(health) = self.serf_health(node).await? {
            return Ok(Some(health == Health::Passing));
        }
        // The catalog returns nothing both for a missing node and for a missing permission. An
        // agent always lists itself as a member, so if `node` is missing there too, the token lacks
        // the permission.
        let members: Vec<Member> = self.get("/v1/agent/members", TIMEOUT).await?;
        let may_read = members.iter().any(|member| member.name == node);
        Ok(may_read.then_some(false))
    }

    /// Returns the leader's Raft configuration. Requires `operator:read`.
    pub async fn raft_configuration(&self) -> Result<Vec<RaftServer>, Error> {
        Ok(self
            .get::<RaftConfiguration>("/v1/operator/raft/configuration", TIMEOUT)
            .await?
            .servers)
    }

    /// Returns the local server's copy of the Raft configuration. Works without a leader.
    pub async fn stale_raft_configuration(&self) -> Result<Vec<RaftServer>, Error> {
        Ok(self
            .get::<RaftConfiguration>("/v1/operator/raft/configuration?stale", TIMEOUT)
            .await?
            .servers)
    }

    /// Transfers leadership to the server with node ID `id`. Requires `operator:write` and Consul
    /// 1.15 or later.
    ///
    /// Only call this on the leader. A follower forwards the request, which would make another
    /// server step down.
    pub async fn transfer_leadership(&self, id: &str) -> Result<(), Error> {
        self.call(
            Method::POST,
            &format!("/v1/operator/raft/transfer-leader?id={id}"),
            TIMEOUT,
        )
        .await
        .map(drop)
    }

    /// Joins the cluster through the agent at `address`. Requires `agent:write`.
    pub async fn join(&self, address: &str) -> Result<(), Error> {
        self.call(
            Method::PUT,
            &format!("/v1/agent/join/{address}"),
            JOIN_TIMEOUT,
        )
        .await
        .map(drop)
    }

    /// Leaves the cluster, and returns once the leave is complete. Requires `agent:write`.
    pub async fn leave(&self, timeout: Duration) -> Result<(), Error> {
        self.call(Method::PUT, "/v1/agent/leave", timeout)
            .await
            .map(drop)
    }

    /// Marks a failed node as `left`. If it is a server, the leader then also removes it from the
    /// Raft configuration. A live node is unaffected, because it refutes the message. Requires
    /// `operator:write`.
    pub async fn force_leave(&self, node: &str) -> Result<(), Error> {
        self.call(
            Method::PUT,
            &format!("/v1/agent/force-leave/{}", percent_encoded(node)),
            TIMEOUT,
        )
        .await
        .map(drop)
    }

    /// Removes a Raft peer by node ID, for peers that are not gossip members. Requires
    /// `operator:write`.
    pub async fn remove_raft_peer(&self, id: &str) -> Result<(), Error> {
        let path = format!("/v1/operator/raft/peer?id={}", percent_encoded(id));
        self.call(Method::DELETE, &path, TIMEOUT).await.map(drop)
    }

    /// Disables autopilot's `CleanupDeadServers`, so that servers remain voters while they are
    /// down. Returns false if the setting was already disabled. Requires `operator:write`.
    ///
    /// Consul only reads this setting from its config at bootstrap, so an existing cluster must be
    /// updated through the API.
    pub async fn disable_dead_server_cleanup(&self) -> Result<bool, Error> {
        const PATH: &str = "/v1/operator/autopilot/configuration";
        // Send back the whole config, because Consul resets omitted fields to their defaults.
        let mut configuration: Map<String, Value> = self.get(PATH, TIMEOUT).await?;
        if configuration.insert("CleanupDeadServers".to_owned(), Value::Bool(false))
            == Some(Value::Bool(false))
        {
            return Ok(false);
        }
        // Check-and-set on this index, so that a concurrent update is not overwritten.
        let modify_index = configuration
            .get("ModifyIndex")
            .and_then(Value::as_u64)
            .unwrap_or_default();
        let body = Value::Object(configuration).to_string();
        self.send(
            Method::PUT,
            &format!("{PATH}?cas={modify_index}"),
            body,
            TIMEOUT,
        )
        .await
        .map(|_| true)
    }

    /// Requests a snapshot of the local server's state, for `consul snapshot restore`. Requires
    /// `acl:write`, but no leader. Stream the body, because it may not fit in memory.
    pub async fn snapshot(&self, timeout: Duration) -> Result<reqwest::Response, Error> {
        self.api()?
            .open(Method::GET, "/v1/snapshot?stale", Vec::new(), timeout)
            .await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str, timeout: Duration) -> Result<T, Error> {
        let body = self.call(Method::GET, path, timeout).await?;
        api::parse(&format!("{}{path}", self.endpoint), &body)
    }

    async fn call(&self, method: Method, path: &str, timeout: Duration) -> Result<Vec<u8>, Error> {
        self.send(method, path, String::new(), timeout).await
    }
}

/// Returns the value of an environment variable, treating a blank value as unset.
pub fn env_var(name: &str) -> Option<String> {
    std::env::var(name)
        .ok()
        .filter(|value| !value.trim().is_empty())
}

/// Maps a `NotFound` error to `Ok(None)`.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Percent-encodes `text` for use as a URL path segment or query value.
pub fn percent_encoded(text: &str) -> PercentEncode<'_> {
    const ESCAPED_CHARACTERS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(text, ESCAPED_CHARACTERS)
}

/// Whether `text` is a UUID in the hyphenated format that Consul requires.
pub fn is_uuid(text: &str) -> bool {
    text.parse::<Hyphenated>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_closed_connection_from_network_errors() {
        for (message, expected) in [
            ("rpc error making call: EOF", true),
            (
                "rpc error getting client: failed to start stream: write tcp 10.0.0.1:1->10.0.0.2:8300: write: broken pipe",
                true,
            ),
            (
                "rpc error getting client: failed to get conn: dial tcp 10.0.0.2:8300: i/o timeout",
                false,
            ),
            (
                "rpc error getting client: failed to get conn: dial tcp 10.0.0.2:8300: connect: connection refused",
                false,
            ),
            ("No cluster leader", false),
        ] {
            let error = Error::Status {
                url: String::new(),
                status: 500,
                message: message.to_owned(),
            };
            assert_eq!(error.is_closed_by_servers(), expected, "{message}");
        }
    }
}
