//! Builds the RBAC objects, per-Pod Services and PodDisruptionBudget that convene needs alongside a
//! StatefulSet. They are the chart's objects, renamed for that StatefulSet.

use crate::template::{TEMPLATE_SET, template};
use crate::values::{items, object_at, strings};
use convene_kubernetes::pod::REACHABLE;
use serde_json::{Value, json};

/// The label on every generated object. Its value is the name of the StatefulSet.
const LABEL: &str = "convene.dev/stateful-set";

/// Builds the objects for one StatefulSet.
pub struct ObjectBuilder<'a> {
    pub stateful_set: &'a str,
    /// The names of the Pods that get a per-Pod Service and are listed in the Role. There may be
    /// more than the current replicas, to allow scaling up.
    pub pods: Vec<String>,
    /// The PVCs that these Pods mount.
    pub claims: Vec<String>,
    /// The ServiceAccount of the Pods.
    pub account: &'a str,
    /// Whether discovery uses a label selector, which requires permission to list Pods.
    pub lists_pods: bool,
    /// The ports of each per-Pod Service.
    pub ports: Vec<Value>,
}

/// Returns the name of the ServiceAccount, Role, RoleBinding and PodDisruptionBudget.
pub fn shared_name(stateful_set: &str) -> String {
    format!("{stateful_set}-convene")
}

impl ObjectBuilder<'_> {
    pub fn service_account(&self) -> Value {
        self.object("ServiceAccount", &shared_name(self.stateful_set))
    }

    pub fn role(&self) -> Value {
        let mut role = self.object("Role", &shared_name(self.stateful_set));
        let list_pods = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]});
        role["rules"] = items(&role["rules"])
            .filter_map(|rule| self.rule(rule))
            .chain(self.lists_pods.then_some(list_pods))
            .collect();
        role
    }

    /// Returns a rule of the template with this StatefulSet's names. `None` if that leaves no name,
    /// because an empty `resourceNames` matches every object.
    fn rule(&self, template: &Value) -> Option<Value> {
        let mut rule = template.clone();
        let names = match strings(&template["resourceNames"]).next() {
            None => return Some(rule),
            Some(name) if name == format!("{TEMPLATE_SET}-0") => self.pods.clone(),
            Some(name) if name == format!("data-{TEMPLATE_SET}-0") => self.claims.clone(),
            Some(_) => strings(&template["resourceNames"])
                .map(|name| name.replace(TEMPLATE_SET, self.stateful_set))
                .collect(),
        };
        if names.is_empty() {
            return None;
        }
        rule["resourceNames"] = json!(names);
        Some(rule)
    }

    pub fn role_binding(&self) -> Value {
        let name = shared_name(self.stateful_set);
        let mut binding = self.object("RoleBinding", &name);
        binding["roleRef"]["name"] = json!(name);
        binding["subjects"][0]["name"] = json!(self.account);
        binding
    }

    /// Returns the per-Pod Services. They repeat the `matchLabels` of the StatefulSet's `selector`,
    /// because EKS allows egress to a ClusterIP only if a NetworkPolicy matches the Service's
    /// selector. The running Pods may lack any other label of the template.
    pub fn services(&self, selector: &Value) -> impl Iterator<Item = Value> {
        self.pods.iter().map(|pod| {
            let mut service = self.object("Service", pod);
            service["spec"]["selector"] = selector["matchLabels"].clone();
            let labels = object_at(&mut service, &["spec", "selector"]);
            labels["statefulset.kubernetes.io/pod-name"] = json!(pod);
            labels[REACHABLE] = json!("true");
            service["spec"]["ports"] = json!(self.ports);
            service
        })
    }

    pub fn disruption_budget(&self, selector: &Value) -> Value {
        let mut budget = self.object("PodDisruptionBudget", &shared_name(self.stateful_set));
        budget["spec"]["selector"] = selector.clone();
        budget
    }

    fn object(&self, kind: &str, name: &str) -> Value {
        let mut object = template(kind).clone();
        object["metadata"] = json!({"name": name, "labels": {LABEL: self.stateful_set}});
        object
    }
}
