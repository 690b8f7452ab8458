//! The wait of an empty server that has a per-Pod Service, but no cluster marker.

use super::*;

/// One of three empty servers has no Pod, and every timeout has passed.
fn one_pod_missing() -> StartScenario {
    StartScenario {
        marker: MarkerStatus::Unused,
        has_own_service: true,
        replicas: Some(3),
        peers: vec![peer(0, PeerStatus::Empty), podless_peer(1)],
        waited: 3600,
        ..StartScenario::default()
    }
}

#[test]
fn server_waits_until_enough_servers_are_empty_or_there_is_a_cluster() {
    let with_server_1 = |status| StartScenario {
        peers: vec![peer(0, PeerStatus::Empty), peer(1, status)],
        ..one_pod_missing()
    };
    one_pod_missing().waits(Reason::PeerUnknown);
    with_server_1(PeerStatus::Starting).waits(Reason::PeerUnknown);
    with_server_1(PeerStatus::Unknown(String::new())).waits(Reason::PeerUnknown);
    with_server_1(PeerStatus::Empty).starts(Rule::Bootstrap, Some(3));
    with_server_1(PeerStatus::Uninitialized).starts(Rule::Bootstrap, Some(3));
    with_server_1(in_cluster(1, Some(1), &[1]).status).starts(Rule::Join, None);
}

#[test]
fn server_keeps_its_timeouts_if_waiting_is_needless_or_could_deadlock() {
    type Change = fn(&mut StartScenario);
    #[rustfmt::skip]
    let cases: [(&str, Change, u32); 9] = [
        ("two servers form the cluster", |it| it.expect = Expect::Servers(2), 2),
        ("the third is in another StatefulSet", |it| it.replicas = Some(2), 3),
        ("a Pod IP", |it| it.has_own_service = false, 3),
        ("a marker", |it| it.marker = unformed_marker(), 3),
        ("unknown replicas", |it| it.replicas = None, 3),
        ("unread config", |it| it.may_lack_config = true, 3),
        ("only Consul can resolve a join target", |it| it.has_unresolved_joins = true, 3),
        ("OrderedReady", |it| it.creates_pods_in_order = true, 3),
        ("a TLS failure", |it| it.peers[1].status = PeerStatus::TlsFailed(String::new()), 3),
    ];
    for (case, change, expect) in cases {
        let mut scenario = one_pod_missing();
        change(&mut scenario);
        let plan = StartPlan {
            bootstrap_expect: Some(expect),
            ..Rule::Bootstrap.start()
        };
        assert_eq!(scenario.decide(), Decision::Start(plan), "{case}");
    }
}
