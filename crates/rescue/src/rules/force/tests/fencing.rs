//! Tests which servers are fenced, that is, kept from starting with their old data.

use crate::fixtures::*;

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
fn marker_replaces_fencing_only_under_convene_and_not_for_data_declared_lost() {
    // Server 1 has an older log, and the other three disks are lost.
    let mut view = changed(leaderless(5), |view| {
        agent(view, 1).last_log = Some((2, 99))
    });
    (2..5).for_each(|number| lose_disk(&mut view, number));
    add_convene(&mut view);
    let removes_convene: ViewChange = |it| disk(it, 0).has_convene = false;
    let is_unreachable: ViewChange = |it| {
        stop(it, 1, PodState::NodeUnreachable);
        it.servers[1].storage = Storage::Volume;
    };
    let may_be_unmounted: ViewChange = |it| {
        wipe_data(it, 1);
        claim(&mut it.servers[1]).is_replaceable = true;
    };
    let crashes_without_marker: ViewChange = |it| {
        crash(it, 1, "");
        it.has_marker = Some(false);
    };
    let (force, force_without_1) = (
        || force_leader(0, &[2, 3, 4]),
        || force_leader(0, &[1, 2, 3, 4]),
    );
    #[rustfmt::skip]
    assert_plans(&view, &[
        ("the marker is a leftover", removes_convene, &[], Ok(vec![move_aside(1), force()])),
        ("declared lost", |_| (), &[1], Ok(vec![move_aside(1), force_without_1()])),
        ("unreachable", is_unreachable, &[1], Ok(vec![force_without_1()])),
        ("possibly unmounted", may_be_unmounted, &[1], Ok(vec![force_without_1()])),
        ("no marker", crashes_without_marker, &[1], Ok(vec![move_aside(1), force_without_1()])),
    ]);
}

#[test]
fn non_voter_is_fenced_unless_its_log_is_known_to_be_a_copy() {
    let mut view = leaderless(4);
    (0..4).for_each(|number| set_voters(agent(&mut view, number), &[0, 1, 2]));
    (1..3).for_each(|number| lose_disk(&mut view, number));
    let logs_are_unknown: ViewChange =
        |it| (agent(it, 0).last_log, agent(it, 3).last_log) = (None, None);
    let has_other_voters: ViewChange = |it| set_voters(agent(it, 3), &[1, 2, 3]);
    let force = || force_leader(0, &[1, 2, 3]);
    #[rustfmt::skip]
    assert_plans(&view, &[
        ("a copy", |_| (), &[3], Ok(vec![force()])),
        ("both have only a snapshot", logs_are_unknown, &[3], Ok(vec![move_aside(3), force()])),
        ("it is a voter in its own log", has_other_voters, &[3], Ok(vec![move_aside(3), force()])),
    ]);
}

#[test]
fn pvc_is_kept_if_its_data_can_be_moved_aside_or_is_known_to_be_gone() {
    let mut view = changed(leaderless(3), |view| lose_disk(view, 2));
    crash(&mut view, 1, "");
    for server in &mut view.servers {
        claim(server).is_replaceable = true;
    }
    let mut rescue = TestRescue::with(&view, &lost(&[1, 2]));
    rescue.succeeded(save(&[0]));
    // No server that was declared lost responds with data, so there is no election to wait for.
    assert_eq!(
        rescue.outcome(),
        Ok(vec![move_aside(1), force_leader(0, &[1, 2])])
    );
    rescue.exhausted(move_aside(1));
    let replace_disk = Action::ReplaceDisk(name(1));
    assert_eq!(
        rescue.outcome(),
        Ok(vec![replace_disk, force_leader(0, &[1, 2])])
    );
}

#[test]
fn failed_fence_blocks_the_forced_leader_only_if_the_data_is_known_to_exist() {
    let mut view = leaderless(5);
    (2..5).for_each(|number| lose_disk(&mut view, number));
    let outcome = TestRescue::of(&view).exhausted(move_aside(1)).outcome();
    assert_eq!(outcome, Err(Needs::Operator));

    wipe_data(&mut view, 1);
    claim(&mut view.servers[1]).is_replaceable = true;
    let mut rescue = TestRescue::with(&view, &lost(&[1]));
    let outcome = rescue.exhausted(Action::ReplaceDisk(name(1))).outcome();
    assert_eq!(
        outcome,
        Ok(vec![save(&[0]), force_leader(0, &[1, 2, 3, 4])])
    );
}

#[test]
fn pod_that_has_just_started_or_is_terminating_is_not_fenced() {
    let state = PodState::Transitioning(String::new());
    for pod_age in [10, DAY] {
        let outcome = outcome_of(&two_slow_pods(&state, pod_age), &lost(&[1, 2]));
        assert_eq!(outcome, Err(Needs::Time), "{pod_age}");
    }
}

#[test]
fn server_is_emptied_only_beside_a_healthy_majority() {
    let no_commits: ViewChange = |it| {
        for number in [0, 2] {
            agent(it, number).commits_writes = Some(false);
        }
    };
    let has_non_voter: ViewChange = |it| {
        it.servers.push(server(it, 3));
        agent(it, 0).members = None;
        agent(it, 3).members = None;
        make_unresponsive(it, 2);
    };
    let has_diverged: ViewChange = |it| agent(it, 2).last_log = Some((2, 145));
    #[rustfmt::skip]
    assert_plans(&changed(healthy(3), |view| crash(view, 1, "")), &[
        ("a healthy majority", |_| (), &[1], Ok(vec![move_aside(1)])),
        ("the leader commits nothing", no_commits, &[1], Ok(vec![])),
        ("the quorum needs a lost server", |it| make_unresponsive(it, 2), &[1, 2], Ok(vec![])),
        ("the same, beside a non-voter", has_non_voter, &[1, 2], Ok(vec![])),
        ("the other follower has diverged", has_diverged, &[1], Ok(vec![])),
    ]);
    let is_empty: ViewChange = |it| {
        wipe_data(it, 2);
        agent(it, 0).members = None;
    };
    #[rustfmt::skip]
    assert_plans(&healthy(3), &[
        ("it has diverged", has_diverged, &[2], Ok(vec![move_aside(2)])),
        ("it is already empty", is_empty, &[2], Ok(vec![])),
    ]);
}

#[test]
fn emptied_server_bootstraps_by_the_template_unless_convene_overrides_that() {
    let has_own_setting: ViewChange = |it| {
        it.servers[1].disk = it.servers[0].disk.clone();
        it.servers[0].settings.bootstraps_alone = true;
    };
    let with_convene: ViewChange = |it| {
        set_expect_of_one(it);
        add_convene(it);
    };
    #[rustfmt::skip]
    assert_plans(&changed(healthy(3), |view| crash(view, 1, "")), &[
        ("the template has the setting", set_expect_of_one, &[1], Err(Needs::Operator)),
        ("only another server has it", has_own_setting, &[1], Ok(vec![move_aside(1)])),
        ("convene overrides it", with_convene, &[1], Ok(vec![move_aside(1)])),
    ]);
}
