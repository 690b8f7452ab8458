//! Builds the RBAC objects, per-Pod Services and PodDisruptionBudget that convene needs alongside a
//! StatefulSet. They are the chart's objects, renamed for that StatefulSet.

use crate::ports::add_port;
use crate::template::{TEMPLATE_FAILOVER, TEMPLATE_SERVICE, TEMPLATE_SET, template};
use crate::typed::typed;
use crate::values::{is_superset, items, name, object_at, push, remove, strings};
use convene_kubernetes::pod::{POD_NAME_LABEL, REACHABLE};
use convene_pod::budget::only_stateful_pods;
use serde_json::{Value, json};

/// The label on every generated object. Its value is the name of the StatefulSet.
const LABEL: &str = "convene.dev/stateful-set";
/// The annotations that keep Helm and Flux from pruning an object.
const KEEP_ANNOTATIONS: [(&str, &str); 2] = [
    ("helm.sh/resource-policy", "keep"),
    ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
];
/// The annotation with Argo CD's comma-separated options, and the option against pruning.
const ARGO_OPTIONS: &str = "argocd.argoproj.io/sync-options";
const ARGO_KEEP: &str = "Prune=false";
/// The annotation that keeps HashiCorp's sync-catalog from registering a Service in Consul.
const SERVICE_SYNC: &str = "consul.hashicorp.com/service-sync";

/// Builds the objects for one StatefulSet.
pub struct ObjectBuilder<'a> {
    pub stateful_set: &'a str,
    /// The StatefulSet's namespace, if the manifest names it.
    pub namespace: Option<&'a Value>,
    /// The StatefulSet's Pod selector.
    pub selector: Value,
    /// The names of the Pods that get a per-Pod Service and are listed in the Role. There may be
    /// more than the current replicas, to allow scaling up.
    pub pods: Vec<String>,
    /// The PVCs that these Pods mount.
    pub claims: Vec<String>,
    /// The ServiceAccount of the Pods.
    pub account: &'a str,
    /// Whether discovery uses a label selector, which requires permission to list Pods.
    pub lists_pods: bool,
    /// Whether the Role may read every StatefulSet in the namespace, instead of only this one.
    pub reads_any_stateful_set: bool,
    /// The ports of each per-Pod Service.
    pub ports: Vec<Value>,
}

/// Returns the name of the ServiceAccount, Role, RoleBinding and PodDisruptionBudget.
pub fn shared_name(stateful_set: &str) -> String {
    format!("{stateful_set}-convene")
}

/// Returns the name of the Role and the RoleBinding for fast failover.
pub fn failover_name(stateful_set: &str) -> String {
    format!("{stateful_set}-convene-failover")
}

/// Whether an earlier run has generated this object.
pub fn is_generated(object: &Value) -> bool {
    !object["metadata"]["labels"][LABEL].is_null()
}

impl ObjectBuilder<'_> {
    pub fn service_account(&self) -> Value {
        let name = shared_name(self.stateful_set);
        self.object(template("ServiceAccount", TEMPLATE_SET), &name)
    }

    /// Returns convene's Role and its RoleBinding.
    pub fn access(&self) -> [Value; 2] {
        let name = shared_name(self.stateful_set);
        let mut role = self.role(TEMPLATE_SET, &name);
        if self.lists_pods {
            let rule = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]});
            push(&mut role, "rules", rule);
        }
        [role, self.role_binding(TEMPLATE_SET, &name)]
    }

    /// Returns the Role that enables fast failover, and its RoleBinding.
    pub fn failover_access(&self) -> [Value; 2] {
        let name = failover_name(self.stateful_set);
        [
            self.role(TEMPLATE_FAILOVER, &name),
            self.role_binding(TEMPLATE_FAILOVER, &name),
        ]
    }

    fn role(&self, template_name: &str, name: &str) -> Value {
        let mut role = self.object(template("Role", template_name), name);
        role["rules"] = items(&role["rules"])
            .filter_map(|rule| self.rule(rule))
            .collect();
        role
    }

    /// Returns a rule of the template with this StatefulSet's names. `None` if that leaves no name,
    /// because an empty `resourceNames` matches every object.
    fn rule(&self, template: &Value) -> Option<Value> {
        let mut rule = template.clone();
        if self.reads_any_stateful_set && rule["resources"][0] == "statefulsets" {
            remove(&mut rule, "resourceNames");
            return Some(rule);
        }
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

    fn role_binding(&self, template_name: &str, name: &str) -> Value {
        let mut binding = self.object(template("RoleBinding", template_name), name);
        binding["roleRef"]["name"] = json!(name);
        binding["subjects"][0]["name"] = json!(self.account);
        binding
    }

    /// Returns the per-Pod Services. They repeat the `matchLabels` of the StatefulSet's `selector`,
    /// because EKS allows egress to a ClusterIP only if a NetworkPolicy matches the Service's
    /// selector. The running Pods may lack any other label of the template.
    pub fn services(&self) -> impl Iterator<Item = Value> {
        self.pods.iter().map(|pod| {
            let mut service = self.object(template("Service", TEMPLATE_SERVICE), pod);
            service["spec"]["selector"] = self.selector["matchLabels"].clone();
            let labels = object_at(&mut service, &["spec", "selector"]);
            labels[POD_NAME_LABEL] = json!(pod);
            labels[REACHABLE] = json!("true");
            service["spec"]["ports"] = json!(self.ports);
            exclude_from_catalog_sync(&mut service);
            service
        })
    }

    pub fn disruption_budget(&self) -> Value {
        let name = shared_name(self.stateful_set);
        let mut budget = self.object(template("PodDisruptionBudget", TEMPLATE_SET), &name);
        budget["spec"]["selector"] = self.selector.clone();
        object_at(&mut budget, &["spec", "selector"])["matchExpressions"] =
            json!(only_stateful_pods(typed(&self.selector)).match_expressions);
        budget
    }

    fn object(&self, template: &Value, name: &str) -> Value {
        let mut object = template.clone();
        object["metadata"] = json!({"name": name, "labels": {LABEL: self.stateful_set}});
        // A backup that selects the application's labels must include what the Pods need to start.
        // Services don't get them, because monitors and `kubectl apply --prune` select by label.
        if object["kind"] != "Service" {
            add_missing_labels(&mut object, &self.selector["matchLabels"]);
        }
        protect_from_pruning(&mut object);
        if let Some(namespace) = self.namespace {
            object["metadata"]["namespace"] = namespace.clone();
        }
        object
    }
}

fn add_missing_labels(object: &mut Value, wanted: &Value) {
    let labels = object_at(object, &["metadata", "labels"]);
    for (key, value) in wanted.as_object().into_iter().flatten() {
        if labels.get(key).is_none() {
            labels[key] = value.clone();
        }
    }
}

/// Keeps Helm, Argo CD and Flux from deleting a generated object when convene is reverted, if the
/// servers need it until the last one has been replaced. The user's own choices are kept.
fn protect_from_pruning(object: &mut Value) {
    let Some(stateful_set) = object["metadata"]["labels"][LABEL].as_str() else {
        return;
    };
    if name(object) == failover_name(stateful_set) || object["kind"] == "PodDisruptionBudget" {
        return;
    }
    let annotations = object_at(object, &["metadata", "annotations"]);
    for (key, value) in KEEP_ANNOTATIONS {
        if annotations[key].is_null() {
            annotations[key] = json!(value);
        }
    }
    let options = &mut annotations[ARGO_OPTIONS];
    match options.as_str().unwrap_or_default() {
        "" => *options = json!(ARGO_KEEP),
        others if !others.contains("Prune=") => *options = json!(format!("{others},{ARGO_KEEP}")),
        _ => {}
    }
}

fn exclude_from_catalog_sync(service: &mut Value) {
    let annotations = object_at(service, &["metadata", "annotations"]);
    if annotations[SERVICE_SYNC].is_null() {
        annotations[SERVICE_SYNC] = json!("false");
    }
}

/// Updates an object that an earlier run generated. Returns whether it changed.
pub fn update_generated(object: &mut Value, wanted: &Value) -> bool {
    let before = object.clone();
    if is_generated(object) {
        add_missing_labels(object, &wanted["metadata"]["labels"]);
    }
    protect_from_pruning(object);
    if is_generated(object) && object["kind"] == "Service" {
        exclude_from_catalog_sync(object);
    }
    // Leave a load balancer alone, since any added ports would be exposed outside the cluster.
    if object["spec"]["type"] == "LoadBalancer" {
        return before != *object;
    }
    for part in ["roleRef", "subjects"] {
        set_unless_superset(object, part, &wanted[part]);
    }
    if let Some(rules) = wanted.get("rules") {
        object["rules"] = rules.clone();
    }
    if let Some(selector) = wanted["spec"].get("selector") {
        object_at(object, &["spec"])["selector"] = selector.clone();
    }
    if wanted["kind"] == "Service" {
        let spec = object_at(object, &["spec"]);
        for field in ["ipFamilyPolicy", "publishNotReadyAddresses"] {
            set_unless_superset(spec, field, &wanted["spec"][field]);
        }
        // Keep the existing ports: the user may have added some whose configuration is not in the
        // manifest.
        let mut ports: Vec<Value> = items(&wanted["spec"]["ports"]).cloned().collect();
        for port in items(&spec["ports"]) {
            add_port(&mut ports, port.clone());
        }
        set_unless_superset(spec, "ports", &ports.into());
    }
    before != *object
}

/// Sets a field unless it is already a superset of `wanted`.
fn set_unless_superset(object: &mut Value, field: &str, wanted: &Value) {
    if !wanted.is_null() && !is_superset(&object[field], wanted) {
        object[field] = wanted.clone();
    }
}
