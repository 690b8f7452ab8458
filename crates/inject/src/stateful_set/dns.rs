//! Keeps a start script that waits for the servers' DNS names from waiting forever.
//!
//! convene's readiness probe hides a new Pod from its headless Service until the agent has joined.
//! A script that waits for that Pod's name before it starts the agent would then deadlock.

use super::ServerSet;
use crate::typed::TypedObjects;
use crate::values::{may_share_namespace, name};
use convene_pod::discovery::publishes_not_ready;
use convene_pod::{CommandLine, joined_command};
use serde_json::{Value, json};

/// The programs with which a script can wait for a DNS name.
const LOOKUP_PROGRAMS: [&str; 9] = [
    "curl", "dig", "drill", "getent", "host", "nc", "nslookup", "ping", "wget",
];

impl ServerSet<'_> {
    /// Sets `publishNotReadyAddresses` if `object` is the StatefulSet's headless Service, and a
    /// start script may wait for it. Returns whether the Service has changed.
    ///
    /// No other Service is changed, and none without such a script, because applications would
    /// then be sent to unready and terminating servers.
    pub fn publish_unready_pods(&self, object: &mut Value) -> bool {
        let is_needed = object["kind"] == "Service"
            && self.awaited_service() == Some(name(object))
            && may_share_namespace(object, self.set)
            && object["spec"]["clusterIP"] == "None"
            && object["spec"]["publishNotReadyAddresses"] != true;
        if is_needed {
            object["spec"]["publishNotReadyAddresses"] = json!(true);
        }
        is_needed
    }

    /// Warns if a start script may wait for a Service that `inject` could not change.
    pub(super) fn deadlock_warning(&self, output: &TypedObjects) -> Option<String> {
        let name = self.awaited_service()?;
        (!output.service(name).is_some_and(publishes_not_ready)).then(|| {
            format!(
                "HeadlessService: a start script may wait for a server's DNS name, which with \
                 convene's readiness probe would never resolve: before you apply this, make sure \
                 that the Service {name} has publishNotReadyAddresses: true"
            )
        })
    }

    /// Returns the StatefulSet's `serviceName` if something that runs before the agent may look it
    /// up: a script that the manifest does not show, or a lookup of that name or of a variable.
    fn awaited_service(&self) -> Option<&str> {
        let service = self.objects.spec.service_name.as_deref()?;
        // The scripts of Bitnami's image look nothing up.
        let agent_container = Some(self.agent.container).filter(|_| !self.agent.is_bitnami());
        let init_containers = self.agent.pod.init_containers.iter().flatten();
        let may_wait = self.agent.uses_default_command()
            || init_containers.chain(agent_container).any(|container| {
                CommandLine::of(container).script_file().is_some()
                    || (joined_command(container)
                        .replace("\\\n", " ")
                        .replace(" #", "\n#")
                        .lines())
                    .any(|line| may_look_up(line, service))
            });
        may_wait.then_some(service)
    }
}

fn may_look_up(line: &str, service: &str) -> bool {
    let mut words = line.split(|next: char| next.is_whitespace() || "/;&|(`".contains(next));
    !line.starts_with('#')
        && words.any(|word| LOOKUP_PROGRAMS.contains(&word))
        && (line.contains(service) || line.contains(['$', '`']))
}
