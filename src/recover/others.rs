//! Determines whether each of the other servers still has its data.

use super::this_server::is_same_cluster;
use crate::lifecycle::cluster::marker;
use crate::lifecycle::context::Context;
use crate::lifecycle::kubernetes::if_allowed;
use crate::lifecycle::peers::{GREETING, greeting};
use convene_consul::rpc::Connection;
use convene_consul::serf_snapshot::{KnownMembers, name_of_peer};
use convene_consul::survivors::{OldVolume, is_lost};
use convene_consul::{Member, RaftPeer};
use convene_kubernetes::stateful_set::Ordinal;
use convene_kubernetes::{self as kubernetes, pod};
use convene_report::{Failure, Reason};
use convene_rules::discovery::{Discovery, Peer, PeerStatus, PeerView};
use convene_rules::recover::facts::{DataStatus, OtherServer, ThisServer};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use std::net::{IpAddr, SocketAddr};

/// The information from which the other servers' status is derived.
pub struct PeerInspector<'a> {
    pub context: &'a Context,
    pub this_server: &'a ThisServer,
    pub discovery: &'a Discovery,
    /// The local agent's gossip members, which map node IDs to names.
    pub members: &'a [Member],
    /// The members in Serf's snapshot on the volume, which maps past addresses to names.
    pub past_members: &'a KnownMembers,
    /// The servers whose data the user has declared permanently lost with `--lost`.
    pub declared_lost: &'a [String],
}

impl PeerInspector<'_> {
    /// Returns the status of every other server. `raft_peers` holds the peers in this server's Raft
    /// configuration.
    pub async fn inspect(&self, raft_peers: &[&RaftPeer]) -> Result<Vec<OtherServer>, Failure> {
        let mut others = Vec::new();
        for (raft_peer, peer) in self.match_peers(raft_peers) {
            let ip = raft_peer.address.ip();
            let name = peer.map_or_else(|| ip.to_string(), |peer| peer.name.clone());
            others.push(OtherServer {
                data: self.data_status(&name, Some(ip), peer).await,
                name,
                id: raft_peer.id.clone(),
                voter: raft_peer.voter,
            });
        }
        // Add the servers that joined while this one was down, starting with those that respond.
        for (peer, _) in self.discovery.peers_with_cluster() {
            if others.iter().all(|other| other.name != peer.name) {
                others.push(OtherServer {
                    name: peer.name.clone(),
                    id: String::new(),
                    voter: false,
                    data: self.data_status(&peer.name, None, Some(peer)).await,
                });
            }
        }
        // Then add those that are known only by their PVC in the cluster marker.
        let unreadable = |error| Failure::from_error(Reason::ClusterMarkerUnreadable, &error);
        let marker = if_allowed(marker::read(self.context).await).map_err(unreadable)?;
        let prefix = claim_prefix(self.context).await.map_err(unreadable)?;
        for claim in marker.flatten().unwrap_or_default().owners {
            let name = prefix.and_then(|prefix| claim.name.strip_prefix(prefix));
            if let Some(name) = name
                && name != self.context.config.pod_name()
                && others.iter().all(|other| other.name != name)
            {
                others.push(OtherServer {
                    name: name.to_owned(),
                    id: claim.uid,
                    voter: false,
                    data: self.data_status(name, None, None).await,
                });
            }
        }
        Ok(others)
    }

    /// Matches each Raft peer to a discovered server. Without a per-Pod Service a Pod's address
    /// changes on every restart, so the node ID takes precedence and the address is a fallback.
    fn match_peers<'a>(
        &'a self,
        raft_peers: &[&'a RaftPeer],
    ) -> Vec<(&'a RaftPeer, Option<&'a Peer>)> {
        let peers = &self.discovery.peers;
        let mut matches: Vec<_> = raft_peers
            .iter()
            .map(|raft_peer| (*raft_peer, self.server_for(raft_peer)))
            .collect();
        // If equally many StatefulSet servers and Raft peers remain unmatched, pair them up. The
        // order does not matter.
        let unmatched_raft_peer_count = matches.iter().filter(|(_, peer)| peer.is_none()).count();
        let unmatched_servers: Vec<_> = peers
            .iter()
            .filter(|peer| has_name(peer))
            .filter(|peer| {
                matches
                    .iter()
                    .filter_map(|(_, matched_peer)| *matched_peer)
                    .all(|matched_peer| matched_peer.name != peer.name)
            })
            .collect();
        if unmatched_servers.len() == unmatched_raft_peer_count {
            let mut unmatched_servers = unmatched_servers.into_iter();
            for (_, peer) in &mut matches {
                *peer = peer.or_else(|| unmatched_servers.next());
            }
        }
        // Fall back to a server that responds at this address but has no known name.
        for (raft_peer, peer) in &mut matches {
            *peer = peer.or_else(|| peers.iter().find(|peer| peer.is_at(raft_peer.address.ip())));
        }
        matches
    }

    /// Finds the server for a Raft peer. In order of preference: the server with its node ID, a
    /// named or responsive server at its address, or the server that previously had that address.
    fn server_for(&self, raft_peer: &RaftPeer) -> Option<&Peer> {
        let peers = &self.discovery.peers;
        let peer_named = |name: &String| peers.iter().find(|peer| peer.name == *name);
        let by_id = self.name_of(raft_peer, None).and_then(peer_named);
        // Skip a server that responds with data: it may have replaced the address's previous owner.
        let by_past_address = (self
            .name_of(raft_peer, Some(self.past_members))
            .and_then(peer_named))
        .filter(|peer| peer.view().is_none());
        by_id
            .or_else(|| {
                peers.iter().find(|peer| {
                    peer.is_at(raft_peer.address.ip()) && (has_name(peer) || peer.view().is_some())
                })
            })
            .or(by_past_address)
    }

    /// Returns a Raft peer's node name. Looks up its node ID first, and then its address in
    /// `past_members`, if that is given.
    fn name_of<'a>(
        &'a self,
        raft_peer: &RaftPeer,
        past_members: Option<&'a KnownMembers>,
    ) -> Option<&'a String> {
        let members =
            (self.members.iter()).filter_map(|member| Some((member.tags.get("id")?, &member.name)));
        let raft_servers = (self.discovery.peers_with_cluster())
            .flat_map(|(_, view)| view.servers())
            .filter(|server| !server.is_nameless())
            .map(|server| (&server.id, &server.node));
        name_of_peer(
            Some(&raft_peer.id),
            raft_peer.address.ip(),
            members.chain(raft_servers),
            past_members,
        )
    }

    /// Determines whether a server still has its data. Unless the loss can be proven, the user has
    /// to declare it. `raft_ip` is the server's address in the Raft configuration.
    async fn data_status(
        &self,
        name: &str,
        raft_ip: Option<IpAddr>,
        peer: Option<&Peer>,
    ) -> DataStatus {
        let context = self.context;
        let address = peer
            .and_then(Peer::address)
            .map(|ip| SocketAddr::new(ip, context.config.server_port()));
        let is_declared_lost = self.is_declared_lost(name, raft_ip, peer);
        let claim = claim_status(context, name).await;
        let volume = match claim {
            ClaimStatus::Deleted => OldVolume::Deleted,
            ClaimStatus::Exists(_) | ClaimStatus::Unknown => OldVolume::Unknown,
        };
        let is_empty = peer.is_some_and(Peer::is_empty);
        let problem = match (peer.map(|peer| &peer.status), address) {
            (Some(PeerStatus::InCluster(view)), Some(address)) => {
                return self.status_with_data(view, address).await;
            }
            // Trust `--lost` outright only for an empty server. Any other server may still be
            // running, which the last arm checks.
            _ if is_lost(volume, is_empty, is_declared_lost && is_empty) => {
                return DataStatus::Lost;
            }
            (status, _) if !is_declared_lost => {
                let status =
                    status.map_or_else(|| "has no known address".to_owned(), ToString::to_string);
                format!(
                    "{status}: restore access to its volume. Only if the volume is permanently \
                     lost, set --lost={name}"
                )
            }
            (_, address) => match is_ready(context, name).await {
                Err(error) => {
                    format!(
                        "has an unknown readiness, because the Kubernetes API request failed: \
                         {error}"
                    )
                }
                Ok(true) => "is ready according to Kubernetes, so it is only unreachable from \
                             here: a recovery now would create a second cluster"
                    .to_owned(),
                Ok(false) => match (address, claim) {
                    (Some(address), _) if agent_may_be_running(context, address).await => {
                        "still accepts connections: a recovery now would create a second \
                         cluster"
                            .to_owned()
                    }
                    (_, ClaimStatus::Exists(claim)) => return DataStatus::DeclaredLost { claim },
                    _ => return DataStatus::Lost,
                },
            },
        };
        DataStatus::Unverified(problem)
    }

    /// Whether `--lost` lists this server, by name or by any of its addresses.
    fn is_declared_lost(&self, name: &str, raft_ip: Option<IpAddr>, peer: Option<&Peer>) -> bool {
        let is_at = |ip: IpAddr| raft_ip == Some(ip) || peer.is_some_and(|peer| peer.is_at(ip));
        self.declared_lost.iter().any(|entry| {
            // Also accept the node names that `consul members` prints.
            let mut members = self.members.iter().filter(|member| member.name == *entry);
            entry == name
                || entry.parse().is_ok_and(is_at)
                || members.any(|member| member.addr.parse().is_ok_and(is_at))
        })
    }

    /// Returns the status of a server that responds and has data.
    async fn status_with_data(&self, view: &PeerView, address: SocketAddr) -> DataStatus {
        let Ok(mut connection) = Connection::connect(&self.context.consul, address).await else {
            return DataStatus::Intact(None);
        };
        let last_log = connection
            .stats()
            .await
            .unwrap_or_default()
            .last_log_position();
        // Log positions from different clusters are not comparable.
        match is_same_cluster(self.this_server, &mut connection, view).await {
            Some(false) => DataStatus::Unverified(
                "has data from another cluster: back up both, and decide which one to keep"
                    .to_owned(),
            ),
            _ => DataStatus::Intact(last_log),
        }
    }
}

/// Whether `server` names a Pod of the same StatefulSet as the Pod `own`.
pub fn is_own_pod(own: Option<&Ordinal>, server: &str) -> bool {
    Ordinal::of_pod(server)
        .zip(own)
        .is_some_and(|(pod, own)| pod.stateful_set == own.stateful_set)
}

/// Whether the peer's name is known. If not, its address serves as its name.
fn has_name(peer: &Peer) -> bool {
    peer.name.parse::<IpAddr>().is_err()
}

/// Whether an agent may be running at this address. While convene delays the agent's start, it
/// listens on the server port itself and sends a greeting. Such a server is harmless, because the
/// cluster marker will keep it from starting with abandoned data. That guarantee requires a PVC, so
/// if this server has none, the waiting server counts as running too.
async fn agent_may_be_running(context: &Context, address: SocketAddr) -> bool {
    let Ok(response) = greeting(address).await else {
        return false;
    };
    let is_convene_waiting = response.is_some_and(|text| text.starts_with(GREETING));
    !is_convene_waiting || matches!(context.try_pvc().await, Ok(None))
}

/// The state of a server's PVC.
enum ClaimStatus {
    /// Holds the PVC's name.
    Exists(String),
    Deleted,
    Unknown,
}

/// Looks up a server's PVC. A Pod that is waiting for its volume does not prove that the PVC was
/// deleted.
async fn claim_status(context: &Context, server: &str) -> ClaimStatus {
    let (Ok(kube), Ok(Some(prefix))) = (context.kube.client(), claim_prefix(context).await) else {
        return ClaimStatus::Unknown;
    };
    if !is_own_pod(context.config.ordinal(), server) {
        return ClaimStatus::Unknown;
    }
    let name = format!("{prefix}{server}");
    match kube.get::<PersistentVolumeClaim>(&name).await {
        Ok(Some(_)) => ClaimStatus::Exists(name),
        Ok(None) => ClaimStatus::Deleted,
        Err(_) => ClaimStatus::Unknown,
    }
}

/// Returns the part of the servers' PVC names that precedes the Pod name, such as `data-`. `None`
/// if this server has no PVC, or may not read it.
async fn claim_prefix(context: &Context) -> Result<Option<&str>, kubernetes::Error> {
    let claim = if_allowed(context.try_pvc().await)?.flatten();
    Ok(claim.and_then(|claim| claim.name.strip_suffix(context.config.pod_name())))
}

/// Whether Kubernetes reports a server as ready. A ready server has a leader, even if it is
/// unreachable from here. If convene is not meant to read that Pod, this returns false and `--lost`
/// is trusted: with no RBAC permissions at all, or for a server outside this StatefulSet.
async fn is_ready(context: &Context, server: &str) -> Result<bool, kubernetes::Error> {
    let Ok((kube, stateful_set_name)) = context.kube_and_stateful_set_name() else {
        return Ok(false);
    };
    match kube.get::<Pod>(server).await {
        // The Role names only this StatefulSet's Pods.
        Err(error) if error.is_forbidden() && !is_own_pod(context.config.ordinal(), server) => {
            Ok(false)
        }
        Err(error) if error.is_forbidden() => {
            // If convene may read the StatefulSet, it has a Role that lacks the permission to read
            // Pods. Report the error then, rather than assume that the server is not ready.
            let readable_stateful_set =
                if_allowed(kube.get::<StatefulSet>(stateful_set_name).await)?;
            readable_stateful_set.map_or(Ok(false), |_| Err(error))
        }
        pod => Ok(pod?.is_some_and(|pod| pod::is_ready(&pod))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_of_a_stateful_set_with_a_longer_name_is_not_our_own() {
        let own = Ordinal::of_pod("consul-0");
        for (server, expected) in [
            ("consul-12", true),
            ("consul-b-0", false),
            ("consul-1-0", false),
            ("10.0.0.1", false),
        ] {
            assert_eq!(is_own_pod(own.as_ref(), server), expected, "{server}");
        }
    }
}
