//! Checks of convene's ACL token. Only convene can test its token, so these checks report the
//! diagnosis that it made in the Pod.

use super::check::Finding;
use super::commands;
use super::wiring::diagnosed_by_servers;
use super::{logs, setup};
use convene_cluster::model::View;
use convene_pod::checks::may_get_token_from_script;
use convene_report::{Reason, advice};

/// Prefers the finding from the manifest, whose fix adds the token. That finding also covers
/// servers in which `convene discover` cannot be run.
pub fn token_missing(view: &View) -> Option<Finding> {
    if let Some(finding) = setup::token_missing(view) {
        return Some(finding);
    }
    // A single server transfers no leadership, and has no promotion to wait for.
    if view.servers.len() <= 1 {
        return None;
    }
    reported(view, Reason::TokenMissing)
}

/// Yields to [`logs::token_unknown`]. `consul-secure` recreates unknown tokens, and gives the
/// agent the same token as convene, so that check reports the token if it stays unknown.
pub fn token_unknown(view: &View) -> Option<Finding> {
    if view.objects.consul_secure_pod.is_some() || logs::token_unknown(view).is_some() {
        return None;
    }
    reported(view, Reason::TokenUnknown)
}

/// Reports nothing if a start script may set the token, because `kubectl exec` does not inherit
/// the script's variables, or if a new installation may still be creating the token.
fn reported(view: &View, reason: Reason) -> Option<Finding> {
    let agent = view.objects.agent();
    let is_set_by_script = agent.sets_token_in_script() || may_get_token_from_script(&agent);
    let is_created_later =
        view.objects.consul_secure_pod.is_some() || view.objects.is_hashicorps_chart();
    let is_new = view
        .servers
        .iter()
        .any(|server| view.has_changed_recently(server));
    if is_set_by_script || is_created_later && is_new {
        return None;
    }
    let (servers, details) = diagnosed_by_servers(view, reason)?;
    let fix = advice![
        "store a working token in the Secret: docs/statefulset.md#the-acl-token",
        "the Pods read CONSUL_HTTP_TOKEN only at their start, so then restart them",
        commands::delete_pods(view, &servers)
    ];
    Some(Finding::for_stateful_set(view, details, fix))
}

#[cfg(test)]
mod tests {
    use crate::checks::fixtures::*;

    /// A cluster with ACLs whose manifest refers to a token, and whose servers report `reason`.
    fn cluster_reporting(reason: &str) -> View {
        let mut view = example_cluster(3);
        enable_acls(&mut view);
        let secret = json!({"name": "convene-token", "key": "token", "optional": true});
        let variable = json!({"name": "CONSUL_HTTP_TOKEN", "valueFrom": {"secretKeyRef": secret}});
        view.edit_container(|it| it.env.get_or_insert_default().push(typed(variable)));
        set_diagnosis(&mut view, reason);
        view
    }

    fn set_just_ready(view: &mut View) {
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": JUST_NOW});
        patch_pod(view, 0, json!({"status": {"conditions": [ready]}}));
    }

    #[test]
    fn token_that_convene_cannot_use_is_reported_right_after_a_rollout() {
        for reason in ["TokenMissing", "TokenUnknown"] {
            let mut view = cluster_reporting(reason);
            set_just_ready(&mut view);
            assert_eq!(reported_checks(&view), [reason]);
            // Without a diagnosis from the Pods, nothing is reported.
            for server in &mut view.servers {
                server.diagnoses = Some(Vec::new());
            }
            assert_eq!(reported_checks(&view), [""; 0]);
        }
    }

    #[test]
    fn token_that_consul_secure_is_creating_is_not_reported() {
        for (reason, later) in [
            ("TokenMissing", &["TokenMissing"][..]),
            ("TokenUnknown", &[]),
        ] {
            let mut view = cluster_reporting(reason);
            add_consul_secure(&mut view);
            assert_eq!(reported_checks(&view), later);
            set_just_ready(&mut view);
            assert_eq!(reported_checks(&view), [""; 0]);
        }
    }

    #[test]
    fn script_that_imports_variables_may_supply_the_token() {
        for (start, is_unknown) in [
            (". /vault/secrets/env", true),
            ("set -a; source /secrets/env", true),
            ("export $(cat /secrets/env)", true),
            ("export IP=$(hostname -i)", false),
            ("# source /secrets/env", false),
        ] {
            let mut view = example_cluster(3);
            enable_acls(&mut view);
            set_diagnosis(&mut view, "TokenMissing");
            let script = format!("{start}\nexec /convene/convene run -- consul agent -server");
            set_args(&mut view, &["sh", "-c", &script]);
            let is_reported = reported_checks(&view).contains(&"TokenMissing");
            assert_eq!(is_reported, !is_unknown, "{start}");
            assert_eq!(
                examine(&view).not_checked.is_empty(),
                !is_unknown,
                "{start}"
            );
        }
    }

    #[test]
    fn token_of_a_start_script_is_unknown() {
        let mut view = cluster_reporting("TokenMissing");
        let script = "CONSUL_HTTP_TOKEN=$(cat /vault/token) exec /convene/convene run -- consul";
        set_args(&mut view, &["sh", "-c", script]);
        assert!(!reported_checks(&view).contains(&"TokenMissing"));
    }
}
