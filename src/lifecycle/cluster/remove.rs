//! Removes Raft peers that are no longer running: the old peer of a server that lost its volume,
//! and servers that were scaled down.
//!
//! Such a server never learns of its removal, and could vote if it returned with its data. convene
//! therefore first records the pending removal in the cluster marker, and keeps the peer if it
//! cannot. The next server that becomes ready marks the removal as complete if the peer is no
//! longer in the Raft configuration.

use super::marker;
use super::record::record_or_refuse;
use crate::lifecycle::context::Context;
use crate::lifecycle::gossip;
use crate::lifecycle::kubernetes::if_allowed;
use crate::lifecycle::observe::port;
use convene_consul::{AgentClient, Error, RaftServer};
use convene_kubernetes::stateful_set::ordinals;
use convene_report::{Failure, Reason};
use convene_rules::cluster::peers::{PartitionedPeers, Sibling, find_predecessor, is_at};
use convene_rules::start::StartFacts;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::info;

/// How long to wait for the leader to remove a server.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Has the leader remove this server's *predecessor*: the Raft peer under which this server was a
/// member before it lost its data. The server can then join with an empty volume. The peer is
/// removed by node ID, because its address may have been reassigned. Returns whether that worked.
pub async fn remove_predecessor(context: &Context, facts: &StartFacts<'_>, leader: IpAddr) -> bool {
    let config = &context.config;
    let agents = facts
        .discovery
        .peers_with_cluster()
        .filter_map(|(peer, _)| peer.gossip_address(config.serf_port()))
        .collect();
    // Autopilot waits for gossip too, so this also helps if convene may not remove the peer.
    gossip::announce_left(context, agents, config.node_name(), None).await;
    match try_remove_predecessor(context, &facts.own_addresses, leader).await {
        Ok(true) => {
            let message = "the leader removed this server's old Raft peer";
            context
                .events
                .info(Reason::PredecessorRemoved, message)
                .await;
            return true;
        }
        Err(failure) if context.may_log() => {
            info!("could not remove this server's old Raft peer: {failure}");
        }
        _ => {}
    }
    false
}

/// Returns whether the predecessor was removed.
async fn try_remove_predecessor(
    context: &Context,
    own_ips: &BTreeSet<IpAddr>,
    leader: IpAddr,
) -> Result<bool, Failure> {
    let name = context.config.node_name();
    let agent = &context.consul;
    let leader = SocketAddr::new(leader, context.config.server_port());
    // Do nothing until gossip has detected that the old server is gone. If this server joined
    // before that, the leader could take up to 60 s to notice the new server, and the catalog would
    // keep the name bound to the old node ID (Consul 1.22.6).
    let Some(servers) = port::raft_peers_unless_alive(agent, leader, name).await? else {
        return Ok(false);
    };
    let Some(predecessor) = find_predecessor(&servers, name, own_ips) else {
        return Ok(false);
    };
    // Consul may report this server's name for another server that now has the old peer's address.
    // Do not remove a peer that responds at that address and reports a leader.
    if !is_at(predecessor, own_ips) && reports_leader(agent, predecessor).await {
        return Ok(false);
    }
    let (pod_name, id) = (context.config.pod_name(), &predecessor.id);
    record_or_refuse(context, |ledger| ledger.begin_removal(pod_name, id)).await?;
    port::remove_peer(agent, leader, id).await?;
    Ok(true)
}

/// Returns those of `servers` that were scaled out of the StatefulSet. Returns an empty list if
/// convene lacks the permissions to check, and `None` if Kubernetes or the leader is unavailable.
pub async fn scaled_down_among(
    context: &Context,
    servers: impl Future<Output = Result<Vec<RaftServer>, Error>>,
) -> Option<Vec<Sibling>> {
    let Some(stateful_set) = if_allowed(context.stateful_set().await).ok()?.flatten() else {
        return Some(Vec::new());
    };
    let (marker, servers) = tokio::join!(marker::read(context), servers);
    if servers.as_ref().is_err_and(Error::is_denied) {
        return Some(Vec::new());
    }
    let marker = if_allowed(marker).ok()?.flatten();
    let peers = PartitionedPeers::new(
        stateful_set.metadata.name.as_ref()?,
        marker.as_ref(),
        servers.ok()?,
    );
    Some(peers.scaled_down(ordinals(&stateful_set)))
}

/// Returns the voters outside this StatefulSet, if their quorum shrinks when this StatefulSet's
/// servers leave. Returns an empty list otherwise, or if that cannot be determined, so that this
/// server keeps its vote. Retries for as long as the agent is overloaded, so the caller must set a
/// timeout.
pub async fn external_voters(context: &Context, agent: &AgentClient) -> Vec<RaftServer> {
    let Some(ordinal) = context.config.ordinal() else {
        return Vec::new();
    };
    let (marker, servers) = tokio::join!(marker::read(context), configuration_with_retries(agent));
    let Ok(servers) = servers else {
        return Vec::new();
    };
    // The marker may already be unreadable during an uninstall. Fall back to node names then.
    let marker = marker.ok().flatten();
    PartitionedPeers::new(&ordinal.stateful_set, marker.as_ref(), servers)
        .successors(ordinal.number)
}

/// Reads the agent's own Raft configuration, retrying the errors that are usually temporary.
async fn configuration_with_retries(agent: &AgentClient) -> Result<Vec<RaftServer>, Error> {
    loop {
        match agent.stale_raft_configuration().await {
            Err(Error::Status {
                status: 429 | 500 | 503,
                ..
            }) => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Has the leader remove scaled-down servers that are unresponsive. They cannot leave on their own,
/// and would still count toward the quorum. A server that is in fact alive refutes its removal
/// through gossip, and stays.
pub async fn remove_scaled_down_peers(context: &Context, agent: &AgentClient) {
    let servers = scaled_down_among(context, agent.raft_configuration())
        .await
        .unwrap_or_default();
    for Sibling { pod, peer } in servers {
        let pod = format!("{}-{}", pod.stateful_set, pod.number);
        if pod == context.config.pod_name() || reports_leader(agent, &peer).await {
            continue;
        }
        let removal = async {
            record_or_refuse(context, |ledger| ledger.begin_removal(&pod, &peer.id)).await?;
            if peer.is_nameless() {
                agent.remove_raft_peer(&peer.id).await?;
            } else {
                agent.force_leave(&peer.node).await?;
            }
            // The leader removes the Raft peer shortly after the member leaves the gossip pool.
            let removed = timeout(REMOVAL_TIMEOUT, complete_removal(context, agent, &peer)).await;
            Ok::<bool, Failure>(matches!(removed, Ok(Ok(()))))
        };
        match removal.await {
            Ok(true) => info!(
                server = pod,
                node_id = peer.id,
                "removed an unresponsive server that was scaled down"
            ),
            // The next call repeats the request if the peer is still listed.
            Ok(false) => {}
            Err(failure) => info!(
                server = pod,
                "could not remove an unresponsive server that was scaled down: {failure}"
            ),
        }
    }
}

/// Waits until the leader no longer lists `peer`. `force-leave` takes effect only when gossip has
/// declared the member failed, so this ends its suspicion.
async fn complete_removal(
    context: &Context,
    agent: &AgentClient,
    peer: &RaftServer,
) -> Result<(), Error> {
    loop {
        let servers = agent.raft_configuration().await?;
        if servers.iter().all(|server| server.id != peer.id) {
            return Ok(());
        }
        let agents = servers
            .iter()
            .filter(|server| server.id != peer.id)
            .filter_map(|server| Some(SocketAddr::new(server.ip()?, context.config.serf_port())))
            .collect();
        gossip::announce_left(context, agents, &peer.node, Some(&peer.id)).await;
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether `server` responds on its RPC port and reports a leader.
async fn reports_leader(agent: &AgentClient, server: &RaftServer) -> bool {
    let Some(address) = server.socket() else {
        return false;
    };
    port::query_status(agent, address, port::RESPONSE_TIMEOUT)
        .await
        .is_ok_and(|report| report.leader.is_some())
}
