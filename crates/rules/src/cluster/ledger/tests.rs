//! Tests each transition of the ledger. This server is the first of three. Server N has the node ID
//! `id-N`, and its PVC has the UID `pvc-N`.

use super::*;
use crate::cluster::marker::tests::{claim, marker_of_three};
use crate::quorum::tests::{at, raft_peer};
use convene_kubernetes::ownership::released_claims;
use k8s_openapi::api::core::v1::ConfigMap;
use std::sync::LazyLock;

const THIS_SERVER: &str = "consul-server-0";
const OTHER_SERVER: &str = "consul-server-1";
static CLAIM: LazyLock<OwnerReference> = LazyLock::new(|| claim(0, "pvc-0"));

type LedgerChange = fn(&mut Ledger);

const UNCHANGED: LedgerChange = |_| ();
const EMPTY: LedgerChange = |it| it.volume = VolumeRecord::default();
const API_DOWN: LedgerChange = |it| it.marker = MarkerStatus::Unreadable("timed out".to_owned());
const NO_MARKER: LedgerChange = |it| it.marker = MarkerStatus::Unused;
const MARKER_DELETED: LedgerChange = |it| *it.marker_mut() = Marker::default();
const REMOVED: LedgerChange = |it| it.marker_mut().record_removal(THIS_SERVER);

/// Returns the ledger of a server that has been ready, after `changes`.
fn member(changes: &[LedgerChange]) -> Ledger<'static> {
    let marker = marker_of_three();
    let state = PersistedState {
        in_cluster: true,
        marker_id: Some("cluster".to_owned()),
        claims: marker.owner_uids(),
        ..PersistedState::default()
    };
    let mut ledger = Ledger {
        server: THIS_SERVER,
        claim: Some(&CLAIM),
        marker: MarkerStatus::Present(marker),
        volume: VolumeRecord {
            has_data: true,
            node_id: Some("id-0".to_owned()),
            has_peers_json: false,
            state: Some(state),
        },
    };
    for change in changes {
        change(&mut ledger);
    }
    ledger
}

impl Ledger<'_> {
    fn marker_mut(&mut self) -> &mut Marker {
        match &mut self.marker {
            MarkerStatus::Present(marker) => marker,
            other => panic!("{other:?}"),
        }
    }

    fn state_mut(&mut self) -> &mut PersistedState {
        self.volume.state.as_mut().unwrap()
    }

    /// Whether the marker treats this server's current volume as stale.
    fn is_own_data_stale(&self) -> bool {
        let VolumeRecord { node_id, state, .. } = &self.volume;
        let marker = self.marker.marker().unwrap();
        marker.is_stale(THIS_SERVER, node_id.as_deref(), state.as_ref())
    }

    /// Whether the marker treats the volume that server 1 has had from the start as stale.
    fn is_other_data_stale(&self) -> bool {
        let marker = self.marker.marker().unwrap();
        marker.is_stale(
            OTHER_SERVER,
            Some("id-1"),
            member(&[]).volume.state.as_ref(),
        )
    }

    /// The UIDs of the PVCs that keep the marker from being garbage-collected.
    fn owners(&self) -> Vec<String> {
        let marker = self.marker.marker().unwrap();
        marker.owner_uids().into_values().collect()
    }

    /// Runs `convene recover` while the agent is running, and so without the marker.
    fn prepare_recovery(&mut self) {
        let marker = std::mem::replace(&mut self.marker, MarkerStatus::Unused);
        self.recover("recovery", "id-0", &[0, 1, 2].map(raft_peer));
        self.marker = marker;
    }
}

fn agent_start() -> AgentStart {
    AgentStart {
        archive: false,
        is_reverted: false,
        votes: false,
        node_id: NodeIdSource::Chosen {
            new: "new".to_owned(),
            inherited: Some("inherited".to_owned()),
        },
        lost_node_id: None,
        cluster_id: "unused".to_owned(),
        settings: PersistedState::default(),
    }
}

fn archiving_start() -> AgentStart {
    AgentStart {
        archive: true,
        ..agent_start()
    }
}

#[test]
fn each_transition_has_the_write_order_in_the_table() {
    type Transition = fn(&mut Ledger) -> WriteFirst;
    #[rustfmt::skip]
    let cases: [(&str, LedgerChange, Transition, WriteFirst); 5] = [
        ("start with data", UNCHANGED, |it| it.start(&agent_start()), WriteFirst::Marker),
        ("start empty", EMPTY, |it| it.start(&agent_start()), WriteFirst::Volume),
        ("archive", REMOVED, |it| it.start(&archiving_start()), WriteFirst::Marker),
        ("become ready", UNCHANGED, |it| it.ready(&ReadyView::default()), WriteFirst::Marker),
        ("recover", UNCHANGED, |it| it.recover("recovery", "id-0", &[]), WriteFirst::Volume),
    ];
    for (case, change, transition, expected) in cases {
        assert_eq!(transition(&mut member(&[change])), expected, "{case}");
    }
}

#[test]
fn data_that_may_return_is_not_recorded_as_lost() {
    let keeps_node_id: LedgerChange = |it| it.volume.has_data = false;
    let id_unknown: LedgerChange = |it| it.marker_mut().node_ids.clear();
    let unformed: LedgerChange = |it| it.marker_mut().formed = false;
    #[rustfmt::skip]
    let cases: [(_, &[_], _, _); 7] = [
        ("the PVC was deleted", &[EMPTY], Some("pvc-0"), true),
        ("the last start was interrupted", &[keeps_node_id], None, true),
        ("the volume is not mounted", &[EMPTY], None, false),
        ("the same, with a recreated marker", &[EMPTY, id_unknown], None, false),
        ("an earlier PVC was deleted", &[EMPTY], Some("earlier"), false),
        ("the volume has data", &[], None, false),
        ("no cluster has formed", &[keeps_node_id, unformed], None, false),
    ];
    for (case, changes, deleted_pvc_uid, expected) in cases {
        let mut ledger = member(changes);
        ledger.found_empty(deleted_pvc_uid);
        let is_lost = ledger.marker_mut().has_lost(THIS_SERVER);
        assert_eq!(is_lost, expected, "{case}");
    }
}

#[test]
fn restart_with_data_leaves_the_marker_unchanged() {
    let mut ledger = member(&[]);
    ledger.start(&agent_start());
    assert_eq!(ledger.marker, member(&[]).marker);
    assert!(ledger.volume.has_data && !ledger.is_own_data_stale());
}

/// Without the marker, nothing would write these fields again.
#[test]
fn restart_keeps_what_the_volume_records_about_its_data() {
    let mut ledger = member(&[API_DOWN]);
    ledger.state_mut().raft_peers = Some([0, 1, 2].map(raft_peer).to_vec());
    ledger.state_mut().claim_uid = Some("pvc-0".to_owned());
    let before = ledger.volume.clone();
    assert_eq!(ledger.state_mut().claims.len(), 3);
    ledger.start(&agent_start());
    assert_eq!(ledger.volume, before);
}

#[test]
fn volume_records_its_pvc_so_that_a_copy_is_detected() {
    let mut ledger = member(&[EMPTY]);
    ledger.start(&agent_start());
    assert_eq!(ledger.state_mut().claim_uid.as_deref(), Some("pvc-0"));
}

#[test]
fn configured_node_id_does_not_make_the_data_stale() {
    let mut ledger = member(&[]);
    ledger.start(&AgentStart {
        node_id: NodeIdSource::Configured("configured".to_owned()),
        ..agent_start()
    });
    assert_eq!(ledger.volume.node_id.as_deref(), Some("configured"));
    assert!(ledger.volume.has_data && !ledger.is_own_data_stale());
}

#[test]
fn empty_server_keeps_its_node_id_only_in_order_to_vote() {
    #[rustfmt::skip]
    let cases = [
        ("it joins", UNCHANGED, false, Some("new")),
        ("it votes", UNCHANGED, true, Some("id-0")),
        ("it votes, and its earlier volume must stay stale", REMOVED, true, Some("new")),
        ("it has no marker", NO_MARKER, true, Some("inherited")),
        ("the marker cannot record an ID", API_DOWN, true, None),
    ];
    for (case, change, votes, expected_id) in cases {
        let mut ledger = member(&[EMPTY, change]);
        ledger.start(&AgentStart {
            votes,
            ..agent_start()
        });
        assert_eq!(ledger.volume.node_id.as_deref(), expected_id, "{case}");
        if let Some(marker) = ledger.marker.marker() {
            assert_eq!(marker.started_to_vote(THIS_SERVER), votes, "{case}");
            assert!(!ledger.is_own_data_stale(), "{case}");
        }
    }
}

#[test]
fn archived_data_stays_stale() {
    let mut ledger = member(&[REMOVED]);
    ledger.start(&archiving_start());
    assert!(!ledger.volume.has_data && !ledger.is_own_data_stale());
    ledger.volume = member(&[]).volume;
    assert!(ledger.is_own_data_stale());
}

#[test]
fn recovery_makes_the_other_volumes_stale_only_once_the_agent_has_stopped() {
    let mut stopped = member(&[]);
    stopped.recover("recovery", "id-0", &[]);
    assert!(stopped.is_other_data_stale() && !stopped.is_own_data_stale());

    for is_cancelled in [false, true] {
        let mut running = member(&[]);
        running.prepare_recovery();
        running.volume.has_peers_json &= !is_cancelled;
        running.start(&agent_start());
        assert_eq!(running.is_other_data_stale(), !is_cancelled);
        assert!(!running.is_own_data_stale());
    }
}

#[test]
fn recovery_that_the_marker_never_records_leaves_the_data_valid() {
    let has_no_state: LedgerChange = |it| it.volume.state = None;
    let has_no_id: LedgerChange = |it| it.state_mut().marker_id = None;
    let was_recovered: LedgerChange = |it| _ = it.recover("earlier", "id-0", &[]);
    let was_overtaken: LedgerChange = |it| it.marker_mut().record_recovery("other", None);
    #[rustfmt::skip]
    let cases: [(_, &[_], _); 5] = [
        ("a member", &[], false),
        ("data from before convene", &[has_no_state], false),
        ("a volume that never had the marker's ID", &[has_no_id], false),
        ("a repetition", &[was_recovered], false),
        ("a repetition after another server's recovery", &[was_recovered, was_overtaken], true),
    ];
    for (case, changes, is_stale) in cases {
        let mut ledger = member(changes);
        let marker = ledger.marker.clone();
        ledger.confirm_cluster_id();
        assert_eq!(ledger.marker, marker, "{case}");
        ledger.recover("recovery", "id-0", &[]);
        ledger.marker = marker;
        assert_eq!(ledger.is_own_data_stale(), is_stale, "{case}");
    }
}

#[test]
fn deleted_marker_does_not_erase_the_volumes_cluster_id() {
    let mut ledger = member(&[MARKER_DELETED]);
    ledger.confirm_cluster_id();
    assert_eq!(ledger.volume, member(&[]).volume);
}

#[test]
fn recovery_that_started_in_an_api_outage_is_recorded_only_by_the_leader() {
    #[rustfmt::skip]
    let cases = [
        ("it leads", true, true, true),
        ("the cluster has continued under another leader", true, false, false),
        ("it was elected before it could restart", false, true, false),
    ];
    for (case, has_restarted, is_leader, is_recorded) in cases {
        let mut ledger = member(&[API_DOWN]);
        let ready = ReadyView {
            is_leader,
            ..ReadyView::default()
        };
        ledger.prepare_recovery();
        if has_restarted {
            ledger.start(&agent_start());
        }
        // The first attempt still fails, which must not discard the recovery.
        ledger.ready(&ready);
        ledger.marker = member(&[]).marker;
        ledger.ready(&ready);
        assert_eq!(ledger.is_other_data_stale(), is_recorded, "{case}");
        assert!(!ledger.is_own_data_stale(), "{case}");
    }
}

#[test]
fn adopted_copy_starts_a_cluster_of_its_own() {
    let mut ledger = member(&[]);
    ledger.adopt("adoption");
    assert!(ledger.volume.has_peers_json && ledger.state_mut().adopted);
    assert!(ledger.is_other_data_stale() && !ledger.is_own_data_stale());
}

/// These would lead the probes and a start to the original cluster.
#[test]
fn adopted_copy_forgets_the_original_servers_settings_and_peers() {
    let mut ledger = member(&[]);
    let state = ledger.state_mut();
    state.agent = Some(Default::default());
    state.discovery = Some(Default::default());
    state.raft_peers = Some(vec![raft_peer(0)]);
    ledger.adopt("adoption");
    let expected = PersistedState {
        adopted: true,
        in_cluster: true,
        ..PersistedState::default()
    };
    assert_eq!(ledger.volume.state, Some(expected));
}

#[test]
fn ready_server_is_no_longer_leaving_or_without_data() {
    let mut ledger = member(&[EMPTY]);
    ledger.start(&AgentStart {
        votes: true,
        ..agent_start()
    });
    ledger.leave();
    ledger.ready(&ReadyView::default());
    assert_eq!(ledger.marker, member(&[]).marker);
}

#[test]
fn ready_server_saves_what_a_recovery_and_a_new_marker_need() {
    let mut ledger = member(&[|it| it.volume.state = None]);
    let raft_peers = Some([0, 1, 2].map(raft_peer).to_vec());
    ledger.ready(&ReadyView {
        raft_peers: raft_peers.clone(),
        ..ReadyView::default()
    });
    assert_eq!(ledger.state_mut().raft_peers, raft_peers);

    MARKER_DELETED(&mut ledger);
    ledger.ready(&ReadyView::default());
    assert_eq!(ledger.marker_mut().ids, marker_of_three().ids);
    assert_eq!(
        ledger.marker_mut().latest_data,
        marker_of_three().latest_data
    );
    assert_eq!(ledger.owners(), ["pvc-0", "pvc-1", "pvc-2"]);
}

#[test]
fn marker_that_an_empty_server_recreated_makes_no_volume_stale() {
    let mut ledger = member(&[MARKER_DELETED]);
    ledger.marker_mut().ids.insert("another".to_owned());
    ledger.start(&agent_start());
    assert!(ledger.marker.has_cluster() && !ledger.is_other_data_stale());
    assert_eq!(ledger.state_mut().marker_id.as_deref(), Some("cluster"));
}

#[test]
fn address_is_recorded_only_if_no_other_pod_can_get_it() {
    let mut ledger = member(&[]);
    ledger.state_mut().advertise = Some(at(0).ip());
    for has_stable_address in [true, false] {
        ledger.state_mut().has_stable_address = has_stable_address;
        ledger.ready(&ReadyView::default());
        let recorded = ledger.marker_mut().addresses.get(THIS_SERVER).copied();
        assert_eq!(recorded, has_stable_address.then_some(at(0).ip()));
    }
}

#[test]
fn removal_is_confirmed_only_for_the_latest_id_and_by_a_member() {
    let has_rejoined: LedgerChange =
        |it| it.marker_mut().record_data(OTHER_SERVER, Some("new"), None);
    #[rustfmt::skip]
    let cases: [(_, _, &[u8], _); 4] = [
        ("it was removed", UNCHANGED, &[0, 2], "removed"),
        ("it is still a peer", UNCHANGED, &[0, 1, 2], "id-1"),
        ("it has rejoined with an empty volume", has_rejoined, &[0, 2], "new"),
        ("the list lacks this server too", UNCHANGED, &[2], "id-1"),
    ];
    for (case, change, listed, expected_id) in cases {
        let mut ledger = member(&[]);
        ledger.begin_removal(OTHER_SERVER, "id-1");
        change(&mut ledger);
        ledger.confirm_removals(&listed.iter().copied().map(raft_peer).collect::<Vec<_>>());
        let recorded_id = &ledger.marker_mut().node_ids[OTHER_SERVER];
        assert_eq!(recorded_id, expected_id, "{case}");
    }
}

#[test]
fn data_is_stale_after_a_leave_unless_its_own_log_has_the_removal() {
    for (will_return, expected_owners) in [(true, 3), (false, 2)] {
        let mut ledger = member(&[]);
        ledger.leave();
        let mut peer = Ledger {
            server: OTHER_SERVER,
            ..ledger.clone()
        };
        peer.volume.node_id = Some("id-1".to_owned());
        peer.confirm_removals(&[1, 2].map(raft_peer));
        let mut confirmed = Ledger {
            marker: peer.marker,
            ..ledger.clone()
        };
        assert!(confirmed.is_own_data_stale());
        confirmed.left(will_return);
        assert!(!confirmed.is_own_data_stale());

        ledger.left(will_return);
        assert_eq!(ledger.owners().len(), expected_owners);
    }
}

/// `rescue` ignores a released PVC.
#[test]
fn pvc_is_released_from_a_completed_scale_down_until_its_server_starts_again() {
    const SCALED_DOWN: LedgerChange = |it| _ = it.left(false);
    #[rustfmt::skip]
    let cases: [(_, &[LedgerChange], &[&str]); 7] = [
        ("it is a member", &[], &[]),
        ("its leave is unconfirmed", &[|it| _ = it.leave()], &[]),
        ("it will return", &[|it| _ = it.left(true)], &[]),
        ("it was scaled down", &[SCALED_DOWN], &["pvc-0"]),
        ("it has started again", &[SCALED_DOWN, |it| _ = it.start(&agent_start())], &[]),
        ("only its readiness was recorded", &[SCALED_DOWN, |it| _ = it.ready(&ReadyView::default())], &[]),
        ("the owners were stripped", &[|it| it.marker_mut().owners.clear()], &[]),
    ];
    for (case, changes, expected) in cases {
        let mut object = ConfigMap::from(&*member(changes).marker_mut());
        assert_eq!(Vec::from_iter(released_claims(&object)), expected, "{case}");
        // Earlier formats don't keep the PVCs current.
        object.data.as_mut().unwrap().remove("format");
        assert!(released_claims(&object).is_empty(), "{case}");
    }
}

#[test]
fn ready_server_records_its_log_only_when_the_position_has_changed() {
    let mut ledger = member(&[]);
    ledger.ready(&ReadyView::default());
    let mut record = |index, now_unix| {
        ledger.reached((2, index), now_unix);
        ledger.marker_mut().logs[THIS_SERVER].to_string()
    };
    assert_eq!(record(9, 100), "cluster/id-0/pvc-0/2/9/100");
    assert_eq!(record(9, 130), "cluster/id-0/pvc-0/2/9/100");
    assert_eq!(record(10, 160), "cluster/id-0/pvc-0/2/10/160");
}

#[test]
fn every_start_deletes_the_position_and_only_reverted_data_stays_marked_until_it_is_ready() {
    for (start, is_reverted, stays_marked) in [
        (agent_start(), false, false),
        (agent_start(), true, true),
        (archiving_start(), true, false),
    ] {
        let mut ledger = member(&[]);
        ledger.ready(&ReadyView::default());
        ledger.reached((2, 9), 100);
        ledger.found_reverted();
        ledger.start(&AgentStart {
            is_reverted,
            ..start
        });
        let marker = ledger.marker_mut();
        assert!(marker.logs.is_empty());
        assert_eq!(marker.reverted.contains(THIS_SERVER), stays_marked);
        ledger.ready(&ReadyView::default());
        assert!(ledger.marker_mut().reverted.is_empty());
    }
}
