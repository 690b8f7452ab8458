//! Tests how convene uses the agent's settings, and how it reports an agent that it cannot query or
//! protect.

use serde_json::json;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use support::deadline::BoundedOutput;
use support::fake_agent::{SINGLE_SERVER, agent, fake};
use support::http::{accept, request};
use support::kubernetes::Kubernetes;
use support::rpc::serve_peer;
use support::server::{LocalServer, new_ip};
use support::subcommands::init;

/// Returns how many times convene logged that the agent requires a client certificate.
pub fn client_cert_warnings(server: &LocalServer) -> usize {
    server.count_mentioning("AgentUnavailable", "CONSUL_CLIENT_CERT")
}

pub fn until_client_cert_warning(server: &LocalServer) {
    server.until("the client certificate warning", || {
        (client_cert_warnings(server) > 0).then_some(())
    });
}

#[test]
fn missing_client_certificate_is_reported_if_the_api_opens_late() {
    let mut server = fake("sleep 1000");
    let command = [agent(&server), vec![format!("-client={}", server.ip)]].concat();
    server.run(&SINGLE_SERVER, &command);
    server.until_logged("AgentUnavailable");
    assert_eq!(client_cert_warnings(&server), 0);
    accept(SocketAddr::new(server.ip, 8500), drop);
    until_client_cert_warning(&server);
}

#[test]
fn missing_client_certificate_is_reported_if_the_agent_is_slow_at_first() {
    static IS_SLOW: AtomicBool = AtomicBool::new(true);
    let mut server = fake("sleep 1000");
    accept(SocketAddr::new(server.ip, 8500), |_connection| {
        while IS_SLOW.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    let command = [agent(&server), vec![format!("-client={}", server.ip)]].concat();
    server.run(&SINGLE_SERVER, &command);
    server.until_logged("AgentUnavailable");
    assert_eq!(client_cert_warnings(&server), 0);
    IS_SLOW.store(false, Ordering::Relaxed);
    until_client_cert_warning(&server);
}

#[test]
fn discover_uses_the_agents_retry_join() {
    let (mut server, other) = (fake(""), new_ip());
    let leader = format!("{other}:8300");
    serve_peer(
        other,
        json!({"/v1/status/leader": leader, "/v1/status/peers": [leader]}),
    );
    let command = [agent(&server), vec![format!("-retry-join={other}")]].concat();
    assert_eq!(init(&mut server, &["--expect=1"], &command), 0);
    // The agent joins through the user's own `-retry-join`, so convene adds nothing.
    assert_eq!(server.rendered_config()["retry_join"], json!([]));
    let output = server.convene(["discover"]).bounded_output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains(&other.to_string()),
        "{output:?}"
    );
}

#[test]
fn unprotected_agent_is_reported() {
    let mut server = fake("sleep 60");
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    kubernetes.create_stateful_set("consul-server", &[server.ip]);
    server.in_kubernetes(&kubernetes);
    let probes = SocketAddr::new(server.ip, 8510);
    server.set("CONVENE_PROBE_PORT", &probes.to_string());
    let unclear = vec![
        "-config-file=/dev/null".to_owned(),
        "-config-format=hcl".to_owned(),
    ];
    server.run(&SINGLE_SERVER, &[agent(&server), unclear].concat());
    server.until_logged("ConfigurationUnclear");
    server.until("the Event", || {
        let events = kubernetes.events();
        events
            .contains(&"ConfigurationUnclear".to_owned())
            .then_some(())
    });
    let (_, metrics) = server.until("the metrics", || request(probes, "GET", "/metrics", ""));
    assert!(metrics.contains("convene_unprotected 1\n"), "{metrics}");
}
