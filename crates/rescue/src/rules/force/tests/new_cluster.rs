//! Tests when a rescue gives up all data, so that a new cluster can form.

use crate::fixtures::*;
use crate::rules::force::allow_new_cluster;
use crate::rules::situation::Situation;
use convene_kubernetes::ownership::MarkerOwnership;

#[test]
fn corrupt_data_of_all_servers_is_saved_and_moved_aside_if_declared_lost() {
    for size in [1, 3] {
        let all = Vec::from_iter(0..size);
        let mut view = leaderless(size);
        for number in 0..size {
            crash(&mut view, number, "failed to load any existing snapshots");
            view.servers[number].settings.bootstraps_alone = size == 1;
        }
        let saves = all.iter().map(|number| save_stopped(*number));
        let moves = all
            .iter()
            .map(|number| Action::MoveDataAside(name(*number)));
        assert_eq!(
            outcome_of(&view, &lost(&all)),
            Ok(saves.chain(moves).collect())
        );
        assert_eq!(outcome_of(&view, &lost(&all[1..])), Err(Needs::Operator));

        let with_backup = RescueRequest {
            restore: Some("backup.snap".into()),
            ..RescueRequest::default()
        };
        let refusal = TestRescue::with(&view, &with_backup).plan().unwrap_err();
        let flag = format!("--lost={}", names(&all).join(","));
        assert!(refusal.advice.ends_with(&flag), "{refusal:?}");
        assert!(!advice(&view).contains("--lost"));
    }
}

#[test]
fn servers_that_are_only_unreachable_keep_their_data() {
    let mut view = healthy(3);
    crash(&mut view, 0, "");
    (1..3).for_each(|number| make_unresponsive(&mut view, number));
    assert_eq!(
        outcome_of(&view, &lost(&[0, 1, 2])),
        Err(Needs::Connectivity)
    );
}

#[test]
fn data_declared_lost_stays_while_a_cluster_may_continue() {
    let view = changed(leaderless(3), |view| crash(view, 1, ""));
    assert_eq!(outcome_of(&view, &lost(&[1])), Ok(vec![]));
    // A leader outside the StatefulSet has just contacted the empty server 0.
    let mut view = changed(leaderless(2), |view| crash(view, 1, ""));
    lose_disk(&mut view, 0);
    agent(&mut view, 0).leader = Some(socket(9));
    assert_eq!(outcome_of(&view, &lost(&[1])), Ok(vec![]));
}

/// Three servers with empty volumes on their old PVCs, which wait because of the marker.
fn waiting_for_data() -> View {
    let mut view = leaderless(3);
    for number in 0..3 {
        wipe_data(&mut view, number);
        make_unresponsive(&mut view, number);
        view.servers[number].lacks_agent = true;
        disk(&mut view, number).has_raft_dir = false;
    }
    changed(view, add_convene)
}

#[test]
fn deletes_marker_only_if_all_volumes_are_declared_lost() {
    let has_user_keys: ViewChange = |it| it.objects.marker_ownership = Some(MarkerOwnership::Mixed);
    let has_new_pvcs: ViewChange = |it| {
        for server in &mut it.servers {
            claim(server).created = ago(100);
        }
    };
    let lacks_convene: ViewChange = |it| {
        disk(it, 2).has_convene = false;
        disk(it, 2).has_pre_rescue_raft_dir = true;
    };
    let all = &[0, 1, 2];
    #[rustfmt::skip]
    assert_plans(&waiting_for_data(), &[
        ("all are declared lost", |_| (), all, Ok(vec![Action::RemoveMarker])),
        ("none is", |_| (), &[], Err(Needs::Operator)),
        ("one may be unmounted", |_| (), &[0, 1], Err(Needs::Operator)),
        ("the marker has keys of the user", has_user_keys, all, Err(Needs::Operator)),
        ("the marker cannot be read", |it| it.has_marker = None, all, Ok(vec![])),
        ("Kubernetes deletes it with the old PVCs", has_new_pvcs, &[], Ok(vec![])),
        ("one is only unreachable", |it| it.servers[2].lacks_agent = false, all, Ok(vec![])),
        ("one runs without convene", lacks_convene, all, Ok(vec![])),
    ]);
}

/// An earlier rule also blocks this plan, so the test calls the rule itself.
#[test]
fn keeps_marker_while_a_scaled_down_server_may_have_data() {
    let view = changed(waiting_for_data(), |view| scale(view, 2));
    let (request, history) = (lost(&[0, 1]), RescueHistory::default());
    let steps = allow_new_cluster(&Situation::new(&view, &request, &history));
    assert_eq!(steps, Ok(vec![]));
}

#[test]
fn keeps_marker_while_old_data_cannot_be_moved_aside() {
    let mut view = waiting_for_data();
    disk(&mut view, 2).has_raft_dir = true;
    view.servers[2].storage = Storage::Volume;
    let mut rescue = TestRescue::with(&view, &lost(&[0, 1, 2]));
    assert_eq!(rescue.exhausted(move_aside(2)).outcome(), Ok(vec![]));
}

#[test]
fn marker_of_the_new_cluster_is_not_deleted() {
    let mut rescue = TestRescue::with(&waiting_for_data(), &lost(&[0, 1, 2]));
    rescue.succeeded(save(&[0]));
    assert_eq!(rescue.outcome(), Ok(vec![Action::RemoveMarker]));
    assert_eq!(rescue.succeeded(Action::RemoveMarker).outcome(), Ok(vec![]));
}
