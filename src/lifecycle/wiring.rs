//! Diagnoses wiring mistakes: errors in the manifest that keep a server from joining or forming a
//! cluster, or that will do harm at its next restart or lost disk.
//!
//! The startup wait loop, the monitor, `convene check ready` and `convene discover` all report the
//! diagnosis from here, and `convene doctor` repeats it. A diagnosis is only reported. It never
//! affects a decision.

mod token;

pub use token::diagnose_token;

use crate::lifecycle::context::DisklessContext;
use crate::lifecycle::peers::hints;
use crate::settings::Config;
use convene_consul::config::ports;
use convene_consul::config::source::Source;
use convene_consul::quorum::bootstrap_expect;
use convene_consul::rpc::connect;
use convene_kubernetes::Error;
use convene_kubernetes::stateful_set::{lock_name, marker_name};
use convene_report::{Failure, Reason};
use convene_rules::discovery::{Discovery, Peer, PeerStatus};
use convene_rules::monitor::state::unauthorized_failure;
use convene_rules::start::last_server_count;
use convene_rules::volume::PersistedState;
use futures_util::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use std::time::Duration;
use tokio::time::sleep;

/// How long to wait before confirming a 401. A single one can occur while a token is renewed.
const UNAUTHORIZED_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The ports that users mistake for the LAN gossip port, with their defaults.
const OTHER_PORTS: [(&str, u16); 6] = [
    ports::SERVER,
    ports::SERF_WAN,
    ports::HTTP,
    ports::HTTPS,
    ports::GRPC,
    ports::DNS,
];

/// Diagnoses a server that has no leader. Unlike [`diagnose_discovery`], this also tests the peers'
/// gossip ports, which can take over a second.
pub async fn diagnose(
    config: &Config,
    discovery: &Discovery,
    state: &PersistedState,
) -> Option<Failure> {
    let diagnosis = scaled_below_quorum(config, discovery, state)
        .or_else(|| diagnose_discovery(config, discovery, state.in_cluster));
    match diagnosis {
        None if config.is_server() => gossip_blocked(config, discovery).await,
        diagnosis => diagnosis,
    }
}

/// Reports a StatefulSet with too few replicas for its cluster's quorum, as after a scale to 0 and
/// then to 1. Reports nothing if the cluster has a leader, or discovery may lead to other servers.
pub fn scaled_below_quorum(
    config: &Config,
    discovery: &Discovery,
    state: &PersistedState,
) -> Option<Failure> {
    let replicas = discovery.replicas.filter(|count| *count > 0)?;
    let servers = last_server_count(state, config.identity())?;
    if discovery.replicas_are_majority_of(servers)
        || discovery.has_external_server
        || !discovery.failures.is_empty()
        || config.has_unresolved_joins()
        || (discovery.peers_with_cluster()).any(|(_, view)| view.leader.is_some())
    {
        return None;
    }
    let message = format!(
        "the cluster has {servers} servers, so a StatefulSet with replicas: {replicas} has no \
         quorum. If you scaled it down while it was stopped, scale it to {servers}, wait until all \
         servers are Ready, and then scale it down. Otherwise start the other servers"
    );
    Some(Failure::new(Reason::TooFewServers, message))
}

/// Diagnoses a server that has no leader from the result of discovery alone.
pub fn diagnose_discovery(
    config: &Config,
    discovery: &Discovery,
    was_in_cluster: bool,
) -> Option<Failure> {
    if config.is_client() {
        return None;
    }
    if let Some(failure) = wrong_gossip_port(config, discovery) {
        return Some(failure);
    }
    let expected = bootstrap_expect(config.expect(), discovery.replicas);
    // Report nothing if this is the only server, if Consul's cloud auto-join may find other
    // servers, or if a peer that is in a cluster proves that discovery works.
    if expected == Some(1) || config.has_unresolved_joins() || discovery.has_cluster() {
        return None;
    }
    // A peer that is just starting is reachable, and the next query shows its status.
    if discovery
        .peers
        .iter()
        .any(|peer| peer.status == PeerStatus::MissedGreeting)
    {
        return None;
    }
    if let Some(failure) = tls_failed(discovery) {
        return Some(failure);
    }
    // Count this server too.
    let has_address = |peer: &&Peer| !peer.addresses.is_empty();
    let found_count = 1 + discovery.peers.iter().filter(has_address).count();
    let has_enough = expected.map_or(found_count > 1, |expected| found_count >= expected as usize);
    if !has_enough && !discovery.failures.is_empty() {
        return Some(discovery_failed(discovery));
    }
    if !discovery.includes_self && !discovery.peers.iter().any(Peer::responds) {
        return Some(no_server_found(config, discovery));
    }
    if let Some(failure) = peers_unreachable(config, discovery) {
        return Some(failure);
    }
    if !was_in_cluster && let Some(failure) = former_single_server_missing(config, discovery) {
        return Some(failure);
    }
    match expected {
        // `--expect` only matters for a new cluster. Lowering it cannot restore a lost quorum.
        Some(expected) if !has_enough && !was_in_cluster => {
            Some(too_few_servers(config, discovery, found_count, expected))
        }
        None if !was_in_cluster => Some(Failure::new(
            Reason::ExpectUnknown,
            "no cluster exists yet, and this server does not know how many servers must form it: \
             pass --expect=N to convene, where N is the StatefulSet's replicas",
        )),
        _ => None,
    }
}

/// Diagnoses a server that has a leader, but would not find its cluster again after losing its
/// disk. `raft_peer_count` includes this server.
///
/// Reports nothing for a single server, if only Consul can resolve a join address, if a source
/// returns this server and is therefore correct, or if any peer may be a server of this cluster.
pub fn diagnose_sources(
    config: &Config,
    discovery: &Discovery,
    raft_peer_count: usize,
) -> Option<Failure> {
    let may_find_peer = discovery.peers.iter().any(|peer| {
        !matches!(
            peer.status,
            PeerStatus::NotRunning(_) | PeerStatus::Foreign(_)
        )
    });
    if raft_peer_count < 2
        || config.has_unresolved_joins()
        || discovery.includes_self
        || may_find_peer
    {
        return None;
    }
    if discovery.failures.is_empty() {
        Some(no_server_found(config, discovery))
    } else {
        Some(discovery_failed(discovery))
    }
}

/// Why this Pod cannot use the Kubernetes API.
pub enum ApiProblem {
    /// The API rejects the Pod's token.
    Unauthorized,
    Unavailable(Failure),
}

impl From<ApiProblem> for Failure {
    fn from(problem: ApiProblem) -> Self {
        match problem {
            ApiProblem::Unauthorized => unauthorized_failure(),
            ApiProblem::Unavailable(failure) => failure,
        }
    }
}

/// Tests whether this Pod can use the Kubernetes API. Missing RBAC permissions and a missing
/// ServiceAccount token are supported setups, so neither is reported as a failure.
pub async fn api_problem(context: &DisklessContext) -> Option<ApiProblem> {
    if context.config.namespace().is_some()
        && let Some(problem) = context.kube.credentials_problem()
    {
        return Some(ApiProblem::Unavailable(problem));
    }
    let pod_name = context.config.pod_name();
    let mut error = context.kube.get::<Pod>(pod_name).await.err()?;
    if error.is_unauthorized() {
        sleep(UNAUTHORIZED_RETRY_DELAY).await;
        error = context.kube.get::<Pod>(pod_name).await.err()?;
    }
    match error {
        Error::Unauthorized(_) => return Some(ApiProblem::Unauthorized),
        Error::Failed(_) => {}
        _ => return None,
    }
    let message = format!(
        "this Pod cannot use the Kubernetes API: {error}. If a NetworkPolicy restricts egress, \
         allow the address and port that `kubectl get endpointslices kubernetes -n default` shows"
    );
    let failure = Failure::new(Reason::KubernetesUnavailable, message);
    Some(ApiProblem::Unavailable(failure))
}

/// Reports a server that has part of its Role, but may not read its StatefulSet. Running without
/// the Role, or with one that only covers Pods, is a supported setup.
pub async fn role_incomplete(context: &DisklessContext) -> Option<Failure> {
    let (kube, name) = context.kube_and_stateful_set_name().ok()?;
    // In this order, a Role that is created between the requests is not reported.
    let has_role = kube.get::<Lease>(&lock_name(name)).await.is_ok()
        || kube.get::<ConfigMap>(&marker_name(name)).await.is_ok();
    if !has_role || !kube.get::<StatefulSet>(name).await.err()?.is_forbidden() {
        return None;
    }
    let message = format!(
        "this server's Role does not allow `get` on the StatefulSet {name}, so a scale-down can \
         leave dead voters behind and lose the quorum. Add that rule, or correct its \
         resourceNames: kustomize rewrites them if it generates a ConfigMap or Secret of that name"
    );
    Some(Failure::new(Reason::RoleIncomplete, message))
}

/// Returns which of its Pod, its cluster marker and its restart lock this server may not read, each
/// as `RESOURCE/NAME`. That is normal without a Role, and only `doctor` can see whether one exists.
pub async fn denied_reads(context: &DisklessContext) -> Vec<String> {
    let Ok((kube, name)) = context.kube_and_stateful_set_name() else {
        return Vec::new();
    };
    let (pod, marker, lock) = (
        context.config.pod_name(),
        marker_name(name),
        lock_name(name),
    );
    let results = tokio::join!(
        kube.get::<Pod>(pod),
        kube.get::<ConfigMap>(&marker),
        kube.get::<Lease>(&lock),
    );
    [
        (results.0.err(), format!("pods/{pod}")),
        (results.1.err(), format!("configmaps/{marker}")),
        (results.2.err(), format!("leases/{lock}")),
    ]
    .into_iter()
    .filter(|(error, _)| error.as_ref().is_some_and(Error::is_forbidden))
    .map(|(_, object)| object)
    .collect()
}

/// Reports a join address whose port is one of Consul's other ports instead of the gossip port.
fn wrong_gossip_port(config: &Config, discovery: &Discovery) -> Option<Failure> {
    // Check only on Kubernetes. Elsewhere, agents may share a host, so any port can be a peer's
    // gossip port.
    config.namespace()?;
    let port = discovery.peers.first()?.serf_port?;
    let all_peers_use_port = discovery
        .peers
        .iter()
        .all(|peer| peer.serf_port == Some(port));
    if !all_peers_use_port || port == config.serf_port() {
        return None;
    }
    let (setting, _) = OTHER_PORTS
        .into_iter()
        .find(|(setting, default)| config.agent().port(setting).unwrap_or(*default) == port)?;
    let message = format!(
        "--discover or retry_join uses port {port}, which is Consul's {setting}. Servers join each \
         other at the gossip port: remove the port, or use {}",
        config.serf_port()
    );
    Some(Failure::new(Reason::GossipUnreachable, message))
}

/// Reports running peers if none of them accepts a connection at its gossip port.
async fn gossip_blocked(config: &Config, discovery: &Discovery) -> Option<Failure> {
    let addresses: Vec<_> = discovery
        .peers
        .iter()
        .filter(|peer| peer.is_discovered && peer.is_running())
        .filter_map(|peer| peer.gossip_address(config.serf_port()))
        .collect();
    let address = addresses.first()?;
    let results = join_all(addresses.iter().copied().map(connect)).await;
    if results.iter().any(Result::is_ok) {
        return None;
    }
    let port = config.serf_port();
    let fix = if address.port() == port {
        format!("allow TCP and UDP port {port} between the servers in your NetworkPolicy")
    } else {
        format!("remove the port from --discover or retry_join, or use {port}")
    };
    let message =
        format!("other servers are running, but the gossip port {address} is unreachable: {fix}");
    Some(Failure::new(Reason::GossipUnreachable, message))
}

fn discovery_failed(discovery: &Discovery) -> Failure {
    let message = format!("discovery failed: {}", discovery.failures.join("; "));
    Failure::new(Reason::DiscoveryFailed, message)
}

fn no_server_found(config: &Config, discovery: &Discovery) -> Failure {
    let Some(peer) = discovery.peers.first() else {
        return Failure::new(Reason::NoServerFound, hints(discovery, config).join("; "));
    };
    let fix = match config.sources().first() {
        Some(Source::Pods(_)) => "Compare the selector with `kubectl get pods --show-labels`",
        Some(Source::StatefulSet) => {
            "The StatefulSet needs podManagementPolicy: Parallel, and its serviceName must be a \
             Service with clusterIP: None and publishNotReadyAddresses: true"
        }
        _ => {
            "Check the name. A Service for discovery needs clusterIP: None, \
             publishNotReadyAddresses: true, and a selector that matches the servers"
        }
    };
    let sources: Vec<_> = config.sources().iter().map(ToString::to_string).collect();
    let message = format!(
        "found no running server through {}: {} {}. {fix}",
        sources.join(", "),
        peer.name,
        peer.status
    );
    Failure::new(Reason::NoServerFound, message)
}

/// Reports a peer that fails the TLS handshake, which rules out discovery and the network.
fn tls_failed(discovery: &Discovery) -> Option<Failure> {
    let peer = discovery.peer_with_tls_failure()?;
    let message = format!(
        "{} {}. Check the certificates and CA files of both servers, and look for \
         CertificateUnusable in their logs",
        peer.name, peer.status
    );
    Some(Failure::new(Reason::PeerUnreachable, message))
}

/// Reports peers that time out, unless another peer responds.
fn peers_unreachable(config: &Config, discovery: &Discovery) -> Option<Failure> {
    if discovery.peers.iter().any(Peer::responds) {
        return None;
    }
    let mut peers = discovery.peers.iter();
    let peer = peers.find(|peer| peer.status.is_unknown())?;
    let message = format!(
        "no other server responds: {} {}. If you use a NetworkPolicy, allow TCP port {} and TCP \
         and UDP port {} between the servers",
        peer.name,
        peer.status,
        config.server_port(),
        config.serf_port()
    );
    Some(Failure::new(Reason::PeerUnreachable, message))
}

/// Reports the servers that a new cluster waits for only because a configured 1 has become the
/// number of replicas. A Pod that is slow to start has an address, but does not respond.
fn former_single_server_missing(config: &Config, discovery: &Discovery) -> Option<Failure> {
    let (replicas, majority) = (
        discovery.replicas? as usize,
        discovery.majority_of_replicas()?,
    );
    let (responding, missing): (Vec<_>, Vec<_>) =
        discovery.peers.iter().partition(|peer| peer.responds());
    let found_count = 1 + responding.len();
    if config.expect() != Some(1) || !(majority..replicas).contains(&found_count) {
        return None;
    }
    let names: Vec<_> = missing.iter().map(|peer| peer.name.as_str()).collect();
    let message = format!(
        "found {found_count} of {replicas} expected servers. The configured number of servers is \
         1, so a missing server may have the data of an existing cluster: start {}. Only if this \
         is a new cluster, --expect={majority} skips this wait",
        names.join(" and ")
    );
    Some(Failure::new(Reason::TooFewServers, message))
}

fn too_few_servers(
    config: &Config,
    discovery: &Discovery,
    found_count: usize,
    expected: u32,
) -> Failure {
    let is_first_pod = config.ordinal().is_some_and(|ordinal| ordinal.number == 0);
    let fix = match discovery.replicas {
        Some(replicas) if replicas < expected => format!(
            "The StatefulSet has only {replicas} replicas: scale it to {expected}, or start the \
             servers outside it. Only if the cluster has no such servers, set --expect={replicas}"
        ),
        _ if found_count == 1 && is_first_pod => {
            "If this is the only Pod, set podManagementPolicy: \
             Parallel in the StatefulSet: with OrderedReady, Kubernetes waits for this Pod to be \
             ready, which needs the others. Otherwise look for Pending Pods, and compare --expect \
             with the replicas"
                .to_owned()
        }
        _ => "Look for Pending Pods, and make --expect or bootstrap_expect match the \
              StatefulSet's replicas"
            .to_owned(),
    };
    let message = format!("found {found_count} of {expected} expected servers. {fix}");
    Failure::new(Reason::TooFewServers, message)
}

#[cfg(test)]
mod tests;
