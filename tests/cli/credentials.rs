//! Tests credentials that are revoked or replaced while a server is running.

use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use support::deadline::BoundedOutput;
use support::fake_agent::{RUN_UNTIL_SIGTERM, SINGLE_SERVER, agent_with, fake, until_up};
use support::http::serve;
use support::kubernetes::Kubernetes;
use support::mock_agent::healthy;
use support::server::{LocalServer, new_ip};
use support::stateful_set::{api, delete};
use support::subcommands::init;

const SECRET: &str = "secrets/consul-bootstrap-acl-token";
/// The tokens `old` and `new` in Base64.
const OLD: &str = "b2xk";
const NEW: &str = "bmV3";
/// The lines `id` and `new` in Base64.
const TWO_LINES: &str = "aWQKbmV3";

/// A single server of HashiCorp's chart, with mocks of the agent's API and the Kubernetes API.
struct Setup {
    server: LocalServer,
    kubernetes: Kubernetes,
    /// The only ACL token that the agent knows.
    valid_token: Arc<Mutex<&'static str>>,
    /// The ACL token of each request to the agent.
    sent_tokens: Arc<Mutex<Vec<String>>>,
    secret_reads: Arc<AtomicUsize>,
    /// How many of the next reads of the Pod get a 401.
    rejections: Arc<AtomicUsize>,
}

impl Setup {
    fn new() -> Self {
        let mut server = fake(RUN_UNTIL_SIGTERM);
        let [secret_reads, rejections] = [0, 0].map(|count| Arc::new(AtomicUsize::new(count)));
        let (reads, remaining) = (secret_reads.clone(), rejections.clone());
        let address = SocketAddr::new(new_ip(), 6443);
        let kubernetes = api().serve_with_handler(address, move |api, request| {
            reads.fetch_add(request.path.ends_with(SECRET).into(), SeqCst);
            if request.path.contains("/pods/")
                && (remaining.try_update(SeqCst, SeqCst, |count| count.checked_sub(1))).is_ok()
            {
                return Some((401, json!({"kind": "Status", "code": 401})));
            }
            Some(api.handle(request))
        });
        kubernetes.create_stateful_set("consul-server", &[server.ip]);
        kubernetes.apply(SECRET, json!({"data": {"token": OLD}}));
        server.in_kubernetes(&kubernetes);

        let (valid_token, sent_tokens) = (Arc::new(Mutex::new("old")), Arc::default());
        let (valid, sent): (_, Arc<Mutex<Vec<_>>>) =
            (valid_token.clone(), Arc::clone(&sent_tokens));
        let responses = healthy(&server);
        serve(SocketAddr::new(server.ip, 8500), move |request| {
            sent.lock().unwrap().extend(request.token.clone());
            Some(match (&request.token, responses.get(&request.path)) {
                (Some(token), _) if token != *valid.lock().unwrap() => {
                    (403, json!("ACL not found"))
                }
                (_, Some(response)) => (200, response.clone()),
                (_, None) => (404, Value::Null),
            })
        });
        Self {
            server,
            kubernetes,
            valid_token,
            sent_tokens,
            secret_reads,
            rejections,
        }
    }

    fn command(&self) -> Vec<String> {
        let client = format!("-client={}", self.server.ip);
        agent_with(&self.server, &[&client, "-hcl=acl { enabled = true }"])
    }

    fn run(&mut self) {
        self.server.run(&SINGLE_SERVER, &self.command());
        until_up(&self.server);
        self.server.until_logged("Ready");
    }

    fn rotate_token(&self) {
        self.kubernetes
            .apply(SECRET, json!({"data": {"token": NEW}}));
        *self.valid_token.lock().unwrap() = "new";
    }

    /// Stops the server, and returns the ACL token of its last request that had one.
    fn stop(&mut self) -> String {
        delete(&self.kubernetes, &mut self.server);
        self.sent_tokens.lock().unwrap().pop().unwrap()
    }
}

#[test]
fn shutdown_uses_the_rotated_bootstrap_token() {
    let mut setup = Setup::new();
    setup.run();
    setup.rotate_token();
    assert_eq!(setup.stop(), "new");
}

#[test]
#[ignore = "slow: the monitor tests the token every 30 s"]
fn monitor_uses_the_rotated_bootstrap_token() {
    let mut setup = Setup::new();
    setup.run();
    setup.rotate_token();
    // The probes' queries have their own copy of the client, so the old token must stop entirely.
    setup.server.until("only the new token", || {
        let sent = setup.sent_tokens.lock().unwrap();
        (sent.last_chunk()? == &["new"; 4]).then_some(())
    });
    assert_eq!(setup.secret_reads.load(SeqCst), 2);
}

#[test]
fn bootstrap_token_is_kept_while_it_is_valid() {
    let mut setup = Setup::new();
    setup.run();
    setup
        .kubernetes
        .apply(SECRET, json!({"data": {"token": NEW}}));
    assert_eq!(setup.stop(), "old");
    assert_eq!(setup.secret_reads.load(SeqCst), 1);
}

#[test]
fn bootstrap_token_is_kept_if_the_secret_yields_no_other() {
    let changes: [fn(&Kubernetes); 4] = [
        |api| api.fail("GET", "secrets", 500),
        |api| api.delete(SECRET),
        |api| api.apply(SECRET, json!({"data": {"token": ""}})),
        |api| api.apply(SECRET, json!({"data": {"token": TWO_LINES}})),
    ];
    for change in changes {
        let mut setup = Setup::new();
        setup.run();
        change(&setup.kubernetes);
        *setup.valid_token.lock().unwrap() = "new";
        assert_eq!(setup.stop(), "old");
    }
}

#[test]
fn corrected_secret_is_used_after_a_value_that_cannot_be_a_token() {
    let mut setup = Setup::new();
    setup
        .kubernetes
        .apply(SECRET, json!({"data": {"token": TWO_LINES}}));
    setup.server.run(&SINGLE_SERVER, &setup.command());
    until_up(&setup.server);
    setup.server.until_logged("TokenMissing");
    setup.rotate_token();
    assert_eq!(setup.stop(), "new");
}

#[test]
fn token_of_the_user_is_never_replaced_by_the_bootstrap_token() {
    let mut setup = Setup::new();
    setup.server.set("CONSUL_HTTP_TOKEN", "old");
    setup.run();
    setup.rotate_token();
    assert_eq!(setup.stop(), "old");
    assert_eq!(setup.secret_reads.load(SeqCst), 0);
}

#[test]
fn discover_reports_a_service_account_token_that_stays_rejected() {
    let mut setup = Setup::new();
    let command = setup.command();
    assert_eq!(init(&mut setup.server, &SINGLE_SERVER, &command), 0);
    super::wiring::start_agent_process(&mut setup.server, &command);
    for (rejections, expected) in [(1, 0), (usize::MAX, 1)] {
        setup.rejections.store(rejections, SeqCst);
        let output = setup
            .server
            .convene(["discover", "-o", "json"])
            .bounded_output();
        let report: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();
        let problems = report["problems"].as_array().unwrap().iter();
        let problems: Vec<_> = problems
            .filter(|it| it["reason"] == "KubernetesUnavailable")
            .collect();
        assert_eq!(problems.len(), expected, "{report}");
        assert!(problems.iter().all(|it| it["unauthorized"] == true));
        assert!(setup.rejections.load(SeqCst) < rejections);
    }
}

#[test]
#[ignore = "slow: the API must deny the server for a minute"]
fn running_server_logs_that_it_has_lost_its_api_access() {
    let cases = [(401, "KubernetesUnavailable"), (403, "KubernetesForbidden")];
    let setups = cases.map(|(status, reason)| {
        let mut setup = Setup::new();
        setup.run();
        setup.kubernetes.fail("GET", "", status);
        (setup, reason)
    });
    for (setup, reason) in setups {
        assert_eq!(setup.server.until_logged(reason)["level"], "WARN");
    }
}
