//! Decides which objects accompany the StatefulSet, and how many replicas they cover.

use super::ServerSet;
use super::agent_config::port_settings;
use super::permissions::resource_names;
use crate::objects::{ObjectBuilder, shared_name};
use crate::ports::service_ports;
use crate::values::{is_same_object, may_share_namespace, name};
use convene_kubernetes::pod::REACHABLE;
use convene_report::{Failure, Reason};
use serde_json::Value;

/// The Role and the per-Pod Services cover at least this many replicas, to allow scaling up.
const MIN_COVERED_REPLICAS: usize = 5;

impl ServerSet<'_> {
    /// Returns the objects that convene needs, including any that an earlier run has already added
    /// to the manifest.
    pub fn companion_objects(&self) -> Result<Vec<Value>, Failure> {
        let (stateful_set, account) = (name(self.set), self.account());
        let pods: Vec<String> = self.pod_names().take(self.generated_replicas()).collect();
        let builder = ObjectBuilder {
            stateful_set,
            claims: self.claims(&pods),
            pods,
            account: &account,
            lists_pods: self.grants_pod_list(),
            reads_any_stateful_set: self.generated_namesake().is_some(),
            ports: service_ports(&port_settings(&self.agent)),
        };
        let mut objects = Vec::new();
        if account == shared_name(stateful_set) {
            objects.push(builder.service_account());
        }
        if self.custom_role().is_none() {
            objects.extend([builder.role(), builder.role_binding()]);
        }
        if self.needs_services() {
            objects.extend(builder.services(&self.selector()));
        }
        if self.needs_disruption_budget() {
            objects.push(builder.disruption_budget(&self.selector()));
        }
        if let Some(namespace) = self.set["metadata"].get("namespace") {
            for object in &mut objects {
                object["metadata"]["namespace"] = namespace.clone();
            }
        }
        // A Service that does not select on `REACHABLE` is the user's own and must not be modified,
        // so fail if it has the name of a per-Pod Service.
        let conflict = self.input.iter().find(|object| {
            object["kind"] == "Service"
                && object["spec"]["selector"][REACHABLE].is_null()
                && objects
                    .iter()
                    .any(|companion| is_same_object(object, companion))
        });
        match conflict {
            Some(service) => Err(self.rejection(
                Reason::ServiceExists,
                &format!(
                    "the Service {} is named after a server's Pod, and `inject` does not take \
                     over your own per-Pod Services. Keep them, since the servers may advertise \
                     their addresses, and add convene manually: \
                     docs/statefulset.md#wire-it-by-hand",
                    name(service)
                ),
            )),
            None => Ok(objects),
        }
    }

    fn needs_disruption_budget(&self) -> bool {
        // With one server, a budget protects nothing, and blocks the drain if that server crashes.
        // Never add a second budget, since a Pod that matches two cannot be evicted.
        self.set["spec"]["replicas"] != 1 && self.own_budget().is_none()
    }

    /// Returns the PodDisruptionBudget that the input has for the servers.
    pub(super) fn own_budget(&self) -> Option<&Value> {
        self.input.iter().find(|object| {
            object["kind"] == "PodDisruptionBudget"
                && may_share_namespace(object, self.set)
                && self.is_selected_by(&object["spec"]["selector"])
        })
    }

    /// Returns the endless sequence of the StatefulSet's Pod names, regardless of `replicas`.
    pub(super) fn pod_names(&self) -> impl Iterator<Item = String> {
        let first_ordinal = self.set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
        (first_ordinal..=u64::MAX).map(|ordinal| format!("{}-{ordinal}", name(self.set)))
    }

    pub(super) fn replicas(&self) -> usize {
        let replicas = self.set["spec"]["replicas"].as_u64().unwrap_or(1);
        usize::try_from(replicas).unwrap_or(usize::MAX)
    }

    /// Whether there is certainly only one server. `replicas` may also be a placeholder.
    pub(super) fn is_single_server(&self) -> bool {
        let replicas = &self.set["spec"]["replicas"];
        replicas.is_null() || replicas == 1
    }

    /// Returns how many replicas the generated objects cover. This is never fewer than the Role
    /// from an earlier `inject` covers, because servers that are being scaled down need their
    /// permissions in order to leave.
    fn generated_replicas(&self) -> usize {
        let existing_role = self.input.iter().find(|object| {
            object["kind"] == "Role"
                && name(object) == shared_name(name(self.set))
                && may_share_namespace(object, self.set)
        });
        self.replicas()
            .max(MIN_COVERED_REPLICAS)
            .max(existing_role.map_or(0, |role| self.replicas_named_in(role)))
    }

    fn replicas_named_in(&self, role: &Value) -> usize {
        self.pod_names()
            .take_while(|pod| resource_names(role).any(|name| name == pod))
            .count()
    }

    /// Returns how many replicas have the permissions that they need. If a Role that the user wrote
    /// limits that number, also returns that Role.
    pub(super) fn covered_replicas(&self) -> (usize, Option<&Value>) {
        let generated_count = self.generated_replicas();
        // A Role that names no Pod applies to all of them, so it sets no limit.
        match self
            .custom_role()
            .map(|role| (self.replicas_named_in(role), role))
        {
            Some((named_count, role)) if (1..=generated_count).contains(&named_count) => {
                (named_count, Some(role))
            }
            _ => (generated_count, None),
        }
    }
}
