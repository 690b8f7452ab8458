//! The status and agent endpoints: what an agent knows about its cluster, and joining and leaving.

use super::AgentClient;
use crate::credentials::{Secret, TokenSource};
use crate::responses::{Leader, Peers};
use crate::{AgentSelf, Error, Health, Member, percent_encoded};
use reqwest::Method;
use std::net::SocketAddr;
use std::time::Duration;

/// The timeout for a join, which must exceed Serf's 10 s TCP timeout.
const JOIN_TIMEOUT: Duration = Duration::from_secs(12);
/// The timeout for a config reload, which takes 8 s with 2,000 services.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// An index that Raft never reaches, so that a blocking query always waits.
const UNREACHABLE_INDEX: u64 = 1 << 62;

impl AgentClient {
    /// Returns the leader's address, or `None` if the agent reports no leader. Requires no token.
    pub async fn leader(&self) -> Result<Option<SocketAddr>, Error> {
        self.leader_with_timeout(self.timeout()).await
    }

    /// Like [`Self::leader`], but with a longer timeout, because a client agent retries its servers
    /// for 7 s before it responds.
    pub async fn leader_with_long_timeout(&self) -> Result<Option<SocketAddr>, Error> {
        self.leader_with_timeout(JOIN_TIMEOUT).await
    }

    /// Like [`Self::leader`], with the given timeout.
    pub async fn leader_with_timeout(
        &self,
        timeout: Duration,
    ) -> Result<Option<SocketAddr>, Error> {
        let Leader(leader) = self.get_with_timeout("/v1/status/leader", timeout).await?;
        Ok(leader)
    }

    /// Sends a read that blocks on the agent's current server for `wait`. Requires no token.
    pub async fn block_on_server(&self, wait: Duration) -> Result<(), Error> {
        // A client changes its server after any error. So this uses neither convene's token nor the
        // agent's default token, which may be invalid.
        let anonymous = Self {
            token: Some(TokenSource::Inline(Secret("anonymous".to_owned()))),
            ..self.clone()
        };
        let seconds = wait.as_secs();
        let path = format!("/v1/query?stale&wait={seconds}s&index={UNREACHABLE_INDEX}");
        anonymous.call(Method::GET, &path, 2 * wait).await.map(drop)
    }

    /// Checks that the local server can forward a request to the leader. Requires no token.
    pub async fn reach_leader(&self) -> Result<(), Error> {
        // `?leader` makes the server forward the query. The node name `convene` is arbitrary and
        // need not exist. The long timeout outlasts Consul's own 7 s of retries.
        let response = self.call(Method::GET, "/v1/health/node/convene?leader", JOIN_TIMEOUT);
        response.await.map(drop)
    }

    /// Whether requests currently carry a token. False while its file is missing or empty.
    pub fn has_token(&self) -> bool {
        matches!(self.current_token(), Ok(Some(_)))
    }

    /// Whether the leader reports that ACLs are disabled, as during a rollout that enables them.
    pub async fn leader_has_acls_disabled(&self) -> bool {
        let response = self
            .call(Method::GET, "/v1/acl/token/self", self.timeout())
            .await;
        matches!(response, Err(Error::Status { message, .. }) if message.contains("ACL support disabled"))
    }

    /// Returns the addresses of all servers, including non-voters, in the agent's local copy of the
    /// Raft configuration, whose latest change may be uncommitted. Empty if the agent has never
    /// been part of a cluster. Requires neither a token nor a leader.
    pub async fn raft_peers(&self) -> Result<Vec<SocketAddr>, Error> {
        let Peers(peers) = self.get("/v1/status/peers").await?;
        Ok(peers)
    }

    /// Succeeds if the HTTP API responds with any status, which it does even without a leader.
    pub async fn ping(&self) -> Result<(), Error> {
        match self.call(Method::GET, "/", self.timeout()).await {
            Ok(_) | Err(Error::Status { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the agent's config and runtime stats. Requires `agent:read`.
    pub async fn agent_self(&self) -> Result<AgentSelf, Error> {
        self.get("/v1/agent/self").await
    }

    /// Returns the servers in the LAN gossip pool. Empty if the token lacks `node:read`.
    pub async fn servers(&self) -> Result<Vec<Member>, Error> {
        let mut members: Vec<Member> = self
            .get("/v1/agent/members?filter=Tags.role==consul")
            .await?;
        // Consul 1.15.4 and 1.16.0 ignore the filter.
        members.retain(|member| member.tags.get("role").is_some_and(|role| role == "consul"));
        Ok(members)
    }

    /// Returns the members of the WAN gossip pool. Empty if that pool is disabled or the token
    /// lacks `node:read`.
    pub async fn wan_members(&self) -> Result<Vec<Member>, Error> {
        let members: Option<Vec<Member>> = self.get("/v1/agent/members?wan=1").await?;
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
        let members: Vec<Member> = self.get("/v1/agent/members").await?;
        let may_read = members.iter().any(|member| member.name == node);
        Ok(may_read.then_some(false))
    }

    /// Joins the cluster through the agent at `address`. Requires `agent:write`.
    pub async fn join(&self, address: &str) -> Result<(), Error> {
        let path = format!("/v1/agent/join/{address}");
        self.call(Method::PUT, &path, JOIN_TIMEOUT).await.map(drop)
    }

    /// Reloads the agent's config, and returns once that is complete. Requires `agent:write`.
    pub async fn reload(&self) -> Result<(), Error> {
        self.call(Method::PUT, "/v1/agent/reload", RELOAD_TIMEOUT)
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
        let path = format!("/v1/agent/force-leave/{}", percent_encoded(node));
        self.call(Method::PUT, &path, self.timeout())
            .await
            .map(drop)
    }
}
