//! Tests for a server that has lost its Raft log, but not all of its data.

use super::*;
use crate::start::missing_log::kept_leftovers;
use convene_consul::RaftPeer;
use convene_consul::raft_files::{LeftoverSnapshot, LeftoverWal};

type Change = fn(&mut StartScenario);
/// The rule and the `bootstrap_expect` of a start, or else the reason for not starting.
type Outcome = Result<(Rule, Option<u32>), Reason>;

const ON_SNAPSHOT: Outcome = Ok((Rule::Snapshot, None));
const WAITS: Outcome = Err(Reason::RaftLogMissing);

fn voter(number: u8) -> RaftPeer {
    RaftPeer {
        id: format!("id-{number}"),
        address: SocketAddr::new(ip(number), 8300),
        voter: true,
    }
}

fn claim(number: u8) -> OwnerReference {
    OwnerReference {
        name: format!("data-consul-server-{number}"),
        uid: number.to_string(),
        ..OwnerReference::default()
    }
}

/// The only server of its cluster, with a snapshot and a cluster marker.
fn single_server() -> StartScenario {
    let mut marker = Marker {
        formed: true,
        ..Marker::default()
    };
    marker.record_data(THIS_SERVER, Some("id-2"), Some(&claim(2)));
    StartScenario {
        leftovers: Some(Leftovers {
            snapshot: Some(LeftoverSnapshot {
                position: (4, 90),
                peers: vec![voter(2)],
            }),
            wal: None,
        }),
        node_id: Some("id-2"),
        state: Some(PersistedState {
            raft_peers: Some(vec![voter(2)]),
            ..in_cluster_state()
        }),
        marker: MarkerStatus::Present(marker),
        expect: Expect::Servers(1),
        peers: Vec::new(),
        // Without a StatefulSet, this server need not defer to the first Pod.
        namespace: None,
        waited: 3600,
        ..StartScenario::default()
    }
}

fn one_of_three() -> StartScenario {
    let mut scenario = StartScenario {
        expect: Expect::Servers(3),
        user_expect: Some(3),
        peers: vec![peer(0, PeerStatus::Empty), peer(1, PeerStatus::Empty)],
        namespace: Some("default"),
        ..single_server()
    };
    *snapshot_peers(&mut scenario) = vec![voter(0), voter(1), voter(2)];
    scenario
}

fn leftovers(scenario: &mut StartScenario) -> &mut Leftovers {
    scenario.leftovers.as_mut().unwrap()
}

fn snapshot_peers(scenario: &mut StartScenario) -> &mut Vec<RaftPeer> {
    &mut leftovers(scenario).snapshot.as_mut().unwrap().peers
}

fn only_segments(scenario: &mut StartScenario) {
    *leftovers(scenario) = Leftovers {
        snapshot: None,
        wal: Some(LeftoverWal::WithoutMeta),
    };
}

fn record(scenario: &mut StartScenario, number: u8, node_id: &str) {
    if let MarkerStatus::Present(marker) = &mut scenario.marker {
        let server = format!("consul-server-{number}");
        marker.record_data(&server, Some(node_id), Some(&claim(number)));
    }
}

fn unreadable_marker(scenario: &mut StartScenario) {
    scenario.marker = MarkerStatus::Unreadable("timed out".to_owned());
}

fn outcome(mut scenario: StartScenario, change: Change) -> Outcome {
    change(&mut scenario);
    match scenario.decide() {
        Decision::Start(start) => Ok((start.rule, start.bootstrap_expect)),
        blocked => Err(blocked.blocker().reason),
    }
}

#[test]
fn single_server_starts_on_its_snapshot_only_if_no_newer_data_can_exist() {
    #[rustfmt::skip]
    let cases: &[(&str, Change, Outcome)] = &[
        ("with a marker", |_| (), ON_SNAPSHOT),
        ("without a marker", |it| it.marker = MarkerStatus::Unused, ON_SNAPSHOT),
        ("before convene's first start", |it| (it.state, it.marker) = (None, unformed_marker()), ON_SNAPSHOT),
        ("with the flag -bootstrap", |it| it.forces_bootstrap = true, ON_SNAPSHOT),
        ("with a dead address in retry_join", |it| it.peers = vec![podless_peer(0)], ON_SNAPSHOT),
        ("with a non-voter", |it| snapshot_peers(it).push(RaftPeer { voter: false, ..voter(0) }), ON_SNAPSHOT),
        ("the WAL has later writes", |it| leftovers(it).wal = Some(LeftoverWal::Hidden), WAITS),
        ("only the WAL has data", only_segments, WAITS),
        ("the snapshot needs another voter", |it| snapshot_peers(it).push(voter(0)), WAITS),
        ("the snapshot is another server's", |it| *snapshot_peers(it) = vec![voter(0)], WAITS),
        ("the node ID is lost too", |it| it.node_id = None, WAITS),
        ("more servers are expected", |it| it.expect = Expect::Servers(3), WAITS),
        ("the first Pod may have the data", |it| it.namespace = Some("default"), WAITS),
        ("another server is starting with data", |it| it.peers = vec![peer(0, PeerStatus::Starting)], WAITS),
        ("the cluster grew after the snapshot", |it| it.state.as_mut().unwrap().raft_peers = Some(vec![voter(0), voter(2)]), WAITS),
        ("a stopped server's PVC has newer data", |it| record(it, 0, "id-0"), WAITS),
        ("the cluster went on without this volume", |it| record(it, 2, "new"), Err(Reason::VolumeOutdated)),
    ];
    for (case, change, expected) in cases {
        assert_eq!(outcome(single_server(), *change), *expected, "{case}");
    }
}

#[test]
fn leftovers_prevent_only_a_bootstrap() {
    #[rustfmt::skip]
    let cases: &[(&str, Change, Outcome)] = &[
        ("with a marker", |_| (), WAITS),
        ("without a marker", |it| it.marker = MarkerStatus::Unused, WAITS),
        ("after the marker was deleted", |it| it.marker = unformed_marker(), WAITS),
        ("during an API outage", unreadable_marker, WAITS),
        ("once the data is discarded", |it| (it.leftovers, it.marker) = (None, unformed_marker()), Ok((Rule::Bootstrap, Some(3)))),
        ("the others have a leader", |it| it.peers = two_peers_listing(&[0, 1]), Ok((Rule::Join, None))),
        ("the first Pod is missing", |it| (it.first_pod, it.marker) = (Some("consul-server-0"), MarkerStatus::Unused), WAITS),
        ("the server only joins", |it| (it.expect, it.marker) = (Expect::ToJoin, MarkerStatus::Unused), WAITS),
        ("it only joins, and TLS fails", |it| (it.expect, it.marker, it.peers[0].status) = (Expect::ToJoin, MarkerStatus::Unused, PeerStatus::TlsFailed(String::new())), Ok((Rule::Bootstrap, None))),
        ("it could bootstrap, and TLS fails", |it| (it.marker, it.peers[0].status) = (MarkerStatus::Unused, PeerStatus::TlsFailed(String::new())), WAITS),
        ("it joins a target that only Consul can resolve", |it| (it.expect, it.marker, it.has_unresolved_joins) = (Expect::ToJoin, MarkerStatus::Unused, true), Ok((Rule::Bootstrap, None))),
    ];
    for (case, change, expected) in cases {
        assert_eq!(outcome(one_of_three(), *change), *expected, "{case}");
    }
}

#[test]
fn start_now_keeps_the_leftovers_unless_they_are_stale_or_a_cluster_runs() {
    // The last two fields: whether a forced start keeps the leftovers, and whether it is suggested.
    #[rustfmt::skip]
    let cases: &[(&str, Change, Option<bool>, bool)] = &[
        ("with a snapshot", |_| (), Some(true), true),
        ("with the flag -bootstrap", |it| it.forces_bootstrap = true, Some(true), true),
        ("without a snapshot", only_segments, Some(true), false),
        ("in an earlier wait", |it| { unreadable_marker(it); it.waited = 0 }, Some(true), true),
        ("a copy, in an earlier wait", |it| { unreadable_marker(it); (it.waited, it.peer_on_old_claim) = (0, Some("consul-server-0")) }, Some(false), true),
        ("a peer has its log", |it| it.peers[0] = in_cluster(0, None, &[0, 1, 2]), Some(false), false),
        ("the data is stale", |it| record(it, 2, "new"), None, false),
    ];
    for (case, change, are_kept, is_suggested) in cases {
        let mut scenario = one_of_three();
        change(&mut scenario);
        let actual = scenario.with_facts(|facts| {
            let blocker = decide(facts).blocker();
            let start = start_now(facts, &blocker);
            (
                start.map(|start| kept_leftovers(facts, start).is_some()),
                suggested_start_now(facts, &blocker).is_some(),
            )
        });
        assert_eq!(actual, (*are_kept, *is_suggested), "{case}");
    }
}

#[test]
fn only_a_voting_server_reuses_the_node_id_in_its_snapshot() {
    for (rule, node_id, is_reused) in [
        (Rule::Vote, "id-2", true),
        (Rule::StartNow, "id-2", true),
        (Rule::Vote, "damaged", false),
        (Rule::Join, "id-2", false),
    ] {
        let scenario = StartScenario {
            node_id: Some(node_id),
            ..one_of_three()
        };
        let id = scenario.with_facts(|facts| inherited_node_id(rule.start(), facts));
        assert_eq!(id.as_deref(), is_reused.then_some(node_id), "{rule:?}");
    }
}

#[test]
fn wait_names_the_files_and_commands_of_the_steps_that_can_work() {
    const STEPS: [&str; 4] = [
        "raft.db",
        "archive-to-snapshot.sh",
        "start-now",
        "convene recover",
    ];
    #[rustfmt::skip]
    let cases: &[(&str, Change, &[&str])] = &[
        ("a voter's snapshot", |_| (), &["start-now"]),
        ("the disk was replaced since", |it| snapshot_peers(it)[2] = voter(7), &["start-now", "convene recover"]),
        ("it was no voter yet", |it| snapshot_peers(it)[2].voter = false, &["start-now", "convene recover"]),
        ("a hidden WAL", |it| leftovers(it).wal = Some(LeftoverWal::Hidden), &["raft.db", "start-now"]),
        ("segments without their database", only_segments, &["archive-to-snapshot.sh"]),
    ];
    for (case, change, expected) in cases {
        let mut scenario = one_of_three();
        change(&mut scenario);
        let message = scenario.decide().blocker().message;
        let mut named: Vec<_> = STEPS
            .into_iter()
            .filter(|it| message.contains(it))
            .collect();
        named.sort_by_key(|step| message.find(step));
        assert_eq!(named, *expected, "{case}");
    }
}
