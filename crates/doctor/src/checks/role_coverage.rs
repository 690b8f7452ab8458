//! Checks that convene's Role is in effect for every server. The Role names each Pod, so it does
//! not grow when the StatefulSet is scaled up. `services.rs` reports missing per-Pod Services.

use super::check::Finding;
use super::commands;
use convene_cluster::model::{Server, View};
use convene_kubernetes::stateful_set::marker_name;
use convene_report::advice;
use k8s_openapi::api::rbac::v1::Role;
use kube::ResourceExt;

pub fn server_not_in_role(view: &View) -> Option<Finding> {
    let roles = view.objects.roles.items_or_empty();
    // A Role that names no Pod covers all Pods, so there is nothing to report for it.
    let role = role_of(view, view.servers.first()?)?;
    // The user may have covered the remaining servers with a second Role.
    let uncovered = view.server_names_where(|server| {
        !roles
            .iter()
            .any(|role| lists_resource(role, "pods", &server.name))
    });
    if uncovered.is_empty() {
        return None;
    }
    // `convene inject` puts this label on the Roles that it generates.
    let fix = if role.labels().contains_key("convene.dev/stateful-set") {
        let replicas = view.servers.len();
        let inject = format!(
            "set replicas to {replicas} in your manifest, run convene inject again, and apply the \
             result"
        );
        commands::helm_fix_or(view, &format!("server.replicas: {replicas}"), inject.into())
    } else {
        advice![
            "add these Pods, their Services and their PVCs to the resourceNames, both in the live \
             Role and in your manifest",
            commands::edit(view, &format!("role {}", role.name_any()))
        ]
    };
    Some(Finding::new(
        format!("role/{}", role.name_any()),
        format!("not covered: {}", uncovered.join(", ")),
        fix,
    ))
}

/// Reports a server that is denied what its Role is meant to grant, because a rule or the
/// RoleBinding is missing. Running without a Role, or with one only for Pods, is supported.
pub fn role_without_effect(view: &View) -> Option<Finding> {
    let (server, role) = view
        .servers
        .iter()
        .filter(|server| !server.denied_reads.is_empty())
        .find_map(|server| Some((server, role_of(view, server)?)))?;
    Some(Finding::new(
        format!("role/{}", role.name_any()),
        format!(
            "{} may not read {}",
            server.name,
            server.denied_reads.join(", ")
        ),
        advice![
            "restore the rules of this Role, and its RoleBinding to the ServiceAccount of the \
             servers: docs/reference/permissions.md",
            commands::describe(view, "role,rolebinding")
        ],
    ))
}

/// Returns convene's Role for a server, which names both the cluster marker and the server's Pod.
fn role_of<'a>(view: &'a View, server: &Server) -> Option<&'a Role> {
    view.objects.roles.items_or_empty().iter().find(|role| {
        lists_resource(role, "configmaps", &marker_name(&view.name))
            && lists_resource(role, "pods", &server.name)
    })
}

/// Whether the servers may have convene's Role: they have created a cluster marker, or a Role names
/// that marker.
pub fn may_have_role(view: &View) -> bool {
    let mut roles = view.objects.roles.items_or_empty().iter();
    view.has_marker != Some(false)
        || roles.any(|role| lists_resource(role, "configmaps", &marker_name(&view.name)))
}

/// Whether a rule of the Role lists this object in its `resourceNames`.
fn lists_resource(role: &Role, resource: &str, name: &str) -> bool {
    role.rules.iter().flatten().any(|rule| {
        rule.resources
            .iter()
            .flatten()
            .any(|listed_resource| listed_resource == resource)
            && rule
                .resource_names
                .iter()
                .flatten()
                .any(|listed_name| listed_name == name)
    })
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;
    use std::ops::Range;

    pub const CASES: &[CheckCase] = &[
        (
            "RoleIncomplete",
            |view| set_diagnosis(view, "RoleIncomplete"),
            // Running without any Role is supported.
            |view| set_roles(view, []),
        ),
        (
            "RoleIncomplete",
            |view| deny_lock(view, [role("consul-server", 0..3)]),
            |view| deny_lock(view, []),
        ),
        (
            "RoleIncomplete",
            |view| deny_lock(view, [role("other", 0..3), role("consul-server", 0..3)]),
            // This Role is only for Pods.
            |view| {
                let mut role = role("consul-server", 0..3);
                role["rules"].as_array_mut().unwrap().pop();
                deny_lock(view, [role]);
            },
        ),
        (
            "ServerNotInRole",
            |view| deny_lock(view, [role("consul-server", 0..2)]),
            |view| deny_lock(view, [role("other", 0..3)]),
        ),
        (
            "ServerNotInRole",
            |view| set_roles(view, [role("consul-server", 0..2)]),
            |view| set_roles(view, [role("consul-server", 0..3)]),
        ),
        (
            "ServerNotInRole",
            |view| set_roles(view, [role("consul-server", 0..2), role("other", 0..5)]),
            |view| {
                set_roles(
                    view,
                    [role("consul-server", 0..2), role("consul-server", 2..3)],
                )
            },
        ),
        (
            "ServerNotInRole",
            |view| set_roles(view, [role("consul-server", 0..1)]),
            // This Role is not restricted to particular Pods.
            |view| set_roles(view, [role("consul-server", 0..0)]),
        ),
    ];

    /// Returns a Role that names the StatefulSet's cluster marker and its Pods with these ordinals.
    fn role(stateful_set: &str, ordinals: Range<u32>) -> Value {
        let pods: Vec<_> = ordinals
            .map(|ordinal| format!("{stateful_set}-{ordinal}"))
            .collect();
        let marker = format!("{stateful_set}-cluster");
        json!({
            "metadata": {"name": stateful_set},
            "rules": [
                {"resources": ["pods"], "resourceNames": pods, "verbs": ["get"]},
                {"resources": ["configmaps"], "resourceNames": [marker], "verbs": ["get"]},
            ],
        })
    }

    fn set_roles(view: &mut View, roles: impl IntoIterator<Item = Value>) {
        view.objects.roles = Known::Is(roles.into_iter().map(typed).collect());
    }

    /// Sets the Roles, and denies server 2 the restart lock.
    fn deny_lock(view: &mut View, roles: impl IntoIterator<Item = Value>) {
        set_roles(view, roles);
        view.servers[2].denied_reads = vec!["leases/consul-server-restart".to_owned()];
    }

    #[test]
    fn seven_servers_exceed_both_the_role_and_the_services() {
        let mut view = example_cluster(7);
        set_roles(&mut view, [role("consul-server", 0..5)]);
        assert_eq!(reported_checks(&view), ["ServerNotInRole", "ServerAddress"]);
        let (_, finding) = findings(&view).remove(0);
        assert!(
            finding
                .message
                .ends_with(": consul-server-5, consul-server-6")
        );
    }

    #[test]
    fn unreadable_roles_are_reported_as_not_checked() {
        let mut view = example_cluster(3);
        view.objects.roles = Known::Unknown("forbidden".to_owned());
        assert_eq!(examine(&view).not_checked.len(), 1);
    }
}
