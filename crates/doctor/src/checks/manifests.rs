//! Checks of the StatefulSet and its PodDisruptionBudget. Those that need only the manifest are in
//! [`convene_pod::checks`], and get their commands here.

use super::check::Finding;
use super::commands::{self, UPDATE_MANIFEST_HINT};
use super::setup::{is_plain, required_dns_service};
use convene_cluster::model::{Server, View};
use convene_pod::budget::{only_stateful_pods, selects_pod};
use convene_pod::checks;
use convene_pod::{Form, Setting, starts_in_parallel};
use convene_report::{Advice, advice};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use kube::core::Selector;
use serde_json::json;

/// The `minReadySeconds` after which a server that has joined is certainly a voter. Promotion takes
/// 10 to 25 s.
const MIN_READY_SECONDS: i32 = 30;

/// The number of servers in the Consul cluster, which can span several StatefulSets.
pub fn cluster_size(view: &View) -> usize {
    let members = view
        .most_current_server()
        .and_then(|(_, agent)| agent.members.as_ref());
    let external_peers = view.external_peers();
    let live_external_servers = members.into_iter().flatten().filter(|member| {
        member.is_alive()
            && view
                .all_servers()
                .all(|server| server.node_name != member.name)
            && member
                .addr
                .parse()
                .is_ok_and(|ip| external_peers.contains(&ip))
    });
    view.servers.len() + live_external_servers.count()
}

/// Whether there is more than one server. Quorum checks do not apply to a single server.
pub fn has_multiple_servers(view: &View) -> bool {
    view.servers.len() > 1
}

/// The fix never deletes the annotation, which holds the update strategy to restore.
pub fn rescue_unfinished(view: &View) -> Option<Finding> {
    let record = view.rescue_record.as_ref()?;
    let details = format!("{:?} began its last step at {:.0}", record.by, record.at);
    let fix = commands::rescue_with(
        view,
        "--yes",
        "if it has stopped, run the original command again. If nothing is left to restore, this \
         finishes it",
    );
    Some(Finding::for_stateful_set(view, details, fix))
}

pub fn updates_paused(view: &View) -> Option<Finding> {
    let change = json!({"spec": {"updateStrategy": view.paused_strategy()?}});
    let patch = commands::patch_live(view, &view.stateful_set_ref(), &change);
    Some(Finding::for_stateful_set(
        view,
        "",
        advice!["once all servers are voters", patch],
    ))
}

/// Finds `OrderedReady` combined with a readiness probe that needs a leader. `wiring.rs` decides
/// whether that is an error or a warning.
pub fn ordered_start(view: &View) -> Option<Finding> {
    if starts_in_parallel(view.objects.stateful_set())
        || !view.objects.agent().readiness().needs_leader()
        || !has_multiple_servers(view)
    {
        return None;
    }
    Some(Finding::for_stateful_set(
        view,
        "",
        advice![
            "set podManagementPolicy in your manifest too, or the next kubectl apply can fail",
            commands::switch_to_parallel(view)
        ],
    ))
}

/// Finds a readiness probe that lets a rollout continue before the restarted server is a voter.
pub fn readiness_probe(view: &View) -> Option<Finding> {
    // With `OnDelete`, Kubernetes never restarts a server for a rollout.
    if view.rollout.is_on_delete {
        return None;
    }

    let has_min_ready_delay = view
        .objects
        .stateful_set()
        .min_ready_seconds
        .unwrap_or_default()
        >= MIN_READY_SECONDS;
    if has_min_ready_delay || is_rollout_safe(view) || !has_multiple_servers(view) {
        return None;
    }
    let patch = commands::patch(
        view,
        &view.stateful_set_ref(),
        &json!({"spec": {"minReadySeconds": MIN_READY_SECONDS}}),
    );
    let fix = advice![
        "this needs Kubernetes 1.34 or later, or podManagementPolicy: OrderedReady",
        format!(
            "from Kubernetes 1.37, do not change the template within {MIN_READY_SECONDS} s of a \
             Pod becoming ready: all such Pods would be replaced at once"
        ),
        patch
    ];
    Some(Finding::for_stateful_set(view, "", fix))
}

/// Whether a rollout needs no `minReadySeconds`.
///
/// With convene, that holds regardless of the probe: each server delays its shutdown until the
/// previously restarted server is a voter again. A cluster marker shows that convene has its
/// Role. If it is unknown whether the marker exists, assume that it does.
fn is_rollout_safe(view: &View) -> bool {
    view.objects.agent().readiness().checks_voter()
        || view.has_marker != Some(false) && !is_plain(view)
}

/// Does not fire where [`readiness_probe`] would advise setting the field again.
pub fn min_ready_seconds(view: &View) -> Option<Finding> {
    let mistake = checks::min_ready_seconds(&view.objects.agent(), view.objects.stateful_set())?;
    let change = json!({"spec": {"minReadySeconds": null}});
    let fix = advice![
        mistake.fix,
        commands::patch(view, &view.stateful_set_ref(), &change)
    ];
    is_rollout_safe(view).then(|| Finding::for_stateful_set(view, "", fix))
}

pub fn update_strategy(view: &View) -> Option<Finding> {
    let mistake = checks::update_strategy(view.objects.stateful_set(), view.servers.len())?;
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}});
    let change = json!({"spec": {"updateStrategy": strategy}});
    Some(Finding::for_stateful_set(
        view,
        mistake.problem,
        commands::patch(view, &view.stateful_set_ref(), &change),
    ))
}

/// Finds an HTTP probe that targets convene on a port where convene does not listen.
pub fn probe_port(view: &View) -> Option<Finding> {
    let agent = view.objects.agent();
    let mistake = checks::probe_port(&agent)?;
    let fix = match checks::convene_probe_port(agent.container) {
        Some(IntOrString::Int(port))
            if agent.form == Form::Run && agent.convene().probe_port == Setting::Unset =>
        {
            let variable = json!({"name": "CONVENE_PROBE_PORT", "value": port.to_string()});
            commands::patch_container(view, "env", &json!([variable]))
        }
        _ => mistake.fix.into(),
    };
    Some(Finding::for_stateful_set(view, mistake.problem, fix))
}

pub fn liveness_probe(view: &View) -> Option<Finding> {
    let fix = commands::patch_container(view, "livenessProbe", &json!(null));
    checks::liveness_probe(view.objects.container(), cluster_size(view))
        .map(|_| Finding::for_stateful_set(view, "", fix))
}

pub fn cpu_limit(view: &View) -> Option<Finding> {
    // Read the limit from a Pod, because a LimitRange can add one that the StatefulSet lacks.
    let containers = view
        .servers
        .iter()
        .filter_map(Server::pod_spec)
        .flat_map(|pod| &pod.containers);
    let mut consul = containers.filter(|container| container.name == view.objects.container().name);
    consul.find_map(|container| checks::cpu_limit(container, cluster_size(view)))?;
    let patch = commands::patch_container(view, "resources", &json!({"limits": {"cpu": "2"}}));
    let fix = commands::helm_fix_or(view, "server.resources.limits.cpu: 1", patch);
    Some(Finding::for_stateful_set(view, "", fix))
}

pub fn host_network_dns(view: &View) -> Option<Finding> {
    required_dns_service(view)?;
    let fix = commands::patch_template(
        view,
        &json!({"spec": {"dnsPolicy": "ClusterFirstWithHostNet"}}),
    );
    checks::host_network_dns(view.objects.pod_spec())
        .map(|_| Finding::for_stateful_set(view, "", fix))
}

pub fn even_servers(view: &View) -> Option<Finding> {
    let replicas = view.servers.len();
    // If only the last server is unscheduled, suggest removing it, since a scale-down removes the
    // highest ordinal. Otherwise suggest one more server.
    let scheduled = view
        .servers
        .iter()
        .take_while(|server| server.node.is_some());
    let odd_replicas = match scheduled.count() {
        scheduled if scheduled > 1 && scheduled + 1 == replicas => scheduled,
        _ => replicas + 1,
    };
    let scale = advice![UPDATE_MANIFEST_HINT, commands::scale(view, odd_replicas)];
    let fix = commands::helm_fix_or(view, &format!("server.replicas: {odd_replicas}"), scale);
    checks::even_servers(replicas)?;
    // Servers elsewhere may make the total odd.
    checks::even_servers(cluster_size(view)).map(|_| Finding::for_stateful_set(view, "", fix))
}

/// Finds servers that have a PVC but write their data elsewhere, so that the data only appears to
/// be persistent.
pub fn data_outside_volume(view: &View) -> Option<Finding> {
    let mistake = checks::data_outside_volume(&view.objects.agent(), view.objects.stateful_set())?;
    let fix = format!(
        "{}. With the Helm chart of convene, remove data_dir from extraConfig and extraArgs",
        mistake.fix
    );
    Some(Finding::for_stateful_set(view, mistake.problem, fix))
}

pub fn data_not_persistent(view: &View) -> Option<Finding> {
    let agent = view.objects.agent();
    if agent.is_dev() {
        return Some(in_memory_finding(view));
    }
    let Some(mistake) = checks::data_not_persistent(&agent, view.objects.stateful_set()) else {
        return pods_without_volume(view);
    };
    Some(Finding::for_stateful_set(
        view,
        mistake.problem,
        mistake.fix,
    ))
}

/// Finds running Pods that predate the volume in the StatefulSet's template.
fn pods_without_volume(view: &View) -> Option<Finding> {
    if data_outside_volume(view).is_some() {
        return None;
    }
    Finding::per_server(view, "pod", |server| {
        let mistake = view.missing_volume(server)?;
        Some((mistake.problem, mistake.fix.into()))
    })
}

fn in_memory_finding(view: &View) -> Finding {
    let expect = format!("-bootstrap-expect={}", view.servers.len());
    let join = format!(
        "-retry-join={}",
        view.objects
            .stateful_set()
            .service_name
            .as_ref()
            .unwrap_or(&view.name)
    );
    let restart = advice![
        commands::replace_flag(view, "-dev", &["-server", &expect, &join]),
        // A rollout would block on the first server, which has no leader without the others.
        commands::delete_regardless_of_data(view, &Vec::from_iter(&view.servers)),
        commands::rollout(view, "status"),
    ];
    let snapshot = |words: &str| {
        let words = format!("snapshot {words} {}.snap", view.name);
        Advice::command(commands::convene_command(view, &words))
    };
    let save = if view.servers.len() > 1 {
        advice![format!(
            "each server has its own data, so save all of them, and copy the one to keep to \
             {}.snap: see docs/recovery.md#the-servers-have-different-data",
            view.name
        )]
    } else {
        snapshot("save")
    };
    let fix = advice![
        save,
        restart.only_if("only once you have saved the data"),
        snapshot("restore --yes").only_if("restore the data once the new servers have a leader")
    ];
    Finding::for_stateful_set(view, "with -dev, Consul keeps all data only in memory", fix)
}

pub fn claims_deleted(view: &View) -> Option<Finding> {
    checks::claims_deleted(view.objects.stateful_set())?;
    let patch = commands::retain_claims(view);
    Some(Finding::for_stateful_set(
        view,
        "",
        commands::helm_fix_or(
            view,
            "server.persistentVolumeClaimRetentionPolicy: null",
            patch,
        ),
    ))
}

fn selector_of(budget: &PodDisruptionBudget) -> Option<&LabelSelector> {
    budget.spec.as_ref()?.selector.as_ref()
}

/// Returns the budgets of the server that has the most.
fn matching_budgets(view: &View) -> Option<Vec<&PodDisruptionBudget>> {
    let budgets = view.objects.budgets.get()?;
    let stateful_set = view.objects.stateful_set();
    let budgets_of = |pod: &str| {
        budgets
            .iter()
            .filter(|budget| {
                selector_of(budget).is_some_and(|selector| selects_pod(selector, stateful_set, pod))
            })
            .collect()
    };
    view.servers
        .iter()
        .map(|server| budgets_of(&server.name))
        .max_by_key(Vec::len)
}

/// Reports a budget that allows no eviction, because Kubernetes cannot count its Pods.
fn budget_sync_failed(view: &View, budget: &PodDisruptionBudget) -> Option<Finding> {
    let mut conditions = budget.status.as_ref()?.conditions.iter().flatten();
    let failure = conditions.find(|condition| condition.reason == "SyncFailed")?;
    let object = format!("poddisruptionbudget/{}", budget.name_any());
    let selector = selector_of(budget)?;
    let restricted = only_stateful_pods(selector.clone());
    let fix = if restricted == *selector {
        commands::describe(view, &object)
    } else {
        commands::patch(view, &object, &json!({"spec": {"selector": restricted}}))
    };
    let details = format!(
        "no server can be evicted, because Kubernetes cannot count the Pods that the \
         PodDisruptionBudget selects: {}",
        failure.message
    );
    Some(Finding::new(object, details, fix))
}

pub fn no_disruption_budget(view: &View) -> Option<Finding> {
    if !matching_budgets(view)?.is_empty() || !has_multiple_servers(view) {
        return None;
    }
    let selector = only_stateful_pods(view.objects.stateful_set().selector.clone());
    let create = commands::create_budget(view, &Selector::try_from(selector).ok()?.to_string());
    let fix = commands::helm_fix_or(
        view,
        "server.disruptionBudget.enabled: true",
        advice!["add it to your manifest too", create],
    );
    Some(Finding::for_stateful_set(view, "", fix))
}

pub fn disruption_budget(view: &View) -> Option<Finding> {
    let matching_budgets = matching_budgets(view)?;
    if let [budget] = matching_budgets[..]
        && let Some(finding) = budget_sync_failed(view, budget)
    {
        return Some(finding);
    }
    if !has_multiple_servers(view) {
        return None;
    }
    if matching_budgets.len() > 1 {
        let names: Vec<_> = matching_budgets
            .iter()
            .map(|budget| budget.name_any())
            .collect();
        // Prefer deleting a PodDisruptionBudget that was created imperatively, because
        // `kubectl apply` would recreate one that comes from a manifest.
        let last_applied_annotation = "kubectl.kubernetes.io/last-applied-configuration";
        let redundant = matching_budgets
            .iter()
            .find(|object| !object.annotations().contains_key(last_applied_annotation));
        let redundant = redundant.or(matching_budgets.last())?.name_any();
        return Some(Finding::for_stateful_set(
            view,
            format!(
                "{} select the servers, and Kubernetes cannot evict a Pod that has several \
                 PodDisruptionBudgets",
                names.join(" and ")
            ),
            commands::delete_budget(view, &redundant),
        ));
    }
    let budget = matching_budgets.first()?;
    let status = budget
        .status
        .as_ref()
        .filter(|status| status.expected_pods > 0)?;
    let servers = usize::try_from(status.expected_pods).ok()?;
    let mistake = checks::disruption_budget(servers, status.desired_healthy.try_into().ok()?)?;
    let object = format!("poddisruptionbudget/{}", budget.name_any());
    // Keep the field that the manifest uses. With both set, the next `kubectl apply` would fail.
    let has_minimum = budget
        .spec
        .as_ref()
        .is_some_and(|spec| spec.min_available.is_some());
    let limit = if has_minimum {
        json!({"minAvailable": servers - 1})
    } else {
        json!({"maxUnavailable": 1})
    };
    let patch = commands::patch(view, &object, &json!({ "spec": limit }));
    let fix = commands::helm_fix_or(view, "server.disruptionBudget.maxUnavailable: 1", patch);
    Some(Finding::new(object, mistake.problem, fix))
}

#[cfg(test)]
pub(super) mod tests;
