//! Chooses the Pods' ServiceAccount, and preserves the permissions that they had before.

use super::ServerSet;
use crate::objects::shared_name;
use crate::values::{items, may_share_namespace, name, references, strings};
use convene_kubernetes::stateful_set::marker_name;
use serde_json::{Value, json};

impl<'a> ServerSet<'a> {
    /// Returns the ServiceAccount for the Pods. Pods that use `default` get a dedicated
    /// ServiceAccount, since every other Pod in the namespace would otherwise gain convene's
    /// permissions too.
    pub(super) fn account(&self) -> String {
        self.custom_account()
            .map_or_else(|| shared_name(name(self.set)), str::to_owned)
    }

    fn custom_account(&self) -> Option<&str> {
        let pod = self.pod();
        pod["serviceAccountName"]
            .as_str()
            .or(pod["serviceAccount"].as_str())
            .filter(|name| !name.is_empty() && *name != "default")
    }

    /// Whether the Pods have had the token of the ServiceAccount `default`, and now lose it.
    fn loses_default_token(&self) -> bool {
        self.custom_account().is_none() && self.pod()["automountServiceAccountToken"] != false
    }

    /// Adds the new ServiceAccount to `object` if `object` is a binding for the ServiceAccount
    /// `default`, which the Pods used before. Returns whether the binding has changed.
    pub fn extend_binding(&self, object: &mut Value) -> bool {
        let is_binding = object["kind"] == "RoleBinding" || object["kind"] == "ClusterRoleBinding";
        // Pods that had no token could not use the permissions of `default`, so they lose nothing.
        if !is_binding || !self.loses_default_token() {
            return false;
        }
        let servers_namespace = self.set["metadata"]["namespace"].as_str();
        let Some(default_subject) = items(&object["subjects"]).find(|subject| {
            let namespace = subject["namespace"]
                .as_str()
                .or(object["metadata"]["namespace"].as_str());
            subject["kind"] == "ServiceAccount"
                && subject["name"] == "default"
                && namespace.zip(servers_namespace).is_none_or(|(a, b)| a == b)
        }) else {
            return false;
        };
        let mut subject = default_subject.clone();
        subject["name"] = json!(self.account());
        match object.get_mut("subjects") {
            Some(Value::Array(subjects)) if !subjects.contains(&subject) => {
                subjects.push(subject);
                true
            }
            _ => false,
        }
    }

    /// Returns a Role in the manifest that the user maintains for convene, such as that of
    /// `deploy/server`. It is recognized by granting access to the cluster marker, the ConfigMap
    /// that records that the cluster has formed.
    pub(super) fn custom_role(&self) -> Option<&'a Value> {
        let marker = marker_name(name(self.set));
        self.input.iter().find(|object| {
            name(object) != shared_name(name(self.set))
                && may_share_namespace(object, self.set)
                && resource_names(object).any(|name| name == marker)
        })
    }

    /// Whether the Role that `inject` generates will grant `list` on Pods.
    pub(super) fn grants_pod_list(&self) -> bool {
        self.discovers_by_selector() && self.custom_role().is_none()
    }

    /// Returns the kind of an object that has the StatefulSet's name and that kustomize may
    /// generate. kustomize would append its hash to that name in every rule of the generated Role,
    /// including the rule for the StatefulSet.
    pub(super) fn generated_namesake(&self) -> Option<&'static str> {
        let set = name(self.set);
        let (kind, _) = [("ConfigMap", "configMap"), ("Secret", "secret")]
            .into_iter()
            .find(|(kind, prefix)| {
                references(self.pod(), prefix).contains(&set) && self.sibling(kind, set).is_none()
            })?;
        self.custom_role().is_none().then_some(kind)
    }

    /// Warns about discovery that may depend on a permission which the new ServiceAccount lacks.
    pub(super) fn lost_permissions_warning(&self) -> Option<String> {
        if !self.loses_default_token() {
            return None;
        }
        let account = self.account();
        if let Some(namespace) = self.foreign_discovery_namespace() {
            return Some(format!(
                "discovery lists the Pods in the namespace {namespace}, and the servers now use \
                 the ServiceAccount {account}: unless they run in that namespace, make sure that \
                 {account} may `list` Pods there"
            ));
        }
        // A missing ConfigMap has its own warning.
        (self.has_unknown_discovery() && self.unseen_config_maps().is_empty()).then(|| {
            format!(
                "the servers now use the ServiceAccount {account}, and their retry_join is not in \
                 this manifest: if it has provider=k8s, allow {account} to `list` Pods"
            )
        })
    }

    /// Returns a namespace that `provider=k8s` names and that is not known to be the servers' own.
    fn foreign_discovery_namespace(&self) -> Option<String> {
        self.discovery_texts()
            .iter()
            .flat_map(|text| text.lines())
            .filter(|line| line.contains("provider=k8s"))
            .filter_map(|line| {
                // A variable such as `$NAMESPACE` yields an empty name, which is skipped below,
                // since such a variable usually holds the Pod's own namespace.
                let (_, value) = line.split_once(" namespace=")?;
                value
                    .trim_start_matches(['\\', '"', '\''])
                    .split(|character: char| !character.is_ascii_alphanumeric() && character != '-')
                    .next()
            })
            .find(|name| !name.is_empty() && self.set["metadata"]["namespace"] != *name)
            .map(str::to_owned)
    }
}

/// Returns every name in the `resourceNames` of a Role's rules.
pub(super) fn resource_names(role: &Value) -> impl Iterator<Item = &str> {
    items(&role["rules"]).flat_map(|rule| strings(&rule["resourceNames"]))
}
