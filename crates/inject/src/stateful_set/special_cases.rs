//! Exceptions for setups that the usual changes would break: servers whose addresses must stay
//! routable, and sidecars that a longer grace period would delay.

use super::{GRACE_PERIOD_S, ServerSet};
use crate::values::command_line;
use serde_json::Value;

/// Kubernetes' default `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_PERIOD_S: u64 = 30;

impl ServerSet<'_> {
    /// Whether to add per-Pod Services, whose ClusterIPs the servers then advertise.
    pub(super) fn needs_services(&self) -> bool {
        // With `hostNetwork`, clients outside Kubernetes rely on the node addresses.
        if self.uses_host_network() || self.declines_services() {
            return false;
        }
        // Other datacenters cannot reach a ClusterIP, but existing per-Pod Services are kept.
        !self.may_advertise_lan_address_to_wan() || self.existing_per_pod_service().is_some()
    }

    /// Returns a per-Pod Service if the manifest already has one.
    pub(super) fn existing_per_pod_service(&self) -> Option<&Value> {
        self.pod_names()
            .take(self.replicas().max(1))
            .find_map(|pod| self.sibling("Service", &pod))
    }

    /// Returns the input's `terminationGracePeriodSeconds`.
    pub(super) fn original_grace_period(&self) -> u64 {
        self.pod()["terminationGracePeriodSeconds"]
            .as_u64()
            .unwrap_or(DEFAULT_GRACE_PERIOD_S)
    }

    /// Returns the `terminationGracePeriodSeconds` to set.
    pub(super) fn grace_period(&self) -> u64 {
        // A sidecar that ignores SIGTERM delays every Pod deletion by the full grace period, so
        // don't raise the period.
        if self.sidecar_ignoring_sigterm().is_some() {
            return self.original_grace_period();
        }
        self.original_grace_period().max(GRACE_PERIOD_S)
    }

    /// Returns the name of a sidecar that keeps running until SIGKILL.
    pub(super) fn sidecar_ignoring_sigterm(&self) -> Option<&str> {
        // With a shared PID namespace, the pause container is PID 1, so SIGTERM terminates a
        // sidecar even if it has no handler.
        if self.pod()["shareProcessNamespace"] == true {
            return None;
        }
        self.sidecars().find(|sidecar| ignores_sigterm(sidecar))?["name"].as_str()
    }

    /// Returns the containers that run alongside the agent, including native sidecars.
    fn sidecars(&self) -> impl Iterator<Item = &Value> {
        let native_sidecars = self.pod()["initContainers"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|container| container["restartPolicy"] == "Always");
        self.containers()
            .filter(|container| *container != self.container())
            .chain(native_sidecars)
    }

    pub(super) fn containers(&self) -> impl Iterator<Item = &Value> {
        self.pod()["containers"].as_array().into_iter().flatten()
    }

    /// Returns the spec of the StatefulSet's Pod template.
    pub(super) fn pod(&self) -> &Value {
        &self.set["spec"]["template"]["spec"]
    }
}

/// Whether a container's command evidently ignores SIGTERM. PID 1 receives only signals for which
/// it has a handler, and `sleep`, `tail` and shell loops install none.
fn ignores_sigterm(container: &Value) -> bool {
    let command = command_line(container);
    let program = command.last_program().rsplit('/').next();
    // `done` closes a shell loop. A container with a preStop hook is exempt, because the hook may
    // stop the process by other means.
    matches!(program, Some("done" | "sleep" | "tail"))
        && !command.has_word("trap")
        && container["lifecycle"]["preStop"].is_null()
}
