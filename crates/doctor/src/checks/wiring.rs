//! Checks for mistakes in how a StatefulSet uses convene.
//!
//! DNS, RBAC and network access can only be tested from inside the Pod, so these checks report the
//! [`Diagnosis`] that convene made there, with the same reason and message as in the Pod's log.

use super::check::Finding;
use super::commands;
use super::log_search::not_ready_since;
use super::manifests;
use convene_cluster::model::{Diagnosis, PodState, Server, Storage, View};
use convene_kubernetes::pod::addresses;
use convene_pod::checks::{self, Mistake};
use convene_report::{Advice, Reason, advice};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// convene repeats a warning every 10 s while the problem persists, so an older one is stale.
const MAX_LOG_AGE: SignedDuration = SignedDuration::from_secs(30);
/// How long Kubernetes may take to create a StatefulSet's Pods and to publish their addresses.
const STARTUP_GRACE: SignedDuration = SignedDuration::from_secs(15);

/// The checks whose findings can explain why the servers have no leader.
const WIRING_CHECKS: [fn(&View) -> Option<Finding>; 11] = [
    not_a_server,
    config_not_loaded,
    init_mismatch,
    api_unavailable,
    ordered_start,
    discovery_failed,
    no_server_found,
    gossip_unreachable,
    peer_unreachable,
    too_few_servers,
    expect_unknown,
];

pub fn not_a_server(view: &View) -> Option<Finding> {
    reported_by_servers(view, Reason::NotAServer)
}

pub fn config_not_loaded(view: &View) -> Option<Finding> {
    reported_by_servers(view, Reason::ConfigNotLoaded)
        .or_else(|| found_in_manifest(view, checks::config_not_loaded(&view.objects.agent())?))
}

pub fn init_mismatch(view: &View) -> Option<Finding> {
    reported_by_servers(view, Reason::InitMismatch)
        .or_else(|| found_in_manifest(view, checks::init_mismatch(&view.objects.agent())?))
}

/// Reports an unavailable Kubernetes API while some server has no leader, and so may be waiting for
/// the API.
pub fn api_unavailable(view: &View) -> Option<Finding> {
    if all_report_leader(view) {
        return None;
    }
    reported_by_servers(view, Reason::KubernetesUnavailable)
}

/// Reports an unavailable Kubernetes API in a cluster that works without it.
pub fn api_unavailable_while_healthy(view: &View) -> Option<Finding> {
    if !all_report_leader(view) {
        return None;
    }
    let mut finding = reported_by_servers(view, Reason::KubernetesUnavailable)?;
    let mut diagnoses = view
        .servers
        .iter()
        .flat_map(|server| diagnoses(view, server));
    if diagnoses.any(|diagnosis| diagnosis.is_unauthorized) {
        finding.fix = commands::renew_service_account_tokens(view);
    }
    Some(finding)
}

/// Reports `OrderedReady` while it keeps Kubernetes from creating the remaining Pods.
pub fn ordered_start(view: &View) -> Option<Finding> {
    let (first_server, others) = view.servers.split_first()?;
    let is_deadlocked = !any_reports_leader(view)
        && !first_server.is_ready
        && is_past_startup_grace(view, first_server.created)
        && others.iter().any(|server| server.pod.is_none());
    if !is_deadlocked {
        return None;
    }
    manifests::ordered_start(view)
}

/// Reports `OrderedReady` while it is only a risk, and is not blocking any Pod.
pub fn ordered_start_risk(view: &View) -> Option<Finding> {
    if ordered_start(view).is_some() {
        return None;
    }
    manifests::ordered_start(view)
}

pub fn discovery_failed(view: &View) -> Option<Finding> {
    if all_report_leader(view) {
        return None;
    }
    reported_by_servers(view, Reason::DiscoveryFailed)
}

pub fn no_server_found(view: &View) -> Option<Finding> {
    if all_report_leader(view) {
        return None;
    }
    reported_with_all_pods_up(view, Reason::NoServerFound)
}

/// Reports a mistyped name or selector in a cluster that formed through Consul's own `retry_join`.
pub fn no_server_found_while_healthy(view: &View) -> Option<Finding> {
    if !all_report_leader(view) {
        return None;
    }
    reported_with_all_pods_up(view, Reason::NoServerFound)
}

/// Reports failing discovery in a working cluster, unless an unavailable Kubernetes API explains
/// it.
pub fn discovery_failed_while_healthy(view: &View) -> Option<Finding> {
    if !all_report_leader(view) || api_unavailable_while_healthy(view).is_some() {
        return None;
    }
    reported_by_servers(view, Reason::DiscoveryFailed)
}

/// Reports a Role that does not let the servers read their StatefulSet. Only a server can test
/// that, because other Roles and authorizers may grant the permission.
pub fn role_incomplete(view: &View) -> Option<Finding> {
    let (_, details) = diagnosed_by_servers(view, Reason::RoleIncomplete)?;
    let fix = advice![
        "add this rule to the Role of the servers, and check that kustomize does not rename it",
        Advice::example(format!(
            "{{apiGroups: [apps], resources: [statefulsets], resourceNames: [{}], verbs: [get]}}",
            view.name
        )),
        commands::describe(view, "role")
    ];
    Some(Finding::for_stateful_set(view, details, fix))
}

pub fn gossip_unreachable(view: &View) -> Option<Finding> {
    reported_by_servers(view, Reason::GossipUnreachable)
}

pub fn peer_unreachable(view: &View) -> Option<Finding> {
    reported_with_all_pods_up(view, Reason::PeerUnreachable)
}

/// Applies only to a new cluster. In one that has formed, too few servers mean a lost quorum.
pub fn too_few_servers(view: &View) -> Option<Finding> {
    if view.most_current_server().is_some() {
        return None;
    }
    reported_with_all_pods_up(view, Reason::TooFewServers)
}

pub fn expect_unknown(view: &View) -> Option<Finding> {
    if any_reports_leader(view) {
        return None;
    }
    reported_with_all_pods_up(view, Reason::ExpectUnknown)
}

/// Whether the cluster has not formed yet, so that `convene rescue` has nothing to repair. No agent
/// has data, and either all volumes are new, or a wiring mistake explains the missing leader.
pub fn has_not_formed(view: &View) -> bool {
    if view.most_current_server().is_some() {
        return false;
    }
    // During a rollout, a wiring mistake does not prove that no cluster has formed, because the
    // previous revision may have worked.
    let is_rolling_out = view.rollout.current != view.rollout.newest;
    view.all_servers().all(never_had_data)
        || !is_rolling_out && WIRING_CHECKS.iter().any(|check| check(view).is_some())
}

/// Whether a server's volume is empty, or was created blank for a Pod that has never been ready.
/// For a server without a Pod, whether its PVC is gone.
fn never_had_data(server: &Server) -> bool {
    if server.is_empty() {
        return true;
    }
    let (Some(pod), Some(created)) = (&server.pod, server.created) else {
        return server.storage == Storage::ClaimGone;
    };
    let is_at_creation = |time: Timestamp| time.duration_since(created).abs() < STARTUP_GRACE;
    let was_never_ready =
        server.start_count == 0 || not_ready_since(pod).is_some_and(is_at_creation);
    let claim = server.claim();
    was_never_ready && claim.is_some_and(|claim| !claim.has_source && is_at_creation(claim.created))
}

fn any_reports_leader(view: &View) -> bool {
    view.servers.iter().any(Server::reports_leader)
}

fn all_report_leader(view: &View) -> bool {
    view.servers.iter().all(Server::reports_leader)
}

fn is_past_startup_grace(view: &View, created: Option<Timestamp>) -> bool {
    created.is_some_and(|created| !view.is_within(STARTUP_GRACE, created))
}

/// Returns the current diagnoses of a server: those of `convene discover` if it could be run, or
/// else the recent warnings in the log.
fn diagnoses(view: &View, server: &Server) -> Vec<Diagnosis> {
    if let Some(diagnoses) = &server.diagnoses {
        return diagnoses.clone();
    }
    if server.reports_leader() {
        return Vec::new();
    }
    let init_log = server.init.iter().flat_map(|init| &init.log);
    init_log
        .chain(server.unresolved_log())
        .filter(|line| view.is_within(MAX_LOG_AGE, line.time))
        .filter_map(|line| Diagnosis::from_log_line(&line.text))
        .collect()
}

/// Returns the servers that report `reason`, and the details of their diagnosis.
pub(super) fn diagnosed_by_servers(view: &View, reason: Reason) -> Option<(Vec<&Server>, String)> {
    let reason = reason.to_string();
    let (servers, messages): (Vec<&Server>, Vec<String>) = view
        .servers
        .iter()
        .filter_map(|server| {
            let mut server_diagnoses = diagnoses(view, server).into_iter();
            Some((
                server,
                server_diagnoses
                    .rfind(|diagnosis| diagnosis.reason == reason)?
                    .message,
            ))
        })
        .unzip();
    // The servers share a Pod template, so one message is enough.
    let details = format!("{}: {}", servers.first()?.name, messages.first()?);
    Some((servers, details))
}

/// Returns one finding for all servers that report `reason`.
fn reported_by_servers(view: &View, reason: Reason) -> Option<Finding> {
    let (servers, details) = diagnosed_by_servers(view, reason)?;
    Some(Finding::for_pods(&servers, details, fix(view, &servers)))
}

/// Like [`reported_by_servers`], but only if all Pods are up. Use it for a `reason` that servers
/// also report while other Pods are starting or down, which is not a wiring mistake.
fn reported_with_all_pods_up(view: &View, reason: Reason) -> Option<Finding> {
    let is_up = |server: &Server| {
        let has_address = server.pod.iter().any(|pod| !addresses(pod).is_empty());
        let runs_init = server.init.iter().any(|init| init.runs_convene);
        has_address
            && is_past_startup_grace(view, server.created)
            && (server.state == PodState::Running || runs_init)
    };
    if !view.servers.iter().all(is_up) {
        return None;
    }
    reported_by_servers(view, reason)
}

/// Reports a mistake in the Pod template. This works even if the agent crashes, or has no probe.
fn found_in_manifest(view: &View, mistake: Mistake) -> Option<Finding> {
    let servers = Vec::from_iter(&view.servers);
    (!any_reports_leader(view) && !servers.is_empty())
        .then(|| Finding::for_stateful_set(view, mistake.to_string(), fix(view, &servers)))
}

/// Returns the fix for a wiring mistake that affects `servers`.
fn fix(view: &View, servers: &[&Server]) -> Advice {
    const APPLY: &str = "correct the manifest as described above, and apply it";
    let mut stuck_servers = servers.to_vec();
    if any_reports_leader(view) {
        stuck_servers.retain(|server| server.is_down());
    }
    if stuck_servers.is_empty() {
        return APPLY.into();
    }
    advice![
        APPLY,
        "if you changed the Pod template, replace the Pods: a rollout would wait forever for the \
         first one",
        commands::delete_pods(view, &stuck_servers)
    ]
}

#[cfg(test)]
pub(super) mod tests;
