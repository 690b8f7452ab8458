//! What the models show to convene's rules for a start.

use crate::raft::ip;
use convene::server::cluster::ledger::{AgentStart, NodeId, Volume};
use convene::server::cluster::marker::MarkerStatus;
use convene::server::peers::{Discovery, Peer, Status};
use convene::server::start::decide::{Expect, Identity, Rule, Start, StartFacts};
use convene::volume::State;
use std::time::Duration;

/// Returns the name of a server's Pod, which is also its name in Consul and in the marker.
pub fn name(server: usize) -> String {
    format!("consul-server-{server}")
}

/// Returns another server as discovery finds it.
pub fn peer(name: String, address: usize, status: Status) -> Peer {
    Peer {
        name,
        addresses: [ip(address)].into(),
        service: Vec::new(),
        serf_port: None,
        is_discovered: true,
        node_name: None,
        status,
    }
}

/// Returns the facts of a server without flags and without a marker, which has not waited yet.
pub fn start_facts<'a>(
    name: &'a str,
    address: usize,
    replicas: usize,
    volume: &'a Volume,
    discovery: &'a Discovery,
) -> StartFacts<'a> {
    StartFacts {
        pod_name: name,
        node_name: name,
        identity: Identity::default(),
        own_addresses: [ip(address)].into(),
        expect: Expect::Servers(replicas.try_into().unwrap()),
        user_expect: None,
        adopt_volume: None,
        forces_bootstrap: false,
        damage: None,
        volume,
        copy_beside: None,
        marker: &MarkerStatus::Unused,
        discovery,
        waited: Duration::ZERO,
    }
}

/// Returns what the ledger records for a start. `new` and `inherited` are node IDs.
pub fn agent_start(
    start: Start,
    new: String,
    inherited: Option<String>,
    cluster_id: String,
) -> AgentStart {
    AgentStart {
        archive: start.archive,
        votes: matches!(start.rule, Rule::Vote | Rule::Bootstrap),
        node_id: NodeId::Chosen { new, inherited },
        cluster_id,
        settings: State {
            bootstrap_expect: start.bootstrap_expect,
            ..State::default()
        },
    }
}
