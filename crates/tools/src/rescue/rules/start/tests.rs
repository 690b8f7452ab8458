//! Tests the rules that start servers.

use crate::rescue::fixtures::*;

#[test]
fn removes_only_a_file_identified_by_the_agent_log() {
    let removed = |message: &str| outcome(&changed(healthy(3), |view| crash(view, 1, message)));
    let remove = |file| {
        let server = name(1);
        Ok(vec![save(&[0, 2]), Action::RemoveFile { server, file }])
    };
    assert_eq!(
        removed("refusing to rejoin cluster because server has been offline"),
        remove("server_metadata.json")
    );
    assert_eq!(
        removed("Failed to start Raft: recovery failed to parse peers.json"),
        remove("raft/peers.json")
    );
    // The kubelet may just be delaying the restart that reads a new peers.json.
    assert_eq!(removed("SIGQUIT: quit"), Ok(vec![]));
    let unlisted = changed(healthy(3), |view| {
        crash(view, 1, "refusing to rejoin cluster");
        [0, 2]
            .into_iter()
            .for_each(|number| set_voters(agent(view, number), &[0, 2]));
    });
    assert_eq!(outcome(&unlisted), Ok(vec![]));
    // The server was a voter until this rescue brought the leader back.
    let mut rescue = TestRescue::of(&leaderless(3));
    rescue.view = unlisted;
    assert_eq!(rescue.outcome(), remove("server_metadata.json"));
    // The election finishes while a view is being collected: no response reports the leader yet,
    // but the voter is gone.
    let torn = changed(leaderless(3), |view| {
        (0..3).for_each(|number| set_voters(agent(view, number), &[0, 2]));
    });
    rescue.history.observe(&torn);
    assert_eq!(rescue.outcome(), remove("server_metadata.json"));
    // A second such view shows that the server was removed before any election.
    rescue.history.observe(&torn);
    assert_eq!(rescue.outcome(), Ok(vec![]));
}

#[test]
fn scales_up_only_to_start_voters() {
    assert_eq!(
        outcome(&changed(leaderless(3), |view| scale(view, 1))),
        Ok(vec![save(&[0]), stopped(1), stopped(2), Action::Scale(3)])
    );
    let alone = changed(leaderless(3), |view| {
        scale(view, 1);
        set_voters(agent(view, 0), &[0]);
    });
    assert_eq!(outcome(&alone), Ok(vec![]));
    // No server reports the Raft configuration.
    assert_eq!(
        outcome(&changed(alone, |view| make_unresponsive(view, 0))),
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
    let gap = changed(leaderless(5), |view| {
        scale(view, 1);
        set_voters(agent(view, 0), &[0, 3, 4]);
    });
    assert_eq!(outcome(&gap), Err(Needs::Operator));
}

#[test]
fn creates_pods_that_the_controller_holds_back() {
    let view = changed(leaderless(3), |view| stop(view, 1, PodState::Missing));
    assert_eq!(
        outcome(&view),
        Ok(vec![save(&[0, 2]), stopped(1), Action::CreatePod(name(1))])
    );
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
    let apart = "2 node(s) didn't match pod anti-affinity rules";
    let on = |node: &str| Known::Is(Some(node.to_owned()));
    for (why, nodes, is_placed) in [
        (apart, Known::Is(None), true),
        (apart, on("node-0"), true),
        (apart, on("node-2"), false),
        (apart, Known::default(), true),
        (
            "anti-affinity rules, 1 node(s) had volume node affinity conflict",
            Known::default(),
            false,
        ),
        ("3 Insufficient cpu", Known::Is(None), false),
    ] {
        let mut view = changed(leaderless(3), |view| lose(view, 1));
        stop(&mut view, 2, PodState::Unscheduled(why.into()));
        (
            claim(&mut view.servers[0]).nodes,
            claim(&mut view.servers[2]).nodes,
        ) = (on("node-0"), nodes);
        let place = Ok(vec![
            save(&[0]),
            Action::BindPod {
                server: name(2),
                node: "node-0".into(),
            },
        ]);
        assert_eq!(
            outcome(&view),
            if is_placed {
                place
            } else {
                Err(Needs::Operator)
            },
            "{why}"
        );
    }
}

#[test]
fn agents_restart_when_their_full_disks_have_space_again() {
    let rotate = "[ERROR] agent.server.raft.logstore.wal: rotate error: no space left on device";
    let sealed = "[ERROR] agent.server.raft: failed to commit logs: error=\"segment is sealed\"";
    let restarted = Ok(vec![save(&[0, 1, 2]), Action::Restart(names(&[0, 1]))]);
    let only_saved = Ok(vec![save(&[0, 1, 2])]);
    for (lines, free, expected) in [
        (&[(200, sealed)][..], 80 * MB, &restarted),
        (&[(9, rotate), (5, sealed)], 80 * MB, &restarted),
        (&[(5, sealed)], 20 * MB, &only_saved),
        (
            &[(9, sealed), (5, "==> Starting Consul agent...")],
            80 * MB,
            &Ok(vec![]),
        ),
    ] {
        let mut view = leaderless(3);
        for number in 0..2 {
            logs(&mut view, number, lines);
            disk(&mut view, number).free = Some(free);
        }
        assert_eq!(outcome(&view), *expected, "{lines:?} {free}");
    }
    // These restarts would lose the data, or force a leader.
    let mut view = leaderless(3);
    (0..2).for_each(|number| logs(&mut view, number, &[(5, sealed)]));
    view.servers[0].storage = Storage::Container;
    disk(&mut view, 1).has_peers_json = true;
    assert_eq!(gives_up(view), (10, Needs::Operator));
}

#[test]
fn starts_stopped_server_unsaved_only_if_its_volume_is_unmountable() {
    let view = changed(leaderless(3), |view| scale(view, 1));
    for (kind, attempts_at, expected) in [
        (ActionErrorKind::NotMounted, 1, Ok(vec![Action::Scale(3)])),
        (
            ActionErrorKind::Other,
            1,
            Ok(vec![stopped(2), Action::Scale(3)]),
        ),
        (ActionErrorKind::Other, 2, Err(Needs::Operator)),
    ] {
        let mut rescue = TestRescue::of(&view);
        rescue.succeeded(save(&[0])).succeeded(stopped(1));
        for _ in 0..attempts_at {
            rescue.failed(stopped(2), kind);
        }
        assert_eq!(rescue.outcome(), expected);
    }
    let commands = commands(&view, &stopped(2));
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
