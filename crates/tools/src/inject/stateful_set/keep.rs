//! Where convene's usual changes would break what works: the servers' addresses, and their grace
//! period.

use super::{GRACE_PERIOD_S, Servers};
use crate::inject::programs::is_shell;
use crate::inject::values::{name, strings};
use serde_json::Value;

/// Kubernetes' default of `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_PERIOD_S: u64 = 30;

impl Servers<'_> {
    /// Whether each server gets a Service, whose address it then advertises.
    pub(super) fn needs_services(&self) -> bool {
        // With `hostNetwork`, clients outside of Kubernetes need the addresses of the nodes.
        if self.uses_host_network() {
            return false;
        }
        // Other datacenters cannot reach a ClusterIP. But servers keep the Services that they have.
        !self.shares_address_with_wan() || self.first_service().is_some()
    }

    /// The Service of the first server, if the manifest has it already.
    pub(super) fn first_service(&self) -> Option<&Value> {
        let server = self.pod_names().next()?;
        self.all
            .iter()
            .find(|object| object["kind"] == "Service" && name(object) == server)
    }

    /// The seconds of `terminationGracePeriodSeconds` without convene.
    pub(super) fn given_grace_period(&self) -> u64 {
        self.pod()["terminationGracePeriodSeconds"]
            .as_u64()
            .unwrap_or(DEFAULT_GRACE_PERIOD_S)
    }

    /// Returns the Pods' grace period with convene, in seconds.
    pub(super) fn grace_period(&self) -> u64 {
        // Such a container would delay each stop by the whole grace period.
        if self.container_that_ignores_sigterm().is_some() {
            return self.given_grace_period();
        }
        self.given_grace_period().max(GRACE_PERIOD_S)
    }

    /// The name of a container beside Consul that runs until Kubernetes kills it.
    pub(super) fn container_that_ignores_sigterm(&self) -> Option<&str> {
        // Then no container's program is PID 1.
        if self.pod()["shareProcessNamespace"] == true {
            return None;
        }
        self.sidecars().find(|sidecar| ignores_sigterm(sidecar))?["name"].as_str()
    }

    /// The containers that run beside Consul, also native sidecars.
    pub(super) fn sidecars(&self) -> impl Iterator<Item = &Value> {
        let native = self.pod()["initContainers"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|container| container["restartPolicy"] == "Always");
        self.containers()
            .filter(|container| *container != self.container())
            .chain(native)
    }

    pub(super) fn containers(&self) -> impl Iterator<Item = &Value> {
        self.pod()["containers"].as_array().into_iter().flatten()
    }

    pub(super) fn pod(&self) -> &Value {
        &self.set["spec"]["template"]["spec"]
    }
}

/// Whether a container's command shows that it ignores SIGTERM. PID 1 gets only the signals that it
/// handles, and `sleep`, `tail` and a shell in a loop handle none.
fn ignores_sigterm(container: &Value) -> bool {
    let words: Vec<&str> = strings(&container["command"])
        .chain(strings(&container["args"]))
        .collect();
    let last_command = match words[..] {
        [shell, .., script] if is_shell(shell) && !script.contains("trap ") => script
            .split([';', '\n', '&'])
            .map(str::trim)
            .rfind(|command| !command.is_empty()),
        _ => words.first().copied(),
    };
    let program = last_command
        .and_then(|command| command.split_whitespace().find(|word| *word != "exec"))
        .and_then(|path| path.rsplit('/').next());
    matches!(program, Some("done" | "sleep" | "tail"))
        && container["lifecycle"]["preStop"].is_null()
}
