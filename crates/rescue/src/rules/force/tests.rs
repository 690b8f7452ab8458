//! Tests when a leader is forced, and which servers are first fenced, that is, kept from starting
//! with their old data.

use crate::fixtures::*;
use convene_kubernetes::ownership::MarkerOwnership;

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
        "convene recover --yes --stopped=consul-2,consul-3,consul-4,10.0.0.2,10.0.0.3,10.0.0.4"
    ));
}

#[test]
fn data_declared_lost_is_fenced_first() {
    let fencing_calls = |state: PodState| {
        let mut view = changed(leaderless(3), |view| lose_disk(view, 2));
        stop(&mut view, 1, state);
        assert_eq!(outcome(&view), Err(Needs::Operator));
        let actions = outcome_of(&view, &lost(&[1])).unwrap();
        assert_eq!(
            (&actions[0], &actions[2]),
            (&save(&[0]), &force_leader(0, &[1, 2]))
        );
        kubectl_calls(&view, &actions[1])
    };
    let helper_pod_calls = fencing_calls(PodState::Down("crashes".into()));
    assert!(
        helper_pod_calls[0].starts_with("create ")
            && helper_pod_calls[2].starts_with("delete pod consul-1 ")
    );
    let replace_disk_calls = fencing_calls(PodState::NodeUnreachable);
    assert!(
        replace_disk_calls[0].starts_with("patch pv pv-1 ")
            && replace_disk_calls[0].contains("Retain")
    );
    assert!(replace_disk_calls[1].starts_with("delete pvc data-consul-1 "));
}

#[test]
fn never_forces_leader_if_other_data_cannot_be_fenced() {
    let mut view = changed(leaderless(3), |view| lose_disk(view, 2));
    stop(&mut view, 1, PodState::NodeUnreachable);
    view.servers[1].storage = Storage::Volume;
    assert_eq!(outcome_of(&view, &lost(&[1])), Err(Needs::Operator));
    // The server's Pod has since started on another node.
    wipe_data(&mut view, 1);
    view.servers[1].state = PodState::Running;
    let force_plan = vec![save(&[0]), force_leader(0, &[1, 2])];
    assert_eq!(outcome_of(&view, &lost(&[1])), Ok(force_plan));
}

#[test]
fn never_empties_a_server_while_other_data_is_unknown() {
    let mut view = changed(healthy(5), |view| crash(view, 1, ""));
    let move_aside_plan = vec![save(&[0, 2, 3, 4]), Action::MoveDataAside(name(1))];
    assert_eq!(outcome_of(&view, &lost(&[1])), Ok(move_aside_plan));
    crash(&mut view, 2, "");
    assert_eq!(outcome_of(&view, &lost(&[1])), Err(Needs::Operator));
    // With OrderedReady, Kubernetes would not recreate server 2's Pod until the crashing server 1
    // is ready, so the rescue creates that Pod itself.
    stop(&mut view, 2, PodState::Missing);
    let create_pod_plan = vec![save(&[0, 3, 4]), Action::CreatePod(name(2))];
    assert_eq!(outcome_of(&view, &lost(&[1])), Ok(create_pod_plan));
}

#[test]
fn waits_for_an_election_before_fencing_responsive_servers() {
    let (mut view, request) = (leaderless(3), lost(&[1, 2]));
    agent(&mut view, 2).last_log = Some((2, 99));
    assert_eq!(TestRescue::with(&view, &request).wait().0, 30);
    let oldest_first = [2, 1].map(|number| Action::MoveDataAside(name(number)));
    assert_eq!(outcome_of(&view, &request).unwrap()[1..3], oldest_first);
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
}

#[test]
fn never_empties_a_server_that_would_bootstrap_alone() {
    let mut view = changed(healthy(3), |view| crash(view, 1, ""));
    let move_aside_plan = vec![save(&[0, 2]), Action::MoveDataAside(name(1))];
    assert_eq!(outcome_of(&view, &lost(&[1])), Ok(move_aside_plan));
    view.servers[0].settings.bootstraps_alone = true;
    assert_eq!(outcome_of(&view, &lost(&[1])), Err(Needs::Operator));
}

#[test]
fn possibly_unmounted_disk_is_fenced_or_warned_about() {
    let (mut view, request) = (leaderless(3), lost(&[1, 2]));
    (1..3).for_each(|number| wipe_data(&mut view, number));
    let force_reason = |view: &View| {
        let steps = plan(view, &request, &RescueHistory::default());
        steps.unwrap().pop().unwrap().reason
    };
    let (unfenced_plan, unfenced_reason) = (
        vec![save(&[0]), force_leader(0, &[1, 2])],
        force_reason(&view),
    );
    assert_eq!(outcome_of(&view, &request), Ok(unfenced_plan));
    for server in &mut view.servers[1..] {
        claim(server).is_replaceable = true;
    }
    let replace_disks = [1, 2].map(|number| Action::ReplaceDisk(name(number)));
    assert_eq!(outcome_of(&view, &request).unwrap()[1..3], replace_disks);
    assert!(
        unfenced_reason.contains("consul-1, consul-2") && !force_reason(&view).contains("consul-1")
    );
    // PVCs beyond the replica count are replaced too.
    let scaled = changed(leaderless(3), |view| scale(view, 1));
    assert_eq!(outcome_of(&scaled, &request).unwrap()[1..3], replace_disks);
}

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
fn deletes_marker_only_if_all_volumes_are_declared_lost() {
    let mut view = leaderless(3);
    view.has_marker = Some(true);
    for number in 0..3 {
        wipe_data(&mut view, number);
        make_unresponsive(&mut view, number);
        view.servers[number].lacks_agent = true;
        (
            disk(&mut view, number).has_raft_dir,
            disk(&mut view, number).has_convene,
        ) = (false, true);
    }
    assert_eq!(outcome(&view), Err(Needs::Operator));
    assert_eq!(outcome_of(&view, &lost(&[0, 1])), Err(Needs::Operator));
    assert_eq!(
        outcome_of(&view, &lost(&[0, 1, 2])),
        Ok(vec![Action::RemoveMarker])
    );
    view.objects.marker_ownership = Some(MarkerOwnership::Mixed);
    assert_eq!(outcome_of(&view, &lost(&[0, 1, 2])), Err(Needs::Operator));
}

#[test]
fn servers_on_pvcs_of_an_earlier_cluster_are_not_started() {
    let mut view = leaderless(5);
    scale(&mut view, 3);
    (1..3).for_each(|number| lose_disk(&mut view, number));
    set_voters(agent(&mut view, 0), &[0, 1, 2]);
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
fn never_restarts_a_server_whose_data_is_not_on_a_volume() {
    let view = changed(two_disks_lost(), |view| {
        view.servers[0].storage = Storage::Container
    });
    assert_eq!(outcome(&view), Err(Needs::Operator));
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
    assert!(kubectl_calls(&view, &check)[0].ends_with("recover --stopped=consul-0,10.0.0.0"));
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
