//! The wait of an empty server for the report of its StatefulSet's first Pod.

use super::*;
use crate::start::commit::votes;

/// Server 1 is empty too, the first Pod is missing, and every timeout has passed.
fn first_pod_missing() -> StartScenario {
    StartScenario {
        first_pod: Some("consul-server-0"),
        expect: Expect::Servers(2),
        peers: vec![podless_peer(0), peer(1, PeerStatus::Empty)],
        waited: 3600,
        ..StartScenario::default()
    }
}

#[test]
fn server_waits_without_a_timeout_only_while_no_agent_accepts_connections_there() {
    let with_first = |status| {
        let mut scenario = first_pod_missing();
        scenario.peers[0].status = status;
        scenario
    };
    for status in [
        PeerStatus::NotRunning(String::new()),
        PeerStatus::Unknown(String::new()),
        PeerStatus::Starting,
    ] {
        let blocker = with_first(status).decide().blocker();
        assert_eq!(blocker.reason, Reason::PeerUnknown);
        assert!(blocker.message.contains("consul-server-0"));
    }
    for status in [
        PeerStatus::Empty,
        PeerStatus::Uninitialized,
        PeerStatus::Stalled(String::new()),
        PeerStatus::TlsFailed(String::new()),
    ] {
        with_first(status).starts(Rule::Bootstrap, Some(2));
    }
}

#[test]
fn tls_failure_of_another_pod_does_not_end_the_wait() {
    let mut scenario = first_pod_missing();
    scenario.peers[1].status = PeerStatus::TlsFailed(String::new());
    scenario.waits(Reason::PeerUnknown);
}

#[test]
fn server_keeps_its_timeouts_if_the_report_may_never_arrive() {
    type Change = fn(&mut StartScenario);
    #[rustfmt::skip]
    let cases: [(&str, Change, Option<u32>); 6] = [
        ("no Role", |it| it.first_pod = None, Some(2)),
        ("discovery lacks that Pod", |it| _ = it.peers.remove(0), Some(2)),
        ("this is the first Pod", |it| it.first_pod = Some(THIS_SERVER), Some(2)),
        ("unread config", |it| it.may_lack_config = true, Some(2)),
        ("only Consul can resolve a join target", |it| it.has_unresolved_joins = true, Some(2)),
        ("the server only joins", |it| it.expect = Expect::ToJoin, None),
    ];
    for (case, change, bootstrap_expect) in cases {
        let mut scenario = first_pod_missing();
        change(&mut scenario);
        let plan = StartPlan {
            bootstrap_expect,
            ..Rule::Bootstrap.start()
        };
        assert_eq!(scenario.decide(), Decision::Start(plan), "{case}");
    }
}

#[test]
fn forced_start_keeps_bootstrap_expect_only_in_this_wait() {
    let forced = |scenario: StartScenario| {
        scenario.with_facts(|facts| {
            let blocker = decide(facts).blocker();
            let start = start_now(facts, &blocker).unwrap();
            let is_suggested = suggested_start_now(facts, &blocker).is_some();
            (start.bootstrap_expect, votes(start, facts), is_suggested)
        })
    };
    assert_eq!(forced(first_pod_missing()), (Some(2), true, true));
    let needs_first_pod = StartScenario {
        expect: Expect::Servers(3),
        ..first_pod_missing()
    };
    assert_eq!(forced(needs_first_pod), (Some(3), true, false));
    for marker in [formed_marker(), MarkerStatus::Unreadable(String::new())] {
        let scenario = StartScenario {
            marker,
            ..first_pod_missing()
        };
        assert_eq!(forced(scenario).0, None);
    }
}
