//! Tests the plain manifests in `deploy/examples`, whose servers have the addresses of their Pods.

use reqwest::Method;
use serde_json::json;
use support::agent::ids;
use support::command::variable;
use support::namespace::Servers;

/// Asserts that the servers form a cluster without findings of `convene doctor`, find each other
/// again when all have new addresses, also without the first disk, and keep a leader when two of
/// them leave at once.
fn survives_a_deletion_and_a_scale_down(manifest: &str) {
    let servers = Servers::new(&[]);
    let mut manifest = manifest.to_owned();
    for (image, name) in [
        ("convene:0.1.0", "CONVENE_IMAGE"),
        ("hashicorp/consul:1.22.6", "CONSUL_IMAGE"),
    ] {
        assert!(manifest.contains(image), "{image}");
        manifest = manifest.replace(image, &variable(name));
    }
    let file = servers.write("consul.yaml", &manifest);
    servers.kubectl(&format!("apply --warnings-as-errors -f {file}"));
    let before = ids(&servers.formed(3));
    assert_eq!(
        servers.ask_any(Method::PUT, "/v1/kv/kept", "x"),
        json!(true)
    );
    servers.assert_no_findings("");

    servers.kubectl("delete pod --all");
    assert_eq!(ids(&servers.formed(3)), before);
    let kept = servers.ask_any(Method::GET, "/v1/kv/kept?consistent", "");
    assert_eq!(kept[0]["Key"], "kept");

    // All servers keep their votes when they stop, so any one disk may be lost.
    servers.kubectl(&format!("delete -f {file} --cascade=foreground"));
    servers.kubectl("delete persistentvolumeclaim data-consul-0");
    servers.kubectl(&format!("apply -f {file}"));
    let after = ids(&servers.formed(3));
    assert_eq!(after[1..], before[1..]);
    let before = after;

    // The last server leads, as it often does after a rollout.
    servers.make_leader(2);
    let writes = servers.under_writes(|| {
        servers.kubectl("scale statefulset consul --replicas=1");
        assert_eq!(ids(&servers.formed(1)), before[..1]);
    });
    writes.assert_kept();
}

#[test]
fn an_entrypoint_needs_only_dns() {
    survives_a_deletion_and_a_scale_down(include_str!("../../deploy/examples/entrypoint-dns.yaml"));
}

#[test]
fn an_init_container_finds_the_servers_by_a_selector() {
    survives_a_deletion_and_a_scale_down(include_str!(
        "../../deploy/examples/init-container-selector.yaml"
    ));
}
