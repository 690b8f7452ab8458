//! The facts for the preconditions of a recovery: this server's data, and the state of the other
//! servers.

use super::others::{Other, Others};
use super::this_server::{ThisServer, this_server};
use crate::server::context::Context;
use crate::server::peers::{Discovery, discover};
use convene_consul::rpc::Connection;
use convene_consul::source::{Host, Source};
use convene_consul::survivors::{MEMBERS_FILE, remembered};
use convene_consul::{AgentClient, RaftPeer};
use convene_kubernetes::this_pod::is_in_pod;
use convene_report::Failure;
use std::net::SocketAddr;

#[derive(Debug, Default)]
pub struct RecoveryFacts {
    pub this: ThisServer,
    pub leader: Option<SocketAddr>,
    /// What the leader says that another server reports.
    pub other_leader: OtherLeader,
    /// Whether this server was ready in a cluster before.
    pub has_data: bool,
    /// The other servers of the Raft configuration, and those that joined while this server was
    /// down.
    pub others: Vec<Other>,
    pub discovery: Discovery,
}

/// A server that others call the leader may have failed seconds ago. Only the leader itself proves
/// that it leads.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum OtherLeader {
    #[default]
    Unconfirmed,
    /// It leads the cluster of this server's data.
    OfThisCluster,
    /// It leads a cluster, which may be another one.
    OfAnotherCluster,
}

/// Queries this server's agent, Kubernetes and the other servers.
pub async fn ask(context: &Context, stopped: &[String]) -> Result<RecoveryFacts, Failure> {
    let Some(this) = this_server(context).await? else {
        return Ok(RecoveryFacts::default());
    };
    let agent = &context.config.agent_client;
    let listed: Vec<&RaftPeer> = this
        .raft_peers
        .iter()
        .filter(|peer| peer.id != this.node_id)
        .collect();
    let discovery = find(context, &listed).await;
    let members = agent.servers().await.unwrap_or_default();
    let gossip = std::fs::read(context.data.path.join(MEMBERS_FILE)).unwrap_or_default();
    let others = Others {
        context,
        this: &this,
        discovery: &discovery,
        members: &members,
        remembered: &remembered(&String::from_utf8_lossy(&gossip)),
        stopped,
    };
    let others = others.find(&listed).await?;
    let other_leader = other_leader(context, &this, &discovery).await;
    Ok(RecoveryFacts {
        leader: own_leader(agent).await,
        other_leader,
        has_data: context.data.state()?.is_some_and(|state| state.in_cluster),
        others,
        discovery,
        this,
    })
}

/// Finds the other servers, even if they now belong to another cluster: while that has a leader, a
/// recovery is not allowed.
pub async fn find(context: &Context, raft_peers: &[&RaftPeer]) -> Discovery {
    let state = context.state();
    let mut config = context.config.clone();
    // This number of servers is used if the StatefulSet was scaled to 0, or cannot be read. Outside
    // of a Pod, DNS does not know their names.
    let saved = state.raft_peers.map(|peers| peers.len());
    let listed = is_in_pod().then_some(raft_peers.len() + 1);
    config.expect = saved.max(listed).unwrap_or_default().try_into().ok();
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

/// Returns the leader that this server's agent names, unless the agent is a candidate. Asks for its
/// state last, since it may have won an election a moment ago.
async fn own_leader(agent: &AgentClient) -> Option<SocketAddr> {
    let leader = agent.leader().await.ok().flatten()?;
    let described = agent.describe().await;
    let is_candidate = described.is_ok_and(|described| described.is_candidate());
    (!is_candidate).then_some(leader)
}

async fn other_leader(context: &Context, this: &ThisServer, discovery: &Discovery) -> OtherLeader {
    let mut confirmed = OtherLeader::Unconfirmed;
    for (_, view) in discovery.in_cluster() {
        let Some(leader) = view.leader else { continue };
        let Ok(mut server) = Connection::connect(&context.config.agent_client, leader).await else {
            continue;
        };
        if !matches!(server.leader().await, Ok(Some(_))) {
            continue;
        }
        if this.is_in_cluster_of(&mut server, view).await != Some(true) {
            return OtherLeader::OfAnotherCluster;
        }
        confirmed = OtherLeader::OfThisCluster;
    }
    confirmed
}
