//! Tests the HTTP probes of `convene run --probe-port` against mock agents.

use serde_json::{Value, json};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use support::command::run;
use support::fake_agent::{SINGLE_SERVER, agent, fake};
use support::http::{accept, exchange, request};
use support::mock_agent::{healthy, serve_agent};
use support::server::{LocalServer, new_ip, new_port};

const AGENT_SCRIPT: &str = "trap 'exit 0' TERM; echo up; while :; do sleep 0.05; done";

/// Starts a server with a fake agent, and returns it with the address of its HTTP probes. The fake
/// agent has no HTTP API, so a test can start a mock in its place.
pub fn start(options: &[&str], command: &[&str]) -> (LocalServer, SocketAddr) {
    let mut server = fake(AGENT_SCRIPT);
    server.in_namespace("demo");
    let port = new_port();
    server.set("CONVENE_PROBE_PORT", &port.to_string());
    let default_command = [agent(&server), vec![format!("-client={}", server.ip)]].concat();
    if command.is_empty() {
        server.run(options, &default_command)
    } else {
        server.run(options, command)
    }
    let probes = SocketAddr::new(server.ip, port);
    server.until("the probe port", || request(probes, "GET", "/live", ""));
    (server, probes)
}

/// Returns the HTTP status of a probe and the reason at the start of its body.
pub fn get_probe(probes: SocketAddr, path: &str) -> (u16, String) {
    let (status, body) = request(probes, "GET", path, "").unwrap();
    assert!(path == "/metrics" || body.lines().count() == 1, "{body}");
    (status, body.split([':', '\n']).next().unwrap().to_owned())
}

#[test]
fn waiting_server_is_live_and_reports_why_it_is_not_ready() {
    let other = SocketAddr::new(new_ip(), 8300);
    accept(other, std::mem::forget);
    let (server, probes) = start(
        &["--expect=2", &format!("--discover=static:{}", other.ip())],
        &[],
    );
    server.until_logged("PeerUnknown");
    assert_eq!(get_probe(probes, "/live").0, 200);
    for path in ["/ready", "/serving"] {
        assert_eq!(get_probe(probes, path), (503, "PeerUnknown".to_owned()));
    }
    let (head, metrics) = exchange(probes, "GET", "/metrics", "").unwrap();
    // Prometheus 3 rejects a response without this header.
    let content_type = "content-type: application/openmetrics-text; version=1.0.0; charset=utf-8";
    assert!(
        head.to_lowercase().lines().any(|line| line == content_type),
        "{head}"
    );
    assert!(metrics.ends_with("# EOF\n"), "{metrics}");
    assert!(
        metrics.contains("convene_waiting{reason=\"PeerUnknown\"} 1\n"),
        "{metrics}"
    );
    assert!(
        metrics.contains("convene_phase{phase=\"preparing\"} 1\n"),
        "{metrics}"
    );
    assert_eq!(get_probe(probes, "/other").0, 404);
}

#[test]
#[ignore = "needs openssl"]
fn ca_metrics_follow_the_issuer_of_the_current_certificate() {
    let files = tempfile::tempdir().unwrap();
    let sh = |script: &str| run(Command::new("sh").args(["-ec", script]).current_dir(&files));
    sh("new='openssl req -x509 -newkey ed25519 -nodes'
        for days in 7 900; do
          $new -subj /CN=ca-$days -days $days -keyout $days.key -out $days.pem
          $new -subj /CN=consul -CA $days.pem -CAkey $days.key -keyout key.pem \
            -addext basicConstraints=CA:FALSE -out from-$days.pem
        done
        $new -subj /CN=ca-900 -keyout other.key -out other-key.pem
        openssl req -x509 -subj /CN=ca-900 -key 900.key -out same-key.pem
        cat 7.pem 900.pem >ca.pem")
    .unwrap();
    let [ca, cert, key] = ["ca.pem", "own.pem", "key.pem"].map(|name| files.path().join(name));
    let tls = format!(
        "-hcl=tls {{ defaults {{ ca_file = {ca:?}, cert_file = {cert:?}, key_file = {key:?}, \
         verify_outgoing = true }} }}"
    );
    let data_dir = format!("-data-dir={}", files.path().display());
    let command = ["consul", "agent", "-server", &data_dir, &tls];
    let (_server, probes) = start(&SINGLE_SERVER, &command);
    let metric = |name: &str| -> Option<i64> {
        let (_, metrics) = request(probes, "GET", "/metrics", "").unwrap();
        let value = metrics.lines().find_map(|line| line.strip_prefix(name))?;
        Some(value.trim().parse().unwrap())
    };
    for days in [7, 900] {
        sh(&format!("cp from-{days}.pem own.pem")).unwrap();
        let script =
            format!("date +%s -d \"$(openssl x509 -in {days}.pem -noout -enddate | cut -d= -f2)\"");
        let expiry = sh(&script).unwrap().trim().parse().unwrap();
        assert_eq!(metric("convene_ca_expiry_timestamp_seconds"), Some(expiry));
        let lifetime = metric("convene_ca_lifetime_seconds").unwrap();
        assert_eq!(lifetime / 86400, days);
    }
    for script in ["cp 7.pem ca.pem", "rm ca.pem"] {
        sh(script).unwrap();
        assert_eq!(metric("convene_ca_"), None, "{script}");
    }
    for (script, is_untrusted) in [
        ("cp 900.pem ca.pem", 0),
        ("cp same-key.pem ca.pem", 0),
        ("cp other-key.pem ca.pem", 1),
        ("cp 7.pem ca.pem", 1),
        // A rotation has both CAs in the file.
        ("cat other-key.pem 900.pem >ca.pem", 0),
        // The roots are unknown.
        (": >ca.pem", 0),
        ("rm ca.pem", 0),
    ] {
        sh(script).unwrap();
        let value = metric("convene_certificate_untrusted");
        assert_eq!(value, Some(is_untrusted), "{script}");
    }
}

#[test]
fn probes_reflect_agent_health() {
    let (server, probes) = start(&SINGLE_SERVER, &[]);
    server.until("the server to start", || {
        server.output().contains("up\n").then_some(())
    });
    server.until("the first check of the agent", || {
        let (status, reason) = get_probe(probes, "/ready");
        assert_eq!(status, 503);
        (reason == "AgentUnavailable").then_some(())
    });
    assert_eq!(get_probe(probes, "/live").0, 200);
    let mut responses = healthy(&server);
    responses["/v1/agent/self"]["Config"]["NodeName"] = json!(server.name);
    serve_agent(SocketAddr::new(server.ip, 8500), responses);
    // convene serves the cached result while a slow check is in progress.
    for path in ["/ready", "/serving", "/joined", "/live"] {
        server.until(path, || (get_probe(probes, path).0 == 200).then_some(()));
    }
    // `convene doctor` uses these if Consul's own API listens only on 127.0.0.1.
    let address = format!("{}:8300", server.ip);
    for (path, expected) in [
        ("/v1/status/leader", json!(address)),
        ("/v1/status/peers", json!([address])),
    ] {
        let (_, body) = request(probes, "GET", path, "").unwrap();
        assert_eq!(serde_json::from_str::<Value>(&body).unwrap(), expected);
    }
    assert_eq!(get_probe(probes, "/v1/agent/self").0, 404);
}

#[test]
fn hung_agent_does_not_delay_probe_responses() {
    let (server, probes) = start(&SINGLE_SERVER, &[]);
    server.until("the server to start", || {
        server.output().contains("up\n").then_some(())
    });
    accept(SocketAddr::new(server.ip, 8500), std::mem::forget);
    // convene responds immediately, although its check of the hung agent is still in progress.
    assert_eq!(get_probe(probes, "/live").0, 200);
    server.until("/live to fail", || {
        (get_probe(probes, "/live") == (503, "AgentHangs".to_owned())).then_some(())
    });
}

#[test]
fn passthrough_command_also_gets_probes() {
    let (_server, probes) = start(&[], &["sh", "-c", "exec sleep 60"]);
    assert_eq!(get_probe(probes, "/live").0, 200);
}

#[test]
fn probes_listen_only_on_the_given_address() {
    let mut server = fake("");
    let probes = SocketAddr::new(server.ip, new_port());
    server.set("CONVENE_PROBE_PORT", &probes.to_string());
    server.run(&[], &["sh", "-c", "exec sleep 60"]);
    server.until("the probe port", || request(probes, "GET", "/live", ""));
    assert!(TcpStream::connect((new_ip(), probes.port())).is_err());
}
