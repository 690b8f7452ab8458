//! Removes Raft peers that do not run any more: the old peer of a server that lost its volume, and
//! servers that were scaled down.
//!
//! Such a server does not learn of its removal. If it returned with its data, it could vote. So
//! convene first records in the cluster marker that the server may be removed. The next server that
//! is ready sees whether it was.

use super::marker::Marker;
use super::record::record;
use crate::server::context::Context;
use crate::server::kubernetes::if_allowed;
use crate::server::observe::port;
use crate::server::quorum::leave_lowers_quorum;
use convene_consul::{AgentClient, AgentSelf, Error, RaftServer};
use convene_kubernetes::stateful_set::{Ordinal, ordinals};
use convene_report::{Failure, Reason};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::info;

/// How long the leader may take to remove a server.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether convene can remove a Raft peer at the leader, as [`remove_predecessor`] does. With ACLs,
/// that needs a token, which convene sends to other servers only over verified TLS.
pub fn can_remove_peers(agent_client: &AgentClient, agent: Option<&AgentSelf>) -> bool {
    let sends_token = agent_client.token.is_some()
        && agent_client
            .servers_tls
            .as_ref()
            .is_some_and(|tls| !tls.unverified);
    sends_token || agent.is_some_and(|agent| agent.debug_config.acls_enabled == Some(false))
}

/// Makes the leader remove this server's old Raft peer, by its node ID: another server may have its
/// address by now. The server joins as an empty one after that.
pub async fn remove_predecessor(context: &Context, own: &BTreeSet<IpAddr>, leader: IpAddr) {
    match try_remove_predecessor(context, own, leader).await {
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

async fn try_remove_predecessor(
    context: &Context,
    own: &BTreeSet<IpAddr>,
    leader: IpAddr,
) -> Result<bool, Failure> {
    let name = &context.config.node_name;
    let agent = &context.config.agent_client;
    let leader = SocketAddr::new(leader, context.config.server_port);
    // First wait until the other servers have noticed, by gossip, that the old server is gone. If
    // this server joined earlier, the leader could take up to 60 s to notice the new server, and
    // Consul's catalog would keep the name for the old node ID (1.22.6).
    let Some(servers) = port::peers_after_end_of(agent, leader, name).await? else {
        return Ok(false);
    };
    let is_here = |server: &RaftServer| server.ip().is_some_and(|ip| own.contains(&ip));
    // If all other servers have restarted since, they no longer know the old peer's name. Then look
    // for its address.
    let by_name = servers.iter().find(|server| server.node == *name);
    let predecessor = by_name.or_else(|| {
        servers
            .iter()
            .find(|server| server.is_nameless() && is_here(server))
    });
    let Some(predecessor) = predecessor else {
        return Ok(false);
    };
    // Consul can give this name to a server that has got the old peer's address.
    if !is_here(predecessor) && answers(agent, predecessor).await {
        return Ok(false);
    }
    let (name, id) = (&context.config.pod_name, &predecessor.id);
    record(context, |ledger| ledger.remove(name, id)).await?;
    port::remove_peer(agent, leader, id).await?;
    Ok(true)
}

/// The Raft peers, divided into the servers of this StatefulSet and all others.
struct DividedPeers {
    siblings: Vec<Sibling>,
    /// Only those that vote.
    others: Vec<RaftServer>,
}

/// A Raft peer that is a server of this StatefulSet.
#[derive(Debug)]
pub struct Sibling {
    /// Its Pod's name, which can differ from the name of the node.
    pod: Ordinal,
    peer: RaftServer,
}

impl DividedPeers {
    /// The cluster marker tells the peers apart. Without one, their names do.
    fn new(stateful_set: &str, marker: Option<&Marker>, peers: Vec<RaftServer>) -> Self {
        let pod = |peer: &RaftServer| {
            let pod = match marker {
                Some(marker) => marker.pod_of(peer),
                None => Some(peer.node.as_str()),
            };
            Ordinal::of_pod(pod?).filter(|pod| pod.stateful_set == stateful_set)
        };
        let (mut siblings, mut others) = (Vec::new(), Vec::new());
        for peer in peers {
            match pod(&peer) {
                Some(pod) => siblings.push(Sibling { pod, peer }),
                // A peer without a name has not run since the others restarted.
                None if peer.is_nameless() || !peer.voter => {}
                None => others.push(peer),
            }
        }
        Self { siblings, others }
    }

    /// Whether the external voters need more votes for a quorum as long as the servers of this
    /// StatefulSet keep theirs, so that these must leave. With one server in each zone's
    /// StatefulSet, they do not: then all servers may stop at the same time, and return together.
    fn others_need_fewer_votes(&self) -> bool {
        let own = self.siblings.iter().filter(|server| server.peer.voter);
        leave_lowers_quorum(own.count(), self.others.len())
    }

    /// Returns the servers that are no longer in the StatefulSet. With 0 replicas, all servers
    /// stop, and keep their votes for their return, unless others need them to leave.
    fn scaled_away(mut self, (start, replicas): (u32, u32)) -> Vec<Sibling> {
        let all_return = replicas == 0 && !self.others_need_fewer_votes();
        let remaining = start..start + replicas;
        self.siblings
            .retain(|server| !all_return && !remaining.contains(&server.pod.number));
        self.siblings
    }
}

/// Returns the Raft peers that are no longer in the StatefulSet, since it was scaled down. Returns
/// an empty list if convene has no right to find out, and `None` if Kubernetes or the leader does
/// not answer.
pub async fn scaled_away(context: &Context, agent: &AgentClient) -> Option<Vec<Sibling>> {
    let Some(found) = if_allowed(context.stateful_set().await).ok()?.flatten() else {
        return Some(Vec::new());
    };
    let (marker, servers) = tokio::join!(Marker::read(context), agent.raft_configuration());
    if servers.as_ref().is_err_and(Error::is_denied) {
        return Some(Vec::new());
    }
    let marker = if_allowed(marker).ok()?.flatten();
    let peers = DividedPeers::new(
        found.metadata.name.as_ref()?,
        marker.as_ref(),
        servers.ok()?,
    );
    Some(peers.scaled_away(ordinals(&found)))
}

/// Returns the voters that are not servers of this StatefulSet, if they need its servers to leave.
/// Returns an empty list otherwise, and if this is unknown.
pub async fn external_voters(context: &Context, agent: &AgentClient) -> Vec<RaftServer> {
    let Some(ordinal) = &context.config.ordinal else {
        return Vec::new();
    };
    let (marker, servers) = tokio::join!(Marker::read(context), agent.stale_raft_configuration());
    // While the servers are uninstalled, the marker cannot be read any more.
    let marker = marker.ok().flatten();
    let peers = DividedPeers::new(
        &ordinal.stateful_set,
        marker.as_ref(),
        servers.unwrap_or_default(),
    );
    let mut siblings = peers.siblings.iter();
    // If even this server is not found, neither are the others of its StatefulSet.
    if !siblings.any(|server| server.pod.number == ordinal.number)
        || !peers.others_need_fewer_votes()
    {
        return Vec::new();
    }
    peers.others
}

/// Makes the leader remove servers that were scaled down and do not answer. Such servers cannot
/// leave by themselves, and would still count for the quorum. If a server is alive after all, it
/// contradicts its removal by gossip, and stays.
pub async fn remove_scaled_away(context: &Context, agent: &AgentClient) {
    let servers = scaled_away(context, agent).await.unwrap_or_default();
    for Sibling { pod, peer } in servers {
        let pod = format!("{}-{}", pod.stateful_set, pod.number);
        if pod == context.config.pod_name || answers(agent, &peer).await {
            continue;
        }
        let removed = async {
            record(context, |ledger| ledger.remove(&pod, &peer.id)).await?;
            if peer.is_nameless() {
                agent.remove_raft_peer(&peer.id).await?;
            } else {
                agent.force_leave(&peer.node).await?;
            }
            // The leader removes the server a moment after it has left the gossip.
            let _ = timeout(REMOVAL_TIMEOUT, until_removed(agent, &peer.id)).await;
            Ok::<(), Failure>(())
        };
        match removed.await {
            Ok(()) => info!(
                server = pod,
                "removed a server that was scaled down and does not answer"
            ),
            Err(failure) => info!(
                server = pod,
                "could not remove a server that was scaled down and does not answer: {failure}"
            ),
        }
    }
}

/// Waits until the leader does not list a Raft peer any more.
async fn until_removed(agent: &AgentClient, id: &str) {
    while let Ok(servers) = agent.raft_configuration().await
        && servers.iter().any(|server| server.id == id)
    {
        sleep(REMOVAL_TIMEOUT / 20).await;
    }
}

async fn answers(agent: &AgentClient, server: &RaftServer) -> bool {
    let Some(address) = server.socket() else {
        return false;
    };
    port::report(agent, address, port::ANSWER_TIMEOUT)
        .await
        .is_some_and(|it| it.leader.is_some())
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

    fn scaled_away(marker: Option<&Marker>, peers: &[RaftServer], replicas: u32) -> Vec<String> {
        let peers = DividedPeers::new("consul-server", marker, peers.to_vec());
        let gone = peers.scaled_away((0, replicas)).into_iter();
        gone.map(|server| server.peer.node).collect()
    }

    #[test]
    fn only_servers_of_the_stateful_set_are_scaled_down() {
        let mut marker = Marker::default();
        for number in [0, 1, 2, 3] {
            let server = format!("consul-server-{number}");
            marker.record_data(&server, Some(&number.to_string()), None);
        }
        let own = [0, 1, 2, 3]
            .map(|number| peer(&format!("consul-server-{number}"), &number.to_string()));
        assert_eq!(scaled_away(Some(&marker), &own, 3), ["consul-server-3"]);
        assert_eq!(scaled_away(None, &own, 3), ["consul-server-3"]);
        // All servers return later.
        assert!(scaled_away(Some(&marker), &own, 0).is_empty());

        // A machine, or a server of another namespace.
        let other = peer("consul-server-3", "other");
        let peers = [&own[..3], &[other]].concat();
        assert!(scaled_away(Some(&marker), &peers, 3).is_empty());
        assert_eq!(scaled_away(Some(&marker), &peers, 0).len(), 3);
        // Two of three voters are enough, as two of two, so this server keeps its vote.
        let zones = [&own[..1], &[peer("a", "a"), peer("b", "b")]].concat();
        assert!(scaled_away(Some(&marker), &zones, 0).is_empty());
        // Three of four are one more than two of three, so it leaves.
        let moved = [&zones[..], &[peer("c", "c")]].concat();
        assert_eq!(scaled_away(Some(&marker), &moved, 0).len(), 1);

        // A removal that was recorded, but did not happen, is repeated.
        marker.record_removal("consul-server-3");
        assert_eq!(scaled_away(Some(&marker), &own, 3), ["consul-server-3"]);

        // Gossip does not know a server that has not run since the others restarted.
        let nameless = [peer("(unknown)", "2"), peer("(unknown)", "other")];
        assert_eq!(scaled_away(Some(&marker), &nameless, 1), ["(unknown)"]);

        // Servers may have other names than their Pods.
        let renamed = [peer("a", "0"), peer("b", "2")];
        assert_eq!(scaled_away(Some(&marker), &renamed, 1), ["b"]);
    }
}
