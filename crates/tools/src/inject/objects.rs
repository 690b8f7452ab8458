//! The objects that convene needs beside a StatefulSet: those of `deploy/server`, with other names.

use super::values::strings;
use serde_json::{Value, json};

const ACCESS: &str = include_str!("../../../../deploy/server/access.yaml");
const SERVICES: &str = include_str!("../../../../deploy/server/services.yaml");
const BUDGET: &str = include_str!("../../../../deploy/server/pod-disruption-budget.yaml");
/// The label of these objects. Its value is the StatefulSet's name.
const LABEL: &str = "convene.dev/stateful-set";

/// The names for which the objects are made.
pub struct Names<'a> {
    pub stateful_set: &'a str,
    /// The Pods that the StatefulSet may have.
    pub servers: Vec<String>,
    /// The PersistentVolumeClaims that these Pods mount.
    pub claims: Vec<String>,
    /// The ServiceAccount of the Pods.
    pub account: &'a str,
}

/// The name of the objects that exist once for each StatefulSet.
pub fn shared_name(stateful_set: &str) -> String {
    format!("{stateful_set}-convene")
}

impl Names<'_> {
    /// Returns the ServiceAccount, the Role and its RoleBinding.
    pub fn access(&self) -> Vec<Value> {
        let mut objects: Vec<Value> = serde_saphyr::from_multiple(ACCESS).unwrap_or_default();
        for object in &mut objects {
            self.name(object, &shared_name(self.stateful_set));
            if object["kind"] == "RoleBinding" {
                object["roleRef"]["name"] = json!(shared_name(self.stateful_set));
                object["subjects"] = json!([{"kind": "ServiceAccount", "name": self.account}]);
            }
            if let Some(Value::Array(rules)) = object.get_mut("rules") {
                rules.retain_mut(|rule| self.limit(rule));
            }
        }
        objects
    }

    /// Replaces the names in a rule by those of this StatefulSet's objects. Returns false if there
    /// are none: Kubernetes would take an empty list for all names.
    fn limit(&self, rule: &mut Value) -> bool {
        let Some(names) = rule.get_mut("resourceNames") else {
            return true;
        };
        let new: Vec<String> = match strings(names).next() {
            Some("consul-server-0") => self.servers.clone(),
            Some("data-consul-server-0") => self.claims.clone(),
            _ => strings(names)
                .map(|name| name.replace("consul-server", self.stateful_set))
                .collect(),
        };
        *names = json!(new);
        !new.is_empty()
    }

    /// Returns a Service for each server.
    pub fn services(&self) -> Vec<Value> {
        let mut services = SERVICES.split("\n---\n");
        let first = services.find(|service| service.contains("name: consul-server-0\n"));
        let service = |server: &String| {
            let text = first?.replace("consul-server-0", server);
            let mut service = serde_saphyr::from_str(&text).ok()?;
            self.name(&mut service, server);
            Some(service)
        };
        self.servers.iter().filter_map(service).collect()
    }

    /// Returns the PodDisruptionBudget for the Pods with these labels.
    pub fn budget(&self, selector: &Value) -> Option<Value> {
        let mut budget = serde_saphyr::from_str(BUDGET).ok()?;
        self.name(&mut budget, &shared_name(self.stateful_set));
        budget["spec"]["selector"] = selector.clone();
        Some(budget)
    }

    fn name(&self, object: &mut Value, name: &str) {
        object["metadata"] = json!({"name": name, "labels": {LABEL: self.stateful_set}});
    }
}
