//! Tests that the cluster marker records another server's removal only once it is committed.

use serde_json::{Value, json};
use std::fs::File;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::UNIX_EPOCH;
use support::deadline::BoundedOutput;
use support::fake_agent::{SINGLE_SERVER, agent, write_file};
use support::http::serve;
use support::kubernetes::Kubernetes;
use support::mock_agent::healthy;
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::stateful_set::{MARKER, single_server};
use support::subcommands::init;

const REMOVED: &str = "consul-server-2=removed";
const OWN_ID: &str = "3c1f5a52-7d0e-4b69-9a34-5e8d2f6b1c07";

/// A server whose Raft configuration no longer has `consul-server-2`, which the marker lists as
/// leaving.
struct RemainingServer {
    kubernetes: Kubernetes,
    server: LocalServer,
    has_requested_leave: Arc<AtomicBool>,
}

impl RemainingServer {
    fn new(is_committed: bool) -> Self {
        let (kubernetes, mut server) = single_server();
        let command = [agent(&server), vec![format!("-client={}", server.ip)]].concat();
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
        write_file(&server, "node-id", OWN_ID);
        kubernetes.apply(MARKER, json!({"data": {"leaving": "consul-server-2=gone"}}));

        let other_ip = new_ip();
        let [own, other] = [server.ip, other_ip].map(|ip| format!("{ip}:8300"));
        let mut responses = healthy(&server);
        responses["/v1/status/peers"] = json!([own, other]);
        responses["/v1/agent/self"]["Config"]["NodeID"] = json!(OWN_ID);
        responses["/v1/operator/raft/configuration"]["Servers"][0]["ID"] = json!(OWN_ID);
        responses["/v1/agent/self"]["Stats"]["raft"] = json!({
            "term": "2",
            "last_log_term": "2",
            "last_log_index": "10",
            "applied_index": "10",
            "fsm_pending": "0",
            "commit_index": if is_committed { "10" } else { "9" },
            "latest_configuration_index": "0",
            "latest_configuration": format!(
                "[{{Suffrage:Voter ID:{OWN_ID} Address:{own}}} \
                 {{Suffrage:Voter ID:other Address:{other}}}]"
            ),
        });
        serve_peer(other_ip, responses.clone());
        let has_requested_leave = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_requested_leave);
        serve(SocketAddr::new(server.ip, 8500), move |request| {
            flag.fetch_or(request.path == "/v1/agent/leave", SeqCst);
            Some((200, responses[&request.path].clone()))
        });
        Self {
            kubernetes,
            server,
            has_requested_leave,
        }
    }

    fn marker(&self) -> Value {
        self.kubernetes.get(MARKER)["data"].clone()
    }

    fn has_recorded_removal(&self) -> bool {
        let node_ids = self.marker()["node_ids"].to_string();
        node_ids.contains(REMOVED)
    }
}

#[test]
fn readiness_probe_confirms_only_a_committed_removal() {
    for is_committed in [true, false] {
        let remaining = RemainingServer::new(is_committed);
        // On a busy machine, a probe can time out between its two writes to the marker. Probes do
        // not repeat them while the state file is recent.
        let state_file = remaining.server.data.join("convene/state.json");
        remaining.server.until("a probe that runs to its end", || {
            let state = File::open(&state_file).unwrap();
            state.set_modified(UNIX_EPOCH).unwrap();
            let probe = remaining
                .server
                .convene(["check", "ready"])
                .bounded_output()
                .unwrap();
            let is_ready = remaining.marker()["formed"] == "true" && probe.stderr.is_empty();
            (is_ready && (!is_committed || remaining.has_recorded_removal())).then_some(())
        });
        assert_eq!(remaining.has_recorded_removal(), is_committed);
    }
}

#[test]
fn leave_first_confirms_only_a_committed_removal() {
    for is_committed in [true, false] {
        let mut remaining = RemainingServer::new(is_committed);
        let options = ["leave", "--leave=always", "--grace-period=1h"];
        remaining.server.spawn(remaining.server.convene(options));
        remaining.server.until("the leave request", || {
            remaining.has_requested_leave.load(SeqCst).then_some(())
        });
        assert_eq!(remaining.has_recorded_removal(), is_committed);
    }
}

/// A write may take 13 s, which is longer than this grace period.
#[test]
fn leave_does_not_wait_for_a_slow_marker_until_the_grace_period_ends() {
    let mut remaining = RemainingServer::new(true);
    let address = SocketAddr::new(new_ip(), 6443);
    let slow = remaining
        .kubernetes
        .serve_with_handler(address, |api, request| {
            while request.method == "PUT" && request.path.contains("configmaps") {
                std::thread::park();
            }
            Some(api.handle(request))
        });
    let server = &mut remaining.server;
    server.in_kubernetes(&slow);
    server.spawn(server.convene(["leave", "--leave=always", "--grace-period=12s"]));
    server.until("the leave request", || {
        remaining.has_requested_leave.load(SeqCst).then_some(())
    });
    assert_eq!(server.count("KubernetesUnavailable"), 1);
}
