//! Checks of the servers' Pods.

use super::check::Finding;
use super::commands;
use super::crashes::{exit_message, rejected_metadata};
use super::{storage_class, zones};
use convene_cluster::collect::pod::is_running;
use convene_cluster::collect::redact::{redact_kubelet_message, redact_output};
use convene_cluster::model::slow::{STARTING_REASONS, missing_object};
use convene_cluster::model::{PodState, RaftRole, Server, View, names};
use convene_consul::log::LogPattern;
use convene_kubernetes::ownership::MarkerOwnership;
use convene_kubernetes::pod;
use convene_kubernetes::stateful_set::marker_name;
use convene_report::{Advice, Reason, advice};
use k8s_openapi::api::core::v1::ContainerStatus;
use kube::ResourceExt;
use serde_json::{Value, json};

/// Substrings of errors from Kubernetes or from crashed containers, each with its fix.
const KNOWN_ERRORS: [(&str, &str); 10] = [
    (
        "config: Open failed",
        "correct the path of -config-file or -config-dir, or mount the configuration there. \
         convene init writes its file to DATA_DIR/convene/agent.json",
    ),
    (
        "advertise_reconnect_timeout can only be used on a client",
        "convene init generated a client config: add -server to the command of the init container",
    ),
    (
        "ImagePull",
        "set an image that the node can pull, such as the previous one",
    ),
    (
        "security context constraint",
        "remove runAsUser, runAsGroup and fsGroup. In the chart of HashiCorp, set \
         global.openshift.enabled: true",
    ),
    (
        "violates PodSecurity \"restricted",
        "copy the Pod and container securityContext from deploy/server/statefulset.yaml",
    ),
    (
        " usage per ",
        "give each container the requests and limits that the LimitRange in this namespace \
         requires. In the chart of convene, set the values requests and limits",
    ),
    (
        "bind: permission denied",
        "choose a port above 1023, because only root can bind lower ports. Or set the sysctl \
         net.ipv4.ip_unprivileged_port_start=0 in the Pod securityContext",
    ),
    (
        "permission denied",
        "give the container user access to this path. If the path is on a volume, make user 100 \
         the owner of all its files, with chown as root in an init container",
    ),
    (
        "read-only file system",
        "if the data volume has turned read-only, repair it and delete the Pod. For any other \
         path, mount a writable volume there",
    ),
    (
        "\" not found",
        "create the missing object, or correct its name in the StatefulSet",
    ),
];
/// The scheduler's message for an unbound PVC.
const UNBOUND_CLAIM_MESSAGE: &str = "unbound immediate PersistentVolumeClaims";
/// The replica count to suggest if the earlier one is unknown.
const USUAL_REPLICAS: usize = 3;

pub fn not_running(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        if let Some(details_and_fix) = rejected_metadata(view, server) {
            return Some(details_and_fix);
        }
        let why = why_not_running(view, server)?;
        // The scheduler uses the first wording before Kubernetes 1.34, and the second since then.
        let node_affinity_errors = [
            "volume node affinity conflict",
            "PersistentVolume's node affinity",
        ];
        if let Some(details_and_fix) = storage_class::missing_for_claim(view, server) {
            return Some(details_and_fix);
        }
        if why.contains(UNBOUND_CLAIM_MESSAGE)
            && let Some(details_and_fix) = storage_class::missing_for_template(view)
        {
            return Some(details_and_fix);
        }
        let missing_name = server.last_event().and_then(missing_object);
        if missing_name.is_some_and(|name| view.is_created_by_consul_secure(name)) {
            return Some(waits_for_consul_secure(view, &why));
        }
        if view.is_slow_to_start(server) {
            return Some((
                server.progress_text(),
                commands::wait_for_pods(view, &[server]),
            ));
        }
        let fix = if why.contains("anti-affinity") {
            too_few_nodes_fix(view)
        } else if let Some((_, fix)) = KNOWN_ERRORS
            .iter()
            .find(|(fragment, _)| why.contains(fragment))
        {
            (*fix).into()
        } else if why.contains(UNBOUND_CLAIM_MESSAGE) {
            let why = "no volume was provisioned for the PersistentVolumeClaim".to_owned();
            return Some((why, commands::describe(view, "pvc")));
        } else if node_affinity_errors
            .iter()
            .any(|fragment| why.contains(fragment))
            && view.accepts_writes()
            && !view.objects.shares_claim(&server.name)
        {
            commands::wipe_server(
                view,
                &server.name,
                "only if the node or zone of this volume is permanently lost. The server then \
                 rejoins with an empty disk",
            )
        } else {
            commands::describe(
                view,
                &format!("{} pod/{}", view.stateful_set_ref(), server.name),
            )
        };
        if !blocks_rollout(view, server) {
            return Some((why, fix));
        }
        let undo = commands::rollout(view, "undo").only_if(
            "the rollout is stuck on this Pod. Correct the manifest, or roll back with Helm, git or \
             this command: docs/runbook.md#a-bad-rollout",
        );
        Some((why, advice![fix, undo]))
    })
}

/// Whether a rollout is stuck on this server's failing Pod, while the others keep Consul available.
pub(super) fn blocks_rollout(view: &View, server: &Server) -> bool {
    let mut others = view.servers.iter().filter(|other| other.is_ready);
    server.revision == view.rollout.newest
        && others.any(|other| other.revision != server.revision)
        && matches!(server.state, PodState::Down(_))
        && !view.is_slow_to_start(server)
        && view.accepts_writes()
}

pub fn claim_terminating(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        let mut claims = view.objects.claims.items_or_empty().iter();
        let claim = claims.find(|claim| {
            claim.metadata.deletion_timestamp.is_some()
                && server
                    .pod_spec()
                    .is_some_and(|pod| pod::mounts_pvc(pod, &claim.name_any()))
        })?;
        let volume = claim.spec.as_ref()?.volume_name.as_ref()?;
        let mut fix = commands::retain_volume(view, volume);
        // Deleting the Pods would complete the deletion of a PVC that they share.
        if view.servers.len() > 2 && !view.objects.shares_claim(&server.name) {
            let condition = "then, while all other servers are healthy: this server gets a new \
                             volume and replicates its data from them";
            let delete = || commands::delete(view, &format!("pod {}", server.name), condition);
            fix.merge(commands::replace_disk(view, &server.name, condition).unwrap_or_else(delete));
        }
        Some((claim.name_any(), fix))
    })
}

/// Returns the fix for a Pod that is unschedulable because every node already runs a server.
fn too_few_nodes_fix(view: &View) -> Advice {
    // A scale-down removes the highest ordinals, so suggest it only if those are the unscheduled
    // servers. Never suggest it without a leader, because their data may be needed.
    let unscheduled_are_last = view
        .servers
        .is_sorted_by_key(|server| server.node.is_none());
    if !unscheduled_are_last || !view.accepts_writes() {
        return "add a node. Do not reduce the number of replicas, because that could remove a \
                server that Consul needs"
            .into();
    }
    if !zones::prefers_spread(view.objects.pod_spec(), zones::HOSTNAME_LABEL) {
        return "add a node, or reduce the number of replicas. To let servers share a node: first \
            reduce the replicas until no Pod is pending, then remove the required podAntiAffinity \
            or apply deploy/components/one-node, and then increase the replicas again"
            .into();
    }
    // The manifest only prefers separate nodes, as with deploy/components/one-node, but the live
    // StatefulSet also has a required anti-affinity. That rule comes from an earlier patch, so
    // `kubectl apply` leaves it in place, and the fix removes it with another patch.
    let affinity =
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": null}});
    // The anti-affinity of running Pods also repels new Pods, so replace the running ones first.
    advice![
        "add a node, or let servers share a node",
        commands::scale(
            view,
            view.servers_where(|server| server.node.is_some()).len(),
        ),
        commands::patch_template(view, &json!({"spec": {"affinity": affinity}})),
        commands::rollout(view, "status"),
        commands::scale(view, view.servers.len()),
    ]
}

/// Returns the details and the fix for a Pod that is waiting for an object from `consul-secure`.
fn waits_for_consul_secure(view: &View, why: &str) -> (String, Advice) {
    let consul_secure_pod = view.objects.consul_secure_pod.as_ref();
    if consul_secure_pod.is_some_and(is_running) {
        let fix = advice![
            "consul-secure creates this object, and the kubelet can take two minutes to mount \
             it. If it stays missing, check that consul-secure reaches the Kubernetes API",
            commands::consul_secure_logs(view)
        ];
        return (why.to_owned(), fix);
    }
    let scheduler_message = consul_secure_pod
        .and_then(|pod| pod::unmet_condition(pod, "PodScheduled")?.message.as_ref());
    let details = match scheduler_message {
        Some(message) => format!("{why}. The consul-secure Pod cannot be scheduled: {message}"),
        None => why.to_owned(),
    };
    let fix = advice![
        "wait: consul-secure creates this object once it is running. The kubelet can then take \
         up to two minutes to mount it",
        commands::describe(view, "pod -l app.kubernetes.io/component=secure")
    ];
    (details, fix)
}

/// Explains why a server's Pod is missing, unscheduled or failing. `None` if it runs or is starting
/// normally.
pub(super) fn why_not_running(view: &View, server: &Server) -> Option<String> {
    if server.pod.is_none() {
        // Kubernetes reports the cause only for the first missing Pod, so use the latest creation
        // error of any Pod.
        let mut causes = view
            .objects
            .warning_events
            .items_or_empty()
            .iter()
            .filter_map(|event| event.message.as_ref()?.split_once("failed error: "));
        if let Some((_, cause)) = causes.next_back() {
            return Some(format!("the Pod cannot be created: {cause}"));
        }
        // While other servers are starting, the StatefulSet may not have reached this Pod yet.
        let should_exist = view.settling_servers().is_empty();
        return should_exist.then(|| "the Pod does not exist".to_owned());
    }
    // Don't report a new Pod that is still waiting for its volume, or for a Secret that another Pod
    // creates.
    let has_changed_recently = view.has_changed_recently(server);
    if matches!(server.state, PodState::Unscheduled(_)) && !has_changed_recently {
        return Some(server.state.text().to_owned());
    }
    pod::container_statuses(server.pod.as_ref()?)
        .find_map(|container| why_waiting(view, container, server, has_changed_recently))
}

/// Explains why a container is not running. If the Pod `has_changed_recently`, a missing Secret or
/// ConfigMap is not reported yet.
fn why_waiting(
    view: &View,
    container: &ContainerStatus,
    server: &Server,
    has_changed_recently: bool,
) -> Option<String> {
    let state = container.state.as_ref()?;
    // Between restarts, a crashing container can also be reported as terminated.
    let terminated = state.terminated.as_ref();
    let terminated =
        terminated.filter(|terminated| terminated.exit_code != 0 && container.restart_count > 0);
    let waiting = state.waiting.clone().unwrap_or_default();
    let reason = waiting
        .reason
        .as_deref()
        .or(terminated.map(|_| "CrashLoopBackOff"))?;
    if STARTING_REASONS.contains(&reason) {
        // These waiting reasons are normal during startup, but also appear if a Secret or a
        // ConfigMap is missing.
        let event = server.last_event()?;
        let message = event.message.as_deref()?;
        // Other "not found" errors, such as for a disk that is not attached yet, may be transient.
        let is_missing = missing_object(event).is_some()
            || message.contains("\" not found") && !view.is_slow_to_start(server);
        return (is_missing && !has_changed_recently).then(|| message.to_owned());
    }
    // Quote the previous exit only for a crash loop. It does not explain other failures, such as an
    // image that cannot be pulled.
    let last_exit = if reason == "CrashLoopBackOff" {
        terminated.or_else(|| container.last_state.as_ref()?.terminated.as_ref())
    } else {
        None
    };
    let exit_note =
        last_exit.map_or_default(|last_exit| format!(" (exit code {})", last_exit.exit_code));
    let log = match &server.init {
        Some(init) if init.name == container.name => init.log.as_slice(),
        _ if container.name == view.objects.container().name => server.log.items_or_empty(),
        _ => &[],
    };
    let log = log.iter().map(|line| line.text.as_str());
    let texts = [
        last_exit.and_then(|last_exit| last_exit.message.as_deref().map(redact_output)),
        last_exit.map(|_| log.collect::<Vec<_>>().join("\n")),
        waiting.message.as_deref().map(redact_kubelet_message),
    ];
    let texts = Vec::from_iter(texts.iter().flatten().filter(|it| !it.trim().is_empty()));
    // The termination message is only the end of the log, which after a panic is its stack trace.
    let with_panic = texts.iter().find(|it| it.lines().any(LogPattern::is_panic));
    let last_lines = exit_message(with_panic.or(texts.first()).map_or("", |text| text));
    Some(format!(
        "container {} is in {reason}{exit_note}: {last_lines}",
        container.name
    ))
}

/// Finds servers whose agent convene started unchanged, because it could not read the agent's
/// configuration.
pub fn unprotected(view: &View) -> Option<Finding> {
    let reason = Reason::ConfigurationUnclear.to_string();
    Finding::per_server(view, "pod", |server| {
        let mut events = server.warning_events.items_or_empty().iter();
        let event = events.rfind(|event| event.reason.as_ref() == Some(&reason));
        // Prefer the server's current status to the Event, because the container may have restarted
        // after the Event with a repaired configuration.
        let is_unprotected = server.is_unprotected.unwrap_or(event.is_some());
        let why = event.and_then(|event| event.message.clone());
        let logs = commands::logged_reasons(view, &server.name, &[Reason::ConfigurationUnclear]);
        is_unprotected.then(|| (why.unwrap_or_default(), logs))
    })
}

pub fn volumes_empty(view: &View) -> Option<Finding> {
    let empty_servers =
        view.server_names_where(|server| server.is_waiting_for(Reason::ClusterMarkerExists));
    if empty_servers.is_empty()
        || empty_servers.len() < view.servers.len()
        || view.has_marker == Some(false)
    {
        return None;
    }
    let marker = marker_name(&view.name);
    if let Some((details, fix)) = data_on_stopped_servers(view) {
        return Some(Finding::new(format!("configmap/{marker}"), details, fix));
    }
    let mut fix = advice![
        "start any servers that you scaled down, or reattach the volumes that hold the data of the \
         cluster"
    ];
    if view.objects.marker_ownership == Some(MarkerOwnership::Mixed) {
        fix.merge("move your own keys out of the ConfigMap below".into());
    }
    fix.merge(commands::delete(
        view,
        &format!("configmap {marker}"),
        "only if the data is permanently lost: this ConfigMap is the cluster marker. Without it, \
         the servers bootstrap a new cluster, into which you can restore a snapshot",
    ));
    Some(Finding::new(format!("configmap/{marker}"), "", fix))
}

/// Returns the details and the fix if servers outside the replica range may have the data.
fn data_on_stopped_servers(view: &View) -> Option<(String, Advice)> {
    const RUNBOOK: &str = "docs/runbook.md#no-volume-has-data";
    if let Some(replicas) = view.replicas_for_all_servers() {
        let stopped = names(&view.outside_replica_range);
        let scale = commands::scale(view, replicas);
        return Some((
            format!("the PVCs of {stopped} may hold the data"),
            advice![format!("start those servers: {RUNBOOK}"), scale],
        ));
    }
    let why = view.objects.claims.why_unknown()?;
    Some((
        format!("other PVCs may hold the data, but they could not be listed: {why}"),
        commands::scale(view, view.servers.len().max(USUAL_REPLICAS)).only_if(format!(
            "if you scaled down, start all servers again, with their number as the replica count: \
             {RUNBOOK}"
        )),
    ))
}

pub fn raft_log_missing(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        let message = server.wait_message(Reason::RaftLogMissing)?;
        let fix = "start any server that still has its log. If none has, follow \
                   docs/runbook.md#the-raft-log-is-missing";
        Some((message.to_owned(), fix.into()))
    })
}

pub fn volume_of_another_cluster(view: &View) -> Option<Finding> {
    Finding::per_server(view, "pod", |server| {
        let message = server.wait_message(Reason::VolumeOfAnotherCluster)?;
        let fix = "find out which cluster has your data, and follow \
                   docs/recovery.md#a-volume-of-another-cluster";
        Some((message.to_owned(), fix.into()))
    })
}

pub fn marker_refused(view: &View) -> Option<Finding> {
    let message = view
        .servers
        .iter()
        .find_map(|server| server.wait_message(Reason::ClusterMarkerRefused))?;
    Some(Finding::new(
        format!("configmap/{}", marker_name(&view.name)),
        message,
        "change the quota, policy or Role named in the message. The servers then start \
         automatically",
    ))
}

pub fn same_node(view: &View) -> Option<Finding> {
    // In a single-node cluster, such as kind's, the servers have nowhere else to run.
    if view.objects.nodes.items_or_empty().len() == 1 {
        return None;
    }
    let (node, servers) = zones::single_point_of_failure(view, |server| server.node.as_ref())?;
    let fix = if zones::spreads(view.objects.pod_spec(), zones::HOSTNAME_LABEL) {
        move_server_command(view, &servers)
    } else {
        commands::patch_template(
            view,
            &json!({"spec": {"affinity": preferred_anti_affinity(view)}}),
        )
    };
    let fix = commands::helm_fix_or(
        view,
        "remove server.affinity. By default, the chart keeps servers on different nodes",
        fix,
    );
    Some(Finding::new(
        format!("node/{node}"),
        servers.join(" and "),
        fix,
    ))
}

/// Returns a preferred anti-affinity rule that spreads the servers across nodes. It never blocks
/// scheduling and, unlike a topology spread constraint, keeps Kubernetes' default zone spreading.
fn preferred_anti_affinity(view: &View) -> Value {
    let rules = zones::anti_affinity(view.objects.pod_spec());
    let term = json!({
        "topologyKey": zones::HOSTNAME_LABEL, "labelSelector": view.objects.stateful_set().selector,
    });
    // A patch replaces the whole list, so include the existing rules.
    let mut preferred = Vec::from_iter(
        rules
            .preferred_during_scheduling_ignored_during_execution
            .iter()
            .flatten()
            .map(|rule| json!(rule)),
    );
    preferred.push(json!({"weight": 100, "podAffinityTerm": term}));
    json!({"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}})
}

/// Returns the command that reschedules one follower among `servers`. The manifest already spreads
/// the servers, but that does not move running Pods.
fn move_server_command(view: &View, servers: &[&str]) -> Advice {
    let follower = servers.iter().rfind(|name| {
        view.server(name)
            .is_some_and(|server| view.role(server) != RaftRole::Leader)
    });
    advice![
        "Kubernetes reschedules this server on another node, if one is available and the volume \
         can move there",
        commands::delete_pod(view, follower.copied().unwrap_or_default())
    ]
}

#[cfg(test)]
pub(super) mod tests;
