//! Gathers the input to the recovery preconditions: the state of this server and of its peers.

use super::others::PeerInspector;
use super::this_server::{is_same_cluster, read_this_server};
use crate::lifecycle::context::Context;
use crate::lifecycle::peers::Search;
use convene_consul::config::source::{Host, Source};
use convene_consul::rpc::Connection;
use convene_consul::{AgentClient, RaftPeer};
use convene_kubernetes::this_pod::is_in_pod;
use convene_report::Failure;
use convene_rules::discovery::Discovery;
use convene_rules::recover::facts::{OtherLeader, RecoveryFacts, ThisServer};
use std::net::SocketAddr;

/// Queries this server's agent, Kubernetes and the other servers.
pub async fn gather_facts(
    context: &Context,
    declared_lost: &[String],
) -> Result<RecoveryFacts, Failure> {
    let Some(this_server) = read_this_server(context).await? else {
        return Ok(RecoveryFacts::default());
    };
    let agent = &context.consul;
    let raft_peers: Vec<&RaftPeer> = this_server
        .raft_peers
        .iter()
        .filter(|peer| peer.id != this_server.node_id)
        .collect();
    let discovery = discover_peers(context, &raft_peers).await;
    let members = agent.servers().await.unwrap_or_default();
    let inspector = PeerInspector {
        context,
        this_server: &this_server,
        discovery: &discovery,
        members: &members,
        past_members: &context.data.known_members(),
        declared_lost,
    };
    let others = inspector.inspect(&raft_peers).await?;
    let other_leader = other_leader(context, &this_server, &discovery).await;
    Ok(RecoveryFacts {
        leader: locally_reported_leader(agent).await,
        other_leader,
        was_in_cluster: context.data.state()?.is_some_and(|state| state.in_cluster),
        others,
        discovery,
        this_server,
    })
}

/// Discovers the other servers, including any that now belong to another cluster. Recovery is
/// refused while such a cluster has a leader. `raft_peers` excludes this server.
pub async fn discover_peers(context: &Context, raft_peers: &[&RaftPeer]) -> Discovery {
    let state = context.state();
    let config = &context.config;
    // Set the number of servers to look for if the StatefulSet is unreadable or scaled to 0.
    // Outside a Pod the servers' DNS names do not resolve, so don't count `raft_peers` there.
    let saved_server_count = state.raft_peers.map(|peers| peers.len());
    let raft_server_count = is_in_pod().then_some(raft_peers.len() + 1);
    let expect = saved_server_count
        .max(raft_server_count)
        .unwrap_or_default()
        .try_into()
        .ok();
    let hosts = raft_peers.iter().map(|peer| Host {
        name: peer.address.ip().to_string(),
        port: None,
    });
    let mut sources = vec![Source::Hosts(hosts.collect())];
    if config.ordinal().is_some() {
        sources.insert(0, Source::StatefulSet);
    }
    let search = Search {
        sources: &sources,
        expect,
        ..Search::new(context)
    };
    search.discover(&context.own_addresses()).await
}

/// Returns the leader that the local agent reports, unless the agent is a candidate. The Raft state
/// is queried last, because the agent may have just won an election.
async fn locally_reported_leader(agent: &AgentClient) -> Option<SocketAddr> {
    let leader = agent.leader().await.ok().flatten()?;
    let agent_self = agent.agent_self().await;
    let is_candidate = agent_self.is_ok_and(|agent_self| agent_self.is_candidate());
    (!is_candidate).then_some(leader)
}

/// Queries each leader that a peer reports, to find out whether it is alive and which cluster it
/// leads.
async fn other_leader(
    context: &Context,
    this_server: &ThisServer,
    discovery: &Discovery,
) -> OtherLeader {
    let mut leader_status = OtherLeader::Unconfirmed;
    for (_, view) in discovery.peers_with_cluster() {
        let Some(leader) = view.leader else { continue };
        let Ok(mut connection) = Connection::connect(&context.consul, leader).await else {
            continue;
        };
        if !matches!(connection.leader().await, Ok(Some(_))) {
            continue;
        }
        if is_same_cluster(this_server, &mut connection, view).await != Some(true) {
            return OtherLeader::OfAnotherCluster;
        }
        leader_status = OtherLeader::OfThisCluster;
    }
    leader_status
}
