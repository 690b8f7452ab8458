//! Checks that report a server whose Pod is not Ready.
//!
//! Together with [`not_running`](super::pods::not_running), they report every Pod that has not been
//! Ready for over [`SETTLE_TIME`], unless it is terminating within its grace period.

use super::check::Finding;
use super::commands;
use super::pods::why_not_running;
use convene_cluster::model::slow::SETTLE_TIME;
use convene_cluster::model::{InitContainer, PodState, Server, View};
use convene_kubernetes::pod::container_statuses;
use convene_report::{Advice, advice};
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;
use serde_json::json;

/// How long a container may take to exit after SIGTERM.
const EXIT_TIME: SignedDuration = SignedDuration::from_secs(10);
/// How the kubelet, containerd and CRI-O reject `kubectl exec` in a container that has exited.
const EXITED_ERRORS: [&str; 5] = [
    "container not found",
    "CONTAINER_EXITED",
    "cannot exec in a stopped",
    "no running task found",
    "container is not created or running",
];

/// Finds the containers that keep a terminating Pod alive. Does not fire while the agent may still
/// be running, as when it waits for another server, or after the grace period.
pub fn sidecar_not_stopped(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        let pod = server.pod.as_ref()?;
        let overdue = past_grace_period(view, server).filter(SignedDuration::is_negative)?;
        let grace_period = SignedDuration::from_secs(pod.metadata.deletion_grace_period_seconds?);
        let (agent, sidecars): (Vec<_>, Vec<_>) = container_statuses(pod)
            .filter(|status| status.state.iter().any(|state| state.running.is_some()))
            .map(|status| status.name.as_str())
            .partition(|name| *name == view.objects.container().name);
        // The kubelet may not update the Pod's status until all containers have exited.
        let exec_error = server.disk.why_unknown().unwrap_or_default();
        let has_exited = agent.is_empty() || EXITED_ERRORS.iter().any(|it| exec_error.contains(it));
        if !has_exited
            || sidecars.is_empty()
            || grace_period + overdue < EXIT_TIME
            || server.state == PodState::NodeUnreachable
        {
            return None;
        }
        let details = format!("kept alive by the container {}", sidecars.join(" or "));
        let fix = "make that container exit on SIGTERM. As PID 1, a shell or tail ignores the \
                   signal unless it has a trap for it";
        Some((details, fix.into()))
    })
}

pub fn not_deleted(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        let overdue = past_grace_period(view, server).filter(|it| *it > SETTLE_TIME)?;
        let node = server.node.as_deref()?;
        let (why, fix) = stuck_on_ready_node(view, server).unwrap_or_else(|| {
            let why = format!("its node {node} is unreachable");
            (why, unreachable_node_fix(view, node))
        });
        let details = format!("stuck for {} min, because {why}", overdue.as_mins());
        Some((details, fix))
    })
}

/// Does not wait for [`SETTLE_TIME`], because no healthy server is ever in this state.
pub fn node_unreachable(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        let node = unreachable_node(server)?;
        Some((format!("on node {node}"), unreachable_node_fix(view, node)))
    })
}

pub fn not_ready(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        let not_ready_for = view.now.duration_since(server.last_readiness_change()?);
        let overdue = past_grace_period(view, server);
        if server.is_ready
            || not_ready_for <= SETTLE_TIME
            || overdue.is_some_and(|overdue| overdue.is_negative())
            || unreachable_node(server).is_some()
            || why_not_running(view, server).is_some()
        {
            return None;
        }
        let (why, fix) = explain(view, server);
        let details = format!("not ready for {} min. {why}", not_ready_for.as_mins());
        Some((details, fix))
    })
}

/// Returns the time since a terminating Pod's grace period ended, which is negative before that.
fn past_grace_period(view: &View, server: &Server) -> Option<SignedDuration> {
    let deadline = server.pod.as_ref()?.metadata.deletion_timestamp.as_ref()?;
    Some(view.now.duration_since(deadline.0))
}

fn unreachable_node(server: &Server) -> Option<&str> {
    let node = server.node.as_deref()?;
    (server.state == PodState::NodeUnreachable && !server.is_terminating_on_ready_node())
        .then_some(node)
}

/// Returns why a terminating Pod on a Ready node still exists, and the fix.
fn stuck_on_ready_node(view: &View, server: &Server) -> Option<(String, Advice)> {
    if !server.is_terminating_on_ready_node() {
        return None;
    }
    let (pod, object) = (server.pod.as_ref()?, format!("pod {}", server.name));
    if pod.finalizers().is_empty() {
        let fix = advice![
            "a hung disk can cause this: docs/runbook.md#a-disk-hangs",
            commands::describe(view, &object)
        ];
        return Some(("the kubelet has not stopped it".to_owned(), fix));
    }
    let remove = json!({"metadata": {"finalizers": null}});
    let fix = commands::patch_live(view, &object, &remove).only_if(
        "repair the controller that owns the finalizer. Only if it is gone, remove the finalizer",
    );
    let why = format!("it has the finalizer {}", pod.finalizers().join(", "));
    Some((why, fix))
}

fn unreachable_node_fix(view: &View, node: &str) -> Advice {
    advice![
        "start no rollout until all servers are Ready, because it can cost the quorum",
        commands::describe(view, &format!("node {node}")),
        commands::mark_out_of_service(view, node)
    ]
}

/// Returns why a Pod on a reachable node is not Ready, and the fix.
fn explain(view: &View, server: &Server) -> (String, Advice) {
    if let Some((why, fix)) = stuck_on_ready_node(view, server) {
        return (format!("It is still terminating, because {why}"), fix);
    }
    let event = server.warning_events.items_or_empty().last();
    let event = event.and_then(|event| {
        Some(format!(
            "{}: {}",
            event.reason.as_ref()?,
            event.message.as_ref()?
        ))
    });
    let logs = commands::logs(view, &server.name);
    if let Some(init) = &server.init {
        let why = server.probe_failure.clone();
        return (
            why.unwrap_or_else(|| why_init_waits(init, event.as_deref())),
            logs,
        );
    }
    let progress = format!("It {}", server.progress_text());
    if view.is_slow_to_start(server) {
        (progress, commands::wait_for_pods(view, &[server]))
    } else if server.state == PodState::Running || server.start_count > 0 {
        let why = server.probe_failure.clone().or(event);
        (why.unwrap_or_default(), logs)
    } else {
        // A container that has never started has no log.
        let pod = format!("pod {}", server.name);
        (progress, commands::describe(view, &pod))
    }
}

/// Explains why an init container is blocking. Prefers its log, because `convene init` cannot
/// create Events without RBAC permissions.
fn why_init_waits(init: &InitContainer, event: Option<&str>) -> String {
    let mut lines = init.log.iter().map(|line| line.text.trim());
    match lines.rfind(|line| !line.is_empty()).or(event) {
        Some(line) => format!("Its init container {} is waiting: {line}", init.name),
        None => format!("Its init container {} is waiting", init.name),
    }
}

#[cfg(test)]
pub(super) mod tests;
