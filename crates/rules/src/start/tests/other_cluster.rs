//! The wait of a server whose volume has the data of another cluster.

use super::*;
use crate::start::commit::{abandons_node_id, keeps_agent_state};
use crate::start::other_cluster::{finding, needs_stored_peers};

fn stored_peer(id: &str, number: u8) -> RaftPeer {
    RaftPeer {
        id: id.to_owned(),
        address: SocketAddr::new(ip(number), 8300),
        voter: true,
    }
}

/// Server 0 leads a cluster of its own, and this volume is from an earlier installation.
fn leftover() -> StartScenario {
    StartScenario {
        has_data: true,
        node_id: Some("old-2"),
        state: Some(in_cluster_state()),
        stored_peers: vec![stored_peer("old-0", 100), stored_peer("old-2", 102)],
        marker: MarkerStatus::Unused,
        peers: vec![peer_with_names(0, Some(0), &[0])],
        ..StartScenario::default()
    }
}

fn recorded(scenario: StartScenario) -> StartScenario {
    StartScenario {
        other_cluster_record: Some("the record"),
        ..scenario
    }
}

fn without_leader() -> StartScenario {
    StartScenario {
        peers: Vec::new(),
        stored_peers: Vec::new(),
        ..leftover()
    }
}

fn marker_with_id(id: &str) -> MarkerStatus {
    MarkerStatus::Present(Marker {
        formed: true,
        node_ids: [(THIS_SERVER.to_owned(), id.to_owned())].into(),
        ..Marker::default()
    })
}

#[test]
fn finding_names_both_clusters_and_cannot_be_overridden() {
    leftover().with_facts(|facts| {
        let (blocker, finding) = (decide(facts).blocker(), finding(facts).unwrap());
        assert_eq!(blocker.reason, Reason::VolumeOfAnotherCluster);
        assert!(blocker.message.contains(&finding));
        assert!(finding.contains("10.0.0.100") && finding.contains("consul-server-0"));
        assert_eq!(start_now(facts, &blocker), None);
    });
    // The earlier cluster ran without convene, so the marker does not find its data stale.
    StartScenario {
        state: None,
        marker: marker_with_id("id-2"),
        ..leftover()
    }
    .waits(Reason::VolumeOfAnotherCluster);
    StartScenario {
        marker: MarkerStatus::Unreadable(String::new()),
        ..leftover()
    }
    .with_facts(|facts| assert_eq!(start_now(facts, &decide(facts).blocker()), None));
}

#[test]
fn record_holds_the_server_back_without_a_leader() {
    without_leader().starts(Rule::Data, None);
    recorded(without_leader()).waits(Reason::VolumeOfAnotherCluster);
    // Writing the record again could undo the operator's deletion.
    assert_eq!(recorded(without_leader()).with_facts(finding), None);
    assert!(!recorded(without_leader()).with_facts(starts_regardless_of_peers));
}

type Change = fn(&mut StartScenario);

#[test]
fn confirmed_data_starts_even_with_a_record() {
    #[rustfmt::skip]
    let cases: [(&str, Change, Rule); 6] = [
        ("the leader lists this server", |it| it.node_id = Some("id-0"), Rule::Data),
        ("a shared node ID", |it| it.stored_peers[0].id = "id-0".to_owned(), Rule::Data),
        ("a second leader with a shared ID", |it| {
            it.peers.push(in_cluster(1, Some(1), &[1]));
            it.stored_peers[0].id = "id-1".to_owned();
        }, Rule::Data),
        ("the marker has the node ID", |it| it.marker = marker_with_id("old-2"), Rule::Data),
        ("a recovery", |it| it.has_peers_json = true, Rule::Data),
        ("the volume was emptied", |it| it.has_data = false, Rule::Join),
    ];
    for (case, change, rule) in cases {
        let mut scenario = recorded(leftover());
        change(&mut scenario);
        assert_eq!(scenario.decide(), Decision::Start(rule.start()), "{case}");
    }
}

#[test]
fn unknown_clusters_are_not_compared() {
    #[rustfmt::skip]
    let cases: [(&str, Change); 4] = [
        ("hidden IDs", |it| it.peers[0] = with_view(it.peers[0].clone(), |it| it.servers = None)),
        ("only a Raft address", |it| it.peers[0].is_discovered = false),
        ("no leader", |it| it.peers[0] = in_cluster(0, None, &[0])),
        ("no stored peers", |it| it.stored_peers.clear()),
    ];
    for (case, change) in cases {
        let mut scenario = leftover();
        change(&mut scenario);
        assert_eq!(
            scenario.decide(),
            Decision::Start(Rule::Data.start()),
            "{case}"
        );
    }
}

#[test]
fn log_is_scanned_only_if_a_leader_does_not_list_this_server() {
    let is_needed = |scenario: StartScenario| scenario.with_facts(needs_stored_peers);
    assert!(is_needed(leftover()));
    assert!(!is_needed(without_leader()));
    assert!(!is_needed(StartScenario {
        node_id: Some("id-0"),
        ..leftover()
    }));
}

#[test]
fn emptied_volume_gives_up_a_node_id_that_was_used_in_a_cluster() {
    #[rustfmt::skip]
    let cases: [(&str, Change, Rule, bool); 7] = [
        ("it joins", |_| (), Rule::Join, true),
        ("it forms a cluster", |_| (), Rule::Bootstrap, true),
        ("it votes", |_| (), Rule::Vote, false),
        ("it is forced", |_| (), Rule::StartNow, false),
        ("a marker", |it| it.marker = formed_marker(), Rule::Join, false),
        ("a new volume", |it| it.state = None, Rule::Join, false),
        ("plain data that has waited", |it| (it.state, it.other_cluster_record) = (None, Some("")), Rule::Join, true),
    ];
    for (case, change, rule, expected) in cases {
        let mut scenario = leftover();
        scenario.has_data = false;
        change(&mut scenario);
        let abandons = scenario.with_facts(|facts| abandons_node_id(rule.start(), facts));
        assert_eq!(abandons, expected, "{case}");
    }
}

#[test]
fn server_skips_slow_peers_only_if_the_marker_has_confirmed_its_data() {
    for (marker, expected) in [
        (marker_with_id("old-2"), true),
        (formed_marker(), false),
        (MarkerStatus::Unused, false),
    ] {
        let scenario = StartScenario {
            marker,
            ..without_leader()
        };
        let actual =
            scenario.with_facts(|it| (resumes_with_data(it), starts_regardless_of_peers(it)));
        assert_eq!(actual, (true, expected));
    }
}

#[test]
fn volume_that_was_unused_for_a_week_waits_a_minute_for_a_stalled_peer() {
    const WEEK: u64 = 7 * 24 * 3600;
    type Change = fn(&mut StartScenario);
    #[rustfmt::skip]
    let cases: [(&str, Change, bool); 9] = [
        ("the peer accepts connections", |_| (), true),
        ("its agent is just starting", |it| it.peers[0].status = PeerStatus::MissedGreeting, true),
        ("the minute has passed", |it| it.waited = 60, false),
        ("the volume is younger", |it| it.last_run_unix = Some(NOW_UNIX - WEEK), false),
        ("its age is unknown", |it| it.last_run_unix = None, false),
        ("the peer is unreachable", |it| it.peers[0].status = PeerStatus::Unknown(String::new()), false),
        ("the peer is only a Raft address", |it| it.peers[0].is_discovered = false, false),
        ("the marker records the node ID", |it| it.marker = marker_with_id("old-2"), false),
        ("peers.json", |it| it.has_peers_json = true, false),
    ];
    for (case, change, expected) in cases {
        let mut scenario = StartScenario {
            last_run_unix: Some(NOW_UNIX - WEEK - 1),
            peers: vec![peer(0, PeerStatus::Stalled(String::new()))],
            waited: 59,
            ..without_leader()
        };
        change(&mut scenario);
        let waits =
            matches!(scenario.decide(), Decision::Wait(it) if it.reason == Reason::PeerUnknown);
        assert_eq!(waits, expected, "{case}");
    }
}

#[test]
fn only_a_member_whose_raft_directory_was_moved_keeps_its_keyring() {
    let emptied = || StartScenario {
        has_data: false,
        ..leftover()
    };
    let keeps = |scenario: StartScenario, archive| {
        let start = StartPlan {
            archive,
            ..Rule::Join.start()
        };
        scenario.with_facts(|facts| keeps_agent_state(start, facts))
    };
    assert!(keeps(emptied(), false));
    assert!(!keeps(emptied(), true));
    assert!(!keeps(recorded(emptied()), false));
}
