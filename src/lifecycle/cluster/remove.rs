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
use crate::lifecycle::gossip::suspect;
use crate::lifecycle::kubernetes::if_allowed;
use crate::lifecycle::observe::port;
use convene_consul::{AgentClient, AgentSelf, Error, RaftServer};
use convene_kubernetes::stateful_set::{Ordinal, start_and_replicas};
use convene_report::{Failure, Reason};
use convene_rules::cluster::marker::Marker;
use convene_rules::quorum::leave_lowers_quorum;
use convene_rules::start::StartFacts;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::info;

/// How long to wait for the leader to remove a server.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether convene can ask the leader to remove a Raft peer, as [`remove_predecessor`] does. With
/// ACLs this requires a token, which is only sent to peers over verified TLS.
pub fn can_remove_peers(agent_client: &AgentClient, agent: Option<&AgentSelf>) -> bool {
    let sends_token = agent_client.token.is_some()
        && agent_client
            .rpc_tls
            .as_ref()
            .is_some_and(|tls| !tls.unverified);
    sends_token || agent.is_some_and(|agent| agent.debug_config.acls_enabled == Some(false))
}

/// Has the leader remove this server's *predecessor*: the Raft peer under which this server was a
/// member before it lost its data. The server can then join with an empty volume. The peer is
/// removed by node ID, because its address may have been reassigned.
pub async fn remove_predecessor(context: &Context, facts: &StartFacts<'_>, leader: IpAddr) {
    let config = &context.config;
    let agents = facts
        .discovery
        .peers_with_cluster()
        .filter_map(|(peer, _)| peer.gossip_address(config.serf_port))
        .collect();
    // Autopilot waits for gossip too, so this also helps if convene may not remove the peer.
    suspect::announce_left(context, agents, &config.node_name, None).await;
    match try_remove_predecessor(context, &facts.own_addresses, leader).await {
        Ok(true) => {
            let message = "the leader removed this server's old Raft peer";
            context
                .events
                .info(Reason::PredecessorRemoved, message)
                .await;
        }
        Err(failure) if context.may_log() => {
            info!("could not remove this server's old Raft peer: {failure}");
        }
        _ => {}
    }
}

/// Returns whether the predecessor was removed.
async fn try_remove_predecessor(
    context: &Context,
    own_ips: &BTreeSet<IpAddr>,
    leader: IpAddr,
) -> Result<bool, Failure> {
    let name = &context.config.node_name;
    let agent = &context.config.agent_client;
    let leader = SocketAddr::new(leader, context.config.server_port);
    // Do nothing until gossip has detected that the old server is gone. If this server joined
    // before that, the leader could take up to 60 s to notice the new server, and the catalog would
    // keep the name bound to the old node ID (Consul 1.22.6).
    let Some(servers) = port::raft_peers_unless_alive(agent, leader, name).await? else {
        return Ok(false);
    };
    let has_own_address = |server: &RaftServer| server.ip().is_some_and(|ip| own_ips.contains(&ip));
    // If all peers have restarted since the old server stopped, they cannot resolve its name, so
    // fall back to matching by address.
    let peer_with_own_name = servers.iter().find(|server| server.node == *name);
    let predecessor = peer_with_own_name.or_else(|| {
        servers
            .iter()
            .find(|server| server.is_nameless() && has_own_address(server))
    });
    let Some(predecessor) = predecessor else {
        return Ok(false);
    };
    // Consul may report this server's name for another server that now has the old peer's address.
    // Do not remove a peer that responds at that address and reports a leader.
    if !has_own_address(predecessor) && reports_leader(agent, predecessor).await {
        return Ok(false);
    }
    let (pod_name, id) = (&context.config.pod_name, &predecessor.id);
    record_or_refuse(context, |ledger| ledger.begin_removal(pod_name, id)).await?;
    port::remove_peer(agent, leader, id).await?;
    Ok(true)
}

/// The Raft peers, partitioned into this StatefulSet's servers and external voters.
struct PartitionedPeers {
    siblings: Vec<Sibling>,
    external_voters: Vec<RaftServer>,
}

/// A Raft peer that belongs to this StatefulSet.
#[derive(Debug)]
pub struct Sibling {
    /// The peer's Pod, whose name may differ from the node name.
    pod: Ordinal,
    peer: RaftServer,
}

impl PartitionedPeers {
    /// Partitions `peers` using the cluster marker, or by node name if there is no marker.
    fn new(stateful_set: &str, marker: Option<&Marker>, peers: Vec<RaftServer>) -> Self {
        let sibling_pod_of = |peer: &RaftServer| {
            let pod = match marker {
                Some(marker) => marker.pod_of(peer),
                None => Some(peer.node.as_str()),
            };
            Ordinal::of_pod(pod?).filter(|pod| pod.stateful_set == stateful_set)
        };
        let (mut siblings, mut external_voters) = (Vec::new(), Vec::new());
        for peer in peers {
            match sibling_pod_of(&peer) {
                Some(pod) => siblings.push(Sibling { pod, peer }),
                // Consul reports no name for a peer that has been down since before the other
                // servers restarted. Such a peer does not count as an external voter.
                None if peer.is_nameless() || !peer.voter => {}
                None => external_voters.push(peer),
            }
        }
        Self {
            siblings,
            external_voters,
        }
    }

    /// Whether the quorum shrinks if this StatefulSet's servers leave and external voters remain.
    /// False, for example, with three zones that each have a single-server StatefulSet: those
    /// servers stay voters, so that they can all stop at once and return together.
    fn leaving_lowers_quorum(&self) -> bool {
        let local_voters = self.siblings.iter().filter(|server| server.peer.voter);
        leave_lowers_quorum(local_voters.count(), self.external_voters.len())
    }

    /// Returns the servers whose ordinal is outside the StatefulSet's range. With 0 replicas,
    /// returns none: all servers remain voters so that they can come back, unless their leaving
    /// shrinks the quorum for the external voters.
    fn scaled_down(mut self, (start, replicas): (u32, u32)) -> Vec<Sibling> {
        let all_will_return = replicas == 0 && !self.leaving_lowers_quorum();
        let remaining_ordinals = start..start + replicas;
        self.siblings
            .retain(|server| !all_will_return && !remaining_ordinals.contains(&server.pod.number));
        self.siblings
    }
}

/// Returns the Raft peers that were scaled out of the StatefulSet. Returns an empty list if convene
/// lacks the permissions to check, and `None` if Kubernetes or the leader is unavailable.
pub async fn scaled_down_peers(context: &Context, agent: &AgentClient) -> Option<Vec<Sibling>> {
    let Some(stateful_set) = if_allowed(context.stateful_set().await).ok()?.flatten() else {
        return Some(Vec::new());
    };
    let (marker, servers) = tokio::join!(marker::read(context), agent.raft_configuration());
    if servers.as_ref().is_err_and(Error::is_denied) {
        return Some(Vec::new());
    }
    let marker = if_allowed(marker).ok()?.flatten();
    let peers = PartitionedPeers::new(
        stateful_set.metadata.name.as_ref()?,
        marker.as_ref(),
        servers.ok()?,
    );
    Some(peers.scaled_down(start_and_replicas(&stateful_set)))
}

/// Returns the voters outside this StatefulSet, if their quorum shrinks when this StatefulSet's
/// servers leave. Returns an empty list otherwise, or if that cannot be determined, so that this
/// server keeps its vote. Retries for as long as the agent is overloaded, so the caller must set a
/// timeout.
pub async fn external_voters(context: &Context, agent: &AgentClient) -> Vec<RaftServer> {
    let Some(ordinal) = &context.config.ordinal else {
        return Vec::new();
    };
    let (marker, servers) = tokio::join!(marker::read(context), configuration_with_retries(agent));
    let Ok(servers) = servers else {
        return Vec::new();
    };
    // The marker may already be unreadable during an uninstall. Fall back to node names then.
    let marker = marker.ok().flatten();
    let peers = PartitionedPeers::new(&ordinal.stateful_set, marker.as_ref(), servers);
    let mut siblings = peers.siblings.iter();
    // If this server was not recognized as a sibling, the real siblings were misclassified as
    // external too, so the list cannot be trusted.
    if !siblings.any(|server| server.pod.number == ordinal.number) || !peers.leaving_lowers_quorum()
    {
        return Vec::new();
    }
    peers.external_voters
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
    let servers = scaled_down_peers(context, agent).await.unwrap_or_default();
    for Sibling { pod, peer } in servers {
        let pod = format!("{}-{}", pod.stateful_set, pod.number);
        if pod == context.config.pod_name || reports_leader(agent, &peer).await {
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
            .filter_map(|server| Some(SocketAddr::new(server.ip()?, context.config.serf_port)))
            .collect();
        suspect::announce_left(context, agents, &peer.node, Some(&peer.id)).await;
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
        .is_some_and(|report| report.leader.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(node: &str, id: &str) -> RaftServer {
        RaftServer {
            id: id.to_owned(),
            node: node.to_owned(),
            address: "10.0.0.1:8300".to_owned(),
            leader: false,
            voter: true,
        }
    }

    fn scaled_down_names(
        marker: Option<&Marker>,
        peers: &[RaftServer],
        replicas: u32,
    ) -> Vec<String> {
        let peers = PartitionedPeers::new("consul-server", marker, peers.to_vec());
        let siblings = peers.scaled_down((0, replicas)).into_iter();
        siblings.map(|server| server.peer.node).collect()
    }

    #[test]
    fn scale_down_only_removes_servers_of_this_stateful_set() {
        let mut marker = Marker::default();
        for number in [0, 1, 2, 3] {
            let server = format!("consul-server-{number}");
            marker.record_data(&server, Some(&number.to_string()), None);
        }
        let own_peers = [0, 1, 2, 3]
            .map(|number| peer(&format!("consul-server-{number}"), &number.to_string()));
        assert_eq!(
            scaled_down_names(Some(&marker), &own_peers, 3),
            ["consul-server-3"]
        );
        assert_eq!(scaled_down_names(None, &own_peers, 3), ["consul-server-3"]);
        // At 0 replicas, all servers are expected to return.
        assert!(scaled_down_names(Some(&marker), &own_peers, 0).is_empty());

        // A VM, or a server in another namespace.
        let external_peer = peer("consul-server-3", "other");
        let peers = [&own_peers[..3], &[external_peer]].concat();
        assert!(scaled_down_names(Some(&marker), &peers, 3).is_empty());
        assert_eq!(scaled_down_names(Some(&marker), &peers, 0).len(), 3);
        // Quorum is two for both three and two voters, so this server remains a voter.
        let three_voters = [&own_peers[..1], &[peer("a", "a"), peer("b", "b")]].concat();
        assert!(scaled_down_names(Some(&marker), &three_voters, 0).is_empty());
        // Quorum drops from three to two when one of four voters leaves, so this server leaves.
        let four_voters = [&three_voters[..], &[peer("c", "c")]].concat();
        assert_eq!(scaled_down_names(Some(&marker), &four_voters, 0).len(), 1);

        // A removal that was recorded but did not take place is retried.
        marker.record_removal("consul-server-3");
        assert_eq!(
            scaled_down_names(Some(&marker), &own_peers, 3),
            ["consul-server-3"]
        );

        // Gossip has no name for a server that has been down since the others restarted.
        let nameless_peers = [peer("(unknown)", "2"), peer("(unknown)", "other")];
        assert_eq!(
            scaled_down_names(Some(&marker), &nameless_peers, 1),
            ["(unknown)"]
        );

        // Node names may differ from Pod names.
        let renamed_peers = [peer("a", "0"), peer("b", "2")];
        assert_eq!(scaled_down_names(Some(&marker), &renamed_peers, 1), ["b"]);
    }
}
