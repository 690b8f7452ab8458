//! Tests `convene run` in a Pod: the cluster marker, the restart lock, Events, and how a server
//! determines its shutdown mode.

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use support::fake_agent::{RUN_UNTIL_SIGTERM, SINGLE_SERVER, agent, fake, run_fake, write_file};
use support::http::request;
use support::kubernetes::Kubernetes;
use support::mock_agent::{healthy, serve_agent};
use support::rpc::serve_peer;
use support::server::new_ip;
use support::stateful_set::{LOCK, MARKER, STATEFUL_SET, delete_all, installed, single_server};
use support::wait::{in_parallel, until};

/// Waits for an Event with this reason, and returns its type.
#[track_caller]
pub fn event_type(kubernetes: &Kubernetes, reason: &str) -> Value {
    until(&format!("the Event {reason}"), || {
        let (_, list) = request(kubernetes.address, "GET", "/api/v1/events", "")?;
        let list: Value = serde_json::from_str(&list).unwrap();
        let mut events = list["items"].as_array().unwrap().iter();
        Some(events.find(|event| event["reason"] == reason)?["type"].clone())
    })
}

#[test]
fn shutdown_cause_is_derived_from_kubernetes() {
    const POD: &str = "pods/consul-server-0";
    let deleted = || json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let cases = [
        (POD, json!({}), "ContainerRestarted", "Stop"),
        (POD, deleted(), "PodDeleted", "Restart"),
        (
            POD,
            json!({"metadata": {"annotations": {"convene.dev/leave": "always"}}}),
            "PodDeleted",
            "Leave",
        ),
        (
            STATEFUL_SET,
            json!({"spec": {"ordinals": {"start": 1}}}),
            "ScaledDown",
            "Leave",
        ),
        (
            STATEFUL_SET,
            json!({"spec": {"replicas": 0}}),
            "TornDown",
            "Stop",
        ),
        (STATEFUL_SET, deleted(), "TornDown", "Stop"),
        (STATEFUL_SET, json!({}), "Unknown", "Restart"),
        (STATEFUL_SET, json!({}), "NoAccess", "Restart"),
        (POD, json!({}), "TornDown", "Stop"),
    ];
    in_parallel(cases, |(object, change, cause, plan)| {
        let (kubernetes, mut server) = single_server();
        server.set("FAKE_AGENT", RUN_UNTIL_SIGTERM);
        run_fake(&mut server, &[]);
        if cause != "ContainerRestarted" {
            kubernetes.terminate(&server.name);
        }
        match cause {
            "Unknown" => kubernetes.fail("GET", "pods", 500),
            // Every read fails, as if the Role had been deleted.
            "NoAccess" => kubernetes.fail("GET", "", 403),
            // The ServiceAccount is gone, as after `kubectl delete -k`.
            "TornDown" if object == POD => kubernetes.fail("GET", "", 401),
            _ => {}
        }
        kubernetes.apply(object, change);
        assert_eq!(server.stop(), 0);
        let line = server
            .log()
            .into_iter()
            .find(|line| line["cause"].is_string())
            .unwrap();
        assert_eq!(
            (&line["cause"], &line["plan"]),
            (&json!(cause), &json!(plan))
        );
    });
}

#[test]
fn marker_is_read_and_written_before_the_agent_starts() {
    for method in ["GET", "POST"] {
        let (kubernetes, mut server) = single_server();
        kubernetes.fail(method, "configmaps", 500);
        server.run(&[], &agent(&server));
        server.until_logged("ClusterMarkerUnreadable");
        kubernetes.clear_failures();
        assert_eq!(server.wait_for_exit(), 7, "{method}");
        let marker = kubernetes.get(MARKER);
        let node_id = fs::read_to_string(server.data.join("node-id")).unwrap();
        assert_eq!(
            marker["data"]["node_ids"],
            format!("consul-server-0={node_id}"),
            "{method}"
        );
    }
}

#[test]
fn empty_server_waits_while_the_marker_records_a_cluster() {
    let (kubernetes, mut server) = single_server();
    kubernetes.apply(MARKER, json!({"data": {"formed": "true"}}));
    server.run(&[], &agent(&server));
    server.until("an Event", || {
        kubernetes
            .events()
            .contains(&"ClusterMarkerExists".to_owned())
            .then_some(())
    });
    kubernetes.delete(MARKER);
    assert_eq!(server.wait_for_exit(), 7);
}

#[test]
fn reachable_label_is_set_as_soon_as_the_api_responds() {
    let (kubernetes, mut server) = single_server();
    kubernetes.fail("PATCH", "pods", 500);
    server.set("FAKE_AGENT", RUN_UNTIL_SIGTERM);
    run_fake(&mut server, &[]);
    kubernetes.clear_failures();
    let label = || {
        kubernetes.get("pods/consul-server-0")["metadata"]["labels"]["convene.dev/reachable"]
            == "true"
    };
    server.until("the label", || label().then_some(()));
}

#[test]
fn server_keeps_its_load_balancer_address_while_the_api_fails() {
    let (kubernetes, mut server) = single_server();
    let state = json!({"node_name": server.name, "advertise": "192.0.2.7", "outlives_pod": true});
    write_file(&server, "convene/state.json", state.to_string());
    kubernetes.fail("GET", "services", 500);
    assert_eq!(server.run_to_exit(&[], &agent(&server)), 7);
    assert_eq!(server.json("convene/state.json")["advertise"], "192.0.2.7");
}

#[test]
fn shutdown_does_not_wait_for_a_failing_api() {
    let (kubernetes, mut server) = single_server();
    server.set("FAKE_AGENT", RUN_UNTIL_SIGTERM);
    run_fake(&mut server, &[]);
    kubernetes.terminate(&server.name);
    kubernetes.fail("GET", "", 500);
    assert_eq!(server.stop(), 0);
    let log = server.log();
    let stopped = log.iter().find(|line| line["took_ms"].is_u64()).unwrap();
    assert!(stopped["took_ms"].as_u64().unwrap() < 15_000, "{stopped}");
}

#[test]
fn volume_without_a_raft_log_counts_as_empty() {
    let (kubernetes, mut server) = single_server();
    fs::create_dir_all(server.data.join("raft/snapshots/2-9-1")).unwrap();
    kubernetes.apply(MARKER, json!({"data": {"formed": "true"}}));
    server.run(&[], &agent(&server));
    server.until_logged("ClusterMarkerExists");
    kubernetes.delete(MARKER);
    assert_eq!(server.wait_for_exit(), 7);
    assert!(
        !server.data.join("raft").exists(),
        "Consul would start with the snapshot"
    );
    server.until_logged("DataArchived");
}

#[test]
fn corrupt_state_file_blocks_the_start_of_a_server_with_data() {
    for text in [
        "{",
        "",
        r#"{"node_name": "consul-server-1", "outlives_pod": "yes"}"#,
    ] {
        let mut server = fake("exit 7");
        server.in_namespace("demo");
        write_file(&server, "raft/raft.db", "data");
        write_file(&server, "convene/state.json", text);
        assert_eq!(
            server.run_to_exit(&SINGLE_SERVER, &agent(&server)),
            78,
            "{text}"
        );
        server.until_logged("StateFileDamaged");
        // Apply the fix that the message suggests.
        fs::remove_file(server.data.join("convene/state.json")).unwrap();
        assert_eq!(
            server.run_to_exit(&SINGLE_SERVER, &agent(&server)),
            7,
            "{text}"
        );
        assert_eq!(fs::read(server.data.join("raft/raft.db")).unwrap(), b"data");
    }
}

#[test]
fn corrupt_state_file_is_replaced_only_on_the_servers_own_volume() {
    for (damaged, pod, code) in [
        (&b""[..], "consul-server-0", 7),
        (b"\0\xff\xfe", "consul-server-0", 7),
        (b"", "other-0", 78),
    ] {
        let mut server = fake("exit 7");
        server.in_namespace("demo");
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &agent(&server)), 7);
        write_file(&server, "raft/raft.db", "data");
        write_file(&server, "convene/state.json", damaged);
        server.set("POD_NAME", pod);
        assert_eq!(
            server.run_to_exit(&SINGLE_SERVER, &agent(&server)),
            code,
            "{pod}"
        );
        server.until_logged("StateFileDamaged");
        assert_eq!(fs::read(server.data.join("raft/raft.db")).unwrap(), b"data");
        let kept = fs::read(server.data.join("convene/state.json.damaged")).ok();
        let name = server.json("convene/state.json")["node_name"].clone();
        if code == 7 {
            assert_eq!((kept.as_deref(), name), (Some(damaged), json!(pod)));
        } else {
            assert_eq!((kept, name), (None, Value::Null));
        }
    }
}

/// `convene recover` on another server changes neither the node IDs nor the PVCs in the marker.
#[test]
fn with_a_marker_corrupt_state_is_replaced_only_if_raft_lists_the_server() {
    // After all servers have restarted, Consul has no name for a server that is still down.
    for (listed, name, recorded, code) in [
        ("own", "consul-server-0", "other", 7),
        ("other", "consul-server-0", "own", 78),
        ("own", "(unknown)", "own", 7),
        ("own", "(unknown)", "other", 78),
        ("other", "(unknown)", "own", 78),
    ] {
        let (kubernetes, mut server) = single_server();
        write_file(&server, "raft/raft.db", "data");
        write_file(&server, "node-id", recorded);
        assert_eq!(server.run_to_exit(&[], &agent(&server)), 7);
        write_file(&server, "node-id", "own");
        write_file(&server, "convene/state.json", "");
        let peer = new_ip();
        let leader = format!("{peer}:8300");
        let this =
            json!({"ID": listed, "Node": name, "Address": leader, "Leader": false, "Voter": true});
        serve_peer(
            peer,
            json!({
                "/v1/status/leader": leader,
                "/v1/status/peers": [leader],
                "Operator.RaftGetConfiguration": {"Servers": [this]},
            }),
        );
        assert!(!kubernetes.get(MARKER).is_null());
        let discover = format!("--discover=static:{peer}");
        assert_eq!(
            server.run_to_exit(&[&discover], &agent(&server)),
            code,
            "{listed} {name} {recorded}"
        );
        server.until_logged("StateFileDamaged");
    }
}

/// Three servers stop at the same time. The restart lock is held by a fourth server that no longer
/// exists. Only one of the three may take it over.
#[test]
#[ignore = "slow: waits out a 30 s grace period"]
fn only_one_server_takes_over_an_abandoned_lock() {
    // A takeover is possible from half of the grace period until 5 s before it expires.
    let (kubernetes, mut servers) = installed::<3>("30s");
    for server in &mut servers {
        let address = format!("{}:8500", server.ip);
        server
            .fake_agent(RUN_UNTIL_SIGTERM)
            .set("CONSUL_HTTP_ADDR", &address);
        // A fake agent never reports that it is empty, which the later Pods would wait for.
        support::fake_agent::write_file(server, "convene/start-now", "");
        run_fake(server, &[]);
    }
    let peers: Vec<String> = servers
        .iter()
        .map(|server| format!("{}:8300", server.ip))
        .collect();
    for server in &servers {
        let mut responses = healthy(server);
        responses["/v1/status/peers"] = json!(peers);
        serve_agent(SocketAddr::new(server.ip, 8500), responses);
    }
    kubernetes.apply(LOCK, json!({"spec": {"holderIdentity": "consul-server-3"}}));
    delete_all(&kubernetes, &mut servers);
    assert_eq!(
        kubernetes.get(LOCK)["spec"]["leaseTransitions"],
        1,
        "exactly one takeover"
    );
}

/// `kubectl delete -k` deletes the Role first and then the ServiceAccount, whose token stays valid
/// for a few seconds.
#[test]
fn uninstalled_server_does_not_wait_for_its_peers() {
    let (kubernetes, mut server) = single_server();
    let address = SocketAddr::new(server.ip, 8500);
    server
        .fake_agent(RUN_UNTIL_SIGTERM)
        .set("CONSUL_HTTP_ADDR", &address.to_string());
    server.set("CONVENE_GRACE_PERIOD", "1h");
    run_fake(&mut server, &SINGLE_SERVER);
    // The other two servers have already stopped, but this one still reports a leader.
    let mut responses = healthy(&server);
    let gone = [new_ip(), new_ip()].map(|ip| format!("{ip}:8300"));
    responses["/v1/status/peers"] = json!([format!("{}:8300", server.ip), gone[0], gone[1]]);
    serve_agent(address, responses);
    kubernetes.fail("GET", "", 403);
    kubernetes.fail("PUT", "", 403);
    kubernetes.terminate(&server.name);
    server.signal(Signal::SIGTERM);
    server.until("the shutdown cause", || {
        server
            .log()
            .iter()
            .any(|line| line["cause"].is_string())
            .then_some(())
    });
    kubernetes.clear_failures();
    kubernetes.fail("GET", "", 401);
    assert_eq!(server.wait_for_exit(), 0);
}

#[test]
fn server_without_a_volume_starts_like_plain_consul() {
    let (_kubernetes, mut server) = single_server();
    fs::remove_dir(&server.data).unwrap();
    assert_eq!(server.run_to_exit(&SINGLE_SERVER, &agent(&server)), 7);
}

#[test]
fn server_without_its_role_starts_without_the_api() {
    // convene either has no permissions at all, or can only read Pods, which is all that the Role
    // for Consul's own `provider=k8s` grants.
    for refused in [&[""][..], &["configmaps", "services", "statefulsets"]] {
        let (kubernetes, mut server) = single_server();
        refused
            .iter()
            .for_each(|resource| kubernetes.fail("GET", resource, 403));
        ["POST", "PATCH"]
            .into_iter()
            .for_each(|method| kubernetes.fail(method, "", 403));
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &agent(&server)), 7);
        server.until_logged("KubernetesForbidden");
    }
}

/// Turns the per-Pod Service into a LoadBalancer with the addresses in `ingress`. Its ClusterIP is
/// unreachable.
fn set_load_balancer(kubernetes: &Kubernetes, ingress: &Value, annotations: Value) {
    let spec = json!({"type": "LoadBalancer", "clusterIPs": [new_ip()]});
    let status = json!({"loadBalancer": {"ingress": ingress}});
    let service = json!({"metadata": {"annotations": annotations}, "spec": spec, "status": status});
    kubernetes.apply("services/consul-server-0", service);
}

#[test]
fn load_balancer_address_is_advertised_once_assigned() {
    let (kubernetes, mut server) = single_server();
    set_load_balancer(&kubernetes, &json!(null), json!({}));
    server.run(&[], &agent(&server));
    server.until_logged("LoadBalancerPending");
    set_load_balancer(&kubernetes, &json!([{"ip": server.ip}]), json!({}));
    assert_eq!(server.wait_for_exit(), 7);
    assert_eq!(server.rendered_config()["advertise_addr"], json!(server.ip));
    // Remove the load balancer's address. The server must keep advertising that address.
    set_load_balancer(&kubernetes, &json!(null), json!({}));
    assert_eq!(server.run_to_exit(&[], &agent(&server)), 7);
    assert_eq!(server.rendered_config()["advertise_addr"], json!(server.ip));
}

#[test]
fn load_balancer_with_only_a_hostname_exits_with_78() {
    let (kubernetes, mut server) = single_server();
    set_load_balancer(
        &kubernetes,
        &json!([{"hostname": "balancer.example"}]),
        json!({}),
    );
    assert_eq!(server.run_to_exit(&[], &agent(&server)), 78);
    server.until_logged("LoadBalancerNamed");
    // With this annotation, the server advertises the ClusterIP of its Service instead.
    kubernetes.apply("services/consul-server-0", json!({"metadata": {"annotations": {"convene.dev/advertise": "cluster-ip"}}, "spec": {"clusterIPs": [server.ip]}}));
    assert_eq!(server.run_to_exit(&[], &agent(&server)), 7);
    assert_eq!(server.rendered_config()["advertise_addr"], json!(server.ip));
}

#[test]
fn start_now_overrides_the_wait_for_one_start() {
    let (kubernetes, mut server) = single_server();
    kubernetes.apply(MARKER, json!({"data": {"formed": "true"}}));
    let start_now = server.data.join("convene/start-now");
    server.run(&[], &agent(&server));
    server.until_logged("ClusterMarkerExists");
    fs::write(&start_now, "").unwrap();
    assert_eq!(server.wait_for_exit(), 7);
    assert!(!start_now.exists());
    // The server may join a cluster, but must not bootstrap one.
    assert_eq!(server.rendered_config()["bootstrap_expect"], 0);
    assert_eq!(event_type(&kubernetes, "WaitOverridden"), "Warning");
    server.run(&[], &agent(&server));
    server.until_logged("ClusterMarkerExists");
}
