//! Tests when a leader is forced, and which server is chosen.

mod external;
mod fencing;
mod new_cluster;

use crate::fixtures::*;

#[test]
fn forces_leader_immediately_if_majority_is_provably_lost() {
    let view = two_disks_lost();
    assert_eq!(
        outcome(&view),
        Ok(vec![save(&[0]), force_leader(0, &[1, 2])])
    );
    let force_step = (force_leader(0, &[1, 2]), Loss::Writes(names(&[1, 2])));
    assert_eq!(
        TestRescue::of(&view).succeeded(save(&[0])).next_step(),
        Ok(force_step)
    );
}

#[test]
fn never_forces_leader_while_a_majority_may_exist() {
    assert_eq!(gives_up(leaderless(3)), (60, Needs::Operator));
    assert_eq!(
        outcome(&changed(leaderless(3), |view| lose_disk(view, 2))),
        Ok(vec![save(&[0, 1]), join(&[2], 1)])
    );
    let with_unknown_data = changed(leaderless(3), |view| {
        crash(view, 1, "");
        lose_disk(view, 2);
    });
    assert_eq!(gives_up(with_unknown_data), (2, Needs::Operator));
}

#[test]
fn never_forces_leader_while_the_surviving_logs_list_a_majority() {
    assert_eq!(
        outcome(&changed(leaderless(3), |view| crash(view, 2, ""))),
        Ok(vec![])
    );
    // The lost server has the newest log, with a removal that was never committed.
    let view = changed(leaderless(3), |view| {
        agent(view, 2).last_log = Some((2, 101));
        set_voters(agent(view, 2), &[0, 2]);
    });
    assert_eq!(outcome_of(&view, &lost(&[2])), Ok(vec![]));
}

#[test]
fn never_forces_a_leader_that_could_not_restart_as_one() {
    #[rustfmt::skip]
    assert_plans(&two_disks_lost(), &[
        ("its data is not on a volume", |it| it.servers[0].storage = Storage::Container, &[], Err(Needs::Operator)),
        ("its node ID is unknown", |it| it.servers[0].node_id = None, &[], Err(Needs::Operator)),
        ("its files are unreadable", |it| hide_disk(it, 0), &[], Err(Needs::Connectivity)),
    ]);
}

fn two_disks_lost_after_scaling_down_from(size: usize) -> View {
    let mut view = leaderless(size);
    scale(&mut view, 3);
    (1..3).for_each(|number| lose_disk(&mut view, number));
    set_voters(agent(&mut view, 0), &[0, 1, 2]);
    view
}

#[test]
fn waits_for_a_scaled_down_server_that_still_has_a_pod() {
    let mut view = two_disks_lost_after_scaling_down_from(4);
    view.outside_replica_range[0].state = PodState::Transitioning("is terminating".into());
    assert_eq!(outcome(&view), Err(Needs::Time));
    // Its PVC cannot be deleted yet.
    let force_plan = vec![save(&[0]), force_leader(0, &[1, 2, 3])];
    assert_eq!(outcome_of(&view, &lost(&[3])), Ok(force_plan));
}

/// With the voter's name, `--lost` would also discard the data of its replacement.
#[test]
fn replaced_voter_is_declared_lost_by_its_node_id() {
    let mut view = changed(leaderless(3), |view| lose_disk(view, 2));
    (view.servers[1].node_id, view.servers[1].addresses) = (Some(id(11)), vec![ip(11)]);
    for number in [0, 1] {
        agent(&mut view, number).members = None;
    }
    assert!(
        advice(&view).ends_with(&format!("--lost={}", id(1))),
        "{}",
        advice(&view)
    );
}

#[test]
fn voter_is_chosen_over_the_copies_of_its_log() {
    let mut view = leaderless(3);
    for (number, server) in view.servers.iter_mut().enumerate().take(2) {
        // With equal logs, the lowest node ID would win.
        (server.node_id, server.addresses) = (Some(format!("-{number}")), vec![ip(number + 10)]);
    }
    (0..3).for_each(|number| agent(&mut view, number).members = None);
    let request = RescueRequest {
        lost: [id(0), id(1)].into(),
        ..RescueRequest::default()
    };
    let actions = outcome_of(&changed(view, add_convene), &request);
    assert_eq!(
        actions,
        Ok(vec![save(&[0, 1, 2]), force_leader(2, &[0, 1])])
    );
}

#[test]
fn forces_newest_log_after_fencing_older_ones() {
    let mut view = leaderless(5);
    (2..5).for_each(|number| lose_disk(&mut view, number));
    agent(&mut view, 1).last_log = Some((2, 101));
    let expected = vec![
        save(&[0, 1]),
        Action::MoveDataAside(name(0)),
        force_leader(1, &[2, 3, 4]),
    ];
    assert_eq!(outcome(&view), Ok(expected));
    let peers_json_call = kubectl_calls(&view, &force_leader(1, &[])).remove(0);
    assert!(
        peers_json_call.starts_with("exec consul-1 ")
            && peers_json_call.contains(&id(1))
            && !peers_json_call.contains(&id(0))
    );
    // An unknown log must not be treated as stale.
    agent(&mut view, 1).last_log = None;
    assert_eq!(outcome(&view), Err(Needs::Operator));
    // With convene, the cluster marker is the fence.
    agent(&mut view, 1).last_log = Some((2, 100));
    (disk(&mut view, 0).has_convene, view.has_marker) = (true, Some(true));
    assert_eq!(
        outcome(&view),
        Ok(vec![save(&[0, 1]), force_leader(0, &[2, 3, 4])])
    );
    let recover = kubectl_calls(&view, &force_leader(0, &[2, 3, 4])).remove(0);
    assert!(recover.ends_with(
        "convene recover --yes --lost=consul-2,consul-3,consul-4,10.0.0.2,10.0.0.3,10.0.0.4"
    ));
}

#[test]
fn external_voter_is_presumed_alive_until_declared_lost() {
    let view = changed(two_disks_lost(), |view| {
        set_voters(agent(view, 0), &[0, 1, 2, 9])
    });
    assert_eq!(outcome(&view), Err(Needs::Operator));
    let request = RescueRequest {
        lost: ["10.0.0.9".to_owned()].into(),
        ..RescueRequest::default()
    };
    assert_eq!(
        outcome_of(&view, &request),
        Ok(vec![save(&[0]), force_leader(0, &[1, 2, 9])])
    );
    // Only the servers of this StatefulSet can be fenced.
    let step = TestRescue::with(&view, &request).plan().unwrap().remove(1);
    let warnings: Vec<_> = step.reason.split("NotFenced: ").skip(1).collect();
    assert!(
        matches!(warnings[..], [only] if only.starts_with(&name(9))),
        "{warnings:?}"
    );
}

#[test]
fn servers_on_pvcs_of_an_earlier_cluster_are_not_started() {
    let mut view = two_disks_lost_after_scaling_down_from(5);
    assert_eq!(
        outcome(&view),
        Ok(vec![save(&[0]), force_leader(0, &[1, 2, 3, 4])])
    );
    // This PVC is newer than server 0's data. Its server may have joined the cluster while server 0
    // was reachable by gossip but received no log entries.
    claim(&mut view.outside_replica_range[0]).created = ago(DAY);
    assert_eq!(outcome(&view), Err(Needs::Operator));
}

#[test]
fn pvc_of_a_server_that_has_left_is_ignored_until_it_starts_again() {
    let mut view = changed(two_disks_lost_after_scaling_down_from(4), add_convene);
    claim(&mut view.outside_replica_range[0]).created = ago(DAY);
    let pvc = json!({"metadata": {"name": "data-consul-3", "uid": "pvc-3"}});
    view.objects.claims = Known::Is(vec![typed(pvc)]);
    view.objects.released_claims = ["pvc-3".to_owned()].into();
    let has_pod: ViewChange = |it| it.outside_replica_range[0].state = PodState::NodeUnreachable;
    let is_recreated: ViewChange =
        |it| known(&mut it.objects.claims)[0].metadata.uid = Some("new".into());
    #[rustfmt::skip]
    assert_plans(&view, &[
        ("it has left", |_| (), &[], Ok(vec![force_leader(0, &[1, 2, 3])])),
        ("it has started again", |it| it.objects.released_claims.clear(), &[], Err(Needs::Operator)),
        ("it has a Pod", has_pod, &[], Err(Needs::Operator)),
        ("its PVC was recreated", is_recreated, &[], Err(Needs::Operator)),
        ("convene was removed", |it| disk(it, 0).has_convene = false, &[], Err(Needs::Operator)),
        ("it is a voter", |it| set_voters(agent(it, 0), &[0, 1, 2, 3]), &[], Ok(vec![Action::Scale(4)])),
    ]);
}

#[test]
fn insufficient_disk_space_blocks_the_plan() {
    let mut view = two_disks_lost();
    let survivor_disk = disk(&mut view, 0);
    (survivor_disk.raft_size, survivor_disk.snapshot_sizes) =
        (Some(300 * MB), vec![90 * MB, 100 * MB]);
    // The recovery needs room for the log (110 MB), the largest snapshot and a 64 MiB WAL segment.
    survivor_disk.free = Some(270 * MB);
    let force_plan = vec![save(&[0]), force_leader(0, &[1, 2])];
    let blocker = plan(&view, &RescueRequest::default(), &RescueHistory::default()).unwrap_err();
    let manual_steps = actions(blocker.manual_steps);
    assert_eq!(
        (blocker.needs, &manual_steps),
        (Needs::Operator, &force_plan)
    );
    disk(&mut view, 0).free = Some(280 * MB);
    assert_eq!(outcome(&view), Ok(force_plan));

    // Merging two clusters needs room for a copy of the kept cluster's data.
    let mut view = two_clusters();
    disk(&mut view, 1).raft_size = Some(100 * MB);
    disk(&mut view, 0).free = Some(99 * MB);
    assert_eq!(outcome(&view), Err(Needs::Operator));
}

#[test]
fn dry_runs_recover_before_moving_intact_data_aside() {
    // Two servers have left, and the disk of the only voter is lost.
    let mut view = changed(leaderless(3), |view| lose_disk(view, 0));
    for number in 1..3 {
        set_voters(agent(&mut view, number), &[0]);
        disk(&mut view, number).has_convene = true;
    }
    agent(&mut view, 1).last_log = Some((2, 101));
    let check = Action::CheckRecovery {
        server: name(1),
        lost: names(&[0]),
    };
    let move_aside = Action::MoveDataAside(name(2));
    let expected = vec![
        save(&[1, 2]),
        check.clone(),
        move_aside.clone(),
        force_leader(1, &[0]),
    ];
    assert_eq!(outcome(&view), Ok(expected));
    assert!(kubectl_calls(&view, &check)[0].ends_with("recover --lost=consul-0,10.0.0.0"));
    let mut rescue = TestRescue::of(&view);
    rescue.succeeded(save(&[1, 2]));
    for _ in 0..2 {
        rescue.failed(check.clone(), ActionErrorKind::Other);
    }
    assert_eq!(rescue.outcome(), Err(Needs::Operator));
    assert_eq!(
        rescue.succeeded(check).outcome(),
        Ok(vec![move_aside, force_leader(1, &[0])])
    );
}

#[test]
fn log_copy_is_snapshotted_only_if_consul_without_convene_may_drop_entries() {
    let with_snapshot = Ok(vec![
        save(&[0]),
        snapshot_from_log_copy(),
        force_leader_with_snapshot(),
    ]);
    let without_snapshot = Ok(vec![save(&[0]), force_leader(0, &[1, 2])]);
    assert_eq!(outcome(&with_consul_1_22(two_disks_lost())), with_snapshot);
    assert_eq!(outcome(&two_disks_lost()), without_snapshot);
    let unknown_version = changed(two_disks_lost(), |view| agent(view, 0).members = None);
    assert_eq!(outcome(&unknown_version), with_snapshot);
    let with_convene = changed(with_consul_1_22(two_disks_lost()), |view| {
        disk(view, 0).has_convene = true;
    });
    assert_eq!(outcome(&with_convene), without_snapshot);
}

#[test]
fn retakes_snapshot_that_predates_the_last_leader() {
    let mut rescue = TestRescue::of(&with_consul_1_22(two_disks_lost()));
    rescue
        .succeeded(save(&[0]))
        .succeeded(snapshot_from_log_copy());
    let force_step = (force_leader_with_snapshot(), Loss::Writes(names(&[1, 2])));
    assert_eq!(rescue.next_step(), Ok(force_step));
    let with_leader = changed(healthy(3), |view| view.now = seconds_later(1));
    rescue.history.observe(&with_leader);
    assert_eq!(
        rescue.next_step(),
        Ok((snapshot_from_log_copy(), Loss::Nothing))
    );
}

#[test]
fn without_room_for_a_log_copy_the_first_plan_shows_the_loss_of_entries() {
    let mut view = with_consul_1_22(two_disks_lost());
    disk(&mut view, 0).raft_size = Some(100 << 20);
    // The copy needs 100 MiB, and recovering it needs another 100 MiB plus a 64 MiB WAL segment.
    disk(&mut view, 0).free = Some((264 << 20) - 1);
    let force_step = (
        force_leader(0, &[1, 2]),
        Loss::WritesAndIntentions(names(&[1, 2])),
    );
    let mut rescue = TestRescue::of(&view);
    assert_eq!(rescue.succeeded(save(&[0])).next_step(), Ok(force_step));
    disk(&mut rescue.view, 0).free = Some(264 << 20);
    assert_eq!(
        rescue.next_step(),
        Ok((snapshot_from_log_copy(), Loss::Nothing))
    );
}

#[test]
fn never_forces_a_leader_whose_data_is_older_than_a_moved_snapshot() {
    let forces = |term: u64, index: u64, newest_snapshot| {
        let mut view = two_disks_lost();
        agent(&mut view, 0).last_log = Some((2, 100));
        let meta = format!(
            r#"{{"ID": "2-1-1", "Term": {term}, "Index": {index}, "Configuration": {{"Servers": []}}}}"#
        );
        let disk = disk(&mut view, 0);
        disk.moved_snapshot = convene_consul::raft_files::MovedSnapshot::parse(meta.as_bytes());
        disk.newest_snapshot = newest_snapshot;
        outcome(&view).map(drop)
    };
    assert_eq!(forces(2, 101, None), Err(Needs::Operator));
    assert_eq!(forces(3, 50, None), Err(Needs::Operator));
    assert_eq!(forces(2, 100, None), Ok(()));
    assert_eq!(forces(1, 500, None), Ok(()));
    assert_eq!(forces(2, 101, Some((2, 101))), Ok(()));
}
