//! A rescue beside Pods that Kubernetes is still working on, and in a namespace with policies.

use super::*;

/// Each way in which a Pod can be slow.
fn waits() -> [PodState; 3] {
    [
        PodState::Unscheduled("Insufficient cpu".into()),
        PodState::Changing("starts".into()),
        PodState::Down("is in ContainerCreating".into()),
    ]
}

/// Replaces a server's Pod by one that has been in this state for so many seconds.
fn replace(view: &mut ClusterView, number: usize, state: &PodState, seconds: i64) {
    stop(view, number, state.clone());
    let server = &mut view.servers[number];
    (server.starts, server.created) = (0, Some(ago(seconds)));
}

fn without_two(state: &PodState, seconds: i64) -> ClusterView {
    changed(leaderless(3), |view| {
        (1..3).for_each(|number| replace(view, number, state, seconds));
    })
}

#[test]
fn a_slow_rollout_is_taken_back_only_after_ten_minutes() {
    let rollout = |state: &PodState, seconds| {
        changed(healthy(3), |view| {
            view.rollout.current = Some("old".into());
            (0..2).for_each(|number| view.servers[number].revision = Some("old".into()));
            replace(view, 2, state, seconds);
        })
    };
    for state in waits() {
        assert_eq!(stops(rollout(&state, 200)).1, Needs::Time, "{state:?}");
    }
    let undoes = |view: &ClusterView| {
        let actions = outcome(view).unwrap_or_default();
        actions.iter().any(|it| matches!(it, Action::Undo { .. }))
    };
    let [unscheduled, _, creating] = waits();
    assert!(undoes(&rollout(&unscheduled, 600)) && undoes(&rollout(&creating, 600)));
    let crashed = changed(rollout(&creating, 20), |view| view.servers[2].starts = 2);
    assert!(undoes(&crashed));
}

#[test]
fn a_slow_disk_is_offered_as_lost_only_after_ten_minutes() {
    for state in waits() {
        let view = without_two(&state, 200);
        assert!(!advice(&view).contains("--lost"));
        assert_eq!(stops(view).1, Needs::Time, "{state:?}");
    }
    let [.., creating] = waits();
    assert!(advice(&without_two(&creating, 600)).contains("--lost="));
}

#[test]
fn a_person_can_give_up_a_slow_disk() {
    for state in waits() {
        let actions = outcome_of(&without_two(&state, 40), &lost(&[1, 2])).unwrap();
        assert!(matches!(actions.last(), Some(Action::Lead { .. })));
    }
}

#[test]
fn one_slow_pod_beside_a_leader_ends_with_try_again() {
    let [.., creating] = waits();
    let view = changed(healthy(3), |view| replace(view, 2, &creating, 200));
    assert_eq!(stops(view).1, Needs::Time);
}

#[test]
fn a_pod_is_not_placed_while_an_autoscaler_brings_its_node() {
    let mut view = without_two(&PodState::Unscheduled("anti-affinity".into()), 60);
    let actions = outcome(&view).unwrap();
    assert!(matches!(actions.last(), Some(Action::Place { .. })));
    let event = json!([{"metadata": {}, "involvedObject": {}, "reason": "TriggeredScaleUp"}]);
    for server in &mut view.servers {
        server.notices = serde_json::from_value(event.clone()).unwrap();
    }
    assert_eq!(outcome(&view), Err(Needs::Time));
}

#[test]
fn the_saving_pod_fits_the_policies_that_the_server_fits() {
    let own = json!({"requests": {"cpu": "50m"}});
    for (has_limit_range, is_own) in [(Some(true), true), (None, true), (Some(false), false)] {
        let mut view = healthy(3);
        view.objects.has_limit_range = has_limit_range;
        view.objects.container.resources = serde_json::from_value(own.clone()).unwrap();
        view.objects.pod_spec.service_account_name = Some("servers".into());
        let commands = commands(&view, &stopped(2));
        let Command::Write { content: pod, .. } = &commands[0] else {
            panic!("{commands:?}")
        };
        assert_eq!(pod["spec"]["containers"][0]["resources"] == own, is_own);
        assert_eq!(pod["spec"]["serviceAccountName"], "servers");
    }
}

#[test]
fn no_pod_is_started_beside_one_whose_claim_allows_no_second() {
    let mut view = healthy(3);
    crash(&mut view, 2, "refusing to rejoin cluster");
    let actions = outcome(&view).unwrap();
    assert!(matches!(actions.last(), Some(Action::RemoveFile { .. })));
    let claims = json!([{
        "metadata": {"name": "data-consul-2"}, "spec": {"accessModes": ["ReadWriteOncePod"]},
    }]);
    view.objects.claims = Known::Is(serde_json::from_value(claims).unwrap());
    assert_eq!(outcome(&view), Err(Needs::Person));
    let actions = outcome_of(&view, &lost(&[2])).unwrap();
    assert_eq!(actions.last(), Some(&Action::ReplaceDisk(name(2))));
}
