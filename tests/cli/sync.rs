//! Tests how `convene sync` handles errors from a mock agent and a mock Kubernetes API.

use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use support::http::{MockRequest, serve};
use support::server::{LocalServer, new_ip};
use support::sync::{NODE, Node};

/// Creates a node with a mock agent. `handler` returns a status code and a body, or `None` for the
/// response of a healthy agent without services.
fn node(handler: impl Fn(&MockRequest) -> Option<(u16, Value)> + Send + Sync + 'static) -> Node {
    let address = SocketAddr::new(new_ip(), 8500);
    serve(address, move |request| {
        handler(request).or_else(|| Some((200, healthy(&request.path))))
    });
    Node::with_agent(LocalServer::new("agent"), address)
}

fn healthy(path: &str) -> Value {
    match path {
        "/v1/agent/services" => json!({}),
        "/v1/agent/self" => json!({"Config": {"NodeName": NODE, "NodeID": "", "Server": false}}),
        path if path.starts_with("/v1/health/node/") => {
            json!([{"CheckID": "serfHealth", "Name": "", "ServiceID": "", "Status": "passing"}])
        }
        _ => Value::Null,
    }
}

/// Creates a Pod that is blocked only by its readiness gate, since its check does not have to pass.
fn gated_pod(node: &Node, name: &str) {
    let annotations =
        json!({"convene.dev/service-names": "web", "convene.dev/service-health": "warning"});
    node.pod(name, true, annotations);
}

#[test]
fn rejected_service_is_retried_with_backoff_and_blocks_no_other() {
    const GONE: &str = "convene_web_demo_gone";
    let requests: Arc<Mutex<Vec<String>>> = Arc::default();
    let seen = Arc::clone(&requests);
    let mut node = node(move |request| {
        let body: Value = serde_json::from_str(&request.body).unwrap_or_default();
        let name = body["Name"].as_str().unwrap_or_default();
        seen.lock().unwrap().push(request.path.clone() + name);
        match request.path.strip_prefix("/v1/agent/service")? {
            // The rest of the path `/v1/agent/services`.
            "s" => {
                let stale = json!({"Meta": {"external-sync-source": "convene"}});
                Some((200, json!({GONE: stale})))
            }
            "/register" if name == "wrong" => Some((400, json!("Invalid Service Meta"))),
            path if path.ends_with(GONE) => Some((403, json!("Permission denied"))),
            _ => None,
        }
    });
    let count = |end: &str| {
        let requests = requests.lock().unwrap();
        requests.iter().filter(|path| path.ends_with(end)).count()
    };
    let wrong = json!({"convene.dev/service-names": "wrong"});
    node.pod("wrong-1", true, wrong);
    node.web("web-1", true);
    node.start_sync();
    node.until_event("ServiceRefused");
    node.sync
        .until("rounds that skip the rejected requests", || {
            let rounds = count("/services");
            (count("/registerwrong") + 1 < rounds && count(GONE) + 1 < rounds).then_some(())
        });
    assert!(count("/registerweb") > 0);
    let is_logged = |id: &str| node.sync.log().iter().any(|line| line["service"] == id);
    assert!(is_logged("convene_web_demo_web-1") && !is_logged(GONE));
}

#[test]
fn gate_blocked_by_the_catalog_reports_the_reason() {
    let own = json!([{"Name": NODE, "Addr": "10.0.0.1", "Status": 1}]);
    for (status, members, reason) in [
        (403, json!([]), "ServiceRefused"),
        // Without node:read, all lists are empty.
        (200, json!([]), "ServiceRefused"),
        (200, own, "NotAMember"),
    ] {
        let mut node = node(move |request| match request.path.as_str() {
            "/v1/agent/self" if status != 200 => Some((status, json!("Permission denied"))),
            "/v1/agent/members" => Some((200, members.clone())),
            path if path.starts_with("/v1/health/node/") => Some((200, json!([]))),
            _ => None,
        });
        node.web("web-1", true);
        node.start_sync();
        node.until_event(reason);
        assert!(!node.gate_is_open("web-1"));
    }
}

/// Like a client that has just been replaced, the mock agent lists no services to deregister.
#[test]
fn own_gate_does_not_wait_for_a_deleted_pod_that_the_agent_has_forgotten() {
    const OWN_POD: &str = "consul-client-1";
    let mut node = node(|_| None);
    let gates = json!([{"conditionType": "convene.dev/registered"}]);
    node.kubernetes.apply(
        &format!("pods/{OWN_POD}"),
        json!({"spec": {"readinessGates": gates}}),
    );
    node.web("web-1", true);
    gated_pod(&node, "web-2");
    node.start_sync();
    node.until_gate_is_open("web-2");
    assert!(!node.gate_is_open(OWN_POD));
    node.kubernetes.delete("pods/web-1");
    node.until_gate_is_open(OWN_POD);
}

/// An unready Pod would let a rollout replace all clients at once.
#[test]
fn own_gate_stays_open_without_a_leader() {
    const OWN_POD: &str = "consul-client-1";
    let has_leader = Arc::new(AtomicBool::new(true));
    let leads = Arc::clone(&has_leader);
    let mut node = node(move |request| {
        (request.path.starts_with("/v1/health/") && !leads.load(Ordering::Relaxed))
            .then(|| (500, json!("No cluster leader")))
    });
    let gates = json!([{"conditionType": "convene.dev/registered"}]);
    let own_pod = json!({"spec": {"readinessGates": gates}});
    node.kubernetes.apply(&format!("pods/{OWN_POD}"), own_pod);
    node.start_sync();
    node.until_gate_is_open(OWN_POD);
    has_leader.store(false, Ordering::Relaxed);
    node.web("web-1", true);
    node.until_event("AgentUnavailable");
    assert!(node.gate_is_open(OWN_POD) && !node.gate_is_open("web-1"));
}

#[test]
fn errors_that_differ_only_in_the_local_port_share_one_event() {
    let calls = Arc::new(AtomicUsize::new(0));
    let port = Arc::clone(&calls);
    let mut node = node(move |_| {
        let port = port.fetch_add(1, Ordering::Relaxed);
        let error = format!("rpc error: read tcp 10.0.0.1:{port}->10.0.0.2:8300: i/o timeout");
        Some((500, json!(error)))
    });
    node.web("web-1", true);
    node.start_sync();
    node.until_event("AgentUnavailable");
    node.sync.until("more errors", || {
        (calls.load(Ordering::Relaxed) > 3).then_some(())
    });
    assert_eq!(node.kubernetes.events(), ["AgentUnavailable"]);
}

#[test]
fn missing_permissions_are_logged_once_for_all_pods() {
    let mut node = node(|_| None);
    gated_pod(&node, "web-1");
    gated_pod(&node, "web-2");
    node.kubernetes.fail("GET", "pods/", 403);
    node.start_sync();
    node.sync.until_logged("KubernetesForbidden");
    node.kubernetes.clear_failures();
    node.kubernetes.fail("PATCH", "pods/", 403);
    let before = node.kubernetes.failed_request_count();
    node.sync.until("three rounds", || {
        (node.kubernetes.failed_request_count() >= before + 6).then_some(())
    });
    let lines = node.sync.count("KubernetesForbidden");
    assert!(lines <= 3, "{lines}");
    node.kubernetes.clear_failures();
    node.until_gate_is_open("web-1");
    node.until_gate_is_open("web-2");
}

#[test]
fn failed_watch_is_logged_with_its_reason() {
    let mut node = node(|_| None);
    gated_pod(&node, "web-1");
    node.start_sync();
    node.until_gate_is_open("web-1");
    for (status, reason) in [(403, "KubernetesForbidden"), (503, "KubernetesUnavailable")] {
        node.kubernetes.fail("GET", "pods", status);
        node.sync.until_logged(reason);
        node.kubernetes.clear_failures();
    }
    // The client library adds no lines of its own.
    let log = node.sync.log();
    let is_ours = |line: &Value| {
        ["version", "reason", "service"]
            .iter()
            .any(|it| !line[it].is_null())
    };
    assert!(log.iter().all(is_ours));
}

#[test]
fn denied_watch_is_an_error_and_an_outage_keeps_the_checks_passing() {
    for (status, reason, level, next_status) in [
        (403, "KubernetesForbidden", "ERROR", None),
        (401, "KubernetesUnavailable", "ERROR", None),
        // An API server that restarts without etcd.
        (401, "KubernetesUnavailable", "ERROR", Some(503)),
        (503, "KubernetesUnavailable", "WARN", Some(503)),
    ] {
        let updates = Arc::new(AtomicUsize::new(0));
        let seen = Arc::clone(&updates);
        let mut node = node(move |request| {
            if request.path.starts_with("/v1/agent/check/") && request.body.contains("passing") {
                seen.fetch_add(1, Ordering::Relaxed);
            }
            None
        });
        node.web("web-1", true);
        node.start_sync();
        let until_updated = || {
            let before = updates.load(Ordering::Relaxed);
            node.sync.until("a passing check", || {
                (updates.load(Ordering::Relaxed) > before).then_some(())
            });
        };
        until_updated();
        node.kubernetes.fail("GET", "pods", status);
        let line = node.sync.until_logged(reason);
        assert_eq!(line["level"], level);
        let advises_restart = line.to_string().contains("#restart-the-clients");
        assert_eq!(advises_restart, status == 401, "{line}");
        // No Pod changes, so the end of a denial causes no event.
        node.kubernetes.clear_failures();
        if let Some(status) = next_status {
            node.kubernetes.fail("GET", "pods", status);
        }
        until_updated();
    }
}

#[test]
fn last_token_is_kept_while_its_file_is_missing_unless_it_is_deleted() {
    let registrations = Arc::new(Mutex::new(Vec::new()));
    let is_deleted = Arc::new(AtomicBool::new(false));
    let (seen, rejects) = (Arc::clone(&registrations), Arc::clone(&is_deleted));
    let mut node = node(move |request| {
        if request.token.is_some() && rejects.load(Ordering::Relaxed) {
            return Some((403, json!("ACL not found")));
        }
        let body: Value = serde_json::from_str(&request.body).ok()?;
        let registration = (body["ID"].as_str()?.to_owned(), request.token.clone());
        seen.lock().unwrap().push(registration);
        None
    });
    let file = node.sync.file("token");
    fs::write(&file, "old").unwrap();
    node.sync
        .set("CONSUL_HTTP_TOKEN_FILE", file.to_str().unwrap());
    node.start_sync();
    let token_for_new_pod = |name: &str| {
        gated_pod(&node, name);
        node.until_gate_is_open(name);
        let registrations = registrations.lock().unwrap();
        let first = registrations.iter().find(|(id, _)| id.ends_with(name));
        first.unwrap().1.clone()
    };
    assert_eq!(token_for_new_pod("web-1").as_deref(), Some("old"));
    fs::remove_file(&file).unwrap();
    assert_eq!(token_for_new_pod("web-2").as_deref(), Some("old"));
    fs::write(&file, "new").unwrap();
    assert_eq!(token_for_new_pod("web-3").as_deref(), Some("new"));
    fs::write(&file, "").unwrap();
    assert_eq!(token_for_new_pod("web-4").as_deref(), Some("new"));
    is_deleted.store(true, Ordering::Relaxed);
    assert_eq!(token_for_new_pod("web-5"), None);
}

/// The client abandons a watch a few seconds after the timeout that it requested.
#[test]
fn watch_is_renewed_within_a_minute() {
    let mut node = node(|_| None);
    let watches: Arc<Mutex<Vec<String>>> = Arc::default();
    let (seen, address) = (Arc::clone(&watches), SocketAddr::new(new_ip(), 6443));
    let proxy = node
        .kubernetes
        .serve_with_handler(address, move |api, request| {
            if request.query.contains("watch=true") {
                seen.lock().unwrap().push(request.query.clone());
            }
            Some(api.handle(request))
        });
    node.sync.in_kubernetes(&proxy);
    node.start_sync();
    let query = node
        .sync
        .until("a watch", || watches.lock().unwrap().first().cloned());
    let (_, seconds) = query.split_once("timeoutSeconds=").unwrap();
    let seconds: u32 = seconds.split('&').next().unwrap().parse().unwrap();
    assert!((30..=60).contains(&seconds), "{seconds}");
}

#[test]
fn exits_without_valid_namespaces_before_it_calls_the_agent() {
    for namespaces in ["", "shop-*"] {
        let calls = Arc::new(AtomicUsize::new(0));
        let seen = Arc::clone(&calls);
        let mut node = node(move |_| {
            seen.fetch_add(1, Ordering::Relaxed);
            None
        });
        node.sync.set("CONVENE_NAMESPACES", namespaces);
        node.start_sync();
        assert_eq!(node.sync.wait_for_exit(), 64);
        assert_eq!(calls.load(Ordering::Relaxed), 0);
    }
}

#[test]
fn pod_outside_the_namespaces_gets_one_event_and_only_the_own_gate_opens() {
    const OWN_POD: &str = "consul-client-1";
    let paths: Arc<Mutex<Vec<String>>> = Arc::default();
    let seen = Arc::clone(&paths);
    let mut node = node(move |request| {
        seen.lock().unwrap().push(request.path.clone());
        None
    });
    let count = |end: &str| {
        paths
            .lock()
            .unwrap()
            .iter()
            .filter(|it| it.ends_with(end))
            .count()
    };
    let gates = json!([{"conditionType": "convene.dev/registered"}]);
    let own_pod = json!({"spec": {"readinessGates": gates}});
    node.kubernetes.apply(&format!("pods/{OWN_POD}"), own_pod);
    gated_pod(&node, "guest");
    node.pod("unannotated", true, json!({}));
    node.sync.set("CONVENE_NAMESPACES", "shop,billing");
    node.start_sync();
    node.until_gate_is_open(OWN_POD);
    node.until_event("NamespaceNotAllowed");
    node.sync
        .until("three rounds", || (count("/services") >= 3).then_some(()));
    assert_eq!(node.kubernetes.events(), ["NamespaceNotAllowed"]);
    assert_eq!(count("/register"), 0);
    assert!(!node.gate_is_open("guest"));
}
