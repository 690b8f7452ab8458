//! Updates the user's other objects that the changes would otherwise break.

use crate::plan::Plan;
use crate::values::{items, may_share_namespace, name};
use serde_json::{Value, json};

/// Returns why `object` was changed, if it was. `set` is the servers' StatefulSet.
pub(super) fn update(plan: &Plan, set: &Value, object: &mut Value) -> Option<&'static str> {
    // Pods that had no token could not use the permissions of `default`, so they lose nothing.
    if plan.loses_default_token && extend_binding(set, &plan.account, object) {
        return Some("so that the new ServiceAccount keeps the permissions of `default`");
    }
    let why = reason_to_publish_unready_pods(plan, set, object)?;
    object["spec"]["publishNotReadyAddresses"] = json!(true);
    Some(why)
}

/// Adds the new ServiceAccount to `object` if `object` is a binding for the ServiceAccount
/// `default`, which the Pods used before. Returns whether the binding has changed.
fn extend_binding(set: &Value, account: &str, object: &mut Value) -> bool {
    let is_binding = object["kind"] == "RoleBinding" || object["kind"] == "ClusterRoleBinding";
    if !is_binding {
        return false;
    }
    let servers_namespace = set["metadata"]["namespace"].as_str();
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
    subject["name"] = json!(account);
    match object.get_mut("subjects") {
        Some(Value::Array(subjects)) if !subjects.contains(&subject) => {
            subjects.push(subject);
            true
        }
        _ => false,
    }
}

/// Returns why `object` is a Service that must get `publishNotReadyAddresses`, if it is.
///
/// convene's readiness probe hides a new Pod from its Services until the agent has joined, which
/// deadlocks if joining needs one of them. No other Service is changed, because applications would
/// then be sent to unready and terminating servers.
fn reason_to_publish_unready_pods(
    plan: &Plan,
    set: &Value,
    object: &Value,
) -> Option<&'static str> {
    if object["kind"] != "Service"
        || !may_share_namespace(object, set)
        || object["spec"]["publishNotReadyAddresses"] == true
    {
        return None;
    }
    if plan.advertised_service.as_deref() == Some(name(object)) {
        return Some(
            "with publishNotReadyAddresses, since a server advertises this address, and becomes \
             ready only if its peers can reach it. The Service now also routes to unready servers",
        );
    }
    if plan.joined_services.iter().any(|it| it == name(object)) {
        return Some(
            "with publishNotReadyAddresses, since other servers join through it, and these servers \
             cannot become ready without them. DNS now also returns unready and terminating Pods",
        );
    }
    let is_awaited = plan.awaited_service.as_deref() == Some(name(object));
    (is_awaited && object["spec"]["clusterIP"] == "None").then_some(
        "with publishNotReadyAddresses, since a start script may wait for a server's DNS name. DNS \
         now also returns unready and terminating Pods",
    )
}
