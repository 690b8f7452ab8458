//! Reads which ServiceAccount the servers use, and what their Role covers.

use super::Servers;
use super::config::discovers_by_selector;
use crate::objects::shared_name;
use crate::values::{items, may_share_namespace, name, references, strings};
use convene_kubernetes::stateful_set::marker_name;
use convene_pod::MIN_COVERED_REPLICAS;
use serde_json::Value;

/// Returns the Pods' ServiceAccount, unless that is `default`.
pub fn custom_account<'a>(servers: &'a Servers) -> Option<&'a str> {
    account_of(servers.pod())
}

/// Returns the ServiceAccount in a Pod spec, unless that is `default`.
pub fn account_of(pod: &Value) -> Option<&str> {
    pod["serviceAccountName"]
        .as_str()
        .or(pod["serviceAccount"].as_str())
        .filter(|name| !name.is_empty() && *name != "default")
}

/// Returns a Role in the manifest that the user maintains for convene, such as that of
/// `deploy/server`. It is recognized by granting access to the cluster marker, the ConfigMap
/// that records that the cluster has formed.
pub fn custom_role<'a>(servers: &'a Servers) -> Option<&'a Value> {
    let marker = marker_name(name(servers.set));
    servers.manifest.iter().find(|object| {
        name(object) != shared_name(name(servers.set))
            && may_share_namespace(object, servers.set)
            && resource_names(object).any(|name| name == marker)
    })
}

/// Whether the Role that `inject` generates will grant `list` on Pods.
pub fn grants_pod_list(servers: &Servers) -> bool {
    discovers_by_selector(servers) && custom_role(servers).is_none()
}

/// Returns the kind of an object that has the StatefulSet's name and that kustomize may
/// generate. kustomize would append its hash to that name in every rule of the generated Role,
/// including the rule for the StatefulSet.
pub fn generated_namesake(servers: &Servers) -> Option<&'static str> {
    let set = name(servers.set);
    let (kind, _) = [("ConfigMap", "configMap"), ("Secret", "secret")]
        .into_iter()
        .find(|(kind, prefix)| {
            references(servers.pod(), prefix).contains(&set) && servers.sibling(kind, set).is_none()
        })?;
    custom_role(servers).is_none().then_some(kind)
}

/// Returns how many replicas the generated objects cover. This is never fewer than the Role
/// from an earlier `inject` covers, because servers that are being scaled down need their
/// permissions in order to leave.
pub fn generated_replicas(servers: &Servers) -> usize {
    let existing_role = servers.sibling("Role", &shared_name(name(servers.set)));
    servers
        .replicas()
        .max(MIN_COVERED_REPLICAS)
        .max(existing_role.map_or(0, |role| replicas_named_in(servers, role)))
}

fn replicas_named_in(servers: &Servers, role: &Value) -> usize {
    servers
        .pod_names()
        .take_while(|pod| resource_names(role).any(|name| name == pod))
        .count()
}

/// Returns how many replicas have the permissions that they need. If a Role that the user wrote
/// limits that number, also returns that Role.
pub fn covered_replicas<'a>(servers: &'a Servers) -> (usize, Option<&'a Value>) {
    let generated_count = generated_replicas(servers);
    // A Role that names no Pod applies to all of them, so it sets no limit.
    match custom_role(servers).map(|role| (replicas_named_in(servers, role), role)) {
        Some((named_count, role)) if (1..=generated_count).contains(&named_count) => {
            (named_count, Some(role))
        }
        _ => (generated_count, None),
    }
}

/// Returns every name in the `resourceNames` of a Role's rules.
fn resource_names(role: &Value) -> impl Iterator<Item = &str> {
    items(&role["rules"]).flat_map(|rule| strings(&rule["resourceNames"]))
}
