//! Everything that one server's agent says about its cluster, asked from outside of its Pod.

pub mod remote;
pub mod settings;
pub mod stored;

use crate::agent::remote::Remote;
use convene_consul::log::Logged;
use convene_consul::rpc::{Connection, LogEnd, known_end};
use convene_consul::{AgentSelf, CaRoots, Error, Member, RaftConfiguration, RaftServer};
use reqwest::Method;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// How long an answer may take. Without a leader, Consul holds some calls for 7 s, and then fails.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long the first answer or a write may take.
const LONG_TIMEOUT: Duration = Duration::from_secs(8);
/// Deleting this key changes nothing, but needs a leader with a majority.
const NO_KEY: &str = "/v1/kv/convene/no-such-key-2f1c0a";

/// What an agent says. `None` means unknown, except for `leader`.
#[derive(Debug, Clone, Default)]
pub struct Agent {
    pub leader: Option<SocketAddr>,
    /// The Raft peers, also those without a vote. Empty if the server was never part of a cluster.
    pub peers: Vec<SocketAddr>,
    /// Whether a write through this server is committed.
    pub commits: Option<bool>,
    /// Whether ACLs refuse a write.
    pub is_denied: bool,
    /// Whether a write fails since the server's table of servers lacks the leader.
    pub is_leader_untracked: bool,
    pub log_end: Option<LogEnd>,
    pub cluster_id: Option<String>,
    pub raft: Option<Vec<RaftServer>>,
    /// The servers in gossip.
    pub members: Option<Vec<Member>>,
    /// The servers that Consul's DNS returns.
    pub catalog: Option<Vec<CatalogNode>>,
    /// What the leader knows of each server's log.
    pub health: Option<Vec<ServerHealth>>,
    pub keys: Option<usize>,
    pub node_id: Option<String>,
    pub tuning: Option<Tuning>,
    /// Whether autopilot removes a failed server from the Raft peers.
    pub cleans_up: Option<bool>,
    /// Why the agent did not tell everything.
    pub withheld: Option<String>,
}

/// The settings with which an agent runs.
#[derive(Debug, Clone, Default)]
pub struct Tuning {
    pub version: String,
    /// Whether a request without a token may do everything.
    pub is_open: bool,
    /// The ports at which others can send requests without bringing a certificate.
    pub ports_without_certificate: Vec<u16>,
    /// Whether convene can remove a server from the Raft peers itself: either ACLs are off, or
    /// convene can send its token to the leader over verified TLS. Elsewhere, autopilot must do it.
    pub lets_convene_remove: bool,
    /// The setting `limits.rpc_handshake_timeout`, as Consul writes it, such as `5s`.
    pub handshake_timeout: String,
    /// `gossip_lan.suspicion_mult`, which sets how long a silent member counts as alive.
    pub suspicion_mult: Option<u64>,
    /// How many members of the gossip pool are alive, with the clients.
    pub alive: Option<usize>,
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
struct Autopilot {
    cleanup_dead_servers: bool,
}

impl Agent {
    /// Asks at the server port, which needs no token. Returns only the leader, the peers and the
    /// end of the log.
    pub async fn ask_by_rpc(mut server: Connection) -> Result<Self, Error> {
        let leader = server.leader().await?;
        Ok(Self {
            leader,
            peers: server.raft_peers().await?,
            commits: Some(leader.is_some()),
            log_end: known_end(server.log_end().await?),
            withheld: Some("Consul's HTTP API does not answer".to_owned()),
            ..Self::default()
        })
    }

    /// Asks the HTTP API. Fails only if the agent does not say who leads, or who its peers are.
    pub async fn ask(api: &Remote) -> Result<Self, Error> {
        let leader: String = api.get("/v1/status/leader", LONG_TIMEOUT).await?;
        let peers: Vec<SocketAddr> = api.get("/v1/status/peers", TIMEOUT).await?;
        let leader = leader.parse().ok();
        let (has_data, has_leader) = (!peers.is_empty(), leader.is_some());
        let (itself, members, written, raft, roots, keys, catalog, state, autopilot) = tokio::join!(
            api.get::<Value>("/v1/agent/self", TIMEOUT),
            api.get::<Vec<Member>>("/v1/agent/members?filter=Tags.role==consul", TIMEOUT),
            write(api, has_leader),
            get_if::<RaftConfiguration>(has_data, api, "/v1/operator/raft/configuration?stale"),
            get_if::<CaRoots>(has_data, api, "/v1/connect/ca/roots?stale"),
            count_keys(api, has_data),
            get_if::<Vec<CatalogNode>>(has_data, api, "/v1/catalog/service/consul?stale"),
            get_if::<AutopilotState>(has_leader, api, "/v1/operator/autopilot/state"),
            get_if::<Autopilot>(has_leader, api, "/v1/operator/autopilot/configuration"),
        );
        let described = itself
            .as_ref()
            .ok()
            .and_then(|itself| AgentSelf::deserialize(itself).ok());
        let raft = raft
            .map(|raft| raft.servers)
            .or_else(|| own_raft(described.as_ref()?));
        // After its start, a server applies its log only when a leader has reached it.
        let committed = described.as_ref().and_then(|it| it.raft("commit_index"));
        let has_applied = has_leader || committed > Some(0);
        let (leader, commits) = if described.as_ref().is_some_and(AgentSelf::is_candidate) {
            (None, Some(false))
        } else {
            (leader, commits(&written))
        };
        Ok(Self {
            leader,
            peers,
            commits,
            is_leader_untracked: is_leader_untracked(&written),
            is_denied: written.is_err_and(|error| error.is_denied()),
            log_end: described.as_ref().and_then(|agent| {
                known_end((agent.raft("last_log_term")?, agent.raft("last_log_index")?))
            }),
            // The ID is the first part of this domain.
            cluster_id: roots
                .and_then(|roots| Some(roots.trust_domain.split('.').next()?.to_owned()))
                .filter(|id| !id.is_empty()),
            // Where ACLs hide something, its list is empty. But a server always knows itself.
            members: members.ok().map(only_servers).filter(|all| !all.is_empty()),
            catalog: catalog.filter(|all| !all.is_empty()),
            keys: keys.filter(|count| has_applied && (*count > 0 || raft.is_some())),
            raft,
            health: state.map(|state| state.servers.into_values().collect()),
            node_id: described.map(|agent| agent.config.node_id),
            tuning: itself.as_ref().ok().map(Tuning::of),
            cleans_up: autopilot.map(|autopilot| autopilot.cleanup_dead_servers),
            withheld: itself.err().map(|error| why_withheld(&error, has_leader)),
        })
    }

    /// Returns the node IDs that the agent knows, each with its name.
    pub fn nodes(&self) -> impl Iterator<Item = (&String, &String)> {
        let raft = (self.raft.iter().flatten())
            .filter(|peer| !peer.is_nameless())
            .map(|peer| (&peer.id, &peer.node));
        let members = (self.members.iter().flatten())
            .filter_map(|member| Some((member.tags.get("id")?, &member.name)));
        let catalog = (self.catalog.iter().flatten()).map(|node| (&node.id, &node.node));
        raft.chain(members).chain(catalog)
    }

    /// Whether the server has ever been part of a cluster.
    pub fn has_data(&self) -> bool {
        !self.peers.is_empty()
    }
}

impl Tuning {
    fn of(itself: &Value) -> Self {
        let setting = |path: &str| itself.pointer(&format!("/DebugConfig/{path}"));
        let text = |path: &str| setting(path).and_then(Value::as_str).unwrap_or_default();
        let is = |path: &str, value: bool| setting(path) == Some(&Value::Bool(value));
        let count = |key: &str| -> Option<usize> {
            let count = itself.pointer(&format!("/Stats/serf_lan/{key}"))?;
            count.as_str()?.parse().ok()
        };
        let policies = ["ACLResolverSettings/ACLDefaultPolicy", "ACLDefaultPolicy"];
        // The second name of each setting is that of Consul before 1.12.
        let verifies = |protocol: &str, old: &str| {
            is(&format!("TLS/{protocol}/VerifyIncoming"), true)
                || is(old, true)
                || is("VerifyIncoming", true)
        };
        let listed = |path: &str| {
            setting(path)
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
        };
        let mut listeners: Vec<_> = listed("HTTPAddrs").collect();
        if !verifies("HTTPS", "VerifyIncomingHTTPS") {
            listeners.extend(listed("HTTPSAddrs"));
        }
        // With `auto_encrypt`, the server port gives a certificate to everybody whom ACLs allow.
        if !verifies("InternalRPC", "VerifyIncomingRPC") || is("AutoEncryptAllowTLS", true) {
            listeners.extend(setting("RPCBindAddr"));
        }
        Self {
            ports_without_certificate: listeners.into_iter().filter_map(port_for_others).collect(),
            version: text("Version").to_owned(),
            is_open: is("ACLsEnabled", false) || policies.map(text).contains(&"allow"),
            lets_convene_remove: is("ACLsEnabled", false)
                || is("TLS/InternalRPC/VerifyServerHostname", true),
            handshake_timeout: text("RPCHandshakeTimeout").to_owned(),
            suspicion_mult: setting("GossipLANSuspicionMult").and_then(Value::as_u64),
            alive: count("members")
                .and_then(|all| all.checked_sub(count("failed")? + count("left")?)),
        }
    }
}

/// Returns the port of a listener such as `tcp://0.0.0.0:8500`, unless only its own Pod reaches it.
fn port_for_others(listener: &Value) -> Option<u16> {
    let address: SocketAddr = listener.as_str()?.strip_prefix("tcp://")?.parse().ok()?;
    (!address.ip().is_loopback()).then_some(address.port())
}

async fn get_if<T: DeserializeOwned>(can_answer: bool, api: &Remote, path: &str) -> Option<T> {
    if !can_answer {
        return None;
    }
    api.get(path, TIMEOUT).await.ok()
}

/// Tries a write, and returns whether it was committed. The proxy cannot write, so there the
/// server's word about its leader counts.
async fn write(api: &Remote, has_leader: bool) -> Result<bool, Error> {
    if has_leader && matches!(api, Remote::Tunnel(_)) {
        api.send(Method::DELETE, NO_KEY, Vec::new(), LONG_TIMEOUT)
            .await?;
    }
    Ok(has_leader)
}

fn commits(written: &Result<bool, Error>) -> Option<bool> {
    match written {
        Ok(is_committed) => Some(*is_committed),
        // The leader itself refuses a write without the right token.
        Err(error) if error.is_denied() => Some(true),
        Err(Error::Status { message, .. }) if message.contains("No cluster leader") => Some(false),
        Err(_) => None,
    }
}

fn is_leader_untracked(written: &Result<bool, Error>) -> bool {
    matches!(written, Err(Error::Status { message, .. }) if Logged::LeaderNotTracked.is_in(message))
}

async fn count_keys(api: &Remote, has_data: bool) -> Option<usize> {
    if !has_data {
        return None;
    }
    match api
        .get::<Vec<IgnoredAny>>("/v1/kv/?keys&stale", TIMEOUT)
        .await
    {
        Ok(keys) => Some(keys.len()),
        Err(Error::Status { status: 404, .. }) => Some(0),
        Err(_) => None,
    }
}

/// Consul before 1.15.5 ignores the filter.
fn only_servers(mut members: Vec<Member>) -> Vec<Member> {
    members.retain(|member| member.tags.get("role").is_some_and(|role| role == "consul"));
    members
}

/// Returns the agent's own copy of the Raft configuration, which is there without a leader.
fn own_raft(agent: &AgentSelf) -> Option<Vec<RaftServer>> {
    let servers: Vec<_> = agent
        .raft_peers()
        .into_iter()
        .map(|peer| RaftServer {
            id: peer.id,
            node: "(unknown)".to_owned(),
            address: peer.address.to_string(),
            leader: false,
            voter: peer.voter,
        })
        .collect();
    (!servers.is_empty()).then_some(servers)
}

fn why_withheld(error: &Error, has_leader: bool) -> String {
    let why = match error {
        _ if error.is_unknown_token() && has_leader => "Consul does not know your token",
        _ if error.is_unknown_token() => {
            "Consul does not know your token. After a restart without a leader, it knows only the \
             tokens of its last snapshot"
        }
        _ if error.is_denied() => {
            "ACLs hide some facts. To see them, set CONSUL_HTTP_TOKEN to a management token"
        }
        _ => return error.to_string(),
    };
    why.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNTRACKED: &str = "Raft leader not found in server lookup mapping";

    #[test]
    fn only_an_answer_of_the_leader_says_that_writes_are_committed() {
        for (status, message, expected) in [
            (403, "Permission denied", Some(true)),
            (500, "No cluster leader", Some(false)),
            (500, "timed out enqueuing operation", None),
            (500, UNTRACKED, None),
            (429, "", None),
        ] {
            let error = Error::Status {
                url: String::new(),
                status,
                message: message.to_owned(),
            };
            let written = Err(error);
            assert_eq!(commits(&written), expected, "{status} {message}");
            assert_eq!(is_leader_untracked(&written), message == UNTRACKED);
        }
    }

    #[test]
    fn a_port_is_open_unless_it_is_local_or_demands_a_certificate() {
        let verified = serde_json::json!({"VerifyIncoming": true});
        let both = serde_json::json!({"HTTPS": verified, "InternalRPC": verified});
        for (http, tls, signs, expected) in [
            ("0.0.0.0:80", &Value::Null, false, &[80, 8501, 8300][..]),
            ("127.0.0.1:80", &Value::Null, false, &[8501, 8300]),
            ("[::]:80", &both, false, &[80]),
            ("[::1]:80", &both, true, &[8300]),
        ] {
            let tuning = Tuning::of(&serde_json::json!({"DebugConfig": {
                "HTTPAddrs": [format!("tcp://{http}"), "unix:///http"],
                "HTTPSAddrs": ["tcp://0.0.0.0:8501"],
                "RPCBindAddr": "tcp://0.0.0.0:8300",
                "TLS": tls,
                "AutoEncryptAllowTLS": signs,
            }}));
            assert_eq!(tuning.ports_without_certificate, expected, "{http}");
        }
    }

    #[test]
    fn the_log_of_a_recovered_server_is_unknown_and_not_the_oldest() {
        assert_eq!(known_end((0, 0)), None);
        assert_eq!(known_end((2, 7)), Some((2, 7)));
    }
}
