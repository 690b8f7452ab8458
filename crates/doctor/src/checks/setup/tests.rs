//! Tests the checks against the manifests in `deploy/examples`, and against typical edits to them.

use crate::checks::fixtures::*;

/// The example manifest that uses `convene run`.
pub const RUN: &str = include_str!("../../../../../deploy/examples/entrypoint-dns.yaml");
/// The example manifest that uses `convene init`.
pub const INIT: &str = include_str!("../../../../../deploy/examples/init-container-selector.yaml");

/// Search-and-replace pairs for a manifest.
type ManifestEdits<'a> = &'a [(&'a str, &'a str)];

const ONE_REPLICA: (&str, &str) = ("replicas: 3", "replicas: 1");
const FIVE_REPLICAS: (&str, &str) = ("replicas: 3", "replicas: 5");
const ORDERED_READY: (&str, &str) = ("Policy: Parallel", "Policy: OrderedReady");
const NO_BUDGET: (&str, &str) = ("kind: PodDisruptionBudget", "kind: Other");
const NO_SERVICE: (&str, &str) = ("kind: Service", "kind: Other");
const NO_NOT_READY_ADDRESSES: (&str, &str) = ("Addresses: true", "Addresses: false");
const USE_RUN_EXEC: (&str, &str) = ("- --probe-port=8510", "- --exec");

/// Replaces the readiness probe. The original one moves to the unknown key `old`, which is ignored.
const USE_EXEC_PROBE: (&str, &str) = (
    "readinessProbe:",
    "readinessProbe: {exec: {command: [/convene/convene, check, ready]}}\n          old:",
);

const HTTP_PROBE: &str = "httpGet: {path: /ready, port: 8510}";
const EXEC_PROBE: &str = "exec: {command: [/convene/convene, check, ready]}";

const ADD_LEAVE_HOOK: (&str, &str) = (
    "          resources: {requests: {cpu",
    "          lifecycle: {preStop: {exec: {command: [/convene/convene, leave]}}}
          resources: {requests: {cpu",
);

const POD_SELECTOR_SOURCE: &str =
    "k8s:app.kubernetes.io/name=consul,app.kubernetes.io/component=server";
const CONFIG_FILE_FLAG: &str = "-config-file=/consul/data/convene/agent.json";

const SHORT_GRACE_PERIOD: (&str, &str) = (
    "      initContainers:",
    "      terminationGracePeriodSeconds: 10\n      initContainers:",
);

pub const CASES: &[CheckCase] = &[
    (
        "ConveneRemoved",
        |view| {
            set_args(view, &["agent", "-server"]);
            view.edit_container(|it| it.env = None);
            view.has_marker = Some(true);
        },
        |view| view.has_marker = Some(true),
    ),
    (
        "GracePeriod",
        |view| *view = example(RUN, &[SHORT_GRACE_PERIOD]),
        |view| {
            *view = example(
                RUN,
                &[SHORT_GRACE_PERIOD, ("--expect=3", "--grace-period=10s")],
            )
        },
    ),
    (
        "GracePeriod",
        |view| {
            *view = example(
                INIT,
                &[SHORT_GRACE_PERIOD, (POD_SELECTOR_SOURCE, "static:a,b,c")],
            )
        },
        |view| *view = example(INIT, &[SHORT_GRACE_PERIOD]),
    ),
    ("TokenMissing", enable_acls, |view| {
        enable_acls(view);
        add_env_var(view, "CONSUL_HTTP_TOKEN", "s3cret");
    }),
    (
        "VariableIgnored",
        |view| add_env_var(view, "CONSUL_LOCAL_CONFIG", "{\"datacenter\": \"eu1\"}"),
        |view| add_env_var(view, "CONSUL_DATA_DIR", "/consul/data"),
    ),
    (
        "BootstrapForced",
        |view| use_init_with_flag(view, "-bootstrap-expect=1"),
        |view| use_init_with_flag(view, "-bootstrap-expect=3"),
    ),
];

/// Adds a `convene init` container, and passes this agent flag to both containers.
fn use_init_with_flag(view: &mut View, flag: &str) {
    let init = json!({"name": "convene", "args": ["init", "--", "consul", "agent", flag]});
    view.edit_pod_spec(|it| it.init_containers = Some(vec![typed(init)]));
    let probe = json!({"exec": {"command": ["convene", "check", "ready"]}});
    view.edit_container(|it| it.readiness_probe = Some(typed(probe)));
    view.edit_container(|it| it.liveness_probe = None);
    set_args(view, &["consul", "agent", "-data-dir=/consul/data", flag]);
}

/// Returns the state of a cluster that runs this manifest, after applying `changes` to it.
pub fn example(manifest: &str, changes: ManifestEdits<'_>) -> View {
    let mut text = manifest.to_owned();
    for (old, new) in changes {
        assert!(text.contains(old), "{old}");
        text = text.replace(old, new);
    }
    let objects: Vec<Value> = manifests(&text);
    let of_kind = |kind: &'static str| {
        let matching = objects.iter().filter(move |object| object["kind"] == kind);
        matching.cloned()
    };
    healthy_cluster(
        of_kind("StatefulSet").next().unwrap(),
        of_kind("Service").map(typed).collect(),
        of_kind("PodDisruptionBudget").map(typed).collect(),
    )
}

fn set_variable_via_env_from(view: &mut View, name: &str) {
    let source = json!({"secretRef": {"name": "settings"}});
    view.edit_container(|it| it.env_from = Some(vec![typed(source)]));
    disk(view, 0).container_env_names = vec![name.to_owned()];
}

#[test]
fn sidecar_with_consul_image_is_not_mistaken_for_the_agent() {
    let image = "hashicorp/consul:1.22.6";
    let mounts = json!([{"name": "data", "mountPath": "/data"}]);
    for sidecar in ["consul snapshot save backup", "consul snapshot agent"] {
        for mut main in [
            json!({"args": ["agent", "-server"]}),
            json!({"command": ["/scripts/start.sh"], "volumeMounts": mounts}),
            json!({}),
        ] {
            merge(&mut main, &json!({"name": "main", "image": image}));
            let sidecar = json!({"name": "backup", "image": image, "args": ["sh", "-c", sidecar]});
            for containers in [[&sidecar, &main], [&main, &sidecar]] {
                let spec = json!({
                    "selector": {}, "template": {"spec": {"containers": containers}},
                    "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
                });
                let view = view_of(typed(json!({ "spec": spec })));
                assert_eq!(view.objects.container().name, "main", "{containers:?}");
            }
        }
    }
}

#[test]
fn harmless_edits_to_the_examples_are_not_reported() {
    let renamed = [
        ("{name: consul}", "{name: kv}"),
        ("\n  name: consul", "\n  name: store"),
        ("serviceName: consul", "serviceName: kv"),
        ("app.kubernetes.io/name: consul", "app: kv"),
        ("app.kubernetes.io/component: server", "tier: db"),
    ];
    for manifest in [RUN, INIT] {
        for changes in [
            &[][..],
            &[ONE_REPLICA],
            &[FIVE_REPLICAS],
            &renamed,
            &[ONE_REPLICA, ORDERED_READY, NO_BUDGET],
        ] {
            let check_names = reported_checks(&example(manifest, changes));
            assert_eq!(check_names, [""; 0], "{changes:?}");
        }
    }
    let cases: [(&str, ManifestEdits<'_>); 6] = [
        (RUN, &[USE_RUN_EXEC, USE_EXEC_PROBE, ADD_LEAVE_HOOK]),
        (RUN, &[("serviceName: consul", "serviceName: none")]),
        (
            RUN,
            &[("dns:consul", "k8s:app=consul"), NO_NOT_READY_ADDRESSES],
        ),
        (RUN, &[ONE_REPLICA, NO_NOT_READY_ADDRESSES]),
        (INIT, &[NO_SERVICE]),
        (INIT, &[(POD_SELECTOR_SOURCE, "statefulset")]),
    ];
    for (manifest, changes) in cases {
        let check_names = reported_checks(&example(manifest, changes));
        assert_eq!(check_names, [""; 0], "{changes:?}");
    }
}

#[test]
fn harmful_edits_to_the_examples_are_reported() {
    // The original spec moves to the unknown key `old`, which is ignored.
    let budget_for_other_pods = "spec:\n  maxUnavailable: 1\n  selector: {matchExpressions: [{key: app, \
                      operator: In, values: [web]}]}\nold:\n  maxUnavailable";
    let cases: [(&str, ManifestEdits<'_>, &str); 13] = [
        (RUN, &[ORDERED_READY], "OrderedStart"),
        (INIT, &[ORDERED_READY], "OrderedStart"),
        (RUN, &[NO_BUDGET], "DisruptionBudget"),
        (
            INIT,
            &[("spec:\n  maxUnavailable", budget_for_other_pods)],
            "DisruptionBudget",
        ),
        (RUN, &[NO_SERVICE], "HeadlessService"),
        (RUN, &[NO_NOT_READY_ADDRESSES], "HeadlessService"),
        (
            RUN,
            &[
                NO_NOT_READY_ADDRESSES,
                ("dns:consul", "srv:_http._tcp.consul.default.svc"),
            ],
            "HeadlessService",
        ),
        (
            RUN,
            &[
                NO_NOT_READY_ADDRESSES,
                ("serviceName: consul", "serviceName: none"),
            ],
            "HeadlessService",
        ),
        (
            INIT,
            &[(POD_SELECTOR_SOURCE, "dns:consul")],
            "HeadlessService",
        ),
        (RUN, &[USE_RUN_EXEC, ADD_LEAVE_HOOK], "ProbePort"),
        (INIT, &[(EXEC_PROBE, HTTP_PROBE)], "ProbePort"),
        (RUN, &[USE_RUN_EXEC, USE_EXEC_PROBE], "ServerAddress"),
        (
            INIT,
            &[("[/convene/convene, leave]", "[sleep, '5']")],
            "ServerAddress",
        ),
    ];
    for (manifest, changes, reason) in cases {
        let check_names = reported_checks(&example(manifest, changes));
        assert_eq!(check_names, [reason], "{changes:?}");
    }
}

#[test]
fn fix_never_publishes_not_ready_addresses_on_the_application_service() {
    let patches_service = |manifest: &str, changes: ManifestEdits<'_>| {
        let fix = findings(&example(manifest, changes))
            .remove(0)
            .1
            .fix
            .to_string();
        fix.contains("patch service/consul ")
    };
    assert!(patches_service(RUN, &[NO_NOT_READY_ADDRESSES]));
    assert!(!patches_service(
        INIT,
        &[(POD_SELECTOR_SOURCE, "dns:consul")]
    ));
}

#[test]
fn per_pod_service_is_not_a_stable_address_without_convene() {
    let mut view = example(
        INIT,
        &[
            ("initContainers:", "other:"),
            ("[/convene/convene, leave]", "[consul, leave]"),
        ],
    );
    for server in &mut view.servers {
        let selector = json!({"statefulset.kubernetes.io/pod-name": server.name});
        let service = typed(json!({"spec": {"selector": selector}}));
        *known(&mut server.service) = Some(service);
    }
    assert_eq!(reported_checks(&view), ["ServerAddress"]);
}

#[test]
fn bootstrap_flag_is_reported_only_with_init_and_multiple_replicas() {
    for (flags, expect_finding) in [
        ("-bootstrap", true),
        ("-bootstrap-expect=1", true),
        ("--bootstrap-expect, '1'", true),
        ("'-hcl=bootstrap_expect = 1'", true),
        ("-bootstrap=false", false),
        ("-bootstrap-expect=3", false),
    ] {
        let with_flags = format!("{flags}, {CONFIG_FILE_FLAG}");
        let change = (CONFIG_FILE_FLAG, with_flags.as_str());
        let check_names = reported_checks(&example(INIT, &[change]));
        assert_eq!(
            check_names.contains(&"BootstrapForced"),
            expect_finding,
            "{flags}"
        );
        assert_eq!(
            reported_checks(&example(INIT, &[change, ONE_REPLICA])),
            [""; 0]
        );
        // `run` overrides the flag.
        let with_flags = format!("-server, {flags},");
        let check_names = reported_checks(&example(RUN, &[("-server,", &with_flags)]));
        assert_eq!(check_names, [""; 0], "{flags}");
    }
}

#[test]
fn reports_expect_above_replicas() {
    for manifest in [RUN, INIT] {
        let mut view = example(manifest, &[ONE_REPLICA]);
        agents(&mut view).for_each(|agent| *agent = AgentState::default());
        let (check, finding) = findings(&view).remove(0);
        assert_eq!(check.reason, "NotBootstrapped");
        assert!(
            finding.fix.to_string().contains("--expect=1"),
            "{finding:?}"
        );
    }
}

#[test]
fn ignored_variables_are_named_without_their_values() {
    for manifest in [RUN, INIT] {
        let mut view = example(manifest, &[]);
        add_env_var(&mut view, "CONSUL_LOCAL_CONFIG", r#"{"encrypt": "s3cret"}"#);
        set_variable_via_env_from(&mut view, "CONSUL_BIND_INTERFACE");
        assert_eq!(reported_checks(&view), ["VariableIgnored"]);
        let text = format!("{:?}", findings(&view));
        assert!(text.contains("CONSUL_LOCAL_CONFIG, CONSUL_BIND_INTERFACE"));
        assert!(!text.contains("s3cret"));
    }
    // A command that starts with `agent` goes through the image's entrypoint, which reads the
    // variable.
    let mut view = example(RUN, &[("args: [consul, agent", "args: [agent")]);
    add_env_var(&mut view, "CONSUL_LOCAL_CONFIG", r#"{"ui": true}"#);
    assert_eq!(reported_checks(&view), [""; 0]);
}

#[test]
fn missing_token_is_reported_only_if_convene_needs_one_and_has_none() {
    let cases: [(ViewMutation, bool); 6] = [
        (|_| (), true),
        // The user has no token either, so only a denied write reveals that ACLs are enabled.
        (
            |view| {
                agents(view)
                    .for_each(|agent| (agent.runtime_config, agent.is_write_denied) = (None, true))
            },
            true,
        ),
        (
            |view| set_variable_via_env_from(view, "CONSUL_CACERT"),
            true,
        ),
        (
            |view| set_variable_via_env_from(view, "CONSUL_HTTP_TOKEN"),
            false,
        ),
        (|view| view.servers.truncate(1), false),
        (
            |view| {
                for server in &mut view.servers {
                    server.settings.has_default_token = true;
                }
            },
            false,
        ),
    ];
    for (number, (change, expect_finding)) in cases.into_iter().enumerate() {
        for manifest in [RUN, INIT] {
            let mut view = example(manifest, &[]);
            enable_acls(&mut view);
            change(&mut view);
            let has_finding = reported_checks(&view).contains(&"TokenMissing");
            assert_eq!(has_finding, expect_finding, "case {number}");
        }
    }
}

#[test]
fn without_a_token_a_rollout_needs_no_min_ready_seconds() {
    for manifest in [RUN, INIT] {
        let mut view = example(manifest, &[]);
        enable_acls(&mut view);
        assert_eq!(reported_checks(&view), ["TokenMissing"]);
    }
}

#[test]
fn token_fix_patches_each_container_and_suggests_run_in_init_and_exec_modes() {
    let exec = [USE_RUN_EXEC, USE_EXEC_PROBE, ADD_LEAVE_HOOK];
    for (manifest, changes, container_count, offers_run) in [
        (RUN, &[][..], 1, false),
        (RUN, &exec, 1, true),
        (INIT, &[], 2, true),
    ] {
        let mut view = example(manifest, changes);
        enable_acls(&mut view);
        let fix = findings(&view).remove(0).1.fix.to_string();
        // The JSON patch is the first single-quoted argument in the fix.
        let patch = fix.split('\'').nth(1).unwrap();
        assert_eq!(
            patch.matches("CONSUL_HTTP_TOKEN_FILE").count(),
            container_count
        );
        assert_eq!(fix.contains("entrypoint-dns.yaml"), offers_run, "{fix}");
    }
}
