//! Discovers the other servers and queries each for its view of the cluster.
//!
//! If one source fails, such as DNS, the remaining ones are still used and the failure is reported
//! in the result. The result never contains this server. A peer that times out stays in the result
//! with an unknown status.

mod candidates;
mod query;

pub use candidates::{PerPodService, Search, service_addresses, service_by_api};
pub use query::{EMPTY_GREETING, GREETING, greeting};

use crate::lifecycle::context::DisklessContext;
use crate::settings::Config;
use convene_consul::config::source::Source;
use convene_rules::discovery::{Discovery, Peer, PeerStatus};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::timeout;

impl Search<'_> {
    /// Discovers and queries the other servers, including any that appear only as their Raft peers.
    /// `own_ips` holds this server's addresses.
    pub async fn discover(self, own_ips: &BTreeSet<IpAddr>) -> Discovery {
        let mut discovery = self.discover_with_timeout(own_ips, Duration::MAX).await;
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
                .map(|peer| query_each_address(peer, self.context)),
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
        self,
        own_ips: &BTreeSet<IpAddr>,
        limit: Duration,
    ) -> Discovery {
        let mut discovery = candidates::find(self, own_ips).await;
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
                .map(|peer| query_with_timeout(peer, self.context, limit)),
        )
        .await;
        discovery
    }
}

/// Discovers the servers for a client, without querying them. Hostnames are left unresolved,
/// because Consul resolves them on every join attempt.
pub async fn find_for_client(context: &DisklessContext) -> Discovery {
    let config = &context.config;
    let mut sources = config.sources().to_vec();
    sources.retain(|source| source.hosts().is_empty());
    let search = Search {
        sources: &sources,
        ..Search::new(context)
    };
    let mut discovery = candidates::find(search, &BTreeSet::new()).await;
    let hosts = config.sources().iter().flat_map(Source::hosts);
    discovery
        .dynamic_join_targets
        .extend(hosts.map(ToString::to_string));
    discovery
}

/// Merges duplicate entries of the same server. They arise because DNS and selectors return a
/// server's Pod IP, while the Raft configuration has the address of its per-Pod Service.
pub async fn merge_by_pod(context: &DisklessContext, discovery: &mut Discovery) {
    for mut pod in candidates::pods_with_services(context, discovery).await {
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

/// Returns troubleshooting hints if every source succeeded but none returned a peer.
pub fn hints(discovery: &Discovery, config: &Config) -> Vec<String> {
    if !discovery.peers.is_empty() || !discovery.failures.is_empty() {
        return Vec::new();
    }
    if config.sources().is_empty() {
        return vec!["no discovery source is configured: set --discover or retry_join".into()];
    }
    if discovery.includes_self && discovery.replicas.is_none() {
        return vec![
            "discovery works, but returns only this server. If Kubernetes has not created the \
             other Pods, set podManagementPolicy: Parallel in the StatefulSet"
                .into(),
        ];
    }
    config.sources().iter().map(empty_source_hint).collect()
}

/// Queries the server with a timeout of `limit`.
async fn query_with_timeout(peer: &mut Peer, context: &DisklessContext, limit: Duration) {
    if timeout(limit, query_each_address(peer, context))
        .await
        .is_err()
    {
        peer.status = PeerStatus::Unknown("did not respond in time".to_owned());
    }
}

/// Tries the server's addresses in order until one responds.
async fn query_each_address(peer: &mut Peer, context: &DisklessContext) {
    for ip in &peer.addresses {
        let serf_port = peer.serf_port.unwrap_or(context.config.serf_port());
        (peer.status, peer.node_name) = query::query_peer(context, *ip, serf_port).await;
        if peer.responds() {
            break;
        }
    }
}
