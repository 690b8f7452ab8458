//! Queries a server's agent, from outside its Pod, for its view of the cluster.

pub mod data_counts;
pub mod settings;

use convene_consul::http::Route;
use convene_consul::log::LogPattern;
use convene_consul::rpc::Connection;
use convene_consul::{AgentClient, AgentSelf, CaRoots, Error, LogPosition, Member, RaftServer};
use reqwest::Method;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// The timeout for [`test_write`], and for the first request, which may have to start the tunnel.
const LONG_TIMEOUT: Duration = Duration::from_secs(8);
/// Deleting this nonexistent KV entry changes nothing, but requires a leader with a quorum.
const NONEXISTENT_KEY_PATH: &str = "/v1/kv/convene/no-such-key-2f1c0a";

/// The state that an agent reports. `None` means unknown, except in `leader`, where it means that
/// the agent has no leader.
#[derive(Debug, Clone, Default)]
pub struct AgentState {
    pub leader: Option<SocketAddr>,
    /// The Raft peers, including non-voters. Empty if the server has never been part of a cluster.
    pub peers: Vec<SocketAddr>,
    /// Whether the cluster commits writes that are sent to this server, according to
    /// `test_write`.
    pub commits_writes: Option<bool>,
    /// The error of the test write, if it failed.
    pub write_error: Option<String>,
    /// Whether ACLs denied the test write.
    pub is_write_denied: bool,
    /// Whether ACLs denied it because they have never been bootstrapped. Consul reports that only
    /// to a request with a token.
    pub needs_acl_bootstrap: bool,
    /// Whether no write was attempted, because the transport allows only reads.
    pub is_write_untested: bool,
    /// Whether the test write timed out twice on this leader, although its API responds.
    pub are_writes_hung: bool,
    /// Whether the test write failed because the leader is missing from the table of servers that
    /// this server forwards requests to.
    pub is_leader_untracked: bool,
    pub last_log: Option<LogPosition>,
    pub cluster_id: Option<String>,
    pub raft: Option<Vec<RaftServer>>,
    /// The servers in the gossip pool.
    pub members: Option<Vec<Member>>,
    /// The servers in the catalog's `consul` service, which Consul's DNS returns.
    pub catalog: Option<Vec<CatalogNode>>,
    /// Each server's last log index, as reported by autopilot on the leader.
    pub autopilot_health: Option<Vec<ServerHealth>>,
    /// The number of datacenters in the WAN federation, including this one.
    pub datacenter_count: Option<usize>,
    /// The number of KV entries.
    pub keys: Option<usize>,
    pub node_id: Option<String>,
    pub runtime_config: Option<RuntimeConfig>,
    /// Whether autopilot removes a failed server from the Raft peers.
    pub cleanup_dead_servers: Option<bool>,
    /// Why some of the other fields could not be read.
    pub why_incomplete: Option<String>,
    /// The queries for the catalog and for autopilot that failed, other than by an ACL denial.
    pub failed_queries: Vec<String>,
}

/// The runtime configuration of an agent, from `/v1/agent/self`.
#[derive(Debug, Clone, Default)]
pub struct RuntimeConfig {
    pub version: String,
    /// Whether requests without a token have full access.
    pub allows_anonymous_access: bool,
    /// The ports that accept requests from outside the Pod without a client certificate.
    pub ports_without_certificate: Vec<u16>,
    /// Whether convene can remove a server from the Raft peers itself: either ACLs are off, or
    /// convene can send its token to the leader over verified TLS. Otherwise, autopilot must do it.
    pub convene_can_remove_peers: bool,
    /// `limits.rpc_handshake_timeout` in Consul's format, such as `5s`.
    pub handshake_timeout: String,
    /// `gossip_lan.suspicion_mult`, which determines how long an unresponsive member is considered
    /// alive.
    pub suspicion_mult: Option<u64>,
    /// The number of live members in the gossip pool, including clients.
    pub alive_members: Option<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CatalogNode {
    #[serde(rename = "ID", default)]
    pub id: String,
    pub node: String,
    pub address: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServerHealth {
    #[serde(rename = "ID")]
    pub id: String,
    pub last_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AutopilotState {
    servers: std::collections::BTreeMap<String, ServerHealth>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AutopilotConfig {
    cleanup_dead_servers: bool,
}

impl AgentState {
    /// Queries the server RPC port, which needs no token. Only the leader, the peers and the last
    /// log index are available there.
    pub async fn query_rpc(mut server: Connection) -> Result<Self, Error> {
        let leader = server.leader().await?;
        Ok(Self {
            leader,
            peers: server.raft_peers().await?,
            commits_writes: Some(leader.is_some()),
            is_write_untested: true,
            last_log: server.stats().await?.last_log_position(),
            why_incomplete: Some("Consul's HTTP API is unreachable".to_owned()),
            ..Self::default()
        })
    }

    /// Queries the HTTP API. Fails only if the leader or the peers cannot be read.
    pub async fn query(api: &AgentClient, counts_keys: bool) -> Result<Self, Error> {
        let leader = api.leader_with_timeout(LONG_TIMEOUT).await?;
        let peers = api.raft_peers().await?;
        let (has_data, has_leader) = (!peers.is_empty(), leader.is_some());
        let (
            agent_self,
            members,
            write_result,
            raft,
            roots,
            keys,
            catalog,
            datacenters,
            autopilot_state,
            autopilot_config,
        ) = tokio::join!(
            api.get::<Value>("/v1/agent/self"),
            api.servers(),
            test_write(api, has_leader),
            send_if(has_data, api.stale_raft_configuration()),
            get_if::<CaRoots>(has_data, api, "/v1/connect/ca/roots?stale"),
            count_keys(api, has_data && counts_keys),
            get_if::<Vec<CatalogNode>>(has_data, api, "/v1/catalog/service/consul?stale"),
            api.get::<Vec<String>>("/v1/catalog/datacenters"),
            get_if::<AutopilotState>(has_leader, api, "/v1/operator/autopilot/state"),
            get_if::<AutopilotConfig>(has_leader, api, "/v1/operator/autopilot/configuration"),
        );
        let mut failed_queries = Vec::new();
        let catalog = note_failure("the catalog", catalog, &mut failed_queries);
        let autopilot_state =
            note_failure("autopilot's state", autopilot_state, &mut failed_queries);
        let autopilot_config =
            note_failure("autopilot's config", autopilot_config, &mut failed_queries);
        let parsed_self = agent_self
            .as_ref()
            .ok()
            .and_then(|agent_self| AgentSelf::deserialize(agent_self).ok());
        let raft = raft
            .ok()
            .flatten()
            .or_else(|| local_raft_config(parsed_self.as_ref()?));
        // After a restart, a server does not apply its log until a leader has contacted it. Its
        // count of KV entries is too low until then, and is reported as unknown.
        let commit_index = parsed_self
            .as_ref()
            .and_then(|agent| agent.numeric_raft_stat("commit_index"));
        let has_applied_log = has_leader || commit_index > Some(0);
        // A Raft candidate is holding an election, so any leader that it reported is stale.
        let (leader, commits_writes) = if parsed_self.as_ref().is_some_and(AgentSelf::is_candidate)
        {
            (None, Some(false))
        } else {
            (leader, is_committed_write(&write_result))
        };
        Ok(Self {
            leader,
            peers,
            commits_writes,
            write_error: write_result.as_ref().err().map(ToString::to_string),
            is_leader_untracked: is_leader_untracked(&write_result),
            needs_acl_bootstrap: write_result.as_ref().is_err_and(Error::needs_acl_bootstrap),
            is_write_denied: write_result.is_err_and(|error| error.is_denied()),
            last_log: parsed_self.as_ref().and_then(AgentSelf::last_log_position),
            is_write_untested: !can_write(api),
            are_writes_hung: false,
            cluster_id: roots
                .ok()
                .flatten()
                .map(|roots| roots.cluster_id())
                .filter(|id| !id.is_empty()),
            // A server always lists itself, so an empty list means that ACLs filtered it.
            members: members.ok().filter(|all| !all.is_empty()),
            catalog: catalog.filter(|all| !all.is_empty()),
            datacenter_count: datacenters.ok().map(|names| names.len()),
            // ACLs filter keys silently, so trust a count of zero only if the token could read the
            // Raft configuration.
            keys: keys.filter(|count| has_applied_log && (*count > 0 || raft.is_some())),
            raft,
            autopilot_health: autopilot_state.map(|state| state.servers.into_values().collect()),
            node_id: parsed_self.map(|agent| agent.config.node_id),
            runtime_config: agent_self.as_ref().ok().map(RuntimeConfig::of),
            cleanup_dead_servers: autopilot_config.map(|config| config.cleanup_dead_servers),
            why_incomplete: agent_self
                .err()
                .map(|error| explain_unavailable(&error, has_leader)),
            failed_queries,
        })
    }

    /// Repeats the test write on an agent that reported itself as the leader. The first attempt ran
    /// alongside many other requests, so its failure may only mean that the tunnel is slow.
    pub async fn repeat_test_write(&mut self, api: &AgentClient) {
        let result = test_write(api, true).await;
        self.are_writes_hung = matches!(result, Err(Error::Timeout { .. }))
            && api.leader().await.is_ok_and(|leader| leader == self.leader);
        self.commits_writes = is_committed_write(&result);
        self.write_error = result.as_ref().err().map(ToString::to_string);
        self.is_write_denied = result.is_err_and(|error| error.is_denied());
    }

    /// Whether the test write was committed. In contrast, `commits_writes` also accepts a denial or
    /// a reported leader, neither of which needs a quorum.
    pub fn has_committed_write(&self) -> bool {
        self.commits_writes == Some(true) && !self.is_write_denied && !self.is_write_untested
    }

    /// Returns the ID and name of every node in the Raft configuration, gossip pool and catalog.
    pub fn nodes(&self) -> impl Iterator<Item = (&String, &String)> {
        let raft = (self.raft.iter().flatten())
            .filter(|peer| !peer.is_nameless())
            .map(|peer| (&peer.id, &peer.node));
        let members = (self.members.iter().flatten())
            .filter_map(|member| Some((member.tags.get("id")?, &member.name)));
        let catalog = (self.catalog.iter().flatten()).map(|node| (&node.id, &node.node));
        raft.chain(members).chain(catalog)
    }

    /// Whether ACLs deny requests without a token.
    pub fn needs_token(&self) -> bool {
        let runtime_config = self.runtime_config.as_ref();
        runtime_config.map_or(self.is_write_denied, |it| !it.allows_anonymous_access)
    }

    /// Whether the server has ever been part of a cluster.
    pub fn has_data(&self) -> bool {
        !self.peers.is_empty()
    }
}

impl RuntimeConfig {
    fn of(agent_self: &Value) -> Self {
        let setting = |path: &str| agent_self.pointer(&format!("/DebugConfig/{path}"));
        let text = |path: &str| setting(path).and_then(Value::as_str).unwrap_or_default();
        let flag_is = |path: &str, value: bool| setting(path) == Some(&Value::Bool(value));
        let gossip_stat = |key: &str| -> Option<usize> {
            let value = agent_self.pointer(&format!("/Stats/serf_lan/{key}"))?;
            value.as_str()?.parse().ok()
        };
        let default_policy_paths = ["ACLResolverSettings/ACLDefaultPolicy", "ACLDefaultPolicy"];
        // `legacy_name` is the setting's name before Consul 1.12.
        let verifies_clients = |protocol: &str, legacy_name: &str| {
            flag_is(&format!("TLS/{protocol}/VerifyIncoming"), true)
                || flag_is(legacy_name, true)
                || flag_is("VerifyIncoming", true)
        };
        let list_setting = |path: &str| {
            setting(path)
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
        };
        let mut listeners: Vec<_> = list_setting("HTTPAddrs").collect();
        if !verifies_clients("HTTPS", "VerifyIncomingHTTPS") {
            listeners.extend(list_setting("HTTPSAddrs"));
        }
        // With `auto_encrypt`, the RPC port issues a certificate to any caller that ACLs allow, so
        // it counts as a port that requires no client certificate.
        if !verifies_clients("InternalRPC", "VerifyIncomingRPC")
            || flag_is("AutoEncryptAllowTLS", true)
        {
            listeners.extend(setting("RPCBindAddr"));
        }
        Self {
            ports_without_certificate: listeners.into_iter().filter_map(exposed_port).collect(),
            version: text("Version").to_owned(),
            allows_anonymous_access: flag_is("ACLsEnabled", false)
                || default_policy_paths.map(text).contains(&"allow"),
            convene_can_remove_peers: flag_is("ACLsEnabled", false)
                || flag_is("TLS/InternalRPC/VerifyServerHostname", true),
            handshake_timeout: text("RPCHandshakeTimeout").to_owned(),
            suspicion_mult: setting("GossipLANSuspicionMult").and_then(Value::as_u64),
            alive_members: gossip_stat("members")
                .and_then(|total| total.checked_sub(gossip_stat("failed")? + gossip_stat("left")?)),
        }
    }
}

/// Returns the port of a listener such as `tcp://0.0.0.0:8500`, unless it is bound to loopback.
fn exposed_port(listener: &Value) -> Option<u16> {
    let address: SocketAddr = listener.as_str()?.strip_prefix("tcp://")?.parse().ok()?;
    (!address.ip().is_loopback()).then_some(address.port())
}

/// Sends a request only if `condition` holds.
async fn send_if<T>(
    condition: bool,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<Option<T>, Error> {
    if !condition {
        return Ok(None);
    }
    request.await.map(Some)
}

async fn get_if<T: DeserializeOwned>(
    condition: bool,
    api: &AgentClient,
    path: &str,
) -> Result<Option<T>, Error> {
    send_if(condition, api.get(path)).await
}

/// Returns the response to a query for `subject`, or adds its error to `failures`. Omits a denial,
/// which [`AgentState::why_incomplete`] explains.
fn note_failure<T>(
    subject: &str,
    result: Result<Option<T>, Error>,
    failures: &mut Vec<String>,
) -> Option<T> {
    result.unwrap_or_else(|error| {
        if !error.is_denied() {
            failures.push(format!("{subject}: {error}"));
        }
        None
    })
}

fn can_write(api: &AgentClient) -> bool {
    matches!(api.route, Route::Tunnel(_))
}

/// Attempts a no-op write and returns whether it was committed. No write is possible through the
/// Kubernetes API server's Pod proxy, so with that transport a reported leader counts as success.
async fn test_write(api: &AgentClient, has_leader: bool) -> Result<bool, Error> {
    if has_leader && can_write(api) {
        api.call(Method::DELETE, NONEXISTENT_KEY_PATH, LONG_TIMEOUT)
            .await?;
    }
    Ok(has_leader)
}

/// Interprets the result of [`test_write`]. `None` if it is inconclusive.
fn is_committed_write(write_result: &Result<bool, Error>) -> Option<bool> {
    match write_result {
        Ok(is_committed) => Some(*is_committed),
        // ACLs are enforced by the leader, so a denial proves that the request reached one. It does
        // not prove a commit: see `AgentState::has_committed_write`.
        Err(error) if error.is_denied() => Some(true),
        Err(Error::Status { message, .. }) if message.contains("No cluster leader") => Some(false),
        Err(_) => None,
    }
}

fn is_leader_untracked(write_result: &Result<bool, Error>) -> bool {
    matches!(write_result, Err(Error::Status { message, .. }) if LogPattern::LeaderNotTracked.matches(message))
}

async fn count_keys(api: &AgentClient, is_wanted: bool) -> Option<usize> {
    if !is_wanted {
        return None;
    }
    let keys: Vec<IgnoredAny> = api.get("/v1/kv/?keys&stale").await.ok()?;
    Some(keys.len())
}

/// Returns the agent's local copy of the Raft configuration, which is available without a leader.
fn local_raft_config(agent: &AgentSelf) -> Option<Vec<RaftServer>> {
    let servers: Vec<_> = agent
        .raft_peers()
        .into_iter()
        .map(|peer| RaftServer {
            id: peer.id,
            node: "(unknown)".to_owned(),
            address: peer.address.to_string(),
            leader: false,
            voter: peer.voter,
            last_index: 0,
        })
        .collect();
    (!servers.is_empty()).then_some(servers)
}

/// Explains to the user why `/v1/agent/self` could not be read.
fn explain_unavailable(error: &Error, has_leader: bool) -> String {
    let why = match error {
        _ if error.is_unknown_token() && has_leader => "your ACL token was not found in Consul",
        _ if error.is_unknown_token() => {
            "your ACL token was not found in Consul. After a restart without a leader, a server \
             has only the tokens from its last snapshot"
        }
        _ if error.is_denied() => {
            "ACLs hide some information. To see it, set CONSUL_HTTP_TOKEN to a management token"
        }
        _ => return error.to_string(),
    };
    why.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER_UNTRACKED_MESSAGE: &str = "Raft leader not found in server lookup mapping";

    #[test]
    fn acl_denial_counts_as_a_commit_and_most_other_write_errors_are_inconclusive() {
        for (status, message, expected) in [
            (403, "Permission denied", Some(true)),
            (500, "No cluster leader", Some(false)),
            (500, "timed out enqueuing operation", None),
            (500, LEADER_UNTRACKED_MESSAGE, None),
            (429, "", None),
        ] {
            let error = Error::Status {
                url: String::new(),
                status,
                message: message.to_owned(),
            };
            let write_result = Err(error);
            assert_eq!(
                is_committed_write(&write_result),
                expected,
                "{status} {message}"
            );
            assert_eq!(
                is_leader_untracked(&write_result),
                message == LEADER_UNTRACKED_MESSAGE
            );
        }
    }

    #[test]
    fn port_is_exposed_unless_loopback_or_mutual_tls() {
        let verify_incoming = serde_json::json!({"VerifyIncoming": true});
        let mutual_tls =
            serde_json::json!({"HTTPS": verify_incoming, "InternalRPC": verify_incoming});
        for (http, tls, issues_certificates, expected) in [
            ("0.0.0.0:80", &Value::Null, false, &[80, 8501, 8300][..]),
            ("127.0.0.1:80", &Value::Null, false, &[8501, 8300]),
            ("[::]:80", &mutual_tls, false, &[80]),
            ("[::1]:80", &mutual_tls, true, &[8300]),
        ] {
            let runtime_config = RuntimeConfig::of(&serde_json::json!({"DebugConfig": {
                "HTTPAddrs": [format!("tcp://{http}"), "unix:///http"],
                "HTTPSAddrs": ["tcp://0.0.0.0:8501"],
                "RPCBindAddr": "tcp://0.0.0.0:8300",
                "TLS": tls,
                "AutoEncryptAllowTLS": issues_certificates,
            }}));
            assert_eq!(runtime_config.ports_without_certificate, expected, "{http}");
        }
    }
}
