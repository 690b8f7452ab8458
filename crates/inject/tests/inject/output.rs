//! Tests that the warnings describe the output, and what `inject` has taken away.

use super::*;

const ACLS: &str = r#"-hcl=acl { enabled = true, default_policy = "deny" }"#;

fn with_image(image: &str) -> String {
    stateful_set(&json!({"image": image, "args": ["agent", "-server"]})).to_string()
}

#[test]
fn token_in_a_hook_that_is_removed_does_not_count() {
    let hook =
        json!({"exec": {"command": ["sh", "-c", "CONSUL_HTTP_TOKEN=$(cat /token) consul leave"]}});
    let container = json!({"args": ["agent", "-server", ACLS], "lifecycle": {"preStop": hook}});
    let manifest = stateful_set(&container).to_string();
    assert!(warnings(&manifest)[0].starts_with("TokenMissing"));
    let options = Options {
        token_secret: "token".parse().ok(),
        ..Options::default()
    };
    let output = try_inject(&manifest, IMAGE, &options).unwrap().manifest;
    assert_eq!(warnings(&output), [""; 0]);
}

#[test]
fn image_causes_a_warning_if_its_version_floats_or_its_entrypoint_is_unknown() {
    for (image, subject) in [
        ("hashicorp/consul:latest", Some("consul version")),
        ("hashicorp/consul", Some("consul version")),
        ("hashicorp/consul@sha256:0123", None),
        ("hashicorp/consul:1.22", None),
        ("mirror.gcr.io/hashicorp/consul:1.22.6", None),
        ("example/consul-with-setup:1.22.6", Some("ENTRYPOINT")),
    ] {
        let manifest = with_image(image);
        let found = warnings(&manifest);
        assert_eq!(found.len(), usize::from(subject.is_some()), "{found:?}");
        assert!(subject.is_none_or(|it| found[0].contains(it)), "{found:?}");
        assert_eq!(
            container(&serde_json::from_str(&manifest).unwrap())["image"],
            image
        );
    }
}

#[test]
fn dockers_last_image_is_accepted_with_a_note() {
    for (image, is_noted) in [
        ("consul:1.15.4", true),
        ("consul:1.15", true),
        ("consul:latest", true),
        ("docker.io/library/consul", true),
        ("hashicorp/consul:1.15.4", false),
        ("hashicorp/consul:1.16.0", false),
    ] {
        let manifest = with_image(image);
        assert_eq!(warnings(&manifest), [""; 0], "{image}");
        let output = try_inject(&manifest, IMAGE, &Options::default()).unwrap();
        let report = output.report.concat();
        assert_eq!(report.contains("hashicorp/consul:1.15.10"), is_noted);
    }
}

#[test]
fn bitnamis_variables_stay_in_effect() {
    let env = json!([{"name": "CONSUL_LOCAL_CONFIG", "value": "{}"}, {"name": "CONSUL_RETRY_JOIN", "value": "consul"}]);
    let mounts = json!([{"name": "data", "mountPath": "/bitnami/consul"}]);
    let container =
        json!({"image": "bitnamilegacy/consul:1.21.4", "env": env, "volumeMounts": mounts});
    let found = warnings(&stateful_set(&container).to_string());
    assert!(!found.concat().contains("VariableIgnored"), "{found:?}");
}

#[test]
fn explicit_pod_services_override_only_a_guess() {
    let options = Options {
        pod_services: Some(true),
        ..Options::default()
    };
    let script = "wan=${OTHER:+-retry-join-wan=$OTHER}; exec consul agent -server $wan";
    let guessed = stateful_set(&json!({"command": ["sh", "-c", script]}));
    let visible = stateful_set(&json!({"args": ["agent", "-server", "-retry-join-wan=a"]}));
    let on_host = with_pod_spec(guessed.clone(), json!({"hostNetwork": true}));
    let has_services = |manifest: &str| objects(manifest).iter().any(|it| it["kind"] == "Service");
    assert!(!has_services(&guessed.to_string()));
    for (set, expected) in [(guessed, true), (visible, false), (on_host, false)] {
        let output = try_inject(&set.to_string(), IMAGE, &options).unwrap();
        assert_eq!(has_services(&output.manifest), expected, "{set}");
    }
}

#[test]
fn generated_init_container_follows_the_agents_user() {
    let options = Options {
        init_container: true,
        ..Options::default()
    };
    let first = try_inject(&plain().to_string(), IMAGE, &options).unwrap();
    let mut set = find(&objects(&first.manifest), "StatefulSet", "consul").clone();
    let pod = &mut set["spec"]["template"]["spec"];
    pod["containers"][0]["securityContext"] =
        json!({"runAsUser": 7, "runAsGroup": 8, "privileged": true});
    pod["initContainers"][0]["securityContext"] = json!({"runAsUser": 1, "runAsNonRoot": true});
    assert_eq!(
        injected(&set)["spec"]["template"]["spec"]["initContainers"][0]["securityContext"],
        json!({"runAsUser": 7, "runAsNonRoot": true, "runAsGroup": 8})
    );
}

#[test]
fn update_strategy_must_replace_one_server_at_a_time() {
    let rolling = |count: Value| json!({"rollingUpdate": {"maxUnavailable": count}});
    for (strategy, is_reported) in [
        (rolling(json!(1)), false),
        (rolling(json!(2)), true),
        (rolling(json!("50%")), false),
        (rolling(json!("100%")), true),
        (json!({"type": "Recreate"}), true),
    ] {
        let mut set = plain();
        set["spec"]["updateStrategy"] = strategy;
        let found = warnings(&set.to_string()).concat();
        assert_eq!(found.starts_with("UpdateStrategy"), is_reported, "{set}");
    }
}

#[test]
fn tag_is_consuls_version_only_if_the_image_is_named_after_consul() {
    for image in ["example/my-consul:v1.0.3", "example.org:5000/consul:1.14"] {
        assert_eq!(refused(&with_image(image)), Reason::ConsulTooOld, "{image}");
    }
    for (image, warning_count) in [
        ("example/discovery:v1.0.3", 1),
        ("consul/discovery:0.7", 1),
        ("example/discovery:latest", 1),
        ("example/discovery:v3", 0),
    ] {
        let container = json!({"image": image, "command": ["consul", "agent", "-server"]});
        let found = warnings(&stateful_set(&container).to_string());
        assert_eq!(found.len(), warning_count, "{found:?}");
        assert!(!found.concat().contains("1.22.6"), "{found:?}");
    }
}

#[test]
fn volume_path_makes_only_a_mirror_bitnamis_image() {
    let mounts = json!([{"name": "data", "mountPath": "/bitnami/consul"}]);
    let set = |image| stateful_set(&json!({"image": image, "volumeMounts": mounts}));
    for image in [
        "hashicorp/consul:1.22.6",
        "mirror.gcr.io/hashicorp/consul:1.22.6",
    ] {
        assert_eq!(refused(&set(image).to_string()), Reason::ConsulWithoutData);
    }
    let mirrored = container(&set("example.org/consul:1.21.4"));
    assert!(mirrored["args"].to_string().contains("/opt/bitnami/"));
}

#[test]
fn refusal_of_the_init_container_names_the_entrypoint_only_if_that_works() {
    let options = Options {
        init_container: true,
        ..Options::default()
    };
    for (script, works) in [
        ("consul agent -server", true),
        ("consul agent -server &", false),
    ] {
        let manifest = stateful_set(&json!({"command": ["sh", "-c", script]})).to_string();
        assert_eq!(inject_with(&manifest, IMAGE).is_ok(), works);
        let refusal = try_inject(&manifest, IMAGE, &options).unwrap_err();
        assert_eq!(refusal.message.contains("Without --init-container"), works);
    }
}
