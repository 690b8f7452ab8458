//! Tests behavior common to all rescue rules: saves, consent, commands and the printed plan.

use super::fixtures::*;
use super::text;
use crate::cluster::Writes;
use crate::show;

#[test]
fn a_healthy_cluster_needs_nothing() {
    let view = healthy(3);
    assert_eq!(
        next(&view, &Request::default(), &History::default()),
        Next::Healthy
    );
    assert_eq!(view.writes(), Writes::Accepted);
}

#[test]
fn data_is_saved_without_gzip_and_also_without_an_answer() {
    let mut view = changed(healthy(5), |view| isolate(view, &[4]));
    silence(&mut view, 1);
    view.servers[2].disk = Known::Unknown("no shell".into());
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1, 3, 4]), join(&[4], 0)]));
    let Command::Save(archives) = commands(&view, &save(&[0, 1])).remove(0) else {
        panic!()
    };
    let files = Vec::from_iter(archives.iter().map(|it| it.file.to_str().unwrap()));
    assert_eq!(files, ["saved/consul-0.tar", "saved/consul-1.tar"]);
    assert!(archives[1].arguments.concat().contains("tar c raft"));
}

#[test]
fn if_the_data_cannot_be_saved_nothing_changes() {
    let mut rescue = Rescue::of(&two_disks());
    for _ in 0..2 {
        assert_eq!(rescue.outcome().unwrap()[0], save(&[0]));
        rescue.failed(save(&[0]), FailureKind::Other);
    }
    let obstacle = rescue.plan().unwrap_err();
    assert_eq!(obstacle.needs, Needs::Person);
    assert_eq!(Ok(actions(obstacle.by_hand)), outcome(&two_disks()));
}

#[test]
fn a_loss_that_the_plan_did_not_show_needs_a_flag() {
    let scaled_down = changed(leaderless(3), |view| scale(view, 1));
    let [three_lost, four_lost] = [2..5, 1..5].map(|numbers| {
        changed(leaderless(5), |view| {
            numbers.for_each(|number| lose(view, number))
        })
    });
    let flag = Some(Consent::LoseWrites);
    // The view for the initial plan, a later view, the consent flag, and the expected result.
    for (first, later, allowed, expected) in [
        (&scaled_down, &two_disks(), None, Err(Needs::Person)),
        (&scaled_down, &two_disks(), flag, Ok(())),
        (&three_lost, &three_lost, None, Ok(())),
        (&three_lost, &four_lost, None, Err(Needs::Person)),
        (&three_lost, &four_lost, flag, Ok(())),
    ] {
        let mut rescue = Rescue::with(first, &allowing(allowed));
        rescue.view = later.clone();
        assert_eq!(rescue.next_step().map(drop), expected);
    }
}

#[test]
fn who_manages_the_stateful_set_is_paused_before_it_changes() {
    let managed = |label: &str| {
        changed(healthy(3), |view| {
            view.objects.metadata.labels = Some([(label.into(), "app".into())].into())
        })
    };
    let flux = kubectls(
        &managed("kustomize.toolkit.fluxcd.io/name"),
        &Action::Scale(3),
    );
    assert!(
        flux[0].contains("reconcile=disabled") && flux[1].starts_with("scale "),
        "{flux:?}"
    );
    let argo = commands(&managed("argocd.argoproj.io/instance"), &Action::Scale(3));
    assert!(matches!(&argo[0], Command::Hint(hint) if hint.contains("argocd app set app ")));
}

#[test]
fn kubectl_deletes_without_a_question_where_it_could_ask_one() {
    let mut view = changed(healthy(3), |view| crash(view, 1, ""));
    let actions = [
        undo(&[2]),
        Action::Renew(name(1)),
        Action::RemoveMarker,
        Action::SetAside(name(1)),
        Action::ReplaceDisk(name(1)),
    ];
    for knows_interactive in [false, true] {
        view.kubectl.knows_interactive = knows_interactive;
        let calls = actions.iter().flat_map(|action| kubectls(&view, action));
        let flags: Vec<_> = calls
            .filter(|call| call.starts_with("delete "))
            .map(|call| call.ends_with(" --interactive=false"))
            .collect();
        assert_eq!(flags, [knows_interactive; 6]);
    }
}

#[test]
fn nothing_can_be_pasted_after_a_command_that_a_shell_cannot_run() {
    let view = changed(healthy(3), |view| crash(view, 1, ""));
    let block = text::block(&commands(&view, &Action::SetAside(name(1))));
    assert!(block.contains("kubectl"), "{block}");
    assert!(block.lines().all(|line| line.trim().starts_with('#')));
}

/// The runbook shows the plan without its commands.
#[test]
fn the_plan_in_the_runbook_is_up_to_date() {
    let view = with_1_22(two_disks());
    let mut lines = vec![show::placed_picture(&view)];
    for (number, step) in (1..).zip(Rescue::of(&view).plan().unwrap()) {
        let text = text::step(number, &step, &commands(&view, &step.action));
        assert!(
            text.lines().all(|line| line.len() <= show::COLUMNS),
            "{text}"
        );
        lines.push(text::step(number, &step, &[]));
    }
    compare_with_manual("convene rescue --namespace=consul", &lines.join("\n"));
}

#[test]
fn one_slow_pod_beside_a_leader_ends_with_try_again() {
    let [.., creating] = waits();
    let view = changed(healthy(3), |view| replace(view, 2, &creating, 200));
    assert_eq!(stops(view).1, Needs::Time);
}

#[test]
fn the_saving_pod_fits_the_policies_that_the_server_fits() {
    let own = json!({"requests": {"cpu": "50m"}});
    for (has_limit_range, is_own) in [(Some(true), true), (None, true), (Some(false), false)] {
        let mut view = healthy(3);
        view.objects.has_limit_range = has_limit_range;
        view.objects.container.resources = typed(own.clone());
        view.objects.pod_spec.service_account_name = Some("servers".into());
        let pod = created_pod(&view, &stopped(2));
        let resources = &pod["spec"]["containers"][0]["resources"];
        assert!(resources.is_object(), "{pod}");
        assert_eq!(*resources == own, is_own);
        assert_eq!(pod["spec"]["serviceAccountName"], "servers");
    }
}
