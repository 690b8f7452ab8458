//! Tests the checks of the StatefulSet and its PodDisruptionBudget.

use crate::checks::Severity::{self, Error, Warning};
use crate::checks::fixtures::*;

pub const CASES: &[CheckCase] = &[
    (
        "UpdateStrategy",
        |view| set_max_unavailable(view, 2),
        |view| set_max_unavailable(view, 1),
    ),
    (
        "HostNetworkDns",
        |view| view.edit_pod_spec(|it| it.host_network = Some(true)),
        |view| {
            view.edit_pod_spec(|it| {
                merge(
                    it,
                    &json!({"hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"}),
                )
            })
        },
    ),
    (
        "OrderedStart",
        |view| view.edit_spec(|it| it.pod_management_policy = None),
        |view| {
            view.edit_spec(|it| it.pod_management_policy = None);
            // This path returns 200 even without a leader, so the probe does not need one.
            let probe = json!({"httpGet": {"path": "/v1/status/leader", "port": 8500}});
            set_own_readiness_probe(view, probe);
            view.edit_spec(|it| it.min_ready_seconds = Some(30));
        },
    ),
    (
        "ProbePort",
        |view| use_http_probe(view, &json!([])),
        |view| {
            use_http_probe(
                view,
                &json!([{"name": "CONVENE_PROBE_PORT", "value": "8510"}]),
            )
        },
    ),
    (
        "LivenessProbe",
        |view| set_liveness_command(view, &["consul", "operator", "raft", "list-peers"]),
        |view| set_liveness_command(view, &["consul", "version"]),
    ),
    (
        "MinReadySeconds",
        |view| view.edit_spec(|it| it.min_ready_seconds = Some(30)),
        |view| view.edit_spec(|it| it.min_ready_seconds = Some(0)),
    ),
    (
        "EvenServers",
        |view| *view = example_cluster(4),
        |view| *view = example_cluster(5),
    ),
    (
        "DataNotPersistent",
        |view| replace_pvc_with(view, json!({"name": "data", "ephemeral": {}})),
        |view| {
            replace_pvc_with(
                view,
                json!({"name": "data", "nfs": {"server": "a", "path": "/"}}),
            )
        },
    ),
    (
        "DataNotPersistent",
        |view| start_from_script(view, "-data-dir=/var/consul"),
        |view| start_from_script(view, "-data-dir /consul/data/deeper"),
    ),
    (
        "DataNotPersistent",
        |view| start_from_script(view, "-data-dir=\"/var/consul\""),
        |view| start_from_script(view, "-data-dir=\"$DIRECTORY\""),
    ),
    (
        "DataNotPersistent",
        |view| use_image(view, "consul:1.15.4", "/data"),
        |view| use_image(view, "consul:1.15.4", "/consul/data"),
    ),
    (
        "DataNotPersistent",
        |view| replace_pvc_with(view, json!({"name": "data", "emptyDir": null})),
        |view| replace_pvc_with(view, json!({"name": "data", "nfs": {}})),
    ),
    (
        "DataNotPersistent",
        |view| use_image(view, "example.org/mirror/consul@sha256:0123", "/data"),
        // This image uses a different data directory.
        |view| use_image(view, "example.org/mirror/consul:1.21.4", "/bitnami/consul"),
    ),
    (
        "DataNotPersistent",
        |view| set_args(view, &["agent", "-dev"]),
        |view| set_args(view, &["agent", "-node=a-dev"]),
    ),
    (
        "DataNotPersistent",
        |view| use_image(view, "consul:1.15.4", "/consul/data/raft"),
        |view| use_image(view, "consul:1.15.4", "/consul/data/"),
    ),
    (
        "ClaimsDeleted",
        |view| set_pvc_retention(view, "Delete"),
        |view| set_pvc_retention(view, "Retain"),
    ),
    (
        "ReadinessProbe",
        |view| set_own_readiness_probe(view, Value::Null),
        // The cluster marker shows that the servers use convene, which makes a rollout safe.
        |view| {
            set_own_readiness_probe(view, Value::Null);
            view.has_marker = Some(true);
        },
    ),
    (
        "DisruptionBudget",
        |view| view.objects.budgets = Known::Is(Vec::new()),
        // The PodDisruptionBudgets could not be read.
        |view| view.objects.budgets = Known::default(),
    ),
    (
        "DisruptionBudget",
        |view| {
            let budgets = known(&mut view.objects.budgets);
            budgets.push(budgets[0].clone());
        },
        |view| {
            let budgets = known(&mut view.objects.budgets);
            let mut unrelated_budget = budgets[0].clone();
            let selector = json!({"matchLabels": {"app.kubernetes.io/name": "other"}});
            merge(
                &mut unrelated_budget,
                &json!({"spec": {"selector": selector}}),
            );
            budgets.push(unrelated_budget);
        },
    ),
    (
        "DisruptionBudget",
        |view| set_budget_condition(view, "SyncFailed"),
        |view| set_budget_condition(view, "InsufficientPods"),
    ),
    (
        "DisruptionBudget",
        |view| require_label_in_budget(view, "batch.kubernetes.io/job-name"),
        |view| require_label_in_budget(view, "statefulset.kubernetes.io/pod-name"),
    ),
    (
        "DisruptionBudget",
        |view| set_budget_min_available(view, 3),
        |view| set_budget_min_available(view, 2),
    ),
    (
        "DisruptionBudget",
        |view| set_budget_min_available(view, 1),
        |view| set_budget_min_available(view, 2),
    ),
    (
        "RescueUnfinished",
        |view| pause_for_rescue(view, "OnDelete"),
        |view| view.rollout.is_on_delete = true,
    ),
    (
        "CpuLimit",
        |view| set_cpu_limit(view, "500m"),
        |view| set_cpu_limit(view, "2"),
    ),
];

pub const FIXES: &[FixCase] = &[
    (
        |view| pause_for_rescue(view, "RollingUpdate"),
        "RollingUpdate",
    ),
    (
        |view| {
            let limit = json!({"maxUnavailable": null, "minAvailable": 1});
            merge(
                &mut known(&mut view.objects.budgets)[0],
                &json!({"spec": limit}),
            );
            set_budget_min_available(view, 1);
        },
        r#"'{"spec":{"minAvailable":2}}'"#,
    ),
    (
        |view| set_args(view, &["sh", "-c", "consul agent -dev -node='a'"]),
        "edit statefulset/consul-server",
    ),
    (
        |view| set_args(view, &["agent", "-dev"]),
        r#"/args/3","value":"-retry-join=consul-server""#,
    ),
    (
        |view| set_args(view, &["agent", "-dev"]),
        "delete pod consul-server-0 consul-server-1 consul-server-2",
    ),
    (
        |view| set_args(view, &["agent", "-dev"]),
        "docs/recovery.md#the-servers-have-different-data",
    ),
    (
        |view| set_args(view, &["sh", "-c", "consul agent -dev -ui"]),
        "-server -bootstrap-expect=3",
    ),
];

fn set_budget_condition(view: &mut View, reason: &str) {
    let condition = json!({"type": "DisruptionAllowed", "status": "False", "reason": reason, "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let change = json!({"status": {"conditions": [condition]}});
    merge(&mut known(&mut view.objects.budgets)[0], &change);
}

fn require_label_in_budget(view: &mut View, label: &str) {
    let selector = json!({"matchExpressions": [{"key": label, "operator": "Exists"}]});
    let change = json!({"spec": {"selector": selector}});
    merge(&mut known(&mut view.objects.budgets)[0], &change);
}

/// Makes the PodDisruptionBudget require `min_available` of the three servers to be available.
fn set_budget_min_available(view: &mut View, min_available: u32) {
    let status = json!({"expectedPods": 3, "desiredHealthy": min_available, "currentHealthy": 3, "disruptionsAllowed": 3 - min_available});
    merge(
        &mut known(&mut view.objects.budgets)[0],
        &json!({ "status": status }),
    );
}

/// Replaces the servers' PersistentVolumeClaims by another volume.
fn replace_pvc_with(view: &mut View, volume: Value) {
    view.edit_spec(|it| it.volume_claim_templates = None);
    view.edit_pod_spec(|it| it.volumes.as_mut().unwrap().push(typed(volume)));
}

/// Switches to another Consul image, with the data volume mounted at `path`.
fn use_image(view: &mut View, image: &str, path: &str) {
    set_args(view, &["agent", "-server"]);
    view.edit_container(|it| it.image = Some(image.to_owned()));
    let mount = json!({"name": "data", "mountPath": path});
    view.edit_container(|it| it.volume_mounts = Some(vec![typed(mount)]));
}

/// Runs the agent under `convene run`, with an HTTP probe and these environment variables.
fn use_http_probe(view: &mut View, variables: &Value) {
    let command = ["convene", "run", "--", "consul", "agent", "-server"];
    view.edit_container(|it| {
        merge(
            it,
            &json!({"command": command, "args": null, "env": variables}),
        )
    });
    let probe = json!({"exec": null, "httpGet": {"path": "/ready", "port": 8510}});
    view.edit_container(|it| merge(it.readiness_probe.as_mut().unwrap(), &probe));
}

/// Simulates a rescue that paused rolling updates, and saved the previous update strategy.
fn pause_for_rescue(view: &mut View, previous_strategy: &str) {
    view.rollout.is_on_delete = true;
    view.rescue_record = Some(RescueRecord {
        strategy: json!({"type": previous_strategy}),
        ..RescueRecord::default()
    });
}

/// Makes the container start the agent from a script, with these flags.
fn start_from_script(view: &mut View, flags: &str) {
    view.edit_container(|it| it.args = Some(vec![format!("consul agent -server {flags}")]));
}

#[test]
fn serving_probe_is_treated_like_ready() {
    for path in ["/ready", "/serving"] {
        let mut view = example_cluster(3);
        use_http_probe(&mut view, &json!([]));
        let probe = json!({"httpGet": {"path": path, "port": 8510}});
        view.edit_container(|it| it.readiness_probe = Some(typed(probe.clone())));
        view.edit_container(|it| it.liveness_probe = Some(typed(probe)));
        view.edit_spec(|it| it.pod_management_policy = None);
        view.has_marker = Some(false);
        let check_names = reported_checks(&view);
        for expected in ["OrderedStart", "ProbePort", "LivenessProbe"] {
            assert!(check_names.contains(&expected), "{path}: {check_names:?}");
        }
        assert!(
            !check_names.contains(&"ReadinessProbe"),
            "{path}: {check_names:?}"
        );
    }
}

#[test]
fn consul_image_without_arguments_persists_no_data() {
    let keeps_data = |image: &str, path: &str| {
        let mount = json!({"name": "data", "mountPath": path});
        let container = json!({"name": "consul", "image": image, "volumeMounts": [mount]});
        let template = json!({"spec": {"containers": [container]}});
        let spec = json!({"selector": {}, "template": template, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
        view_of(typed(json!({ "spec": spec }))).objects.keeps_data()
    };
    assert!(!keeps_data("hashicorp/consul", "/consul/data"));
    assert!(!keeps_data("example.org/consul:1.15.4", "/consul/data"));
    assert!(keeps_data("bitnami/consul:1.21.4", "/bitnami/consul"));
}

#[test]
fn only_the_official_image_is_known_to_default_to_dev() {
    for (image, expected) in [
        ("hashicorp/consul", &[Warning][..]),
        ("example.org/consul", &[]),
    ] {
        let mut view = example_cluster(3);
        let change = json!({"image": image, "command": null, "args": null});
        view.edit_container(|it| merge(it, &change));
        assert_eq!(severities(&view, "DataNotPersistent"), expected, "{image}");
    }
}

#[test]
fn data_outside_the_persistent_volume_is_an_error() {
    let cases: [(&[&str], &[Severity]); 5] = [
        (&[r#"-hcl={"data_dir":"/tmp/consul"}"#], &[Error]),
        (&["-hcl", r#"data_dir = "/var/consul""#], &[Error]),
        (
            &[r#"-hcl=data_dir="/tmp""#, "-data-dir=/consul/data"],
            &[Error],
        ),
        (&[r#"-hcl={"data_dir":"/consul/data/deeper"}"#], &[]),
        (&[r#"-hcl={"log_level":"debug"}"#], &[]),
    ];
    for (flags, expected) in cases {
        let mut view = example_cluster(3);
        let args = flags.iter().map(ToString::to_string);
        view.edit_container(|it| it.args.as_mut().unwrap().extend(args));
        assert_eq!(
            severities(&view, "DataNotPersistent"),
            expected,
            "{flags:?}"
        );
    }

    // A config file sets the directory, so it is known only from the running agent.
    let mut view = example_cluster(3);
    view.objects.data_dir = Some("/tmp/consul".to_owned());
    assert_eq!(severities(&view, "DataNotPersistent"), [Error]);

    let mut view = example_cluster(3);
    let mount = typed(json!({"name": "tmp", "mountPath": "/consul/data/raft"}));
    view.edit_container(|it| it.volume_mounts.as_mut().unwrap().push(mount));
    assert_eq!(severities(&view, "DataNotPersistent"), [Error]);

    // Without a PVC, ephemeral data may be intentional.
    let mut view = example_cluster(3);
    replace_pvc_with(&mut view, json!({"name": "data", "emptyDir": {}}));
    assert_eq!(severities(&view, "DataNotPersistent"), [Warning]);
}

#[test]
fn volume_of_the_image_hides_a_pvc_above_it() {
    for (image, mount_path, data_dir, is_hidden) in [
        ("hashicorp/consul", "/consul", "/consul/data", true),
        ("example.org/consul", "/consul/", "/consul/data/dc1", true),
        ("hashicorp/consul", "/consul/data/", "/consul/data", false),
        ("hashicorp/consul", "/consul", "/consul/data2", false),
        ("hashicorp/consul", "/consul", "/consul", false),
        ("bitnami/consul", "/consul", "/consul/data", false),
        ("example.org/custom", "/consul", "/consul/data", false),
    ] {
        let mut view = example_cluster(3);
        use_image(&mut view, image, mount_path);
        view.objects.data_dir = Some(data_dir.to_owned());
        assert_eq!(
            severities(&view, "DataNotPersistent"),
            is_hidden.then_some(Warning).as_slice(),
            "{image} {mount_path} {data_dir}"
        );
        assert_eq!(view.objects.keeps_data(), !is_hidden);
    }
}

#[test]
fn single_server_cannot_lose_its_leader_or_peers() {
    let mut view = example_cluster(1);
    let mut container = view.objects.container().clone();
    container.resources = typed(json!({"limits": {"cpu": "100m"}}));
    patch_pod(&mut view, 0, json!({"spec": {"containers": [container]}}));
    set_liveness_command(&mut view, &["consul", "operator", "raft", "list-peers"]);
    view.edit_pod_spec(|it| it.host_network = Some(true));
    assert_eq!(reported_checks(&view), [""; 0]);
}

#[test]
fn servers_of_other_stateful_sets_count_toward_the_quorum() {
    let mut view = example_cluster(5);
    view.servers.truncate(2);
    patch_pod(&mut view, 1, json!({"spec": {"nodeName": "node0"}}));
    assert_eq!(reported_checks(&view), [""; 0]);
}

#[test]
fn servers_may_share_the_only_node() {
    let mut view = example_cluster(3);
    for server in &mut view.servers {
        server.node = Some("node0".to_owned());
    }
    for expected in [&[][..], &["SameNode"]] {
        known(&mut view.objects.nodes).push(typed(json!({})));
        assert_eq!(reported_checks(&view), expected);
    }
}

#[test]
fn readiness_probe_is_irrelevant_without_rollouts() {
    let mut view = example_cluster(3);
    set_own_readiness_probe(&mut view, Value::Null);
    view.rollout.is_on_delete = true;
    assert_eq!(reported_checks(&view), [""; 0]);
}

#[test]
fn dns_matters_only_if_discovery_or_a_script_depends_on_it() {
    let cases: [(ViewMutation, bool); 5] = [
        (|_| (), false),
        (|view| view.has_marker = Some(false), true),
        (
            |view| add_env_var(view, "CONVENE_DISCOVER", "dns:consul-server"),
            true,
        ),
        (|view| set_args(view, &["agent", "-server"]), true),
        (
            |view| {
                let wait = json!({"name": "wait", "command": ["nslookup", "consul-server"]});
                view.edit_pod_spec(|it| it.init_containers = Some(vec![typed(wait)]));
            },
            true,
        ),
    ];
    for (number, (change, needs_dns)) in cases.into_iter().enumerate() {
        let mut view = example_cluster(3);
        view.has_marker = Some(true);
        view.edit_pod_spec(|it| it.host_network = Some(true));
        patch_service(
            &mut view.objects.headless,
            json!({"spec": {"publishNotReadyAddresses": false}}),
        );
        change(&mut view);
        for check in ["HeadlessService", "HostNetworkDns"] {
            assert_eq!(
                reported_checks(&view).contains(&check),
                needs_dns,
                "case {number}"
            );
        }
    }
}

fn set_max_unavailable(view: &mut View, count: u32) {
    let strategy = json!({"rollingUpdate": {"maxUnavailable": count}});
    view.edit_spec(|it| it.update_strategy = Some(typed(strategy)));
}

#[test]
fn paused_updates_are_reported_with_their_rescue() {
    let view = changed(example_cluster(3), |view| {
        pause_for_rescue(view, "RollingUpdate")
    });
    assert_eq!(
        reported_checks(&view),
        ["RescueUnfinished", "UpdatesPaused"]
    );
}

#[test]
fn running_pod_without_the_templates_volume_is_named_and_never_deleted() {
    let mut view = example_cluster(3);
    for number in [1, 2] {
        patch_pod(
            &mut view,
            number,
            json!({"spec": {"volumes": [{"name": "data", "emptyDir": {}}]}}),
        );
    }
    assert_eq!(reported_checks(&view), ["DataNotPersistent"]);
    let finding = findings(&view).remove(0).1;
    assert_eq!(finding.object, "pod/consul-server-1 pod/consul-server-2");
    assert!(
        finding
            .fix
            .to_string()
            .contains("docs/storage.md#add-volumes")
    );
    for fix in [
        finding.fix.to_string(),
        super::commands::delete_all_pods(&view).to_string(),
    ] {
        assert!(!fix.contains("kubectl"), "{fix}");
    }
}
