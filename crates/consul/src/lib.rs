//! What convene knows of Consul: its HTTP API, RPC and gossip, its flags and files, and its quorum.
//!
//! [`AgentClient`] makes the few calls to the HTTP API that convene needs, with typed answers.
//! Every call has a deadline. The token is sent to this server's own agent, and to other servers
//! only over verified TLS.

pub mod access;
pub mod acl;
pub mod agent_command;
pub mod agent_config;
mod answers;
pub mod api;
mod certificates;
mod client;
pub mod entrypoint;
pub mod gossip;
mod hcl;
pub mod log;
pub mod quorum;
pub mod raft_files;
pub mod rpc;
mod server_tls;
mod services;
pub mod sockets;
pub mod source;
pub mod survivors;
mod transport;

pub use access::AgentClient;
pub use answers::{AgentSelf, Member, RaftPeer, RaftServer};
pub use answers::{CaRoots, RaftConfiguration};
pub use services::{Health, Registered, Service};

use convene_report::{Failure, Reason};
use log::Logged;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use uuid::fmt::Hyphenated;

/// The timeout of a call that the agent answers from memory.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a join. It is longer than Serf's own TCP timeout of 10 s.
const JOIN_TIMEOUT: Duration = Duration::from_secs(12);

/// Why a call failed. `url` is the address that was called.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{url} refused the connection")]
    Refused { url: String },
    #[error("the agent of {} has not opened port {port}, or convene cannot see at which address", .data_dir.display())]
    NotOpen { data_dir: PathBuf, port: u16 },
    /// The connection was accepted, but closed without an answer, as a service mesh's sidecar does.
    #[error("{url} accepted the connection and closed it without an answer")]
    Closed { url: String },
    #[error("{url} did not answer within {} ms", .waited.as_millis())]
    Timeout { url: String, waited: Duration },
    /// The request failed in any other way, for example since the host cannot be reached.
    #[error("request to {url} failed: {reason}")]
    Unreachable { url: String, reason: String },
    /// The agent answered with an error. `message` is the first line of the answer.
    #[error("{url} answered {status}: {message}")]
    Status {
        url: String,
        status: u16,
        message: String,
    },
    /// A server answered a call by RPC with an error.
    #[error("{url} answered: {message}")]
    Call { url: String, message: String },
    #[error("unexpected response from {url}: {reason}")]
    Unexpected { url: String, reason: String },
    #[error("could not read {}: {reason}", .path.display())]
    File { path: PathBuf, reason: String },
    #[error("could not prepare TLS: {reason}")]
    Tls { reason: String },
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::from_error(Reason::AgentUnavailable, &error)
    }
}

impl Error {
    /// Whether the call was refused since the token is missing, unknown, or lacks a permission.
    pub fn is_denied(&self) -> bool {
        match self {
            Self::Status { status, .. } => matches!(status, 401 | 403),
            Self::Call { message, .. } => {
                message.contains("Permission denied") || self.is_unknown_token()
            }
            _ => false,
        }
    }

    /// Whether Consul does not know the token. It may have been deleted, or not be created yet.
    pub fn is_unknown_token(&self) -> bool {
        matches!(self, Self::Status { message, .. } | Self::Call { message, .. } if message.contains("ACL not found"))
    }

    /// Whether TLS failed since one side refused the certificate of the other.
    pub fn is_about_certificate(&self) -> bool {
        matches!(self, Self::Unreachable { reason, .. }
            if reason.contains("peer certificate") || reason.contains("received fatal alert"))
    }

    /// Whether gossip failed since the two agents have different encryption keys.
    pub fn is_about_encryption(&self) -> bool {
        matches!(self, Self::Status { message, .. } if log::is_about_gossip_key(message))
    }

    /// Whether a join failed since only one of the two agents has a gossip key.
    pub fn is_about_missing_key(&self) -> bool {
        matches!(self, Self::Status { message, .. } if Logged::GossipKeyMissing.is_in(message))
    }

    /// Whether a join failed since the agent's gossip has ended, for example after another agent
    /// used its name. Only a restart of the agent helps.
    pub fn is_about_ended_gossip(&self) -> bool {
        matches!(self, Self::Status { message, .. } if message.contains("can't Join after Leave or Shutdown"))
    }

    /// Whether the servers have closed a client's connections. They do that if all of them lost
    /// their data, and with it the authority that signed the client's certificate. A client without
    /// a network reports a timeout or a refused connection instead.
    pub fn is_about_closed_connection(&self) -> bool {
        const CLOSED: [&str; 3] = ["EOF", "broken pipe", "connection reset by peer"];
        matches!(self, Self::Status { message, .. }
            if message.starts_with("rpc error") && CLOSED.iter().any(|end| message.ends_with(end)))
    }

    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::NotOpen { .. })
    }

    /// Whether there was no HTTP response, although the connection was not refused.
    pub fn is_silent(&self) -> bool {
        matches!(
            self,
            Self::Timeout { .. } | Self::Closed { .. } | Self::Unreachable { .. }
        )
    }
}

impl AgentClient {
    /// The leader's address. `None` if the agent knows no leader. Needs no token.
    pub async fn leader(&self) -> Result<Option<SocketAddr>, Error> {
        self.leader_within(TIMEOUT).await
    }

    /// As [`Self::leader`], but waits until a client gives up its servers, which takes 7 s.
    pub async fn leader_patiently(&self) -> Result<Option<SocketAddr>, Error> {
        self.leader_within(JOIN_TIMEOUT).await
    }

    async fn leader_within(&self, within: Duration) -> Result<Option<SocketAddr>, Error> {
        let leader: String = self.get("/v1/status/leader", within).await?;
        if leader.is_empty() {
            Ok(None)
        } else {
            self.address(&leader).map(Some)
        }
    }

    /// Makes a request that this server must pass on to the leader. Needs no token.
    pub async fn reach_leader(&self) -> Result<(), Error> {
        // Any node will do. Consul itself tries for 7 s.
        let answer = self.call(Method::GET, "/v1/health/node/convene?leader", JOIN_TIMEOUT);
        answer.await.map(drop)
    }

    /// Whether the leader says that its ACLs are off, as while a rollout turns them on.
    pub async fn leader_lacks_acls(&self) -> bool {
        let answer = self.call(Method::GET, "/v1/acl/token/self", TIMEOUT).await;
        matches!(answer, Err(Error::Status { message, .. }) if message.contains("ACL support disabled"))
    }

    /// The addresses of all servers in this agent's copy of the Raft configuration, even of those
    /// without a vote. The latest change in the copy may not be committed yet. Empty if the agent
    /// was never part of a cluster. Needs neither a token nor a leader.
    pub async fn raft_peers(&self) -> Result<Vec<SocketAddr>, Error> {
        let peers: Vec<String> = self.get("/v1/status/peers", TIMEOUT).await?;
        peers.iter().map(|peer| self.address(peer)).collect()
    }

    /// Returns the answer of a path as it is.
    pub async fn json(&self, path: &str) -> Result<serde_json::Value, Error> {
        self.get(path, TIMEOUT).await
    }

    fn address(&self, text: &str) -> Result<SocketAddr, Error> {
        let reason = |_| "not a server's address".to_owned();
        text.parse()
            .map_err(reason)
            .map_err(|reason| Error::Unexpected {
                url: self.local.to_string(),
                reason,
            })
    }

    /// Whether the HTTP API responds at all, with any status. The agent can respond even without a
    /// leader.
    pub async fn answers(&self) -> Result<(), Error> {
        match self.call(Method::GET, "/", TIMEOUT).await {
            Ok(_) | Err(Error::Status { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// What the agent says about itself. Needs `agent:read`.
    pub async fn describe(&self) -> Result<AgentSelf, Error> {
        self.get("/v1/agent/self", TIMEOUT).await
    }

    /// The servers in the gossip pool. Empty if the token lacks `node:read`.
    pub async fn servers(&self) -> Result<Vec<Member>, Error> {
        self.get("/v1/agent/members?filter=Tags.role==consul", TIMEOUT)
            .await
    }

    /// The servers in the gossip pool between datacenters. Empty if that pool is off, or if the
    /// token lacks `node:read`.
    pub async fn wan_members(&self) -> Result<Vec<Member>, Error> {
        let members: Option<Vec<Member>> = self.get("/v1/agent/members?wan=1", TIMEOUT).await?;
        Ok(members.unwrap_or_default())
    }

    /// Whether the servers list a node as alive. Only their leader answers. `None` if the token
    /// lacks `node:read`.
    pub async fn lists_as_alive(&self, node: &str) -> Result<Option<bool>, Error> {
        if let Some(health) = self.serf_health(node).await? {
            return Ok(Some(health == Health::Passing));
        }
        // Without the right, the answer is as empty as for a missing node. But every agent lists
        // itself as a member.
        let members: Vec<Member> = self.get("/v1/agent/members", TIMEOUT).await?;
        let may_read = members.iter().any(|member| member.name == node);
        Ok(may_read.then_some(false))
    }

    /// The leader's Raft configuration. Needs `operator:read`.
    pub async fn raft_configuration(&self) -> Result<Vec<RaftServer>, Error> {
        Ok(self
            .get::<RaftConfiguration>("/v1/operator/raft/configuration", TIMEOUT)
            .await?
            .servers)
    }

    /// This server's own copy of the Raft configuration. Needs no leader.
    pub async fn stale_raft_configuration(&self) -> Result<Vec<RaftServer>, Error> {
        Ok(self
            .get::<RaftConfiguration>("/v1/operator/raft/configuration?stale", TIMEOUT)
            .await?
            .servers)
    }

    /// Transfers leadership to the server with this node ID. Call this only if this server is the
    /// leader. Otherwise, the call would be forwarded, and another server would lose its
    /// leadership. Needs `operator:write`, and Consul 1.15.
    pub async fn transfer_leadership(&self, id: &str) -> Result<(), Error> {
        self.call(
            Method::POST,
            &format!("/v1/operator/raft/transfer-leader?id={id}"),
            TIMEOUT,
        )
        .await
        .map(drop)
    }

    /// Joins the cluster of the server at `address`. Needs `agent:write`.
    pub async fn join(&self, address: &str) -> Result<(), Error> {
        self.call(
            Method::PUT,
            &format!("/v1/agent/join/{address}"),
            JOIN_TIMEOUT,
        )
        .await
        .map(drop)
    }

    /// Leaves the cluster. Returns when the agent has left. Needs `agent:write`.
    pub async fn leave(&self, within: Duration) -> Result<(), Error> {
        self.call(Method::PUT, "/v1/agent/leave", within)
            .await
            .map(drop)
    }

    /// Marks a failed node as left. If the node was a server, the leader then removes it from the
    /// Raft peers too. This has no effect on a node that is alive, since the node itself corrects
    /// its status by gossip. Needs `operator:write`.
    pub async fn force_leave(&self, node: &str) -> Result<(), Error> {
        self.call(
            Method::PUT,
            &format!("/v1/agent/force-leave/{}", percent_encoded(node)),
            TIMEOUT,
        )
        .await
        .map(drop)
    }

    /// Removes a Raft peer that gossip does not know, by its node ID. Needs `operator:write`.
    pub async fn remove_raft_peer(&self, id: &str) -> Result<(), Error> {
        let path = format!("/v1/operator/raft/peer?id={}", percent_encoded(id));
        self.call(Method::DELETE, &path, TIMEOUT).await.map(drop)
    }

    /// Disables autopilot's `CleanupDeadServers`, so that servers keep their votes while they are
    /// away. An existing cluster needs this call, since Consul reads the setting from its
    /// configuration only when a cluster forms. Returns false if the setting was already disabled.
    /// Needs `operator:write`.
    pub async fn keep_dead_servers(&self) -> Result<bool, Error> {
        const PATH: &str = "/v1/operator/autopilot/configuration";
        // Send the whole configuration back, since Consul resets missing fields to their defaults.
        let mut configuration: Map<String, Value> = self.get(PATH, TIMEOUT).await?;
        if configuration.insert("CleanupDeadServers".to_owned(), Value::Bool(false))
            == Some(Value::Bool(false))
        {
            return Ok(false);
        }
        let read = configuration
            .get("ModifyIndex")
            .and_then(Value::as_u64)
            .unwrap_or_default();
        let body = Value::Object(configuration).to_string();
        self.send(Method::PUT, &format!("{PATH}?cas={read}"), body, TIMEOUT)
            .await
            .map(|_| true)
    }

    /// A snapshot of this server's state, for `consul snapshot restore`. Needs `acl:write`, but no
    /// leader. The body may not fit into memory.
    pub async fn snapshot(&self, within: Duration) -> Result<reqwest::Response, Error> {
        self.api()?
            .open(Method::GET, "/v1/snapshot?stale", Vec::new(), within)
            .await
    }

    async fn get<T: DeserializeOwned>(&self, path: &str, within: Duration) -> Result<T, Error> {
        let body = self.call(Method::GET, path, within).await?;
        api::parse(&format!("{}{path}", self.local), &body)
    }

    async fn call(&self, method: Method, path: &str, within: Duration) -> Result<Vec<u8>, Error> {
        self.send(method, path, String::new(), within).await
    }
}

/// An environment variable. An empty one is treated as not set.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name)
        .ok()
        .filter(|value| !value.trim().is_empty())
}

/// Returns `None` instead of the error for a missing file.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Makes a text a part of a path or of a query.
pub fn percent_encoded(text: &str) -> PercentEncode<'_> {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(text, ENCODED)
}

/// Whether Consul accepts a text as a UUID.
pub fn is_uuid(text: &str) -> bool {
    text.parse::<Hyphenated>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_that_refuse_a_certificate_close_the_connection() {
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
            assert_eq!(error.is_about_closed_connection(), expected, "{message}");
        }
    }
}
