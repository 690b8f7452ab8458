//! Tests for the start decision. Server N has the address 10.0.0.N, and this server is number 2.

mod commit;
mod cooldown;
mod first_pod;
mod lost_node_id;
mod missing_log;
mod other_cluster;
mod own_service;
mod promotion;
mod read_limit;
mod reverted;
mod state_file;
mod vote;
mod without_marker;

use super::*;
use crate::cluster::marker::Marker;
use crate::cluster::marker::tests::marker_of_three;
use crate::discovery::{Peer, PeerStatus, PeerView};
use crate::volume::PendingRecovery;
use convene_consul::RaftServer;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

const THIS_SERVER: &str = "consul-server-2";
/// The offset between a server's old and new address.
const ADDRESS_OFFSET: u8 = 100;
const NOW_UNIX: u64 = 1_800_000_000;

/// A change to the state file, and a change to the cluster marker.
type RecordChanges = (fn(&mut PersistedState), fn(&mut Marker));

fn ip(number: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, number])
}

fn peer(number: u8, status: PeerStatus) -> Peer {
    let name = format!("consul-server-{number}");
    Peer {
        name,
        addresses: BTreeSet::from([ip(number)]),
        service: Vec::new(),
        prefers_ipv6: false,
        serf_port: None,
        is_discovered: true,
        node_name: None,
        status,
    }
}

/// A voter whose name Consul does not know.
fn nameless_voter(number: u8) -> RaftServer {
    RaftServer {
        id: format!("id-{number}"),
        node: "(unknown)".to_owned(),
        address: format!("{}:8300", ip(number)),
        leader: false,
        voter: true,
        last_index: 0,
    }
}

/// A running server that reports this leader and the Raft peers `listed`.
fn in_cluster(number: u8, leader: Option<u8>, listed: &[u8]) -> Peer {
    let address = |number: u8| SocketAddr::new(ip(number), 8300);
    let raft_peers: BTreeSet<_> = listed.iter().copied().map(address).collect();
    peer(
        number,
        PeerStatus::InCluster(PeerView {
            leader: leader.map(address),
            servers: Some(
                listed
                    .iter()
                    .map(|number| nameless_voter(*number))
                    .collect(),
            ),
            raft_peers,
            is_token_unknown: false,
            last_log: Some((1, 9)),
        }),
    )
}

/// Returns `peer` after applying `change` to its view of the cluster.
fn with_view(mut peer: Peer, change: impl FnOnce(&mut PeerView)) -> Peer {
    if let PeerStatus::InCluster(view) = &mut peer.status {
        change(view);
    }
    peer
}

/// A server that reports the names of its Raft peers.
fn peer_with_names(number: u8, leader: Option<u8>, listed: &[u8]) -> Peer {
    with_view(in_cluster(number, leader, listed), |view| {
        for (server, number) in view.servers.iter_mut().flatten().zip(listed) {
            server.node = format!("consul-server-{}", number % ADDRESS_OFFSET);
        }
    })
}

fn podless_peer(number: u8) -> Peer {
    peer(number, PeerStatus::NotRunning("has no Pod".to_owned()))
}

/// A cluster marker that records that a cluster has formed.
fn formed_marker() -> MarkerStatus {
    MarkerStatus::Present(Marker {
        formed: true,
        ..Marker::default()
    })
}

/// A cluster marker from before any cluster has formed.
fn unformed_marker() -> MarkerStatus {
    MarkerStatus::Present(Marker {
        formed: false,
        ..Marker::default()
    })
}

/// The state file of this server after it has been in a cluster.
fn in_cluster_state() -> PersistedState {
    PersistedState {
        node_name: Some(THIS_SERVER.to_owned()),
        in_cluster: true,
        ..PersistedState::default()
    }
}

/// The situation of a starting server. By default, it is the last of three servers, is empty, and
/// has the address 10.0.0.2.
struct StartScenario {
    state: Option<PersistedState>,
    has_data: bool,
    leftovers: Option<Leftovers>,
    node_id: Option<&'static str>,
    node_id_file: NodeIdFile,
    node_id_setting: NodeIdSetting,
    peer_on_old_claim: Option<&'static str>,
    has_peers_json: bool,
    adopt_volume: Option<AdoptVolume>,
    forces_bootstrap: bool,
    other_cluster_record: Option<&'static str>,
    stored_peers: Vec<RaftPeer>,
    has_own_service: bool,
    may_lack_config: bool,
    has_unresolved_joins: bool,
    claim_uid: Option<String>,
    last_position: Option<LogPosition>,
    last_run_unix: Option<u64>,
    first_pod: Option<&'static str>,
    replicas: Option<u32>,
    creates_pods_in_order: bool,
    includes_self: bool,
    state_file_error: Option<&'static str>,
    marker: MarkerStatus,
    expect: Expect,
    user_expect: Option<u32>,
    peers: Vec<Peer>,
    siblings: Vec<Peer>,
    failures: Vec<String>,
    namespace: Option<&'static str>,
    /// The time since discovery started, in seconds.
    waited: u64,
}

impl Default for StartScenario {
    fn default() -> Self {
        Self {
            state: None,
            has_data: false,
            leftovers: None,
            node_id: None,
            node_id_file: NodeIdFile::default(),
            node_id_setting: NodeIdSetting::default(),
            peer_on_old_claim: None,
            has_peers_json: false,
            adopt_volume: None,
            forces_bootstrap: false,
            state_file_error: None,
            other_cluster_record: None,
            stored_peers: Vec::new(),
            has_own_service: false,
            may_lack_config: false,
            has_unresolved_joins: false,
            claim_uid: None,
            last_position: None,
            last_run_unix: None,
            first_pod: None,
            replicas: None,
            creates_pods_in_order: false,
            includes_self: true,
            marker: unformed_marker(),
            expect: Expect::Servers(3),
            user_expect: None,
            peers: vec![podless_peer(0), podless_peer(1)],
            siblings: Vec::new(),
            failures: Vec::new(),
            namespace: Some("default"),
            waited: 0,
        }
    }
}

impl Decision {
    #[track_caller]
    fn blocker(self) -> Failure {
        match self {
            Self::Wait(blocker)
            | Self::RemovePredecessor { blocker, .. }
            | Self::Refuse(blocker) => blocker,
            Self::Start(start) => panic!("{start:?}"),
        }
    }
}

impl StartScenario {
    fn decide(self) -> Decision {
        self.with_facts(decide)
    }

    /// Builds the scenario's `StartFacts`, and passes them to `function`.
    fn with_facts<T>(self, function: impl Fn(&StartFacts<'_>) -> T) -> T {
        let discovery = Discovery {
            peers: self.peers,
            failures: self.failures,
            replicas: self.replicas,
            first_pod: self.first_pod.map(str::to_owned),
            creates_pods_in_order: self.creates_pods_in_order,
            includes_self: self.includes_self,
            ..Discovery::default()
        };
        function(&StartFacts {
            pod_name: THIS_SERVER,
            node_name: THIS_SERVER,
            identity: Identity {
                pod: Some(THIS_SERVER),
                namespace: self.namespace,
                stateful_set: self.namespace.and(Some("consul-server")),
            },
            own_addresses: BTreeSet::from([ip(2)]),
            expect: self.expect,
            user_expect: self.user_expect,
            adopt_volume: self.adopt_volume,
            forces_bootstrap: self.forces_bootstrap,
            state_file_error: self.state_file_error.map(str::to_owned),
            node_id_file: self.node_id_file,
            node_id_setting: self.node_id_setting,
            overridden_node_id: None,
            other_cluster_record: self.other_cluster_record.map(str::to_owned),
            stored_peers: self.stored_peers,
            has_own_service: self.has_own_service,
            may_lack_config: self.may_lack_config,
            has_unresolved_joins: self.has_unresolved_joins,
            claim_uid: self.claim_uid.as_ref(),
            last_position: self.last_position,
            last_run_unix: self.last_run_unix,
            now_unix: NOW_UNIX,
            volume: VolumeRecord {
                has_data: self.has_data,
                state: self.state.clone(),
                node_id: self.node_id.map(str::to_owned),
                has_peers_json: self.has_peers_json,
            },
            leftovers: self.leftovers,
            peer_on_old_claim: self.peer_on_old_claim.map(str::to_owned),
            marker: self.marker,
            discovery,
            siblings: Discovery {
                peers: self.siblings,
                ..Discovery::default()
            },
            waited: Duration::from_secs(self.waited),
        })
    }

    #[track_caller]
    fn starts(self, rule: Rule, bootstrap_expect: Option<u32>) {
        let expected_plan = StartPlan {
            rule,
            bootstrap_expect,
            archive: false,
        };
        assert_eq!(self.decide(), Decision::Start(expected_plan));
    }

    /// Asserts that the server archives its data and starts empty.
    #[track_caller]
    fn archives_and_starts(self, rule: Rule) {
        let expected_plan = StartPlan {
            archive: true,
            ..rule.start()
        };
        assert_eq!(self.decide(), Decision::Start(expected_plan));
    }

    /// Asserts that the server waits for `reason`. Returns the leader's address if the server also
    /// removes its predecessor through that leader.
    #[track_caller]
    fn waits(self, reason: Reason) -> Option<IpAddr> {
        match self.decide() {
            Decision::Wait(blocker) if blocker.reason == reason => None,
            Decision::RemovePredecessor { leader, blocker } if blocker.reason == reason => {
                Some(leader)
            }
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn refuses(self, reason: Reason) {
        match self.decide() {
            Decision::Refuse(blocker) => assert_eq!(blocker.reason, reason),
            other => panic!("{other:?}"),
        }
    }
}

/// Two servers that agree on a leader and list these servers.
fn two_peers_listing(listed: &[u8]) -> Vec<Peer> {
    vec![
        in_cluster(0, Some(0), listed),
        in_cluster(1, Some(0), listed),
    ]
}

/// Returns the rule that applies if the operator forces the start.
fn forced_start_rule(scenario: StartScenario) -> Option<Rule> {
    let forced_start = scenario.with_facts(|facts| start_now(facts, &decide(facts).blocker()));
    assert!(forced_start.is_none_or(|start| start.bootstrap_expect.is_none() && !start.archive));
    forced_start.map(|start| start.rule)
}

#[test]
fn start_now_overrides_waits_but_never_starts_stale_data() {
    let unreadable = || MarkerStatus::Unreadable("timed out".to_owned());
    for has_data in [false, true] {
        let scenario = StartScenario {
            has_data,
            marker: unreadable(),
            ..StartScenario::default()
        };
        assert_eq!(forced_start_rule(scenario), Some(Rule::StartNow));
    }
    for peers in [
        Vec::new(),
        two_peers_listing(&[0, 1, 2]),
        vec![in_cluster(0, None, &[0, 1, 2])],
    ] {
        let scenario = StartScenario {
            marker: formed_marker(),
            peers,
            ..StartScenario::default()
        };
        assert_eq!(forced_start_rule(scenario), Some(Rule::StartNow));
    }
    let with_stale_data = |peers| StartScenario {
        has_data: true,
        peer_on_old_claim: Some("consul-server-0"),
        marker: formed_marker(),
        peers,
        ..StartScenario::default()
    };
    assert_eq!(forced_start_rule(with_stale_data(Vec::new())), None);
    assert_eq!(
        forced_start_rule(with_stale_data(two_peers_listing(&[0, 1, 2]))),
        None
    );
    let of_another_server = StartScenario {
        state: Some(PersistedState {
            node_name: Some("consul-server-1".to_owned()),
            ..in_cluster_state()
        }),
        has_data: true,
        ..StartScenario::default()
    };
    assert_eq!(forced_start_rule(of_another_server), None);
}

#[test]
fn another_servers_volume_is_refused_or_archived() {
    let other_servers_state = || PersistedState {
        node_name: Some("consul-server-1".to_owned()),
        ..in_cluster_state()
    };
    let on_other_servers_volume = || StartScenario {
        state: Some(other_servers_state()),
        has_data: true,
        ..StartScenario::default()
    };
    on_other_servers_volume().refuses(Reason::VolumeOfAnotherServer);
    // With the other server's `peers.json`, this one would lead a second cluster.
    StartScenario {
        has_peers_json: true,
        ..on_other_servers_volume()
    }
    .refuses(Reason::VolumeOfAnotherServer);
    // The node's name changes with each Pod, or this server was in a Deployment before.
    for name in ["10.0.0.7", "consul-a", "consul-7f4c9d5b8-x2x7k"] {
        let renamed = PersistedState {
            node_name: Some(name.to_owned()),
            ..in_cluster_state()
        };
        StartScenario {
            state: Some(renamed),
            has_data: true,
            ..StartScenario::default()
        }
        .starts(Rule::Data, None);
    }
    let other_namespace_state = PersistedState {
        namespace: Some("staging".to_owned()),
        ..in_cluster_state()
    };
    StartScenario {
        state: Some(other_namespace_state),
        ..StartScenario::default()
    }
    .refuses(Reason::VolumeOfAnotherServer);
    // If the node names are not Pod names, only the StatefulSet identifies the owner.
    let other_stateful_set_state = PersistedState {
        node_name: Some("10.0.0.7".to_owned()),
        stateful_set: Some("other".to_owned()),
        ..in_cluster_state()
    };
    StartScenario {
        state: Some(other_stateful_set_state),
        ..on_other_servers_volume()
    }
    .refuses(Reason::VolumeOfAnotherServer);
    let with_adopt_fresh = || StartScenario {
        adopt_volume: Some(AdoptVolume::Fresh),
        ..on_other_servers_volume()
    };
    with_adopt_fresh().waits(Reason::NoLeader);
    StartScenario {
        peers: two_peers_listing(&[0, 1]),
        ..with_adopt_fresh()
    }
    .archives_and_starts(Rule::Join);
}

#[test]
fn an_adopted_copy_starts_only_with_peers_json() {
    let adopted_with_peers_json = |has_peers_json| StartScenario {
        state: Some(PersistedState {
            adopted: true,
            ..in_cluster_state()
        }),
        has_data: true,
        has_peers_json,
        ..StartScenario::default()
    };
    adopted_with_peers_json(true).starts(Rule::OtherVolume, None);
    adopted_with_peers_json(false).refuses(Reason::VolumeOfAnotherServer);
}

#[test]
fn data_is_stale_if_the_cluster_continued_without_it() {
    let changed_marker = |change: fn(&mut Marker)| {
        let mut marker = Marker {
            formed: true,
            ids: BTreeSet::from(["this".to_owned()]),
            node_ids: [(THIS_SERVER.to_owned(), "id".to_owned())].into(),
            ..Marker::default()
        };
        change(&mut marker);
        MarkerStatus::Present(marker)
    };
    let scenario_with = |change: fn(&mut PersistedState), marker| {
        let mut state = PersistedState {
            marker_id: Some("this".to_owned()),
            ..in_cluster_state()
        };
        change(&mut state);
        StartScenario {
            state: Some(state),
            has_data: true,
            node_id: Some("id"),
            marker,
            ..StartScenario::default()
        }
    };
    let unchanged = |_: &mut Marker| ();
    let of_an_earlier_cluster =
        |state: &mut PersistedState| state.marker_id = Some("earlier".to_owned());
    let with_pending_recovery = |state: &mut PersistedState| {
        state.recovery = Some(PendingRecovery {
            id: "next".to_owned(),
            unrecorded: false,
        })
    };
    let stale_cases: [RecordChanges; 6] = [
        // The server has since started over with an empty volume.
        (
            |_| (),
            |marker| {
                _ = marker
                    .node_ids
                    .insert(THIS_SERVER.to_owned(), "new".to_owned());
            },
        ),
        (|_| (), |marker| marker.record_removal(THIS_SERVER)),
        (of_an_earlier_cluster, unchanged),
        // A recovery on this volume was followed by one on another server.
        (with_pending_recovery, |marker| {
            marker.record_recovery("later", None)
        }),
        // The volume or the marker explicitly flags the data as stale.
        (|state| state.is_outdated = true, unchanged),
        (
            |_| (),
            |marker| _ = marker.outdated_ids.insert("id".to_owned()),
        ),
    ];
    for (change_state, change_marker) in stale_cases {
        let scenario = || scenario_with(change_state, changed_marker(change_marker));
        scenario().waits(Reason::VolumeOutdated);
        StartScenario {
            peers: two_peers_listing(&[0, 1, 2]),
            ..scenario()
        }
        .waits(Reason::PredecessorListed);
        StartScenario {
            peers: two_peers_listing(&[0, 1]),
            ..scenario()
        }
        .archives_and_starts(Rule::OldData);
        // After `convene recover` on this volume, its data is the latest.
        StartScenario {
            has_peers_json: true,
            ..scenario()
        }
        .starts(Rule::Data, None);
    }
    StartScenario {
        peer_on_old_claim: Some("consul-server-0"),
        ..scenario_with(|_| (), changed_marker(unchanged))
    }
    .waits(Reason::VolumeOutdated);
    let current_cases: [RecordChanges; 6] = [
        (|_| (), unchanged),
        // `convene recover` was cancelled, either after or before it changed the marker.
        (with_pending_recovery, |marker| {
            marker.record_recovery("next", None)
        }),
        (with_pending_recovery, unchanged),
        // Missing information never makes data stale.
        (
            |state| state.marker_id = None,
            |marker| {
                (marker.ids, marker.node_ids) = Default::default();
            },
        ),
        // The servers ran without a Role until now, and another one has just written the marker.
        (|state| state.marker_id = None, unchanged),
        // The earlier cluster was deleted, and no new cluster has formed yet.
        (of_an_earlier_cluster, |marker| marker.formed = false),
    ];
    for (change_state, change_marker) in current_cases {
        scenario_with(change_state, changed_marker(change_marker)).starts(Rule::Data, None);
    }
}

#[test]
fn a_server_with_data_starts_whatever_else_fails() {
    let with_data = || StartScenario {
        state: Some(in_cluster_state()),
        has_data: true,
        ..StartScenario::default()
    };
    with_data().starts(Rule::Data, None);
    let unresponsive = vec![peer(0, PeerStatus::Unknown("timed out".to_owned()))];
    StartScenario {
        peers: unresponsive,
        failures: vec!["DNS".to_owned()],
        ..with_data()
    }
    .starts(Rule::Data, None);
    // The marker might flag the data as stale, so the server waits, but not forever.
    for (leader, limit) in [(Some(0), 30), (None, 5)] {
        let with_unreadable_marker = |waited| StartScenario {
            marker: MarkerStatus::Unreadable(String::new()),
            peers: vec![in_cluster(0, leader, &[0, 1, 2]), podless_peer(1)],
            waited,
            ..with_data()
        };
        with_unreadable_marker(limit - 1).waits(Reason::ClusterMarkerUnreadable);
        with_unreadable_marker(limit).starts(Rule::Data, None);
    }
    StartScenario {
        state: None,
        marker: formed_marker(),
        ..with_data()
    }
    .starts(Rule::Data, None);
}

#[test]
fn a_server_that_ran_without_a_cluster_still_bootstraps_one() {
    let never_formed = || PersistedState {
        in_cluster: false,
        bootstrap_expect: Some(3),
        ..in_cluster_state()
    };
    let restarting_with = |state| StartScenario {
        state,
        has_data: true,
        ..StartScenario::default()
    };
    restarting_with(Some(never_formed())).starts(Rule::Data, Some(3));
    // Consul ran without convene, so there is no state file.
    restarting_with(None).starts(Rule::Data, Some(3));
    StartScenario {
        marker: formed_marker(),
        ..restarting_with(Some(never_formed()))
    }
    .starts(Rule::Data, None);
    StartScenario {
        expect: Expect::Servers(5),
        marker: unformed_marker(),
        ..restarting_with(Some(never_formed()))
    }
    .starts(Rule::Data, Some(5));
    StartScenario {
        peers: two_peers_listing(&[0, 1]),
        ..restarting_with(Some(never_formed()))
    }
    .starts(Rule::Data, None);
    // With a count of 1, Consul would bootstrap without querying the unresponsive peer.
    for (stored, expected) in [(3, Some(3)), (1, None)] {
        StartScenario {
            peers: vec![peer(0, PeerStatus::Unknown("timed out".to_owned()))],
            ..restarting_with(Some(PersistedState {
                bootstrap_expect: Some(stored),
                ..never_formed()
            }))
        }
        .starts(Rule::Data, expected);
    }
}

#[test]
fn empty_server_joins_once_no_majority_can_request_its_vote() {
    let join = |peers: Vec<Peer>| StartScenario {
        peers,
        marker: formed_marker(),
        ..StartScenario::default()
    };
    join(two_peers_listing(&[0, 1])).starts(Rule::Join, None);
    let removing_leader = join(two_peers_listing(&[0, 1, 2])).waits(Reason::PredecessorListed);
    assert_eq!(removing_leader, Some(ip(0)));
    // The leader's list no longer has this server, but that removal may not be committed yet.
    let removing_leader = join(vec![
        in_cluster(0, Some(0), &[0, 1]),
        in_cluster(1, Some(0), &[0, 1, 2]),
    ])
    .waits(Reason::PredecessorListed);
    assert_eq!(removing_leader, Some(ip(0)));
    // No majority follows the leader, so the predecessor is not removed.
    let removing_leader = join(vec![in_cluster(0, Some(0), &[0, 1, 2]), podless_peer(1)])
        .waits(Reason::PredecessorListed);
    assert_eq!(removing_leader, None);
    // No peer lists this server, so none requests its vote in the next election.
    join(vec![
        in_cluster(0, None, &[0, 1]),
        in_cluster(1, None, &[0, 1]),
    ])
    .starts(Rule::Join, None);
    join(vec![in_cluster(0, None, &[0, 1]), podless_peer(1)]).waits(Reason::NoLeader);
    join(vec![
        in_cluster(0, None, &[0, 1, 2]),
        in_cluster(1, None, &[0, 1, 2]),
    ])
    .waits(Reason::NoLeader);
    // Every Raft peer has removed this server, so the leader does not matter.
    join(vec![
        in_cluster(0, Some(0), &[0, 1]),
        in_cluster(1, Some(1), &[0, 1]),
    ])
    .starts(Rule::Join, None);
    join(vec![
        in_cluster(0, Some(0), &[0, 1, 3]),
        in_cluster(1, Some(1), &[0, 1, 3]),
        podless_peer(3),
    ])
    .waits(Reason::LeadersDiffer);
}

#[test]
fn removal_by_a_majority_of_the_voters_allows_the_join() {
    let join = |voters: Option<&[u8]>, others: Vec<Peer>| {
        let mut peers = two_peers_listing(&[0, 1, 3, 4, 5]);
        for peer in &mut peers {
            if let PeerStatus::InCluster(view) = &mut peer.status {
                view.servers =
                    voters.map(|voters| voters.iter().copied().map(nameless_voter).collect());
            }
        }
        StartScenario {
            marker: formed_marker(),
            peers: [peers, others].concat(),
            ..StartScenario::default()
        }
    };
    // One voter is gone, and two servers are not voters yet.
    join(Some(&[0, 1, 3]), vec![podless_peer(3)]).starts(Rule::Join, None);
    join(Some(&[0, 1, 3, 4]), vec![podless_peer(3)]).waits(Reason::PeerUnknown);
    // Without permission to read the voter list, every Raft peer must respond.
    join(None, vec![podless_peer(3)]).waits(Reason::PeerUnknown);
    let others = [3, 4, 5].map(|number| in_cluster(number, Some(0), &[0, 1, 3, 4, 5]));
    join(None, others.to_vec()).starts(Rule::Join, None);
}

/// The leader and two non-voters have the removal, but the other voters can still roll it back.
#[test]
fn removal_by_non_voters_does_not_allow_the_join() {
    let peers = [0, 4, 5].map(|number| {
        with_view(in_cluster(number, Some(0), &[0, 1, 3, 4, 5]), |view| {
            for server in view.servers.iter_mut().flatten().skip(3) {
                server.voter = false;
            }
        })
    });
    StartScenario {
        peers: peers.to_vec(),
        ..StartScenario::default()
    }
    .waits(Reason::PeerUnknown);
}

/// The leader has just added the predecessor again, because gossip still lists it as alive.
#[test]
fn join_waits_while_only_the_leader_lists_this_server() {
    let mut peers = [1, 3]
        .map(|number| in_cluster(number, Some(0), &[0, 1, 3]))
        .to_vec();
    peers.push(with_view(in_cluster(0, Some(0), &[0, 1, 3, 2]), |view| {
        view.servers.as_mut().unwrap()[3].voter = false;
    }));
    StartScenario {
        peers,
        ..StartScenario::default()
    }
    .waits(Reason::PredecessorListed);
}

#[test]
fn join_waits_although_another_server_responds_at_the_predecessors_address() {
    let listed = [0, 1, 2 + ADDRESS_OFFSET];
    StartScenario {
        peers: listed
            .map(|at| peer_with_names(at, Some(0), &listed))
            .to_vec(),
        ..StartScenario::default()
    }
    .waits(Reason::PredecessorListed);
}

/// Server 1 was running while `convene recover` rebuilt the cluster from server 0.
#[test]
fn peer_unaware_of_a_recovery_blocks_the_join() {
    let with_server_1_listing = |listed: &[u8]| StartScenario {
        marker: formed_marker(),
        peers: vec![in_cluster(0, Some(0), &[0]), in_cluster(1, None, listed)],
        ..StartScenario::default()
    };
    with_server_1_listing(&[0, 1, 2, 3]).waits(Reason::PredecessorListed);
    with_server_1_listing(&[0, 1]).starts(Rule::Join, None);
}

#[test]
fn leader_must_respond_at_its_own_address() {
    // The leader's address belongs to a Service with several backends, so the responding server is
    // unknown.
    let behind_service = in_cluster(0, Some(100), &[100]);
    StartScenario {
        peers: vec![behind_service.clone()],
        ..StartScenario::default()
    }
    .waits(Reason::NoLeader);
    StartScenario {
        peers: vec![behind_service, in_cluster(100, Some(100), &[100])],
        ..StartScenario::default()
    }
    .starts(Rule::Join, None);
}

#[test]
fn an_empty_server_waits_while_a_cluster_may_exist() {
    StartScenario {
        marker: formed_marker(),
        ..StartScenario::default()
    }
    .waits(Reason::ClusterMarkerExists);
    StartScenario {
        marker: MarkerStatus::Unreadable("timeout".to_owned()),
        ..StartScenario::default()
    }
    .waits(Reason::ClusterMarkerUnreadable);
}

#[test]
fn unreachable_api_only_delays_bootstrap_if_all_servers_respond() {
    let api_down = |waited, user_expect, peers| StartScenario {
        marker: MarkerStatus::Unreadable("timeout".to_owned()),
        user_expect,
        peers,
        waited,
        ..StartScenario::default()
    };
    let empty_peers = || {
        vec![
            peer(0, PeerStatus::Empty),
            peer(1, PeerStatus::Uninitialized),
        ]
    };
    // `bootstrap_expect` may be left over from when the cluster was smaller.
    for (expect, peers) in [(1, Vec::new()), (3, empty_peers())] {
        api_down(59, Some(expect), peers.clone()).waits(Reason::ClusterMarkerUnreadable);
        api_down(60, Some(expect), peers).starts(Rule::Bootstrap, Some(expect));
    }
    for (user_expect, peers) in [
        (None, empty_peers()),
        (Some(5), empty_peers()),
        (Some(3), vec![peer(0, PeerStatus::Empty), podless_peer(1)]),
    ] {
        api_down(60, user_expect, peers).waits(Reason::ClusterMarkerUnreadable);
    }
}

#[test]
fn a_cluster_is_bootstrapped_when_no_other_server_can_be_part_of_one() {
    StartScenario {
        waited: 15,
        ..StartScenario::default()
    }
    .starts(Rule::Bootstrap, Some(3));
    StartScenario {
        marker: MarkerStatus::Unused,
        peers: vec![peer(0, PeerStatus::Empty), podless_peer(1)],
        ..StartScenario::default()
    }
    .starts(Rule::Bootstrap, Some(3));
    StartScenario {
        peers: vec![peer(0, PeerStatus::Uninitialized), podless_peer(1)],
        ..StartScenario::default()
    }
    .starts(Rule::Bootstrap, Some(3));
    StartScenario {
        peers: vec![peer(0, PeerStatus::Unknown("timed out".to_owned()))],
        ..StartScenario::default()
    }
    .waits(Reason::PeerUnknown);
    StartScenario {
        peers: vec![peer(0, PeerStatus::Foreign("dc2".to_owned()))],
        ..StartScenario::default()
    }
    .waits(Reason::PeerUnknown);
    StartScenario {
        failures: vec!["dns".to_owned()],
        waited: 15,
        ..StartScenario::default()
    }
    .waits(Reason::DiscoveryFailed);
}

#[test]
fn unresponsive_peers_delay_bootstrap_until_a_timeout() {
    let unresponsive = |namespace, waited, expect| StartScenario {
        expect,
        peers: vec![
            podless_peer(0),
            peer(1, PeerStatus::Unknown("timed out".to_owned())),
        ],
        failures: vec!["dns".to_owned()],
        namespace,
        waited,
        ..StartScenario::default()
    };
    unresponsive(Some("default"), 59, Expect::Servers(3)).waits(Reason::PeerUnknown);
    unresponsive(Some("default"), 60, Expect::Servers(3)).starts(Rule::Bootstrap, Some(3));
    unresponsive(None, 1, Expect::Servers(3)).waits(Reason::PeerUnknown);
    unresponsive(None, 2, Expect::Servers(3)).starts(Rule::Bootstrap, Some(3));
    // The Kubernetes API has not returned the replica count yet.
    unresponsive(Some("default"), 3600, Expect::Unknown).waits(Reason::PeerUnknown);
}

#[test]
fn outside_of_kubernetes_a_server_may_get_a_new_name() {
    let renamed = PersistedState {
        node_name: Some("consul-server-1".to_owned()),
        in_cluster: true,
        ..PersistedState::default()
    };
    StartScenario {
        state: Some(renamed),
        has_data: true,
        namespace: None,
        marker: MarkerStatus::Unused,
        ..StartScenario::default()
    }
    .starts(Rule::Data, None);
}

#[test]
fn expected_server_count_makes_two_clusters_impossible() {
    let expect = |user_expect, replicas, has_external_server, failures: &[&str]| {
        let discovery = Discovery {
            replicas,
            has_external_server,
            failures: failures.iter().map(ToString::to_string).collect(),
            ..Discovery::default()
        };
        Expect::new(
            user_expect,
            Ordinal::of_pod(THIS_SERVER).as_ref(),
            false,
            &discovery,
        )
    };
    assert_eq!(expect(None, Some(3), false, &[]), Expect::Servers(3));
    // Three StatefulSets have one server each, such as one for each zone.
    assert_eq!(expect(Some(3), Some(1), true, &[]), Expect::Servers(3));
    assert_eq!(expect(Some(1), Some(5), false, &[]), Expect::Servers(5));
    assert_eq!(expect(Some(3), None, false, &["api"]), Expect::Servers(3));
    // `retry_join` points to a server outside the StatefulSet, and there is no `bootstrap_expect`.
    assert_eq!(expect(None, Some(3), true, &[]), Expect::ToJoin);
    assert_eq!(expect(None, None, false, &["api"]), Expect::Unknown);
    assert_eq!(expect(None, None, false, &[]), Expect::ToJoin);
    let discovery = Discovery {
        replicas: Some(3),
        ..Discovery::default()
    };
    // `retry_join` has a name that does not resolve yet, and may be that of an existing cluster.
    assert_eq!(Expect::new(None, None, true, &discovery), Expect::ToJoin);
    // Without `bootstrap_expect`, this server only joins, so it need not wait for unresponsive
    // peers. As in Consul itself, a cluster still forms if another server has the setting.
    let unresponsive = vec![peer(0, PeerStatus::Unknown("timed out".to_owned()))];
    StartScenario {
        expect: Expect::ToJoin,
        peers: unresponsive,
        ..StartScenario::default()
    }
    .starts(Rule::Bootstrap, None);
}

#[test]
fn bootstrap_flag_never_forms_a_second_cluster() {
    let with_bootstrap_flag = || StartScenario {
        forces_bootstrap: true,
        user_expect: Some(1),
        expect: Expect::Servers(1),
        ..StartScenario::default()
    };
    let existing_cluster = || vec![in_cluster(0, Some(0), &[0])];
    let joins_existing_cluster = StartScenario {
        peers: existing_cluster(),
        ..with_bootstrap_flag()
    };
    let has_more_replicas = StartScenario {
        expect: Expect::Servers(2),
        waited: 15,
        ..with_bootstrap_flag()
    };
    let is_not_first_pod = with_bootstrap_flag();
    let archives_data = StartScenario {
        has_data: true,
        state: Some(PersistedState {
            adopted: true,
            ..in_cluster_state()
        }),
        adopt_volume: Some(AdoptVolume::Fresh),
        peers: existing_cluster(),
        ..with_bootstrap_flag()
    };
    for scenario in [
        joins_existing_cluster,
        has_more_replicas,
        is_not_first_pod,
        archives_data,
    ] {
        scenario.waits(Reason::BootstrapForced);
    }
    // Not even the operator can force the start.
    let waiting_scenario = StartScenario {
        marker: formed_marker(),
        ..with_bootstrap_flag()
    };
    assert_eq!(
        waiting_scenario.with_facts(|facts| start_now(facts, &decide(facts).blocker())),
        None
    );
    // With data, Consul ignores the flag.
    StartScenario {
        has_data: true,
        state: Some(in_cluster_state()),
        peers: existing_cluster(),
        ..with_bootstrap_flag()
    }
    .starts(Rule::Data, None);
    StartScenario {
        namespace: None,
        peers: Vec::new(),
        ..with_bootstrap_flag()
    }
    .starts(Rule::Bootstrap, Some(1));
}

#[test]
fn only_the_first_pod_forms_a_cluster_of_one() {
    let pod_with_ordinal_2 = |peers, waited| StartScenario {
        expect: Expect::Servers(1),
        user_expect: Some(1),
        peers,
        waited,
        ..StartScenario::default()
    };
    pod_with_ordinal_2(vec![peer(0, PeerStatus::Empty)], 0).starts(Rule::Bootstrap, None);
    StartScenario {
        marker: MarkerStatus::Unreadable("timed out".to_owned()),
        ..pod_with_ordinal_2(Vec::new(), 60)
    }
    .starts(Rule::Bootstrap, None);
    // The peers may not be in DNS yet, so wait. After the timeout, assume that this StatefulSet's
    // ordinals start at 2, which makes this Pod the first.
    pod_with_ordinal_2(Vec::new(), 0).waits(Reason::PeerUnknown);
    pod_with_ordinal_2(Vec::new(), 60).starts(Rule::Bootstrap, Some(1));
    let as_first_pod =
        pod_with_ordinal_2(vec![peer(1, PeerStatus::Empty)], 0).with_facts(|facts| {
            decide(&StartFacts {
                pod_name: "consul-server-0",
                ..facts.clone()
            })
        });
    let expected_plan = StartPlan {
        bootstrap_expect: Some(1),
        ..Rule::Bootstrap.start()
    };
    assert_eq!(as_first_pod, Decision::Start(expected_plan));
}

#[test]
fn damaged_state_file_only_allows_a_fresh_start() {
    let damaged = || StartScenario {
        has_data: true,
        state_file_error: Some("empty"),
        peers: two_peers_listing(&[0, 1]),
        ..StartScenario::default()
    };
    damaged().refuses(Reason::StateFileDamaged);
    let api_down = StartScenario {
        marker: MarkerStatus::Unreadable("timed out".to_owned()),
        waited: 3600,
        ..damaged()
    };
    api_down.waits(Reason::StateFileDamaged);
    StartScenario {
        adopt_volume: Some(AdoptVolume::Fresh),
        ..damaged()
    }
    .archives_and_starts(Rule::Join);
}

#[test]
fn start_now_is_suggested_only_if_it_yields_a_stable_leader() {
    let one_of_five = || in_cluster(0, None, &[0, 1, 2, 3, 4]);
    #[rustfmt::skip]
    let cases = [
        (true, vec![in_cluster(0, None, &[0, 1, 2]), podless_peer(1)], true),
        (false, vec![in_cluster(0, None, &[0, 1, 2]), podless_peer(1)], false),
        (true, vec![one_of_five(), podless_peer(1)], false),
        (true, vec![one_of_five(), peer(1, PeerStatus::Empty)], true),
        (true, vec![one_of_five(), peer(5, PeerStatus::Empty)], false),
        (true, vec![podless_peer(0), podless_peer(1)], false),
        (false, two_peers_listing(&[0, 1, 2]), true),
    ];
    for (is_own_data_lost, peers, expected) in cases {
        let mut marker = Marker {
            formed: true,
            ..Marker::default()
        };
        if is_own_data_lost {
            marker.record_loss(THIS_SERVER);
        }
        let scenario = StartScenario {
            marker: MarkerStatus::Present(marker),
            peers,
            ..StartScenario::default()
        };
        let is_suggested = scenario
            .with_facts(|facts| suggested_start_now(facts, &decide(facts).blocker()).is_some());
        assert_eq!(is_suggested, expected);
    }
}

#[test]
fn destructive_repair_is_separate_from_the_blocker() {
    for (peers, reason, command) in [
        (
            vec![podless_peer(0)],
            Reason::ClusterMarkerExists,
            "delete configmap consul-server-cluster",
        ),
        (
            two_peers_listing(&[0, 1, 2]),
            Reason::PredecessorListed,
            "remove-peer -id=",
        ),
        (
            vec![in_cluster(0, Some(0), &[0, 1]), podless_peer(1)],
            Reason::PeerUnknown,
            "remove-peer -address=10.0.0.1:8300",
        ),
    ] {
        let scenario = StartScenario {
            marker: formed_marker(),
            peers,
            ..StartScenario::default()
        };
        scenario.with_facts(|facts| {
            let blocker = decide(facts).blocker();
            assert_eq!(blocker.reason, reason);
            assert!(!blocker.message.contains(command), "{blocker}");
            let repair = destructive_repair(facts, &blocker).unwrap();
            assert!(repair.contains(command), "{repair}");
        });
    }
}

#[test]
fn only_a_member_with_current_data_skips_unresponsive_peers() {
    type ScenarioChange = fn(&mut StartScenario);
    let cases: [(&str, ScenarioChange, bool); 10] = [
        ("with a marker", |_| (), true),
        (
            "without a marker",
            |scenario| scenario.marker = MarkerStatus::Unused,
            true,
        ),
        (
            "the marker cannot be read",
            |scenario| scenario.marker = MarkerStatus::Unreadable(String::new()),
            false,
        ),
        (
            "an empty volume",
            |scenario| scenario.has_data = false,
            false,
        ),
        (
            "it may still bootstrap",
            |scenario| scenario.state = Some(PersistedState::default()),
            false,
        ),
        (
            "stale data",
            |scenario| scenario.state.as_mut().unwrap().is_outdated = true,
            false,
        ),
        (
            "another server's data",
            |scenario| scenario.state.as_mut().unwrap().adopted = true,
            false,
        ),
        (
            "the volume may be a stale copy",
            |scenario| scenario.peer_on_old_claim = Some("another server"),
            false,
        ),
        (
            "a damaged state file",
            |scenario| scenario.state_file_error = Some("junk"),
            false,
        ),
        (
            "a recovery",
            |scenario| scenario.has_peers_json = true,
            false,
        ),
    ];
    for (case, change, expected) in cases {
        let mut scenario = StartScenario {
            has_data: true,
            state: Some(PersistedState {
                in_cluster: true,
                ..PersistedState::default()
            }),
            marker: formed_marker(),
            peers: Vec::new(),
            ..StartScenario::default()
        };
        change(&mut scenario);
        assert_eq!(scenario.with_facts(resumes_with_data), expected, "{case}");
    }
}

/// The `rule` log field is formatted with `Debug`, and users match on its values.
#[test]
fn logged_rule_names_are_stable() {
    for (rule, name) in [
        (Rule::Client, "Client"),
        (Rule::OtherVolume, "OtherVolume"),
        (Rule::OldData, "OldData"),
        (Rule::Data, "Data"),
        (Rule::Join, "Join"),
        (Rule::Vote, "Vote"),
        (Rule::Bootstrap, "Bootstrap"),
        (Rule::StartNow, "StartNow"),
    ] {
        assert_eq!(format!("{rule:?}"), name);
    }
}

#[test]
fn wait_names_the_raft_peer_that_only_a_follower_lists() {
    let mut leader = in_cluster(0, Some(0), &[0, 1]);
    if let PeerStatus::InCluster(view) = &mut leader.status {
        view.servers = None;
    }
    let scenario = StartScenario {
        peers: vec![leader, in_cluster(1, Some(0), &[0, 1, 3])],
        marker: formed_marker(),
        ..StartScenario::default()
    };
    let blocker = scenario.decide().blocker();
    assert_eq!(blocker.reason, Reason::PeerUnknown);
    assert!(blocker.message.contains("10.0.0.3:8300"), "{blocker}");
}

#[test]
fn wait_for_a_leader_recommends_rescue_only_in_a_stateful_set() {
    for (namespace, command) in [
        (Some("default"), "convene rescue"),
        (None, "convene recover"),
    ] {
        let scenario = StartScenario {
            peers: vec![in_cluster(0, None, &[0, 1, 2])],
            marker: MarkerStatus::Unused,
            namespace,
            ..StartScenario::default()
        };
        let blocker = scenario.decide().blocker();
        assert_eq!(blocker.reason, Reason::NoLeader);
        assert!(blocker.message.contains(command), "{blocker}");
    }
}

#[test]
fn last_server_count_comes_only_from_the_servers_own_volume() {
    let identity = Identity {
        pod: Some(THIS_SERVER),
        ..Identity::default()
    };
    let peers = [0, 1, 2].map(crate::quorum::tests::raft_peer).to_vec();
    for (owner, raft_peers, expected) in [
        (THIS_SERVER, Some(peers.clone()), Some(3)),
        (THIS_SERVER, None, None),
        ("other-2", Some(peers), None),
    ] {
        let state = PersistedState {
            node_name: Some(owner.to_owned()),
            raft_peers,
            ..PersistedState::default()
        };
        assert_eq!(last_server_count(&state, identity), expected, "{owner}");
    }
}

#[test]
fn undiscovered_pods_end_the_wait_only_if_most_are_empty_and_none_has_data() {
    let with_siblings = |siblings: [Peer; 2]| StartScenario {
        peers: Vec::new(),
        siblings: siblings.into(),
        ..StartScenario::default()
    };
    let empty = || peer(0, PeerStatus::Empty);
    with_siblings([empty(), podless_peer(1)]).starts(Rule::Bootstrap, Some(3));
    for siblings in [
        [podless_peer(0), peer(1, PeerStatus::Unknown(String::new()))],
        [empty(), peer(1, PeerStatus::Starting)],
        [empty(), in_cluster(1, None, &[0, 1, 2])],
    ] {
        with_siblings(siblings).waits(Reason::PeerUnknown);
    }
    // A Pod that discovery has found too counts only once.
    StartScenario {
        peers: vec![empty()],
        expect: Expect::Servers(5),
        ..with_siblings([empty(), podless_peer(1)])
    }
    .waits(Reason::PeerUnknown);
}

#[test]
fn siblings_are_not_counted_if_discovery_names_other_servers() {
    for includes_self in [true, false] {
        let scenario = StartScenario {
            includes_self,
            ..StartScenario::default()
        };
        assert_eq!(scenario.with_facts(counts_siblings), includes_self);
    }
}
