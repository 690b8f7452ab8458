//! Tests the manifests in `deploy/examples`, first as they are and then after `convene inject`.

use reqwest::Method;
use serde_json::json;
use support::agent::{ListedVoter, ids};
use support::command::variable;
use support::kustomize::{KEEP_IDLE_CONNECTIONS, closes_idle_connections};
use support::namespace::{TestNamespace, address};
use support::writer::LIGHT_WRITE_INTERVAL;

const ENTRYPOINT_DNS: &str = include_str!("../../deploy/examples/entrypoint-dns.yaml");

/// Returns a namespace for an example, and its manifest with the test's images.
fn prepare(manifest: &str) -> (TestNamespace, String) {
    let mut servers = TestNamespace::new(&[]);
    servers.stateful_set = "consul".to_owned();
    servers.write_interval = LIGHT_WRITE_INTERVAL;
    let mut manifest = manifest.to_owned();
    for (image, name) in [
        ("convene:0.1.0", "CONVENE_IMAGE"),
        ("hashicorp/consul:1.22.6", "CONSUL_IMAGE"),
    ] {
        assert!(manifest.contains(image), "{image}");
        manifest = manifest.replace(image, &variable(name));
    }
    if closes_idle_connections() {
        let flags = format!("-server, '-hcl={KEEP_IDLE_CONNECTIONS}',");
        manifest = manifest.replace("agent, -server,", &format!("agent, {flags}"));
    }
    (servers, manifest)
}

/// Takes one cluster through both stages, which saves forming a second one.
fn check_example(manifest: &str) {
    let (servers, manifest) = prepare(manifest);
    let file = servers.write_file("consul.yaml", &manifest);
    servers.kubectl(&format!("apply --warnings-as-errors -f {file}"));
    survives_at_pod_addresses(&servers, &file);
    let voters = inject(&servers);
    survives_with_full_protection(&servers, &voters);
    assert_first_write_kept(&servers);
    servers.assert_no_findings("");
}

fn assert_first_write_kept(servers: &TestNamespace) {
    let kept = servers.request_any(Method::GET, "/v1/kv/kept?consistent", "");
    assert_eq!(kept[0]["Key"], "kept");
}

/// Asserts that the servers form a cluster that passes `convene doctor`, find each other after all
/// addresses have changed, even without the first disk, and keep a leader while two of them leave.
fn survives_at_pod_addresses(servers: &TestNamespace, file: &str) {
    let before = ids(&servers.wait_for_cluster(3));
    assert_eq!(
        servers.request_any(Method::PUT, "/v1/kv/kept", "x"),
        json!(true)
    );
    servers.assert_no_findings("");

    servers.delete(&[0, 1, 2]);
    assert_eq!(ids(&servers.wait_for_cluster(3)), before);
    assert_first_write_kept(servers);

    // All servers remain voters through a full shutdown, so any single disk may be lost.
    let node = servers.node_of(0);
    servers.kubectl(&format!("delete -f {file} --cascade=foreground"));
    servers.kubectl("delete persistentvolumeclaim data-consul-0");
    servers.create_pvc(0, &node, "true");
    servers.kubectl(&format!("apply -f {file}"));
    let after = ids(&servers.wait_for_cluster(3));
    assert_eq!(after[1..], before[1..]);

    let writes = servers.under_write_load(|| scale_to_one_and_back(servers, &after));
    writes.assert_none_lost();
}

/// Applies the output of `convene inject` to the running servers. Returns the voters afterwards.
fn inject(servers: &TestNamespace) -> Vec<ListedVoter> {
    let before = ids(&servers.wait_for_cluster(3));
    let (writes, voters) = servers.disturb(3, || {
        let inject = "convene inject --pod-services=true consul.yaml";
        servers.sh(&format!(
            "{inject} | kubectl apply --warnings-as-errors -f -"
        ));
    });
    writes.assert_none_lost();
    assert!(writes.fewest_voters() >= 2);
    assert_eq!(ids(&voters), before);
    for voter in &voters {
        let service = &servers.get(&format!("service {}", voter.name))[0];
        assert_eq!(Some(voter.ip), address(service));
    }
    voters
}

/// Asserts that a rollout keeps all three voters, and that neither a lost disk nor scaling loses a
/// write.
fn survives_with_full_protection(servers: &TestNamespace, voters: &[ListedVoter]) {
    let (writes, after) = servers.disturb(3, || servers.restart());
    writes.assert_none_lost();
    assert_eq!(writes.fewest_voters(), 3);
    assert_eq!(after, voters);

    let writes = servers.under_write_load(|| {
        servers.kubectl("delete persistentvolumeclaim data-consul-1 --wait=false");
        servers.kubectl("delete pod consul-1");
        let (before, after) = (ids(voters), ids(&servers.wait_for_cluster(3)));
        assert_ne!(after[1], before[1]);
        assert_eq!([&after[0], &after[2]], [&before[0], &before[2]]);
        scale_to_one_and_back(servers, &after);
    });
    writes.assert_none_lost();
}

fn scale_to_one_and_back(servers: &TestNamespace, node_ids: &[String]) {
    // The last server is the leader, as it often is after a rollout.
    servers.make_leader(2);
    servers.scale(1);
    assert_eq!(ids(&servers.wait_for_cluster(1)), node_ids[..1]);
    servers.scale(3);
    servers.wait_for_cluster(3);
}

#[test]
fn entrypoint_with_dns_discovery() {
    check_example(ENTRYPOINT_DNS);
}

#[test]
fn init_container_with_selector_discovery() {
    check_example(include_str!(
        "../../deploy/examples/init-container-selector.yaml"
    ));
}

#[test]
fn scale_up_onto_leftover_pvcs_waits_until_a_rescue_gives_them_up() {
    let (servers, manifest) = prepare(ENTRYPOINT_DNS);
    servers.write_file("three.yaml", &manifest);
    let single = manifest.replace("replicas: 3", "replicas: 1");
    servers.write_file("one.yaml", &single.replace("expect=3", "expect=1"));
    servers.sh("kubectl apply -f three.yaml");
    servers.wait_for_cluster(3);
    let node = servers.node_of(0);
    servers.sh(
        "kubectl delete -f three.yaml --cascade=foreground && kubectl delete pvc data-consul-0",
    );
    servers.create_pvc(0, &node, "true");
    servers.sh("kubectl apply -f one.yaml");
    let live = servers.wait_for_cluster(1);
    servers.request_any(Method::PUT, "/v1/kv/kept", "x");

    servers.scale(3);
    servers.wait_for("both waits", || {
        ["consul-1", "consul-2"].iter().all(|pod| {
            let log = servers.try_kubectl(&["logs", pod]);
            log.is_ok_and(|log| log.contains("VolumeOfAnotherCluster"))
        })
    });
    servers.wait_for_finding("VolumeOfAnotherCluster", "");
    servers.sh("./convene rescue --yes && exit 1; [ $? = 78 ]");
    let lost = [("LOST", "consul-1,consul-2")];
    servers.run_block(
        "recovery.md",
        "A volume of another cluster",
        "rescue",
        &lost,
    );
    assert_eq!(servers.wait_for_cluster(3)[0], live[0]);
    assert_first_write_kept(&servers);
}
