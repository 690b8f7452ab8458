//! Reads the Raft state of the server in whose container the recovery runs.

use crate::lifecycle::context::Context;
use crate::lifecycle::observe::vote::check_agent_is_local;
use convene_consul::raft_files::RaftFiles;
use convene_consul::rpc::Connection;
use convene_consul::survivors::Membership;
use convene_consul::{AgentClient, AgentSelf, Error, LogPosition};
use convene_report::{Failure, Reason};
use convene_rules::discovery::PeerView;
use convene_rules::recover::facts::ThisServer;
use std::net::SocketAddr;

/// The number of attempts to query the local agent, each with a 2 s timeout. Without a leader,
/// `/v1/agent/self` can take 40 s (Consul 1.22.6).
const MAX_ATTEMPTS: u32 = 20;

/// Whether another server's data belongs to the same cluster, or `None` if unknown. The
/// connection must not be reused afterwards.
pub async fn is_same_cluster(
    this_server: &ThisServer,
    connection: &mut Connection,
    view: &PeerView,
) -> Option<bool> {
    let own_membership = Membership {
        cluster_id: this_server.cluster_id.as_deref(),
        node_ids: this_server
            .raft_peers
            .iter()
            .map(|peer| &*peer.id)
            .collect(),
    };
    let cluster_id = connection.cluster_id().await.ok();
    own_membership.is_same_cluster(&Membership {
        cluster_id: cluster_id.as_deref(),
        ..view.membership()
    })
}

/// Queries the local agent, falling back to the data directory. Returns `None` if there is no data.
pub async fn read_this_server(context: &Context) -> Result<Option<ThisServer>, Failure> {
    let data = &context.data;
    let (agent_self, is_running) = match query_agent_self(&context.consul).await {
        Ok(agent_self) => (Some(agent_self), true),
        Err(error) if error.is_refused() => (None, false),
        // The agent is running, but ACLs deny the request. Fall back to the volume.
        Err(error) if error.is_denied() => (None, true),
        Err(error) => return Err(Failure::from_error(Reason::AgentUnavailable, &error)),
    };
    let raft_files = data.read_raft(RaftFiles::read);
    let mut node_id = data.node_id()?;
    let (raft_peers, last_log) = match &agent_self {
        Some(agent_self) => {
            check_agent_is_local(agent_self, data.state()?.as_ref())?;
            // If the node ID is set in the configuration, the volume may not have it yet.
            node_id.get_or_insert_with(|| agent_self.config.node_id.clone());
            (agent_self.raft_peers(), agent_self.last_log_position())
        }
        None if data.has_raft_log()? => {
            // Prefer the peers in the Raft files: with `convene init`, those in convene's state
            // file can be five minutes old.
            let saved_peers = data.state()?.and_then(|state| state.raft_peers);
            let peers = match (saved_peers, &raft_files) {
                (_, Ok(files)) if !files.peers.is_empty() => files.peers.clone(),
                (Some(saved_peers), _) => saved_peers,
                (None, Ok(_)) => Vec::new(),
                (None, Err(error)) => return Err(error.into()),
            };
            let last_log = if is_running {
                query_own_last_log(context).await
            } else {
                None
            };
            (peers, last_log)
        }
        None => (Vec::new(), None),
    };
    Ok(node_id.map(|node_id| ThisServer {
        node_id,
        is_running,
        last_log,
        raft_peers,
        cluster_id: raft_files.ok().and_then(|files| files.cluster_id),
    }))
}

/// Queries `/v1/agent/self`, retrying while the agent is unresponsive.
async fn query_agent_self(agent: &AgentClient) -> Result<AgentSelf, Error> {
    for _ in 1..MAX_ATTEMPTS {
        match agent.agent_self().await {
            Err(error) if error.is_unresponsive() => {}
            agent_self => return agent_self,
        }
    }
    agent.agent_self().await
}

/// Queries the last log term and index over the server RPC port, which needs no ACL token.
async fn query_own_last_log(context: &Context) -> Option<LogPosition> {
    for ip in context.own_addresses() {
        let address = SocketAddr::new(ip, context.config.server_port());
        if let Ok(mut connection) = Connection::connect(&context.consul, address).await {
            return connection.stats().await.ok()?.last_log_position();
        }
    }
    None
}
