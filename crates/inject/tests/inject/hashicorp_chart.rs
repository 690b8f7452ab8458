//! Tests the flags that `inject` records for HashiCorp's chart, and its warnings about per-Pod
//! Services there.

use super::*;

const STAND_IN: &str = include_str!("../../../../tests/e2e/hashicorp_chart.yaml");
const RECORD: &str = "convene.dev/inject-flags";
const SERVICE_SYNC: &str = "consul.hashicorp.com/service-sync";
const DROP_GUIDE: &str = "docs/hashicorp-chart.md#drop-the-per-pod-services";

fn chart(extra_config: &Value) -> String {
    STAND_IN
        .replace("IMAGE", "hashicorp/consul:1.22.6")
        .replace("PARTITION", "0")
        .replace("limits: {cpu: 100m", "limits: {cpu: 1")
        .replace("NAMESPACE", "default")
        .replace(r#"{"log_level": "INFO"}"#, &extra_config.to_string())
}

fn default_chart() -> String {
    chart(&json!({}))
}

fn with_services() -> Options {
    Options {
        pod_services: Some(true),
        ..Options::default()
    }
}

fn output(manifest: &str, options: &Options) -> Vec<Value> {
    parse(&try_inject(manifest, IMAGE, options).unwrap().manifest)
}

fn servers(objects: &[Value]) -> &Value {
    find(objects, "StatefulSet", "consul-server")
}

/// Returns the warnings that advise against the Services.
fn service_warnings(manifest: &str, options: &Options) -> Vec<String> {
    let report = inject_with_options(manifest, IMAGE, options)
        .unwrap()
        .report;
    let lines = report.iter().flat_map(|text| text.lines());
    let warnings = lines.filter(|line| line.contains("warning: ") && line.ends_with(DROP_GUIDE));
    warnings.map(str::to_owned).collect()
}

fn with_service(kind: &str, port: Value) -> String {
    let selector = json!({"app": "consul", "component": "server"});
    let spec = json!({"type": kind, "selector": selector, "ports": [port]});
    let service = json!({"kind": "Service", "metadata": {"name": "outside"}, "spec": spec});
    format!("{}\n---\n{service}", default_chart())
}

#[test]
fn flags_in_effect_are_recorded_and_survive_a_run_without_flags() {
    let everything = Options {
        token_secret: Some("other:secret-id".parse().unwrap()),
        fast_failover: Some(true),
        lose_data: true,
        ..with_services()
    };
    let without_failover = Options {
        fast_failover: Some(false),
        ..Options::default()
    };
    for (options, expected) in [
        (Options::default(), "--pod-services=false"),
        (without_failover, "--pod-services=false"),
        (with_services(), "--pod-services=true"),
        (
            everything,
            "--pod-services=true --token-secret=other:secret-id --fast-failover=true",
        ),
    ] {
        let first = try_inject(&default_chart(), IMAGE, &options).unwrap();
        let objects = parse(&first.manifest);
        let recorded = &servers(&objects)["metadata"]["annotations"][RECORD];
        assert_eq!(*recorded, format!("--image={IMAGE} {expected}"));
        assert_eq!(inject(&first.manifest).manifest, first.manifest);
    }
}

#[test]
fn other_stateful_sets_get_no_record() {
    assert!(!inject(&plain().to_string()).manifest.contains(RECORD));
}

#[test]
fn neither_the_record_nor_the_services_change_a_pod() {
    let template =
        |options: &Options| servers(&output(&default_chart(), options))["spec"]["template"].clone();
    assert_eq!(template(&with_services()), template(&Options::default()));
    assert!(!template(&with_services()).to_string().contains(RECORD));
}

#[test]
fn services_are_excluded_from_catalog_sync_unless_the_user_has_decided() {
    let mut objects = output(&default_chart(), &with_services());
    for object in &mut objects {
        let choice = match object["metadata"]["name"].as_str() {
            Some("consul-server-1") => json!(null),
            Some("consul-server-2") => json!("true"),
            _ => continue,
        };
        let change = json!({"metadata": {"annotations": {SERVICE_SYNC: choice}}});
        merge(object, &change);
    }
    let objects = super::objects(&json!({"kind": "List", "items": objects}).to_string());
    for (name, expected) in [
        ("consul-server-0", json!("false")),
        ("consul-server-1", json!("false")),
        ("consul-server-2", json!("true")),
        ("consul-server", json!(null)),
    ] {
        let annotations = &find(&objects, "Service", name)["metadata"]["annotations"];
        assert_eq!(annotations[SERVICE_SYNC], expected, "{name}");
    }
}

#[test]
fn each_harm_gets_one_warning_and_only_with_the_flag() {
    let limit_off = "{name: CONVENE_REFUSE_READS_UNTIL_READY, value: 'false'}\n            - \
                     {name: POD_IP,";
    let node_ip = default_chart().replacen("status.podIP", "status.hostIP", 1);
    for (manifest, subject) in [
        (with_service("NodePort", json!({"port": 8300})), "8300"),
        (with_service("LoadBalancer", json!({"port": 8502})), "8502"),
        (
            with_service("LoadBalancer", json!({"port": 443, "targetPort": "grpc"})),
            "8502",
        ),
        (chart(&json!({"peering": {"enabled": true}})), "peering"),
        (
            default_chart().replace(r#""connect": {"#, r#""peering": {"#),
            "peering",
        ),
        (chart(&json!({"retry_join_wan": ["a"]})), "retry_join_wan"),
        (chart(&json!({"watches": [{"type": "event"}]})), "watch"),
        (
            default_chart().replace("{name: POD_IP,", limit_off),
            "CONVENE_REFUSE_READS_UNTIL_READY",
        ),
        (node_ip, "node"),
        (
            default_chart().replace("limits: {cpu: 1", "limits: {cpu: 100m"),
            "server.resources.limits.cpu",
        ),
    ] {
        let warnings = service_warnings(&manifest, &with_services());
        assert!(
            matches!(&warnings[..], [only] if only.contains(subject)),
            "{subject}: {warnings:?}"
        );
        assert_eq!(service_warnings(&manifest, &Options::default()), [""; 0]);
        // The guide's preview reads a manifest that may have the Services already.
        let injected = inject_with_options(&manifest, IMAGE, &with_services()).unwrap();
        let repeated = service_warnings(&injected.manifest, &with_services());
        assert_eq!(repeated, warnings);
    }
}

#[test]
fn ordinary_releases_get_no_warning_about_the_services() {
    let other_pods = with_service("LoadBalancer", json!({"port": 8502}))
        .replace(r#""component":"server""#, r#""component":"gateway""#);
    for manifest in [
        default_chart(),
        with_service("LoadBalancer", json!({"port": 443, "targetPort": 8501})),
        with_service("LoadBalancer", json!({"port": 8300, "targetPort": 8500})),
        with_service("LoadBalancer", json!({"port": 53, "targetPort": "dns-udp"})),
        with_service("ClusterIP", json!({"port": 8300})),
        other_pods,
        chart(&json!({"peering": {"enabled": false}})),
        chart(&json!({"retry_join_wan": []})),
        chart(&json!({"retry_join_wan": ["a"], "advertise_addr_wan": "192.0.2.7"})),
        chart(&json!({"watches": [{"type": "nodes"}]})),
    ] {
        let warnings = service_warnings(&manifest, &with_services());
        assert_eq!(warnings, [""; 0], "{manifest}");
    }
}
