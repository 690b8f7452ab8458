//! Tests that a shutdown changes only what belongs to this server, and only what it has recorded.

use super::{EXTERNAL, NAME, SIBLINGS, TerminatingLeader};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc;
use support::http::{request, serve};
use support::server::new_ip;
use support::stateful_set::{LOCK, MARKER, scale};

const RAFT_CONFIGURATION: &str = "/v1/operator/raft/configuration";

/// Passes each response of the mock agent through `change`, along with the request's path.
fn intercept_agent(
    pod: &mut TerminatingLeader,
    change: impl Fn(&str, &mut u16, &mut Value) + Send + Sync + 'static,
) {
    let [agent, proxy] = [8500, 8501].map(|port| SocketAddr::new(pod.server.ip, port));
    serve(proxy, move |incoming| {
        let (mut status, body) = request(agent, "GET", &incoming.path, "")?;
        let mut body = serde_json::from_str(&body).unwrap_or_default();
        change(&incoming.path, &mut status, &mut body);
        Some((status, body))
    });
    pod.server.set("CONSUL_HTTP_ADDR", &proxy.to_string());
}

#[test]
fn lease_of_another_program_is_left_unchanged() {
    let mut pod = TerminatingLeader::new(&SIBLINGS, 9);
    let spec = json!({"holderIdentity": "", "leaseDurationSeconds": 15});
    pod.kubernetes.apply(LOCK, json!({ "spec": spec }));
    let lease = pod.kubernetes.get(LOCK);
    pod.start_hook();
    assert_eq!(pod.server.wait_for_exit(), 0);
    assert_eq!(pod.kubernetes.get(LOCK), lease);
    assert_eq!(pod.server.count("NameCollision"), 1);
}

#[test]
fn hook_of_a_force_deleted_pod_does_not_relabel_its_replacement() {
    let mut pod = TerminatingLeader::new(&SIBLINGS, 9);
    let holder = |name: &str| json!({"spec": {"holderIdentity": name}});
    pod.kubernetes.apply(LOCK, holder(SIBLINGS[0]));
    pod.start_hook();
    pod.server.until_logged("RestartLockHeld");
    let key = format!("pods/{NAME}");
    let metadata = json!({"uid": "replacement", "deletionTimestamp": null});
    pod.kubernetes.apply(&key, json!({ "metadata": metadata }));
    let replacement = pod.kubernetes.get(&key);
    pod.kubernetes.apply(LOCK, holder(""));
    assert_eq!(pod.server.wait_for_exit(), 0);
    assert_eq!(pod.kubernetes.get(&key), replacement);
}

#[test]
fn dead_peer_is_removed_only_if_the_marker_records_that() {
    for may_write in [true, false] {
        let mut pod = TerminatingLeader::new(&SIBLINGS, 9);
        let address = format!("{}:8300", new_ip());
        let (sender, removals) = mpsc::channel();
        let is_removed = AtomicBool::new(false);
        intercept_agent(&mut pod, move |path, status, body| {
            if path == RAFT_CONFIGURATION && !is_removed.load(SeqCst) {
                let dead = json!({"ID": "dead", "Node": "consul-server-3", "Address": address, "Leader": false, "Voter": true});
                body["Servers"].as_array_mut().unwrap().push(dead);
            } else if path.starts_with("/v1/agent/force-leave/") {
                is_removed.store(true, SeqCst);
                sender.send(()).unwrap();
                *status = 200;
            }
        });
        pod.kubernetes.create_pvc(NAME, &pod.server.data);
        let data = json!({"formed": "true", "node_ids": "consul-server-3=dead"});
        pod.kubernetes.apply(MARKER, json!({ "data": data }));
        if !may_write {
            pod.kubernetes.fail("PUT", "configmaps", 403);
        }
        scale(&pod.kubernetes, 2);
        pod.start_hook();
        // The hook removes dead peers before it takes the lock.
        pod.server
            .until("the lock", || (pod.lock_holder() == NAME).then_some(()));
        assert_eq!(removals.try_recv().is_ok(), may_write);
    }
}

#[test]
fn failed_query_does_not_hide_the_external_voters() {
    let mut pod = TerminatingLeader::new(&EXTERNAL, 9);
    let has_failed = AtomicBool::new(false);
    intercept_agent(&mut pod, move |path, status, _| {
        if path == RAFT_CONFIGURATION && !has_failed.swap(true, SeqCst) {
            *status = 429;
        }
    });
    scale(&pod.kubernetes, 0);
    pod.start_hook();
    assert_eq!(pod.cause_and_plan(), ["Replaced", "Leave"]);
}
