//! The content of the state file.

use crate::formats;
use convene_consul::{AgentClient, RaftPeer};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, from_slice, from_value, to_value};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// What convene remembers between two starts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The server's name in Consul. By this name, convene notices if the volume belongs to another
    /// server. `None` if convene has never started the agent, only `convene recover` has run.
    pub node_name: Option<String>,
    /// The server's namespace.
    pub namespace: Option<String>,
    /// The server's StatefulSet.
    pub stateful_set: Option<String>,
    /// The UID of this volume's PersistentVolumeClaim.
    pub claim_uid: Option<String>,
    /// Whether the agent is a server.
    pub server: bool,
    /// The address that the server advertises to the others.
    pub advertise: Option<IpAddr>,
    /// Whether the address in `advertise` stays the same when the Pod is replaced. This is true for
    /// the address of the server's own Service, and for any address outside of Kubernetes.
    pub outlives_pod: bool,
    /// Whether convene may turn off autopilot's `cleanup_dead_servers`. False if the user may have
    /// set it.
    pub keeps_dead_servers: bool,
    /// The agent's `bootstrap_expect` at its last start. `None` if the agent did not have to
    /// bootstrap a cluster.
    pub bootstrap_expect: Option<u32>,
    /// Whether the server was part of a cluster with a leader.
    pub in_cluster: bool,
    /// The cluster's ID in the cluster marker, which is a ConfigMap. If the marker has another ID
    /// now, the data on this volume is old.
    pub marker_id: Option<String>,
    /// The UIDs of the servers' PersistentVolumeClaims when this server was last ready. With a new
    /// claim, this volume is a copy: its data is old if another server still has its claim.
    pub claims: BTreeMap<String, String>,
    /// Whether the volume itself says that its data is old. Only `formats` sets this.
    pub is_outdated: bool,
    /// The last `convene recover` on this volume, until the server has started.
    pub recovery: Option<PendingRecovery>,
    /// Whether this volume is a copy of another server's volume that was adopted with `convene
    /// recover --adopt`. The agent then starts only with the `peers.json` that this command wrote.
    pub adopted: bool,
    /// Whether the server may hold the restart lock: from a restart or a start until it is ready.
    /// Then it releases the lock.
    pub restarting: bool,
    /// How long each step of the last restart took, in seconds.
    pub last_restart: BTreeMap<String, f64>,
    /// The Raft configuration when the server last saw a leader.
    pub raft_peers: Option<Vec<RaftPeer>>,
    /// Whether `convene init` wrote the next fields. It does not see the agent's container, so the
    /// running agent's own command and files count before them.
    pub by_init: bool,
    /// Consul's server port.
    pub server_port: Option<u16>,
    /// How to reach the agent's API and the other servers. `None` if convene could not read all
    /// files.
    #[serde(rename = "access")]
    pub agent_client: Option<AgentClient>,
    /// The user's settings of the agent that `convene check`, `leave` and `recover` need. `None` if
    /// they are not all known.
    pub agent: Option<Map<String, Value>>,
    /// Where convene looked for the servers at the last start.
    pub discovery: Option<SavedDiscovery>,
}

/// The settings with which `convene check ready` and `convene discover` find the servers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedDiscovery {
    /// Values of `--discover`.
    pub sources: Vec<String>,
    pub nameservers: Vec<SocketAddr>,
    /// The user's number of servers.
    pub expect: Option<u32>,
}

/// A `convene recover` that has not ended yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingRecovery {
    /// The cluster's new ID. The recovery counts as soon as the cluster marker has this ID too.
    pub id: String,
    /// Whether the server has started with its `peers.json`, but the marker could not be written.
    pub unrecorded: bool,
}

impl State {
    pub fn parse(stored: &[u8]) -> serde_json::Result<Self> {
        from_value(formats::read_state(from_slice(stored)?).into())
    }

    /// Returns the text of the state file.
    pub fn to_text(&self) -> serde_json::Result<String> {
        let stored = formats::write_state(from_value(to_value(self)?)?);
        Ok(serde_json::to_string_pretty(&stored)? + "\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_state_file_is_written_as_it_was_read() {
        let fixture = "tests/fixtures/format-3/volume/convene/state.json";
        let stored = std::fs::read_to_string(fixture).unwrap();
        let state = State::parse(stored.as_bytes()).unwrap();
        let text = state.to_text().unwrap();
        // The file may lack later fields.
        let mut lines = text.lines().map(|line| line.trim_end_matches(','));
        for line in stored.lines() {
            assert!(lines.any(|it| it == line.trim_end_matches(',')), "{line}");
        }
    }

    #[test]
    fn what_only_earlier_formats_have_is_kept() {
        let stored = json!({"left": true, "recovery": {"id": "a"}}).to_string();
        let state = State::parse(stored.as_bytes()).unwrap();
        assert!(state.is_outdated);
        let written: Value = serde_json::from_str(&state.to_text().unwrap()).unwrap();
        let recovery = json!({"id": "a", "unrecorded": false, "earlier_ids": [], "left_out": []});
        assert_eq!(
            [&written["format"], &written["left"], &written["recovery"]],
            [&json!(2), &json!(true), &recovery]
        );
    }
}
