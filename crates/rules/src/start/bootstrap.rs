//! The `Bootstrap` rule: when a server that has found no cluster may start in order to form one.

use super::{Decision, Expect, Rule, StartFacts, StartPlan, first_pod, wait};
use crate::cluster::marker::MarkerStatus;
use crate::discovery::{Discovery, Peer, PeerStatus};
use convene_kubernetes::stateful_set::Ordinal;
use convene_report::Reason;
use std::time::Duration;

/// How long an empty server waits for unresponsive peers if there is no evidence of a cluster.
/// NetworkPolicies and DNS can delay a new Pod's first connections for this long.
const UNRESPONSIVE_PEER_TIMEOUT: Duration = Duration::from_secs(60);
/// Like [`UNRESPONSIVE_PEER_TIMEOUT`], but outside Kubernetes.
const UNRESPONSIVE_PEER_TIMEOUT_WITHOUT_POD: Duration = Duration::from_secs(2);
/// How long an empty server waits for a server that is starting with data, if no marker records a
/// cluster.
const STARTING_PEER_TIMEOUT: Duration = Duration::from_secs(60);
/// Like [`STARTING_PEER_TIMEOUT`], for peers that are not listening yet. After a full outage, the
/// Pods start at roughly the same time.
const START_SKEW: Duration = Duration::from_secs(15);

/// Decides for an empty server that has no evidence of a cluster.
pub(super) fn decide(facts: &StartFacts<'_>) -> Decision {
    first_pod::decide(facts)
        .or_else(|| wait_for_all_servers(facts))
        .or_else(|| wait_for_starting_servers(facts))
        .unwrap_or_else(|| bootstrap(facts))
}

/// Delays a server that has a per-Pod Service but no marker, without a timeout, until enough servers
/// are empty to form a cluster. Such a server has its predecessor's address, so a lagging server
/// that returns would get its vote. The wait costs nothing, because fewer servers cannot bootstrap.
///
/// It must not apply if a first start would deadlock:
///
/// - if the replica count is unknown, since a server may not discover those that will join it;
/// - if only Consul can resolve a join target, where a cluster may be waiting for these servers;
/// - if convene may be unable to query the agents that have started, for lack of their config or
///   of usable TLS files;
/// - if Kubernetes creates the next Pod only once this one is ready.
fn wait_for_all_servers(facts: &StartFacts<'_>) -> Option<Decision> {
    let peers = &facts.discovery.peers;
    if !facts.has_own_service
        || facts.marker != MarkerStatus::Unused
        || facts.may_miss_cluster()
        || facts.discovery.creates_pods_in_order
    {
        return None;
    }
    let needed = facts.expect.servers()?.min(facts.discovery.replicas?) as usize;
    if 1 + peers.iter().filter(|peer| peer.is_empty()).count() >= needed {
        return None;
    }
    let others: String = (peers.iter().filter(|peer| !peer.is_empty()))
        .map(|peer| format!(". {} {}", peer.name, peer.status))
        .collect();
    let message = format!(
        "waiting to find out whether a cluster exists: this volume is empty, so the server starts \
         once it finds a cluster, or {needed} servers are empty{others}"
    );
    Some(wait(Reason::PeerUnknown, message))
}

/// Gives peers time to start when no marker records a cluster. The marker may be unused or have
/// been deleted, so only a running agent can prove that a cluster exists. If this empty agent
/// started first, peers with data could mistake it for the voter that previously had its address,
/// and request its vote.
///
/// The servers of a new cluster wait only until most of them have reported that they are empty.
/// Cluster DNS caches the first Pod's answer, which lacks the others, so the
/// [`StartFacts::siblings`] count too. They must not if any of them has data.
fn wait_for_starting_servers(facts: &StartFacts<'_>) -> Option<Decision> {
    let is_in_pod = facts.identity.namespace.is_some();
    if !is_in_pod {
        return None;
    }
    let peers = &facts.discovery.peers;
    let starting_peer = peers
        .iter()
        .find(|peer| peer.status == PeerStatus::Starting);
    let size = facts.expect.servers()? as usize;
    let siblings = &facts.siblings;
    let has_sibling_with_data = siblings
        .peers
        .iter()
        .any(|peer| peer.responds() && !peer.is_empty());
    let are_most_empty = facts.discovery.completes_majority(size, Peer::is_empty)
        || !has_sibling_with_data && siblings.completes_majority(size, Peer::is_empty);
    let problem = match starting_peer {
        Some(peer) if facts.waited < STARTING_PEER_TIMEOUT => {
            format!("{} is starting with data", peer.name)
        }
        _ if facts.waited < START_SKEW && !are_most_empty => {
            "most servers have not responded yet".to_owned()
        }
        _ => return None,
    };
    Some(wait(
        Reason::PeerUnknown,
        format!("waiting to find out whether a cluster exists: {problem}"),
    ))
}

/// `Bootstrap`: bootstraps a cluster, unless another server may be in one. The `Data` rule also
/// calls this function, for servers that were never in a cluster.
pub(super) fn bootstrap(facts: &StartFacts<'_>) -> Decision {
    let Discovery {
        peers, failures, ..
    } = &facts.discovery;
    let timeout = if facts.identity.namespace.is_some() {
        UNRESPONSIVE_PEER_TIMEOUT
    } else {
        UNRESPONSIVE_PEER_TIMEOUT_WITHOUT_POD
    };
    if must_defer_to_first_pod(facts) {
        // If a peer exists, start without `bootstrap_expect` and only join. If none appears in
        // time, this may be the first Pod after all, since ordinals need not start at 0.
        if !peers.is_empty() {
            return Decision::Start(Rule::Bootstrap.start());
        }
        if facts.waited < timeout {
            return wait(
                Reason::PeerUnknown,
                "waiting for the first server of this StatefulSet, since bootstrap_expect is 1, and \
                 only one server may form the cluster",
            );
        }
    }
    let must_wait = match facts.expect {
        Expect::Servers(_) => facts.waited < timeout,
        // A server that only joins does not depend on its peers' state.
        Expect::ToJoin => false,
        Expect::Unknown => true,
    };
    let inconclusive_peer = peers
        .iter()
        .find(|peer| peer.status.is_unknown() || matches!(peer.status, PeerStatus::Foreign(_)))
        .map(|peer| {
            let problem = format!("{} {}", peer.name, peer.status);
            (Reason::PeerUnknown, problem)
        });
    let discovery_failure = failures.first().cloned();
    let uncertainty =
        inconclusive_peer.or(discovery_failure.map(|failure| (Reason::DiscoveryFailed, failure)));
    match uncertainty {
        Some((reason, problem)) if must_wait => wait(
            reason,
            format!("waiting to find out whether a cluster exists: {problem}"),
        ),
        _ => Decision::Start(StartPlan {
            bootstrap_expect: facts.expect.servers(),
            ..Rule::Bootstrap.start()
        }),
    }
}

/// Whether `bootstrap_expect` is 1 although this Pod's ordinal implies more servers. Only the first
/// Pod bootstraps then. If the replica count is known, [`Expect::new`] handles this case.
pub(super) fn must_defer_to_first_pod(facts: &StartFacts<'_>) -> bool {
    facts.expect == Expect::Servers(1)
        && facts.discovery.replicas.is_none()
        && facts.identity.stateful_set.is_some()
        && Ordinal::of_pod(facts.pod_name).is_some_and(|pod| pod.number > 0)
}
