//! Tests `convene check` against mock agents, which are HTTP servers with fixed responses.

use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use support::deadline::BoundedOutput;
use support::fake_agent::{SINGLE_SERVER, agent, fake};
use support::http::{accept, close, serve};
use support::kubernetes::Kubernetes;
use support::mock_agent::{healthy, serve_agent};
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::stateful_set::{MARKER, set_probe_timeout, single_server};
use support::subcommands::init;

/// Consul's errors for an unknown token, and for a token without the required permission.
const UNKNOWN_TOKEN: &str = "ACL not found";

const DENIED: &str = "Permission denied";

/// Returns a server, and the address at which a test can start a mock of its agent.
fn server() -> (LocalServer, SocketAddr) {
    let mut server = LocalServer::new("consul-server-0");
    let address = SocketAddr::new(server.ip, 8500);
    server.set("CONSUL_HTTP_ADDR", &address.to_string());
    (server, address)
}

#[track_caller]
fn assert_check(server: &mut LocalServer, probe: &str, code: i32, prefix: &str) {
    server.spawn(server.convene(["check", probe]));
    assert_eq!(server.wait_for_exit(), code, "{probe}: {}", server.output());
    let line = server.output_since_start();
    assert!(line.starts_with(prefix), "{probe}: {line}");
}

#[test]
fn healthy_voter_is_ready() {
    for (path, key, value, code, prefix) in [
        ("/v1/status/leader", "", json!("127.0.0.1:8300"), 0, "ready"),
        ("/v1/status/leader", "", json!(""), 1, "NoLeader"),
        (
            "/v1/operator/raft/configuration",
            "/Servers/0/Voter",
            json!(false),
            1,
            "NotAVoter",
        ),
        (
            "/v1/operator/raft/configuration",
            "/Servers",
            json!([]),
            1,
            "NotAVoter",
        ),
        (
            "/v1/agent/self",
            "/Stats/raft/commit_index",
            json!("0"),
            1,
            "NotCaughtUp",
        ),
    ] {
        let (mut server, address) = server();
        let mut responses = healthy(&server);
        *responses[path].pointer_mut(key).unwrap() = value;
        serve_agent(address, responses);
        assert_check(&mut server, "ready", code, prefix);
    }
}

#[test]
fn server_is_not_ready_until_its_token_has_replicated() {
    for (local, on_leader, code, prefix) in [
        (UNKNOWN_TOKEN, None, 1, "NotCaughtUp"),
        (UNKNOWN_TOKEN, Some(DENIED), 1, "NotCaughtUp"),
        // The token does not exist yet, or lacks permissions. Waiting would not change that.
        (UNKNOWN_TOKEN, Some(UNKNOWN_TOKEN), 0, "ready"),
        (DENIED, Some(DENIED), 0, "ready"),
    ] {
        let server = initialized_server();
        serve_with_acls(&server, healthy(&server), local, on_leader);
        assert_ready_probe(&server, code, prefix);
    }
}

/// During the rollout that enables ACLs, the leader still has them disabled and accepts any token.
#[test]
fn server_with_acls_is_ready_while_the_leader_has_acls_disabled() {
    let server = initialized_server();
    let responses = healthy(&server);
    serve(SocketAddr::new(server.ip, 8500), move |request| {
        Some(match request.path.as_str() {
            "/v1/agent/self" => (403, json!(UNKNOWN_TOKEN)),
            "/v1/acl/token/self" => (500, json!("rpc error making call: ACL support disabled")),
            path => (200, responses[path].clone()),
        })
    });
    assert_ready_probe(&server, 0, "ready");
}

#[test]
fn without_a_token_a_server_is_ready_when_it_has_received_the_log() {
    // The last log index of the server and of the leader. `None` means that it does not respond.
    for (local, on_leader, code, prefix) in [
        (Some(8), Some(9), 1, "NotCaughtUp"),
        (Some(9), Some(9), 0, "ready"),
        // An unknown index must not keep a server unready forever.
        (Some(0), Some(9), 0, "ready"),
        (None, Some(9), 0, "ready"),
        (Some(8), None, 0, "ready"),
    ] {
        let (server, leader) = (initialized_server(), new_ip());
        for (ip, last_index) in [(server.ip, local), (leader, on_leader)] {
            if let Some(last_index) = last_index {
                serve_log(ip, last_index);
            }
        }
        let mut responses = healthy(&server);
        responses["/v1/status/leader"] = json!(format!("{leader}:8300"));
        serve_with_acls(&server, responses, DENIED, Some(DENIED));
        assert_ready_probe(&server, code, prefix);
    }
}

/// Returns a server for which `convene init` has run.
fn initialized_server() -> LocalServer {
    let mut server = fake("");
    let command = [agent(&server), vec![format!("-client={}", server.ip)]].concat();
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    server
}

/// Starts a mock agent with ACLs. `local` is the error with which the agent rejects the token, and
/// `on_leader` is the leader's error, if any.
fn serve_with_acls(
    server: &LocalServer,
    responses: Value,
    local: &'static str,
    on_leader: Option<&'static str>,
) {
    serve(SocketAddr::new(server.ip, 8500), move |request| {
        let error = match request.path.as_str() {
            "/v1/agent/self" => Some(local),
            "/v1/operator/raft/configuration" => on_leader,
            _ => None,
        };
        Some(match error {
            Some(error) => (403, json!(error)),
            None => (200, responses[&request.path].clone()),
        })
    });
}

/// Runs `convene check ready` as a separate process, and asserts its exit code and output.
#[track_caller]
fn assert_ready_probe(server: &LocalServer, code: i32, prefix: &str) {
    let output = server.convene(["check", "ready"]).bounded_output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(output.stdout.starts_with(prefix.as_bytes()), "{output:?}");
}

/// A mock follower whose leader's last log index is 9.
struct Follower {
    server: LocalServer,
    responses: Arc<Mutex<Value>>,
    /// The agent's server RPC port. A new socket simulates a restart of the agent.
    port: Option<TcpListener>,
}

impl Follower {
    fn new() -> Self {
        let (server, address) = server();
        let mut responses = healthy(&server);
        responses["/v1/status/leader"] = json!(leader(9));
        let bound = format!("tcp://{}:8300", server.ip);
        responses["/v1/agent/self"]["DebugConfig"] = json!({"RPCBindAddr": bound});
        let responses = Arc::new(Mutex::new(responses));
        let served = Arc::clone(&responses);
        serve(address, move |request| {
            Some((200, served.lock().unwrap()[&request.path].clone()))
        });
        let mut this = Self {
            server,
            responses,
            port: None,
        };
        this.restart();
        this
    }

    fn restart(&mut self) {
        if let Some(old) = self.port.take() {
            close(old);
        }
        self.port = Some(TcpListener::bind((self.server.ip, 8300)).unwrap());
    }

    /// Asserts the result of `convene check ready` while the agent's applied index is `index` and
    /// `pending` batches are queued for its state machine.
    #[track_caller]
    fn assert_check(&mut self, index: u64, pending: u64, code: i32, prefix: &str) {
        let raft = json!({"commit_index": "9", "applied_index": index.to_string(), "fsm_pending": pending.to_string()});
        self.responses.lock().unwrap()["/v1/agent/self"]["Stats"]["raft"] = raft;
        assert_check(&mut self.server, "ready", code, prefix);
    }
}

/// Starts a mock leader with this last log index, and returns its address.
fn leader(last_index: u64) -> String {
    let ip = new_ip();
    serve_log(ip, last_index);
    format!("{ip}:8300")
}

/// Starts a mock RPC port for a server with this last log index.
fn serve_log(ip: IpAddr, last_index: u64) {
    let raft = json!({"last_log_term": "1", "last_log_index": last_index.to_string()});
    serve_peer(ip, json!({"/v1/agent/self": {"Stats": {"raft": raft}}}));
}

#[test]
fn server_stays_ready_after_catching_up_until_its_agent_restarts() {
    let mut follower = Follower::new();
    follower.assert_check(8, 0, 1, "NotCaughtUp");
    // Raft reports the entries as applied, but they are still queued for the state machine.
    follower.assert_check(9, 1, 1, "NotCaughtUp");
    follower.assert_check(9, 0, 0, "ready");
    // Once the server has caught up, lagging under load does not make it unready.
    follower.assert_check(8, 5, 0, "ready");
    follower.responses.lock().unwrap()["/v1/status/leader"] = json!(leader(100));
    follower.assert_check(9, 5, 0, "ready");

    follower.restart();
    follower.assert_check(9, 0, 1, "NotCaughtUp");
    // A new leader may have a longer log.
    follower.responses.lock().unwrap()["/v1/status/leader"] = json!(leader(200));
    follower.assert_check(100, 0, 1, "NotCaughtUp");
    // Under constant load, the queue is never empty.
    follower.assert_check(1000, 2, 0, "ready");
}

#[test]
fn failed_request_keeps_readiness_only_if_confirmed_since_the_agent_started() {
    const RAFT_CONFIG: &str = "/v1/operator/raft/configuration";
    let mut follower = Follower::new();
    let listed = follower.responses.lock().unwrap()[RAFT_CONFIG].clone();
    let (removed, fails) = (json!({"Servers": []}), Value::Null);
    for (restarts, raft_config, applied, code, prefix) in [
        (false, &listed, 8, 1, "NotCaughtUp"),
        (false, &fails, 9, 1, "AgentUnavailable"),
        (false, &listed, 9, 0, "ready"),
        (false, &fails, 9, 0, "ready"),
        (false, &removed, 9, 1, "NotAVoter"),
        (false, &fails, 9, 1, "AgentUnavailable"),
        (false, &listed, 9, 0, "ready"),
        (true, &fails, 9, 1, "AgentUnavailable"),
    ] {
        if restarts {
            follower.restart();
        }
        follower.responses.lock().unwrap()[RAFT_CONFIG] = raft_config.clone();
        follower.assert_check(applied, 0, code, prefix);
    }
}

#[test]
fn unwritable_volume_does_not_block_readiness() {
    let mut follower = Follower::new();
    // A directory at the file's path makes the write fail, even for root.
    std::fs::create_dir_all(follower.server.data.join("convene/log-applied.json")).unwrap();
    follower.assert_check(8, 0, 0, "ready");
}

#[test]
fn a_healthy_voter_is_ready_while_the_kubernetes_api_hangs() {
    let took = [false, true].map(|hangs| {
        let (mut server, address) = server();
        serve_agent(address, healthy(&server));
        if hangs {
            server.in_kubernetes(&Kubernetes::hang(SocketAddr::new(new_ip(), 6443)));
        }
        let start = Instant::now();
        assert_check(&mut server, "ready", 0, "ready");
        start.elapsed()
    });
    // The kubelet times out a probe after 5 s. The run without the Kubernetes API is the baseline,
    // which accounts for a slow machine.
    assert!(took[1] < took[0] + Duration::from_secs(5), "{took:?}");
}

/// Writing the cluster marker takes 5 s, as behind a slow admission webhook.
#[test]
fn a_longer_probe_timeout_lets_a_slow_api_server_record_readiness() {
    for (timeout_seconds, is_recorded) in [(5, false), (60, true)] {
        let (kubernetes, mut server) = single_server();
        let command = [agent(&server), vec![format!("-client={}", server.ip)]].concat();
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
        serve_agent(SocketAddr::new(server.ip, 8500), healthy(&server));
        set_probe_timeout(&kubernetes, &server, timeout_seconds);
        let slow =
            kubernetes.serve_with_handler(SocketAddr::new(new_ip(), 6443), |api, request| {
                if request.method != "GET" && request.path.contains("/configmaps") {
                    std::thread::sleep(Duration::from_secs(5));
                }
                Some(api.handle(request))
            });
        server.in_kubernetes(&slow);
        // On a busy machine, a probe can time out before it has read its Pod.
        server.until("a probe that reaches the write", || {
            assert_ready_probe(&server, 0, "ready");
            (!is_recorded || kubernetes.get(MARKER)["data"]["formed"] == "true").then_some(())
        });
        let restarting = &server.json("convene/state.json")["restarting"];
        assert_eq!(*restarting, !is_recorded, "{timeout_seconds}");
    }
}

#[test]
fn joined_requires_a_leader_and_an_alive_server() {
    for (status, code, prefix) in [(1, 0, "joined"), (4, 1, "NoServerAlive")] {
        let (mut server, address) = server();
        let mut responses = healthy(&server);
        responses["/v1/agent/members"][0]["Status"] = json!(status);
        serve_agent(address, responses);
        assert_check(&mut server, "joined", code, prefix);
    }
}

#[test]
fn liveness_fails_only_for_a_hung_agent() {
    let (mut server, address) = server();
    assert_check(&mut server, "live", 0, "live");
    assert_check(&mut server, "ready", 1, "AgentUnavailable");
    // From now on, the agent accepts connections but does not respond.
    accept(address, std::mem::forget);
    assert_check(&mut server, "live", 1, "AgentHangs");
    let (mut server, address) = self::server();
    serve_agent(address, json!({}));
    assert_check(&mut server, "live", 0, "live");
}

#[test]
fn remote_consul_http_addr_is_ignored() {
    let mut server = fake("");
    server.set("CONSUL_HTTP_ADDR", "https://consul.example");
    let command = [agent(&server), vec![format!("-client={}", server.ip)]].concat();
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    serve_agent(SocketAddr::new(server.ip, 8500), healthy(&server));
    for probe in ["ready", "joined"] {
        let output = server.convene(["check", probe]).bounded_output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn reaching_another_servers_agent_is_a_configuration_error() {
    let mut server = fake("");
    let command = [agent(&server), vec![format!("-client={}", server.ip)]].concat();
    let address = SocketAddr::new(server.ip, 8500);
    let mut responses = healthy(&server);
    responses["/v1/agent/self"]["Config"]["NodeName"] = json!("consul-server-1");
    serve_agent(address, responses);
    // Before `convene init`, `check` accepts an agent with any name.
    server.set("CONSUL_HTTP_ADDR", &address.to_string());
    assert_check(&mut server, "ready", 0, "ready");
    assert_eq!(init(&mut server, &SINGLE_SERVER, &command), 0);
    // `check live` still succeeds. If it failed, Kubernetes would restart the container, which
    // would not help.
    assert!(
        server
            .convene(["check", "live"])
            .bounded_output()
            .unwrap()
            .status
            .success()
    );
    assert_check(&mut server, "ready", 64, "{");
    assert!(
        server.logged("AgentNotLocal").unwrap()["message"]
            .as_str()
            .unwrap()
            .contains("CONSUL_HTTP_ADDR")
    );
}
