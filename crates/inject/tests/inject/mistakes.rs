//! Tests that `convene inject` neither breaks a working manifest nor accepts a mistake silently.

use super::wired::{ENTRYPOINT, INIT};
use super::*;

/// Returns the check or reason that each warning starts with.
fn checks(manifest: &str) -> Vec<String> {
    let warnings = warnings(manifest);
    let names = warnings.iter().map(|it| it.split(':').next().unwrap());
    names.map(str::to_owned).collect()
}

fn service(spec: Value) -> Value {
    json!({"kind": "Service", "metadata": {"name": "consul"}, "spec": spec})
}

#[test]
fn each_mistake_in_an_example_gets_its_check() {
    const LOAD: &str = "-config-file=/consul/data";
    const USER: &str = "runAsUser: 100, ";
    const REPLICAS: &str = "replicas: 3";
    const POD: &str = "      containers:";
    let retention = "replicas: 3\n  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}";
    let liveness = "livenessProbe: {httpGet: {path: /live, port: 8510}}\n          resources:";
    for (example, old, new, expected) in [
        (
            INIT,
            "k8s:app.kubernetes.io/name=consul",
            "k8s:app=consul",
            "NoServerFound",
        ),
        (
            INIT,
            LOAD,
            "-config-file=/var/lib/consul",
            "ConfigNotLoaded",
        ),
        (
            INIT,
            LOAD,
            &format!("-bootstrap, {LOAD}"),
            "BootstrapForced",
        ),
        (
            INIT,
            "--, consul, agent, -server,",
            "--, consul, agent,",
            "InitMismatch",
        ),
        (INIT, USER, "", "DataDirUnusable"),
        (
            INIT,
            "resources: {requests: {cpu",
            &format!("{liveness} {{requests: {{cpu"),
            "ProbePort",
        ),
        (ENTRYPOINT, "            - --\n", "", "InvalidConfiguration"),
        (
            ENTRYPOINT,
            "Addresses: true",
            "Addresses: false",
            "HeadlessService",
        ),
        (
            ENTRYPOINT,
            "clusterIP: None",
            "type: ClusterIP\n  publishNotReadyAddresses: false\nold:",
            "HeadlessService",
        ),
        (
            ENTRYPOINT,
            "-data-dir=/consul/data",
            "-data-dir=/tmp/consul",
            "DataNotPersistent",
        ),
        (
            ENTRYPOINT,
            "maxUnavailable: 1",
            "minAvailable: 3",
            "DisruptionBudget",
        ),
        (
            ENTRYPOINT,
            "maxUnavailable: 1",
            "maxUnavailable: 50%",
            "DisruptionBudget",
        ),
        (
            ENTRYPOINT,
            "{requests: {cpu: 100m",
            "{limits: {cpu: 0.5",
            "CpuLimit",
        ),
        (ENTRYPOINT, REPLICAS, "replicas: 4", "EvenServers"),
        (ENTRYPOINT, REPLICAS, retention, "ClaimsDeleted"),
        (
            ENTRYPOINT,
            POD,
            &format!("      hostNetwork: true\n{POD}"),
            "HostNetworkDns",
        ),
    ] {
        assert!(example.contains(old), "{old}");
        assert_eq!(checks(&example.replace(old, new)), [expected], "{new}");
    }
}

#[test]
fn advertise_flag_in_the_init_form_is_a_mistake_only_with_per_pod_services() {
    let manifest = INIT.replace("-config-file=", "-advertise=$(POD_IP), -config-file=");
    assert_eq!(checks(&manifest), [""; 0]);
    let options = Options {
        pod_services: Some(true),
        ..Options::default()
    };
    let with_services = try_inject(&manifest, IMAGE, &options).unwrap().manifest;
    assert_eq!(checks(&with_services), ["ServiceNotAdvertised"]);
}

#[test]
fn service_publishes_unready_pods_only_if_a_script_may_wait_for_it() {
    let headless = service(json!({"clusterIP": "None"}));
    for (start, may_wait) in [
        ("until ping -c1 consul-0.consul; do sleep 1; done", true),
        ("IP=$(getent hosts \\\n $PEER)", true),
        ("IP=`dig +short consul`", true),
        ("echo ' # waiting'; /bin/nslookup consul", true),
        ("echo consul-0.consul | xargs nslookup", true),
        ("/scripts/wait.sh", true),
        ("nc -z vault 8200 && echo $host", false),
        ("until [ -f $CERTIFICATE ]; do sleep 1; done", false),
        ("# ping consul\nhost=$(hostname)", false),
        ("until nc -z vault 8200; do sleep 1; done", false),
    ] {
        let agent = format!("{start}\nexec consul agent -server -disable-host-node-id");
        let init = json!({"name": "wait", "command": ["sh", "-c", start]});
        for set in [
            stateful_set(&json!({"command": ["sh", "-c", agent]})),
            with_pod_spec(plain(), json!({"initContainers": [init]})),
        ] {
            let manifest = format!("{headless}\n---\n{set}");
            let spec = find(&objects(&manifest), "Service", "consul")["spec"].clone();
            assert_eq!(spec["publishNotReadyAddresses"] == true, may_wait, "{set}");
            assert_eq!(checks(&manifest), [""; 0], "{set}");
            // `inject` cannot change a Service that is elsewhere, or one that routes requests.
            for manifest in [
                set.to_string(),
                format!("{}\n---\n{set}", service(json!({}))),
            ] {
                assert_eq!(checks(&manifest) == ["HeadlessService"], may_wait, "{set}");
            }
        }
    }
}

#[test]
fn client_is_not_mistaken_for_a_server_that_shares_its_config_map() {
    let data = json!({"server.hcl": "server = true", "client.hcl": "retry_join = [\"a\"]"});
    let map = json!({"kind": "ConfigMap", "metadata": {"name": "consul"}, "data": data});
    for (file, is_changed) in [("client.hcl", false), ("server.hcl", true)] {
        let args = [
            "agent".to_owned(),
            format!("-config-file=/etc/consul/{file}"),
        ];
        let set = with_config_map(
            stateful_set(&json!({"args": args})),
            "consul",
            "/etc/consul",
        );
        let manifest = format!("{map}\n---\n{set}");
        assert_eq!(inject(&manifest).manifest != manifest, is_changed, "{file}");
    }
}

/// An init container copies the config from a ConfigMap, so the agent's files are not visible.
#[test]
fn settings_in_a_template_are_taken_into_account() {
    let template = r#"{"server": true, "bootstrap_expect": $N, "retry_join": ["provider=k8s"]}"#;
    let map = json!({"kind": "ConfigMap", "metadata": {"name": "consul"}, "data": {"a": template}});
    let mounts = |name: &str| json!([{"name": name, "mountPath": "/consul/config"}]);
    let set = with_pod_spec(
        stateful_set(&json!({"args": ["agent"], "volumeMounts": mounts("config")})),
        json!({
            "initContainers": [{"name": "render", "volumeMounts": mounts("template")}],
            "volumes": [{"name": "config", "emptyDir": {}}, {"name": "template", "configMap": {"name": "consul"}}],
        }),
    );
    let objects = objects(&format!("{map}\n---\n{set}"));
    assert!(
        find(&objects, "Role", "consul-convene")
            .to_string()
            .contains("\"list\"")
    );
}

#[test]
fn custom_image_without_arguments_is_unclear() {
    let set = stateful_set(&json!({"image": "registry.example/team/consul:1.22.6"}));
    assert_eq!(refused(&set.to_string()), Reason::CommandUnclear);
}

#[test]
fn scalars_that_kubectl_reads_as_strings_are_accepted() {
    let manifest = MANIFEST
        .replace("{a: \"yes\"}", "{ä: 12e4567, b: 34e5678}")
        .replace("command: [\"true\"]", "command: [cat, -]");
    let output = inject(&manifest).manifest;
    assert_eq!(inject(&output).manifest, output);
    let objects = serde_saphyr::from_multiple(&output).unwrap();
    let spec = &find(&objects, "StatefulSet", "consul")["spec"];
    assert_eq!(
        spec["volumeClaimTemplates"][0]["metadata"]["annotations"],
        json!({"ä": "12e4567", "b": "34e5678"})
    );
    let hook = &spec["template"]["spec"]["containers"][1]["lifecycle"]["postStart"];
    assert_eq!(hook["exec"]["command"], json!(["cat", "-"]));
}

#[test]
fn integer_above_64_bits_keeps_its_spelling() {
    let limit = "limit: 100000000000000000000\n";
    let set = serde_saphyr::to_string(&plain()).unwrap();
    let other = "kind: Quota\nmetadata: {name: other}\n";
    let output = inject(&format!("{set}{limit}---\n{other}{limit}")).manifest;
    assert_eq!(output.matches(limit).count(), 2, "{output}");
    assert!(output.contains("/convene/convene"));
}

#[test]
fn placeholder_does_not_hide_the_rest_of_the_stateful_set() {
    let mut set = stateful_set(
        &json!({"args": ["agent", "-server"], "ports": [{"containerPort": "${PORT}"}]}),
    );
    set["spec"]["replicas"] = json!("${REPLICAS}");
    assert_eq!(container(&set)["command"][1], "run");
}

#[test]
fn steps_come_last_and_start_with_the_danger_and_check_before_deleting() {
    let mut set = stateful_set(&json!({"args": ["agent", "-server", "-serf-lan-port=9301"]}));
    set["spec"]["podManagementPolicy"] = json!("OrderedReady");
    set["spec"]["updateStrategy"] = json!({"type": "OnDelete"});
    let report = inject(&set.to_string()).report.join("\n");
    let (_, steps) = report.split_once("Before you apply:").unwrap();
    let lines = Vec::from_iter(steps.lines().skip(1).map(str::trim));
    let expected = [
        ("1. ", "--pod-services=false"),
        ("2. ", "convene doctor"),
        ("3. ", "Parallel"),
        ("kubectl delete statefulset ", "--cascade=orphan"),
        ("4. ", "--server-side"),
        ("5. ", "OnDelete"),
    ];
    assert_eq!(lines.len(), expected.len(), "{steps}");
    for (line, (start, word)) in lines.iter().zip(expected) {
        assert!(line.starts_with(start) && line.contains(word), "{line}");
    }
}

#[test]
fn missing_config_map_is_named_only_if_the_agent_loads_it() {
    let map = json!({"kind": "ConfigMap", "metadata": {"name": "kv-settings"}});
    for (path, is_loaded) in [("/consul/config", true), ("/etc/ssl", false)] {
        let set = with_config_map(plain(), "kv-settings", path);
        let found = warnings(&set.to_string());
        assert_eq!(found.len(), usize::from(is_loaded), "{found:?}");
        assert!(found.iter().all(|it| it.contains("kv-settings")));
        assert_eq!(warnings(&format!("{map}\n---\n{set}")), [""; 0]);
    }
}

#[test]
fn single_server_is_warned_about_its_data_but_not_about_peers() {
    let acls = "-hcl=acl { enabled = true, default_policy = \"deny\" }";
    let mut set = stateful_set(&json!({"args": ["agent", "-server", "-data-dir=/tmp", acls]}));
    assert_eq!(
        checks(&set.to_string()),
        ["TokenMissing", "DataNotPersistent"]
    );
    assert!(warnings(&set.to_string()).concat().contains("snapshot"));
    set = injected(&set);
    set["spec"]["replicas"] = json!(1);
    assert_eq!(checks(&set.to_string()), ["DataNotPersistent"]);
    assert!(warnings(&set.to_string()).concat().contains("snapshot"));
}

#[test]
fn volume_for_only_the_raft_log_is_reported() {
    let mounts = json!([{"name": "data", "mountPath": "/consul/data/raft"}]);
    let set = stateful_set(&json!({"args": ["agent", "-server"], "volumeMounts": mounts}));
    assert_eq!(checks(&set.to_string()), ["DataNotPersistent"]);
}

#[test]
fn servers_without_volumes_are_referred_to_the_guide() {
    let set = stateful_set(&json!({"args": ["agent", "-server"], "volumeMounts": []})).to_string();
    assert_eq!(checks(&set), ["DataNotPersistent"]);
    assert!(warnings(&set)[0].contains("docs/storage.md#add-volumes"));
}

#[test]
fn host_path_is_reported_unless_each_server_has_its_own_directory() {
    let field = |name, path| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let env = json!([
        field("POD", "metadata.name"),
        field("INDEX", "metadata.labels['apps.kubernetes.io/pod-index']"),
        field("NODE", "spec.nodeName"),
        {"name": "DIR", "value": "consul/$(POD)"},
    ]);
    for (replicas, sub_path, data_dir, expected) in [
        (3, None, "/consul/data", true),
        (3, Some("$(NODE)"), "/consul/data", true),
        (3, Some("$(POD)"), "/consul/data", false),
        (3, Some("server-$(INDEX)"), "/consul/data", false),
        (3, Some("$(DIR)"), "/consul/data", false),
        (3, None, "/consul/data/$(POD)", false),
        (1, None, "/consul/data", false),
    ] {
        let set = stateful_set(&json!({
            "args": ["agent", "-server", format!("-data-dir={data_dir}")],
            "env": env,
            "volumeMounts": [{"name": "host", "mountPath": "/consul/data", "subPathExpr": sub_path}],
        }));
        let volume = json!({"name": "host", "hostPath": {"path": "/srv/consul"}});
        let mut set = with_pod_spec(set, json!({"volumes": [volume]}));
        set["spec"]["replicas"] = json!(replicas);
        let is_reported = checks(&set.to_string()).iter().any(|it| it == "HostPath");
        assert_eq!(is_reported, expected, "{set}");
    }
}

#[test]
fn min_ready_seconds_is_reported() {
    for (seconds, expected) in [(30, &["MinReadySeconds"][..]), (0, &[])] {
        let mut set = plain();
        set["spec"]["minReadySeconds"] = json!(seconds);
        assert_eq!(checks(&set.to_string()), expected);
    }
}
