//! Tests when a voter outside the StatefulSet may be given up.

use crate::fixtures::*;
use convene_cluster::model::ExternalServer;

/// Only the first of three voters is in the StatefulSet. The second has a leader.
fn partitioned() -> View {
    let mut view = leaderless(3);
    view.servers.truncate(1);
    view.external_servers = vec![ExternalServer {
        namespace: view.kubectl.namespace.clone(),
        server: healthy(3).servers.remove(1),
        service_addresses: Vec::new(),
        has_convene_probe: true,
    }];
    view
}

/// Gives the Pod a name and a node ID that no voter has.
fn rename(pod: &mut ExternalServer) {
    let server = &mut pod.server;
    (server.name, server.node_name) = ("other-0".into(), "other-0".into());
    server.node_id = Some(id(11));
}

fn set_cluster(pod: &mut ExternalServer, cluster: Option<&str>) {
    known(&mut pod.server.agent).cluster_id = cluster.map(str::to_owned);
}

fn hide_agent(pod: &mut ExternalServer) {
    (pod.server.agent, pod.server.node_id) = (Known::default(), None);
}

#[test]
fn voter_is_not_given_up_while_its_pod_has_a_leader() {
    type Change = fn(&mut ExternalServer);
    #[rustfmt::skip]
    let cases: [(&str, Change, bool); 12] = [
        ("it reports a leader", |_| {}, true),
        ("it is Ready, but reports no leader", |it| known(&mut it.server.agent).leader = None, false),
        ("it is Ready by convene's probe", hide_agent, true),
        ("it is Ready without that probe", |it| { hide_agent(it); it.has_convene_probe = false }, false),
        ("it is not Ready", |it| { hide_agent(it); it.server.is_ready = false }, false),
        ("it was replaced", |it| (it.server.node_id, it.server.addresses) = (Some(id(11)), vec![ip(11)]), true),
        ("another server of this cluster has its IP", rename, true),
        ("another cluster has its IP", |it| { rename(it); set_cluster(it, Some("c2")) }, false),
        ("another node has its IP", |it| { rename(it); set_cluster(it, None) }, false),
        ("an unreachable Pod has its IP", |it| { rename(it); hide_agent(it) }, false),
        ("its Service selects a Pod", |it| { rename(it); hide_agent(it); it.service_addresses = vec![ip(1)] }, true),
        ("a namesake elsewhere has its IP", |it| {
            (it.namespace, it.server.node_id) = ("other".into(), Some(id(11)));
            set_cluster(it, None);
        }, false),
    ];
    for (case, change, is_refused) in cases {
        let view = changed(partitioned(), |view| change(&mut view.external_servers[0]));
        let expected = if is_refused {
            Err(Needs::Operator)
        } else {
            Ok(vec![save(&[0]), force_leader(0, &[1, 2])])
        };
        assert_eq!(outcome_of(&view, &lost(&[1, 2])), expected, "{case}");
    }
}

#[test]
fn lost_flag_is_not_suggested_for_a_voter_that_has_a_leader() {
    assert!(!advice(&partitioned()).contains("--lost"));
}

/// The network is not the cause if the Pod has lost its disk and formed a new cluster.
#[test]
fn only_a_pod_with_a_new_node_id_is_to_be_stopped() {
    for (node_id, expected) in [(Some(id(11)), true), (Some(id(1)), false), (None, false)] {
        let mut view = partitioned();
        view.external_servers[0].server.node_id = node_id;
        let advice = advice(&view);
        assert_eq!(advice.contains("stop these Pods"), expected, "{advice}");
        assert_eq!(advice.contains("network"), !expected, "{advice}");
    }
}
