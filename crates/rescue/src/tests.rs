//! Tests behavior common to all rescue rules: saves, consent, commands and the printed plan.

use super::fixtures::*;
use super::gitops::GitOpsController;
use super::text;
use convene_doctor::cluster::WriteAvailability;
use convene_doctor::show;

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
    view.servers[2].disk = Known::Unknown("no shell".into());
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1, 3, 4]), join(&[4], 0)]));
    let StepCommand::Save(archives) = commands(&view, &save(&[0, 1])).remove(0) else {
        panic!()
    };
    let files = Vec::from_iter(archives.iter().map(|it| it.file.to_str().unwrap()));
    assert_eq!(files, ["saved/consul-0.tar", "saved/consul-1.tar"]);
    assert!(archives[1].arguments.concat().contains("tar c -h raft"));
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
    let mut lines = vec![show::status_with_header(&view)];
    for (number, step) in (1..).zip(TestRescue::of(&view).plan().unwrap()) {
        let text = text::step(number, &step, &commands(&view, &step.action));
        assert!(
            text.lines().all(|line| line.len() <= show::COLUMNS),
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
        view.objects.container.resources = typed(server_resources.clone());
        view.objects.pod_spec.service_account_name = Some("servers".into());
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
    let spec = &mut view.objects.spec_json["template"]["spec"];
    let volume = json!({"name": "tls", "futureSource": {}});
    spec["volumes"] = json!([{"name": "data", "emptyDir": {}}, volume]);
    spec["containers"][0]["futureField"] = json!(true);
    spec["containers"][0]["args"] = json!(["agent", "-bootstrap-expect=1"]);
    let mut template = view.objects.spec_json["template"].clone();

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
