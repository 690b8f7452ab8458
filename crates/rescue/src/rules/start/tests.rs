//! Tests the rules that start servers.

use crate::fixtures::*;

#[test]
fn removes_only_a_file_identified_by_the_agent_log() {
    let outcome_after_crash =
        |message: &str| outcome(&changed(healthy(3), |view| crash(view, 1, message)));
    let removal_plan = |file| {
        let server = name(1);
        Ok(vec![save(&[0, 2]), Action::RemoveFile { server, file }])
    };
    assert_eq!(
        outcome_after_crash("refusing to rejoin cluster because server has been offline"),
        removal_plan("server_metadata.json")
    );
    assert_eq!(
        outcome_after_crash("Failed to start Raft: recovery failed to parse peers.json"),
        removal_plan("raft/peers.json")
    );
    // Other exits remove nothing: the kubelet may just be delaying the restart that reads a new
    // peers.json.
    assert_eq!(outcome_after_crash("SIGQUIT: quit"), Ok(vec![]));
    let no_longer_voter = changed(healthy(3), |view| {
        crash(view, 1, "refusing to rejoin cluster");
        [0, 2]
            .into_iter()
            .for_each(|number| set_voters(agent(view, number), &[0, 2]));
    });
    assert_eq!(outcome(&no_longer_voter), Ok(vec![]));
    // The server was a voter until this rescue brought the leader back.
    let mut rescue = TestRescue::of(&leaderless(3));
    rescue.view = no_longer_voter;
    assert_eq!(rescue.outcome(), removal_plan("server_metadata.json"));
    // The election finishes while a view is being collected: no response reports the leader yet,
    // but server 1 is already missing from the voters. It still counts as a former voter.
    let inconsistent_view = changed(leaderless(3), |view| {
        (0..3).for_each(|number| set_voters(agent(view, number), &[0, 2]));
    });
    rescue.history.observe(&inconsistent_view);
    assert_eq!(rescue.outcome(), removal_plan("server_metadata.json"));
    // A second such view shows that the server was removed before any election, so its file is no
    // longer removed.
    rescue.history.observe(&inconsistent_view);
    assert_eq!(rescue.outcome(), Ok(vec![]));
}

#[test]
fn scales_up_only_to_start_voters() {
    assert_eq!(
        outcome(&changed(leaderless(3), |view| scale(view, 1))),
        Ok(vec![
            save(&[0]),
            save_stopped(1),
            save_stopped(2),
            Action::Scale(3)
        ])
    );
    let only_voter = changed(leaderless(3), |view| {
        scale(view, 1);
        set_voters(agent(view, 0), &[0]);
    });
    assert_eq!(outcome(&only_voter), Ok(vec![]));
    // No server reports the Raft configuration.
    assert_eq!(
        outcome(&changed(only_voter, |view| make_unresponsive(view, 0))),
        Err(Needs::Operator)
    );
    assert_eq!(
        outcome(&changed(leaderless(3), |view| scale(view, 0))),
        Ok(vec![Action::Scale(1)])
    );
    // The servers within the replica count are a majority.
    assert_eq!(
        outcome(&changed(leaderless(5), |view| scale(view, 3))),
        Ok(vec![])
    );
    let non_voters_between = changed(leaderless(5), |view| {
        scale(view, 1);
        set_voters(agent(view, 0), &[0, 3, 4]);
    });
    assert_eq!(outcome(&non_voters_between), Err(Needs::Operator));
    let mut non_voters_beyond = changed(leaderless(5), |view| scale(view, 1));
    set_voters(agent(&mut non_voters_beyond, 0), &[0, 1, 2]);
    assert_eq!(
        outcome(&non_voters_beyond).unwrap().pop(),
        Some(Action::Scale(3))
    );
}

#[test]
fn starts_nothing_that_is_not_needed_or_may_be_stale() {
    const OFFLINE: &str = "refusing to rejoin cluster";
    let has_recovered: ViewChange = |it| {
        set_log(it, 1, &[(5, "recovery failed to parse peers.json")]);
    };
    let is_unscheduled: ViewChange =
        |it| stop(it, 1, PodState::Unscheduled("anti-affinity".into()));
    let is_sealed: ViewChange = |it| {
        set_log(
            it,
            1,
            &[(5, "failed to commit logs: error=\"segment is sealed\"")],
        );
        disk(it, 1).free = Some(80 * MB);
        agent(it, 1).leader = None;
    };
    #[rustfmt::skip]
    assert_plans(&healthy(3), &[
        ("the agent has started since", has_recovered, &[], Ok(vec![])),
        ("offline, and declared lost", |it| crash(it, 1, OFFLINE), &[1], Ok(vec![move_aside(1)])),
        ("sealed, and declared lost", is_sealed, &[1], Ok(vec![move_aside(1)])),
        ("a missing Pod", |it| stop(it, 1, PodState::Missing), &[], Ok(vec![])),
        ("an unscheduled Pod", is_unscheduled, &[], Ok(vec![])),
    ]);
    // The leader has not yet noticed the scale-down.
    assert_eq!(
        outcome(&changed(healthy(3), |view| scale(view, 1))),
        Ok(vec![])
    );
}

#[test]
fn starting_an_unread_log_is_a_risk_only_without_a_leader() {
    let rejects_metadata: ViewChange = |it| crash(it, 2, "refusing to rejoin cluster");
    let has_failed_rollout: ViewChange = |it| {
        crash(it, 2, "");
        it.rollout.current = Some("old".into());
        (0..2).for_each(|number| it.servers[number].revision = Some("old".into()));
    };
    for change in [rejects_metadata, has_failed_rollout] {
        assert_eq!(last_step_loss(&changed(healthy(3), change)), Loss::Nothing);
        let loss = last_step_loss(&changed(leaderless(3), change));
        assert!(matches!(loss, Loss::Unverified(_)), "{loss:?}");
    }
}

#[test]
fn helper_pod_changes_only_a_volume_that_the_server_has_mounted() {
    let mut view = changed(healthy(3), |view| crash(view, 1, ""));
    let replaces_disk = || Ok(vec![Action::ReplaceDisk(name(1))]);
    view.objects.claims = Known::Is(typed(json!([
        {"metadata": {"name": "data-consul-1"}, "spec": {"accessModes": ["ReadWriteOnce"]}},
        {"metadata": {"name": "data-consul-2"}, "spec": {"accessModes": ["ReadWriteOncePod"]}},
    ])));
    #[rustfmt::skip]
    assert_plans(&view, &[
        ("it was mounted", |_| (), &[1], Ok(vec![move_aside(1)])),
        ("it never was", |it| it.servers[1].start_count = 0, &[1], replaces_disk()),
        ("the data is in the Pod", |it| it.servers[1].storage = Storage::Pod, &[1], replaces_disk()),
    ]);
}

#[test]
fn new_cluster_is_scaled_up_only_if_no_volume_can_have_data() {
    let mut view = changed(leaderless(3), |view| scale(view, 0));
    view.outside_replica_range.remove(0);
    assert_eq!(outcome(&view), Err(Needs::Operator));
    view.outside_replica_range.clear();
    view.objects.claims = Known::Is(Vec::new());
    #[rustfmt::skip]
    assert_plans(&view, &[
        ("there is no PVC", |_| (), &[], Ok(vec![Action::Scale(3)])),
        ("the PVCs cannot be listed", |it| it.objects.claims = Known::default(), &[], Ok(vec![Action::Scale(1)])),
        ("the volumes are not PVCs", |it| it.has_claim_templates = false, &[], Ok(vec![Action::Scale(1)])),
    ]);
}

#[test]
fn pod_is_not_bound_to_a_node_that_may_lack_its_data() {
    let mut view = changed(leaderless(3), |view| lose_disk(view, 1));
    stop(
        &mut view,
        2,
        PodState::Unscheduled("topology spread".into()),
    );
    let bind = Action::BindPod {
        server: name(2),
        node: "node-0".into(),
    };
    #[rustfmt::skip]
    assert_plans(&view, &[
        ("a network volume", |_| (), &[], Ok(vec![bind])),
        ("an unbound PVC", |it| claim(&mut it.servers[2]).volume = None, &[], Err(Needs::Operator)),
        ("a hostPath volume", |it| it.servers[2].storage = Storage::Volume, &[], Err(Needs::Operator)),
    ]);
}

#[test]
fn creates_pods_that_the_controller_holds_back() {
    let view = changed(leaderless(3), |view| stop(view, 1, PodState::Missing));
    assert_eq!(
        outcome(&view),
        Ok(vec![
            save(&[0, 2]),
            save_stopped(1),
            Action::CreatePod(name(1))
        ])
    );
    let without_pvc = changed(view.clone(), |view| {
        view.servers[1].storage = Storage::ClaimGone
    });
    assert_eq!(outcome(&without_pvc), Ok(vec![]));
    let pod = created_pod(&view, &Action::CreatePod(name(1)));
    assert_eq!(pod["metadata"]["name"], "consul-1");
    assert_eq!(pod["metadata"]["labels"]["app"], "consul");
    assert_eq!(
        pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"],
        "data-consul-1"
    );
    assert!(!pod["spec"]["containers"][0]["readinessProbe"].is_null());
}

#[test]
fn binds_pod_only_to_a_node_that_can_mount_its_volume() {
    let anti_affinity = "2 node(s) didn't match pod anti-affinity rules";
    let pinned_to = |node: &str| Known::Is(Some(node.to_owned()));
    for (why, volume_nodes, is_bound) in [
        (anti_affinity, Known::Is(None), true),
        (anti_affinity, pinned_to("node-0"), true),
        (anti_affinity, pinned_to("node-2"), false),
        (anti_affinity, Known::default(), true),
        (
            "anti-affinity rules, 1 node(s) had volume node affinity conflict",
            Known::default(),
            false,
        ),
        ("3 Insufficient cpu", Known::Is(None), false),
    ] {
        let mut view = changed(leaderless(3), |view| lose_disk(view, 1));
        stop(&mut view, 2, PodState::Unscheduled(why.into()));
        (
            claim(&mut view.servers[0]).nodes,
            claim(&mut view.servers[2]).nodes,
        ) = (pinned_to("node-0"), volume_nodes);
        let bind_plan = Ok(vec![
            save(&[0]),
            Action::BindPod {
                server: name(2),
                node: "node-0".into(),
            },
        ]);
        assert_eq!(
            outcome(&view),
            if is_bound {
                bind_plan
            } else {
                Err(Needs::Operator)
            },
            "{why}"
        );
    }
}

#[test]
fn agents_restart_when_their_full_disks_have_space_again() {
    let rotate_error =
        "[ERROR] agent.server.raft.logstore.wal: rotate error: no space left on device";
    let sealed_error =
        "[ERROR] agent.server.raft: failed to commit logs: error=\"segment is sealed\"";
    let restart_plan = Ok(vec![save(&[0, 1, 2]), Action::Restart(names(&[0, 1]))]);
    let save_only_plan = Ok(vec![save(&[0, 1, 2])]);
    // The agents' log lines, each with its age in seconds, the free disk space, and the plan.
    for (lines, free, expected) in [
        (&[(200, sealed_error)][..], 80 * MB, &restart_plan),
        (
            &[(9, rotate_error), (5, sealed_error)],
            80 * MB,
            &restart_plan,
        ),
        (&[(5, sealed_error)], 20 * MB, &save_only_plan),
        (
            &[(9, sealed_error), (5, "==> Starting Consul agent...")],
            80 * MB,
            &Ok(vec![]),
        ),
    ] {
        let mut view = leaderless(3);
        for number in 0..2 {
            set_log(&mut view, number, lines);
            disk(&mut view, number).free = Some(free);
        }
        assert_eq!(outcome(&view), *expected, "{lines:?} {free}");
    }
    // Neither agent is restarted: server 0 would lose its data, and server 1 would apply its
    // `peers.json`.
    let mut view = leaderless(3);
    (0..2).for_each(|number| set_log(&mut view, number, &[(5, sealed_error)]));
    view.servers[0].storage = Storage::Container;
    disk(&mut view, 1).has_peers_json = true;
    assert_eq!(gives_up(view), (10, Needs::Operator));
}

#[test]
fn starts_server_without_saving_its_data_only_if_its_volume_is_unmountable() {
    let view = changed(leaderless(3), |view| scale(view, 1));
    for (kind, failure_count, expected) in [
        (ActionErrorKind::NotMounted, 1, Ok(vec![Action::Scale(3)])),
        (
            ActionErrorKind::Other,
            1,
            Ok(vec![save_stopped(2), Action::Scale(3)]),
        ),
        (ActionErrorKind::Other, 2, Err(Needs::Operator)),
    ] {
        let mut rescue = TestRescue::of(&view);
        rescue.succeeded(save(&[0])).succeeded(save_stopped(1));
        for _ in 0..failure_count {
            rescue.failed(save_stopped(2), kind);
        }
        assert_eq!(rescue.outcome(), expected);
    }
    let commands = commands(&view, &save_stopped(2));
    let [
        StepCommand::Write { content: pod, .. },
        ..,
        StepCommand::CleanUp(_),
    ] = &commands[..]
    else {
        panic!("{commands:?}")
    };
    let claim = &pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"];
    assert_eq!(
        (claim, &pod["metadata"]["labels"]),
        (&json!("data-consul-2"), &Value::Null)
    );
}

#[test]
fn does_not_bind_pod_while_an_autoscaler_adds_a_node() {
    let mut view = two_slow_pods(&PodState::Unscheduled("anti-affinity".into()), 60);
    let actions = outcome(&view).unwrap();
    assert!(matches!(actions.last(), Some(Action::BindPod { .. })));
    let event = json!([{"metadata": {}, "involvedObject": {}, "reason": "TriggeredScaleUp"}]);
    for server in &mut view.servers {
        server.normal_events = typed(event.clone());
    }
    assert_eq!(outcome(&view), Err(Needs::Time));
}

#[test]
fn starts_no_helper_pod_for_a_read_write_once_pod_pvc() {
    let mut view = healthy(3);
    crash(&mut view, 2, "refusing to rejoin cluster");
    let actions = outcome(&view).unwrap();
    assert!(matches!(actions.last(), Some(Action::RemoveFile { .. })));
    let claims = json!([{
        "metadata": {"name": "data-consul-2"}, "spec": {"accessModes": ["ReadWriteOncePod"]},
    }]);
    view.objects.claims = Known::Is(typed(claims));
    assert_eq!(outcome(&view), Err(Needs::Operator));
    let actions = outcome_of(&view, &lost(&[2])).unwrap();
    assert_eq!(actions.last(), Some(&Action::ReplaceDisk(name(2))));
}

#[test]
fn advice_never_deletes_a_shared_pvc() {
    let mut view = changed(healthy(3), |view| scale(view, 2));
    let suggests_pvcs = |view: &View| {
        let commands = CommandBuilder {
            view,
            request: &RescueRequest::default(),
            history: &RescueHistory::default(),
            directory: "saved".as_ref(),
        };
        let advice = crate::text::prevention_advice(&commands, 2).unwrap();
        advice.contains("PVC")
    };
    assert!(suggests_pvcs(&view));
    view.edit_json(|json| {
        json["volumeClaimTemplates"] = json!([]);
        json["template"]["spec"]["volumes"] =
            json!([{"name": "data", "persistentVolumeClaim": {"claimName": "shared"}}]);
    });
    assert!(!suggests_pvcs(&view));
}
