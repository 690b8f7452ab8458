//! Tests for a server whose volume has data, but no readable node ID.

use super::*;
use crate::cluster::ledger::{AgentStart, Ledger, NodeIdSource, ReadyView};
use crate::start::node_id::Damage::{self, Empty, Invalid, Missing};
use crate::start::node_id::NodeIdSetting::{Configured, HostBased, Unknown, Unset};
use crate::start::node_id::{lost_id, warning};
use convene_consul::RaftPeer;

/// The state file of this server when these servers were its Raft peers.
fn state_with_peers(numbers: &[u8]) -> PersistedState {
    let peer = |number: &u8| RaftPeer {
        id: format!("id-{number}"),
        address: SocketAddr::new(ip(*number), 8300),
        voter: true,
    };
    PersistedState {
        advertise: Some(ip(2)),
        server_port: Some(8300),
        raft_peers: Some(numbers.iter().map(peer).collect()),
        ..in_cluster_state()
    }
}

fn lost(damage: Damage, raft_peers: &[u8]) -> StartScenario {
    StartScenario {
        has_data: true,
        node_id_file: NodeIdFile::Lost(damage),
        state: Some(state_with_peers(raft_peers)),
        marker: formed_marker(),
        ..StartScenario::default()
    }
}

#[test]
fn only_a_start_that_cannot_work_is_refused() {
    use Reason::{NodeIdEmpty, NodeIdLost};
    let (one, three) = (&[2][..], &[0, 1, 2][..]);
    // `Ok` is a start with its warning, and `Err` a refusal.
    for (damage, node_id_setting, raft_peers, expected) in [
        (Empty, Unset, three, Err(NodeIdEmpty)),
        (Empty, HostBased, three, Err(NodeIdEmpty)),
        (Empty, Unknown, three, Ok(Some(NodeIdEmpty))),
        (Empty, Configured, one, Ok(None)),
        (Missing, Unset, one, Err(NodeIdLost)),
        (Missing, Unset, three, Ok(Some(NodeIdLost))),
        (Missing, HostBased, one, Ok(Some(NodeIdLost))),
        (Missing, Unknown, one, Ok(None)),
        (Missing, Configured, one, Ok(None)),
        (Invalid, Unset, one, Ok(Some(NodeIdLost))),
        (Invalid, Configured, one, Ok(None)),
    ] {
        let scenario = StartScenario {
            node_id_setting,
            ..lost(damage, raft_peers)
        };
        let outcome = scenario.with_facts(|facts| match decide(facts) {
            Decision::Start(start) => Ok(warning(facts, start).map(|it| it.reason)),
            Decision::Refuse(refusal) => Err(refusal.reason),
            other => panic!("{other:?}"),
        });
        assert_eq!(
            outcome, expected,
            "{damage:?} {node_id_setting:?} {raft_peers:?}"
        );
    }
}

#[test]
fn single_server_starts_without_its_id_if_that_may_work() {
    let changes: [fn(&mut StartScenario); 5] = [
        |it| it.has_peers_json = true,
        // `convene rescue` has deleted the invalid file that the previous start found.
        |it| it.state.as_mut().unwrap().lost_node_id = Some("id-2".to_owned()),
        |it| it.state.as_mut().unwrap().raft_peers = None,
        |it| it.state = None,
        |it| it.peers = two_peers_listing(&[0, 1, 2]),
    ];
    for change in changes {
        let mut scenario = lost(Missing, &[2]);
        change(&mut scenario);
        scenario.starts(Rule::Data, None);
    }
}

#[test]
fn stale_data_is_archived_despite_an_empty_file() {
    StartScenario {
        peer_on_old_claim: Some("consul-server-0"),
        peers: two_peers_listing(&[0, 1]),
        ..lost(Empty, &[0, 1, 2])
    }
    .archives_and_starts(Rule::OldData);
}

#[test]
fn invalid_file_is_reported_as_such_unless_the_data_is_stale_anyway() {
    let scenario = |is_outdated: bool| {
        let mut marker = formed_marker().marker().unwrap().clone();
        marker.record_data(THIS_SERVER, Some("id-2"), None);
        let mut scenario = StartScenario {
            node_id: Some("the-id-from-the-message"),
            marker: MarkerStatus::Present(marker),
            ..lost(Invalid, &[0, 1, 2])
        };
        scenario.state.as_mut().unwrap().is_outdated = is_outdated;
        scenario
    };
    for (is_outdated, expected) in [(false, Reason::NodeIdLost), (true, Reason::VolumeOutdated)] {
        let decision = scenario(is_outdated).with_facts(decide);
        assert!(
            matches!(&decision, Decision::Wait(it) if it.reason == expected),
            "{decision:?}"
        );
    }
    let with_leader = || StartScenario {
        peers: two_peers_listing(&[0, 1]),
        ..scenario(false)
    };
    with_leader().archives_and_starts(Rule::OldData);
    with_leader().with_facts(|facts| {
        let Decision::Start(start) = decide(facts) else {
            unreachable!()
        };
        assert_eq!(warning(facts, start), None);
    });
}

#[test]
fn operator_cannot_force_a_refused_start() {
    for (damage, expected) in [(Empty, false), (Missing, true)] {
        let scenario = StartScenario {
            marker: MarkerStatus::Unreadable(String::new()),
            ..lost(damage, &[0, 1, 2])
        };
        let forced = scenario.with_facts(|facts| start_now(facts, &decide(facts).blocker()));
        assert_eq!(forced.is_some(), expected, "{damage:?}");
    }
}

#[test]
fn lost_id_comes_only_from_the_state_file() {
    let cases: [(fn(&mut PersistedState), _); 5] = [
        (|_| {}, Some("id-2")),
        (|it| it.advertise = Some(ip(9)), None),
        (|it| it.server_port = Some(9300), None),
        (|it| it.raft_peers = None, None),
        // An earlier start without the ID has since recorded an address that a peer once had.
        (
            |it| (it.lost_node_id, it.advertise) = (Some("id-2".to_owned()), Some(ip(1))),
            Some("id-2"),
        ),
    ];
    for (change, expected) in cases {
        let mut scenario = lost(Missing, &[0, 1, 2]);
        scenario.peers = two_peers_listing(&[0, 1, 2]);
        change(scenario.state.as_mut().unwrap());
        scenario.with_facts(|facts| assert_eq!(lost_id(facts, Rule::Data.start()), expected));
    }
}

/// Returns the ledger after a start with a missing file. The volume had the ID `id-2`, and the
/// marker has `recorded`.
fn started_without_id(recorded: &str) -> Ledger<'static> {
    let mut marker = formed_marker().marker().unwrap().clone();
    marker.record_data(THIS_SERVER, Some(recorded), None);
    let mut ledger = Ledger {
        server: THIS_SERVER,
        claim: None,
        marker: MarkerStatus::Present(marker),
        volume: VolumeRecord {
            has_data: true,
            state: Some(state_with_peers(&[0, 1, 2])),
            ..VolumeRecord::default()
        },
    };
    ledger.start(&host_based_start(Some("id-2")));
    ledger
}

fn host_based_start(lost_node_id: Option<&str>) -> AgentStart {
    AgentStart {
        archive: false,
        is_reverted: false,
        votes: false,
        node_id: NodeIdSource::HostBased,
        lost_node_id: lost_node_id.map(str::to_owned),
        cluster_id: "cluster".to_owned(),
        settings: in_cluster_state(),
    }
}

fn recorded_id<'a>(ledger: &'a Ledger) -> Option<&'a str> {
    Some(ledger.marker.marker().unwrap().node_ids.get(THIS_SERVER)?)
}

fn is_stale_with(ledger: &Ledger, id: &str) -> bool {
    let marker = ledger.marker.marker().unwrap();
    marker.is_stale(THIS_SERVER, Some(id), ledger.volume.state.as_ref())
}

#[test]
fn marker_keeps_the_lost_id_until_the_server_is_ready() {
    let mut ledger = started_without_id("id-2");
    // Consul writes a new ID, and the server crashes twice before it is ready.
    ledger.volume.node_id = Some("new".to_owned());
    for _ in 0..2 {
        assert_eq!(recorded_id(&ledger), Some("id-2"));
        assert!(!is_stale_with(&ledger, "new") && !is_stale_with(&ledger, "id-2"));
        ledger.start(&host_based_start(None));
    }
    ledger.ready(&ReadyView::default());
    assert_eq!(recorded_id(&ledger), Some("new"));
    assert!(is_stale_with(&ledger, "id-2"));
}

#[test]
fn stale_volume_does_not_become_valid_by_losing_its_id() {
    for recorded in ["later", "removed"] {
        let ledger = started_without_id(recorded);
        assert_eq!(recorded_id(&ledger), Some(recorded));
        assert!(is_stale_with(&ledger, "new") && is_stale_with(&ledger, "id-2"));
    }
}

#[test]
fn empty_volume_clears_the_recorded_id() {
    let mut ledger = started_without_id("id-2");
    ledger.volume = VolumeRecord::default();
    ledger.start(&host_based_start(None));
    assert_eq!(recorded_id(&ledger), None);
}
