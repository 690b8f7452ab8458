//! Tests a recovery in a Pod that is not set up like the servers.

use super::{
    BOTH_PEERS_STOPPED, MARKER, leaderless, serve_with_two_voters, three_stopped_servers,
    write_state,
};
use serde_json::{Value, json};
use std::net::SocketAddr;
use support::deadline::BoundedOutput;
use support::fake_agent::{RUN_UNTIL_SIGTERM, run_fake};
use support::http::accept;
use support::kubernetes::{Kubernetes, NAMESPACE};
use support::server::{LocalServer, new_ip};
use support::subcommands::{recover, refused};

const STATEFUL_SET: &str = "statefulsets/consul-server";

fn mount_elsewhere(kubernetes: &Kubernetes) {
    let container = |image, path| {
        let mounts = json!([{"name": "data", "mountPath": path}]);
        json!({"name": image, "image": image, "volumeMounts": mounts})
    };
    let containers = [
        container("shipper", "/logs"),
        container("consul", "/var/lib/kv"),
    ];
    kubernetes.apply(
        STATEFUL_SET,
        json!({"spec": {"template": {"spec": {"containers": containers}}}}),
    );
}

fn set_claim(server: &LocalServer, uid: Value) {
    let peers = &server.json("convene/state.json")["raft_peers"];
    write_state(server, json!({"raft_peers": peers, "claim_uid": uid}));
}

#[test]
fn refuses_another_mount_path_before_any_write() {
    let (kubernetes, [server, ..]) = three_stopped_servers();
    mount_elsewhere(&kubernetes);
    let state = server.json("convene/state.json");
    for flag in [BOTH_PEERS_STOPPED, "--adopt"] {
        let output = server
            .convene(["recover", flag, "--yes"])
            .bounded_output()
            .unwrap();
        assert_eq!(output.status.code(), Some(78), "{output:?}");
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(
            error.contains("/var/lib/kv") && !error.contains("/logs"),
            "{error}"
        );
        assert!(!server.data.join("raft/peers.json").exists());
        assert_eq!(server.json("convene/state.json"), state);
        assert_eq!(kubernetes.get(MARKER), Value::Null);
    }
}

#[test]
fn ignores_a_sidecars_volume_at_the_same_path() {
    // The images of the server and of its sidecar, and whether the sidecar is listed first.
    for (server_image, sidecar_image, is_sidecar_first) in [
        ("consul", "busybox", false),
        // The sidecar is a client agent.
        ("consul", "consul", true),
        // No container is known to run Consul.
        ("custom", "busybox", true),
    ] {
        let (kubernetes, [server, ..]) = three_stopped_servers();
        let container = |name, image, volume| {
            let mounts = json!([{"name": volume, "mountPath": server.data}]);
            json!({"name": name, "image": image, "volumeMounts": mounts})
        };
        let mut containers = [
            container("server", server_image, "data"),
            container("sidecar", sidecar_image, "scratch"),
        ];
        if is_sidecar_first {
            containers.reverse();
        }
        let pod =
            json!({"containers": containers, "volumes": [{"name": "scratch", "emptyDir": {}}]});
        kubernetes.apply(STATEFUL_SET, json!({"spec": {"template": {"spec": pod}}}));
        assert_eq!(
            recover(&server, &[BOTH_PEERS_STOPPED, "--yes"]),
            (0, vec![]),
            "{pod}"
        );
        assert_ne!(kubernetes.get(MARKER), Value::Null, "{pod}");
    }
}

#[test]
fn accepts_a_directory_that_may_be_on_no_pvc() {
    let cases: [fn(&Kubernetes, &mut LocalServer); 3] = [
        |_, server| set_claim(server, Value::Null),
        |kubernetes, _| {
            kubernetes.apply(STATEFUL_SET, json!({"spec": {"volumeClaimTemplates": []}}))
        },
        // The server's Pod is older than the template.
        |_, server| run_fake(server.fake_agent(RUN_UNTIL_SIGTERM), &[]),
    ];
    for (number, change) in cases.into_iter().enumerate() {
        let (kubernetes, [mut server, ..]) = three_stopped_servers();
        change(&kubernetes, &mut server);
        mount_elsewhere(&kubernetes);
        assert_eq!(
            recover(&server, &[BOTH_PEERS_STOPPED]),
            (0, vec![]),
            "{number}"
        );
    }
}

#[test]
fn warns_only_if_it_cannot_use_the_marker_that_the_server_had() {
    let (kubernetes, [mut server, ..]) = three_stopped_servers();
    server.in_namespace(NAMESPACE);
    let warns = || {
        let output = server.convene(["recover"]).bounded_output().unwrap();
        String::from_utf8(output.stdout)
            .unwrap()
            .contains("NotFenced")
    };
    assert!(!warns());
    for resource in ["statefulsets", "configmaps"] {
        kubernetes.fail("GET", resource, 403);
    }
    assert!(warns());
    set_claim(&server, Value::Null);
    assert!(!warns());
}

#[test]
fn only_a_running_server_recovers_despite_a_forbidden_marker() {
    for (is_running, status, is_recovered, warnings) in [
        (true, None, true, 0),
        (true, Some(403), true, 1),
        (true, Some(500), false, 0),
        (false, Some(403), false, 0),
    ] {
        let (kubernetes, [server, other, _]) = three_stopped_servers();
        if is_running {
            serve_with_two_voters(&server, &other, leaderless(&server, 9));
        }
        if let Some(status) = status {
            kubernetes.fail("GET", "configmaps", status);
        }
        let mut command = server.convene(["recover", "--yes", BOTH_PEERS_STOPPED]);
        let output = command.bounded_output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        let actual = (
            output.status.success(),
            server.data.join("raft/peers.json").exists(),
            printed.matches("NotFenced").count(),
        );
        assert_eq!(actual, (is_recovered, is_recovered, warnings), "{output:?}");
    }
}

#[test]
fn adopts_a_restored_pvc_with_or_without_a_stateful_set() {
    for has_stateful_set in [true, false] {
        let (kubernetes, [server, ..]) = three_stopped_servers();
        write_state(
            &server,
            json!({"namespace": "production", "claim_uid": "original"}),
        );
        if !has_stateful_set {
            kubernetes.delete(STATEFUL_SET);
        }
        assert_eq!(recover(&server, &["--adopt", "--yes"]), (0, vec![]));
        assert!(server.data.join("raft/peers.json").exists());
    }
}

/// convene's Role names the Pods of its own StatefulSet, so any other name gets a 403.
#[test]
fn lost_voter_outside_the_stateful_set_is_trusted_but_not_fenced() {
    for (is_listening, expected) in [(false, (0, vec![])), (true, refused(&["OthersKnown"]))] {
        let (kubernetes, [server, ..]) = three_stopped_servers();
        let outside = new_ip();
        let peers = &server.json("convene/state.json")["raft_peers"];
        let voter = json!({"id": "vm", "address": format!("{outside}:8300"), "voter": true});
        write_state(
            &server,
            json!({"raft_peers": [peers[0], peers[1], peers[2], voter]}),
        );
        kubernetes.fail("GET", "pods/127.", 403);
        if is_listening {
            accept(SocketAddr::new(outside, 8300), std::mem::forget);
        }
        let lost = format!("{BOTH_PEERS_STOPPED},{outside}");
        assert_eq!(recover(&server, &[&lost]), expected);
        let output = server.convene(["recover", &lost]).bounded_output().unwrap();
        let output = String::from_utf8(output.stdout).unwrap();
        let warnings = output
            .lines()
            .filter_map(|it| it.strip_prefix("NotFenced: "));
        let named: Vec<_> = warnings.filter_map(|it| it.split(' ').next()).collect();
        assert_eq!(
            named,
            Vec::from_iter((!is_listening).then(|| outside.to_string()))
        );
    }
}
