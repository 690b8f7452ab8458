//! Builds the RBAC objects, per-Pod Services and PodDisruptionBudget that convene needs alongside a
//! StatefulSet. An integration test verifies that they match `deploy/server`, apart from their
//! names.

use convene_kubernetes::pod::REACHABLE;
use convene_kubernetes::stateful_set::marker_name;
use serde_json::{Value, json};

/// The label on every generated object. Its value is the name of the StatefulSet.
const LABEL: &str = "convene.dev/stateful-set";
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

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
        json!({
            "apiVersion": "v1",
            "kind": "ServiceAccount",
            "metadata": self.metadata(&shared_name(self.stateful_set)),
            "automountServiceAccountToken": false,
        })
    }

    /// Returns the Role. `deploy/server/access.yaml` explains each rule.
    pub fn role(&self) -> Value {
        const LEASES: &str = "coordination.k8s.io";
        let set = [self.stateful_set.to_owned()];
        // The names of the cluster marker (a ConfigMap) and of the restart lock (a Lease).
        let marker = [marker_name(self.stateful_set)];
        let lock = [format!("{}-restart", self.stateful_set)];
        let rules = [
            named_rule("", "pods", &self.pods, &["get"]),
            named_rule("", "pods", &self.pods, &["patch"]),
            named_rule("", "services", &self.pods, &["get"]),
            named_rule("apps", "statefulsets", &set, &["get"]),
            named_rule("", "persistentvolumeclaims", &self.claims, &["get"]),
            named_rule("", "configmaps", &marker, &["get", "update", "delete"]),
            Some(rule("", "configmaps", "create")),
            named_rule(LEASES, "leases", &lock, &["get", "update"]),
            Some(rule(LEASES, "leases", "create")),
            Some(rule("", "events", "create")),
            self.lists_pods.then(|| rule("", "pods", "list")),
        ];
        json!({
            "apiVersion": format!("{RBAC_GROUP}/v1"),
            "kind": "Role",
            "metadata": self.metadata(&shared_name(self.stateful_set)),
            "rules": rules.into_iter().flatten().collect::<Value>(),
        })
    }

    pub fn role_binding(&self) -> Value {
        let name = shared_name(self.stateful_set);
        json!({
            "apiVersion": format!("{RBAC_GROUP}/v1"),
            "kind": "RoleBinding",
            "metadata": self.metadata(&name),
            "roleRef": {"apiGroup": RBAC_GROUP, "kind": "Role", "name": name},
            "subjects": [{"kind": "ServiceAccount", "name": self.account}],
        })
    }

    /// Returns the per-Pod Services. Besides the Pod's name, each selects on the [`REACHABLE`]
    /// label, so that a server can take itself out of its Service by setting the label to `false`
    /// when it shuts down.
    pub fn services(&self) -> impl Iterator<Item = Value> {
        self.pods.iter().map(|pod| {
            json!({
                "apiVersion": "v1",
                "kind": "Service",
                "metadata": self.metadata(pod),
                "spec": {
                    "ipFamilyPolicy": "PreferDualStack",
                    "publishNotReadyAddresses": true,
                    "selector": {"statefulset.kubernetes.io/pod-name": pod, REACHABLE: "true"},
                    "ports": self.ports,
                },
            })
        })
    }

    pub fn disruption_budget(&self, selector: &Value) -> Value {
        json!({
            "apiVersion": "policy/v1",
            "kind": "PodDisruptionBudget",
            "metadata": self.metadata(&shared_name(self.stateful_set)),
            "spec": {"maxUnavailable": 1, "selector": selector},
        })
    }

    fn metadata(&self, name: &str) -> Value {
        json!({"name": name, "labels": {LABEL: self.stateful_set}})
    }
}

/// Returns a rule for a verb that RBAC cannot restrict by name.
fn rule(group: &str, resource: &str, verb: &str) -> Value {
    json!({"apiGroups": [group], "resources": [resource], "verbs": [verb]})
}

/// Returns a rule that is restricted to `names`. `None` if there are none, because an empty
/// `resourceNames` matches every object.
fn named_rule(group: &str, resource: &str, names: &[String], verbs: &[&str]) -> Option<Value> {
    (!names.is_empty()).then(|| {
        json!({"apiGroups": [group], "resources": [resource], "resourceNames": names, "verbs": verbs})
    })
}
