//! Tests that each chart value takes effect, alone and in combination. The cases are in
//! `values.yaml`.

use super::{DEPLOY, EVERYTHING, SERVERS, objects, template, values_file};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use support::command::run;

/// The contents of `values.yaml`.
#[derive(Deserialize)]
struct ValueCases {
    cases: Vec<ValueCase>,
    /// The base configurations that every combination is tested on.
    bases: Vec<Value>,
    /// The values that are tested in pairs.
    combined: Vec<Value>,
}

#[derive(Deserialize)]
struct ValueCase {
    values: Value,
    /// The kind and name of an object.
    object: String,
    /// A JSON pointer.
    field: String,
    expected: Value,
}

fn values() -> ValueCases {
    serde_saphyr::from_str(include_str!("values.yaml")).unwrap()
}

/// Renders the chart with values from a file.
fn render(values: &Value) -> BTreeMap<String, Value> {
    let file = values_file(values);
    let text = template(DEPLOY, &["-f", file.to_str().unwrap()]);
    objects(&text.unwrap_or_else(|error| panic!("{values}: {error}")))
}

#[test]
#[ignore = "needs helm"]
fn each_value_reaches_its_object() {
    for case in values().cases {
        let (kind, name) = case.object.split_once(' ').unwrap();
        let objects = render(&case.values);
        let object = &objects[&format!("{kind:?} {name:?}")];
        let found = object.pointer(&case.field).unwrap_or(&Value::Null);
        assert_eq!(found, &case.expected, "{}: {}", case.values, case.field);
    }
}

#[test]
#[ignore = "needs helm"]
fn disabling_the_disruption_budget_changes_nothing_else() {
    let mut expected = render(&json!({}));
    let budget = expected.remove("\"PodDisruptionBudget\" \"consul-server\"");
    assert!(budget.is_some());
    let without = render(&json!({"podDisruptionBudget": {"enabled": false}}));
    assert_eq!(without, expected);
}

#[test]
#[ignore = "needs helm"]
fn first_backup_waits_for_its_token_and_ca_only_in_a_secure_installation() {
    for (secure, components, is_optional) in [
        (true, json!([]), false),
        (true, json!(["secure/step-1"]), true),
        (true, json!(["secure/step-2"]), true),
        (false, json!(["acls"]), true),
        (false, json!([]), true),
    ] {
        let values =
            json!({"backup": {"enabled": true}, "secure": secure, "components": components});
        let objects = render(&values);
        let job = objects.values().find(|it| it["kind"] == "Job").unwrap();
        let volumes = job["spec"]["template"]["spec"]["volumes"].as_array();
        let volume = |name: &str| {
            volumes
                .unwrap()
                .iter()
                .find(|it| it["name"] == name)
                .unwrap()
        };
        let token = &volume("tokens")["projected"]["sources"][0]["secret"];
        assert_eq!(token["name"], "consul-management-acl");
        for source in [token, &volume("ca")["configMap"]] {
            assert_eq!(source["optional"], is_optional, "{values}");
        }
    }
}

#[test]
#[ignore = "needs helm"]
fn single_server_gets_no_disruption_budget() {
    for (replicas, has_budget) in [(1, false), (3, true), (5, true)] {
        let objects = render(&json!({"replicaCount": replicas}));
        let budget = objects.get("\"PodDisruptionBudget\" \"consul-server\"");
        assert_eq!(budget.is_some(), has_budget, "{replicas}");
        assert!(budget.is_none_or(|it| it["spec"]["unhealthyPodEvictionPolicy"].is_null()));
    }
}

/// The API server adds these fields, so Argo CD reports a permanent diff if the chart omits them.
#[test]
#[ignore = "needs helm"]
fn claim_template_has_api_version_and_kind() {
    let objects = render(&json!({}));
    let claim = &objects[SERVERS]["spec"]["volumeClaimTemplates"][0];
    assert_eq!(claim["apiVersion"], "v1");
    assert_eq!(claim["kind"], "PersistentVolumeClaim");
}

/// Merges `values` into `into`, as Helm merges two values files.
fn merge(into: &mut Value, values: &Value) {
    match (into, values) {
        (Value::Object(into), Value::Object(values)) => {
            for (name, value) in values {
                merge(into.entry(name).or_insert(Value::Null), value);
            }
        }
        (into, values) => *into = values.clone(),
    }
}

/// Returns a field of each item in a list.
fn fields(list: &Value, field: &str) -> Vec<String> {
    let items = list.as_array().into_iter().flatten();
    items.map(|item| item[field].to_string()).collect()
}

#[track_caller]
fn assert_unique(names: &[String]) {
    let different: BTreeSet<&String> = names.iter().collect();
    assert_eq!(different.len(), names.len(), "{names:?}");
}

/// Asserts that the API server would accept a Pod spec. `claims` are the names of its volume claim
/// templates.
fn check_pod(pod: &Value, claims: Vec<String>) {
    let volumes = [fields(&pod["volumes"], "name"), claims].concat();
    assert_unique(&volumes);
    let lists = [&pod["initContainers"], &pod["containers"]];
    assert_unique(&lists.map(|list| fields(list, "name")).concat());
    let containers = lists.into_iter().filter_map(Value::as_array);
    for container in containers.flatten() {
        assert!(container["image"].is_string(), "{container}");
        assert_unique(&fields(&container["env"], "name"));
        assert_unique(&fields(&container["ports"], "name"));
        assert_unique(&fields(&container["volumeMounts"], "mountPath"));
        for name in fields(&container["volumeMounts"], "name") {
            assert!(volumes.contains(&name), "there is no volume {name}");
        }
    }
}

/// Validates all objects that the chart renders with these values.
fn check(values: &Value) {
    println!("{values}");
    for (key, object) in render(values) {
        let has_namespace = object["metadata"]["namespace"].is_string();
        // `values.yaml` adds an object of the made-up kind `A` through `extraDeploy`.
        let is_extra_object = key.starts_with("\"A\"");
        assert!(
            has_namespace || is_extra_object || key.contains("Cluster"),
            "{key}"
        );
        let templates = ["/spec/jobTemplate/spec/template", "/spec/template"];
        let template = templates.iter().find_map(|path| object.pointer(path));
        let Some(template) = template else { continue };
        let selector = &object["spec"]["selector"]["matchLabels"];
        for (name, value) in selector.as_object().into_iter().flatten() {
            assert_eq!(&template["metadata"]["labels"][name], value, "{key}");
        }
        let claims = object["spec"]["volumeClaimTemplates"].as_array();
        let claims = claims.into_iter().flatten();
        let claims = claims.map(|claim| claim["metadata"]["name"].to_string());
        check_pod(&template["spec"], claims.collect());
    }
}

#[test]
#[ignore = "needs helm"]
fn any_two_values_work_together() {
    let ValueCases {
        bases, combined, ..
    } = values();
    // Two numbers below 32 agree in at least one bit unless they are complements. So these groups,
    // plus the group of all values, cover every pair.
    let mut groups = vec![combined.iter().collect::<Vec<_>>()];
    for (digit, bit) in (0..5).flat_map(|digit| [(digit, 0), (digit, 1)]) {
        let values = combined.iter().enumerate();
        let chosen = values.filter(|(number, _)| number >> digit & 1 == bit);
        groups.push(chosen.map(|(_, values)| values).collect());
    }
    for base in &bases {
        check(base);
        for group in &groups {
            let mut together = base.clone();
            group.iter().for_each(|values| merge(&mut together, values));
            check(&together);
        }
    }
}

/// With `--reuse-values`, Helm uses the defaults of the installed chart, which lack newer values.
#[test]
#[ignore = "needs helm"]
fn renders_with_the_defaults_of_the_released_chart() {
    let directory = tempfile::tempdir().unwrap();
    let chart = directory.path().join("chart");
    run(Command::new("cp").args(["-r", DEPLOY]).arg(&chart)).unwrap();
    let released = include_str!("released-values.yaml");
    std::fs::write(chart.join("values.yaml"), released).unwrap();
    for values in ["secure=true", EVERYTHING] {
        let render = |chart: &str| {
            // A release may change the images.
            let images = "--set=image.tag=a,conveneImage.tag=a,backup.image.tag=a";
            objects(&template(chart, &["--set", values, images]).unwrap())
        };
        assert_eq!(render(chart.to_str().unwrap()), render(DEPLOY));
    }
}
