//! Tests the rules that roll back a rollout and correct `bootstrap_expect`.

use super::replace_expect_of_one;
use crate::fixtures::*;
use convene_cluster::model::RescueRecord;

#[test]
fn rolls_back_only_a_rollout_in_progress() {
    let completed_rollout = changed(healthy(3), |view| crash(view, 2, ""));
    assert_eq!(outcome(&completed_rollout), Ok(vec![]));
    let mut view = completed_rollout;
    (view.servers[0].revision, view.servers[1].revision) = (Some("old".into()), Some("old".into()));
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1]), roll_back(&[2])]));
    // The new revision works on another server.
    assert_eq!(
        outcome(&changed(view.clone(), |view| view.servers[1].revision =
            Some("new".into()))),
        Ok(vec![])
    );
    assert_eq!(
        outcome(&changed(view.clone(), |view| view.servers[2].storage = Storage::Pod)),
        Err(Needs::Operator)
    );
    // The last change is the rescue's own correction of `bootstrap_expect`, so it is kept.
    view.rescue_record = Some(RescueRecord {
        done: ["Expect".to_owned()].into(),
        ..RescueRecord::default()
    });
    assert_eq!(outcome(&view), Ok(vec![]));

    let mut all_crash = changed(healthy(3), |view| {
        (0..3).for_each(|number| crash(view, number, ""))
    });
    assert_eq!(outcome(&all_crash), Err(Needs::Operator));
    all_crash.rollout.current = Some("old".into());
    assert_eq!(outcome(&all_crash), Ok(vec![roll_back(&[0, 1, 2])]));
    // With `OnDelete`, the rollout counts as complete once no Pod has the old revision.
    all_crash.rollout.is_on_delete = true;
    assert_eq!(outcome(&all_crash), Err(Needs::Operator));
}

#[test]
fn rules_wait_for_rolled_back_pods_in_place_of_kubectl() {
    let mut view = changed(healthy(3), |view| {
        (0..3).for_each(|number| crash(view, number, ""))
    });
    let delete = commands(&view, &roll_back(&[0, 1, 2])).pop();
    let Some(StepCommand::Kubectl { arguments, .. }) = delete else {
        panic!("{delete:?}");
    };
    assert!(arguments.contains(&"--wait=false".to_owned()));

    for server in &mut view.servers {
        server.state = PodState::Transitioning("is terminating".into());
    }
    view.rollout.current = Some("old".into());
    // The StatefulSet's status may not show the rollback yet.
    for newest in ["new", "old"] {
        view.rollout.newest = Some(newest.into());
        assert_eq!(outcome(&view), Err(Needs::Time), "{newest}");
    }
}

#[test]
fn rolls_back_a_slow_rollout_only_after_ten_minutes() {
    let rollout = |state: &PodState, seconds| {
        changed(healthy(3), |view| {
            view.rollout.current = Some("old".into());
            (0..2).for_each(|number| view.servers[number].revision = Some("old".into()));
            replace_pod(view, 2, state, seconds);
        })
    };
    for state in slow_states() {
        assert_eq!(gives_up(rollout(&state, 200)).1, Needs::Time, "{state:?}");
    }
    let rolls_back = |view: &View| {
        let actions = outcome(view).unwrap_or_default();
        actions
            .iter()
            .any(|it| matches!(it, Action::RollBack { .. }))
    };
    let [unscheduled, _, creating] = slow_states();
    assert!(rolls_back(&rollout(&unscheduled, 600)) && rolls_back(&rollout(&creating, 600)));
    let crashed = changed(rollout(&creating, 20), |view| {
        view.servers[2].start_count = 2
    });
    assert!(rolls_back(&crashed));
}

#[test]
fn rollout_is_kept_while_its_servers_may_still_join() {
    let mut view = healthy(3);
    view.rollout.current = Some("old".into());
    (0..2).for_each(|number| view.servers[number].revision = Some("old".into()));
    agent(&mut view, 2).leader = None;
    let has_just_started: ViewChange = |it| it.servers[2].started = Some(ago(10));
    let has_wrong_datacenter: ViewChange = |it| {
        it.servers[2].started = Some(ago(10));
        set_log(
            it,
            2,
            &[(5, "Member 'consul-0' part of wrong datacenter 'dc1'")],
        );
    };
    let is_slow: ViewChange = |it| replace_pod(it, 2, &slow_states()[0], 200);
    let has_no_leader: ViewChange = |it| (0..2).for_each(|number| agent(it, number).leader = None);
    let rolls_back = || Ok(vec![roll_back(&[2])]);
    #[rustfmt::skip]
    assert_plans(&view, &[
        ("it has had time", |_| (), &[], rolls_back()),
        ("it has just started", has_just_started, &[], Err(Needs::Time)),
        ("it can never join", has_wrong_datacenter, &[], rolls_back()),
        ("its Pod is slow", is_slow, &[], Err(Needs::Time)),
        ("its data is the cause", |_| (), &[2], Ok(vec![move_aside(2)])),
        ("the old revision has no leader either", has_no_leader, &[], Ok(vec![])),
    ]);
}

/// Three servers with `bootstrap_expect=1`. The leader has added only server 1.
fn in_bootstrap_mode() -> View {
    let mut view = changed(healthy(3), set_expect_of_one);
    for number in 0..3 {
        view.servers[number].settings.bootstraps_alone = true;
        set_voters(agent(&mut view, number), &[0, 1]);
    }
    view
}

#[test]
fn pods_in_bootstrap_mode_are_recreated_only_if_that_is_needed_and_safe() {
    let all_vote: ViewChange =
        |it| (0..3).for_each(|number| set_voters(agent(it, number), &[0, 1, 2]));
    let only_leader_has_it: ViewChange = |it| {
        (1..3).for_each(|number| it.servers[number].settings.bootstraps_alone = false);
    };
    let only_voters_have_it: ViewChange = |it| it.servers[2].settings.bootstraps_alone = false;
    let no_commits: ViewChange =
        |it| (0..3).for_each(|number| agent(it, number).commits_writes = None);
    let is_in_config_file: ViewChange =
        |it| it.edit_container(|it| it.args = typed(json!(["agent"])));
    let has_one_revision: ViewChange = |it| {
        it.edit_container(|it| it.args = typed(json!(["agent"])));
        it.rollout.numbers.remove("old");
    };
    let recreates = |number| {
        Ok(vec![
            Action::FixBootstrapExpect,
            Action::RecreatePod(name(number)),
        ])
    };
    #[rustfmt::skip]
    assert_plans(&in_bootstrap_mode(), &[
        ("a non-voter goes first", |_| (), &[], recreates(2)),
        ("the leader goes last", only_voters_have_it, &[], recreates(1)),
        ("all vote", all_vote, &[], Ok(vec![])),
        ("one such server is allowed", only_leader_has_it, &[], Ok(vec![])),
        ("a Pod holds the data", |it| it.servers[1].storage = Storage::Pod, &[], Ok(vec![])),
        ("convene overrides the setting", add_convene, &[], Ok(vec![])),
        ("the leader may commit nothing", no_commits, &[], Ok(vec![])),
        ("the last change is rolled back", is_in_config_file, &[], recreates(2)),
        ("there is no change to roll back", has_one_revision, &[], Err(Needs::Operator)),
    ]);
}

#[test]
fn next_pod_is_recreated_only_once_the_previous_one_has_a_leader() {
    let mut rescue = TestRescue::of(&in_bootstrap_mode());
    rescue.view.objects.manifest = healthy(3).objects.manifest;
    rescue.view.servers[2].settings.bootstraps_alone = false;
    rescue
        .succeeded(save(&[0, 1, 2]))
        .succeeded(Action::FixBootstrapExpect)
        .succeeded(Action::RecreatePod(name(2)));
    assert_eq!(rescue.outcome(), Ok(vec![Action::RecreatePod(name(1))]));
    agent(&mut rescue.view, 2).leader = None;
    assert_eq!(rescue.outcome(), Err(Needs::Time));
}

#[test]
fn only_a_bootstrap_expect_of_one_is_corrected() {
    let correct_to_three = |template: Value| replace_expect_of_one(&template, 3);
    assert_eq!(
        correct_to_three(json!(["-bootstrap-expect=1"])),
        Some(json!(["-bootstrap-expect=3"]))
    );
    assert_eq!(
        correct_to_three(json!(["-bootstrap-expect", "1"])),
        Some(json!(["-bootstrap-expect", "3"]))
    );
    let config = json!("{\"bootstrap_expect\": 1, \"ui\": 1}");
    assert_eq!(
        correct_to_three(config),
        Some(json!("{\"bootstrap_expect\": 3, \"ui\": 1}"))
    );
    for template in [
        json!("-bootstrap-expect=13"),
        json!("-bootstrap -x=1"),
        json!("-expect=1"),
        json!("-bootstrap-expect=$EXPECT"),
    ] {
        assert_eq!(correct_to_three(template), None);
    }
}
