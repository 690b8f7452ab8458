//! Tests the RBAC objects and Services that `convene inject` generates, and what it reports about
//! access to the Kubernetes API.

use super::*;

fn server_with(flags: &[&str]) -> Value {
    stateful_set(&json!({"args": ([&["agent", "-server"], flags].concat())}))
}

fn may_list_pods(manifest: &str) -> bool {
    let rule = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]});
    let objects = objects(manifest);
    let role = find(&objects, "Role", "consul-convene");
    role["rules"].as_array().unwrap().contains(&rule)
}

#[test]
fn role_is_renamed_for_the_stateful_set() {
    let named = |manifest: &str| manifest.replace("consul-server", "ring");
    let generated = objects(&named(include_str!(
        "../../../../deploy/server/statefulset.yaml"
    )));
    let expected = named(include_str!("../../../../deploy/server/access.yaml"));
    let expected: Vec<Value> = serde_saphyr::from_multiple(&expected).unwrap();
    assert_eq!(
        find(&generated, "Role", "ring-convene")["rules"],
        find(&expected, "Role", "ring")["rules"]
    );
}

#[test]
fn pods_may_be_listed_only_for_discovery_by_selector() {
    let run = |flags: &[&str], env: Value| {
        let command = [&["/convene/convene", "run"], flags, &["--"]].concat();
        let args = ["consul", "agent", "-server"];
        stateful_set(&json!({"command": command, "args": args, "env": env})).to_string()
    };
    let from_config_map = |join: &str| {
        let set = with_config_map(plain(), "config", "/consul/config");
        let data = json!({"join.hcl": format!("retry_join = [\"{join}\"]")});
        let map = json!({"kind": "ConfigMap", "metadata": {"name": "config"}, "data": data});
        format!("{set}\n---\n{map}")
    };
    let variable = json!([{"name": "CONVENE_DISCOVER", "value": "dns:a;k8s:app=consul"}]);
    let init = include_str!("../../../../deploy/examples/init-container-selector.yaml");
    for (manifest, expected) in [
        (run(&["--discover=k8s:app=consul"], json!([])), true),
        (run(&["--discover", "k8s:app=consul"], json!([])), true),
        (run(&[], variable), true),
        (init.to_owned(), true),
        (server_with(&["-retry-join=provider=k8s"]).to_string(), true),
        (
            from_config_map("provider=k8s label_selector=\\\"app=consul\\\""),
            true,
        ),
        (from_config_map("consul"), false),
        (run(&["--discover=dns:consul"], json!([])), false),
        (plain().to_string(), false),
    ] {
        assert_eq!(may_list_pods(&manifest), expected, "{manifest}");
        assert_eq!(
            inject(&manifest).report.concat().contains("`list`"),
            expected
        );
    }
}

#[test]
fn bindings_of_the_default_account_are_extended_to_the_new_one() {
    for (kind, namespace, pod, expected) in [
        ("RoleBinding", json!(null), json!({}), true),
        ("ClusterRoleBinding", json!("prod"), json!({}), true),
        ("ClusterRoleBinding", json!("other"), json!({}), false),
        (
            "RoleBinding",
            json!(null),
            json!({"serviceAccountName": "mine"}),
            false,
        ),
        (
            "RoleBinding",
            json!(null),
            json!({"automountServiceAccountToken": false}),
            false,
        ),
    ] {
        let mut set = with_pod_spec(plain(), pod);
        set["metadata"]["namespace"] = json!("prod");
        let subject = |name: &str| {
            let mut subject = json!({"kind": "ServiceAccount", "name": name});
            merge(&mut subject, &json!({"namespace": namespace}));
            subject
        };
        let mut subjects = vec![subject("default")];
        let binding = json!({"kind": kind, "metadata": {"name": "pods"}, "subjects": subjects});
        let manifest = format!("{binding}\n---\n{set}");
        subjects.extend(expected.then(|| subject("consul-convene")));
        assert_eq!(
            find(&objects(&manifest), kind, "pods")["subjects"],
            json!(subjects)
        );
        assert_eq!(
            inject(&manifest).report.concat().contains("binding/pods"),
            expected
        );
    }
}

#[test]
fn permissions_that_may_get_lost_are_reported() {
    let join = |namespace: &str| format!("-retry-join=provider=k8s namespace={namespace}");
    for (flag, account, expected) in [
        (join("other"), "default", true),
        (join("other"), "mine", false),
        (join("prod"), "default", false),
        (join("$(NAMESPACE)"), "default", false),
        // The manifest does not show `retry_join`.
        ("-config-dir=/consul/config".to_owned(), "default", true),
        ("-config-dir=/consul/config".to_owned(), "mine", false),
    ] {
        let mut set = with_pod_spec(
            server_with(&[&flag]),
            json!({"serviceAccountName": account}),
        );
        set["metadata"]["namespace"] = json!("prod");
        let warnings = warnings(&set.to_string());
        assert_eq!(
            warnings.concat().contains("`list`"),
            expected,
            "{flag} {account}"
        );
    }
}

#[test]
fn summary_has_one_line_for_each_change_that_needs_a_review() {
    let summary = |manifest: &str| -> Vec<String> {
        let report = inject(manifest).report.join("\n");
        let lines = report.lines().filter_map(|it| it.trim().strip_prefix("- "));
        lines.map(str::to_owned).collect()
    };
    let subjects = [
        "convene run",
        "init container",
        "readiness",
        "startup",
        "preStop",
        "120 s",
        "Parallel",
        "ServiceAccount, Role, RoleBinding",
        "7 Services",
    ];
    let lines = summary(MANIFEST);
    assert_eq!(lines.len(), subjects.len(), "{lines:?}");
    for (line, subject) in lines.iter().zip(subjects) {
        assert!(line.contains(subject), "{subject}: {line}");
    }
    assert_eq!(summary(&inject(MANIFEST).manifest).len(), 1);
}

#[test]
fn report_states_how_many_replicas_are_covered() {
    let covers = |manifest: &str, replicas: usize| {
        let report = inject(manifest).report.concat();
        assert!(
            report.contains(&format!("up to {replicas} replicas")),
            "{report}"
        );
    };
    covers(&plain().to_string(), 5);
    covers(MANIFEST, 7);

    // Servers that are being scaled down need their permissions in order to leave.
    let scaled_down = inject(MANIFEST)
        .manifest
        .replace("replicas: 7", "replicas: 3");
    assert!(scaled_down.contains("replicas: 3"));
    covers(&scaled_down, 7);
    assert_eq!(inject(&scaled_down).manifest, scaled_down);

    // The user's own Role names three servers, and `inject` does not edit it.
    let access = include_str!("../../../../deploy/migrate/own-statefulset/access.yaml");
    for (replicas, warning_count) in [(3, 0), (5, 1)] {
        let mut set = with_pod_spec(plain(), json!({"serviceAccountName": "consul"}));
        set["spec"]["replicas"] = json!(replicas);
        let manifest = format!("{access}---\n{set}");
        covers(&manifest, 3);
        assert_eq!(warnings(&manifest).len(), warning_count);
    }
}

#[test]
fn disruption_budget_is_added_only_where_it_cannot_block_a_drain() {
    let expression =
        |app| json!({"matchExpressions": [{"key": "app", "operator": "In", "values": [app]}]});
    for (replicas, selector, is_added) in [
        (3, expression("web"), true),
        (3, expression("consul"), false),
        (3, json!({}), false),
        (1, expression("web"), false),
    ] {
        let mut set = plain();
        set["spec"]["replicas"] = json!(replicas);
        let budget = json!({"kind": "PodDisruptionBudget", "spec": {"selector": selector}});
        let output = inject(&format!("{set}\n---\n{budget}")).manifest;
        assert_eq!(
            output.matches("PodDisruptionBudget").count() == 2,
            is_added,
            "{selector}"
        );
    }
}

#[test]
fn network_policies_that_block_convene_are_reported() {
    let ports = |ports: &[Value]| json!([{"ports": ports}]);
    let port = |port: u16| json!({"port": port});
    let servers = json!({"podSelector": {"matchLabels": {"app": "consul"}}});
    let web = json!({"podSelector": {"matchLabels": {"app": "web"}}});
    let namespace = |name: &str| json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}});
    let deny_all = json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]});
    let api = json!({"to": [{"ipBlock": {"cidr": "10.0.0.1/32"}}], "ports": [port(6443)]});
    let allow = json!({"ingress": [{"from": [servers]}], "egress": [api, {"to": [servers]}]});
    let egress = |rules: Value| json!({"policyTypes": ["Egress"], "egress": rules});
    // The policies' specs, and whether they block the Kubernetes API and the probe port.
    for (specs, expected) in [
        (vec![deny_all.clone()], (true, true)),
        (vec![deny_all.clone(), allow], (false, false)),
        (vec![web.clone()], (false, false)),
        (vec![servers.clone()], (false, true)),
        (
            vec![json!({"ingress": [{}], "egress": [{}]})],
            (false, false),
        ),
        (vec![json!({"ingress": [{"from": [web]}]})], (false, true)),
        (
            vec![json!({"ingress": [{"from": [namespace("monitoring")]}]})],
            (false, true),
        ),
        (
            vec![json!({"ingress": ports(&[port(8300)])})],
            (false, true),
        ),
        (
            vec![json!({"ingress": ports(&[port(8510)])})],
            (false, false),
        ),
        (
            vec![json!({"ingress": ports(&[json!({"port": "convene"})])})],
            (false, false),
        ),
        (
            vec![json!({"ingress": ports(&[json!({"port": 8300, "endPort": 8600})])})],
            (false, false),
        ),
        (
            vec![json!({"ingress": ports(&[json!({"port": 8510, "protocol": "UDP"})])})],
            (false, true),
        ),
        (vec![egress(json!([{"to": [servers]}]))], (true, false)),
        (
            vec![egress(json!([{"to": [{"namespaceSelector": {}}]}]))],
            (true, false),
        ),
        (vec![egress(ports(&[port(53), port(443)]))], (false, true)),
    ] {
        assert_eq!(blocked(&plain(), &specs), expected, "{specs:?}");
    }

    let deny_all = [deny_all];
    let mut elsewhere = plain();
    elsewhere["metadata"]["namespace"] = json!("other");
    assert_eq!(blocked(&elsewhere, &deny_all), (false, false));
    elsewhere["metadata"]["namespace"] = json!("prod");
    let own_namespace = json!({"ingress": [{"from": [namespace("prod")]}]});
    assert_eq!(blocked(&elsewhere, &[own_namespace]), (false, false));
    // `convene run --exec` has no probe port.
    let command = [
        "convene", "run", "--exec", "--", "consul", "agent", "-server",
    ];
    let exec_form = stateful_set(&json!({"command": command}));
    assert_eq!(blocked(&exec_form, &deny_all), (true, false));
}

/// Returns whether `inject` warns that policies block the Kubernetes API, and the probe port.
fn blocked(set: &Value, specs: &[Value]) -> (bool, bool) {
    let mut manifest = set.to_string();
    for spec in specs {
        let metadata = json!({"name": "policy", "namespace": "prod"});
        let policy = json!({"kind": "NetworkPolicy", "metadata": metadata, "spec": spec});
        manifest += &format!("\n---\n{policy}");
    }
    let warnings = warnings(&manifest).concat();
    (
        warnings.contains("Kubernetes API"),
        warnings.contains("8510"),
    )
}

#[test]
fn added_budget_selects_only_the_pods_of_a_stateful_set() {
    let own = json!({"key": "app", "operator": "In", "values": ["consul"]});
    let added = json!({"key": "statefulset.kubernetes.io/pod-name", "operator": "Exists"});
    let mut set = plain();
    set["spec"]["selector"]["matchExpressions"] = json!([own]);
    let output = objects(&set.to_string());
    let mut budget = find(&output, "PodDisruptionBudget", "consul-convene").clone();
    let expected = json!({"matchLabels": {"app": "consul"}, "matchExpressions": [own, added]});
    assert_eq!(budget["spec"]["selector"], expected);

    // Under another name, it is still recognized as the servers' budget.
    budget["metadata"] = json!({"name": "mine"});
    let output = inject(&format!("{set}\n---\n{budget}")).manifest;
    assert_eq!(output.matches("PodDisruptionBudget").count(), 1);
}
