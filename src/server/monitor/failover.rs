//! When to take a server whose node has died out of the Service for applications. Kubernetes itself
//! does that only when it misses the node, after 50 s by default. This code only computes.
//!
//! Each server connects to the Pods of its StatefulSet twice a second. If one stays silent, the
//! leader sets its condition `Ready` to false, as Kubernetes' node controller would do later. If
//! the node lives, its kubelet corrects that. The other servers count too, so that a new leader can
//! act at once.
//!
//! The right to patch `pods/status` turns this on.

use crate::server::view::Replicas;
use convene_kubernetes::pod;
use convene_kubernetes::stateful_set::{Ordinal, ordinals};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// How often to connect to each Pod, and how long to wait for its answer.
pub const ROUND: Duration = Duration::from_millis(500);
/// In how many rounds a Pod must be silent. Together they take three seconds.
const SILENT_ROUNDS: u32 = 6;

#[derive(Clone, Default)]
pub struct Failover {
    /// Empty without the right.
    pub replicas: Replicas,
    /// The addresses that did not answer in the last round.
    silent: BTreeMap<IpAddr, Silence>,
}

#[derive(Clone, Default)]
struct Silence {
    rounds: u32,
    is_marked: bool,
}

fn address_of(pod: &Pod) -> Option<IpAddr> {
    pod::addresses(pod).first().copied()
}

/// Returns the address of a Pod that is ready, and stays.
fn serves_at(pod: &Pod) -> Option<IpAddr> {
    address_of(pod).filter(|_| pod::is_ready(pod) && !pod::is_terminating(pod))
}

impl Failover {
    pub fn has_right(&self) -> bool {
        !self.replicas.pods.is_empty()
    }

    pub fn addresses(&self) -> Vec<IpAddr> {
        self.replicas.pods.iter().filter_map(address_of).collect()
    }

    /// Takes the answers of one round. Silence counts only if a majority has answered: otherwise
    /// this server itself may be cut off.
    pub fn count(&mut self, answers: &[(IpAddr, bool)]) {
        let counts = self
            .replicas
            .most(|pod| address_of(pod).is_some_and(|ip| answers.contains(&(ip, true))));
        self.silent
            .retain(|address, _| answers.contains(&(*address, false)));
        for (address, _) in answers.iter().filter(|(_, answered)| !answered) {
            self.silent.entry(*address).or_default().rounds += u32::from(counts);
        }
    }

    pub fn set_marked(&mut self, address: IpAddr) {
        self.silent.entry(address).or_default().is_marked = true;
    }

    /// Returns the Pod to mark as not ready, and its address. A ready Pod counts as a voter:
    /// convene's readiness probe demands that, if its token may read the votes.
    pub fn to_mark(&self) -> Option<(Pod, IpAddr)> {
        if !self
            .replicas
            .most(|pod| serves_at(pod).is_some_and(|ip| !self.silent.contains_key(&ip)))
        {
            return None;
        }
        self.replicas.pods.iter().find_map(|pod| {
            let address = serves_at(pod)?;
            let silence = self.silent.get(&address)?;
            let is_due = silence.rounds >= SILENT_ROUNDS && !silence.is_marked;
            (is_due && !self.would_replace(pod)).then(|| (pod.clone(), address))
        })
    }

    /// Whether Kubernetes 1.37 would delete a Pod as soon as it is not ready
    /// (`stateful_set_control.go`). A false alarm would then restart a server out of turn.
    fn would_replace(&self, pod: &Pod) -> bool {
        let StatefulSet {
            metadata,
            spec,
            status,
        } = &self.replicas.stateful_set;
        let (Some(spec), Some(status)) = (spec, status) else {
            return true;
        };
        let strategy = spec.update_strategy.clone().unwrap_or_default();
        let partition = strategy
            .rolling_update
            .and_then(|update| u32::try_from(update.partition?).ok())
            .unwrap_or_default();
        let (first, _) = ordinals(&self.replicas.stateful_set);
        let first_replaced = first.saturating_add(partition);
        let is_held_back = strategy.type_.as_deref() == Some("OnDelete")
            || Ordinal::of_pod(&pod.name_any())
                .is_some_and(|ordinal| ordinal.number < first_replaced);
        // A change that Kubernetes has not seen yet may be a rollout.
        let is_outdated = status.observed_generation != metadata.generation
            || pod::revision(pod) != status.update_revision.as_deref();
        spec.pod_management_policy.as_deref() == Some("Parallel") && is_outdated && !is_held_back
    }
}

#[cfg(test)]
pub mod tests;
