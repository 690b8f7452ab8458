//! Tests that no server stays down without a finding.

use crate::checks::fixtures::*;
use crate::checks::{Problem, is_found};
use std::collections::HashSet;
use std::mem::discriminant;

const IN_A_MINUTE: &str = "2026-01-01T12:01:00Z";
const DEAD_NODE: &str = "node1";

pub const CASES: &[CheckCase] = &[
    (
        "PodNotDeleted",
        |view| set_deletion_deadline(view, LONG_AGO),
        |view| set_deletion_deadline(view, JUST_NOW),
    ),
    (
        "PodNotReady",
        |view| set_waiting(&mut view.servers[1], LONG_AGO, Reason::ClusterMarkerExists),
        |view| set_waiting(&mut view.servers[1], JUST_NOW, Reason::ClusterMarkerExists),
    ),
    (
        "PodNotReady",
        |view| set_node_status(view, "Unknown"),
        |view| set_node_status(view, "True"),
    ),
    (
        "SidecarNotStopped",
        |view| terminate(view, 120, [false, true]),
        |view| terminate(view, 120, [true, true]),
    ),
];

/// Deletes server 1, with a minute of its grace period left. `is_running` is the status of the
/// agent's container and of a sidecar.
fn terminate(view: &mut View, grace_period: u32, is_running: [bool; 2]) {
    let statuses = ["consul", "shipper"]
        .into_iter()
        .zip(is_running)
        .map(|(name, is_running)| {
            let state = if is_running { "running" } else { "terminated" };
            json!({"name": name, "state": {state: {}}})
        });
    let change = json!({
        "metadata": {"deletionTimestamp": IN_A_MINUTE, "deletionGracePeriodSeconds": grace_period},
        "status": {"containerStatuses": Vec::from_iter(statuses)},
    });
    patch_pod(view, 1, change);
}

#[test]
fn sidecar_is_named_only_after_the_agent_has_exited() {
    for (grace_period, is_running, exec_error, expected) in [
        (120, [true, true], "container not found (\"consul\")", true),
        (120, [true, true], "pods/exec is forbidden", false),
        (120, [false, false], "", false),
        (65, [false, true], "", false),
    ] {
        let mut view = example_cluster(3);
        terminate(&mut view, grace_period, is_running);
        view.servers[1].disk = Known::Unknown(exec_error.to_owned());
        let is_named = findings(&view)
            .iter()
            .any(|(_, it)| it.message.contains("shipper"));
        assert_eq!(is_named, expected, "{grace_period} {exec_error}");
    }
}

fn set_deletion_deadline(view: &mut View, time: &str) {
    patch_pod(view, 1, json!({"metadata": {"deletionTimestamp": time}}));
}

/// Sets the Ready condition of the node of server 1.
fn set_node_status(view: &mut View, status: &str) {
    let node = json!({"status": {"conditions": [{"type": "Ready", "status": status}]}});
    collect::pod::read(&mut view.servers[1], "consul", Some(&typed(node)), view.now);
}

fn not_ready(since: &str) -> Value {
    json!({"type": "Ready", "status": "False", "lastTransitionTime": since})
}

/// Returns a Pod's status for each way in which it can be not Ready, apart from that condition.
fn statuses() -> Vec<Value> {
    let container = |phase: &str, state: Value, restarts: u32| {
        let status = json!({"name": "consul", "state": state, "restartCount": restarts});
        json!({"phase": phase, "containerStatuses": [status]})
    };
    let waiting = |reason: &str| container("Pending", json!({"waiting": {"reason": reason}}), 0);
    let exited = |phase, code: i32, restarts| {
        container(phase, json!({"terminated": {"exitCode": code}}), restarts)
    };
    vec![
        json!({"phase": "Pending"}),
        json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False"}]}),
        json!({"phase": "Running", "conditions": [{"type": "ContainersReady", "status": "True"}]}),
        json!({"phase": "Failed", "reason": "Evicted"}),
        container("Running", json!({"running": {}}), 0),
        waiting("ContainerCreating"),
        waiting("PodInitializing"),
        waiting("CrashLoopBackOff"),
        exited("Running", 1, 0),
        exited("Running", 1, 3),
        exited("Succeeded", 0, 0),
    ]
}

/// Returns clusters whose second server has not been Ready since `since`, in every combination of
/// its Pod's status, Ready condition, node, deletion deadline, Events and agent.
fn clusters_with_unready_server(since: &str) -> Vec<View> {
    let mut views = Vec::new();
    for status in statuses() {
        for has_ready_condition in [false, true] {
            let mut status = status.clone();
            let mut conditions = status["conditions"].as_array().cloned().unwrap_or_default();
            conditions.extend(has_ready_condition.then(|| not_ready(since)));
            status["conditions"] = json!(conditions);
            let mut view = example_cluster(3);
            let change = json!({"metadata": {"creationTimestamp": since}, "status": status});
            patch_pod(&mut view, 1, change);
            views.push(view);
        }
    }
    let alternatives: [&[ViewMutation]; 4] = [
        &[
            |view| set_deletion_deadline(view, JUST_NOW),
            |view| set_deletion_deadline(view, LONG_AGO),
        ],
        &[
            |view| set_node_status(view, "Unknown"),
            |view| set_node_status(view, "True"),
            |view| patch_pod(view, 1, json!({"spec": {"nodeName": null}})),
        ],
        &[
            |view| view.servers[1].warning_events = Known::Is(vec![warning(ATTACH_FAILED)]),
            |view| view.servers[1].warning_events = Known::default(),
        ],
        &[|view| view.servers[1].agent = Known::default()],
    ];
    let mut without_pod = example_cluster(3);
    without_pod.servers[1].pod = None;
    collect::pod::read(&mut without_pod.servers[1], "consul", None, without_pod.now);
    for changes in alternatives {
        for view in views.clone() {
            views.extend(changes.iter().map(|it| changed(view.clone(), *it)));
        }
    }
    views.push(without_pod);
    views
}

#[test]
fn server_that_stays_unready_always_has_a_finding() {
    let mut states = HashSet::new();
    for since in ["2026-01-01T11:58:59Z", LONG_AGO] {
        for view in clusters_with_unready_server(since) {
            let server = &view.servers[1];
            states.insert(discriminant(&server.state));
            let [not_running, not_deleted, not_ready] = [
                Problem::PodNotRunning,
                Problem::PodNotDeleted,
                Problem::PodNotReady,
            ]
            .map(|problem| is_found(&view, problem));
            assert!(not_running || not_deleted || not_ready, "{server:?}");
            assert!(!(not_deleted && not_ready), "{server:?}");
        }
    }
    let all_states = [
        PodState::Missing,
        PodState::Unscheduled(String::new()),
        PodState::Transitioning(String::new()),
        PodState::Running,
        PodState::Down(String::new()),
        PodState::NodeUnreachable,
    ];
    assert_eq!(states, all_states.iter().map(discriminant).collect());
}

#[test]
fn new_pod_and_pod_within_its_grace_period_have_no_finding() {
    let new_pod = json!({
        "metadata": {"creationTimestamp": JUST_NOW},
        "status": {"phase": "Pending", "conditions": null},
    });
    let terminating = json!({
        "metadata": {"deletionTimestamp": IN_A_MINUTE},
        "status": {"conditions": [not_ready(LONG_AGO)]},
    });
    for change in [new_pod, terminating] {
        let mut view = example_cluster(3);
        patch_pod(&mut view, 1, change);
        assert_eq!(reported_checks(&view), [""; 0]);
    }
}

#[test]
fn dead_node_has_one_finding_with_a_commented_taint() {
    for (deadline, reason) in [
        (None, "PodNotReady"),
        (Some(IN_A_MINUTE), "PodNotReady"),
        (Some(JUST_NOW), "PodNotReady"),
        (Some(TWO_MINUTES_AGO), "PodNotDeleted"),
    ] {
        let mut view = example_cluster(3);
        let change = json!({
            "metadata": {"deletionTimestamp": deadline},
            "status": {"conditions": [not_ready(LONG_AGO)]},
        });
        patch_pod(&mut view, 1, change);
        set_node_status(&mut view, "Unknown");
        view.servers[1].agent = Known::default();
        assert_eq!(reported_checks(&view), [reason], "{deadline:?}");
        let finding = findings(&view).remove(0).1;
        assert!(finding.message.contains(DEAD_NODE), "{finding:?}");
        let taint = format!("# kubectl taint node {DEAD_NODE} node.kubernetes.io/out-of-service");
        assert!(finding.fix.to_string().contains(&taint), "{finding:?}");
        assert!(!finding.fix.to_string().contains(" logs "), "{finding:?}");
    }
}

#[test]
fn ready_node_is_not_blamed_for_a_terminating_pod() {
    for (deadline, reason) in [
        ("2026-01-01T11:59:15Z", "PodNotReady"),
        (TWO_MINUTES_AGO, "PodNotDeleted"),
    ] {
        for finalizer in [None, Some("example.com/hold")] {
            let mut view = example_cluster(3);
            let change = json!({
                "metadata": {"deletionTimestamp": deadline, "finalizers": finalizer.as_slice()},
                "status": {"conditions": [not_ready(LONG_AGO)]},
            });
            patch_pod(&mut view, 1, change);
            set_node_status(&mut view, "True");
            view.servers[1].agent = Known::default();
            assert_eq!(reported_checks(&view), [reason], "{deadline}");
            let report = show::report(&view, &examine(&view), VERSION);
            assert!(!report.contains("out-of-service"), "{report}");
            assert!(
                !report.contains(PodState::NodeUnreachable.text()),
                "{report}"
            );
            assert!(finalizer.is_none_or(|it| report.contains(it)), "{report}");
            // `rescue --lost` gets past the Pod only in this state.
            assert_eq!(view.servers[1].state, PodState::NodeUnreachable);
        }
    }
}

/// Someone with only the `admin` role cannot read Nodes.
#[test]
fn mark_that_the_kubelet_does_not_revert_shows_a_dead_node() {
    for (since, state) in [
        (JUST_NOW, PodState::Running),
        (TWO_MINUTES_AGO, PodState::NodeUnreachable),
    ] {
        let mut view = example_cluster(3);
        let mut mark = not_ready(since);
        mark["reason"] = json!(Reason::ServerSilent.to_string());
        let conditions = json!([mark, {"type": "ContainersReady", "status": "True"}]);
        patch_pod(&mut view, 1, json!({"status": {"conditions": conditions}}));
        assert_eq!(view.servers[1].state, state);
        // Kubernetes can take longer to notice the dead node.
        set_node_status(&mut view, "True");
        let is_dead = state == PodState::NodeUnreachable;
        assert_eq!(advises(&view, "out-of-service"), is_dead);
    }
}
