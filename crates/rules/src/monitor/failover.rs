//! Fast failover: decides when to remove a server on a dead node from the applications' Service.
//! Kubernetes does that only once it marks the node NotReady, after 50 s by default. This module
//! does no I/O.
//!
//! Each server connects to its StatefulSet's Pods twice a second. If one stays unreachable, the
//! leader sets that Pod's `Ready` condition to false, as the node controller eventually would. This
//! is called *marking* the Pod. If the node is alive after all, its kubelet reverts the change.
//! Followers track reachability too, so that a newly elected leader can act immediately.
//!
//! The feature is enabled by the RBAC permission to patch `pods/status`.
//!
//! A Pod is never marked if it refuses connections, as during a restart, if this server is itself
//! cut off, if no ready majority would remain, or if Kubernetes would then delete the Pod.
//!
//! Two other mechanisms do more harm when they misjudge a server:
//!
//! - Clearing the label `convene.dev/reachable` needs no further permission, but also cuts the
//!   server off from Raft. A healthy voter then stays out until it can restore the label.
//! - Evicting the Pod restarts a healthy server in a partition, which costs its sessions.

use crate::rollout::{is_below_partition, is_up_to_date};
use crate::view::Replicas;
use convene_kubernetes::pod;
use convene_kubernetes::stateful_set::Ordinal;
use k8s_openapi::api::core::v1::Pod;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// How often to connect to each Pod. This is also the connect timeout.
pub const CONNECT_INTERVAL: Duration = Duration::from_millis(500);
/// The number of failed rounds after which a Pod is marked as not ready, three seconds in total. A
/// round is one connection attempt to every Pod.
const FAILURE_THRESHOLD: u32 = 6;

/// The StatefulSet's Pods, and which of them this server cannot reach.
#[derive(Clone, Default)]
pub struct Failover {
    /// Empty while convene lacks the permission to patch `pods/status`.
    replicas: Replicas,
    /// The addresses that were unreachable in the last round.
    unreachable: BTreeMap<IpAddr, UnreachablePod>,
}

#[derive(Clone, Default)]
struct UnreachablePod {
    failed_rounds: u32,
    /// Whether this server has marked the Pod as not ready since the Pod became unreachable.
    is_marked: bool,
}

fn address_of(pod: &Pod) -> Option<IpAddr> {
    pod::addresses(pod).first().copied()
}

/// Returns the Pod's address if it is ready and not terminating.
fn serving_address(pod: &Pod) -> Option<IpAddr> {
    if !pod::is_ready(pod) || pod::is_terminating(pod) {
        return None;
    }
    address_of(pod)
}

impl Failover {
    pub fn is_enabled(&self) -> bool {
        !self.replicas.pods.is_empty()
    }

    pub fn addresses(&self) -> Vec<IpAddr> {
        self.replicas.pods.iter().filter_map(address_of).collect()
    }

    pub fn record_replicas(&mut self, replicas: Replicas) {
        self.replicas = replicas;
    }

    /// Records which addresses were reachable in one round. A failure counts only if a majority was
    /// reachable, because otherwise this server may be the one that is partitioned.
    pub fn record_round(&mut self, results: &[(IpAddr, bool)]) {
        let reaches_majority = self
            .replicas
            .has_majority(|pod| address_of(pod).is_some_and(|ip| results.contains(&(ip, true))));
        self.unreachable
            .retain(|address, _| results.contains(&(*address, false)));
        for (address, _) in results.iter().filter(|(_, is_reachable)| !is_reachable) {
            self.unreachable.entry(*address).or_default().failed_rounds +=
                u32::from(reaches_majority);
        }
    }

    pub fn record_marked(&mut self, address: IpAddr) {
        self.unreachable.entry(address).or_default().is_marked = true;
    }

    /// Returns a Pod to mark as not ready, with its address, provided that a majority stays ready.
    /// This counts ready Pods as an approximation of voters: convene's readiness probe passes only
    /// for a voter, unless convene's ACL token cannot read the Raft configuration.
    pub fn pod_to_mark(&self) -> Option<(Pod, IpAddr)> {
        if !self.replicas.has_majority(|pod| {
            serving_address(pod).is_some_and(|ip| !self.unreachable.contains_key(&ip))
        }) {
            return None;
        }
        self.replicas.pods.iter().find_map(|pod| {
            let address = serving_address(pod)?;
            let entry = self.unreachable.get(&address)?;
            let is_due = entry.failed_rounds >= FAILURE_THRESHOLD && !entry.is_marked;
            (is_due && !self.controller_would_delete(pod)).then(|| (pod.clone(), address))
        })
    }

    /// Whether the StatefulSet controller would delete this Pod as soon as the Pod is not ready.
    /// The controller does that to Pods with an outdated revision under the `Parallel` policy
    /// (`stateful_set_control.go` in Kubernetes 1.37). Marking such a Pod by mistake would restart
    /// a server out of order.
    fn controller_would_delete(&self, pod: &Pod) -> bool {
        let set = &self.replicas.stateful_set;
        let (Some(spec), Some(_)) = (&set.spec, &set.status) else {
            return true;
        };
        let strategy = spec.update_strategy.clone().unwrap_or_default();
        let is_exempt_from_rollout = strategy.type_.as_deref() == Some("OnDelete")
            || Ordinal::of_pod(pod.metadata.name.as_deref().unwrap_or_default())
                .is_some_and(|ordinal| is_below_partition(ordinal.number, set));
        convene_pod::starts_in_parallel(spec) && !is_up_to_date(pod, set) && !is_exempt_from_rollout
    }
}

#[cfg(test)]
pub mod tests;
