//! Tests that `convene inject` tells Consul from other programs with an `agent` subcommand.

use super::*;

#[test]
fn known_other_agents_are_left_alone() {
    let script = |text: &str| json!(["sh", "-c", text]);
    for (image, command, is_consul) in [
        ("dkron/dkron:4.0.0", json!(null), false),
        ("rancher/k3s:v1.33.0-k3s1", json!(null), false),
        ("a.example/hashicorp/nomad:1.9.0", json!(null), false),
        ("hashicorp/nomad-enterprise:1.9.0-ent", json!(null), false),
        ("hashicorp/vault", json!(["docker-entrypoint.sh"]), false),
        (
            "hashicorp/nomad",
            script("docker-entrypoint.sh agent -server"),
            false,
        ),
        (
            "a.example/app",
            script("CONSUL_PORT=1 agent -server"),
            false,
        ),
        ("a.example/discovery:1.22.6", json!(null), true),
        ("a.example/vault/storage:1.22.6", json!(null), true),
        ("a.example/vault-consul:1.22.6", json!(null), true),
        ("a.example/nomad", json!(["consul"]), true),
    ] {
        let container = json!({"image": image, "command": command, "args": ["agent", "-server"]});
        let given = stateful_set(&container).to_string();
        assert_eq!(inject(&given).manifest != given, is_consul, "{container}");
    }
}

#[test]
fn sidecar_script_in_consuls_image_is_not_a_second_server() {
    for image in ["hashicorp/consul:1.22.6", "bitnami/consul:1.21.4"] {
        let sidecar = json!({"name": "backup", "image": image, "command": ["sh", "-c", "/a.sh"]});
        let mut set = plain();
        let containers = &mut set["spec"]["template"]["spec"]["containers"];
        containers
            .as_array_mut()
            .unwrap()
            .insert(0, sidecar.clone());
        assert_eq!(container(&set), sidecar);
    }
}

#[test]
fn skipped_stateful_set_is_reported_only_if_it_may_run_consul() {
    for (image, argument, is_reported) in [
        ("redis", "redis-server", false),
        ("hashicorp/nomad", "agent", false),
        ("hashicorp/consul", "agent", true),
        ("a.example/discovery", "agent", true),
    ] {
        let set = stateful_set(&json!({"image": image, "args": [argument]}));
        let report = inject(&set.to_string()).report.concat();
        assert_eq!(
            report.contains("statefulset/consul"),
            is_reported,
            "{image}"
        );
    }
}
