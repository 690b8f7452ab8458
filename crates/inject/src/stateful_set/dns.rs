//! Keeps a start script that waits for the servers' DNS names from waiting forever.
//!
//! convene's readiness probe hides a new Pod from its headless Service until the agent has joined.
//! A script that waits for that Pod's name before it starts the agent would then deadlock.

use super::ServerSet;
use crate::typed::TypedObjects;
use crate::values::{may_share_namespace, name};
use convene_pod::checks::may_wait_for_dns;
use convene_pod::discovery::publishes_not_ready;
use serde_json::{Value, json};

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

    /// Returns the StatefulSet's `serviceName` if a start script may wait for it.
    fn awaited_service(&self) -> Option<&str> {
        let service = self.objects.spec.service_name.as_deref()?;
        may_wait_for_dns(&self.agent, service).then_some(service)
    }
}
