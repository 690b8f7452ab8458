//! Tests that `inject` refuses to erase the only copy of a server's data.

use super::*;

/// Returns one server with a merge patch applied to its container.
fn single_server(change: &Value) -> Value {
    let mut container = json!({"args": ["agent", "-server", "-bootstrap-expect=1"]});
    merge(&mut container, change);
    let mut set = stateful_set(&container);
    set["spec"]["replicas"] = json!(1);
    set
}

fn mounted_at(volume: &str, path: &str) -> Value {
    let set = single_server(&json!({"volumeMounts": [{"name": volume, "mountPath": path}]}));
    let volumes = json!([
        {"name": "scratch", "emptyDir": {}},
        {"name": "host", "hostPath": {"path": "/srv/consul"}},
    ]);
    with_pod_spec(set, json!({"volumes": volumes}))
}

#[test]
fn single_server_without_a_volume_needs_lose_data() {
    let mut default_replicas = mounted_at("scratch", "/consul/data");
    default_replicas["spec"]["replicas"].take();
    for set in [
        default_replicas,
        mounted_at("scratch", "/consul/data"),
        mounted_at("data", "/data"),
        // The image's VOLUME hides this mount.
        mounted_at("data", "/consul"),
        single_server(&json!({"volumeMounts": []})),
        single_server(
            &json!({"args": ["agent", "-server", "-data-dir=$(DIR)"], "volumeMounts": []}),
        ),
    ] {
        let manifest = set.to_string();
        assert_eq!(refused(&manifest), Reason::ConsulWithoutData, "{set}");
        let options = Options {
            lose_data: true,
            ..Options::default()
        };
        let output = try_inject(&manifest, IMAGE, &options).unwrap().manifest;
        // Input that has convene already needs no flag.
        assert_eq!(inject(&output).manifest, output);
    }
}

#[test]
fn init_container_form_is_refused_too() {
    let options = Options {
        init_container: true,
        ..Options::default()
    };
    let manifest = mounted_at("scratch", "/consul/data").to_string();
    let failure = try_inject(&manifest, IMAGE, &options).unwrap_err();
    assert_eq!(failure.reason, Reason::ConsulWithoutData);
}

#[test]
fn server_whose_data_may_survive_is_accepted() {
    let with_replicas = |replicas: Value| {
        let mut set = mounted_at("scratch", "/consul/data");
        set["spec"]["replicas"] = replicas;
        set
    };
    for set in [
        mounted_at("data", "/consul/data"),
        mounted_at("data", "/consul/data/raft"),
        mounted_at("host", "/consul/data"),
        with_replicas(json!(3)),
        with_replicas(json!("${REPLICAS}")),
        single_server(&json!({"args": ["agent", "-bootstrap-expect=3"], "volumeMounts": []})),
        single_server(&json!({
            "args": ["agent", "-server", "-data-dir=$(DIR)"],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        })),
    ] {
        assert_eq!(container(&set)["command"][1], "run", "{set}");
    }
}
