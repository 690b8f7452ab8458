//! Tests `convene run` in a Pod: the cluster marker, the restart lock, Events, and how a server
//! determines its shutdown mode.

use crate::cli::run::kubernetes::event_type;
use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;
use support::command::consul_binary;
use support::http::request;
use support::kubernetes::Kubernetes;
use support::local_cluster::{until_ready_again, until_voters};
use support::server::{descendants, new_ip};
use support::stateful_set::{
    LOCK, MARKER, delete, form, formed, installed, scale, single_server, start,
};

/// Whether the cluster marker records a formed cluster.
fn has_formed(kubernetes: &Kubernetes) -> bool {
    kubernetes.get(MARKER)["data"]["formed"] == "true"
}

/// Only the state file and the agent's command line show that a server advertises its per-Pod
/// Service address.
#[test]
#[ignore = "needs consul"]
fn server_with_a_corrupt_or_missing_state_file_restarts_normally() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = formed(&consul, "30s");
    let [first, others @ ..] = &mut servers;
    for (server, content) in others.iter_mut().zip([Some("junk"), None]) {
        let file = server.data.join("convene/state.json");
        match content {
            Some(junk) => fs::write(file, junk).unwrap(),
            None => fs::remove_file(file).unwrap(),
        }
        delete(&kubernetes, server);
        let plan = server
            .log()
            .into_iter()
            .find(|line| line["plan"].is_string());
        assert_eq!(plan.unwrap()["plan"], "Restart", "{content:?}");
        let labels = &kubernetes.get(&format!("pods/{}", server.name))["metadata"]["labels"];
        assert_eq!(labels["convene.dev/reachable"], "false", "{content:?}");
        assert_eq!(first.voters().len(), 3);
        kubernetes.create_or_replace_pod(&server.name, server.ip);
        start(server, &consul);
        until_ready_again(server);
    }
}

#[test]
#[ignore = "needs consul"]
fn deleted_pod_restarts_and_scaled_down_pod_leaves() {
    let consul = consul_binary();
    // The grace period must be long enough for gossip to detect a dead server, even on a busy
    // machine.
    let (kubernetes, mut servers) = formed(&consul, "80s");
    assert!(has_formed(&kubernetes));

    let [first, second, last] = &mut servers;
    let reachable = |name: &str| {
        kubernetes.get(&format!("pods/{name}"))["metadata"]["labels"]["convene.dev/reachable"]
            .clone()
    };
    let holder = || kubernetes.get(LOCK)["spec"]["holderIdentity"].clone();
    delete(&kubernetes, second);
    assert_eq!(
        (holder(), reachable(&second.name)),
        (json!(second.name), json!("false"))
    );
    assert_eq!(event_type(&kubernetes, "Restarting"), "Normal");
    assert_eq!(first.voters().len(), 3);
    kubernetes.create_or_replace_pod(&second.name, second.ip);
    start(second, &consul);
    second.until("the lock's release", || {
        (holder() == Value::Null).then_some(())
    });
    assert_eq!(reachable(&second.name), "true");

    // Scale to one server while the second is down and cannot leave. If it stayed a voter, the
    // remaining server would have no quorum.
    second.kill();
    scale(&kubernetes, 1);
    delete(&kubernetes, last);
    until_voters(first, 1);
    assert_eq!(event_type(&kubernetes, "Left"), "Normal");
    assert_eq!(holder(), Value::Null);
}

#[test]
#[ignore = "needs consul"]
fn server_with_a_slow_agent_waits_for_the_lock() {
    let consul = consul_binary();
    let (kubernetes, mut servers) = installed::<3>("1h");
    for server in &mut servers {
        server.set("CONVENE_LEAVE", "never");
    }
    form(&mut servers, &consul, &[]);
    let holder = |name: Value| json!({"spec": {"holderIdentity": name}});
    kubernetes.apply(LOCK, holder(json!(servers[0].name)));
    let slow = &mut servers[2];
    let agent = descendants(slow.pid())[1];
    kill(agent, Signal::SIGSTOP).unwrap();
    kubernetes.terminate(&slow.name);
    slow.signal(Signal::SIGTERM);
    slow.until_logged("RestartLockHeld");
    // A server that had no leader for 10 s would proceed without the lock.
    std::thread::sleep(Duration::from_secs(15));
    kill(agent, Signal::SIGCONT).unwrap();
    kubernetes.apply(LOCK, holder(Value::Null));
    assert_eq!(slow.wait_for_exit(), 0);
    assert_eq!(kubernetes.get(LOCK)["spec"]["holderIdentity"], slow.name);
}

#[test]
#[ignore = "needs consul"]
fn bootstrap_expect_follows_the_replicas_until_a_cluster_forms() {
    let consul = consul_binary();
    let (kubernetes, [mut server]) = installed("30s");
    scale(&kubernetes, 3);
    start(&mut server, &consul);
    server.until("the agent to start", || {
        (server.get("/v1/status/peers") == json!([])).then_some(())
    });
    assert_eq!(server.rendered_config()["bootstrap_expect"], 3);
    scale(&kubernetes, 1);
    assert_eq!(server.wait_for_exit(), 75);
    server.until_logged("ExpectChanged");
    start(&mut server, &consul);
    server.until_logged("Ready");
    assert!(has_formed(&kubernetes));
}

#[test]
#[ignore = "needs consul"]
fn deleted_pvc_of_a_running_server_is_exported_as_a_metric() {
    let consul = consul_binary();
    let (kubernetes, mut server) = single_server();
    let probes = SocketAddr::new(server.ip, 8510);
    server.set("CONVENE_PROBE_PORT", &probes.to_string());
    let gauge = || {
        let (_, metrics) = request(probes, "GET", "/metrics", "")?;
        let mut lines = metrics.lines();
        let value = lines.find_map(|line| line.strip_prefix("convene_pvc_terminating "));
        Some(value.map(str::to_owned))
    };
    kubernetes.fail("GET", "persistentvolumeclaims", 403);
    start(&mut server, &consul);
    server.until_logged("Ready");
    assert_eq!(server.until("the metrics", gauge), None);

    kubernetes.clear_failures();
    assert_eq!(server.until("the gauge", || gauge()?), "0");
    kubernetes.apply(
        "persistentvolumeclaims/data-consul-server-0",
        json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
    );
    server.until_logged("ClaimTerminating");
    assert_eq!(server.until("the gauge", || gauge()?), "1");
}

/// A new Role takes a few seconds to become effective. Without an owner, the marker would never be
/// garbage-collected.
#[test]
#[ignore = "needs consul"]
fn marker_gets_its_owner_when_permissions_arrive_late() {
    let consul = consul_binary();
    let (kubernetes, mut server) = single_server();
    kubernetes.fail("GET", "persistentvolumeclaims", 403);
    start(&mut server, &consul);
    server.until("the agent to start", || {
        (!server.get("/v1/status/peers").is_null()).then_some(())
    });
    kubernetes.clear_failures();
    server.until("the marker's owner", || {
        let owners = &kubernetes.get(MARKER)["metadata"]["ownerReferences"];
        (owners[0]["name"] == "data-consul-server-0").then_some(())
    });
}

#[test]
#[ignore = "needs consul"]
fn server_restarts_when_its_service_address_changes() {
    let consul = consul_binary();
    let (kubernetes, mut server) = single_server();
    start(&mut server, &consul);
    server.until_logged("Ready");
    let (old, new) = (server.ip, new_ip());
    kubernetes.apply(
        "services/consul-server-0",
        json!({"spec": {"clusterIPs": [new]}}),
    );
    server.until_logged("AddressChanged");
    // The new address is unreachable in this test, so the server keeps advertising its Pod IP.
    until_ready_again(&server);
    assert_eq!(
        server.json("convene/state.json")["advertise"],
        old.to_string()
    );
}

#[test]
#[ignore = "needs consul"]
fn supervisor_knows_its_address_although_the_state_file_cannot_be_updated() {
    let consul = consul_binary();
    let (kubernetes, mut server) = single_server();
    start(&mut server, &consul);
    let state = |field: &str| server.json("convene/state.json")[field].clone();
    server.until("the state file", || {
        (state("in_cluster") == true).then_some(())
    });
    // A directory in the place of the temporary file fails every write, like a full volume.
    std::fs::create_dir(server.data.join("convene/state.json.new")).unwrap();
    kubernetes.apply(
        "services/consul-server-0",
        json!({"spec": {"clusterIPs": [new_ip()]}}),
    );
    server.until_logged("AddressChanged");
    until_ready_again(&server);
    assert_eq!(state("outlives_pod"), true);
    // The new address is unreachable, so the agent now has its Pod IP, at which a server leaves.
    support::stateful_set::delete(&kubernetes, &mut server);
    let plan = server
        .log()
        .into_iter()
        .rfind(|line| line["plan"].is_string());
    assert_eq!(plan.unwrap()["plan"], "Leave");
}
