//! Tells a reviewer what has changed, and why. It names no value, because a command or an
//! environment variable may hold a secret.

use crate::apply::Applied;
use crate::objects::failover_name;
use crate::plan::Plan;
use crate::read::placement::Placement;
use crate::values::{items, name, title};
use convene_pod::Form;
use serde_json::Value;

const RBAC_KINDS: [&str; 3] = ["ServiceAccount", "Role", "RoleBinding"];

/// Returns one line for each change. `before` is the StatefulSet in the input.
pub fn summarize(before: &Value, plan: &Plan, applied: &Applied) -> Vec<String> {
    let mut lines = stateful_set_changes(before, &applied.set, plan);
    if lines.is_empty() && *before != applied.set {
        lines.push("added the labels, annotations and settings that convene relies on".to_owned());
    }
    let (access, others): (Vec<_>, Vec<_>) = applied
        .created
        .iter()
        .partition(|object| RBAC_KINDS.iter().any(|kind| object["kind"] == *kind));
    lines.extend(added_access(&access, name(before)));
    let by_kind = others.chunk_by(|a, b| a["kind"] == b["kind"]);
    lines.extend(by_kind.map(|objects| added(objects, plan)));
    for update in &applied.updated {
        lines.push(format!("updated {} {}", title(&update.after), update.why));
    }
    if !applied.removed.is_empty() {
        lines.push("removed the permission for fast failover".to_owned());
    }
    if lines.is_empty() {
        lines.push("unchanged, since it already has convene".to_owned());
    }
    lines
}

/// Describes the changes that a reviewer must understand. The others only serve these.
fn stateful_set_changes(before: &Value, after: &Value, plan: &Plan) -> Vec<String> {
    let pod = "/spec/template/spec";
    let agent = &format!("{pod}/containers/{}", plan.container_index);
    let differs = |parent: &str, field: &str| {
        let pointer = format!("{parent}/{field}");
        before.pointer(&pointer).filter(|it| !it.is_null())
            != after.pointer(&pointer).filter(|it| !it.is_null())
    };
    let init_count =
        |set: &Value| items(&set["spec"]["template"]["spec"]["initContainers"]).count();
    let command = match &plan.placement {
        Placement::AddExec(_) => {
            "added `exec` to the script, which otherwise keeps SIGTERM to itself"
        }
        _ if plan.form == Form::Init => {
            "made the agent load the config file that `convene init` writes"
        }
        _ => "wrapped the agent in `convene run`, which starts and stops it without costing quorum",
    };
    let init_container = match plan.init_container {
        _ if init_count(before) == init_count(after) => {
            "updated the init container to match --image and the agent's container"
        }
        Some(_) => "added an init container that waits until the agent can start safely",
        None => "added an init container that copies convene into the Pod",
    };
    let hook = if plan.form.exits_before_agent() {
        "set the preStop hook to `convene leave`, which decides whether the server leaves"
    } else {
        "removed the preStop hook, because convene now decides when a server leaves"
    };
    let grace_period = format!(
        "set the grace period to {} s, so that a server can wait for another one's restart",
        plan.grace_period_s
    );
    let adds_token = plan
        .token
        .as_ref()
        .is_some_and(|it| it.for_agent || it.for_init);
    [
        (differs(agent, "command") || differs(agent, "args"), command),
        (differs(pod, "initContainers"), init_container),
        (
            adds_token,
            "gave convene the ACL token, to transfer leadership and to see who votes",
        ),
        (
            differs(agent, "readinessProbe"),
            "set the readiness probe, so that a rollout waits until the server votes",
        ),
        (
            differs(agent, "livenessProbe"),
            "pointed the liveness probe at convene, so that a waiting server is not killed",
        ),
        (
            differs(agent, "startupProbe"),
            "removed the startup probe, which would kill a server that waits for its peers",
        ),
        (differs(agent, "lifecycle/preStop"), hook),
        (differs(pod, "terminationGracePeriodSeconds"), &grace_period),
        (
            before.pointer(&format!("{pod}/automountServiceAccountToken")) == Some(&false.into()),
            "mounted the ServiceAccount's token, which convene needs for the Kubernetes API",
        ),
        (
            differs("/spec", "podManagementPolicy"),
            "set podManagementPolicy: Parallel, so that the servers can start together",
        ),
        (
            differs(pod, "topologySpreadConstraints"),
            "spread the servers across zones, which your constraints had turned off",
        ),
        (
            differs("", "apiVersion"),
            "switched to apps/v1, since Kubernetes has removed the beta APIs",
        ),
    ]
    .into_iter()
    .filter(|(is_changed, _)| *is_changed)
    .map(|(_, line)| line.to_owned())
    .collect()
}

/// Describes all new RBAC objects in one line.
fn added_access(objects: &[&Value], stateful_set: &str) -> Option<String> {
    let mut kinds = RBAC_KINDS.to_vec();
    kinds.retain(|kind| objects.iter().any(|object| object["kind"] == *kind));
    let mut purposes = Vec::from_iter(objects.iter().map(|object| {
        if name(object) == failover_name(stateful_set) {
            "fail over fast if a node dies"
        } else {
            "detect stale data and restart one at a time"
        }
    }));
    purposes.dedup();
    let (kinds, purposes) = (kinds.join(", "), purposes.join(", and "));
    (!objects.is_empty())
        .then(|| format!("added RBAC ({kinds}), so that the servers can {purposes}"))
}

/// Describes other new objects of one kind.
fn added(objects: &[&Value], plan: &Plan) -> String {
    let what = match objects[0]["kind"].as_str().unwrap_or_default() {
        "Service" if plan.has_fixed_address => &format!(
            "{} Services, which stay unused while the agent's config sets its address",
            objects.len()
        ),
        "Service" => &format!(
            "{} Services, so that each server keeps its address and its vote",
            objects.len()
        ),
        "PodDisruptionBudget" => {
            "a PodDisruptionBudget, so that a drain evicts one server at a time"
        }
        kind => kind,
    };
    format!("added {what}")
}
