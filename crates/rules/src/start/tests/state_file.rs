//! Tests for when a damaged state file may be replaced.

use super::*;
use crate::start::state_file::may_replace;

#[test]
fn damaged_state_file_is_replaced_only_on_this_servers_current_volume() {
    type Change = fn(&mut StartScenario);
    let no_marker: Change = |it| it.marker = MarkerStatus::Unused;
    let api_down: Change = |it| it.marker = MarkerStatus::Unreadable(String::new());
    let other_id: Change = |it| it.node_id = Some("id-1");
    let no_id: Change = |it| it.node_id = None;
    let no_peers: Change = |it| it.peers.clear();
    let no_names: Change = |it| it.peers = two_peers_listing(&[0, 1, 2]);
    let unlisted: Change = |it| it.peers = two_peers_listing(&[0, 1]);
    #[rustfmt::skip]
    let cases: [(_, &[Change], _, _, _); 13] = [
        ("its own volume", &[], "pvc-2", None, true),
        ("after a full outage", &[no_names], "pvc-2", None, true),
        ("a copy on a new PVC", &[], "new", Some(THIS_SERVER), false),
        ("another server's data", &[other_id], "pvc-2", None, false),
        ("the peers lack its ID", &[unlisted], "pvc-2", None, false),
        ("no peer confirms the ID", &[no_peers], "pvc-2", Some(THIS_SERVER), false),
        ("the marker may show a copy", &[api_down], "pvc-2", Some(THIS_SERVER), false),
        ("no marker, and peers list the ID", &[no_marker], "pvc-2", None, true),
        ("no marker, and the same name", &[no_marker, no_peers], "pvc-2", Some(THIS_SERVER), true),
        ("no marker, and another name", &[no_marker, other_id], "pvc-2", Some("other"), false),
        ("no marker, and no ID", &[no_marker, no_peers, no_id], "pvc-2", None, false),
        ("no data", &[no_peers, |it| it.has_data = false], "new", None, true),
        ("outside Kubernetes", &[no_marker, no_peers, |it| it.namespace = None], "", None, true),
    ];
    for (case, changes, claim_uid, last_node_name, expected) in cases {
        let mut scenario = StartScenario {
            has_data: true,
            node_id: Some("id-2"),
            marker: MarkerStatus::Present(marker_of_three()),
            peers: vec![peer_with_names(0, Some(0), &[0, 1, 2])],
            ..StartScenario::default()
        };
        for change in changes {
            change(&mut scenario);
        }
        let actual =
            scenario.with_facts(|facts| may_replace(facts, Some(claim_uid), last_node_name));
        assert_eq!(actual, expected, "{case}");
    }
}
