//! Tests when the servers get per-Pod Services, and what a later run keeps.

use super::*;

const EVENT_WATCH: &str = r#"-hcl=watches = [{ type = "event" args = ["true"] }]"#;
const IS_LEADER: &str = r#"wget -qO- localhost:8500/v1/status/leader | grep -qF "$POD_IP:8300""#;

fn choosing(pod_services: Option<bool>) -> Options {
    Options {
        pod_services,
        ..Options::default()
    }
}

/// Asserts that a second run agrees, and that the report gives one reason if there are none.
#[track_caller]
fn gets_services(manifest: &str, options: &Options) -> bool {
    let output = try_inject(manifest, IMAGE, options).unwrap();
    assert_eq!(inject(&output.manifest).manifest, output.manifest);
    let objects = without_lists(parse(&output.manifest));
    let has_services = objects.iter().any(|it| it["kind"] == "Service");
    let reasons = output
        .report
        .concat()
        .matches("no per-Pod Services")
        .count();
    assert_eq!(reasons, usize::from(!has_services), "{manifest}");
    has_services
}

/// Asserts that only `--pod-services=true` adds the Services, and that the default is not recorded.
#[track_caller]
fn assert_only_on_request(manifest: &str, options: &Options) {
    assert!(!gets_services(manifest, options), "{manifest}");
    let output = try_inject(manifest, IMAGE, options).unwrap().manifest;
    assert!(!output.contains("convene.dev/pod-services"));
    let requested = Options {
        pod_services: Some(true),
        ..options.clone()
    };
    assert!(gets_services(manifest, &requested), "{manifest}");
}

fn with_container(change: Value) -> Value {
    let mut set = plain();
    merge(
        &mut set["spec"]["template"]["spec"]["containers"][0],
        &change,
    );
    set
}

fn with_sidecar(script: &str) -> Value {
    let mut set = plain();
    let env = json!([
        {"name": "ADDRESS", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
        {"name": "RPC", "value": "$(ADDRESS):8300"},
    ]);
    let sidecar = json!({"name": "saver", "command": ["sh", "-c", script], "env": env});
    let containers = &mut set["spec"]["template"]["spec"]["containers"];
    containers.as_array_mut().unwrap().push(sidecar);
    set
}

#[test]
fn hashicorps_chart_gets_them_only_on_request() {
    let mut set = plain();
    set["metadata"]["labels"] = json!({"chart": "consul-helm"});
    assert_only_on_request(&set.to_string(), &choosing(None));
    let report = inject(&set.to_string()).report.concat();
    assert!(report.contains("hashicorp-chart.md") && !report.contains("statefulset.md"));
    set["metadata"]["labels"] = json!({"chart": "my-consul"});
    assert!(gets_services(&set.to_string(), &choosing(None)));
}

#[test]
fn obstacle_to_the_read_limit_rules_them_out() {
    for args in [
        json!(["agent", "-server", EVENT_WATCH]),
        json!([
            "agent",
            "-server",
            "-hcl=limits { request_limits { read_rate = 9 } }"
        ]),
        json!(["agent", "-server", "-http-port=-1"]),
    ] {
        let set = with_container(json!({"args": args}));
        assert_only_on_request(&set.to_string(), &choosing(None));
    }
    let command = ["/convene/convene", "run", "--exec", "--", "consul"];
    let set = with_container(json!({"command": command}));
    assert_only_on_request(&set.to_string(), &choosing(None));
    let as_init_container = Options {
        init_container: true,
        ..Options::default()
    };
    assert_only_on_request(&plain().to_string(), &as_init_container);
}

#[test]
fn accepted_or_invisible_obstacle_does_not() {
    let with_watch = |name: &str, value: &str| {
        let env = json!([{"name": name, "value": value}]);
        with_container(json!({"args": ["agent", "-server", EVENT_WATCH], "env": env}))
    };
    let without_http = with_container(json!({"args": ["agent", "-server", "-http-port=-1"]}));
    for set in [
        with_watch("CONVENE_REFUSE_READS_UNTIL_READY", "false"),
        with_watch("CONVENE_LEAVE", "never"),
        with_container(json!({"command": ["su-exec", "consul", "consul"]})),
        with_config_map(without_http, "may-enable-https", "/consul/config"),
        with_container(json!({"command": ["sh", "-c", "exec consul agent -server"], "args": null})),
    ] {
        assert!(gets_services(&set.to_string(), &choosing(None)), "{set}");
    }
}

#[test]
fn script_that_finds_the_leader_by_pod_ip_rules_them_out() {
    for script in [
        IS_LEADER,
        "curl -s http://$ADDRESS:8500/v1/status/peers |\n  grep -q ${ADDRESS}:",
        "consul operator raft list-peers | grep leader | grep -q \"$(hostname -i)\"",
        "leader=$(curl -s localhost:8500/v1/status/leader)\nif [ $leader = \"$RPC\" ]; then save; fi",
        "export ME=`hostname -i`; L=$(consul info | grep leader_addr)\ncase $L in\n*$ME*) save;; esac",
        "leader() {\n  curl localhost:8500/v1/status/leader\n}\ntest $(leader) = $RPC && save",
    ] {
        assert_only_on_request(&with_sidecar(script).to_string(), &choosing(None));
    }
    let data = json!({"save.sh": IS_LEADER});
    let map = json!({"kind": "ConfigMap", "metadata": {"name": "scripts"}, "data": data});
    let set = with_config_map(with_sidecar("/scripts/save.sh"), "scripts", "/scripts");
    assert_only_on_request(&format!("{map}\n---\n{set}"), &choosing(None));
}

#[test]
fn other_uses_of_the_leader_or_the_pod_ip_do_not() {
    for script in [
        "until curl -s http://$ADDRESS:8500/v1/status/leader | grep -q :8300; do sleep 1; done",
        "until [ -n \"$(curl $(hostname -i):8500/v1/status/leader)\" ]; do sleep 1; done",
        "consul operator raft list-peers -http-addr=$ADDRESS:80 | grep leader | grep -q $HOSTNAME",
        "grep $ADDRESS /etc/hosts && leader=$(curl localhost:8500/v1/status/leader)",
        "leader=$(curl localhost:8500/v1/status/leader); echo $ADDRESS follows $leader",
        &format!("# {IS_LEADER}\nsave"),
    ] {
        let manifest = with_sidecar(script).to_string();
        assert!(gets_services(&manifest, &choosing(None)), "{script}");
    }
}

#[test]
fn probes_and_hooks_that_inject_replaces_do_not() {
    let data = json!({"ready.sh": IS_LEADER});
    let map = json!({"kind": "ConfigMap", "metadata": {"name": "scripts"}, "data": data});
    for script in [IS_LEADER, "/scripts/ready.sh"] {
        let action = json!({"exec": {"command": ["sh", "-c", script]}});
        for (change, expected) in [
            (json!({"readinessProbe": action}), true),
            (json!({"livenessProbe": action}), true),
            (json!({"startupProbe": action}), true),
            (json!({"lifecycle": {"preStop": action}}), true),
            (json!({"lifecycle": {"postStart": action}}), false),
        ] {
            let set = with_config_map(with_container(change), "scripts", "/scripts");
            let manifest = format!("{map}\n---\n{set}");
            assert_eq!(gets_services(&manifest, &choosing(None)), expected, "{set}");
        }
    }
}

/// Returns the Service's and the budget's selector after the StatefulSet's has become `labels`.
fn selectors_after_edit(labels: Value) -> [Value; 2] {
    let mut items = objects(&plain().to_string());
    let set = items.iter_mut().find(|it| it["kind"] == "StatefulSet");
    let spec = &mut set.unwrap()["spec"];
    spec["selector"]["matchLabels"] = labels.clone();
    merge(&mut spec["template"]["metadata"]["labels"], &labels);
    let output = objects(&json!({"kind": "List", "items": items}).to_string());
    [
        find(&output, "Service", "consul-0")["spec"]["selector"].clone(),
        find(&output, "PodDisruptionBudget", "consul-convene")["spec"]["selector"].clone(),
    ]
}

#[test]
fn selectors_stay_while_the_pod_template_matches_them() {
    assert_eq!(
        selectors_after_edit(json!({"app": "consul", "owner": "blue"})),
        selectors_after_edit(json!({"app": "consul"}))
    );
    let [service, budget] = selectors_after_edit(json!({"app": "kv"}));
    assert_eq!(service["app"], "kv");
    assert_eq!(budget["matchLabels"], json!({"app": "kv"}));
}
