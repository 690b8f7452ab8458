//! Checks that the summary of `convene inject` names every field and flag that it changes.

use super::*;
use std::collections::BTreeSet;

/// Asserts that the report names each value of the input that the output lacks: a flag by its name,
/// and any other value by a field that contains it.
#[track_caller]
pub fn assert_complete(input: &str, output: &Injected) {
    let (Some(before), Some(after)) = (leaves(input), leaves(&output.manifest)) else {
        return;
    };
    let report = output.report.join("\n");
    let named = named_fields(&report);
    for (path, value) in before.difference(&after) {
        let is_agent_word = path.ends_with("].args") || path.ends_with("].command");
        let flag = value
            .split('=')
            .next()
            .filter(|it| is_agent_word && it.starts_with('-'));
        let path = match flag {
            Some(flag) => format!("{path}[{flag}]"),
            None => path.clone(),
        };
        let is_named = |field: &&str| match flag {
            Some(_) => path.ends_with(field),
            // A flag's value may be a word of its own.
            None => path.contains(field) || path.ends_with(field.split("[-").next().unwrap()),
        };
        assert!(
            named.iter().any(is_named),
            "{path} is missing in:\n{report}"
        );
    }
}

fn named_fields(report: &str) -> Vec<&str> {
    let labels = ["changed: ", "removed: ", "the API server generates: "];
    let lists = report
        .lines()
        .filter_map(|line| Some(labels.iter().find_map(|label| line.split_once(label))?.1));
    let fields = lists.flat_map(|list| list.split(", "));
    // The fields of another object follow its name.
    fields.map(|it| it.rsplit(' ').next().unwrap()).collect()
}

/// Returns the scalars of a manifest with their paths, in which list items have names instead of
/// indexes. `None` if only `inject` can parse the manifest.
fn leaves(manifest: &str) -> Option<BTreeSet<(String, String)>> {
    let mut leaves = BTreeSet::new();
    let options = serde_saphyr::options! { legacy_octal_numbers: true };
    for object in without_lists(serde_saphyr::from_multiple_with_options(manifest, options).ok()?) {
        let [kind, name] = [&object["kind"], &object["metadata"]["name"]].map(Value::to_string);
        let title = format!("{}/{name}", kind.to_lowercase()).replace('"', "");
        collect(&title, &object, &mut leaves);
    }
    Some(leaves)
}

fn collect(path: &str, value: &Value, leaves: &mut BTreeSet<(String, String)>) {
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for (key, field) in fields {
                collect(&format!("{path}.{key}"), field, leaves);
            }
        }
        Value::Array(items) => {
            for item in items {
                let name = item["name"].as_str().map(|name| format!("[{name}]"));
                collect(&format!("{path}{}", name.unwrap_or_default()), item, leaves);
            }
        }
        Value::String(text) => _ = leaves.insert((path.to_owned(), text.clone())),
        _ => _ = leaves.insert((path.to_owned(), value.to_string())),
    }
}

#[test]
fn summary_names_exactly_the_fields_and_flags_that_change() {
    let ip = json!({"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}});
    let hook = json!({"preStop": {"exec": {"command": ["consul", "leave"]}}});
    let args = [
        "agent",
        "-server",
        "-bootstrap-expect",
        "3",
        "-advertise=$(IP)",
        "-ui",
    ];
    let set = stateful_set(&json!({"args": args, "env": [ip], "lifecycle": hook}));
    let set = with_pod_spec(set, json!({"automountServiceAccountToken": false}));
    let options = Options {
        init_container: true,
        ..Options::default()
    };
    let first = try_inject(&set.to_string(), IMAGE, &options).unwrap();
    let expected = [
        "containers[consul].lifecycle.preStop",
        "automountServiceAccountToken",
        "containers[consul].args[-bootstrap-expect]",
        "containers[consul].args[-advertise]",
    ];
    assert_eq!(named_fields(&first.report.join("\n")), expected);
    assert_eq!(
        named_fields(&inject(&first.manifest).report.join("\n")),
        [""; 0]
    );
}

#[test]
fn rbac_has_one_bullet_and_only_new_addresses_are_a_danger() {
    let options = Options {
        fast_failover: Some(true),
        ..Options::default()
    };
    let first = try_inject(&plain().to_string(), IMAGE, &options).unwrap();
    let report = first.report.join("\n");
    let bullets = report.lines().filter(|line| line.starts_with("  - "));
    assert_eq!(bullets.filter(|line| line.contains("Role")).count(), 1);

    let without_services = Options {
        pod_services: Some(false),
        ..Options::default()
    };
    let declined = try_inject(&plain().to_string(), IMAGE, &without_services).unwrap();
    for output in [inject(&first.manifest), declined] {
        assert!(!output.report.concat().contains("--pod-services=false"));
    }
}
