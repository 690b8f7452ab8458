//! Tests behavior common to all rescue rules: saves, consent, commands and the printed plan.

use super::fixtures::*;
use super::gitops::GitOpsController;
use super::text;
use convene_cluster::model::WriteAvailability;
use convene_cluster::status;

#[test]
fn healthy_cluster_needs_no_steps() {
    let view = healthy(3);
    assert_eq!(
        next(&view, &RescueRequest::default(), &RescueHistory::default()),
        RescueDecision::Healthy
    );
    assert_eq!(view.writes(), WriteAvailability::Accepted);
}

#[test]
fn saves_uncompressed_data_even_from_unresponsive_agents() {
    let mut view = changed(healthy(5), |view| isolate(view, &[4]));
    make_unresponsive(&mut view, 1);
    hide_disk(&mut view, 2);
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1, 3, 4]), join(&[4], 0)]));
    let StepCommand::Save(archives) = commands(&view, &save(&[0, 1])).remove(0) else {
        panic!()
    };
    let files = Vec::from_iter(archives.iter().map(|it| it.file.to_str().unwrap()));
    assert_eq!(files, ["saved/consul-0.tar", "saved/consul-1.tar"]);
    assert!(archives[1].arguments.concat().contains("tar c -h raft"));
}

#[test]
fn unreadable_disk_is_not_skipped_before_a_destructive_step() {
    let mut view = changed(healthy(3), |view| crash(view, 1, ""));
    hide_disk(&mut view, 2);
    assert_eq!(
        outcome_of(&view, &lost(&[1])),
        Ok(vec![save(&[0, 2]), move_aside(1)])
    );
}

#[test]
fn emptied_server_is_saved_unless_it_follows_the_leader() {
    for (leader, saved) in [(Some(socket(0)), &[0, 2][..]), (None, &[0, 1, 2])] {
        let mut view = changed(healthy(3), |view| isolate(view, &[2]));
        agent(&mut view, 1).leader = leader;
        let outcome = TestRescue::of(&view).succeeded(move_aside(1)).outcome();
        assert_eq!(outcome, Ok(vec![save(saved), join(&[2], 0)]));
    }
}

#[test]
fn lost_flag_applies_until_the_data_was_moved_aside() {
    let view = changed(healthy(3), |view| crash(view, 1, ""));
    let mut rescue = TestRescue::with(&view, &lost(&[1]));
    rescue
        .succeeded(save(&[0, 2]))
        .failed(move_aside(1), ActionErrorKind::Other);
    assert_eq!(rescue.outcome(), Ok(vec![move_aside(1)]));
    // The server has replicated the leader's data, and has crashed again.
    rescue.history.attempts.pop();
    assert_eq!(rescue.succeeded(move_aside(1)).outcome(), Ok(vec![]));
}

#[test]
fn step_is_repeated_only_after_it_has_failed_or_had_time_to_take_effect() {
    let force = || force_leader(0, &[1, 2]);
    let mut rescue = TestRescue::of(&two_disks_lost());
    rescue
        .succeeded(save(&[0]))
        .failed(force(), ActionErrorKind::Other);
    assert_eq!(rescue.wait().0, 0);
    rescue.history.attempts.pop();
    let (seconds, step) = rescue.succeeded(force()).wait();
    assert_eq!((seconds, step.unwrap().action), (60, force()));
}

#[test]
fn rescue_does_not_give_up_while_a_restarted_server_looks_broken() {
    let mut rescue = TestRescue::of(&two_disks_lost());
    rescue
        .succeeded(save(&[0]))
        .succeeded(force_leader(0, &[1, 2]));
    crash(&mut rescue.view, 0, "");
    let (seconds, result) = rescue.wait();
    assert_eq!((seconds, result.unwrap_err().needs), (60, Needs::Operator));
}

#[test]
fn rescue_stops_if_its_steps_never_end() {
    let mut rescue = TestRescue::of(&two_disks_lost());
    for number in 0..60 {
        rescue
            .history
            .record_attempt(Action::Prune(name(number)), None, ago(10));
    }
    assert_eq!(rescue.next_step(), Err(Needs::Operator));
}

#[test]
fn run_counts_as_read_only_until_it_attempts_a_change() {
    let mut rescue = TestRescue::of(&two_disks_lost());
    assert!(!rescue.history.is_read_only_so_far());
    assert!(rescue.succeeded(save(&[0])).history.is_read_only_so_far());
    rescue.failed(force_leader(0, &[1, 2]), ActionErrorKind::Other);
    assert!(!rescue.history.is_read_only_so_far());
}

#[test]
fn failed_save_blocks_all_changes() {
    let mut rescue = TestRescue::of(&two_disks_lost());
    for _ in 0..2 {
        assert_eq!(rescue.outcome().unwrap()[0], save(&[0]));
        rescue.failed(save(&[0]), ActionErrorKind::Other);
    }
    let blocker = rescue.plan().unwrap_err();
    assert_eq!(blocker.needs, Needs::Operator);
    assert_eq!(
        Ok(actions(blocker.manual_steps)),
        outcome(&two_disks_lost())
    );
}

#[test]
fn loss_not_shown_in_initial_plan_requires_a_flag() {
    let scaled_down = changed(leaderless(3), |view| scale(view, 1));
    let [three_lost, four_lost] = [2..5, 1..5].map(|numbers| {
        changed(leaderless(5), |view| {
            numbers.for_each(|number| lose_disk(view, number))
        })
    });
    let lose_writes = Some(Consent::LoseWrites);
    // The view for the initial plan, a later view, the consent flag, and the expected result.
    for (initial_view, later_view, consent, expected) in [
        (&scaled_down, &two_disks_lost(), None, Err(Needs::Operator)),
        (&scaled_down, &two_disks_lost(), lose_writes, Ok(())),
        (&three_lost, &three_lost, None, Ok(())),
        (&three_lost, &four_lost, None, Err(Needs::Operator)),
        (&three_lost, &four_lost, lose_writes, Ok(())),
        (&three_lost, &two_clusters(), None, Err(Needs::Operator)),
    ] {
        let mut rescue = TestRescue::with(initial_view, &allowing(consent));
        rescue.view = later_view.clone();
        assert_eq!(rescue.next_step().map(drop), expected);
    }
}

#[test]
fn pauses_gitops_controller_before_changing_stateful_set() {
    let managed_by = |label: &str| {
        changed(healthy(3), |view| {
            view.objects.metadata.labels = Some([(label.into(), "app".into())].into())
        })
    };
    let flux_calls = kubectl_calls(
        &managed_by("kustomize.toolkit.fluxcd.io/name"),
        &Action::Scale(3),
    );
    assert!(
        flux_calls[0].contains("reconcile=disabled") && flux_calls[1].starts_with("scale "),
        "{flux_calls:?}"
    );
    let argo_commands = commands(
        &managed_by("argocd.argoproj.io/instance"),
        &Action::Scale(3),
    );
    assert!(
        matches!(&argo_commands[0], StepCommand::Hint(hint) if hint.contains("argocd app set app "))
    );
}

#[test]
fn gitops_commands_quote_names_and_contexts() {
    for annotation in [
        "argocd.argoproj.io/tracking-id",
        "helm.toolkit.fluxcd.io/name",
        "kustomize.toolkit.fluxcd.io/name",
    ] {
        let mut view = healthy(3);
        view.kubectl.context = Some("a b".into());
        view.objects.metadata.annotations = Some([(annotation.into(), "a b".into())].into());
        let controller = GitOpsController::of(&view).unwrap();
        let pause = controller.pause_arguments(&view).err();
        for command in pause.into_iter().chain([controller.resume_command(&view)]) {
            assert!(command.contains("a b'"), "{command}");
        }
    }
}

#[test]
fn kubectl_delete_is_non_interactive_where_supported() {
    let mut view = changed(healthy(3), |view| crash(view, 1, ""));
    let actions = [
        roll_back(&[2]),
        Action::RecreatePod(name(1)),
        Action::RemoveMarker,
        Action::MoveDataAside(name(1)),
        Action::ReplaceDisk(name(1)),
    ];
    for supports_interactive in [false, true] {
        view.kubectl.supports_interactive = supports_interactive;
        let calls = actions
            .iter()
            .flat_map(|action| kubectl_calls(&view, action));
        let has_flag_per_delete: Vec<_> = calls
            .filter(|call| call.starts_with("delete "))
            .map(|call| call.ends_with(" --interactive=false"))
            .collect();
        assert_eq!(has_flag_per_delete, [supports_interactive; 6]);
    }
}

/// Runs the last script of an action in a data directory, with a `sync` that always fails. Returns
/// the paths that existed when they were synced, followed by `kill` if the agent was signalled.
fn synced_paths(action: &Action) -> String {
    let root = tempfile::tempdir().unwrap();
    let view = two_disks_lost();
    let Some(StepCommand::Kubectl { arguments, .. } | StepCommand::KillAgent(arguments)) =
        commands(&view, action).pop()
    else {
        panic!("{action:?}")
    };
    let script = arguments.iter().find(|it| it.starts_with("cd ")).unwrap();
    let setup = r#"mkdir -p raft/snapshots/1-1-1 raft.snapshot/2-9-1 raft.new/raft serf
        touch raft/snapshots/1-1-1/for-recovery raft.snapshot/2-9-1/state.bin serf/local.keyring
        cd() { :; }; kill() { echo kill; }; sync() { for f; do ls -d "$f"; done; false; }"#;
    let output = std::process::Command::new("sh")
        .args(["-c", &format!("{setup}\n{script}"), "PEERS"])
        .current_dir(root.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    printed.trim().replace('\n', " ")
}

#[test]
fn changes_to_a_volume_are_synced_before_the_agent_is_stopped() {
    let merge = Action::MergeSplit {
        servers: names(&[0]),
        to_suspend: Vec::new(),
        source: name(1),
    };
    let remove_file = Action::RemoveFile {
        server: name(0),
        file: "serf/local.keyring",
    };
    for (action, expected) in [
        (
            force_leader(0, &[1, 2]),
            "raft/peers.info raft/peers.new raft kill",
        ),
        (
            force_leader_with_snapshot(),
            "raft/peers.info raft/peers.new raft.snapshot/2-9-1/state.bin raft.snapshot/2-9-1 \
             raft/snapshots raft kill",
        ),
        (move_aside(0), ". kill"),
        (merge, ". kill"),
        (remove_file, "serf kill"),
        (Action::MoveKeyringAside(name(0)), "serf kill"),
        (Action::RemovePeersJson(name(0)), "raft/snapshots raft"),
    ] {
        assert_eq!(synced_paths(&action), expected, "{action:?}");
    }
}

/// Any other command that exits with 137 was cut short, such as the one that unpacks a copy.
#[test]
fn only_commands_that_kill_the_agent_may_end_with_their_container() {
    let merge = Action::MergeSplit {
        servers: names(&[0]),
        to_suspend: names(&[0]),
        source: name(1),
    };
    let check = Action::CheckRecovery {
        server: name(0),
        lost: Vec::new(),
    };
    let waiting: ViewChange = |it| it.servers[0].lacks_agent = true;
    #[rustfmt::skip]
    let cases: [(_, ViewChange, &[bool]); 8] = [
        (merge, |_| (), &[false, false, true]),
        (snapshot_from_log_copy(), |_| (), &[false, false]),
        (check, add_convene, &[false]),
        (force_leader(0, &[1, 2]), add_convene, &[true]),
        (force_leader(0, &[1, 2]), |_| (), &[true]),
        (Action::Restart(names(&[0])), |_| (), &[true]),
        (move_aside(0), |_| (), &[true]),
        (move_aside(0), waiting, &[false]),
    ];
    for (action, change, expected) in cases {
        let commands = commands(&changed(two_disks_lost(), change), &action);
        let kills = commands
            .iter()
            .map(|it| matches!(it, StepCommand::KillAgent(_)));
        assert_eq!(Vec::from_iter(kills), expected, "{action:?}");
    }
}

#[test]
fn shell_block_is_commented_out_after_first_non_shell_command() {
    let view = changed(healthy(3), |view| crash(view, 1, ""));
    let block = text::shell_block(&commands(&view, &Action::MoveDataAside(name(1))));
    assert!(block.contains("kubectl"), "{block}");
    assert!(block.lines().all(|line| line.trim().starts_with('#')));
}

/// The runbook shows the plan without its commands.
#[test]
fn the_plan_in_the_runbook_is_up_to_date() {
    let view = with_consul_1_22(two_disks_lost());
    let mut lines = vec![status::summary_with_header(&view)];
    for (number, step) in (1..).zip(TestRescue::of(&view).plan().unwrap()) {
        let text = text::step(number, &step, &commands(&view, &step.action));
        assert!(
            text.lines()
                .all(|line| line.len() <= convene_report::terminal::MAX_COLUMNS),
            "{text}"
        );
        lines.push(text::step(number, &step, &[]));
    }
    assert_matches_runbook("convene rescue --namespace=consul", &lines.join("\n"));
}

#[test]
fn slow_pod_in_a_working_cluster_suggests_a_retry() {
    let [.., creating] = slow_states();
    let view = changed(healthy(3), |view| replace_pod(view, 2, &creating, 200));
    assert_eq!(gives_up(view).1, Needs::Time);
}

#[test]
fn helper_pod_inherits_server_resources_and_service_account() {
    let server_resources = json!({"requests": {"cpu": "50m"}});
    for (has_limit_range, inherits_resources) in
        [(Some(true), true), (None, true), (Some(false), false)]
    {
        let mut view = healthy(3);
        view.objects.has_limit_range = has_limit_range;
        view.edit_container(|it| it.resources = typed(server_resources.clone()));
        view.edit_pod_spec(|it| it.service_account_name = Some("servers".into()));
        let pod = created_pod(&view, &save_stopped(2));
        let resources = &pod["spec"]["containers"][0]["resources"];
        assert!(resources.is_object(), "{pod}");
        assert_eq!(*resources == server_resources, inherits_resources);
        assert_eq!(pod["spec"]["serviceAccountName"], "servers");
    }
}

#[test]
fn copies_of_the_template_keep_unknown_fields() {
    let mut view = healthy(3);
    let volume = json!({"name": "tls", "futureSource": {}});
    view.edit_json(|json| {
        let spec = &mut json["template"]["spec"];
        spec["volumes"] = json!([{"name": "data", "emptyDir": {}}, volume]);
        spec["containers"][0]["futureField"] = json!(true);
        spec["containers"][0]["args"] = json!(["agent", "-bootstrap-expect=1"]);
    });
    let mut template = view.objects.manifest.json()["template"].clone();

    let claim = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data-consul-1"}});
    assert_eq!(
        created_pod(&view, &Action::CreatePod(name(1)))["spec"],
        json!({
            "containers": template["spec"]["containers"], "volumes": [volume, claim],
            "hostname": "consul-1", "subdomain": "consul",
        })
    );

    template["spec"]["containers"][0]["args"][1] = json!("-bootstrap-expect=3");
    let patch = commands(&view, &Action::FixBootstrapExpect).remove(1);
    assert!(
        matches!(&patch, StepCommand::Write { content, .. } if content["spec"]["template"] == template),
        "{patch:?}"
    );
}

/// Other versions of convene read these names from the annotation.
#[test]
fn milestones_keep_their_stored_names() {
    use super::action::Milestone::*;
    assert_eq!(
        [
            MergeSplit,
            Start,
            Keyring,
            RollBack,
            ForceLeader,
            BootstrapExpect
        ]
        .map(|it| it.stored_name()),
        ["Adopt", "Start", "Keyring", "Undo", "Lead", "Expect"]
    );
}
