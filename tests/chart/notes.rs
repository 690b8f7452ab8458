//! Tests that the chart accepts values that expose Consul or lose its data, but warns about them in
//! its notes.

use super::{copy_with_notes, render_notes, values_file};
use serde_json::{Value, json};

const OPEN_API: &[&str] = &["OpenApi"];

const DATA_NOT_PERSISTENT: &[&str] = &["DataNotPersistent"];

fn notes(values: &Value) -> String {
    let directory = tempfile::tempdir().unwrap();
    let chart = directory.path().join("chart");
    copy_with_notes(&chart);
    let file = values_file(values);
    let output = render_notes(&chart, &["-f", file.to_str().unwrap()]);
    output.unwrap_or_else(|error| panic!("{values}: {error}"))
}

/// Returns the `convene doctor` checks that the notes warn about.
fn warnings(values: &Value) -> Vec<String> {
    let output = notes(values);
    let checks = output.lines().filter_map(|line| {
        let (check, _) = line.strip_prefix("WARNING (")?.split_once(')')?;
        Some(check.to_owned())
    });
    checks.collect()
}

#[test]
#[ignore = "needs helm"]
fn notes_warn_about_an_exposed_api() {
    let (balancer, on) = (json!({"type": "LoadBalancer"}), json!({"enabled": true}));
    let ingress = json!({"enabled": true, "tls": false});
    let allow = json!({"acl": {"default_policy": "allow"}});
    let deny = json!({"acl": {"enabled": true, "default_policy": "deny"}});
    let off = "-hcl=acl { enabled = false }";
    let variable = json!([{"name": "POLICY", "value": "allow"}]);
    let by_variable = ["-hcl", "acl { default_policy = \"$(POLICY)\" }"];
    for (values, expected) in [
        (json!({"service": balancer, "extraConfig": allow}), OPEN_API),
        (
            json!({"service": {"type": "NodePort"}, "extraConfig": allow}),
            OPEN_API,
        ),
        (json!({"ingress": ingress, "extraConfig": allow}), OPEN_API),
        (json!({"external": on, "extraConfig": allow}), OPEN_API),
        (
            json!({"service": balancer, "extraConfig": {"ACL": [{"Enabled": false}]}}),
            OPEN_API,
        ),
        (
            json!({"service": balancer, "extraConfig": {"acl_default_policy": "allow"}}),
            OPEN_API,
        ),
        (json!({"service": balancer, "extraArgs": [off]}), OPEN_API),
        (
            json!({"service": balancer, "extraArgs": by_variable, "extraEnvVars": variable}),
            OPEN_API,
        ),
        (
            json!({"service": {"type": "NodePort"}, "secure": false}),
            OPEN_API,
        ),
        (
            json!({"ingress": ingress, "components": ["secure/step-1"]}),
            OPEN_API,
        ),
        (
            json!({"service": {"type": "NodePort"}, "secure": false, "extraArgs": ["-hcl=# acl { enabled = true, default_policy = \"deny\" }"]}),
            OPEN_API,
        ),
        (
            json!({"service": balancer, "extraArgs": ["-hcl=// acl { enabled = false }"]}),
            &[],
        ),
        (json!({"service": balancer, "ingress": ingress}), &[]),
        (json!({"client": on, "secure": false}), OPEN_API),
        (json!({"client": on}), &[]),
        (json!({"extraConfig": allow}), &[]),
        (
            json!({"service": balancer, "extraArgs": [off], "extraConfig": deny}),
            &[],
        ),
        (
            json!({"service": balancer, "secure": false, "extraConfig": deny}),
            &[],
        ),
        (
            json!({"service": balancer, "extraConfig": {"acl": {"down_policy": "allow"}, "connect": {"enabled": false}}}),
            &[],
        ),
    ] {
        assert_eq!(warnings(&values), expected, "{values}");
    }
}

#[test]
#[ignore = "needs helm"]
fn notes_warn_about_a_data_directory_outside_the_volume() {
    let on_volume = |data_dir: &str, path: &str, kind: &str| {
        json!({
            "extraConfig": {"data_dir": data_dir},
            "extraVolumes": [{"name": "own", kind: {}}],
            "extraVolumeMounts": [{"name": "own", "mountPath": path}],
        })
    };
    for (values, expected) in [
        (
            json!({"extraConfig": {"data_dir": "/tmp/consul"}}),
            DATA_NOT_PERSISTENT,
        ),
        (
            json!({"extraConfig": {"data_dir": "/consul/data2"}}),
            DATA_NOT_PERSISTENT,
        ),
        (
            json!({"extraArgs": ["-hcl=data_dir = \"/tmp\""]}),
            DATA_NOT_PERSISTENT,
        ),
        (
            on_volume("/own/consul", "/own", "emptyDir"),
            DATA_NOT_PERSISTENT,
        ),
        (
            on_volume("/consul/data", "/consul/data/raft", "emptyDir"),
            DATA_NOT_PERSISTENT,
        ),
        (on_volume("/own/consul", "/own/", "hostPath"), &[]),
        (
            json!({"extraConfig": {"data_dir": "/consul/data/deeper/"}}),
            &[],
        ),
        (json!({}), &[]),
    ] {
        assert_eq!(warnings(&values), expected, "{values}");
    }
}

#[test]
#[ignore = "needs helm"]
fn notes_warn_if_an_anti_affinity_weakens_the_hard_preset() {
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": [{"a": "b"}]});
    let preferred = json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"a": "b"}]});
    for (preset, affinity, expected) in [
        ("hard", json!({"podAntiAffinity": preferred}), true),
        ("hard", json!({"podAntiAffinity": required}), false),
        ("hard", json!({"nodeAffinity": preferred}), false),
        ("soft", json!({"podAntiAffinity": preferred}), false),
    ] {
        let values = json!({"podAntiAffinityPreset": preset, "affinity": affinity});
        let is_named = notes(&values).contains("podAntiAffinityPreset");
        assert_eq!(is_named, expected, "{values}");
    }
}
