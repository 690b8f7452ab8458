//! Tests that a server which cannot start reports the setting or the API error that blocks it.

use serde_json::json;
use std::net::SocketAddr;
use support::fake_agent::{SINGLE_SERVER, agent, fake};
use support::http::close;
use support::server::new_ip;
use support::stateful_set::single_server;

#[test]
fn new_cluster_reports_an_exhausted_quota_and_starts_once_it_is_lifted() {
    const QUOTA: &str = "resourcequotas/small";
    let (kubernetes, mut server) = single_server();
    kubernetes.apply(QUOTA, json!({}));
    let limited = kubernetes.serve_with_handler(SocketAddr::new(new_ip(), 6443), |api, request| {
        let creates = request.method == "POST" && request.path.ends_with("/configmaps");
        if !creates || api.get(QUOTA).is_null() {
            return Some(api.handle(request));
        }
        let status =
            json!({"status": "Failure", "code": 403, "reason": "Forbidden", "message": QUOTA});
        Some((403, status))
    });
    server.in_kubernetes(&limited);
    server.run(&[], &agent(&server));
    server.until_logged("ClusterMarkerRefused");
    assert!(server.count_mentioning("ClusterMarkerRefused", QUOTA) > 0);
    assert!(!server.output().contains("start-now"));
    kubernetes.delete(QUOTA);
    assert_eq!(server.wait_for_exit(), 7);
}

#[test]
fn client_with_server_only_flags_warns() {
    for (flags, warnings) in [(&[][..], 1), (&["-server"], 0), (&["-server=false"], 0)] {
        let mut server = fake("exit 7");
        let mut command = agent(&server);
        command.retain(|word| word != "-server");
        command.extend(flags.iter().map(ToString::to_string));
        assert_eq!(server.run_to_exit(&SINGLE_SERVER, &command), 7);
        assert_eq!(
            server.count_mentioning("ConfigurationUnclear", "--expect"),
            warnings
        );
    }
}

/// The connection closes twice: during the status query and while convene waits for the greeting
/// that a peer's convene sends before its agent starts.
#[test]
fn briefly_closing_port_is_not_mistaken_for_a_service_mesh() {
    let peer = new_ip();
    let listener = std::net::TcpListener::bind((peer, 8300)).unwrap();
    std::thread::spawn(move || {
        drop(listener.accept());
        let last = listener.accept();
        close(listener);
        drop(last);
    });
    let mut server = fake("exit 7");
    let options = ["--expect=2", &format!("--discover=static:{peer}")];
    assert_eq!(server.run_to_exit(&options, &agent(&server)), 7);
    assert_eq!(
        server.count_mentioning("PeerUnknown", "excludeInboundPorts"),
        0
    );
}
