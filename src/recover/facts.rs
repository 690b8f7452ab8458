//! Gathers the input to the recovery preconditions: the state of this server and of its peers.

use super::others::{OtherServer, PeerInspector};
use super::this_server::{ThisServer, read_this_server};
use crate::lifecycle::context::Context;
use crate::lifecycle::peers::{Discovery, discover};
use convene_consul::config::source::{Host, Source};
use convene_consul::rpc::Connection;
use convene_consul::serf_snapshot::{SERF_SNAPSHOT_FILE, parse_serf_snapshot};
use convene_consul::{AgentClient, RaftPeer};
use convene_kubernetes::this_pod::is_in_pod;
use convene_report::Failure;
use std::net::SocketAddr;

#[derive(Debug, Default)]
pub struct RecoveryFacts {
    pub this_server: ThisServer,
    /// The leader that the local agent reports.
    pub leader: Option<SocketAddr>,
    /// The result of querying the leader that a peer reports.
    pub other_leader: OtherLeader,
    /// Whether this server has ever been ready in a cluster.
    pub was_in_cluster: bool,
    /// The other servers in the Raft configuration, plus any that joined while this server was
    /// down.
    pub others: Vec<OtherServer>,
    pub discovery: Discovery,
}

/// The status of a leader that a peer reports. That leader may have failed seconds ago, so it
/// counts as confirmed only if it responds itself.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum OtherLeader {
    #[default]
    Unconfirmed,
    /// It leads the cluster that this server's data belongs to.
    OfThisCluster,
    /// It leads a cluster that is not known to be this server's.
    OfAnotherCluster,
}

/// Queries this server's agent, Kubernetes and the other servers.
pub async fn gather_facts(
    context: &Context,
    declared_lost: &[String],
) -> Result<RecoveryFacts, Failure> {
    let Some(this_server) = read_this_server(context).await? else {
        return Ok(RecoveryFacts::default());
    };
    let agent = &context.config.agent_client;
    let raft_peers: Vec<&RaftPeer> = this_server
        .raft_peers
        .iter()
        .filter(|peer| peer.id != this_server.node_id)
        .collect();
    let discovery = discover_peers(context, &raft_peers).await;
    let members = agent.servers().await.unwrap_or_default();
    let serf_snapshot =
        std::fs::read(context.data.path.join(SERF_SNAPSHOT_FILE)).unwrap_or_default();
    let inspector = PeerInspector {
        context,
        this_server: &this_server,
        discovery: &discovery,
        members: &members,
        past_members: &parse_serf_snapshot(&String::from_utf8_lossy(&serf_snapshot)),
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
    let mut config = context.config.clone();
    // Set the number of servers to look for if the StatefulSet is unreadable or scaled to 0.
    // Outside a Pod the servers' DNS names do not resolve, so don't count `raft_peers` there.
    let saved_server_count = state.raft_peers.map(|peers| peers.len());
    let raft_server_count = is_in_pod().then_some(raft_peers.len() + 1);
    config.expect = saved_server_count
        .max(raft_server_count)
        .unwrap_or_default()
        .try_into()
        .ok();
    let hosts = raft_peers.iter().map(|peer| Host {
        name: peer.address.ip().to_string(),
        port: None,
    });
    config.sources = vec![Source::Hosts(hosts.collect())];
    if config.ordinal.is_some() {
        config.sources.insert(0, Source::StatefulSet);
    }
    discover(&config, &context.kube, &context.own_addresses()).await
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
        let Ok(mut connection) = Connection::connect(&context.config.agent_client, leader).await
        else {
            continue;
        };
        if !matches!(connection.leader().await, Ok(Some(_))) {
            continue;
        }
        if this_server.is_in_cluster_of(&mut connection, view).await != Some(true) {
            return OtherLeader::OfAnotherCluster;
        }
        leader_status = OtherLeader::OfThisCluster;
    }
    leader_status
}
