//! Tests that a server writes only to its own cluster marker and its own Pod.

use serde_json::{Value, json};
use std::net::SocketAddr;
use support::deadline::BoundedOutput;
use support::fake_agent::{RUN_UNTIL_SIGTERM, agent, run_fake, write_file};
use support::kubernetes::Kubernetes;
use support::mock_agent::{healthy, serve_agent};
use support::server::new_ip;
use support::stateful_set::{MARKER, single_server};
use support::subcommands::init;

const POD: &str = "pods/consul-server-0";
const REACHABLE: &str = "convene.dev/reachable";

fn label(kubernetes: &Kubernetes) -> Value {
    kubernetes.get(POD)["metadata"]["labels"][REACHABLE].clone()
}

fn set_label_to_false(kubernetes: &Kubernetes) {
    kubernetes.apply(POD, json!({"metadata": {"labels": {REACHABLE: "false"}}}));
}

#[test]
fn users_config_map_with_the_markers_name_is_left_unchanged() {
    for has_data in [true, false] {
        let (kubernetes, mut server) = single_server();
        if has_data {
            write_file(&server, "raft/raft.db", "data");
        }
        kubernetes.apply(MARKER, json!({"data": {"server.hcl": "ui = true"}}));
        let config_map = kubernetes.get(MARKER);
        assert_eq!(server.run_to_exit(&[], &agent(&server)), 7);
        assert_eq!(kubernetes.get(MARKER), config_map);
        assert_eq!(server.count("NameCollision"), 1);
    }
}

#[test]
fn marker_stays_in_use_and_causes_a_warning_once_it_has_a_users_keys() {
    let (kubernetes, mut server) = single_server();
    for _ in 0..2 {
        assert_eq!(server.run_to_exit(&[], &agent(&server)), 7);
    }
    assert_eq!(server.count("NameCollision"), 0);

    let data = json!({"server.hcl": "ui = true", "node_ids": ""});
    kubernetes.apply(MARKER, json!({ "data": data }));
    assert_eq!(server.run_to_exit(&[], &agent(&server)), 7);
    let data = &kubernetes.get(MARKER)["data"];
    assert_eq!(data["server.hcl"], "ui = true");
    assert_ne!(data["node_ids"], "");
    assert_eq!(server.count("NameCollision"), 1);
}

#[test]
fn supervisor_repairs_the_reachable_label() {
    let (kubernetes, mut server) = single_server();
    server.set("FAKE_AGENT", RUN_UNTIL_SIGTERM);
    run_fake(&mut server, &[]);
    set_label_to_false(&kubernetes);
    server.until("the label", || (label(&kubernetes) == "true").then_some(()));
}

#[test]
fn probe_repairs_the_reachable_label_unless_the_pod_is_terminating() {
    let (kubernetes, mut server) = single_server();
    let address = SocketAddr::new(server.ip, 8500);
    let mut responses = healthy(&server);
    responses["/v1/status/leader"] = json!("");
    serve_agent(address, responses);
    server.set("CONSUL_HTTP_ADDR", &address.to_string());
    let command = agent(&server);
    assert_eq!(init(&mut server, &[], &command), 0);
    for expected in ["true", "false"] {
        set_label_to_false(&kubernetes);
        let probe = server.convene(["check", "ready"]).bounded_output().unwrap();
        assert_eq!(probe.status.code(), Some(1), "{probe:?}");
        assert_eq!(label(&kubernetes), expected);
        kubernetes.terminate(&server.name);
    }
}

#[test]
fn late_repair_does_not_undo_the_label_of_a_shutdown() {
    let (kubernetes, mut server) = single_server();
    set_label_to_false(&kubernetes);
    let racing = kubernetes.serve_with_handler(SocketAddr::new(new_ip(), 6443), |api, request| {
        if request.method == "PATCH" {
            api.terminate("consul-server-0");
        }
        Some(api.handle(request))
    });
    server.in_kubernetes(&racing);
    let command = agent(&server);
    assert_eq!(init(&mut server, &[], &command), 0);
    assert!(kubernetes.get(POD)["metadata"]["deletionTimestamp"].is_string());
    assert_eq!(label(&kubernetes), "false");
}

#[test]
fn force_deleted_server_does_not_mistake_its_replacement_for_itself() {
    let (kubernetes, mut server) = single_server();
    server.set("FAKE_AGENT", RUN_UNTIL_SIGTERM);
    run_fake(&mut server, &[]);
    kubernetes.apply(POD, json!({"metadata": {"uid": "replacement"}}));
    kubernetes.terminate(&server.name);
    assert_eq!(server.stop(), 0);
    let log = server.log();
    let line = log.iter().find(|line| line["cause"].is_string()).unwrap();
    assert_eq!([&line["cause"], &line["plan"]], ["PodReplaced", "Stop"]);
}
