//! Tests how the library adds convene to manifests. The tests that run the binary are in
//! `tests/cli/inject.rs` at the root of the repository.

// Clippy allows panics only in `#[test]` functions, but test helpers need them too.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod access;
mod address;
mod adoption;
mod data_loss;
mod failover;
mod formatting;
mod hashicorp_chart;
mod hazards;
mod inert_words;
mod joins;
mod labels;
mod mistakes;
mod options;
mod other_workloads;
mod output;
mod ports;
mod read_limit;
mod reader;
mod scripts;
mod secrets;
mod services;
mod shared_account;
mod size;
mod styles;
mod summary;
mod wired;

use convene_inject::{Injected, Options, inject_with_options};
use convene_report::{Failure, Reason};
use json_patch::merge;
use serde_json::{Value, json};
use support::manifests::{check_grace_period, stateful_set, without_lists};

const IMAGE: &str = "registry.example/convene:0.1.0";

/// Runs `inject`, and asserts that its messages would reveal no secret in this manifest, and name
/// everything that it changes.
#[track_caller]
fn try_inject(manifest: &str, image: &str, options: &Options) -> Result<Injected, Failure> {
    secrets::assert_no_leak(manifest, image, options);
    let output = inject_with_options(manifest, image, options)?;
    summary::assert_complete(manifest, &output);
    Ok(output)
}

#[track_caller]
fn inject_with(manifest: &str, image: &str) -> Result<Injected, Failure> {
    try_inject(manifest, image, &Options::default())
}

#[track_caller]
fn inject(manifest: &str) -> Injected {
    inject_with(manifest, IMAGE).unwrap()
}

/// Returns the reason why `inject` rejects a manifest.
#[track_caller]
fn refused(manifest: &str) -> Reason {
    inject_with(manifest, IMAGE).unwrap_err().reason
}

/// Parses each YAML document of a manifest.
#[track_caller]
fn parse(manifest: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(manifest).unwrap_or_else(|error| panic!("{error}:\n{manifest}"))
}

/// Counts null fields. Kubernetes rejects an unknown field even if it is null.
fn nulls(documents: &[Value]) -> usize {
    json!(documents).to_string().matches("\":null").count()
}

/// Runs `inject` and returns all objects. Asserts that it adds no null fields and is idempotent.
#[track_caller]
fn objects(manifest: &str) -> Vec<Value> {
    let first = inject(manifest);
    let second = convene_inject::inject(&first.manifest, IMAGE).unwrap();
    assert_eq!(second.manifest, first.manifest, "{:?}", second.report);
    let (documents, given) = (parse(&first.manifest), parse(manifest));
    assert!(nulls(&documents) <= nulls(&given), "{}", first.manifest);
    without_lists(documents)
}

#[track_caller]
fn find<'a>(objects: &'a [Value], kind: &str, name: &str) -> &'a Value {
    let mut found = objects
        .iter()
        .filter(|object| object["kind"] == kind && object["metadata"]["name"] == name);
    let first = found.next().unwrap_or_else(|| panic!("no {kind} {name}"));
    assert!(found.next().is_none());
    first
}

/// Returns a StatefulSet without convene that causes no warnings.
fn plain() -> Value {
    stateful_set(&json!({"args": ["agent", "-server"]}))
}

/// Applies a merge patch to the Pod spec.
fn with_pod_spec(mut set: Value, change: Value) -> Value {
    merge(&mut set["spec"]["template"]["spec"], &change);
    set
}

/// Mounts a ConfigMap in the agent's container.
fn with_config_map(mut set: Value, name: &str, path: &str) -> Value {
    let mounts = &mut set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"];
    let mount = json!({"name": "config", "mountPath": path});
    mounts.as_array_mut().unwrap().push(mount);
    with_pod_spec(
        set,
        json!({"volumes": [{"name": "config", "configMap": {"name": name}}]}),
    )
}

/// Returns the StatefulSet after `inject`.
#[track_caller]
fn injected(manifest: &Value) -> Value {
    find(&objects(&manifest.to_string()), "StatefulSet", "consul").clone()
}

/// Returns the agent's container after `inject`.
#[track_caller]
fn container(manifest: &Value) -> Value {
    injected(manifest)["spec"]["template"]["spec"]["containers"][0].clone()
}

#[test]
fn wraps_every_kind_of_server_command() {
    let run = |words: &[&str]| json!([&["/convene/convene", "run", "--"], words].concat());
    let flags = ["-server", "-data-dir=/consul/data"];
    for (given, command, args) in [
        (
            json!({"args": ["agent", flags[0], flags[1]]}),
            run(&[]),
            json!(["agent", flags[0], flags[1]]),
        ),
        // The image's entrypoint must still run, because it switches the user.
        (
            json!({"args": ["consul", "agent", "-server"]}),
            run(&["docker-entrypoint.sh"]),
            json!(["consul", "agent", "-server"]),
        ),
        (
            json!({"command": ["consul"], "args": ["agent", "-server"]}),
            run(&["consul"]),
            json!(["agent", "-server"]),
        ),
        (
            json!({"command": ["/bin/consul", "agent", "-bootstrap-expect=3"]}),
            run(&["/bin/consul", "agent", "-bootstrap-expect=3"]),
            json!(null),
        ),
        (
            json!({"command": ["docker-entrypoint.sh"], "args": ["agent", "-server"]}),
            run(&["docker-entrypoint.sh"]),
            json!(["agent", "-server"]),
        ),
        (
            json!({"command": ["/bin/sh", "-ec", "# starts consul agent\nA=1 exec /bin/consul agent \\\n  -hcl='a; b' -server -bootstrap-expect=$(echo \"$A\" | wc -w) 2>&1\n\n"]}),
            json!([
                "/bin/sh",
                "-ec",
                "# starts consul agent\nA=1 exec /convene/convene run -- /bin/consul agent \\\n  -hcl='a; b' -server -bootstrap-expect=$(echo \"$A\" | wc -w) 2>&1\n\n"
            ]),
            json!(null),
        ),
        (
            json!({"command": ["bash", "-c"], "args": ["sleep 1 && consul agent -server"]}),
            json!(["bash", "-c"]),
            json!(["sleep 1 && exec /convene/convene run -- consul agent -server"]),
        ),
        (
            json!({"command": ["sh", "-c", "exec docker-entrypoint.sh \\\n  consul agent -server"]}),
            json!([
                "sh",
                "-c",
                "exec /convene/convene run -- docker-entrypoint.sh \\\n  consul agent -server"
            ]),
            json!(null),
        ),
        // The configuration is in an environment variable.
        (
            json!({"args": ["agent"], "env": [{"name": "CONSUL_LOCAL_CONFIG", "value": "{\"server\": true}"}]}),
            run(&[]),
            json!(["agent"]),
        ),
        // The configuration is not in the manifest, but the container has a PVC.
        (
            json!({"args": ["agent"], "envFrom": [{"configMapRef": {"name": "settings"}}]}),
            run(&[]),
            json!(["agent"]),
        ),
    ] {
        let changed = container(&stateful_set(&given));
        assert_eq!(
            (&changed["command"], &changed["args"]),
            (&command, &args),
            "{given}"
        );
        // Since Kubernetes 1.37, a rollout replaces all unready Pods concurrently, so the probe
        // must tolerate an election or a stall of convene.
        assert_eq!(
            changed["readinessProbe"]["httpGet"],
            json!({"path": "/serving", "port": 8510, "scheme": "HTTP"})
        );
        assert_eq!(changed["readinessProbe"]["timeoutSeconds"], 30);
        assert_eq!(changed["readinessProbe"]["failureThreshold"], 2);
    }
    let bitnami = container(&stateful_set(&json!({"image": "bitnami/consul:1.21.4"})));
    let script = bitnami["args"][0].as_str().unwrap();
    assert!(script.contains("consul/setup.sh") && script.contains("exec /convene/convene run -- "));
}

#[test]
fn liveness_probe_is_never_added_or_tightened() {
    let changed = |probe: Value| {
        let given = json!({"args": ["agent", "-server"], "livenessProbe": probe});
        container(&stateful_set(&given))["livenessProbe"].clone()
    };
    assert_eq!(changed(Value::Null), Value::Null);
    let socket = |port| json!({"tcpSocket": {"port": port}});
    assert_eq!(changed(socket(8300)), socket(8510));
    for (period, failures) in [(1, 6), (60, 18)] {
        let given = json!({"exec": {"command": ["consul", "members"]}, "periodSeconds": period});
        let probe = changed(given);
        assert_eq!(
            probe["httpGet"],
            json!({"path": "/live", "port": 8510, "scheme": "HTTP"})
        );
        assert_eq!(probe["failureThreshold"], failures);
    }
}

#[test]
fn manifests_that_need_manual_edits_are_refused() {
    for (container, reason) in [
        (
            json!({"args": ["agent", "-dev"]}),
            Reason::ConsulWithoutData,
        ),
        (json!({}), Reason::ConsulWithoutData),
        (
            json!({"command": ["sh", "-c", "consul agent -server & wait"]}),
            Reason::CommandUnclear,
        ),
        (
            json!({"command": ["sh", "-c", "consul agent -server\nconsul leave"]}),
            Reason::CommandUnclear,
        ),
        (
            json!({"command": ["sh", "-c", "if x; then consul agent -server; else consul agent -server; fi"]}),
            Reason::CommandUnclear,
        ),
        (
            json!({"command": ["/scripts/start.sh"], "env": [{"name": "CONFIG"}]}),
            Reason::CommandUnclear,
        ),
        (
            json!({"args": ["agent", "-server"], "image": "consul:1.15.3"}),
            Reason::ConsulTooOld,
        ),
    ] {
        assert_eq!(
            refused(&stateful_set(&container).to_string()),
            reason,
            "{container}"
        );
    }
    // The manifest is accepted once the user has followed the error message.
    let env = json!([{"name": "CONVENE_PROBE_PORT", "value": "8510"}]);
    let hand_wired = json!({"command": ["/scripts/start.sh"], "env": env});
    assert_eq!(
        container(&stateful_set(&hand_wired))["command"],
        hand_wired["command"]
    );

    let server = plain();
    let service = json!({"kind": "Service", "metadata": {"name": "consul-1"}, "spec": {"selector": {"app": "consul"}}});
    assert_eq!(
        refused(&format!("{server}\n---\n{service}")),
        Reason::ServiceExists
    );
    let mut unnamed = plain();
    unnamed["metadata"]["name"] = Value::Null;
    assert_eq!(refused(&unnamed.to_string()), Reason::InvalidConfiguration);
    for manifest in ["a: b: c", "a:\n\tb: c", "a: {{ .Values.a }}\n"] {
        assert_eq!(
            refused(manifest),
            Reason::InvalidConfiguration,
            "{manifest}"
        );
    }
}

/// Consul's configuration is in a ConfigMap that is not in the manifest.
#[test]
fn client_sidecar_is_not_mistaken_for_a_server() {
    let joins = "-retry-join=consul";
    // The StatefulSet's name, its containers, the agent's flags, and whether it is modified.
    for (name, programs, flags, expected) in [
        ("vault", ["vault", "consul"], &[joins][..], Ok(false)),
        ("vault", ["consul", "vault"], &[joins], Ok(false)),
        ("vault", ["vault", "consul"], &["-server=false"], Ok(false)),
        (
            "consul",
            ["consul", "exporter"],
            &["-server=false"],
            Ok(false),
        ),
        // Nothing indicates whether this agent is a server.
        (
            "vault",
            ["vault", "consul"],
            &[],
            Err(Reason::CommandUnclear),
        ),
        ("vault", ["vault", "consul"], &[joins, "-server"], Ok(true)),
        // The other container is a sidecar of Consul.
        ("consul", ["exporter", "consul"], &[joins], Ok(true)),
        ("discovery", ["consul", "exporter"], &[joins], Ok(true)),
    ] {
        let args = [&["agent", "-config-dir=/consul/config"], flags].concat();
        let mut set = stateful_set(&json!({ "args": args }));
        set["metadata"]["name"] = json!(name);
        let containers = &mut set["spec"]["template"]["spec"]["containers"];
        *containers = json!(programs.map(|program| match program {
            "consul" => containers[0].clone(),
            other => json!({"name": other, "image": other}),
        }));
        let given = set.to_string();
        let changes = inject_with(&given, IMAGE)
            .map(|output| output.manifest != given)
            .map_err(|failure| failure.reason);
        assert_eq!(changes, expected, "{set}");
    }
}

#[test]
fn report_mentions_assumed_role_and_missing_token() {
    let report = |container: &Value| inject(&stateful_set(container).to_string()).report.concat();
    let assumption = "-server=false";
    let hidden = json!({"args": ["agent", "-config-dir=/consul/config"]});
    assert!(report(&hidden).contains(assumption));
    assert!(!report(&json!({"args": ["agent", "-server"]})).contains(assumption));

    let token = "CONSUL_HTTP_TOKEN_FILE";
    let acls = "-hcl=acl { enabled = true, default_policy = \"deny\" }";
    let with = |env: Value| json!({"args": ["agent", "-server", acls], "env": env});
    assert!(report(&with(json!([]))).contains(token));
    assert!(!report(&with(json!([{"name": token, "value": "/token"}]))).contains(token));
    let script = format!(". /vault/secrets/env; exec consul agent -server '{acls}'");
    assert!(!report(&json!({"command": ["sh", "-c", script]})).contains(token));
    let server = with_config_map(plain(), "acls", "/consul/config");
    for (policy, lacks_token) in [("deny", true), ("allow", false)] {
        let data = json!({"a.json": format!(r#"{{"acl": {{"default_policy": "{policy}"}}}}"#)});
        let map = json!({"kind": "ConfigMap", "metadata": {"name": "acls"}, "data": data});
        let report = inject(&format!("{server}\n---\n{map}")).report.concat();
        assert_eq!(report.contains(token), lacks_token, "{data}");
    }
}

/// Returns the warnings, except for `WrongAnswers`, which [`read_limit`] tests.
fn warnings(manifest: &str) -> Vec<String> {
    let report = inject(manifest).report.join("\n");
    report
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix("warning: "))
        .filter(|warning| !warning.starts_with("WrongAnswers"))
        .map(str::to_owned)
        .collect()
}

#[test]
fn warnings_appear_only_when_they_apply() {
    let plain = plain();
    assert_eq!(warnings(&plain.to_string()), [""; 0]);

    let service = |kind: &str| json!({"kind": "Service", "metadata": {"name": "gossip"}, "spec": {"type": kind, "selector": {"app": "consul"}, "ports": [{"port": 8301}]}});
    let inside = format!("{plain}\n---\n{}", service("ClusterIP"));
    assert_eq!(warnings(&inside), [""; 0]);

    let private = json!({"args": ["agent", "-server"], "image": "a.example/consul:1.22.6"});
    let cloud = json!({"args": ["agent", "-server", "-retry-join=provider=aws tag_key=a"]});
    for (manifest, expected_text) in [
        (
            format!("{plain}\n---\n{}", service("NodePort")),
            "--pod-services=false",
        ),
        (stateful_set(&cloud).to_string(), "--pod-services=false"),
        (stateful_set(&private).to_string(), "imagePullSecrets"),
    ] {
        let warnings = warnings(&manifest);
        assert!(
            matches!(&warnings[..], [only] if only.contains(expected_text)),
            "{warnings:?}"
        );
    }
}

#[test]
fn wan_federated_servers_keep_routable_addresses() {
    let manifest = |flags: &[&str]| {
        let args = [&["agent", "-server"], flags].concat();
        stateful_set(&json!({ "args": args })).to_string()
    };
    let services = |manifest: &str| {
        let objects = objects(manifest);
        objects
            .iter()
            .filter(|object| object["kind"] == "Service")
            .count()
    };
    for (flags, expected) in [
        (&["-retry-join-wan=a"][..], (0, 0)),
        (&["-hcl=retry_join_wan = [\"a\"]"], (0, 0)),
        (&["-hcl=retry_join_wan = []"], (5, 0)),
        (&["-retry-join-wan=a", "-advertise-wan=$(POD_IP)"], (5, 0)),
    ] {
        let manifest = manifest(flags);
        assert_eq!(
            (services(&manifest), warnings(&manifest).len()),
            expected,
            "{flags:?}"
        );
    }
    // Existing per-Pod Services are kept.
    let earlier = inject(&manifest(&["-retry-join=a"])).manifest;
    let earlier = earlier.replace("-retry-join=a", "-retry-join-wan=a");
    assert_eq!((services(&earlier), warnings(&earlier).len()), (5, 1));
}

#[test]
fn grace_period_is_kept_if_a_sidecar_ignores_sigterm() {
    let script = |text: &str| json!(["/bin/sh", "-c", text]);
    for (command, seconds) in [
        (script("while true; do date; sleep 5; done\n"), 10),
        (script("touch /log && exec tail -f /log"), 10),
        (json!(["/bin/sleep", "infinity"]), 10),
        (script("trap exit TERM; while sleep 1; do date; done"), 120),
        (script("until date; do sleep 1; done; exec exporter"), 120),
        (json!(null), 120),
    ] {
        let mut set = plain();
        let pod = &mut set["spec"]["template"]["spec"];
        pod["terminationGracePeriodSeconds"] = json!(10);
        let sidecar = json!({"name": "second", "image": "busybox", "command": command});
        pod["containers"].as_array_mut().unwrap().push(sidecar);
        let template = &injected(&set)["spec"]["template"];
        assert_eq!(
            template["spec"]["terminationGracePeriodSeconds"], seconds,
            "{command}"
        );
        check_grace_period(template);
        let warnings = warnings(&set.to_string());
        assert_eq!(warnings.len(), usize::from(seconds == 10), "{warnings:?}");
        assert!(warnings.iter().all(|it| it.contains("second")));
    }
}

#[test]
fn custom_probe_port_is_kept() {
    let env = json!([{"name": "CONVENE_PROBE_PORT", "value": "9000"}]);
    let ports = |container: &Value| container["ports"].clone();
    let chosen = json!({"args": ["agent", "-server"], "env": env});
    let changed = container(&stateful_set(&chosen));
    assert_eq!(changed["command"][1], "run");
    assert_eq!(changed["readinessProbe"]["httpGet"]["port"], 9000);
    assert_eq!(
        ports(&changed),
        json!([{"name": "convene", "containerPort": 9000}])
    );
    // A Service may refer to the port by name, so an existing name stays.
    for (given, expected) in [
        (
            json!([{"containerPort": 8510}]),
            json!([{"containerPort": 8510, "name": "convene"}]),
        ),
        (
            json!([{"containerPort": 8510, "name": "probes"}]),
            json!([{"containerPort": 8510, "name": "probes"}]),
        ),
    ] {
        let declared = json!({"args": ["agent", "-server"], "ports": given});
        assert_eq!(ports(&container(&stateful_set(&declared))), expected);
    }
}

#[test]
fn grace_period_variable_matches_the_pod() {
    for given in [json!(null), json!(10), json!(600)] {
        let set = with_pod_spec(plain(), json!({"terminationGracePeriodSeconds": given}));
        let mut changed = injected(&set);
        check_grace_period(&changed["spec"]["template"]);
        // The user changes only `terminationGracePeriodSeconds`, and runs `inject` again.
        changed["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = json!(900);
        check_grace_period(&injected(&changed)["spec"]["template"]);
    }
}

/// A hand-written manifest with one StatefulSet between other documents.
const MANIFEST: &str = r#"# All of Consul.
apiVersion: v1
kind: ConfigMap
metadata: {name:   consul}   # three spaces
data: {server.json: '{"bootstrap_expect": 3}'}
---

# The servers.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: consul, namespace: prod}
spec:
  replicas: 7   # too many
  serviceName: consul
  updateStrategy: {type: RollingUpdate}
  template:
    metadata: {labels: &labels {app: consul}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
        - name: proxy
          image: proxy
        - name: consul
          image: hashicorp/consul:1.22.6
          command: [consul, agent, -config-dir=/etc/consul]
          startupProbe: {tcpSocket: {port: 8500}}
          lifecycle: {preStop: {exec: {command: [consul, leave]}}, postStart: {exec: {command: ["true"]}}}
          resources: {requests: {cpu: 1}}
          volumeMounts: [{name: config, mountPath: /etc/consul}, {name: data, mountPath: /data}]
      volumes:
        - {name: config, configMap: {name: consul, defaultMode: 0644, optional: no}}
  selector: {matchLabels: *labels}
  volumeClaimTemplates: [{metadata: {name: data, annotations: {a: "yes"}}}]
--- # The last document has no line break.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: consul}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: consul}}}"#;

#[test]
fn only_the_statefulset_changes() {
    let output = inject(MANIFEST);
    let (before, after) = (
        MANIFEST.split("---\n").next().unwrap(),
        MANIFEST.rsplit("\n---").next().unwrap(),
    );
    assert!(output.manifest.starts_with(before) && output.manifest.ends_with(after));
    assert!(
        output
            .manifest
            .contains("---\n\n# The servers.\napiVersion: apps/v1\nkind: StatefulSet\n")
    );
    assert!(
        output.report.concat().contains("13"),
        "the line of the lost comment: {:?}",
        output.report
    );

    let objects = objects(MANIFEST);
    let set = find(&objects, "StatefulSet", "consul");
    let pod = &set["spec"]["template"]["spec"];
    assert_eq!(set["spec"]["podManagementPolicy"], "Parallel");
    assert_eq!(
        set["spec"]["updateStrategy"]["rollingUpdate"],
        json!({"partition": 0})
    );
    assert_eq!(
        set["spec"]["selector"],
        json!({"matchLabels": {"app": "consul"}})
    );
    assert_eq!(
        set["spec"]["volumeClaimTemplates"][0]["metadata"]["annotations"]["a"],
        "yes"
    );
    assert_eq!(
        pod["volumes"][0]["configMap"],
        json!({"name": "consul", "defaultMode": 420, "optional": false})
    );
    assert_eq!(
        pod["containers"][0],
        json!({"name": "proxy", "image": "proxy"})
    );
    let consul = &pod["containers"][1];
    assert_eq!(
        consul["lifecycle"],
        json!({"postStart": {"exec": {"command": ["true"]}}})
    );
    assert_eq!(consul["startupProbe"], Value::Null);
    assert_eq!(pod["terminationGracePeriodSeconds"], 120);
    assert_eq!(
        (
            &pod["initContainers"][0]["image"],
            &pod["initContainers"][0]["resources"]
        ),
        (&json!(IMAGE), &consul["resources"])
    );
}

#[test]
fn servers_get_per_pod_services_and_rbac() {
    let objects = objects(MANIFEST);
    for server in 0..7 {
        let service = find(&objects, "Service", &format!("consul-{server}"));
        assert_eq!(service["metadata"]["namespace"], "prod");
        assert_eq!(
            service["spec"]["selector"]["statefulset.kubernetes.io/pod-name"],
            format!("consul-{server}")
        );
    }
    let role = find(&objects, "Role", "consul-convene").to_string();
    assert!(
        role.contains("\"consul-6\"")
            && role.contains("\"data-consul-6\"")
            && !role.contains("consul-server"),
        "{role}"
    );
    // Other Pods use the ServiceAccount `default` too.
    find(&objects, "ServiceAccount", "consul-convene");
    assert_eq!(
        find(&objects, "RoleBinding", "consul-convene")["subjects"][0]["name"],
        "consul-convene"
    );
    // A StatefulSet name that contains `consul-server`.
    let manifest = plain();
    let manifest = manifest
        .to_string()
        .replace("{\"name\":\"consul\"}", "{\"name\":\"my-consul-server\"}");
    let renamed = self::objects(&manifest);
    let role = find(&renamed, "Role", "my-consul-server-convene").to_string();
    assert!(
        role.contains("\"my-consul-server-0\"") && role.contains("\"data-my-consul-server-0\""),
        "{role}"
    );
    let budgets = objects
        .iter()
        .filter(|object| object["kind"] == "PodDisruptionBudget");
    assert_eq!(
        budgets.count(),
        1,
        "a second budget would block every eviction"
    );
}

/// An empty `resourceNames` would match every PVC.
#[test]
fn role_is_restricted_to_the_servers_pvcs() {
    let volume = |source: Value| json!([{"name": "data", "persistentVolumeClaim": source}]);
    for (templates, volumes, claims) in [
        (json!([]), json!([{"name": "data", "emptyDir": {}}]), None),
        (
            json!([]),
            json!([{"name": "data", "hostPath": {"path": "/data"}}]),
            None,
        ),
        (
            json!(null),
            volume(json!({"claimName": "consul-data"})),
            Some(json!(["consul-data"])),
        ),
        (
            json!([{"metadata": {"name": "data"}}, {"metadata": {"name": "of-the-sidecar"}}]),
            json!([{"name": "other", "persistentVolumeClaim": {"claimName": "not-mounted"}}]),
            Some(
                (0..5)
                    .map(|number| format!("data-consul-{number}"))
                    .collect(),
            ),
        ),
    ] {
        let mut set = with_pod_spec(plain(), json!({ "volumes": volumes }));
        set["spec"]["volumeClaimTemplates"] = templates;
        let objects = objects(&set.to_string());
        let rules = find(&objects, "Role", "consul-convene")["rules"]
            .as_array()
            .unwrap();
        assert!(
            !rules.is_empty() && rules.iter().all(|rule| rule["resourceNames"] != json!([])),
            "{rules:?}"
        );
        let is_pvc_rule = |rule: &&Value| rule["resources"] == json!(["persistentvolumeclaims"]);
        let expected_text = rules
            .iter()
            .find(is_pvc_rule)
            .map(|rule| rule["resourceNames"].clone());
        assert_eq!(expected_text, claims);
    }
    // A rule with an empty list, which would match every PVC, is removed.
    let mut set = plain();
    merge(&mut set, &json!({"spec": {"volumeClaimTemplates": null}}));
    let right = inject(&set.to_string()).manifest;
    let mut wrong: Value = serde_json::from_str(&right).unwrap();
    let roles = wrong["items"].as_array_mut().unwrap().iter_mut();
    for role in roles.filter(|object| object["kind"] == "Role") {
        let rule = json!({"apiGroups": [""], "resources": ["persistentvolumeclaims"], "resourceNames": [], "verbs": ["get"]});
        role["rules"].as_array_mut().unwrap().push(rule);
    }
    assert_eq!(inject(&wrong.to_string()).manifest, right);
}

#[test]
fn role_names_a_pvc_once_if_it_is_mounted_twice() {
    let mounts = ["/consul/data", "/backup"].map(|it| json!({"name": "data", "mountPath": it}));
    let set = stateful_set(&json!({"args": ["agent", "-server"], "volumeMounts": mounts}));
    let objects = objects(&set.to_string());
    let rules = find(&objects, "Role", "consul-convene")["rules"].as_array();
    let is_pvc_rule = |rule: &&Value| rule["resources"] == json!(["persistentvolumeclaims"]);
    let rule = rules.unwrap().iter().find(is_pvc_rule).unwrap();
    let expected = Vec::from_iter((0..5).map(|number| format!("data-consul-{number}")));
    assert_eq!(rule["resourceNames"], json!(expected));
}

#[test]
fn missing_persistent_volume_is_reported() {
    let report = |container: Value, volumes: Value| {
        let set = with_pod_spec(stateful_set(&container), json!({ "volumes": volumes }));
        inject(&set.to_string()).report.concat()
    };
    let note = "DataNotPersistent";
    let args = |data: &str| json!({"args": ["agent", "-server", format!("-data-dir={data}")]});
    let temporary = json!([{"name": "tmp", "emptyDir": {}}]);
    let mut elsewhere = args("/tmp/consul");
    elsewhere["volumeMounts"] =
        json!([{"name": "data", "mountPath": "/consul"}, {"name": "tmp", "mountPath": "/tmp"}]);
    assert!(!report(args("/consul/data"), json!([])).contains(note));
    let mount = json!([{"name": "data", "mountPath": "/data"}]);
    let not_at_default = json!({"args": ["agent", "-server"], "volumeMounts": mount});
    assert!(report(not_at_default, json!([])).contains(note));
    assert!(report(elsewhere, temporary.clone()).contains(note));
    let mut without_pvc = args("/consul/data");
    without_pvc["volumeMounts"] = json!([{"name": "tmp", "mountPath": "/consul/data"}]);
    assert!(report(without_pvc.clone(), temporary).contains(note));
    let disk = json!([{"name": "tmp", "hostPath": {"path": "/data"}}]);
    assert!(!report(without_pvc, disk).contains(note));
}

#[test]
fn host_spread_constraint_gets_a_zone_constraint() {
    const HOST: &str = "kubernetes.io/hostname";
    const ZONE: &str = "topology.kubernetes.io/zone";
    let rule = |key: &str, when: &str| json!({"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": when, "labelSelector": {"matchLabels": {"app": "consul"}}});
    let spread = |pod: Value| {
        let pod = &injected(&with_pod_spec(plain(), pod))["spec"]["template"]["spec"];
        (
            pod["topologySpreadConstraints"].clone(),
            pod["affinity"].clone(),
        )
    };
    // The scheduler's default constraints already spread these Pods across zones.
    assert_eq!(spread(json!({})), (json!(null), json!(null)));
    let (hard, soft) = (rule(HOST, "DoNotSchedule"), rule(HOST, "ScheduleAnyway"));
    let zone = rule(ZONE, "ScheduleAnyway");
    let rules = |rules: &[&Value]| json!({"topologySpreadConstraints": rules});
    assert_eq!(spread(rules(&[&hard])), (json!([hard, zone]), json!(null)));
    // Without zones, Kubernetes would ignore both constraints.
    let (constraints, affinity) = spread(rules(&[&soft]));
    assert_eq!(constraints, json!([soft, zone]));
    assert!(affinity.to_string().contains(HOST), "{affinity}");
    // The user's own zone constraint is left unchanged.
    for own in [
        rule(ZONE, "DoNotSchedule"),
        rule("failure-domain.beta.kubernetes.io/zone", "ScheduleAnyway"),
    ] {
        assert_eq!(
            spread(rules(&[&soft, &own])),
            (json!([soft, own]), json!(null))
        );
    }
}

#[test]
fn host_network_servers_keep_node_addresses() {
    let pods = json!({"hostNetwork": true, "serviceAccountName": "mine"});
    let set = with_pod_spec(plain(), pods);
    let objects = objects(&set.to_string());
    assert!(!objects.iter().any(|object| ["Service", "ServiceAccount"].contains(&object["kind"].as_str().unwrap())));
    assert_eq!(
        find(&objects, "RoleBinding", "consul-convene")["subjects"][0]["name"],
        "mine"
    );
    assert!(container(&set)["env"].to_string().contains("POD_NAME"));
}

#[test]
fn beta_stateful_set_is_converted_to_apps_v1() {
    let mut old = plain();
    let expected = old["spec"]["selector"].take();
    old["apiVersion"] = json!("apps/v1beta1");
    old["spec"].as_object_mut().unwrap().remove("selector");
    // convene changes this label, so it must stay out of the selector.
    old["spec"]["template"]["metadata"]["labels"]["convene.dev/reachable"] = json!("true");
    let set = injected(&old);
    assert_eq!(set["apiVersion"], "apps/v1");
    assert_eq!(set["spec"]["selector"], expected);
}

#[test]
fn exported_object_loses_only_server_generated_fields() {
    let mut set = plain();
    set["metadata"] = json!({
        "annotations": {"mine": "1"}, "creationTimestamp": "2026-01-01T00:00:00Z", "generation": 2, "managedFields": [],
        "name": "consul", "resourceVersion": "5", "uid": "5f2f7a3e",
    });
    set["status"] = json!({"replicas": 3});
    let output = inject(&format!("{set:#}"));
    let list: Value = serde_json::from_str(&output.manifest).unwrap();
    let set = find(list["items"].as_array().unwrap(), "StatefulSet", "consul");
    assert_eq!(
        set["metadata"],
        json!({"annotations": {"mine": "1"}, "name": "consul"})
    );
    assert_eq!(set["status"], Value::Null);
    let again = inject(&output.manifest);
    assert_eq!(again.manifest, output.manifest);
}

#[test]
fn unmodified_documents_are_preserved_byte_for_byte() {
    let client = json!({"args": ["agent", "-retry-join=consul"], "volumeMounts": []});
    let sidecar = stateful_set(&client).to_string();
    for manifest in [
        sidecar.as_str(),
        "kind: StatefulSet\r\nmetadata: {name: db}\r\n---\r\n# nothing\r\n---\r\nkind: Deployment\r\n",
        "kind: List\nitems: []\n...\n",
        "%YAML 1.1\n---\nkind: CronJob\n",
    ] {
        let output = inject(manifest);
        assert_eq!(output.manifest, manifest, "{:?}", output.report);
    }
    // These servers have convene already.
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/server/");
    let files = ["access", "pod-disruption-budget", "services", "statefulset"];
    let server = files
        .map(|file| std::fs::read_to_string(format!("{directory}{file}.yaml")).unwrap())
        .join("---\n");
    let output = inject_with(&server, "convene").unwrap();
    assert_eq!(output.manifest, server, "{:?}", output.report);
}

#[test]
fn objects_from_an_earlier_version_are_updated() {
    let first = inject(MANIFEST).manifest;
    let older = first
        .replace("  - name: grpc-tls\n    port: 8503\n", "")
        .replace("  - patch\n", "  - list\n");
    assert_ne!(older, first);
    let updated = inject_with(&older, "convene:0.2.0").unwrap();
    assert_eq!(updated.manifest, first.replace(IMAGE, "convene:0.2.0"));
}

#[test]
fn crlf_line_endings_are_preserved() {
    let text = MANIFEST.replace('\n', "\r\n");
    let output = inject(&text);
    assert_eq!(
        output.manifest.matches('\n').count(),
        output.manifest.matches("\r\n").count()
    );
}

#[test]
fn deployment_is_left_unchanged_with_advice() {
    for (flag, is_named) in [("-server", true), ("-dev", true), ("-retry-join=a", false)] {
        let mut deployment = stateful_set(&json!({"args": ["agent", flag]}));
        merge(
            &mut deployment,
            &json!({"kind": "Deployment", "spec": {"volumeClaimTemplates": null}}),
        );
        let manifest = deployment.to_string();
        let output = inject(&manifest);
        assert_eq!(output.manifest, manifest);
        assert_eq!(
            output.report.concat().contains("#a-deployment"),
            is_named,
            "{flag}"
        );
    }
}

#[test]
fn explicit_node_id_causes_a_warning() {
    for (flag, warns) in [("-node-id=$(ID)", true), ("-disable-host-node-id", false)] {
        let set = stateful_set(&json!({"args": ["agent", "-server", flag]}));
        let report = inject(&set.to_string()).report.concat();
        assert_eq!(report.contains("warning: -node-id"), warns, "{report}");
    }
}
