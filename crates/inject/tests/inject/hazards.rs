//! Tests the warnings about parts of a manifest that would defeat one of convene's safeguards.

use super::{plain, stateful_set, warnings, with_config_map};
use serde_json::{Value, json};

/// Whether `convene inject` prints a warning that mentions `subject`.
fn warns_about(subject: &str, objects: &[&Value]) -> bool {
    let documents: Vec<_> = objects.iter().map(ToString::to_string).collect();
    warnings(&documents.join("\n---\n"))
        .concat()
        .contains(subject)
}

fn config_map(name: &str, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

#[test]
fn warns_about_objects_with_the_name_of_the_marker_or_the_lock() {
    const MARKER: &str = "consul-cluster";
    for (data, expected) in [
        (json!({"server.hcl": ""}), true),
        (json!({"server.hcl": "", "formed": "true"}), true),
        (json!({"formed": "true"}), false),
    ] {
        let objects = [&plain(), &config_map(MARKER, data)];
        assert_eq!(warns_about(MARKER, &objects), expected, "{}", objects[1]);
    }
    assert!(warns_about(
        MARKER,
        &[&with_config_map(plain(), MARKER, "/etc/consul")]
    ));
    assert!(!warns_about(
        MARKER,
        &[&with_config_map(plain(), "consul", "/etc/consul")]
    ));

    for (spec, expected) in [
        (json!({"leaseDurationSeconds": 15}), true),
        (json!({}), false),
    ] {
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": "consul-restart"}, "spec": spec,
        });
        assert_eq!(warns_about("consul-restart", &[&plain(), &lease]), expected);
    }
}

#[test]
fn warns_about_sigint_only_if_it_makes_the_servers_leave() {
    const ACLS: &str = "acl { enabled = true }";
    let keeps_services = json!([{"name": "CONVENE_REFUSE_READS_UNTIL_READY", "value": "false"}]);
    for (rewrite, script, config, expected) in [
        ("15:2", "", ACLS, true),
        ("15:2", "", "limits { rpc_rate = 10 }", true),
        ("15:2", "", "ui = true", false),
        ("1:15", "", ACLS, false),
        ("1:15", "trap 'kill -s INT $pid' TERM", ACLS, true),
        ("1:15", "trap 'kill $pid' INT TERM", ACLS, false),
    ] {
        let command = [
            "dumb-init",
            "--rewrite",
            rewrite,
            "consul",
            "agent",
            "-server",
            "-config-dir=/etc/consul",
        ];
        let set = with_config_map(
            stateful_set(&json!({"command": command, "env": keeps_services})),
            "consul",
            "/etc/consul",
        );
        let files = config_map("consul", json!({"server.hcl": config, "start.sh": script}));
        assert_eq!(
            warns_about("SIGINT", &[&set, &files]),
            expected,
            "{rewrite} {script} {config}"
        );
    }
}
