//! Tests that the leader's `convene run` marks the Pod of an unresponsive server NotReady. The
//! decision itself has a table test in its own module.

use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use support::fake_agent::{fake, run_fake};
use support::http::blackhole;
use support::kubernetes::{Kubernetes, NAMESPACE};
use support::mock_agent::{healthy, serve_agent};
use support::server::{LocalServer, new_ip};
use support::stateful_set::api;

const SERVER_PORT: u16 = 8300;

/// Starts the first of three ready servers, whose agent reports server number `leader` as the
/// leader. The other two refuse connections.
fn running(kubernetes: &Kubernetes, leader: usize) -> (LocalServer, [IpAddr; 3]) {
    running_with(kubernetes, leader, &[], &[])
}

/// Like [`running`], with additional flags and environment variables for `convene run`.
fn running_with(
    kubernetes: &Kubernetes,
    leader: usize,
    flags: &[&str],
    variables: &[(&str, &str)],
) -> (LocalServer, [IpAddr; 3]) {
    let mut server = fake("echo up; exec sleep 600");
    let ips = [server.ip, new_ip(), new_ip()];
    kubernetes.create_stateful_set("consul-server", &ips);
    let status = json!({"status": {"replicas": 3}});
    kubernetes.apply("statefulsets/consul-server", status);
    for number in 0..ips.len() {
        let status = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        kubernetes.apply(&format!("pods/consul-server-{number}"), status);
    }
    // A server with data starts without waiting for the others.
    std::fs::create_dir(server.data.join("raft")).unwrap();
    let volume = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/fixtures/format-3/volume"
    );
    for file in ["node-id", "raft/raft.db"] {
        std::fs::copy(format!("{volume}/{file}"), server.data.join(file)).unwrap();
    }
    let mut responses = healthy(&server);
    responses["/v1/status/leader"] = json!(SocketAddr::new(ips[leader], SERVER_PORT));
    let api = SocketAddr::new(server.ip, 8500);
    serve_agent(api, responses);
    server
        .in_kubernetes(kubernetes)
        .set("CONSUL_HTTP_ADDR", &api.to_string());
    for (name, value) in variables {
        server.set(name, value);
    }
    run_fake(&mut server, flags);
    (server, ips)
}

/// The permission that enables fast failover.
fn status_permission() -> Value {
    json!({
        "verb": "patch",
        "resource": "pods",
        "subresource": "status",
        "namespace": NAMESPACE,
        "name": "consul-server-0",
    })
}

fn readiness(kubernetes: &Kubernetes, number: usize) -> Value {
    let pod = kubernetes.get(&format!("pods/consul-server-{number}"));
    pod["status"]["conditions"][0]["status"].clone()
}

fn failover_event_count(kubernetes: &Kubernetes) -> usize {
    let events = kubernetes.events();
    events
        .iter()
        .filter(|event| *event == "ServerSilent")
        .count()
}

/// Returns the reason of each logged warning or error that mentions the last server.
fn warnings(server: &LocalServer) -> Vec<Value> {
    let log = server.log().into_iter();
    log.filter(|line| line["level"] == "WARN" || line["level"] == "ERROR")
        .filter(|line| line.to_string().contains("consul-server-2"))
        .map(|line| line["reason"].clone())
        .collect()
}

/// Each cluster has an unresponsive server. In the cluster that should mark it, the failure starts
/// last and happens twice, so the other clusters have had ample time to act.
#[test]
fn only_a_leader_with_permission_marks_an_unresponsive_server() {
    let [allowed, following, not_allowed, forbidden] = [api(), api(), api(), api()];
    for kubernetes in [&allowed, &following, &forbidden] {
        kubernetes.allow(&status_permission());
    }
    forbidden.fail("PATCH", "pods/consul-server-2/status", 403);
    let (leader, ips) = running(&allowed, 0);
    let others =
        [(&following, 1), (&not_allowed, 0), (&forbidden, 0)].map(|(kubernetes, leader)| {
            let (server, ips) = running(kubernetes, leader);
            (kubernetes, server, blackhole(ips[2], SERVER_PORT))
        });

    let blocked = blackhole(ips[2], SERVER_PORT);
    leader.until("an Event", || {
        (failover_event_count(&allowed) == 1).then_some(())
    });
    let all = [0, 1, 2].map(|number| readiness(&allowed, number));
    assert_eq!(all, ["True", "True", "False"]);

    // The node comes back, and another one fails.
    drop(blocked);
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    allowed.apply("pods/consul-server-2", ready);
    let _blocked = blackhole(ips[1], SERVER_PORT);
    leader.until("an Event", || {
        (failover_event_count(&allowed) == 2).then_some(())
    });
    let all = [0, 1, 2].map(|number| readiness(&allowed, number));
    assert_eq!(all, ["True", "False", "True"]);

    leader.until_logged("ServerSilent");
    assert_eq!(warnings(&leader), ["ServerSilent"]);

    leader.until("a refusal", || {
        (forbidden.failed_request_count() > 0).then_some(())
    });
    for (kubernetes, server, _blocked) in &others {
        server.until("an access review", || {
            (kubernetes.access_reviews() > 0).then_some(())
        });
        assert_eq!(readiness(kubernetes, 2), "True");
        assert_eq!(failover_event_count(kubernetes), 0);
        assert_eq!(warnings(server), Vec::<Value>::new());
    }
}

/// Sets the auto-repair annotation on the first Pod, and waits until convene has read it.
fn set_auto_repair(kubernetes: &Kubernetes, server: &LocalServer, enabled: bool) {
    let annotations = json!({"convene.dev/auto-repair": enabled.to_string()});
    kubernetes.apply(
        "pods/consul-server-0",
        json!({"metadata": {"annotations": annotations}}),
    );
    server.until("the annotation", || {
        server
            .log()
            .into_iter()
            .find(|line| line["auto_repair"] == enabled)
    });
}

#[test]
fn auto_repair_flag_prevents_marking_until_the_annotation_overrides_it() {
    let kubernetes = api();
    kubernetes.allow(&status_permission());
    let (leader, ips) = running_with(&kubernetes, 0, &["--auto-repair=false"], &[]);
    let _blocked = blackhole(ips[2], SERVER_PORT);
    leader.until_logged("RepairSkipped");
    assert_eq!(readiness(&kubernetes, 2), "True");

    set_auto_repair(&kubernetes, &leader, true);
    leader.until_logged("ServerSilent");
    assert_eq!(readiness(&kubernetes, 2), "False");
    assert_eq!(leader.count("RepairSkipped"), 1);
}

#[test]
fn false_auto_repair_variable_prevents_marking() {
    let kubernetes = api();
    kubernetes.allow(&status_permission());
    let (leader, ips) = running_with(&kubernetes, 0, &[], &[("CONVENE_AUTO_REPAIR", "false")]);
    let _blocked = blackhole(ips[2], SERVER_PORT);
    leader.until_logged("RepairSkipped");
    assert_eq!(readiness(&kubernetes, 2), "True");
}

#[test]
fn auto_repair_annotation_survives_api_errors() {
    let kubernetes = api();
    kubernetes.allow(&status_permission());
    let (leader, ips) = running(&kubernetes, 0);
    set_auto_repair(&kubernetes, &leader, false);
    let _blocked = blackhole(ips[2], SERVER_PORT);
    leader.until_logged("RepairSkipped");

    kubernetes.fail("GET", "pods/consul-server-0", 500);
    // The annotation poll and fast failover each read this Pod once per interval.
    leader.until("a failed poll", || {
        (kubernetes.failed_request_count() >= 2).then_some(())
    });
    kubernetes.clear_failures();
    // Had the error enabled auto-repair, the Pod would be marked before the next poll.
    set_auto_repair(&kubernetes, &leader, true);
    leader.until_logged("ServerSilent");
    let log = leader.log();
    let enabled = log.iter().position(|line| line["auto_repair"] == true);
    let marked = log.iter().position(|line| line["reason"] == "ServerSilent");
    assert!(enabled < marked, "{log:?}");
}
