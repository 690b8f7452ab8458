//! Tests `--fast-failover`.

use super::*;

const NAME: &str = "consul-convene-failover";

fn run(manifest: &str, fast_failover: Option<bool>) -> Injected {
    let options = Options {
        fast_failover,
        ..Options::default()
    };
    try_inject(manifest, IMAGE, &options).unwrap()
}

fn parse(manifest: &str) -> Vec<Value> {
    without_lists(super::parse(manifest))
}

fn as_list(objects: &[Value]) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "items": objects})
}

fn as_yaml(value: &Value) -> String {
    serde_saphyr::to_string(value).unwrap()
}

fn count_lines(output: &Injected, label: &str) -> usize {
    output.report.concat().matches(label).count()
}

#[test]
fn grants_only_the_status_of_the_servers_pods() {
    let mut set = with_pod_spec(plain(), json!({"serviceAccountName": "own"}));
    set["metadata"]["namespace"] = json!("kv");
    assert!(!inject(&set.to_string()).manifest.contains("pods/status"));
    let objects = parse(&run(&set.to_string(), Some(true)).manifest);
    let pods: Vec<_> = (0..5).map(|ordinal| format!("consul-{ordinal}")).collect();
    assert_eq!(
        find(&objects, "Role", NAME)["rules"],
        json!([{
            "apiGroups": [""], "resources": ["pods/status"], "resourceNames": pods, "verbs": ["patch"],
        }])
    );
    let binding = find(&objects, "RoleBinding", NAME);
    assert_eq!(binding["roleRef"]["name"], NAME);
    assert_eq!(
        binding["subjects"],
        json!([{"kind": "ServiceAccount", "name": "own"}])
    );
    for kind in ["Role", "RoleBinding"] {
        let mut expected = find(&objects, kind, "consul-convene")["metadata"].clone();
        merge(&mut expected, &json!({"name": NAME, "annotations": null}));
        assert_eq!(find(&objects, kind, NAME)["metadata"], expected);
    }
}

#[test]
fn later_run_keeps_the_permission_and_updates_the_pod_names() {
    let first = run(&plain().to_string(), Some(true)).manifest;
    assert_eq!(run(&first, None).manifest, first);
    assert_eq!(run(&first, Some(true)).manifest, first);
    let mut objects = parse(&first);
    objects.last_mut().unwrap()["spec"]["replicas"] = json!(7);
    let scaled = parse(&run(&as_list(&objects).to_string(), None).manifest);
    let names = &find(&scaled, "Role", NAME)["rules"][0]["resourceNames"];
    assert_eq!(names[6], "consul-6");
}

#[test]
fn false_removes_both_objects_from_every_format() {
    let mut second = plain();
    second["metadata"]["name"] = json!("other");
    let both = as_list(&[plain(), second]);
    for manifest in [
        plain().to_string(),
        format!("# header\n{}", as_yaml(&plain())),
        both.to_string(),
        as_yaml(&both),
    ] {
        let without = run(&manifest, None).manifest;
        let removed = run(&run(&manifest, Some(true)).manifest, Some(false));
        assert_eq!(removed.manifest, without);
        let report = removed.report.concat();
        assert!(report.contains(&format!("kubectl delete role,rolebinding {NAME}")));
        assert_eq!(run(&without, Some(false)).manifest, without);
    }
}

#[test]
fn removal_keeps_the_header_of_the_file() {
    let objects = parse(&run(&plain().to_string(), Some(true)).manifest);
    // The Role comes first, and the RoleBinding after the StatefulSet.
    let documents = [
        find(&objects, "Role", NAME),
        find(&objects, "StatefulSet", "consul"),
        find(&objects, "RoleBinding", NAME),
    ];
    let manifest = format!("# header\n{}", documents.map(as_yaml).join("---\n"));
    let output = run(&manifest, Some(false)).manifest;
    assert!(output.starts_with("# header\n"), "{output}");
    assert!(!output.contains(NAME), "{output}");
    assert_eq!(run(&output, None).manifest, output);
}

#[test]
fn forms_without_a_supervisor_get_a_warning_and_no_permission() {
    let command = "/convene/convene run --exec -- consul agent -server -data-dir=/consul/data";
    let exec = stateful_set(&json!({"command": Vec::from_iter(command.split(' '))}));
    for (set, init_container) in [(exec, false), (plain(), true)] {
        let [without, with] = [None, Some(true)].map(|fast_failover| {
            let options = Options {
                init_container,
                fast_failover,
                ..Options::default()
            };
            try_inject(&set.to_string(), IMAGE, &options).unwrap()
        });
        assert_eq!(with.manifest, without.manifest);
        assert_eq!(
            count_lines(&with, "warning:"),
            count_lines(&without, "warning:") + 1
        );
    }
}

#[test]
fn slow_elections_are_noted_only_if_the_whole_config_lacks_raft_multiplier() {
    let with_flag = |flag: &str| stateful_set(&json!({"args": ["agent", "-server", flag]}));
    let unseen = with_config_map(plain(), "settings", "/consul/config");
    for (set, fast_failover, notes) in [
        (with_flag("-ui"), Some(true), 1),
        (with_flag("-ui"), None, 0),
        (
            with_flag("-hcl=performance { leave_drain_time = \"1s\" }"),
            Some(true),
            1,
        ),
        (
            with_flag("-hcl=performance { raft_multiplier = 5 }"),
            Some(true),
            0,
        ),
        (unseen, Some(true), 0),
    ] {
        let output = run(&set.to_string(), fast_failover);
        assert_eq!(count_lines(&output, "raft_multiplier"), notes, "{set}");
        let mentions = |text: &str| text.matches("raft_multiplier").count();
        assert_eq!(mentions(&output.manifest), mentions(&set.to_string()));
    }
}
