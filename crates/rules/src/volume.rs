//! What a server's volume records: convene's state file, and Raft's snapshots.

use crate::formats;
use convene_consul::credentials::Tls;
use convene_consul::http::{Endpoint, Route};
use convene_consul::{AgentClient, LogPosition, RaftPeer};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, from_slice, from_value};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// The path of the state file in the data directory.
pub const STATE: &str = "convene/state.json";

/// The state that convene persists across restarts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PersistedState {
    /// The Consul node name, used to detect a volume that belongs to another server. `None` if only
    /// `convene recover` has run here, and the agent has never been started.
    pub node_name: Option<String>,
    pub namespace: Option<String>,
    pub stateful_set: Option<String>,
    /// The UID of this volume's PVC.
    pub claim_uid: Option<String>,
    /// Whether the agent is a server.
    pub server: bool,
    /// The server's advertise address.
    pub advertise: Option<IpAddr>,
    /// Whether `advertise` stays the same when the Pod is replaced. True for the address of a
    /// per-Pod Service, and for any address outside Kubernetes.
    #[serde(rename = "outlives_pod")]
    pub has_stable_address: bool,
    /// Whether convene may turn off autopilot's `cleanup_dead_servers`. False if the user may have
    /// configured that setting.
    pub keeps_dead_servers: bool,
    /// The agent's `bootstrap_expect` at its last start. `None` if the agent did not have to
    /// bootstrap.
    pub bootstrap_expect: Option<u32>,
    /// Whether the server has been a member of a cluster with a leader.
    pub in_cluster: bool,
    /// The cluster ID from the cluster marker. If the marker now has a different ID, the data on
    /// this volume is stale.
    pub marker_id: Option<String>,
    /// The UIDs of all servers' PVCs when this server was last ready. If this server's PVC now has
    /// a different UID, the volume is a copy. The copy is stale if any peer still has the PVC
    /// recorded here.
    pub claims: BTreeMap<String, String>,
    /// Whether a state file in format 1 marked the data as stale.
    #[serde(rename = "left")]
    pub is_outdated: bool,
    /// The recovery that `convene recover` prepared on this volume. Kept until the server has
    /// started.
    pub recovery: Option<PendingRecovery>,
    /// Whether `convene recover --adopt` took over this copy of another server's volume. The agent
    /// then starts only with the `peers.json` that the command wrote.
    pub adopted: bool,
    /// Whether the server may hold the restart lock. Set on a restart or a start, and cleared when
    /// the server is ready and releases the lock.
    pub restarting: bool,
    /// How long each step of the last restart took, in seconds.
    pub last_restart: BTreeMap<String, f64>,
    /// The Raft configuration when the server last had a leader.
    pub raft_peers: Option<Vec<RaftPeer>>,
    /// The node ID that this data had before its `node-id` file was lost. The cluster marker keeps
    /// that ID until the server is ready with its new one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_node_id: Option<String>,
    /// Whether `convene init` wrote the following fields. The init container cannot see the agent's
    /// container, so the running agent's own command line and config files take precedence over
    /// these fields.
    #[serde(rename = "by_init")]
    pub is_prepared_by_init: bool,
    /// Consul's server RPC port.
    pub server_port: Option<u16>,
    /// How to reach the agent's API and its peers. `None` if some config files were unreadable.
    pub access: Option<SavedAccess>,
    /// The parts of the user's agent config that `convene check`, `leave` and `recover` need.
    /// `None` if some are unknown.
    pub agent: Option<Map<String, Value>>,
    /// The discovery settings of the last start.
    pub discovery: Option<SavedDiscovery>,
}

#[derive(Serialize)]
struct StoredState<'a> {
    format: u32,
    #[serde(flatten)]
    state: &'a PersistedState,
}

/// The settings of an [`AgentClient`] that are not secret. The field names are those in the state
/// file, which other versions read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SavedAccess {
    /// The address of the agent's HTTP API.
    pub local: Endpoint,
    /// See [`AgentClient::data_dir_for_lookup`].
    pub listener_of: Option<String>,
    /// The TLS files for the agent's HTTP API.
    pub tls: Tls,
    /// The hostname in every server's certificate.
    pub servers_name: String,
    /// The TLS files for RPC connections to peers. `None` if RPC does not use TLS.
    pub servers_tls: Option<Tls>,
}

impl SavedAccess {
    pub fn of(client: &AgentClient) -> Self {
        Self {
            local: client.endpoint.clone(),
            listener_of: client
                .data_dir_for_lookup
                .as_ref()
                .map(|path| path.display().to_string()),
            tls: client.tls.clone(),
            servers_name: client.rpc_server_name.clone(),
            servers_tls: client.rpc_tls.clone(),
        }
    }

    /// Returns a client for the local agent, without credentials.
    pub fn to_client(&self) -> AgentClient {
        AgentClient {
            endpoint: self.local.clone(),
            data_dir_for_lookup: self.listener_of.clone().map(Into::into),
            route: Route::Local,
            tls: self.tls.clone(),
            token: None,
            basic_auth: None,
            rpc_server_name: self.servers_name.clone(),
            rpc_tls: self.servers_tls.clone(),
        }
    }
}

/// The settings with which `convene check ready` and `convene discover` find the servers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedDiscovery {
    /// Values of `--discover`.
    pub sources: Vec<String>,
    pub nameservers: Vec<SocketAddr>,
    /// The number of servers that the user configured.
    pub expect: Option<u32>,
}

/// A `convene recover` that is still in progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingRecovery {
    /// The new cluster ID. The recovery is committed once the cluster marker has this ID too.
    pub id: String,
    /// Whether the server has started with its `peers.json`, but convene could not record the
    /// recovery in the cluster marker.
    pub unrecorded: bool,
}

/// A complete or partial Raft snapshot on the volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotFile {
    pub term: u64,
    pub index: u64,
    pub bytes: u64,
    pub is_partial: bool,
}

impl SnapshotFile {
    /// The position of the last log entry that the snapshot covers.
    pub fn position(&self) -> LogPosition {
        (self.term, self.index)
    }
}

impl PersistedState {
    /// The node ID with which this volume's server was last a Raft peer.
    pub fn last_node_id(&self) -> Option<&str> {
        self.lost_node_id
            .as_deref()
            .or_else(|| match self.raft_peers.as_deref()? {
                [only] => Some(&only.id),
                peers => {
                    let address = SocketAddr::new(self.advertise?, self.server_port?);
                    Some(&peers.iter().find(|peer| peer.address == address)?.id)
                }
            })
    }

    pub fn parse(stored: &[u8]) -> serde_json::Result<Self> {
        from_value(formats::read_state(from_slice(stored)?).into())
    }

    /// Serializes the state in its on-disk format.
    pub fn to_text(&self) -> serde_json::Result<String> {
        let stored = StoredState {
            format: formats::STATE_FORMAT,
            state: self,
        };
        Ok(serde_json::to_string_pretty(&stored)? + "\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn state_file_round_trips() {
        let stored = include_str!("../../../tests/fixtures/format-3/volume/convene/state.json");
        let state = PersistedState::parse(stored.as_bytes()).unwrap();
        let text = state.to_text().unwrap();
        // The stored file may lack fields that were added later.
        let mut written_lines = text.lines().map(|line| line.trim_end_matches(','));
        for line in stored.lines() {
            assert!(
                written_lines.any(|written_line| written_line == line.trim_end_matches(',')),
                "{line}"
            );
        }
    }

    #[test]
    fn unknown_values_stay_unknown() {
        let placeholders = json!({"node_name": "", "raft_peers": [], "server_port": 0});
        let written = PersistedState::default().to_text().unwrap();
        for stored in [placeholders.to_string(), written] {
            let state = PersistedState::parse(stored.as_bytes()).unwrap();
            assert_eq!(state, PersistedState::default());
        }
    }

    #[test]
    fn outdated_data_is_stored_as_left() {
        let state = PersistedState::parse(br#"{"left": true}"#).unwrap();
        assert!(state.is_outdated);
        let written: Value = serde_json::from_str(&state.to_text().unwrap()).unwrap();
        assert_eq!(
            [&written["format"], &written["left"]],
            [&json!(2), &json!(true)]
        );
    }
}
