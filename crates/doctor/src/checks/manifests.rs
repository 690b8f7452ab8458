//! Checks of the StatefulSet and its PodDisruptionBudget.

use super::check::Finding;
use super::fixes::{UPDATE_MANIFEST_HINT, commented_out};
use super::setup::{LaunchMode, convene_option, has_stable_addresses, lacks_token};
use crate::cluster::View;
use crate::cluster::objects::{is_temporary, joined_command};
use crate::kubectl::quoted;
use convene_consul::quorum::is_majority;
use k8s_openapi::api::core::v1::Probe;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use kube::core::{Selector, SelectorExt};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;

/// The `minReadySeconds` after which a server that has joined is certainly a voter. Promotion takes
/// 10 to 25 s.
const MIN_READY_SECONDS: i32 = 30;
/// The probe paths of `convene run` that report whether the server is a voter. Like `/joined`, they
/// fail without a leader.
const VOTER_PROBES: [&str; 2] = ["/ready", "/serving"];
/// The lowest acceptable CPU limit, in millicores. Below it, a throttled leader can miss
/// heartbeats.
const MIN_CPU_MILLICORES: u32 = 1000;

type LabelMap = BTreeMap<String, String>;

/// Whether the `matchLabels` in `selector` match `labels`. Absent or empty `matchLabels` count as a
/// match, because the selector may use `matchExpressions`, which this function does not evaluate.
pub fn selects(selector: &Option<LabelMap>, labels: &LabelMap) -> bool {
    selector
        .iter()
        .flatten()
        .all(|(key, value)| labels.get(key) == Some(value))
}

/// Whether there is more than one server. Quorum checks do not apply to a single server.
pub fn has_multiple_servers(view: &View) -> bool {
    view.servers.len() > 1
}

pub fn updates_paused(view: &View) -> Option<Finding> {
    let change = json!({"spec": {"updateStrategy": view.paused_strategy()?}});
    let patch = view.kubectl(&format!("patch {} -p '{change}'", view.stateful_set_ref()));
    Some(view.finding("", format!("# once all servers are voters\n{patch}")))
}

/// Returns the command or the URL path of a probe.
fn probe_target(probe: &Option<Probe>) -> String {
    let command = probe
        .iter()
        .filter_map(|probe| probe.exec.as_ref()?.command.as_ref())
        .flatten();
    let path = probe
        .iter()
        .filter_map(|probe| probe.http_get.as_ref()?.path.as_ref());
    command
        .chain(path)
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(" ")
}

/// Whether a probe fails without a leader. An HTTP probe of `/v1/status/leader` does not, because
/// Consul always returns 200. Only an exec probe can inspect the response body.
pub fn needs_leader(probe: &Option<Probe>) -> bool {
    let probe_target = probe_target(probe);
    let has_leader_keyword = ["leader", "check ready", "check joined"]
        .iter()
        .any(|word| probe_target.contains(word));
    let can_detect_no_leader = !probe_target.starts_with("/v1/");
    probe_target.contains("operator")
        || has_leader_keyword && can_detect_no_leader
        || VOTER_PROBES.contains(&probe_target.as_str())
        || probe_target == "/joined"
}

/// Finds `OrderedReady` combined with a readiness probe that needs a leader. `wiring.rs` decides
/// whether that is an error or a warning.
pub fn ordered_start(view: &View) -> Option<Finding> {
    let is_parallel =
        view.objects.stateful_set.pod_management_policy.as_deref() == Some("Parallel");
    if is_parallel
        || !needs_leader(&view.objects.container.readiness_probe)
        || !has_multiple_servers(view)
    {
        return None;
    }
    // The field is immutable, so the StatefulSet must be replaced. Its Pods keep running.
    let get = view.kubectl(&format!("get {} -o yaml", view.stateful_set_ref()));
    let replace = view.kubectl("replace --force --cascade=orphan -f -");
    Some(view.finding(
        "",
        format!(
            "# set podManagementPolicy in your manifest too, or the next kubectl apply can \
             fail\n{get} | sed 's/Policy: OrderedReady/Policy: Parallel/' | {replace}"
        ),
    ))
}

/// Finds a readiness probe that lets a rollout continue before the restarted server is a voter.
pub fn readiness_probe(view: &View) -> Option<Finding> {
    let probe = probe_target(&view.objects.container.readiness_probe);
    let checks_voter = ["check ready", "operator"]
        .iter()
        .any(|word| probe.contains(word))
        || VOTER_PROBES.contains(&probe.as_str());
    let has_min_ready_delay = view
        .objects
        .stateful_set
        .min_ready_seconds
        .unwrap_or_default()
        >= MIN_READY_SECONDS;
    // Without a token, convene cannot see whether its server is a voter. That is harmless with
    // per-Pod Services, because the server then remains a voter across restarts.
    let is_ready_too_early = lacks_token(view) && !has_stable_addresses(view);
    // With convene, a rollout is safe regardless of the probe: each server delays its shutdown
    // until the previously restarted server is a voter again. A cluster marker shows that the
    // servers use convene. If it is unknown whether the marker exists, assume that they do.
    let is_rollout_safe = checks_voter || view.has_marker != Some(false);
    if has_min_ready_delay || is_rollout_safe && !is_ready_too_early || !has_multiple_servers(view)
    {
        return None;
    }
    let fix = view.patch(
        &view.stateful_set_ref(),
        &json!({"spec": {"minReadySeconds": MIN_READY_SECONDS}}),
    );
    let details = if is_ready_too_early {
        "with ACLs enabled and no token for convene, a server reports ready before it is a voter"
    } else {
        ""
    };
    Some(view.finding(details, fix))
}

/// Finds an HTTP probe that targets convene on a port where convene does not listen.
pub fn probe_port(view: &View) -> Option<Finding> {
    let probes = [
        &view.objects.container.liveness_probe,
        &view.objects.container.readiness_probe,
    ];
    let http_get = probes
        .into_iter()
        .flatten()
        .find_map(|probe| probe.http_get.as_ref())?;
    let path = http_get.path.as_deref()?;
    let targets_convene = (path == "/live" || VOTER_PROBES.contains(&path))
        && joined_command(&view.objects.container).contains("convene");
    if targets_convene && LaunchMode::of(&view.objects).exits_before_agent() {
        return Some(view.finding(
            "with init or run --exec, no convene process remains to serve HTTP probes",
            "use exec probes with convene check, as in \
             deploy/examples/init-container-selector.yaml",
        ));
    }
    let IntOrString::Int(port) = http_get.port else {
        return None;
    };
    // The value may be `ADDRESS:PORT`.
    let configured_port = convene_option(&view.objects, "probe-port").pop();
    let configured_port =
        configured_port.and_then(|value| value.rsplit(':').next()?.parse::<i32>().ok());
    if let Some(configured_port) =
        configured_port.filter(|configured_port| targets_convene && *configured_port != port)
    {
        return Some(view.finding(
            format!("the probe uses port {port}, but --probe-port is {configured_port}"),
            "use the same port in the probes and in --probe-port",
        ));
    }
    // Any of these can set the port.
    let visible_settings = ["CONVENE_PROBE_PORT", "--probe-port", "envFrom"];
    let manifest = json!(view.objects.container).to_string();
    let is_port_configured = visible_settings
        .iter()
        .any(|setting| manifest.contains(setting));
    let fix = view.patch_container_commands(
        "env",
        &json!([{"name": "CONVENE_PROBE_PORT", "value": port.to_string()}]),
    );
    (targets_convene && !is_port_configured).then(|| view.finding("", fix))
}

pub fn liveness_probe(view: &View) -> Option<Finding> {
    let fix = view.patch_container_commands("livenessProbe", &json!(null));
    needs_leader(&view.objects.container.liveness_probe).then(|| view.finding("", fix))
}

pub fn cpu_limit(view: &View) -> Option<Finding> {
    // Read the limit from a Pod, because a LimitRange can add one that the StatefulSet lacks.
    let containers = view
        .servers
        .iter()
        .filter_map(|server| server.pod.as_ref()?.spec.as_ref())
        .flat_map(|pod| &pod.containers);
    let mut consul = containers.filter(|container| container.name == view.objects.container.name);
    let limit =
        consul.find_map(|container| container.resources.as_ref()?.limits.as_ref()?.get("cpu"))?;
    // Kubernetes normalizes limits below one core to millicores, such as `500m`.
    let limit: u32 = limit.0.strip_suffix('m')?.parse().ok()?;
    let patch = view.patch_container_commands("resources", &json!({"limits": {"cpu": "2"}}));
    let fix = view.helm_fix_or("server.resources.limits.cpu: null", patch);
    (limit < MIN_CPU_MILLICORES).then(|| view.finding("", fix))
}

pub fn host_network_dns(view: &View) -> Option<Finding> {
    let policy = view
        .objects
        .pod_spec
        .dns_policy
        .as_deref()
        .unwrap_or("ClusterFirst");
    let fix =
        view.patch_template_commands(&json!({"spec": {"dnsPolicy": "ClusterFirstWithHostNet"}}));
    (view.objects.pod_spec.host_network == Some(true) && policy == "ClusterFirst")
        .then(|| view.finding("", fix))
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
    let scale = format!(
        "# {UPDATE_MANIFEST_HINT}\n{}",
        view.scale_command(odd_replicas)
    );
    let fix = view.helm_fix_or(&format!("server.replicas: {odd_replicas}"), scale);
    (replicas > 0 && replicas.is_multiple_of(2)).then(|| view.finding("", fix))
}

/// Finds servers that have a PVC but write their data elsewhere, so that the data only appears to
/// be persistent.
pub fn data_outside_volume(view: &View) -> Option<Finding> {
    let objects = &view.objects;
    let data_dir = objects
        .data_directory()
        .filter(|data_dir| data_dir.starts_with('/') && !objects.is_in_memory())?;
    let (pod, raft_dir) = (objects.pod_spec_of(""), Path::new(&data_dir).join("raft"));
    let mounts = || objects.container.volume_mounts.iter().flatten();
    let pvc_mount =
        mounts().find(|mount| objects.claim_templates().any(|name| name == mount.name))?;
    let mut volumes = pod.volumes.iter().flatten();
    // The Raft directory is on the volume with the longest matching mount path.
    let is_persistent = mounts()
        .filter(|mount| raft_dir.starts_with(&mount.mount_path))
        .max_by_key(|mount| mount.mount_path.len())
        .and_then(|mount| volumes.find(|volume| volume.name == mount.name))
        .is_some_and(|volume| !is_temporary(volume));
    let (raft_dir, volume, path) = (raft_dir.display(), &pvc_mount.name, &pvc_mount.mount_path);
    let fix = format!(
        "back up the data with consul snapshot save\n\
         set data_dir or -data-dir to {path}, and do not mount another volume below it. With the \
         Helm chart of convene, remove data_dir from extraConfig and extraArgs\n\
         restore the data with consul snapshot restore"
    );
    let details =
        format!("the data is in {raft_dir}, but the volume {volume} is mounted at {path}");
    (!is_persistent).then(|| view.finding(details, fix))
}

pub fn data_not_persistent(view: &View) -> Option<Finding> {
    if view.objects.keeps_data() || data_outside_volume(view).is_some() {
        return None;
    }
    if view.objects.is_in_memory() {
        return Some(in_memory_finding(view));
    }
    let data_dir = view.objects.data_directory();
    let data_dir = data_dir
        .as_deref()
        .unwrap_or("the data directory of Consul");
    let fix = format!(
        "back up the data with consul snapshot save\n\
         mount a persistent volume at {data_dir}. If you have none, recreate the StatefulSet with \
         volumeClaimTemplates, as in deploy/server/statefulset.yaml\n\
         restore the data with consul snapshot restore"
    );
    Some(view.finding(
        format!("no persistent volume is mounted at {data_dir}"),
        fix,
    ))
}

fn in_memory_finding(view: &View) -> Finding {
    let expect = format!("-bootstrap-expect={}", view.servers.len());
    let join = format!(
        "-retry-join={}",
        view.objects
            .stateful_set
            .service_name
            .as_ref()
            .unwrap_or(&view.name)
    );
    let steps = [
        view.replace_flag_commands("-dev", &["-server", &expect, &join]),
        view.delete_all_pods_command(),
        view.kubectl(&format!("rollout status {}", view.stateful_set_ref())),
    ];
    let fix = format!(
        "{}\n{}\n# restore the data with consul snapshot restore",
        view.snapshot_commands(view.reachable_server()),
        commented_out(&steps.join("\n"))
    );
    view.finding("with -dev, Consul keeps all data only in memory", fix)
}

pub fn claims_deleted(view: &View) -> Option<Finding> {
    let policy = view
        .objects
        .stateful_set
        .persistent_volume_claim_retention_policy
        .as_ref()?;
    [&policy.when_scaled, &policy.when_deleted]
        .into_iter()
        .flatten()
        .find(|when| *when == "Delete")?;
    let patch = view.retain_claims_command();
    Some(view.finding(
        "",
        view.helm_fix_or("server.persistentVolumeClaimRetentionPolicy: null", patch),
    ))
}

pub fn disruption_budget(view: &View) -> Option<Finding> {
    let budgets = view
        .objects
        .budgets
        .get()
        .filter(|_| has_multiple_servers(view))?;
    let labels = view.objects.pod_labels();
    let matching_budgets: Vec<_> = budgets
        .iter()
        .filter(|budget| {
            let selector = budget.spec.clone().and_then(|spec| spec.selector);
            selector
                .and_then(|selector| Selector::try_from(selector).ok())
                .is_some_and(|selector| selector.matches(&labels))
        })
        .collect();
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
        return Some(view.finding(
            format!(
                "{} select the servers, and Kubernetes cannot evict a Pod that has several \
                 PodDisruptionBudgets",
                names.join(" and ")
            ),
            view.kubectl(&format!("delete poddisruptionbudget {redundant}")),
        ));
    }
    let Some(budget) = matching_budgets.first() else {
        let selector = Selector::try_from(view.objects.stateful_set.selector.clone()).ok()?;
        let (name, selector) = (&view.name, quoted(&selector.to_string()));
        let create =
            format!("create poddisruptionbudget {name} --max-unavailable=1 --selector={selector}");
        let fix = view.helm_fix_or(
            "server.disruptionBudget.enabled: true",
            format!("# add it to your manifest too\n{}", view.kubectl(&create)),
        );
        return Some(view.finding("no PodDisruptionBudget selects the servers", fix));
    };
    let status = budget
        .status
        .as_ref()
        .filter(|status| status.expected_pods > 0)?;
    let (servers, required_healthy) = (status.expected_pods, status.desired_healthy);
    let evictable = servers - required_healthy;
    // The budget must allow an eviction. It may allow several only if a majority remains.
    if evictable == 1
        || evictable > 1
            && is_majority(
                required_healthy.unsigned_abs() as usize,
                servers.unsigned_abs() as usize,
            )
    {
        return None;
    }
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
    let patch = view.patch(&object, &json!({ "spec": limit }));
    let fix = view.helm_fix_or("server.disruptionBudget.maxUnavailable: 1", patch);
    Some(Finding::new(
        object,
        format!(
            "this PodDisruptionBudget allows {evictable} of {servers} servers to be evicted at the \
                 same time"
        ),
        fix,
    ))
}

#[cfg(test)]
pub(super) mod tests;
