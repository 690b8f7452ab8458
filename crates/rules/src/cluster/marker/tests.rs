//! Tests for the marker's owners and its stored form, and marker fixtures that other tests share.

use super::*;
use crate::quorum::tests::{at, voter};
use convene_kubernetes::ownership::marker_key::{FORMAT, FORMED, LEFT_OUT};

/// Returns a PVC of the server with this number.
pub fn claim(number: u8, uid: &str) -> OwnerReference {
    OwnerReference {
        name: format!("data-consul-server-{number}"),
        uid: uid.to_owned(),
        ..OwnerReference::default()
    }
}

/// Returns the marker of a cluster in which server N has the node ID `id-N` and the PVC `pvc-N`.
pub fn marker_of_three() -> Marker {
    let mut marker = Marker {
        formed: true,
        ids: ["cluster".to_owned()].into(),
        ..Marker::default()
    };
    for number in 0..3 {
        let RaftServer { node, id, .. } = voter(number);
        let claim = claim(number, &format!("pvc-{number}"));
        marker.record_data(&node, Some(&id), Some(&claim));
    }
    marker
}

fn owner_uids(marker: &Marker) -> Vec<&str> {
    marker.owners.iter().map(|owner| &*owner.uid).collect()
}

/// Returns a marker in which every field has an entry, and each kind of location occurs.
fn full_marker() -> Marker {
    let mut marker = marker_of_three();
    marker.ids.insert("second".to_owned());
    marker.record_vote("consul-server-1", Some(&claim(1, "new")));
    marker.record_loss("consul-server-2");
    marker.addresses = [("consul-server-0".to_owned(), at(0).ip())].into();
    marker.leaving = [("consul-server-0".to_owned(), "id-0".to_owned())].into();
    marker.logs = [(
        "consul-server-0".to_owned(),
        "cluster/id-0/pvc-0/2/9/1800000000".parse().unwrap(),
    )]
    .into();
    marker.reverted = ["consul-server-1".to_owned()].into();
    marker
}

/// Writes `marker`, applies `change` to the ConfigMap's data, and reads it back.
fn reread(marker: &Marker, change: impl FnOnce(&mut BTreeMap<String, String>)) -> Marker {
    let mut object = ConfigMap::from(marker);
    change(object.data.as_mut().unwrap());
    Marker {
        object: Box::default(),
        ..object.into()
    }
}

#[test]
fn new_pvc_replaces_only_its_own_predecessor_as_an_owner() {
    let mut marker = marker_of_three();
    marker.record_data("consul-server-1", None, Some(&claim(1, "new")));
    assert_eq!(owner_uids(&marker), ["pvc-0", "pvc-2", "new"]);
}

#[test]
fn last_owner_stays_so_that_the_marker_is_garbage_collected() {
    let mut marker = marker_of_three();
    for number in 0..3 {
        marker.record_loss(&voter(number).node);
    }
    assert_eq!(owner_uids(&marker), ["pvc-2"]);
}

#[test]
fn peer_without_a_recorded_node_id_is_a_sibling_only_if_its_pvc_is_an_owner() {
    let mut marker = marker_of_three();
    marker.node_ids.clear();
    assert_eq!(marker.pod_of(&voter(2)), Some("consul-server-2"));
    assert_eq!(marker.pod_of(&voter(3)), None);
    let with_shorter_name = RaftServer {
        node: "sul-server-2".to_owned(),
        ..voter(2)
    };
    assert_eq!(marker.pod_of(&with_shorter_name), None);
}

#[test]
fn marker_round_trips() {
    for marker in [Marker::default(), full_marker()] {
        assert_eq!(reread(&marker, |_| ()), marker);
    }
}

#[test]
fn edited_marker_never_allows_a_new_cluster() {
    for text in ["", "False", "no"] {
        let marker = reread(&full_marker(), |data| {
            data.insert(FORMED.to_owned(), text.to_owned());
        });
        assert!(marker.formed, "{text}");
    }
}

/// Versions before format 3 preserve the locations and addresses, but do not update them.
#[test]
fn marker_that_an_earlier_version_wrote_last_proves_no_loss() {
    let expected = Marker {
        latest_data: BTreeMap::new(),
        addresses: BTreeMap::new(),
        ..full_marker()
    };
    let format_1 = reread(&full_marker(), |data| _ = data.remove(FORMAT));
    let format_2 = reread(&full_marker(), |data| {
        data.insert(FORMAT.to_owned(), "2".to_owned());
    });
    assert_eq!([&format_1, &format_2], [&expected; 2]);
}

#[test]
fn data_that_a_recovery_in_format_1_left_out_stays_stale() {
    let marker = reread(&marker_of_three(), |data| {
        data.insert(LEFT_OUT.to_owned(), "id-1".to_owned());
    });
    let state = PersistedState::default();
    assert!(marker.is_stale("consul-server-1", Some("id-1"), Some(&state)));
    assert!(!marker.is_stale("consul-server-0", Some("id-0"), Some(&state)));
}
