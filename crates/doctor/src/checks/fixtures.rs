//! A healthy cluster built from `deploy/server`, and the mutations that the checks' tests share.

#[path = "../../../cluster/src/fixtures.rs"]
mod shared;

use super::{Check, Severity};
pub use super::{Finding, examine};
pub use crate::show;
pub use convene_cluster::collect::{self, view_of};
use convene_cluster::model;
use convene_cluster::model::RuntimeConfig;
pub use convene_cluster::model::*;
pub use convene_kubernetes::LogLine;
pub use convene_report::Reason;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Event, Pod, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde::Serialize;
use serde::de::DeserializeOwned;
pub use serde_json::{Value, json};
pub use shared::*;
use std::net::SocketAddr;
use std::sync::LazyLock;

/// A change that a test applies to a healthy cluster.
pub type ViewMutation = fn(&mut View);
/// A check's name, a fault that only this check reports, and a similar but harmless change that no
/// check reports.
pub type CheckCase = (&'static str, ViewMutation, ViewMutation);
/// A fault, and a substring of its expected fix.
pub type FixCase = (ViewMutation, &'static str);

pub const NOW: &str = "2026-01-01T12:00:00Z";
pub const LONG_AGO: &str = "2026-01-01T11:50:00Z";
pub const JUST_NOW: &str = "2026-01-01T11:59:50Z";
pub const TWO_MINUTES_AGO: &str = "2026-01-01T11:58:00Z";
pub const VERSION: &str = "0.1.0 (commit 0123abcd)";
pub const RESCUE: &str = "convene rescue --namespace=default consul-server";
pub const ATTACH_FAILED: &str = "AttachVolume.Attach failed for volume \"pv-1\"";

/// Builds the view of a healthy cluster from its Kubernetes objects.
pub fn healthy_cluster(
    stateful_set: Value,
    services: Vec<Service>,
    budgets: Vec<PodDisruptionBudget>,
) -> View {
    let object: StatefulSet = typed(stateful_set);
    let mut view = view_of(object);
    view.now = NOW.parse().unwrap();
    (view.kubectl.namespace, view.has_marker) = ("default".to_owned(), Some(false));
    let service = |name: &str| {
        let mut candidates = services.iter();
        Known::Is(
            candidates
                .find(|service| service.metadata.name.as_deref() == Some(name))
                .cloned(),
        )
    };
    let names: Vec<_> = view
        .servers
        .iter()
        .map(|server| server.name.clone())
        .collect();
    let raft = names.iter().enumerate().map(|(number, name)| {
        typed::<RaftServer>(json!({
            "ID": format!("id-{name}"), "Node": name, "Address": address(number), "Leader": number == 0, "Voter": true
        }))
    });
    let members = names.iter().enumerate().map(|(number, name)| {
        let tags = json!({"id": format!("id-{name}")});
        typed::<Member>(
            json!({"Name": name, "Addr": address(number).ip(), "Status": 1, "Tags": tags}),
        )
    });
    let agent = AgentState {
        leader: Some(address(0)),
        commits_writes: Some(true),
        peers: (0..names.len()).map(address).collect(),
        last_log: Some((2, 100)),
        cluster_id: Some("one".to_owned()),
        raft: Some(raft.collect()),
        members: Some(members.collect()),
        runtime_config: Some(RuntimeConfig {
            allows_anonymous_access: true,
            ports_without_certificate: vec![8500],
            alive_members: Some(names.len()),
            ..RuntimeConfig::default()
        }),
        ..AgentState::default()
    };
    let template = view.objects.stateful_set().template.clone();
    for (number, name) in names.iter().enumerate() {
        let server = &mut view.servers[number];
        let mut spec = view.objects.pod_spec_of(name);
        spec.containers[0].image = Some("hashicorp/consul:1.22.6".to_owned());
        server.pod = Some(Pod {
            metadata: template.metadata.clone().unwrap(),
            spec: Some(spec),
            status: None,
        });
        (server.service, server.agent) = (service(name), Known::Is(agent.clone()));
        (server.log, server.warning_events) = (Known::Is(Vec::new()), Known::Is(Vec::new()));
        (server.node_id, server.disk) = (
            Some(format!("id-{name}")),
            Known::Is(DiskState {
                has_raft_dir: true,
                ..DiskState::default()
            }),
        );
        let change = json!({
            "metadata": {"labels": {"statefulset.kubernetes.io/pod-name": name}},
            "spec": {"nodeName": format!("node{number}")},
            "status": {
                "phase": "Running",
                "conditions": [{"type": "Ready", "status": "True"}],
                "podIPs": [{"ip": address(number).ip()}],
            },
        });
        patch_pod(&mut view, number, change);
    }
    let objects = &mut view.objects;
    objects.headless = service(objects.stateful_set().service_name.as_ref().unwrap());
    (objects.services, objects.budgets) = (Known::Is(services), Known::Is(budgets));
    objects.ingresses = Known::Is(Vec::new());
    objects.roles = Known::Is(Vec::new());
    (objects.warning_events, objects.claims) = (Known::Is(Vec::new()), Known::Is(Vec::new()));
    (objects.nodes, objects.all_pods) = (Known::Is(Vec::new()), Known::Is(Vec::new()));
    (objects.backups, objects.policies) = (Known::Is(Vec::new()), Known::Is(Vec::new()));
    view
}

/// Returns the Raft address of server `number`.
pub fn address(number: usize) -> SocketAddr {
    format!("10.244.0.{number}:8300").parse().unwrap()
}

/// Returns the findings, and asserts that no output format would reveal a secret.
pub fn findings(view: &View) -> Vec<(&'static Check, Finding)> {
    let secret_view = with_secrets(view);
    let report = examine(&secret_view);
    assert_no_secret(&show::report(&secret_view, &report, VERSION));
    assert_no_secret(&show::report_json(&secret_view, &report, VERSION).to_string());
    examine(view).findings
}

pub fn manifests<T: DeserializeOwned>(text: &str) -> Vec<T> {
    serde_saphyr::from_multiple::<Value>(text)
        .unwrap()
        .into_iter()
        .map(typed)
        .collect()
}

/// A healthy cluster built from the manifests in `deploy/server`.
pub fn example_cluster(replicas: u32) -> View {
    // Hundreds of cases start from this cluster, and parsing YAML is slow in a debug build.
    static THREE_SERVERS: LazyLock<View> = LazyLock::new(|| read_example_cluster(3));
    match replicas {
        3 => THREE_SERVERS.clone(),
        _ => read_example_cluster(replicas),
    }
}

fn read_example_cluster(replicas: u32) -> View {
    let mut stateful_set: Value =
        manifests(include_str!("../../../../deploy/server/statefulset.yaml")).remove(0);
    stateful_set["spec"]["replicas"] = json!(replicas);
    let services = manifests(include_str!("../../../../deploy/server/services.yaml"));
    healthy_cluster(
        stateful_set,
        services,
        manifests(include_str!(
            "../../../../deploy/server/pod-disruption-budget.yaml"
        )),
    )
}

/// Returns the names of the checks that have findings.
pub fn reported_checks(view: &View) -> Vec<&'static str> {
    findings(view)
        .into_iter()
        .map(|(check, _)| check.reason)
        .collect()
}

pub fn agents(view: &mut View) -> impl Iterator<Item = &mut AgentState> {
    let servers = view
        .servers
        .iter_mut()
        .filter(|server| server.agent.get().is_some());
    servers.map(|server| known(&mut server.agent))
}

pub fn runtime_config(view: &mut View, number: usize) -> &mut RuntimeConfig {
    agent(view, number).runtime_config.as_mut().unwrap()
}

/// Replaces convene's readiness probe, and accepts the wrong answers that this can cause.
pub fn set_own_readiness_probe(view: &mut View, probe: Value) {
    view.edit_container(|it| it.readiness_probe = typed(probe));
    add_env_var(view, "CONVENE_REFUSE_READS_UNTIL_READY", "false");
}

/// Adds a live member to the gossip pool. It is a client unless the servers' list names it.
pub fn add_gossip_member(view: &mut View) {
    for number in 0..view.servers.len() {
        *runtime_config(view, number).alive_members.as_mut().unwrap() += 1;
    }
}

/// Applies a merge patch to a server's Pod.
pub fn patch_pod(view: &mut View, number: usize, change: Value) {
    change_pod(&mut view.servers[number], &change);
}

/// Applies a merge patch to the Pod, and updates the fields of `server` that are derived from it.
pub fn change_pod(server: &mut Server, change: &Value) {
    merge(server.pod.as_mut().unwrap(), change);
    collect::pod::read(server, "consul", None, NOW.parse().unwrap());
}

pub fn patch_service(service: &mut Known<Option<Service>>, change: Value) {
    merge(known(service).as_mut().unwrap(), &change);
}

pub fn lose_leader(view: &mut View) {
    agents(view).for_each(|agent| (agent.leader, agent.commits_writes) = (None, Some(false)));
}

/// Marks a Pod as not ready, with the warning Event that convene emits while waiting. The agent
/// is unreachable, because it has not started.
pub fn set_waiting(server: &mut Server, since: &str, reason: Reason) {
    let condition = json!({"type": "Ready", "status": "False", "lastTransitionTime": since});
    change_pod(server, &json!({"status": {"conditions": [condition]}}));
    server.warning_events = Known::Is(vec![convene_warning(reason)]);
    server.probe_failure = Some(reason.to_string());
    server.agent = Known::default();
}

pub fn convene_warning(reason: Reason) -> Event {
    typed(json!({
        "metadata": {}, "involvedObject": {}, "reason": reason.to_string(), "message": "m", "source": {"component": "convene"}
    }))
}

/// Enables ACLs with a default-deny policy.
pub fn enable_acls(view: &mut View) {
    agents(view).for_each(|agent| {
        agent
            .runtime_config
            .as_mut()
            .unwrap()
            .allows_anonymous_access = false
    });
}

pub fn add_env_var(view: &mut View, name: &str, value: &str) {
    let variable = typed(json!({"name": name, "value": value}));
    view.edit_container(|it| it.env.get_or_insert_default().push(variable));
}

/// Adds a PVC to the Pod of server 0. `metadata` is the PVC's metadata, except for the name.
pub fn add_claim(view: &mut View, mut metadata: Value) {
    let name = format!("data-{}", view.servers[0].name);
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": name}});
    patch_pod(view, 0, json!({"spec": {"volumes": [volume]}}));
    metadata["name"] = json!(name);
    let claim = json!({"metadata": metadata, "spec": {"volumeName": "pv-0"}});
    known(&mut view.objects.claims).push(typed(claim));
}

pub fn set_args(view: &mut View, args: &[&str]) {
    let args = args.iter().map(ToString::to_string).collect();
    view.edit_container(|it| (it.command, it.args) = (None, Some(args)));
}

/// Returns a Kubernetes Event that has only a message.
pub fn warning(message: &str) -> Event {
    typed(json!({"metadata": {}, "involvedObject": {}, "message": message}))
}

/// Puts server 1 into CrashLoopBackOff, with `message` as its log.
pub fn crash(view: &mut View, message: &str) {
    let state = json!({"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 5m0s"}});
    set_container_state(view, state, json!({"terminated": {"exitCode": 1}}));
    view.servers[1].agent = Known::default();
    log(view, message);
}

/// Makes server 1 unschedulable.
pub fn make_unschedulable(view: &mut View, message: &str) {
    let condition = json!({"type": "PodScheduled", "status": "False", "message": message});
    patch_pod(view, 1, json!({"status": {"conditions": [condition]}}));
}

/// Adds deploy/components/secure, which creates the Secrets and tokens.
pub fn add_consul_secure(view: &mut View) {
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    view.objects.consul_secure_pod = Some(typed(ready));
    let secret = json!({"secret": {"name": "consul-gossip"}});
    let volume = json!({"name": "config", "projected": {"sources": [secret]}});
    view.edit_pod_spec(|it| it.volumes.as_mut().unwrap()[0] = typed(volume));
}

/// Sets the CPU limit of server 1.
pub fn set_cpu_limit(view: &mut View, limit: &str) {
    let mut container = view.objects.container().clone();
    container.resources = typed(json!({"limits": {"cpu": limit}}));
    patch_pod(view, 1, json!({"spec": {"containers": [container]}}));
}

/// Makes server 1 log a line repeatedly, for over a minute and until now.
pub fn log(view: &mut View, message: &str) {
    log_at(view, &["2026-01-01T11:58:40Z", JUST_NOW], message);
}

/// Replaces the log of server 1 with the lines of `message`, repeated at each of `times`.
pub fn log_at(view: &mut View, times: &[&str], message: &str) {
    let lines_at = |time: &&str| {
        let time = time.parse().unwrap();
        let lines = message.lines().map(str::to_owned);
        lines.map(move |text| LogLine { time, text })
    };
    view.servers[1].log = Known::Is(times.iter().flat_map(lines_at).collect());
}

/// Enables autopilot's dead server cleanup.
pub fn enable_autopilot_cleanup(view: &mut View, convene_can_remove_peers: bool) {
    agent(view, 0).cleanup_dead_servers = Some(true);
    runtime_config(view, 0).convene_can_remove_peers = convene_can_remove_peers;
}

/// Sets the current and last state of server 1's container.
pub fn set_container_state(view: &mut View, state: Value, last_state: Value) {
    let status = json!({"name": "consul", "state": state, "lastState": last_state});
    patch_pod(view, 1, json!({"status": {"containerStatuses": [status]}}));
}

pub fn set_liveness_command(view: &mut View, command: &[&str]) {
    view.edit_container(|it| {
        merge(
            it.liveness_probe.as_mut().unwrap(),
            &json!({"exec": {"command": command}, "httpGet": null}),
        )
    });
}

pub fn set_pvc_retention(view: &mut View, policy: &str) {
    let policy = Some(typed(json!({ "whenScaled": policy })));
    view.edit_spec(|it| it.persistent_volume_claim_retention_policy = policy);
}

/// Makes server 1 unschedulable, and binds its volume to `node`. The volume of server 0 is bound to
/// `node0`.
pub fn bind_volume_to(view: &mut View, node: &str) {
    for (server, node) in view.servers.iter_mut().zip(["node0", node]) {
        let nodes = Known::Is(Some(format!("kubernetes.io/hostname in ({node})")));
        server.storage = Storage::Claim(Claim {
            nodes,
            ..Claim::default()
        });
    }
    make_unschedulable(view, "1 node(s) didn't match pod anti-affinity rules");
    view.servers[1].node = None;
}

pub fn make_all_unreachable(view: &mut View) {
    for server in &mut view.servers {
        server.agent = Known::default();
    }
}

pub fn set_all_waiting(view: &mut View, reason: Reason) {
    for server in &mut view.servers {
        set_waiting(server, JUST_NOW, reason);
    }
}

/// Returns the severities of all findings, and asserts that they all come from the check `reason`.
pub fn severities(view: &View, reason: &str) -> Vec<Severity> {
    let all_findings = findings(view).into_iter();
    all_findings
        .inspect(|(check, _)| assert_eq!(check.reason, reason))
        .map(|(check, _)| check.severity)
        .collect()
}

/// Replaces a server's Pod with one created at `created`, whose container is waiting for `reason`.
/// `message` is the text of the Pod's only Event.
pub fn replace_pod(view: &mut View, number: usize, created: &str, reason: &str, message: &str) {
    let ready = json!({"type": "Ready", "status": "False", "lastTransitionTime": created});
    let container = json!({"name": "consul", "state": {"waiting": {"reason": reason}}});
    let change = json!({
        "metadata": {"creationTimestamp": created},
        "status": {"phase": "Pending", "conditions": [ready], "containerStatuses": [container]},
    });
    patch_pod(view, number, change);
    let mut event = warning(message);
    event.reason = Some("Failed".to_owned());
    let server = &mut view.servers[number];
    (server.warning_events, server.agent) = (Known::Is(vec![event]), Known::default());
}

/// Whether any finding's fix contains `text`.
pub fn advises(view: &View, text: &str) -> bool {
    (findings(view).iter()).any(|(_, finding)| finding.fix.to_string().contains(text))
}

/// Applies a JSON merge patch to an object.
pub fn merge<T: Serialize + DeserializeOwned>(object: &mut T, change: &Value) {
    let mut value = json!(object);
    json_patch::merge(&mut value, change);
    *object = typed(value);
}

/// Makes `convene discover` report `reason` in every Pod.
pub fn set_diagnosis(view: &mut View, reason: &str) {
    for server in &mut view.servers {
        server.diagnoses = Some(vec![Diagnosis {
            reason: reason.to_owned(),
            message: "the fix".to_owned(),
            is_unauthorized: false,
        }]);
    }
}
