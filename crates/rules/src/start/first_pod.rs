//! Keeps new Pods from forming an empty cluster while the Pods with the data are late, as after a
//! scale-up of a stopped cluster that has no marker. Every earlier cluster of a StatefulSet included
//! its first Pod, so the other Pods bootstrap only once that one has reported that it is empty.
//!
//! The wait has no timeout, so it must not apply if that report may never arrive:
//!
//! - unless the Kubernetes API shows the first ordinal, and discovery includes that Pod;
//! - if an agent accepts connections there, but cannot be queried;
//! - if convene cannot read all of the config, or if only Consul can resolve a join target.
//!
//! A server that only joins, or that has [lost only its log](super::missing_log), never bootstraps,
//! so it does not wait either.

use super::{Decision, Rule, StartFacts, StartPlan, wait};
use crate::discovery::{Peer, PeerStatus};
use convene_report::Reason;

/// Returns the first Pod, if this server must wait for its report.
pub fn awaited<'a>(facts: &'a StartFacts<'_>) -> Option<&'a Peer> {
    let discovery = &facts.discovery;
    let would_bootstrap = !facts.volume.has_data
        && facts.leftovers.is_none()
        && facts.expect.servers().is_some()
        && !facts.marker.has_cluster()
        && !discovery.has_cluster();
    if !would_bootstrap || facts.may_miss_servers() {
        return None;
    }
    let name = discovery.first_pod.as_ref()?;
    let pod = discovery.peers.iter().find(|peer| peer.name == *name)?;
    let has_no_agent = matches!(
        pod.status,
        PeerStatus::NotRunning(_) | PeerStatus::Unknown(_) | PeerStatus::Starting
    );
    has_no_agent.then_some(pod)
}

pub(super) fn decide(facts: &StartFacts<'_>) -> Option<Decision> {
    let Peer { name, status, .. } = awaited(facts)?;
    let message = format!(
        "waiting for {name} to report whether it has data, because any earlier cluster included \
         this first Pod: {name} {status}"
    );
    Some(wait(Reason::PeerUnknown, message))
}

/// Returns the plan with which the operator ends this wait. Unlike any other forced start, it keeps
/// `bootstrap_expect`, since there is no cluster to join.
pub(super) fn forced_start(facts: &StartFacts<'_>) -> Option<StartPlan> {
    awaited(facts)?;
    Some(StartPlan {
        bootstrap_expect: facts.expect.servers(),
        ..Rule::StartNow.start()
    })
}

/// Whether enough servers are empty to form a cluster without the first Pod.
pub(super) fn can_form_without(facts: &StartFacts<'_>) -> bool {
    let peers = facts.discovery.peers.iter();
    let empty_count = 1 + peers.filter(|peer| peer.is_empty()).count();
    (facts.expect.servers()).is_some_and(|expected| empty_count >= expected as usize)
}
