//! Tests that a start names the setting or the refusal that is in its way.

use super::cluster::{start_with, until_voters};
use super::setup::{MARKER, form, installed, one, start};
use super::{ALONE, agent, agent_with, fake};
use serde_json::json;
use std::net::SocketAddr;
use support::server::{Server, new_ip};
use support::skip::needs_consul;

const ID: &str = "-node-id=68af913c-e0bd-dbaf-b45e-1706f3382a69";
const OTHER_ID: &str = "-node-id=11111111-e0bd-dbaf-b45e-1706f3382a69";

#[test]
fn data_returns_when_a_changed_node_id_is_removed() {
    let Some(consul) = needs_consul("data_returns_when_a_changed_node_id_is_removed") else {
        return;
    };
    let (kubernetes, mut servers) = installed::<1>("30s");
    form(&mut servers, &consul, &[ID]);
    let [server] = &mut servers;
    server.put("kept", "x");
    server.kill();

    start_with(server, &consul, &[], &[OTHER_ID]);
    server.until_logged("NodeIdChanged");
    assert_eq!(server.count("VolumeOutdated"), 0);
    server.kill();
    start(server, &consul);
    server.until_key("kept");
    server.kill();

    // Data of an earlier cluster is old with any ID.
    kubernetes.apply(MARKER, json!({"data": {"id": "another"}}));
    start_with(server, &consul, &[], &[OTHER_ID]);
    server.until_logged("VolumeOutdated");
}

#[test]
fn a_running_server_with_the_same_flag_is_no_predecessor() {
    let Some(consul) = needs_consul("a_running_server_with_the_same_flag_is_no_predecessor") else {
        return;
    };
    let mut first = Server::new("first");
    first.run(&ALONE, &first.consul(&consul, &["-server", "-node=a", ID]));
    until_voters(&first, 1);
    let discover = format!("--discover=static:{}", first.ip);
    for (flag, reason) in [(ID, "SameNodeId"), ("-node=a", "SameNodeName")] {
        let mut second = fake("exit 7");
        second.run(&[&discover], &agent_with(&second, &[flag]));
        second.until_logged(reason);
        assert_eq!(second.count("PredecessorListed"), 0);
    }
    assert_eq!(first.voters(), ["a"]);
}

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
