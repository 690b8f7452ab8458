//! Counts the client agents, and finds crash-looping ones, which are invisible to the servers.

use super::check::Finding;
use super::commands;
use super::manifests::cluster_size;
use convene_cluster::model::View;
use convene_kubernetes::pod::{container_statuses, has_terminated, is_terminating};
use convene_pod::{Agent, agent_container, runs_consul};
use convene_report::advice;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

/// The labels that Helm charts use to identify a release.
const RELEASE_LABELS: [&str; 2] = ["app.kubernetes.io/instance", "release"];
/// How long an agent must run before its start counts as successful.
const STARTUP_TIME: SignedDuration = SignedDuration::from_secs(30);

/// Returns the number of live gossip members that are not servers. The members' total is used,
/// because ACLs can hide the clients from the list.
pub fn client_count(view: &View) -> Option<usize> {
    let counts = view.agents().filter_map(|(_, agent)| {
        // A former server can still be alive or leaving, although it is no Raft peer.
        let servers = agent.members.as_ref()?.iter();
        let server_count = servers
            .filter(|it| it.is_alive() || it.is_leaving())
            .count();
        let member_count = agent.runtime_config.as_ref()?.alive_members?;
        Some(member_count.saturating_sub(server_count.max(cluster_size(view))))
    });
    // A server that joins between an agent's two responses would look like a client.
    counts.min()
}

pub fn clients_crash(view: &View) -> Option<Finding> {
    let crashing_clients: Vec<_> = (view.objects.all_pods.items_or_empty().iter())
        .filter(|pod| !has_terminated(pod) && !is_terminating(pod))
        .filter_map(|pod| {
            let container = client_container_name(view, pod)?;
            container_statuses(pod)
                .any(|status| status.name == container && is_in_crash_loop(status, view.now))
                .then_some((pod, container))
        })
        .collect();
    let (example, container) = crashing_clients.first()?;
    let (name, namespace) = (example.name_any(), example.namespace().unwrap_or_default());
    let details = format!(
        "crashing clients: {}, such as {namespace}/{name}",
        crashing_clients.len()
    );
    let fix = advice![
        "the last log lines show the cause",
        commands::client_logs(view, &namespace, &name, container)
    ];
    Some(Finding::new(format!("pod/{name}"), details, fix))
}

/// Returns the name of the Consul container if the Pod is a client of these servers: it shares
/// their namespace and release, or joins a DNS name in their namespace.
pub(super) fn client_container_name(view: &View, pod: &Pod) -> Option<String> {
    let pod_spec = pod.spec.as_ref()?;
    let container = agent_container(pod_spec, &[])?;
    let may_be_server = (pod.owner_references().iter()).any(|owner| owner.kind == "StatefulSet");
    let is_job = (pod.owner_references().iter()).any(|owner| owner.kind == "Job");
    if may_be_server || is_job || !runs_consul(container) {
        return None;
    }
    let namespace = &view.kubectl.namespace;
    let is_our_client = if pod.namespace().as_ref() == Some(namespace) {
        let server_labels = view.objects.pod_labels();
        RELEASE_LABELS.iter().all(|label| {
            let values = server_labels.get(*label).zip(pod.labels().get(*label));
            values.is_none_or(|(server_value, client_value)| server_value == client_value)
        })
    } else {
        let is_in_our_namespace =
            |join_target: &String| join_target.split('.').skip(1).any(|part| part == namespace);
        Agent::read(pod_spec, container, &[])
            .sources()
            .iter()
            .any(is_in_our_namespace)
    };
    is_our_client.then(|| container.name.clone())
}

/// Whether a container is crash-looping. Between backoff periods, Kubernetes reports it as running
/// and then as terminated, so these states can count too.
fn is_in_crash_loop(status: &ContainerStatus, now: Timestamp) -> bool {
    status.state.as_ref().is_some_and(|state| {
        let is_in_backoff = (state.waiting.iter())
            .any(|waiting| waiting.reason.as_deref() == Some("CrashLoopBackOff"));
        let has_failed = state
            .terminated
            .iter()
            .any(|terminated| terminated.exit_code != 0);
        let is_starting = (state.running.iter().flat_map(|running| &running.started_at))
            .any(|started| now.duration_since(started.0) < STARTUP_TIME);
        is_in_backoff
            || has_failed && status.restart_count > 0
            || is_starting
                && status.restart_count > 1
                && previous_start_failed(status) == Some(true)
    })
}

/// Whether the container's previous run failed within [`STARTUP_TIME`]. `None` if that is unknown.
fn previous_start_failed(status: &ContainerStatus) -> Option<bool> {
    let run = status.last_state.as_ref()?.terminated.as_ref()?;
    let (started, finished) = (run.started_at.as_ref()?, run.finished_at.as_ref()?);
    Some(run.exit_code != 0 && finished.0.duration_since(started.0) < STARTUP_TIME)
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;

    pub const CASES: &[CheckCase] = &[
        (
            "ClientsCrash",
            |view| add_client(view, "default", "consul-server", crash_loop()),
            |view| add_client(view, "default", "consul-server", json!({"running": {}})),
        ),
        (
            "ClientsCrash",
            |view| add_client(view, "shop", "consul-server.default.svc", crash_loop()),
            // A client of other servers.
            |view| add_client(view, "shop", "consul-server", crash_loop()),
        ),
        (
            "ClientsCrash",
            |view| add_client(view, "default", "a", json!({"terminated": {"exitCode": 1}})),
            |view| add_client(view, "default", "a", json!({"terminated": {"exitCode": 0}})),
        ),
        (
            "ClientsCrash",
            |view| add_crashing_init_container(view, Some("Always")),
            |view| add_crashing_init_container(view, None),
        ),
    ];

    #[test]
    fn running_client_is_reported_only_between_quick_crashes() {
        // The previous run ended at 11:59:00, and it is now 12:00:00.
        for (case, restarts, previous_start, exit_code, start, is_reported) in [
            ("crash loop", 3, "11:58:59", 1, "11:59:58", true),
            ("recovered", 3, "11:58:59", 1, "11:59:10", false),
            ("only one crash", 1, "11:58:59", 1, "11:59:58", false),
            ("rare crashes", 3, "09:00:00", 137, "11:59:58", false),
            ("clean exit", 3, "11:58:59", 0, "11:59:58", false),
        ] {
            let at = |time: &str| format!("2026-01-01T{time}Z");
            let status = typed(json!({
                "name": "consul",
                "restartCount": restarts,
                "state": {"running": {"startedAt": at(start)}},
                "lastState": {"terminated": {
                    "exitCode": exit_code,
                    "startedAt": at(previous_start),
                    "finishedAt": at("11:59:00"),
                }},
            }));
            let is_crashing = super::is_in_crash_loop(&status, NOW.parse().unwrap());
            assert_eq!(is_crashing, is_reported, "{case}");
        }
    }

    fn add_crashing_init_container(view: &mut View, restart_policy: Option<&str>) {
        let container =
            json!({"name": "consul", "image": "consul", "restartPolicy": restart_policy});
        known(&mut view.objects.all_pods).push(typed(json!({
            "metadata": {"name": "app", "namespace": "default"},
            "spec": {"initContainers": [container], "containers": [{"name": "app"}]},
            "status": {"initContainerStatuses": [{"name": "consul", "state": crash_loop()}]},
        })));
    }

    /// Adds a client that joins `join_target`, and whose container has restarted and is now in
    /// `state`.
    fn add_client(view: &mut View, namespace: &str, join_target: &str, state: Value) {
        let args = json!(["agent", format!("-retry-join={join_target}")]);
        known(&mut view.objects.all_pods).push(typed(json!({
            "metadata": {"name": "client", "namespace": namespace},
            "spec": {"containers": [{"name": "consul", "image": "hashicorp/consul", "args": args}]},
            "status": {"containerStatuses": [{"name": "consul", "restartCount": 3, "state": state}]},
        })));
    }

    fn crash_loop() -> Value {
        json!({"waiting": {"reason": "CrashLoopBackOff"}})
    }
}
