//! Tests that a start names the setting or the refusal that is in its way.

use crate::common::fake_agent::{ALONE, agent, fake};
use crate::common::setup::one;
use serde_json::json;
use std::net::SocketAddr;
use support::server::new_ip;

#[test]
fn a_new_cluster_names_a_full_quota_and_starts_when_there_is_room() {
    const QUOTA: &str = "resourcequotas/small";
    let (kubernetes, mut server) = one();
    kubernetes.apply(QUOTA, json!({}));
    let limited = kubernetes.at(SocketAddr::new(new_ip(), 6443), |api, request| {
        let creates = request.method == "POST" && request.path.ends_with("/configmaps");
        if !creates || api.get(QUOTA).is_null() {
            return Some(api.answer(request));
        }
        let status =
            json!({"status": "Failure", "code": 403, "reason": "Forbidden", "message": QUOTA});
        Some((403, status))
    });
    server.in_kubernetes(&limited);
    server.run(&[], &agent(&server));
    server.until_logged("ClusterMarkerRefused");
    assert!(server.count_naming("ClusterMarkerRefused", QUOTA) > 0);
    assert!(!server.output().contains("start-now"));
    kubernetes.delete(QUOTA);
    assert_eq!(server.end(), 7);
}

#[test]
fn a_client_that_was_meant_to_be_a_server_warns() {
    for (flags, warnings) in [(&[][..], 1), (&["-server"], 0), (&["-server=false"], 0)] {
        let mut server = fake("exit 7");
        let mut command = agent(&server);
        command.retain(|word| word != "-server");
        command.extend(flags.iter().map(ToString::to_string));
        assert_eq!(server.run_to_end(&ALONE, &command), 7);
        assert_eq!(
            server.count_naming("ConfigurationUnclear", "--expect"),
            warnings
        );
    }
}

/// The port closes during the question, and during the look for a greeting.
#[test]
fn a_port_that_closes_for_a_moment_is_no_service_mesh() {
    let peer = new_ip();
    let listener = std::net::TcpListener::bind((peer, 8300)).unwrap();
    std::thread::spawn(move || {
        drop(listener.accept());
        let last = listener.accept();
        drop(listener);
        drop(last);
    });
    let mut server = fake("exit 7");
    let options = ["--expect=2", &format!("--discover=static:{peer}")];
    assert_eq!(server.run_to_end(&options, &agent(&server)), 7);
    assert_eq!(server.count_naming("PeerUnknown", "excludeInboundPorts"), 0);
}
