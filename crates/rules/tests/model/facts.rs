//! Builds the inputs of convene's rules from the state of a model.

use convene_rules::cluster::ledger::{AgentStart, NodeIdSource, VolumeRecord};
use convene_rules::cluster::marker::MarkerStatus;
use convene_rules::discovery::{Discovery, Peer, PeerStatus};
use convene_rules::start::commit::votes;
use convene_rules::start::reverted::is_reverted;
use convene_rules::start::{Expect, Identity, StartFacts, StartPlan, inherited_node_id};
use convene_rules::view::{ClusterView, ServerStatus};
use convene_rules::volume::PersistedState;
use raft::{Raft, ip};
use std::time::Duration;

pub const STATEFUL_SET: &str = "consul-server";

/// Returns the name of a server's Pod, which is also its name in Consul and in the marker.
pub fn name(server: usize) -> String {
    format!("{STATEFUL_SET}-{server}")
}

/// Returns a peer as discovery would report it.
pub fn peer(name: String, address: usize, status: PeerStatus) -> Peer {
    Peer {
        name,
        addresses: [ip(address)].into(),
        service: Vec::new(),
        prefers_ipv6: false,
        serf_port: None,
        is_discovered: true,
        node_name: None,
        status,
    }
}

/// Returns the start facts of a server with no flags and no marker that has not waited yet.
pub fn start_facts<'a>(
    name: &'a str,
    address: usize,
    replicas: usize,
    volume: VolumeRecord,
    discovery: Discovery,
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
        state_file_error: None,
        volume,
        leftovers: None,
        peer_on_old_claim: None,
        marker: MarkerStatus::Unused,
        node_id_file: Default::default(),
        node_id_setting: Default::default(),
        overridden_node_id: None,
        other_cluster_record: None,
        stored_peers: Vec::new(),
        has_own_service: false,
        may_lack_config: false,
        has_unresolved_joins: false,
        claim_uid: None,
        last_position: None,
        last_run_unix: None,
        now_unix: 0,
        discovery,
        siblings: Discovery::default(),
        waited: Duration::ZERO,
    }
}

/// Returns what the ledger records for a start, without the IDs that only a marker needs.
pub fn agent_start(start: StartPlan, facts: &StartFacts<'_>) -> AgentStart {
    AgentStart {
        archive: start.archive,
        votes: votes(start, facts),
        is_reverted: is_reverted(facts),
        node_id: NodeIdSource::Chosen {
            new: String::new(),
            inherited: inherited_node_id(start, facts),
        },
        lost_node_id: None,
        cluster_id: String::new(),
        settings: PersistedState {
            bootstrap_expect: start.bootstrap_expect,
            ..PersistedState::default()
        },
    }
}

/// Returns the cluster view of the server at `address` during shutdown. `report` returns the
/// response of the server at a given address, if any. With `hides_votes`, ACLs hide voter status,
/// so every peer is treated as a voter.
pub fn cluster_view(
    raft: &Raft,
    address: usize,
    hides_votes: bool,
    report: impl Fn(usize) -> Option<ServerStatus>,
) -> ClusterView {
    let peers = || raft.peers().iter();
    let own_report = report(address).unwrap_or_default();
    ClusterView {
        own_addresses: [raft::socket(address)].into(),
        leader_status: own_report.leader.into(),
        last_log: own_report.last_log,
        peers: Some(peers().map(raft::ConfigPeer::socket).collect()),
        non_voters: peers()
            .filter(|peer| !peer.votes && !hides_votes)
            .map(raft::ConfigPeer::socket)
            .collect(),
        others: peers()
            .filter(|peer| peer.address != address)
            .filter_map(|peer| Some((peer.socket(), report(peer.address)?)))
            .collect(),
        is_leader_blocked: false,
    }
}
