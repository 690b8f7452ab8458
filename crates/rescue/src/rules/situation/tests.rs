//! Tests when data counts as present, lost or unknown.

use crate::fixtures::*;
use convene_cluster::collect::pod::attribute_exit_to_rescue;
use convene_cluster::model::{InitContainer, RaftRole};

/// Records that the server's container terminated `seconds_ago`, after running for `run_seconds`.
fn record_termination(
    view: &mut View,
    number: usize,
    code: i32,
    reason: &str,
    seconds_ago: i64,
    run_seconds: i64,
) {
    crash(view, number, "");
    let termination = json!({"exitCode": code, "reason": reason, "startedAt": ago(seconds_ago + run_seconds), "finishedAt": ago(seconds_ago)});
    let status = json!({
        "name": "consul", "image": "", "imageID": "", "ready": false, "restartCount": 4,
        "lastState": {"terminated": termination},
    });
    let pod = view.servers[number].pod.as_mut().unwrap();
    pod.status = typed(json!({"containerStatuses": [status]}));
}

#[test]
fn unresponsive_server_is_neither_present_nor_lost() {
    let one_unresponsive = changed(leaderless(3), |view| {
        make_unresponsive(view, 1);
        lose_disk(view, 2);
    });
    assert_eq!(gives_up(one_unresponsive.clone()), (60, Needs::Operator));
    let disk_forbidden = changed(one_unresponsive, |view| {
        view.servers[1].disk = Known::Unknown("forbidden".into())
    });
    assert_eq!(gives_up(disk_forbidden), (60, Needs::Connectivity));
    assert_eq!(
        outcome(&changed(two_clusters(), |view| make_unresponsive(view, 2))),
        Err(Needs::Operator)
    );
}

#[test]
fn empty_directory_counts_as_lost_only_on_a_new_pvc() {
    // The ages in seconds of the PVC, the Pod and the node ID, the container's start count, and
    // whether the data counts as lost.
    for (claim_age, pod_age, node_id_age, start_count, is_lost) in [
        (100, 100, 90, 1, true),
        // The Pod has been replaced since.
        (1000, 100, 990, 1, true),
        (100 * DAY + 5, 100, 90, 1, false),
        // The disk was replaced a day ago, and is not mounted today.
        (DAY, 100, 90, 1, false),
        (DAY, DAY, 90, 2, false),
        // With OrderedReady, this PVC is created after the first server has started, so it is newer
        // without being a replacement.
        (100 * DAY - 5, 100, 100 * DAY - 30, 1, false),
    ] {
        let mut view = two_disks_lost();
        claim(&mut view.servers[1]).created = ago(claim_age);
        (view.servers[1].created, view.servers[1].start_count) = (Some(ago(pod_age)), start_count);
        disk(&mut view, 1).first_start = Some(ago(node_id_age));
        let force_plan = Ok(vec![save(&[0]), force_leader(0, &[1, 2])]);
        let expected = if is_lost {
            force_plan.clone()
        } else {
            Err(Needs::Operator)
        };
        assert_eq!(
            outcome(&view),
            expected,
            "{claim_age} {pod_age} {node_id_age} {start_count}"
        );
        // In every case, the data counts as lost with `--lost`, or if an earlier rescue has moved
        // it aside.
        assert_eq!(outcome_of(&view, &lost(&[1])), force_plan);
        disk(&mut view, 1).has_pre_rescue_raft_dir = true;
        assert_eq!(outcome(&view), force_plan);
    }
}

#[test]
fn unused_new_pvc_counts_as_lost_unless_restored_from_a_source() {
    let mut view = two_disks_lost();
    stop(
        &mut view,
        2,
        PodState::Unscheduled("Insufficient cpu".into()),
    );
    assert_eq!(
        outcome(&view),
        Ok(vec![save(&[0]), force_leader(0, &[1, 2])])
    );
    claim(&mut view.servers[2]).has_source = true;
    assert_eq!(outcome(&view), Err(Needs::Time));
    view.now = seconds_later(600);
    assert_eq!(outcome(&view), Err(Needs::Operator));
}

#[test]
fn lost_flag_does_not_apply_to_data_received_later() {
    let (mut view, request) = (leaderless(3), lost(&[1, 2]));
    (1..3).for_each(|number| wipe_data(&mut view, number));
    let mut rescue = TestRescue::with(&view, &request);
    (rescue.view, rescue.history.leader_seen_at) = (leaderless(3), ago(60));
    assert_eq!(rescue.outcome(), Ok(vec![]));
    // `--lost` does not affect a healthy server either.
    assert_eq!(outcome_of(&healthy(3), &request), Ok(vec![]));
}

#[test]
fn no_cluster_is_bootstrapped_while_data_declared_lost_is_running() {
    let mut view = two_disks_lost();
    isolate(&mut view, &[0, 1, 2]);
    assert_eq!(outcome_of(&view, &lost(&[0])), Err(Needs::Operator));
}

#[test]
fn backup_is_no_reason_to_declare_unreachable_servers_lost() {
    let mut view = healthy(3);
    (0..3).for_each(|number| make_unresponsive(&mut view, number));
    let with_backup = RescueRequest {
        restore: Some("backup.snap".into()),
        ..RescueRequest::default()
    };
    let refusal = TestRescue::with(&view, &with_backup).plan().unwrap_err();
    assert!(!refusal.advice.contains("--lost"), "{refusal:?}");
}

#[test]
fn lost_flag_is_not_suggested_for_a_crash_with_a_known_cause() {
    let suggests_lost = |mut view: View, change: fn(&mut View, usize)| {
        let down_servers = if view.accepts_writes() { 2..3 } else { 1..3 };
        down_servers.for_each(|number| change(&mut view, number));
        advice(&view).contains("--lost=")
    };
    let unexplained_crash: fn(&mut View, usize) =
        |view, number| record_termination(view, number, 1, "Error", 9, 1);
    assert!(suggests_lost(leaderless(3), unexplained_crash));
    let explained_crashes: [fn(&mut View, usize); 2] = [
        |view, number| record_termination(view, number, 137, "OOMKilled", 9, 9),
        |view, number| crash(view, number, "flag provided but not defined: -x"),
    ];
    for change in explained_crashes {
        assert!(!suggests_lost(healthy(3), change) && !suggests_lost(leaderless(3), change));
    }
}

#[test]
fn waits_for_an_agent_restarted_by_an_earlier_run() {
    // The earlier rescue took its last step 21 s ago. It counts as the cause only of an exit at
    // about that time that was neither a crash at startup nor an OOM kill.
    for (code, reason, seconds_ago, run_seconds, expected) in [
        (2, "Error", 20, DAY, Needs::Time),
        (2, "Error", 20, 1, Needs::Operator),
        (2, "Error", 900, DAY, Needs::Operator),
        (137, "OOMKilled", 20, DAY, Needs::Operator),
    ] {
        let mut view = changed(two_disks_lost(), |view| {
            record_termination(view, 0, code, reason, seconds_ago, run_seconds)
        });
        attribute_exit_to_rescue(&mut view.servers[0], "consul", ago(21));
        assert_eq!(
            outcome(&view),
            Err(expected),
            "{code} {seconds_ago} {run_seconds}"
        );
    }
}

/// Without a token, neither the gossip members nor the Raft configuration can be read.
#[test]
fn identifies_voters_from_disk_when_acls_deny_access() {
    let without_token = |mut view: View| {
        for number in 0..3 {
            let agent = agent(&mut view, number);
            (agent.raft, agent.members, agent.keys) = (None, None, None);
        }
        view
    };
    let view = without_token(healthy(3));
    let roles: Vec<_> = view
        .servers
        .iter()
        .map(|server| view.role(server))
        .collect();
    assert_eq!(roles, [RaftRole::Leader, RaftRole::Voter, RaftRole::Voter]);
    let mut view = without_token(two_disks_lost());
    // Without a token, the version of Consul is unknown, so the plan assumes a version that drops
    // log entries during a recovery, and takes a snapshot first.
    let (snapshot, force) = (snapshot_from_log_copy(), force_leader_with_snapshot());
    assert_eq!(outcome(&view), Ok(vec![save(&[0]), snapshot, force]));
    // An address used by two servers identifies neither.
    disk(&mut view, 0)
        .members
        .insert("other".into(), vec![ip(1)]);
    assert_eq!(outcome(&view), Err(Needs::Operator));
}

#[test]
fn lost_flag_is_not_suggested_for_a_pod_blocked_by_another_cause() {
    let suggests_lost = |change: &dyn Fn(&mut Server)| {
        let mut view = leaderless(3);
        for number in 1..3 {
            stop(
                &mut view,
                number,
                PodState::Down("is in ContainerCreating".into()),
            );
            view.servers[number].start_count = 0;
            change(&mut view.servers[number]);
        }
        advice(&view).contains("--lost=")
    };
    for (reason, message, is_suggested) in [
        (
            "FailedMount",
            r#"failed for volume "certs" : secret "certs" not found"#,
            false,
        ),
        (
            "FailedMount",
            r#"failed for volume "a" : configmap "a" not found"#,
            false,
        ),
        ("FailedCreatePodSandBox", "no IP addresses available", false),
        (
            "FailedAttachVolume",
            r#"failed for volume "pv-1" : disk "d" not found"#,
            true,
        ),
    ] {
        let event =
            json!([{"metadata": {}, "involvedObject": {}, "reason": reason, "message": message}]);
        let events = Known::Is(serde_json::from_value::<Vec<_>>(event).unwrap());
        assert_eq!(
            suggests_lost(&|server| server.warning_events = events.clone()),
            is_suggested,
            "{message}"
        );
    }
    assert!(!suggests_lost(
        &|server| server.init = Some(InitContainer::default())
    ));
    assert!(!suggests_lost(
        &|server| server.state = PodState::Unscheduled("Insufficient cpu".into())
    ));
}

#[test]
fn lost_flag_is_suggested_for_a_slow_disk_only_after_ten_minutes() {
    for state in slow_states() {
        let view = two_slow_pods(&state, 200);
        assert!(!advice(&view).contains("--lost"));
        assert_eq!(gives_up(view).1, Needs::Time, "{state:?}");
    }
    let [.., creating] = slow_states();
    assert!(advice(&two_slow_pods(&creating, 600)).contains("--lost="));
}

#[test]
fn operator_can_declare_a_slow_disk_lost() {
    for state in slow_states() {
        let actions = outcome_of(&two_slow_pods(&state, 40), &lost(&[1, 2])).unwrap();
        assert!(matches!(actions.last(), Some(Action::ForceLeader { .. })));
    }
}

#[test]
fn memory_limit_is_mentioned_only_if_the_rescue_stops() {
    use crate::text::{after_stop, before_plan};
    let mut view = healthy(3);
    record_termination(&mut view, 2, 137, "OOMKilled", 9, 9);
    let outputs = [
        before_plan(&view, true),
        before_plan(&view, false),
        after_stop(&view),
    ];
    assert_eq!(
        outputs.map(|it| it.contains("OutOfMemory")),
        [false, true, true]
    );
}

#[test]
fn resumed_rescue_spares_the_new_data_of_an_emptied_server_for_an_hour() {
    let by_address = RescueRequest {
        lost: [ip(2).to_string()].into(),
        ..RescueRequest::default()
    };
    for request in [lost(&[2]), by_address] {
        for (emptied, age, is_spared) in [(2, 3500, true), (2, 3600, false), (1, 60, false)] {
            let mut view = changed(healthy(3), |view| make_unresponsive(view, 2));
            view.rescue_record = Some(convene_cluster::model::RescueRecord {
                at: ago(age),
                emptied: [name(emptied)].into(),
                ..Default::default()
            });
            let history = begin(&view, &request);
            let planned = plan(&view, &request, &history).map(actions).unwrap();
            assert_eq!(
                planned.contains(&Action::MoveDataAside(name(2))),
                !is_spared,
                "{emptied} {age}"
            );
            let warnings = crate::text::about_earlier_run(&view, &request, &history);
            assert_eq!(
                warnings.concat().contains("2026-12-22T12:01:40Z"),
                is_spared
            );
        }
    }
}
