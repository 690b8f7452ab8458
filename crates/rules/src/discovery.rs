//! The other servers as discovery found them, and what each reported about its cluster.

use convene_consul::survivors::Membership;
use convene_consul::{LogPosition, RaftServer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// The result of one round of discovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Discovery {
    pub peers: Vec<Peer>,
    /// The sources that the agent can resolve on every join attempt: hostnames and `provider=k8s
    /// …`. These also find servers that start later or change their address.
    pub dynamic_join_targets: Vec<String>,
    /// One error message for each source that failed fully or partially.
    pub failures: Vec<String>,
    /// The StatefulSet's replicas, if the Kubernetes API could be read.
    pub replicas: Option<u32>,
    /// The name of the StatefulSet's Pod with the lowest ordinal, if the Kubernetes API could be
    /// read.
    pub first_pod: Option<String>,
    /// Whether the StatefulSet has `podManagementPolicy: OrderedReady`.
    pub creates_pods_in_order: bool,
    /// Whether `retry_join` names a server outside of this server's StatefulSet.
    pub has_external_server: bool,
    /// Whether a source returned this server too, which proves that the source's DNS name or
    /// selector is correct.
    pub includes_self: bool,
}

/// Another server, as found by discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The name of the server's Pod, or the server's address.
    pub name: String,
    /// The IP addresses of the server's Pod or node, at which it was queried.
    pub addresses: BTreeSet<IpAddr>,
    /// Whether to use the IPv6 address of a dual-stack Pod, for an agent that cannot use IPv4.
    pub prefers_ipv6: bool,
    /// The addresses of the per-Pod Service.
    pub service: Vec<IpAddr>,
    /// The Serf port, if `retry_join`, `--discover` or the Pod's annotation sets one.
    pub serf_port: Option<u16>,
    /// False if the address came only from another server's Raft configuration. A server of another
    /// cluster may have reused the address, so this peer is queried but never joined.
    pub is_discovered: bool,
    /// The Consul node name, if the server reported it.
    pub node_name: Option<String>,
    pub status: PeerStatus,
}

/// What a query has revealed about a discovered server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerStatus {
    InCluster(PeerView),
    /// The agent is running, but has never been part of a cluster.
    Uninitialized,
    /// convene has not started the server's agent yet, and the server has no Raft log.
    Empty,
    /// convene has not started the server's agent yet, and the server has data.
    Starting,
    /// The server has sent convene's greeting, but not again when convene connected to read it. Its
    /// agent may have started since, with or without data.
    MissedGreeting,
    /// The server is not running. The text gives the evidence.
    NotRunning(String),
    /// The server did not respond, and may be part of a cluster. The text gives the error.
    Unknown(String),
    /// Like `Unknown`, but the server accepts connections. The text gives the error.
    Stalled(String),
    /// Like `Unknown`, but the server is reachable and TLS has failed. The text gives the error.
    TlsFailed(String),
    /// The server belongs to another cluster. The text gives the evidence.
    Foreign(String),
}

/// A cluster as reported by one of its servers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerView {
    pub leader: Option<SocketAddr>,
    pub raft_peers: BTreeSet<SocketAddr>,
    /// The Raft peers with their voter status, node IDs and names. `None` if the token may not read
    /// them, or if the server has had no contact with a peer since it started. They are nameless if
    /// a server without a leader refuses the read that verifies their names.
    pub servers: Option<Vec<RaftServer>>,
    /// Whether the server was sent convene's ACL token, and responded that it does not exist.
    pub is_token_unknown: bool,
    /// The term and index of the server's last log entry.
    pub last_log: Option<LogPosition>,
}

impl Discovery {
    /// Whether any peer is in a cluster.
    pub fn has_cluster(&self) -> bool {
        self.peers_with_cluster().next().is_some()
    }

    /// Returns the servers that report Raft peers. They have data, but not necessarily a leader.
    pub fn peers_with_cluster(&self) -> impl Iterator<Item = (&Peer, &PeerView)> {
        self.peers
            .iter()
            .filter_map(|peer| Some((peer, peer.view()?)))
    }

    /// Returns the first peer that failed the TLS handshake.
    pub fn peer_with_tls_failure(&self) -> Option<&Peer> {
        self.peers
            .iter()
            .find(|peer| matches!(peer.status, PeerStatus::TlsFailed(_)))
    }

    /// Returns the first of [`Self::leaders`].
    pub fn leader(&self) -> Option<(&Peer, &PeerView, SocketAddr)> {
        self.leaders().next()
    }

    /// Returns each server that reports itself as the leader, with its view and its Raft address.
    pub fn leaders(&self) -> impl Iterator<Item = (&Peer, &PeerView, SocketAddr)> {
        self.peers_with_cluster().filter_map(|(peer, view)| {
            let leader = view.leader.filter(|leader| peer.is_at(leader.ip()))?;
            Some((peer, view, leader))
        })
    }

    /// Returns the cluster views of the peers that have the IP address of `server`.
    pub fn views_at(&self, server: &SocketAddr) -> impl Iterator<Item = &PeerView> {
        self.peers
            .iter()
            .filter(|peer| peer.is_at(server.ip()))
            .filter_map(Peer::view)
    }

    /// Whether `other` is the view of another cluster: it is known to share no node ID with the
    /// view of any discovered server.
    pub fn is_foreign(&self, other: &PeerView) -> bool {
        self.peers_with_cluster()
            .all(|(_, view)| view.membership().is_same_cluster(&other.membership()) == Some(false))
    }

    /// Returns the node ID that the peers list for a node name.
    pub fn listed_id(&self, name: &str) -> Option<&String> {
        self.peers_with_cluster()
            .flat_map(|(_, view)| view.servers())
            .find(|server| server.node == name)
            .map(|server| &server.id)
    }

    /// Recognizes servers at their former addresses. After the per-Pod Services were recreated,
    /// each old address appears as an unresponsive peer, named after its IP. Such a peer is merged
    /// into the server that had the address according to `addresses`, the cluster marker's map of
    /// Pod names to addresses. `own_name` is this server's Pod name. Returns this server's old
    /// address if it was among those peers.
    pub fn merge_recorded_addresses(
        &mut self,
        addresses: &BTreeMap<String, IpAddr>,
        own_name: &str,
    ) -> Option<IpAddr> {
        let mut own_address = None;
        for (server, ip) in addresses {
            // Only use an address that is unresponsive and that no other server has taken over.
            let index = self
                .peers
                .iter()
                .position(|peer| !peer.responds() && peer.name == ip.to_string());
            let Some(index) = index else {
                continue;
            };
            if server == own_name {
                own_address = Some(*ip);
            } else if let Some(peer) = self.peers.iter_mut().find(|peer| peer.name == *server) {
                peer.service.push(*ip);
            } else {
                continue;
            }
            self.peers.remove(index);
        }
        own_address
    }

    /// Returns the addresses that the agent can join, running servers first. See
    /// [`Peer::join_address`].
    pub fn join_addresses(&self, serf_port: u16) -> Vec<String> {
        let mut peers: Vec<&Peer> = self.peers.iter().collect();
        peers.sort_by_key(|peer| !peer.is_running());
        peers
            .iter()
            .filter_map(|peer| peer.join_address(serf_port))
            .collect()
    }

    /// Returns the agent's `retry_join`: the current addresses, followed by
    /// [`Self::dynamic_join_targets`].
    pub fn join_list(&self, serf_port: u16) -> Vec<String> {
        [
            self.join_addresses(serf_port),
            self.dynamic_join_targets.clone(),
        ]
        .concat()
    }
}

impl Peer {
    /// Whether the server, or convene in its place, has responded.
    pub fn responds(&self) -> bool {
        !matches!(self.status, PeerStatus::NotRunning(_)) && !self.status.is_unknown()
    }

    /// Creates a peer that has not been queried yet. If it has no address to query, its status
    /// stays `NotRunning` with `no_address_message`.
    pub fn new(
        name: String,
        addresses: impl IntoIterator<Item = IpAddr>,
        no_address_message: &str,
    ) -> Self {
        Self {
            name,
            addresses: addresses.into_iter().collect(),
            prefers_ipv6: false,
            service: Vec::new(),
            serf_port: None,
            is_discovered: true,
            node_name: None,
            status: PeerStatus::NotRunning(no_address_message.to_owned()),
        }
    }

    pub fn at(ip: IpAddr) -> Self {
        Self::new(ip.to_string(), [ip], "")
    }

    pub fn view(&self) -> Option<&PeerView> {
        match &self.status {
            PeerStatus::InCluster(view) => Some(view),
            _ => None,
        }
    }

    /// Whether the server has reported that it has no data. An agent without Raft peers has none.
    pub fn is_empty(&self) -> bool {
        matches!(self.status, PeerStatus::Empty | PeerStatus::Uninitialized)
    }

    /// Whether the server's agent responded and does not belong to another cluster.
    pub fn is_running(&self) -> bool {
        matches!(
            self.status,
            PeerStatus::InCluster(_) | PeerStatus::Uninitialized
        )
    }

    /// Whether `ip` belongs to the server or its per-Pod Service.
    pub fn is_at(&self, ip: IpAddr) -> bool {
        self.addresses.contains(&ip) || self.service.contains(&ip)
    }

    /// Whether two entries are the same server. Names are compared only if there is no address,
    /// because Pods in different namespaces can share a name.
    pub fn is_same(&self, other: &Self) -> bool {
        other.all_addresses().any(|ip| self.is_at(ip))
            || other.address().is_none() && self.name == other.name
    }

    pub fn all_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().chain(&self.service).copied()
    }

    /// The Pod IP, or else the Service address. The Pod IP is preferred because connecting to a
    /// Service whose rules kube-proxy has not installed yet can hang for 10 s.
    pub fn address(&self) -> Option<IpAddr> {
        let is_preferred = |ip: &&IpAddr| ip.is_ipv6() == self.prefers_ipv6;
        let preferred = self.addresses.iter().find(is_preferred);
        preferred.copied().or(self.all_addresses().next())
    }

    pub fn gossip_address(&self, serf_port: u16) -> Option<SocketAddr> {
        Some(SocketAddr::new(
            self.address()?,
            self.serf_port.unwrap_or(serf_port),
        ))
    }

    /// The address to join, or `None` if the server may belong to another cluster.
    pub fn join_address(&self, serf_port: u16) -> Option<String> {
        if !self.is_discovered || matches!(self.status, PeerStatus::Foreign(_)) {
            return None;
        }
        Some(self.gossip_address(serf_port)?.to_string())
    }
}

impl PeerStatus {
    /// Whether the server may be running, and may be part of a cluster.
    pub fn is_unknown(&self) -> bool {
        matches!(
            self,
            Self::MissedGreeting | Self::Unknown(_) | Self::Stalled(_) | Self::TlsFailed(_)
        )
    }

    /// The status as a single word, for output. All states without a running agent share one name.
    pub fn name(&self) -> &'static str {
        match self {
            Self::InCluster(_) => "InCluster",
            Self::Uninitialized => "Uninitialized",
            Self::Empty | Self::Starting | Self::NotRunning(_) => "NotRunning",
            Self::MissedGreeting | Self::Unknown(_) | Self::Stalled(_) | Self::TlsFailed(_) => {
                "Unknown"
            }
            Self::Foreign(_) => "Foreign",
        }
    }
}

impl fmt::Display for PeerStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InCluster(PeerView {
                leader, raft_peers, ..
            }) => {
                let leader = leader.map_or("without a leader".to_owned(), |leader| {
                    format!("with leader {leader}")
                });
                write!(
                    f,
                    "is in a cluster of {} servers {leader}",
                    raft_peers.len()
                )
            }
            Self::Uninitialized => f.write_str("is running, but was never part of a cluster"),
            Self::Empty => {
                f.write_str("is waiting for convene to start its agent, and has no Raft log")
            }
            Self::Starting => f.write_str("is waiting for convene to start its agent"),
            Self::MissedGreeting => f.write_str("is starting"),
            Self::TlsFailed(error) => write!(f, "could not be queried over TLS: {error}"),
            Self::NotRunning(reason)
            | Self::Unknown(reason)
            | Self::Stalled(reason)
            | Self::Foreign(reason) => f.write_str(reason),
        }
    }
}

impl PeerView {
    /// The voters, or all Raft peers if their voter status is unknown.
    pub fn possible_voters(&self) -> BTreeSet<SocketAddr> {
        let Some(servers) = &self.servers else {
            return self.raft_peers.clone();
        };
        let voters = servers.iter().filter(|server| server.voter);
        voters.filter_map(RaftServer::socket).collect()
    }

    /// The Raft peers with their node IDs and names. Empty if these are unknown.
    pub fn servers(&self) -> &[RaftServer] {
        self.servers.as_deref().unwrap_or_default()
    }

    /// The identifiers that show which cluster the server belongs to.
    pub fn membership(&self) -> Membership<'_> {
        Membership {
            cluster_id: None,
            node_ids: self.servers().iter().map(|server| &*server.id).collect(),
        }
    }
}

#[cfg(test)]
mod tests;
