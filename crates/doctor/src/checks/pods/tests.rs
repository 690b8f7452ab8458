//! Tests the checks of the servers' Pods.

use crate::checks::fixtures::*;

pub const CASES: &[CheckCase] = &[
    (
        "ClusterMarkerRefused",
        |view| set_all_waiting(view, Reason::ClusterMarkerRefused),
        |view| {
            view.servers[0].warning_events =
                Known::Is(vec![convene_warning(Reason::ClusterMarkerRefused)])
        },
    ),
    (
        "Unprotected",
        |view| view.servers[1].is_unprotected = Some(true),
        |view| view.servers[1].is_unprotected = Some(false),
    ),
    (
        "Unprotected",
        record_unclear_config,
        // The configuration has been repaired since the Event was recorded.
        |view| {
            record_unclear_config(view);
            view.servers[1].is_unprotected = Some(false);
        },
    ),
    (
        "PodNotRunning",
        |view| set_container_waiting(view, "ImagePullBackOff"),
        |view| set_container_waiting(view, "ContainerCreating"),
    ),
    (
        "PodNotRunning",
        |view| fail_volume_mount(view, "secret \"consul-tls\" not found"),
        |view| fail_volume_mount(view, "failed to sync secret cache"),
    ),
    (
        "PodNotRunning",
        |view| view.servers[1].pod = None,
        // A new cluster, whose third Pod does not exist yet.
        |view| {
            set_waiting(&mut view.servers[1], JUST_NOW, Reason::PeerUnknown);
            view.servers[2] = Server {
                name: "consul-server-2".to_owned(),
                service: view.servers[2].service.clone(),
                ..Server::default()
            };
        },
    ),
    (
        "PodNotRunning",
        |view| make_unschedulable(view, "pod has unbound immediate PersistentVolumeClaims"),
        |view| {
            make_unschedulable(view, "pod has unbound immediate PersistentVolumeClaims");
            let created = json!({"creationTimestamp": JUST_NOW});
            patch_pod(view, 1, json!({ "metadata": created }));
        },
    ),
    (
        "VolumesEmpty",
        |view| {
            view.has_marker = Some(true);
            set_all_waiting(view, Reason::ClusterMarkerExists)
        },
        |view| set_waiting(&mut view.servers[1], JUST_NOW, Reason::ClusterMarkerExists),
    ),
    (
        "RaftLogMissing",
        |view| set_waiting(&mut view.servers[1], JUST_NOW, Reason::RaftLogMissing),
        |view| set_waiting(&mut view.servers[1], JUST_NOW, Reason::ClusterMarkerExists),
    ),
    (
        "VolumeOfAnotherCluster",
        |view| {
            // Without a Role, there is no Event.
            let server = &mut view.servers[1];
            set_waiting(server, JUST_NOW, Reason::VolumeOfAnotherCluster);
            server.warning_events = Known::Is(Vec::new());
            server.probe_failure = Some("VolumeOfAnotherCluster: waiting".to_owned());
        },
        |view| set_waiting(&mut view.servers[1], JUST_NOW, Reason::VolumeOutdated),
    ),
    (
        "Sidecar",
        |view| set_container_name(view, "istio-proxy"),
        |view| set_container_name(view, "exporter"),
    ),
    (
        "ClaimTerminating",
        |view| add_claim(view, json!({"deletionTimestamp": "2026-01-01T00:00:00Z"})),
        |view| add_claim(view, json!({})),
    ),
    (
        "SameNode",
        |view| patch_pod(view, 1, json!({"spec": {"nodeName": "node0"}})),
        |view| {
            *view = example_cluster(5);
            patch_pod(view, 3, json!({"spec": {"nodeName": "node3"}}));
            patch_pod(view, 4, json!({"spec": {"nodeName": "node3"}}));
        },
    ),
    (
        "PodNotRunning",
        |view| bind_volume_to(view, "node1"),
        |_| (),
    ),
];

pub const FIXES: &[FixCase] = &[
    (
        |view| {
            allow_shared_nodes(view);
            // The leader is consul-server-0.
            patch_pod(view, 1, json!({"spec": {"nodeName": "node0"}}));
        },
        "delete pod consul-server-1",
    ),
    (
        |view| {
            view.edit_pod_spec(|it| it.affinity = None);
            patch_pod(view, 1, json!({"spec": {"nodeName": "node0"}}));
        },
        // The manifest spreads the servers over zones but not over nodes, so the fix adds that
        // rule.
        "preferredDuringSchedulingIgnoredDuringExecution",
    ),
    (
        |view| {
            make_unschedulable(view, "3 node(s) didn't match pod anti-affinity rules");
        },
        "apply deploy/components/one-node",
    ),
    (
        |view| {
            allow_shared_nodes_by_spread_constraint(view);
            make_unschedulable(view, "3 node(s) didn't match pod anti-affinity rules");
        },
        r#"{"requiredDuringSchedulingIgnoredDuringExecution":null}"#,
    ),
    (
        |view| {
            forbid_pod_creation(
                view,
                "unable to validate against any security context constraint",
            )
        },
        "openshift",
    ),
    (
        |view| forbid_pod_creation(view, "serviceaccount \"consul\" not found"),
        "create the missing object",
    ),
    (
        |view| fail_volume_mount(view, "secret \"consul-tls\" not found"),
        "create the missing object",
    ),
    (
        |view| make_unschedulable(view, "3 node(s) had volume node affinity conflict"),
        "# only if the node",
    ),
    (
        |view| make_unschedulable(view, "Insufficient cpu"),
        "describe statefulset/consul-server pod/consul-server-1",
    ),
    (
        |view| {
            forbid_pod_creation(
                view,
                "violates PodSecurity \"restricted:latest\": runAsNonRoot != true",
            )
        },
        "securityContext",
    ),
];

/// Makes server 1 wait for a volume mount, and adds the kubelet's Event about the failure.
fn fail_volume_mount(view: &mut View, message: &str) {
    set_container_waiting(view, "ContainerCreating");
    let message = format!("MountVolume.SetUp failed for volume \"tls\" : {message}");
    view.servers[1].warning_events = Known::Is(vec![warning(&message)]);
}

/// Simulates that Kubernetes refuses to create the Pod of server 1.
fn forbid_pod_creation(view: &mut View, why: &str) {
    view.servers[1].pod = None;
    view.objects.warning_events = Known::Is(vec![warning(&format!(
        "create Pod a in StatefulSet b failed error: pods \"a\" is forbidden: {why}"
    ))]);
}

/// Applies deploy/components/one-node, which lets servers share a node.
fn allow_shared_nodes(view: &mut View) {
    view.edit_pod_spec(|it| it.affinity = None);
    let rule = json!({"weight": 100, "podAffinityTerm": {"topologyKey": "kubernetes.io/hostname"}});
    let rules = json!({"preferredDuringSchedulingIgnoredDuringExecution": [rule]});
    view.edit_pod_spec(|it| it.affinity = Some(typed(json!({"podAntiAffinity": rules}))));
}

/// Lets the servers share a node, with a topology spread constraint instead of an anti-affinity.
/// The required anti-affinity rule of deploy/server stays in place, because
/// `kubectl apply` does not remove a rule that was added with `kubectl patch`.
fn allow_shared_nodes_by_spread_constraint(view: &mut View) {
    let rule = json!({"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway"});
    view.edit_pod_spec(|it| it.topology_spread_constraints = Some(vec![typed(rule)]));
}

/// Puts the container of server 1 into the `waiting` state.
fn set_container_waiting(view: &mut View, reason: &str) {
    set_container_state(view, json!({"waiting": {"reason": reason}}), Value::Null);
}

fn set_container_name(view: &mut View, name: &str) {
    patch_pod(view, 0, json!({"spec": {"containers": [{"name": name}]}}));
}

/// Records a `ConfigurationUnclear` Event for server 1.
fn record_unclear_config(view: &mut View) {
    view.servers[1].warning_events = Known::Is(vec![convene_warning(Reason::ConfigurationUnclear)]);
}

#[test]
fn unbound_pvc_fix_depends_on_storage_class() {
    let finding = |classes: Value, requested_class: Value| {
        let mut view = example_cluster(3);
        make_unschedulable(
            &mut view,
            "pod has unbound immediate PersistentVolumeClaims",
        );
        view.objects.storage_classes = typed::<Option<_>>(classes).ok_or("forbidden").into();
        let change = json!({"spec": {"storageClassName": requested_class}});
        view.edit_spec(|it| merge(&mut it.volume_claim_templates.as_mut().unwrap()[0], &change));
        findings(&view).remove(0).1
    };
    let local_path_class = |is_default: &str| {
        let annotations = json!({"storageclass.kubernetes.io/is-default-class": is_default});
        json!([{"metadata": {"name": "local-path", "annotations": annotations}, "provisioner": "any"}])
    };
    let suggests_annotation = |classes: Value, requested_class: Value| {
        let fix = finding(classes, requested_class).fix.to_string();
        fix.contains("annotate storageclass local-path")
    };
    assert!(suggests_annotation(local_path_class("false"), json!(null)));
    assert!(!suggests_annotation(
        local_path_class("false"),
        json!("fast")
    ));
    let message = finding(local_path_class("true"), json!("fast")).message;
    assert!(
        message.contains("fast") && message.contains("local-path"),
        "{message}"
    );
    for (classes, requested_class) in [
        (local_path_class("true"), json!(null)),
        (local_path_class("false"), json!("local-path")),
        (local_path_class("false"), json!("")),
        // RBAC forbids listing StorageClasses.
        (json!(null), json!(null)),
        (json!(null), json!("fast")),
    ] {
        let unbound_finding = finding(classes, requested_class);
        assert!(
            unbound_finding.fix.to_string().contains("describe pvc"),
            "{unbound_finding:?}"
        );
    }
}

#[test]
fn crash_finding_quotes_last_log_lines() {
    let mut view = example_cluster(3);
    crash(
        &mut view,
        "==> failed to parse /consul/config/a.json: 1 error occurred:\n\t* invalid config key dataDir\n\n",
    );
    let finding = findings(&view).remove(0).1;
    assert!(
        finding.message.contains("invalid config key dataDir"),
        "{finding:?}"
    );
}

#[test]
fn crash_finding_quotes_the_line_with_the_cause() {
    let trace = "goroutine 1 [running]:\nmain.main()\n\t/consul/main.go:53 +0x1\nexit";
    for message in [
        format!("[ERROR] agent: earlier\npanic: CAUSE\n\n{trace}"),
        "[ERROR] agent: Error starting agent:\n  error=\n  | 1 error:\n  | CAUSE\n[INFO] a\nb\nc"
            .into(),
        format!("flag provided but not defined: -CAUSE\nUsage:\n{trace}"),
    ] {
        let mut view = example_cluster(3);
        crash(&mut view, &message);
        let finding = findings(&view).remove(0).1;
        assert!(finding.message.ends_with("CAUSE"), "{finding:?}");
    }
    let mut view = example_cluster(3);
    crash(&mut view, "[ERROR] agent: earlier");
    let state = json!({"waiting": {"reason": "ErrImagePull", "message": "CAUSE"}});
    set_container_state(&mut view, state, json!({"terminated": {"exitCode": 1}}));
    assert!(findings(&view)[0].1.message.ends_with("CAUSE"));
}

/// Fast failover marks an unresponsive server's Pod as not ready, with the reason `ServerSilent`.
#[test]
fn pod_marked_by_fast_failover_is_still_running() {
    for (reason, expect_running) in [("ServerSilent", true), ("", false)] {
        let mut view = example_cluster(3);
        let conditions = json!([
            {"type": "Ready", "status": "False", "reason": reason},
            {"type": "ContainersReady", "status": "True"},
        ]);
        patch_pod(&mut view, 1, json!({"status": {"conditions": conditions}}));
        let is_running = view.servers[1].state == PodState::Running;
        assert_eq!(is_running, expect_running);
    }
}

#[test]
fn replicas_are_reduced_only_if_the_last_servers_have_no_node() {
    for (unscheduled_ordinal, expect_scale_down) in [(2, true), (1, false)] {
        let mut view = example_cluster(3);
        allow_shared_nodes_by_spread_constraint(&mut view);
        let message = "3 node(s) didn't match pod anti-affinity rules";
        let condition = json!({"type": "PodScheduled", "status": "False", "message": message});
        patch_pod(
            &mut view,
            unscheduled_ordinal,
            json!({"spec": {"nodeName": null}, "status": {"conditions": [condition]}}),
        );
        let fix = findings(&view).remove(0).1.fix.to_string();
        assert_eq!(fix.contains("--replicas=2"), expect_scale_down, "{fix}");
    }
}

#[test]
fn blocked_init_container_finding_quotes_last_log_line() {
    let mut view = example_cluster(3);
    set_waiting(&mut view.servers[1], LONG_AGO, Reason::PeerUnknown);
    let init = |name, id| json!({"name": name, "containerID": id, "state": {"running": {}}});
    let conditions = json!([
        {"type": "Initialized", "status": "False"},
        {"type": "Ready", "status": "False", "lastTransitionTime": LONG_AGO},
    ]);
    let init_statuses = [
        init("proxy", json!("a")),
        init("convene", json!("b")),
        init("later", Value::Null),
    ];
    patch_pod(
        &mut view,
        1,
        json!({"status": {"conditions": conditions, "initContainerStatuses": init_statuses}}),
    );
    log(&mut view, "earlier\nCAUSE");
    let server = &mut view.servers[1];
    let (name, log) = (
        collect::pod::blocking_init_container(server).unwrap(),
        server.log.items_or_empty().to_vec(),
    );
    assert_eq!(name, "convene");
    (server.init, server.probe_failure) = (
        Some(InitContainer {
            name,
            log,
            runs_convene: true,
        }),
        None,
    );
    assert_eq!(reported_checks(&view), ["PodNotReady"]);
    assert!(findings(&view)[0].1.message.ends_with("CAUSE"));
}

#[test]
fn privileged_port_error_is_not_mistaken_for_file_permissions() {
    let mut view = example_cluster(3);
    crash(&mut view, "listen udp 0.0.0.0:53: bind: permission denied");
    assert_eq!(reported_checks(&view), ["PodNotRunning"]);
    assert!(
        findings(&view)[0]
            .1
            .fix
            .to_string()
            .contains("ip_unprivileged_port")
    );
}

#[test]
fn pod_is_slow_rather_than_stuck_only_if_new_and_without_a_permanent_error() {
    let user_secret_missing = "failed for volume \"a\" : secret \"own\" not found";
    // `consul-secure` will create this Secret.
    let generated_secret_missing = "failed for volume \"a\" : secret \"consul-gossip\" not found";
    for (created, reason, message, is_slow_to_start) in [
        (JUST_NOW, "ContainerCreating", ATTACH_FAILED, true),
        (TWO_MINUTES_AGO, "ContainerCreating", ATTACH_FAILED, true),
        (
            TWO_MINUTES_AGO,
            "PodInitializing",
            generated_secret_missing,
            true,
        ),
        (LONG_AGO, "ContainerCreating", ATTACH_FAILED, false),
        (
            TWO_MINUTES_AGO,
            "ContainerCreating",
            user_secret_missing,
            false,
        ),
        (JUST_NOW, "ImagePullBackOff", "", false),
        (JUST_NOW, "CreateContainerConfigError", "", false),
    ] {
        let mut view = example_cluster(3);
        add_consul_secure(&mut view);
        replace_pod(&mut view, 1, created, reason, message);
        let actual = view.is_slow_to_start(&view.servers[1]);
        assert_eq!(actual, is_slow_to_start, "{created} {reason} {message}");
    }
}

#[test]
fn init_container_is_slow_rather_than_stuck_unless_it_crashes_or_runs_convene() {
    for (restarts, runs_convene, is_slow_to_start) in
        [(0, false, true), (1, false, false), (0, true, false)]
    {
        let mut view = example_cluster(3);
        replace_pod(&mut view, 1, TWO_MINUTES_AGO, "PodInitializing", "");
        let init = json!({"name": "a", "restartCount": restarts, "state": {"running": {}}});
        let change = json!({"status": {"initContainerStatuses": [init]}});
        patch_pod(&mut view, 1, change);
        view.servers[1].init = Some(InitContainer {
            runs_convene,
            ..Default::default()
        });
        assert_eq!(view.is_slow_to_start(&view.servers[1]), is_slow_to_start);
    }
}

#[test]
fn pvc_deletion_is_suggested_only_after_ten_minutes_unscheduled() {
    for (created, is_advised) in [(TWO_MINUTES_AGO, false), (LONG_AGO, true)] {
        let mut view = example_cluster(3);
        replace_pod(&mut view, 1, created, "ContainerCreating", "");
        make_unschedulable(&mut view, "1 node(s) had volume node affinity conflict");
        assert_eq!(reported_checks(&view), ["PodNotRunning"]);
        assert_eq!(advises(&view, "replace-disk consul-server-1"), is_advised);
    }
}

#[test]
fn fix_waits_for_objects_that_consul_secure_creates() {
    let mut view = example_cluster(3);
    let message = "failed for volume \"config\" : configmap \"consul-ca\" not found";
    replace_pod(&mut view, 1, TWO_MINUTES_AGO, "PodInitializing", message);
    assert!(!advises(&view, "component=secure"));
    add_consul_secure(&mut view);
    assert!(advises(&view, "component=secure"));
    let logs = super::commands::consul_secure_logs(&view).to_string();
    assert!(!advises(&view, &logs));
    view.objects.consul_secure_pod = typed(json!({"status": {"phase": "Running"}}));
    assert!(advises(&view, &logs));
}

#[test]
fn panic_is_quoted_instead_of_the_termination_message() {
    let frames = "main.main()\n\tgithub.com/hashicorp/consul/main.go:23 +0x13";
    for (first_line, expected) in [
        ("panic: invalid page type", "panic: invalid page type"),
        ("fatal error: fault", "fatal error: fault"),
        ("[ERROR] agent: an earlier error", "main.main()"),
    ] {
        let mut view = example_cluster(3);
        crash(&mut view, &format!("{first_line}\n{frames}"));
        let state = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        let last_state = json!({"terminated": {"exitCode": 2, "message": frames}});
        set_container_state(&mut view, state, last_state);
        let message = super::not_running(&view).unwrap().message;
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn marker_is_offered_for_deletion_only_if_no_other_pvc_can_have_the_data() {
    let scaled_down = |view: &mut View| view.outside_replica_range = view.servers.split_off(1);
    let unlisted = |view: &mut View| view.objects.claims = Known::Unknown("forbidden".to_owned());
    let unchanged: fn(&mut View) = |_| {};
    for (change, deletes, scales) in [
        (unchanged, true, false),
        (scaled_down, false, true),
        (unlisted, false, true),
    ] {
        let mut view = example_cluster(3);
        view.has_marker = Some(true);
        set_all_waiting(&mut view, Reason::ClusterMarkerExists);
        change(&mut view);
        let fix = super::volumes_empty(&view).unwrap().fix.to_string();
        assert_eq!(fix.contains("delete configmap"), deletes, "{fix}");
        assert_eq!(fix.contains("--replicas=3"), scales, "{fix}");
    }
}
