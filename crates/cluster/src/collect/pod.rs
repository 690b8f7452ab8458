//! Derives a server's state from its Pod.

use crate::model::slow::SETTLE_TIME;
use crate::model::{PodState, Server};
use convene_kubernetes::pod::{
    addresses, has_condition, is_ready, is_terminating, phase, revision, unmet_condition,
};
use convene_kubernetes::zones::ZONE;
use convene_pod::discovery::cluster_ips;
use convene_report::Reason;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Node, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

/// How long a new Pod may normally remain unscheduled, for example while its volume is provisioned.
const SCHEDULING_TIMEOUT: SignedDuration = SignedDuration::from_secs(15);
/// How long Kubernetes may need to start a Pod's container.
const STARTUP_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
/// How long after the grace period a Pod may still exist before its kubelet is presumed dead.
const TERMINATION_MARGIN: SignedDuration = SignedDuration::from_secs(30);
/// The exit codes of an agent that a rescue killed with SIGQUIT or SIGKILL.
const RESCUE_EXIT_CODES: [i32; 2] = [2, 137];
/// An agent that exits within this time after starting has crashed at startup, and was not killed
/// by a rescue.
const STARTUP_CRASH_WINDOW: SignedDuration = SignedDuration::from_secs(5);
/// The maximum time between an agent's exit and a rescue's last step for the exit to be attributed
/// to that rescue.
const RESCUE_WINDOW: SignedDuration = SignedDuration::from_secs(120);

/// Fills in the fields that derive from `server.pod`. `container` is the name of the Consul
/// container.
pub fn read(server: &mut Server, container: &str, node: Option<&Node>, now: Timestamp) {
    let Some(pod) = &server.pod else {
        server.state = PodState::Missing;
        return;
    };
    let status = container_status(pod, container);
    let container_state = status.and_then(|status| status.state.as_ref());
    server.created = pod.creation_timestamp().map(|time| time.0);
    server.started =
        container_state.and_then(|state| Some(state.running.as_ref()?.started_at.as_ref()?.0));
    server.start_count = status.map_or(0, |status| {
        let has_started = status.container_id.is_some() || server.started.is_some();
        status.restart_count + i32::from(has_started)
    });
    let node_status = node.and_then(ready_status);
    server.is_node_ready = node_status == Some("True");
    server.state = if node_status == Some("Unknown") || is_kubelet_gone(pod, now) {
        PodState::NodeUnreachable
    } else {
        pod_state(
            pod,
            status,
            now.duration_since(server.created.unwrap_or_default()),
        )
    };
    server.is_ready = is_ready(pod);
    server.node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
    server.zone = node.and_then(|node| node.labels().get(ZONE).cloned());
    server.revision = revision(pod).map(str::to_owned);
    server.addresses = addresses(pod);
    let service = server.service.get().and_then(Option::as_ref);
    server
        .addresses
        .extend(service.into_iter().flat_map(cluster_ips));
}

/// Marks a container as restarting instead of crashed if a rescue killed its agent. `last_step_at`
/// is the time of the rescue's last step.
pub fn attribute_exit_to_rescue(server: &mut Server, container: &str, last_step_at: Timestamp) {
    let was_killed_by_rescue = last_termination(server, container).is_some_and(|terminated| {
        let times = terminated
            .started_at
            .as_ref()
            .zip(terminated.finished_at.as_ref());
        RESCUE_EXIT_CODES.contains(&terminated.exit_code)
            && !is_out_of_memory(terminated)
            && times.is_some_and(|(started, finished)| {
                finished.0.duration_since(started.0) > STARTUP_CRASH_WINDOW
                    && finished.0.duration_since(last_step_at).abs() < RESCUE_WINDOW
            })
    });
    if was_killed_by_rescue && matches!(server.state, PodState::Down(_)) {
        server.state =
            PodState::Transitioning("is restarting, because a rescue stopped its agent".into());
    }
}

fn container_status<'a>(pod: &'a Pod, container: &str) -> Option<&'a ContainerStatus> {
    let statuses = pod.status.as_ref()?.container_statuses.as_ref()?;
    statuses.iter().find(|status| status.name == container)
}

/// Whether the Pod's phase is `Running`.
pub fn is_running(pod: &Pod) -> bool {
    phase(pod) == Some("Running")
}

/// Returns the most recent termination of a container in a server's Pod.
pub fn last_termination<'a>(
    server: &'a Server,
    container: &str,
) -> Option<&'a ContainerStateTerminated> {
    let status = container_status(server.pod.as_ref()?, container)?;
    [&status.state, &status.last_state]
        .into_iter()
        .find_map(|state| state.as_ref()?.terminated.as_ref())
}

/// Returns the name of the init container that has started and is blocking the Consul container.
pub fn blocking_init_container(server: &Server) -> Option<String> {
    let pod = server.pod.as_ref()?;
    unmet_condition(pod, "Initialized")?;
    // Init containers start in order, so only the last one that started can be blocking. An earlier
    // one that is still running is a sidecar.
    let mut statuses = pod
        .status
        .as_ref()?
        .init_container_statuses
        .iter()
        .flatten();
    let last_started = statuses.rfind(|status| status.container_id.is_some())?;
    let terminated = (last_started.state.as_ref()).and_then(|state| state.terminated.as_ref());
    (terminated.is_none_or(|terminated| terminated.exit_code != 0))
        .then(|| last_started.name.clone())
}

pub fn is_out_of_memory(terminated: &ContainerStateTerminated) -> bool {
    terminated.reason.as_deref() == Some("OOMKilled")
}

/// Returns the status of a node's Ready condition, which is `Unknown` if the node is unreachable.
fn ready_status(node: &Node) -> Option<&str> {
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    Some(&conditions.find(|it| it.type_ == "Ready")?.status)
}

/// Whether the Pod shows that its kubelet is gone: it still exists long after its deletion
/// deadline, or Kubernetes has marked it as not ready while its containers still appear ready.
fn is_kubelet_gone(pod: &Pod, now: Timestamp) -> bool {
    let has_readiness_gates = pod
        .spec
        .as_ref()
        .is_some_and(|spec| spec.readiness_gates.is_some());
    // Even on a healthy node, ready containers can be in a Pod that is not ready: because of a
    // readiness gate, or because convene on the leader marked an unresponsive server's Pod as not
    // ready (fast failover). A live kubelet reverts that mark within seconds.
    let is_newly_marked = unmet_condition(pod, "Ready").is_some_and(|ready| {
        let marked_at = ready.last_transition_time.as_ref();
        ready.reason == Some(Reason::ServerSilent.to_string())
            && marked_at.is_none_or(|time| now.duration_since(time.0) <= SETTLE_TIME)
    });
    match &pod.metadata.deletion_timestamp {
        Some(deadline) => now.duration_since(deadline.0) > TERMINATION_MARGIN,
        None if has_readiness_gates || is_newly_marked => false,
        None => !is_ready(pod) && has_condition(pod, "ContainersReady"),
    }
}

/// Classifies a Pod on a reachable node. `status` is the Consul container's, and `age` is the
/// Pod's.
fn pod_state(pod: &Pod, status: Option<&ContainerStatus>, age: SignedDuration) -> PodState {
    if is_terminating(pod) {
        return PodState::Transitioning("is terminating".to_owned());
    }
    if age > SCHEDULING_TIMEOUT
        && let Some(condition) = unmet_condition(pod, "PodScheduled")
    {
        let why = condition.message.as_deref().unwrap_or_default();
        // The rest of the message is about preempting other Pods.
        let why = why.split(" preemption:").next().unwrap_or_default();
        return PodState::Unscheduled(format!("cannot be scheduled: {why}"));
    }
    let state = status
        .and_then(|status| status.state.clone())
        .unwrap_or_default();
    if state.running.is_some() || status.is_none() && is_running(pod) {
        return PodState::Running;
    }
    if let Some(terminated) = state.terminated {
        let why = format!("exited with code {}", terminated.exit_code);
        return match status.map(|status| status.restart_count) {
            // After a first exit, the kubelet restarts the container without backoff.
            Some(0) if is_running(pod) => PodState::Transitioning(why),
            _ => PodState::Down(why),
        };
    }
    match state.waiting.and_then(|waiting| waiting.reason).as_deref() {
        None | Some("ContainerCreating" | "PodInitializing") if age < STARTUP_TIMEOUT => {
            PodState::Transitioning("is starting".to_owned())
        }
        reason => PodState::Down(format!("is in {}", reason.unwrap_or("Pending"))),
    }
}
