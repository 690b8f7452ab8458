//! Tests the rules for a cluster that accepts writes again.

use crate::fixtures::*;
use crate::rules::health::SERF_FAILED;
use convene_cluster::model::CatalogNode;

#[test]
fn cluster_is_unhealthy_while_most_servers_with_data_are_unscheduled() {
    let mut view = two_clusters();
    (1..3).for_each(|number| stop(&mut view, number, PodState::Unscheduled(String::new())));
    assert_eq!(health_problems(&view, &RescueHistory::default()).len(), 2);
    // New PVCs have no data, so their unscheduled Pods are ignored.
    for server in &mut view.servers[1..] {
        claim(server).created = ago(DAY);
    }
    assert_eq!(health_problems(&view, &RescueHistory::default()).len(), 0);
}

#[test]
fn keeps_lost_voter_while_quorum_depends_on_its_replacement() {
    let mut view = changed(healthy(3), |view| wipe_data(view, 1));
    view.servers[2].node_id = Some(id(7));
    agent(&mut view, 0).members = None;
    assert_eq!(outcome(&view), Ok(vec![]));
    // The second voter still has its data, but has lost contact with the leader.
    let mut view = changed(healthy(3), |view| agent(view, 1).leader = None);
    view.servers[2].node_id = Some(id(7));
    assert_eq!(outcome(&view), Ok(vec![]));
}

#[test]
fn full_disk_blocks_unless_its_server_can_be_emptied_beside_a_leader() {
    let mut view = changed(healthy(3), |view| disk(view, 1).used_percent = Some(100));
    agent(&mut view, 1).leader = None;
    let no_leader: ViewChange = |it| {
        (0..3).for_each(|number| agent(it, number).leader = None);
        lose_disk(it, 2);
    };
    let is_isolated: ViewChange = |it| isolate(it, &[2]);
    #[rustfmt::skip]
    assert_plans(&view, &[
        ("declared lost", |_| (), &[1], Ok(vec![move_aside(1)])),
        ("not declared lost", is_isolated, &[], Ok(vec![])),
        ("no leader", no_leader, &[1], Ok(vec![])),
    ]);
}

/// Returns the catalog's entries for the first `count` servers.
fn catalog(count: usize) -> Option<Vec<CatalogNode>> {
    let node = |number| CatalogNode {
        id: id(number),
        node: name(number),
        address: ip(number).to_string(),
    };
    Some((0..count).map(node).collect())
}

/// Makes the leader's gossip pool list server 2 as failed.
fn list_as_failed(view: &mut View) {
    agent(view, 0).members.as_mut().unwrap()[2].status = SERF_FAILED;
}

#[test]
fn cleanup_spares_what_is_not_known_to_be_stale() {
    let has_pending_recovery: ViewChange = |it| {
        add_convene(it);
        disk(it, 1).has_peers_json = true;
    };
    let has_failed: ViewChange = |it| {
        list_as_failed(it);
        stop(it, 2, PodState::NodeUnreachable);
        it.servers[2].storage = Storage::Volume;
    };
    #[rustfmt::skip]
    assert_plans(&healthy(3), &[
        ("convene cancels its own recovery", has_pending_recovery, &[], Ok(vec![])),
        ("the catalog is current", |it| agent(it, 0).catalog = catalog(3), &[], Ok(vec![])),
        ("a failed server may return", has_failed, &[], Ok(vec![])),
        ("it is declared lost", has_failed, &[2], Ok(vec![Action::Prune(name(2))])),
    ]);
}

#[test]
fn acl_reset_is_planned_only_after_replacing_servers_and_without_a_token() {
    let force = || force_leader(0, &[1, 2]);
    let merge = Action::MergeSplit {
        servers: names(&[2]),
        to_suspend: Vec::new(),
        source: name(0),
    };
    type RescueChange = fn(&mut TestRescue);
    let has_failed: RescueChange =
        |it| _ = it.failed(force_leader(0, &[1, 2]), ActionErrorKind::Other);
    #[rustfmt::skip]
    let cases: [(_, _, RescueChange, _); 6] = [
        ("a forced leader", force(), |_| (), true),
        ("a merge", merge, |_| (), true),
        ("a failed attempt", save(&[0]), has_failed, false),
        ("the operator has a token", force(), |it| it.request.has_token = true, false),
        ("the rescue has created one", force(), |it| _ = it.succeeded(Action::NewToken), false),
        ("convene cleans up", force(), |it| add_convene(&mut it.view), false),
    ];
    for (case, action, change, expected) in cases {
        let view = changed(healthy(3), |view| agent(view, 0).is_write_denied = true);
        let mut rescue = TestRescue::of(&view);
        change(rescue.succeeded(action));
        assert_eq!(
            rescue.outcome() == Ok(vec![Action::NewToken]),
            expected,
            "{case}"
        );
    }
}

#[test]
fn full_disk_is_saved_but_never_written_to() {
    let view = changed(two_disks_lost(), |view| {
        disk(view, 0).used_percent = Some(100)
    });
    assert_eq!(outcome(&view), Ok(vec![save(&[0])]));
    let after_save = TestRescue::of(&view).succeeded(save(&[0])).outcome();
    assert_eq!(after_save, Err(Needs::Operator));
}

#[test]
fn cleans_up_after_lost_servers() {
    let view = changed(healthy(3), |view| disk(view, 1).has_peers_json = true);
    assert_eq!(outcome(&view), Ok(vec![Action::RemovePeersJson(name(1))]));
    let stale_entry = CatalogNode {
        id: id(7),
        node: name(2),
        address: "10.0.0.7".into(),
    };
    let view = changed(healthy(3), |view| {
        agent(view, 0).catalog = Some(vec![stale_entry])
    });
    assert_eq!(
        outcome(&view),
        Ok(vec![Action::ReplaceCatalogEntry(name(2))])
    );
    let view = changed(healthy(3), |view| view.servers[2].node_id = Some(id(7)));
    assert_eq!(
        outcome(&view),
        Ok(vec![save(&[0, 1, 2]), Action::RemovePeer(id(2))])
    );
}

#[test]
fn a_snapshot_is_restored_last_and_only_once() {
    let request = RescueRequest {
        restore: Some("backup.snap".into()),
        ..RescueRequest::default()
    };
    assert_eq!(
        outcome_of(&two_disks_lost(), &request),
        outcome(&two_disks_lost())
    );
    let one_is_unready = changed(healthy(3), |view| view.servers[1].is_ready = false);
    assert_eq!(outcome_of(&one_is_unready, &request), Ok(vec![]));
    let (view, mut history) = (healthy(3), RescueHistory::default());
    assert_eq!(
        outcome_of(&view, &request),
        Ok(vec![save(&[0, 1, 2]), Action::Restore])
    );
    history.record_attempt(save(&[0, 1, 2]), None, ago(90));
    history.record_attempt(force_leader(0, &[1, 2]), None, ago(80));
    // Applications may have written since the disks were saved, so each attempt to restore first
    // takes a snapshot into a new file.
    let steps = plan(&view, &request, &history);
    assert_eq!(steps.map(actions), Ok(vec![Action::Restore]));
    let snapshot_file = |history: &RescueHistory| {
        let (view, request, directory) = (&view, &request, "saved".as_ref());
        let commands = CommandBuilder {
            view,
            request,
            history,
            directory,
        };
        match commands.of(&Action::Restore).unwrap().as_slice() {
            [
                StepCommand::Snapshot { server, file, .. },
                StepCommand::Restore { .. },
            ] if *server == name(0) => file.clone(),
            other => panic!("{other:?}"),
        }
    };
    let first_file = snapshot_file(&history);
    let timeout = std::io::Error::other("no answer").into();
    history.record_attempt(Action::Restore, Some(timeout), ago(9));
    assert_ne!(snapshot_file(&history), first_file);
    history.record_attempt(Action::Restore, None, ago(0));
    assert_eq!(next(&view, &request, &history), RescueDecision::Healthy);
}

#[test]
fn healthy_only_if_applications_can_use_every_server() {
    let is_terminating: ViewChange =
        |it| it.servers[1].state = PodState::Transitioning(String::new());
    // The leader's log ends at index 100.
    #[rustfmt::skip]
    let cases: [(_, ViewChange, _); 10] = [
        ("not ready", |it| it.servers[1].is_ready = false, 1),
        ("terminating", is_terminating, 1),
        ("it commits nothing", |it| agent(it, 1).commits_writes = None, 1),
        ("diverged", |it| agent(it, 1).last_log = Some((2, 145)), 1),
        ("lagging", |it| agent(it, 1).last_log = Some((2, 55)), 0),
        ("a full disk", |it| disk(it, 1).used_percent = Some(100), 1),
        ("unscheduled", |it| stop(it, 1, PodState::Unscheduled(String::new())), 0),
        ("failed in gossip", list_as_failed, 1),
        ("missing from the catalog", |it| agent(it, 0).catalog = catalog(2), 1),
        ("in the catalog", |it| agent(it, 0).catalog = catalog(3), 0),
    ];
    for (case, change, expected) in cases {
        let problems = health_problems(&changed(healthy(3), change), &RescueHistory::default());
        assert_eq!(problems.len(), expected, "{case}: {problems:?}");
    }
}

#[test]
fn corrected_template_must_reach_every_pod_that_kubernetes_updates() {
    #[rustfmt::skip]
    let cases: [(_, _, ViewChange, _); 4] = [
        ("a rollout", Action::FixBootstrapExpect, |_| (), 1),
        ("the user's own rollout", save(&[0]), |_| (), 0),
        ("OnDelete", Action::FixBootstrapExpect, |it| it.rollout.is_on_delete = true, 0),
        ("a partition", Action::FixBootstrapExpect, |it| it.rollout.has_partition = true, 0),
    ];
    for (case, action, change, expected) in cases {
        let mut view = changed(healthy(3), change);
        view.servers[0].revision = Some("old".into());
        let problems = health_problems(&view, &TestRescue::of(&view).succeeded(action).history);
        assert_eq!(problems.len(), expected, "{case}");
    }
}

/// The fixture is the annotation as the first release wrote it. It must round-trip unchanged, so
/// that the first release can also read what this version writes.
#[test]
fn resumes_a_rescue_started_by_an_earlier_version() {
    let annotation = include_str!("tests/annotation.json");
    let mut view = healthy(3);
    (view.rescue_record, view.rollout.is_on_delete) =
        (Some(serde_json::from_str(annotation).unwrap()), true);
    assert_eq!(
        json!(view.rescue_record),
        serde_json::from_str::<Value>(annotation).unwrap()
    );
    assert_eq!(
        outcome(&view),
        Ok(vec![save(&[0, 1, 2]), Action::ResumeRollouts])
    );
    let resume = kubectl_calls(&view, &Action::ResumeRollouts).remove(0);
    assert!(resume.contains(r#""type":"RollingUpdate""#) && resume.contains(r#""partition":0"#));
    // The annotation records a forced leader, so a denied request makes the rescue plan a new
    // token.
    agent(&mut view, 0).is_write_denied = true;
    assert_eq!(outcome(&view), Ok(vec![Action::NewToken]));
    assert_eq!(gives_up(view), (2, Needs::Operator));
}

#[test]
fn followers_that_cannot_forward_requests_restart_one_at_a_time() {
    let mut view = healthy(3);
    for number in [1, 2] {
        let agent = agent(&mut view, number);
        (agent.is_leader_untracked, agent.commits_writes) = (true, None);
    }
    let expected = vec![save(&[0, 1, 2]), Action::Restart(names(&[1]))];
    assert_eq!(outcome(&view), Ok(expected));
    let restarts_second = || Ok(vec![Action::Restart(names(&[2]))]);
    #[rustfmt::skip]
    assert_plans(&view, &[
        ("the first would lose its data", |it| it.servers[1].storage = Storage::Container, &[], restarts_second()),
        ("the first may only lack gossip", |it| agent(it, 1).members = None, &[], restarts_second()),
    ]);
    // The quorum needs the second follower until the first is back.
    make_unresponsive(&mut view, 1);
    assert_eq!(outcome(&view), Ok(vec![]));
}

#[test]
fn snapshot_is_sent_only_once() {
    let request = RescueRequest {
        restore: Some("backup.snap".into()),
        ..RescueRequest::default()
    };
    for (kind, expected) in [
        (ActionErrorKind::RestoreSent, Err(Needs::Operator)),
        (ActionErrorKind::RestoreNotApplied, Err(Needs::Operator)),
        // The step failed before it had sent the snapshot.
        (ActionErrorKind::Other, Ok(vec![Action::Restore])),
    ] {
        let mut rescue = TestRescue::with(&healthy(3), &request);
        rescue
            .succeeded(save(&[0, 1, 2]))
            .failed(Action::Restore, kind);
        assert_eq!(rescue.outcome(), expected);
    }
}

#[test]
fn acls_are_bootstrapped_only_in_a_new_cluster_and_for_a_restore() {
    type RescueChange = fn(&mut TestRescue);
    #[rustfmt::skip]
    let cases: [(_, RescueChange, _); 4] = [
        ("a new cluster", |_| (), vec![Action::BootstrapAcls, Action::Restore]),
        ("a wrong token", |it| agent(&mut it.view, 0).needs_acl_bootstrap = false, vec![Action::Restore]),
        ("no token", |it| it.request.has_token = false, vec![Action::Restore]),
        ("no restore", |it| it.request.restore = None, vec![]),
    ];
    for (case, change, expected) in cases {
        let mut rescue = TestRescue::of(&healthy(3));
        let leader = agent(&mut rescue.view, 0);
        (leader.is_write_denied, leader.needs_acl_bootstrap) = (true, true);
        (rescue.request.has_token, rescue.request.restore) = (true, Some("backup.snap".into()));
        change(rescue.succeeded(save(&[0, 1, 2])));
        assert_eq!(rescue.outcome(), Ok(expected), "{case}");
    }
}
