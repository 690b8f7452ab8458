//! Discovers the other servers and queries each for its view of the cluster.
//!
//! If one source fails, such as DNS, the remaining ones are still used and the failure is reported
//! in the result. The result never contains this server. A peer that times out stays in the result
//! with an unknown status.

mod candidates;

pub use candidates::{PerPodService, service_addresses, service_by_api};
pub use query::{EMPTY_GREETING, GREETING, PeerStatus, PeerView, greeting};

use crate::lifecycle::kubernetes::KubeApi;
use crate::lifecycle::observe::query;
use crate::settings::Config;
use convene_consul::config::source::Source;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::timeout;

/// Another server, as found by discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The name of the server's Pod, or the server's address.
    pub name: String,
    /// The IP addresses of the server's Pod or node, at which it was queried.
    pub addresses: BTreeSet<IpAddr>,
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
    /// Whether `retry_join` names a server outside of this server's StatefulSet.
    pub has_external_server: bool,
    /// Whether a source returned this server too, which proves that the source's DNS name or
    /// selector is correct.
    pub includes_self: bool,
}

/// Discovers and queries the other servers, including any that appear only as their Raft peers.
/// `own_ips` holds this server's addresses.
pub async fn discover(config: &Config, kube: &KubeApi, own_ips: &BTreeSet<IpAddr>) -> Discovery {
    let mut discovery = discover_with_timeout(config, kube, own_ips, Duration::MAX).await;
    let views = discovery.peers.iter().filter_map(Peer::view);
    let raft_peer_ips: BTreeSet<IpAddr> = views
        .flat_map(|view| &view.raft_peers)
        .map(SocketAddr::ip)
        .collect();
    let mut undiscovered: Vec<Peer> = raft_peer_ips
        .difference(own_ips)
        .filter(|ip| !discovery.peers.iter().any(|peer| peer.is_at(**ip)))
        .map(|ip| Peer {
            is_discovered: false,
            ..Peer::at(*ip)
        })
        .collect();
    join_all(
        undiscovered
            .iter_mut()
            .map(|peer| peer.query_each_address(config)),
    )
    .await;
    for peer in &mut undiscovered {
        if peer.view().is_some_and(|view| discovery.is_foreign(view)) {
            peer.status = PeerStatus::Foreign("is in another cluster".to_owned());
        }
    }
    discovery.peers.extend(undiscovered);
    discovery
}

/// Discovers the servers that the agent can join, and queries each with a timeout of `limit`.
pub async fn discover_with_timeout(
    config: &Config,
    kube: &KubeApi,
    own_ips: &BTreeSet<IpAddr>,
    limit: Duration,
) -> Discovery {
    let mut discovery = candidates::find(config, kube, own_ips).await;
    let mut seen_ips = own_ips.clone();
    discovery.peers.retain_mut(|peer| {
        // Skip this server, and duplicates from an earlier source.
        if !peer.addresses.is_empty() && peer.addresses.is_subset(&seen_ips) {
            return false;
        }
        peer.addresses.retain(|ip| !seen_ips.contains(ip));
        seen_ips.extend(peer.addresses.iter().chain(&peer.service));
        true
    });
    join_all(
        discovery
            .peers
            .iter_mut()
            .map(|peer| peer.query(config, limit)),
    )
    .await;
    discovery
}

/// Discovers the servers for a client, without querying them. Hostnames are left unresolved,
/// because Consul resolves them on every join attempt.
pub async fn find_for_client(config: &Config, kube: &KubeApi) -> Discovery {
    let other_sources = config
        .sources
        .iter()
        .filter(|source| source.hosts().is_empty());
    let config_without_hosts = Config {
        sources: other_sources.cloned().collect(),
        ..config.clone()
    };
    let mut discovery = candidates::find(&config_without_hosts, kube, &BTreeSet::new()).await;
    let hosts = config.sources.iter().flat_map(Source::hosts);
    discovery
        .dynamic_join_targets
        .extend(hosts.map(ToString::to_string));
    discovery
}

/// Merges duplicate entries of the same server. They arise because DNS and selectors return a
/// server's Pod IP, while the Raft configuration has the address of its per-Pod Service.
pub async fn merge_by_pod(config: &Config, kube: &KubeApi, discovery: &mut Discovery) {
    for mut pod in candidates::pods_with_services(config, kube, discovery).await {
        let Some(first_index) = discovery.peers.iter().position(|peer| pod.is_same(peer)) else {
            continue;
        };
        let duplicates = discovery.peers.extract_if(.., |peer| pod.is_same(peer));
        if let Some(best_entry) = duplicates.min_by_key(|peer| !peer.is_running()) {
            pod.status = best_entry.status;
        }
        discovery.peers.insert(first_index, pod);
    }
}

fn empty_source_hint(source: &Source) -> String {
    const SERVICE_HINT: &str = "Check the name. The Service needs publishNotReadyAddresses: true, \
                                and a selector that matches the servers. New Pods take a few \
                                seconds to appear in DNS";
    match source {
        Source::StatefulSet => "the StatefulSet has no other server".to_owned(),
        Source::Pods(_) => format!(
            "the selector {source} matches no other Pod. Compare it with kubectl get pods \
             --show-labels"
        ),
        Source::Srv(name) => {
            format!("DNS has no SRV record of another server for {name}. {SERVICE_HINT}")
        }
        Source::Hosts(hosts) => {
            let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
            format!(
                "DNS has no address of another server for {}. {SERVICE_HINT}",
                hosts.join(", ")
            )
        }
    }
}

impl Discovery {
    /// Returns the servers that report Raft peers. They have data, but not necessarily a leader.
    pub fn peers_with_cluster(&self) -> impl Iterator<Item = (&Peer, &PeerView)> {
        self.peers
            .iter()
            .filter_map(|peer| Some((peer, peer.view()?)))
    }

    /// Returns a server that reports itself as the leader, with its view and its Raft address.
    pub fn leader(&self) -> Option<(&Peer, &PeerView, SocketAddr)> {
        self.peers_with_cluster().find_map(|(peer, view)| {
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

    /// Returns troubleshooting hints if every source succeeded but none returned a peer.
    pub fn hints(&self, config: &Config) -> Vec<String> {
        if !self.peers.is_empty() || !self.failures.is_empty() {
            return Vec::new();
        }
        if config.sources.is_empty() {
            return vec!["no discovery source is configured: set --discover or retry_join".into()];
        }
        if self.includes_self && self.replicas.is_none() {
            return vec![
                "discovery works, but returns only this server. If Kubernetes has not created the \
                 other Pods, set podManagementPolicy: Parallel in the StatefulSet"
                    .into(),
            ];
        }
        config.sources.iter().map(empty_source_hint).collect()
    }

    /// Whether `other` is the view of another cluster: it is known to share no node ID with the
    /// view of any discovered server.
    fn is_foreign(&self, other: &PeerView) -> bool {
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
            let index = self.peers.iter().position(|peer| {
                let is_unresponsive = matches!(
                    peer.status,
                    PeerStatus::NotRunning(_) | PeerStatus::Unknown(_)
                );
                is_unresponsive && peer.name == ip.to_string()
            });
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
    pub fn join_addresses(&self, config: &Config) -> Vec<String> {
        let mut peers: Vec<&Peer> = self.peers.iter().collect();
        peers.sort_by_key(|peer| !peer.is_running());
        peers
            .iter()
            .filter_map(|peer| peer.join_address(config.serf_port))
            .collect()
    }

    /// Returns the agent's `retry_join`: the current addresses, followed by
    /// [`Self::dynamic_join_targets`].
    pub fn join_list(&self, config: &Config) -> Vec<String> {
        [
            self.join_addresses(config),
            self.dynamic_join_targets.clone(),
        ]
        .concat()
    }
}

impl Peer {
    /// Creates a peer that has not been queried yet. If it has no address to query, its status
    /// stays `NotRunning` with `no_address_message`.
    fn new(
        name: String,
        addresses: impl IntoIterator<Item = IpAddr>,
        no_address_message: &str,
    ) -> Self {
        let (addresses, status) = (
            addresses.into_iter().collect(),
            PeerStatus::NotRunning(no_address_message.to_owned()),
        );
        Self {
            name,
            addresses,
            service: Vec::new(),
            serf_port: None,
            is_discovered: true,
            node_name: None,
            status,
        }
    }

    fn at(ip: IpAddr) -> Self {
        Self::new(ip.to_string(), [ip], "")
    }

    /// Queries the server with a timeout of `limit`.
    async fn query(&mut self, config: &Config, limit: Duration) {
        if timeout(limit, self.query_each_address(config))
            .await
            .is_err()
        {
            self.status = PeerStatus::Unknown("did not respond in time".to_owned());
        }
    }

    /// Tries the server's addresses in order until one responds.
    async fn query_each_address(&mut self, config: &Config) {
        for ip in &self.addresses {
            let serf_port = self.serf_port.unwrap_or(config.serf_port);
            (self.status, self.node_name) = query::query_peer(config, *ip, serf_port).await;
            if !matches!(
                self.status,
                PeerStatus::NotRunning(_) | PeerStatus::Unknown(_)
            ) {
                break;
            }
        }
    }

    pub fn view(&self) -> Option<&PeerView> {
        match &self.status {
            PeerStatus::InCluster(view) => Some(view),
            _ => None,
        }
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
    fn is_same(&self, other: &Self) -> bool {
        other.all_addresses().any(|ip| self.is_at(ip))
            || other.address().is_none() && self.name == other.name
    }

    pub fn all_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().chain(&self.service).copied()
    }

    /// The Pod IP, or else the Service address. The Pod IP is preferred because connecting to a
    /// Service whose rules kube-proxy has not installed yet can hang for 10 s.
    pub fn address(&self) -> Option<IpAddr> {
        self.addresses.first().or(self.service.first()).copied()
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
