//! Runs the cases defined next to each check, and tests the properties that all checks share.

mod hidden_inputs;

use super::fixtures::*;
use super::*;
use convene_cluster::model::other_pods;
use convene_report::{Layout, Step};
use std::collections::BTreeSet;
use std::process::Command;

const CASES: &[&[CheckCase]] = &[
    agents::tests::CASES,
    applications::tests::CASES,
    auto_repair::tests::CASES,
    backups::tests::CASES,
    catalog::tests::CASES,
    clients::tests::CASES,
    role_coverage::tests::CASES,
    crashes::tests::CASES,
    certificates::tests::CASES,
    disks::tests::CASES,
    liveness::tests::CASES,
    exposure::tests::CASES,
    foreign::tests::CASES,
    host_path::tests::CASES,
    identity::tests::CASES,
    logs::tests::CASES,
    manifests::tests::CASES,
    name_collision::tests::CASES,
    namesake_service::tests::CASES,
    pods::tests::CASES,
    readiness::tests::CASES,
    secrets::tests::CASES,
    services::tests::CASES,
    setup::tests::CASES,
    wrong_answers::tests::CASES,
    zones::tests::CASES,
];
const FIXES: &[&[FixCase]] = &[
    agents::tests::FIXES,
    disks::tests::FIXES,
    logs::tests::FIXES,
    manifests::tests::FIXES,
    pods::tests::FIXES,
];

/// Returns one view for each fault in `CASES` and `FIXES`.
fn faulty_views() -> impl Iterator<Item = View> {
    let case_faults = CASES.concat().into_iter().map(|(_, change, _)| change);
    let fix_faults = FIXES.concat().into_iter().map(|(change, _)| change);
    case_faults
        .chain(fix_faults)
        .map(|change| changed(example_cluster(3), change))
}

#[test]
fn fixes_contain_expected_text() {
    for (change, expected) in FIXES.concat() {
        let view = changed(example_cluster(3), change);
        assert!(
            advises(&view, expected),
            "{expected}: {:?}",
            findings(&view)
        );
    }
}

#[test]
fn pasting_a_whole_fix_destroys_no_data() {
    for view in faulty_views() {
        let mut destructive = vec![
            "pvc/",
            "delete configmap",
            "kubectl taint",
            " --yes",
            " --lost",
            "foreground",
        ];
        if !view.keeps_data() {
            destructive.extend(["delete pod", "patch statefulset"]);
        }
        for (check, finding) in findings(&view) {
            let fix = finding.fix.to_string();
            let mut commands = fix.lines().filter(|line| !line.starts_with('#'));
            let destructive_command =
                commands.find(|line| destructive.iter().any(|fragment| line.contains(fragment)));
            assert_eq!(destructive_command, None, "{}", check.reason);
        }
    }
}

fn all_fixes() -> Vec<convene_report::Advice> {
    let views = faulty_views().chain(hidden_inputs::further_faults());
    let findings = views.flat_map(|view| findings(&view));
    findings.map(|(_, finding)| finding.fix).collect()
}

#[test]
fn every_fix_is_valid_shell_syntax() {
    let mut script = String::new();
    for step in all_fixes().iter().flat_map(|fix| fix.steps()) {
        let (Step::Prose(text)
        | Step::Example(text)
        | Step::Command(text)
        | Step::Destructive(text)) = step;
        if matches!(step, Step::Command(_) | Step::Destructive(_)) {
            assert!(!text.contains(" # "), "{text}");
            script += &format!("{text}\n");
        }
        // Interactive zsh takes `#` for a command, which fails. So what follows `&&` does not run,
        // and what follows `|` gets no input, but another operator or an open quote has an effect.
        let unquoted: String = text.split('\'').step_by(2).collect();
        match step {
            Step::Command(_) => {}
            Step::Destructive(_) => assert!(!unquoted.contains([';', '`', '(', '>']), "{text}"),
            Step::Prose(_) | Step::Example(_) => {
                assert!(
                    !text.contains(['`', ';', '&', '|', '(', '<', '>']),
                    "{text}"
                );
                assert!(
                    !text.starts_with(['#', '\n']) && !text.starts_with("kubectl"),
                    "{text}"
                );
                for quote in ['\'', '"'] {
                    assert!(text.matches(quote).count().is_multiple_of(2), "{text}");
                }
            }
        }
    }
    let syntax_check = Command::new("sh").args(["-n", "-c", &script]).output();
    let message = String::from_utf8(syntax_check.unwrap().stderr).unwrap();
    assert_eq!(message, "", "{script}");
}

#[test]
fn commands_stay_whole_and_prose_fits_at_every_width() {
    for fix in all_fixes() {
        let mut whole = Vec::new();
        for step in fix.steps() {
            match step {
                Step::Prose(_) => {}
                Step::Command(text) => whole.extend(text.lines().map(str::to_owned)),
                Step::Example(text) => whole.push(format!("#   {text}")),
                Step::Destructive(text) => whole.extend(text.lines().map(|it| format!("# {it}"))),
            }
        }
        for columns in [60, 80, 160] {
            let screen = fix.render(Layout::Script("    fix: "), Some(columns));
            let screen = anstream::adapter::strip_str(&screen).to_string();
            let (commands, prose): (Vec<_>, Vec<_>) = screen
                .lines()
                .map(|line| &line[9..])
                .partition(|line| whole.iter().any(|it| it == line));
            assert_eq!(commands, whole, "{screen}");
            for line in prose {
                let is_one_word = !line.strip_prefix("# ").unwrap().contains(' ');
                assert!(9 + line.len() <= columns || is_one_word, "{screen}");
            }
        }
    }
}

#[test]
fn only_pods_that_no_check_reads_are_dropped() {
    let unrelated = json!({"spec": {"containers": [{"name": "web", "image": "nginx"}]}});
    assert_eq!(other_pods::keep_if_relevant(typed(unrelated)), None);
    for (reason, fault, harmless_change) in CASES.concat() {
        for change in [fault, harmless_change] {
            let mut view = changed(example_cluster(3), change);
            let pods = view.objects.all_pods.items_or_empty().to_vec();
            if pods.is_empty() {
                continue;
            }
            let expected = format!("{:?}", examine(&view));
            view.objects.all_pods = Known::Is(
                pods.into_iter()
                    .filter_map(other_pods::keep_if_relevant)
                    .collect(),
            );
            assert_eq!(format!("{:?}", examine(&view)), expected, "{reason}");
        }
    }
}

#[test]
fn each_fault_triggers_only_its_check_and_every_check_has_a_case() {
    for (reason, apply_fault, apply_harmless_change) in CASES.concat() {
        let (mut faulty_view, mut harmless_view) = (example_cluster(3), example_cluster(3));
        apply_fault(&mut faulty_view);
        assert_eq!(reported_checks(&faulty_view), [reason]);
        apply_harmless_change(&mut harmless_view);
        assert_eq!(
            reported_checks(&harmless_view),
            [""; 0],
            "a harmless change near {reason}"
        );
    }
    let mut covered_checks: BTreeSet<_> = CASES.concat().iter().map(|case| case.0).collect();
    // These always come with another finding, so they cannot be a `CheckCase`, which allows only
    // one. They have their own tests.
    covered_checks.extend(["ServerPortClosed", "UpdatesPaused", "VolumeReleased"]);
    covered_checks.extend(wiring::tests::DIAGNOSED_IN_POD);
    assert_eq!(
        covered_checks,
        CHECKS.iter().map(|check| check.reason).collect()
    );
}

#[test]
fn secondary_symptoms_are_not_reported() {
    // The certificate error is only a consequence of the wrong datacenter.
    let mut view = example_cluster(3);
    log(
        &mut view,
        "couldn't join: error=\"Member 'consul-server-2' part of wrong datacenter 'dc1'\"\n\
         agent: error getting server health from server: error=\"x509: certificate is valid for server.dc2.consul\"",
    );
    assert_eq!(reported_checks(&view), ["WrongDatacenter"]);

    // On three nodes, two of four servers always share a node, so `SameNode` is not reported.
    let mut view = example_cluster(4);
    patch_pod(&mut view, 3, json!({"spec": {"nodeName": "node0"}}));
    assert_eq!(reported_checks(&view), ["EvenServers"]);
    let fix = |view: &View| findings(view).pop().unwrap().1.fix.to_string();
    assert!(fix(&view).ends_with("--replicas=5"));
    // If the fourth server is unscheduled, the fix removes it instead of adding a fifth.
    patch_pod(&mut view, 3, json!({"spec": {"nodeName": null}}));
    assert!(fix(&view).ends_with("--replicas=3"));
    // The fix must make Kubernetes retain the PVC of the server that it removes.
    set_pvc_retention(&mut view, "Delete");
    let all_findings = findings(&view);
    let scale_down = all_findings
        .iter()
        .find(|(_, finding)| finding.fix.to_string().ends_with("--replicas=3"));
    assert!(
        scale_down
            .unwrap()
            .1
            .fix
            .to_string()
            .contains(r#""whenScaled":"Retain""#)
    );
}

#[test]
fn new_outage_is_reported_immediately_with_a_hint_to_check_again() {
    let mut view = example_cluster(3);
    assert_eq!(examine(&view).not_checked, [""; 0]);
    set_all_waiting(&mut view, Reason::PeerUnknown);
    assert_eq!(reported_checks(&view), ["NoLeader"]);
    assert!(
        examine(&view).not_checked[0].contains("consul-server-0, consul-server-1, consul-server-2")
    );
    let mut unreachable_view = example_cluster(3);
    make_all_unreachable(&mut unreachable_view);
    assert!(examine(&unreachable_view).not_checked[0].contains("consul-server-0"));
}

/// The leader of one cluster can take over the other's servers, so no fix may restart a server.
#[test]
fn two_clusters_suppresses_other_findings() {
    let mut view = example_cluster(3);
    agent(&mut view, 2).cluster_id = Some("other".to_owned());
    // On its own, this probe would cause a finding whose fix restarts the servers.
    set_liveness_command(&mut view, &["consul", "operator", "raft", "list-peers"]);
    assert_eq!(reported_checks(&view), ["TwoClusters"]);
    assert_eq!(findings(&view).remove(0).1.fix.to_string(), RESCUE);
}

#[test]
fn fixes_for_hashicorps_chart_use_helm_values() {
    let mut view = hashicorp_chart_cluster();
    assert_eq!(
        reported_checks(&view),
        ["ReadinessProbe", "ServerAddress", "CpuLimit"]
    );
    // The Services of deploy/hashicorp-chart exist now, but the image still does not contain
    // convene.
    let service = json!({"spec": {"publishNotReadyAddresses": true, "selector": {"convene.dev/reachable": "true"}}});
    view.servers
        .iter_mut()
        .for_each(|server| server.service = Known::Is(Some(typed(service.clone()))));
    assert_eq!(
        reported_checks(&view),
        ["ReadinessProbe", "ServerAddress", "CpuLimit"]
    );
    let fix = |reason: &str| {
        let mut findings = findings(&view).into_iter();
        findings
            .find(|(check, _)| check.reason == reason)
            .map(|(_, finding)| finding.fix.to_string())
            .unwrap()
    };
    for (reason, expected) in [
        // With `null`, every later `helm upgrade --reuse-values` fails.
        ("CpuLimit", "server.resources.limits.cpu: 1"),
        ("ServerAddress", "hashicorp-chart.md"),
        // HashiCorp's chart has no setting for probes.
        ("ReadinessProbe", "kubectl"),
    ] {
        assert!(fix(reason).contains(expected), "{}", fix(reason));
    }
}

#[test]
fn helm_fix_mentions_the_post_renderer_only_for_injected_servers() {
    for (image, program, is_injected) in [
        ("hashicorp/consul", "docker-entrypoint.sh", false),
        ("a.example/consul-convene", "docker-entrypoint.sh", false),
        ("hashicorp/consul", "/convene/convene run --", true),
    ] {
        let mut view = hashicorp_chart_cluster();
        let script = format!("exec {program} consul agent -server");
        let change = json!({"image": image, "command": ["/bin/sh", "-ec", script]});
        view.edit_container(|it| merge(it, &change));
        let fix = super::commands::helm_fix_or(&view, "a: 1", "patch".into()).to_string();
        let has_link = fix.contains("#upgrade-a-release-with-the-post-renderer");
        assert_eq!(has_link, is_injected, "{image} {program}");
        assert_eq!(fix.contains("upgrade.sh"), is_injected, "{fix}");
    }
}

#[test]
fn hashicorps_chart_is_offered_the_services_unless_it_is_federated() {
    for (datacenter_count, is_offered) in [(1, true), (2, false)] {
        let mut view = hashicorp_chart_cluster();
        view.kubectl.context = Some("prod".to_owned());
        agents(&mut view).for_each(|agent| agent.datacenter_count = Some(datacenter_count));
        let fix = examine(&view).inject_advice.unwrap().to_string();
        let command = fix.lines().find(|line| line.contains("upgrade.sh"));
        let words = Vec::from_iter(command.unwrap().split(' '));
        assert_eq!(fix.contains("--pod-services=true"), is_offered, "{fix}");
        let choice = "--pod-services=false";
        let cpu = "server.resources.limits.cpu=1";
        for flag in ["--context=prod", "--release=hashi", choice, cpu] {
            assert!(words.contains(&flag), "{fix}");
        }
    }
}

#[test]
fn image_tag_is_not_reported_as_the_version() {
    let view = example_cluster(3);
    let server = &show::status_json(&view, &examine(&view))["servers"][0];
    assert_eq!(server["version"], Value::Null);
    assert_eq!(server["image_tag"], "1.22.6");
}

#[test]
fn pasting_the_report_of_plain_servers_does_not_conflict_with_inject() {
    let commands = |view: &View| {
        let report = show::report(view, &examine(view), VERSION);
        let lines = report
            .lines()
            .map(|line| line.trim().trim_start_matches("fix: "));
        lines.filter(|line| line.starts_with("kubectl")).count()
    };
    let mut view = hashicorp_chart_cluster();

    view.objects.budgets = Known::Is(Vec::new());
    let json = show::report_json(&view, &examine(&view), VERSION);
    for reason in ["ReadinessProbe", "ServerAddress", "DisruptionBudget"] {
        assert!(
            json["findings"]
                .as_array()
                .unwrap()
                .iter()
                .any(|it| it["reason"] == reason)
        );
    }
    let report = show::report(&view, &examine(&view), VERSION);
    assert_eq!(
        report
            .matches("#   deploy/hashicorp-chart/upgrade.sh")
            .count(),
        1,
        "{report}"
    );
    assert_eq!(commands(&view), 0, "{report}");

    // `inject` takes a rollout, which needs a leader.
    view.edit_container(|it| it.liveness_probe = it.readiness_probe.clone());
    lose_leader(&mut view);
    assert_eq!(examine(&view).inject_advice, None);

    let mut view = example_cluster(3);
    view.objects.budgets = Known::Is(Vec::new());
    assert_eq!(commands(&view), 1);
}

#[test]
fn hashicorps_chart_with_convene_needs_its_probe_only_with_per_pod_services() {
    let mut view = hashicorp_chart_cluster();
    view.has_marker = Some(true);
    view.edit_container(|it| it.image = Some("example/consul-convene:1.22.6".to_owned()));
    assert_eq!(reported_checks(&view), ["CpuLimit"]);
    let service = json!({"spec": {"publishNotReadyAddresses": true, "ports": [{"port": 8300}]}});
    for server in &mut view.servers {
        server.service = Known::Is(Some(typed(service.clone())));
    }
    assert_eq!(reported_checks(&view), ["ReadinessProbe", "CpuLimit"]);
    assert!(advises(&view, "combined-image.md#move-to"));
}

#[test]
fn leftover_marker_is_no_proof_of_convene() {
    let mut view = hashicorp_chart_cluster();
    view.has_marker = Some(true);
    let expected = [
        "ConveneRemoved",
        "ReadinessProbe",
        "ServerAddress",
        "CpuLimit",
    ];
    assert_eq!(reported_checks(&view), expected);
    // The image starts convene, or the removal is in progress.
    disk(&mut view, 0).has_convene = true;
    assert_eq!(reported_checks(&view), expected[2..]);
}

#[test]
fn hashicorps_chart_needs_a_token_only_under_the_post_renderer() {
    let mut view = hashicorp_chart_cluster();
    view.has_marker = Some(true);
    enable_acls(&mut view);
    view.edit_container(|it| it.image = Some("example/consul-convene:1.22.6".to_owned()));
    assert_eq!(reported_checks(&view), ["CpuLimit"]);
    let script = "exec /convene/convene run -- docker-entrypoint.sh consul agent -server";
    view.edit_container(|it| it.command.as_mut().unwrap()[2] = script.to_owned());
    assert_eq!(reported_checks(&view), ["TokenMissing", "CpuLimit"]);
}

#[test]
fn fixes_include_an_explicit_context() {
    let mut view = example_cluster(3);
    view.kubectl.context = Some("prod".to_owned());
    enable_autopilot_cleanup(&mut view, true);
    assert!(
        findings(&view)[0]
            .1
            .fix
            .to_string()
            .starts_with("kubectl -n default ")
    );
    view.kubectl.has_cluster_flags = true;
    assert!(
        findings(&view)[0]
            .1
            .fix
            .to_string()
            .starts_with("kubectl --context=prod -n default ")
    );
    lose_leader(&mut view);
    let rescue = "convene rescue --context=prod --namespace=default consul-server";
    assert_eq!(findings(&view)[0].1.fix.to_string(), rescue);
}

#[test]
fn the_output_in_the_runbook_is_up_to_date() {
    let mut view = example_cluster(3);
    enable_autopilot_cleanup(&mut view, true);
    for member in agents(&mut view).flat_map(|agent| agent.members.iter_mut().flatten()) {
        member.tags.insert("build".into(), "1.22.6:abcdef01".into());
    }
    for server in &mut view.servers {
        server.convene_version = Some(VERSION.to_owned());
    }
    assert_matches_runbook(
        "convene doctor",
        &show::report(&view, &examine(&view), VERSION),
    );
}

#[test]
fn non_urgent_findings_are_hidden_during_an_outage() {
    let mut view = example_cluster(4);
    set_cpu_limit(&mut view, "100m");
    assert_eq!(reported_checks(&view), ["EvenServers", "CpuLimit"]);
    lose_leader(&mut view);
    assert_eq!(reported_checks(&view), ["NoLeader"]);
}

#[test]
fn no_findings_if_only_pods_and_services_are_readable() {
    let mut view = example_cluster(3);
    make_all_unreachable(&mut view);
    (view.objects.services, view.objects.budgets, view.has_marker) = Default::default();
    set_own_readiness_probe(&mut view, Value::Null);
    assert_eq!(reported_checks(&view), [""; 0]);
}

#[test]
fn wiping_a_server_deletes_only_its_data_pvc() {
    let deleted_pvc = |command: &str, data_mount_path: &str| {
        let mut view = example_cluster(3);
        set_args(&mut view, &[command]);
        // Add a PVC for the `config` volume, which is the container's first mount.
        let claim = typed(json!({"metadata": {"name": "config"}}));
        view.edit_spec(|it| it.volume_claim_templates.as_mut().unwrap().push(claim));
        view.edit_container(|it| {
            let mut mounts = it.volume_mounts.iter_mut().flatten();
            let mount = mounts.find(|mount| mount.name == "data");
            mount.unwrap().mount_path = data_mount_path.to_owned();
        });
        let command = commands::wipe_server(&view, "consul-server-2", "if").to_string();
        let claim = command.split(' ').find(|word| word.starts_with("pvc/"));
        claim.map(str::to_owned)
    };
    let data_pvc = Some("pvc/data-consul-server-2".to_owned());
    let config_pvc = Some("pvc/config-consul-server-2".to_owned());
    assert_eq!(deleted_pvc("consul agent", "/consul/data"), data_pvc);
    assert_eq!(
        deleted_pvc("consul agent -data-dir=/data", "/data"),
        data_pvc
    );
    assert_eq!(deleted_pvc("consul agent -data-dir=/data", "/other"), None);
    // Nothing reveals the data directory, so the first mounted PVC is assumed to hold it.
    assert_eq!(deleted_pvc("consul agent", "/other"), config_pvc);
}

#[test]
fn no_fix_deletes_a_pvc_that_the_servers_share() {
    // The name makes the PVC look like that of server 1 alone.
    let claim = json!({"claimName": "data-consul-server-1"});
    let volume = json!({"name": "data", "persistentVolumeClaim": claim});
    let share = |view: &mut View| {
        view.edit_spec(|it| it.volume_claim_templates = None);
        view.edit_pod_spec(|it| {
            it.volumes
                .get_or_insert_default()
                .push(typed(volume.clone()))
        });
    };
    let mut unshared_deletions = 0;
    for mut view in faulty_views() {
        if advises(&view, "pvc/data-consul-server-1")
            || advises(&view, "replace-disk consul-server-1")
        {
            unshared_deletions += 1;
            share(&mut view);
            for deletion in ["pvc/", "replace-disk"] {
                assert!(!advises(&view, deletion), "{:?}", findings(&view));
            }
        }
    }
    assert_ne!(unshared_deletions, 0);

    let mut view = example_cluster(3);
    add_claim(&mut view, json!({"deletionTimestamp": JUST_NOW}));
    assert!(advises(&view, "replace-disk"));
    share(&mut view);
    assert!(!advises(&view, "replace-disk") && !advises(&view, "delete pod"));
}

/// Returns a healthy cluster as HashiCorp's chart creates it.
fn hashicorp_chart_cluster() -> View {
    let labels =
        json!({"app": "consul", "chart": "consul-helm", "component": "server", "release": "hashi"});
    let probe = [
        "/bin/sh",
        "-ec",
        "curl http://127.0.0.1:8500/v1/status/leader | grep -E '\".+\"'",
    ];
    let container = json!({
        "name": "consul",
        "image": "hashicorp/consul:1.22.6",
        "command": ["/bin/sh", "-ec", "exec docker-entrypoint.sh consul agent -bootstrap-expect=3 -server"],
        "readinessProbe": {"exec": {"command": probe}},
        "resources": {"limits": {"cpu": "100m"}},
        "volumeMounts": [{"name": "data-default", "mountPath": "/consul/data"}],
    });
    let spec = json!({
        "replicas": 3,
        "serviceName": "hashi-server",
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": labels},
        "template": {
            "metadata": {"labels": labels},
            "spec": {"terminationGracePeriodSeconds": 30, "containers": [container]},
        },
        "volumeClaimTemplates": [{"metadata": {"name": "data-default"}}],
    });
    let headless =
        json!({"metadata": {"name": "hashi-server"}, "spec": {"publishNotReadyAddresses": true}});
    let budget = json!({
        "metadata": {"name": "hashi-server"}, "spec": {"maxUnavailable": 1, "selector": {"matchLabels": labels}}
    });
    let stateful_set =
        json!({"metadata": {"name": "hashi-server", "labels": labels}, "spec": spec});
    healthy_cluster(stateful_set, vec![typed(headless)], vec![typed(budget)])
}

#[test]
fn error_that_several_servers_share_is_reported_once() {
    let mut view = example_cluster(3);
    let status = json!({
        "name": "consul",
        "state": {"waiting": {"reason": "CrashLoopBackOff"}},
        "lastState": {"terminated": {"exitCode": 1}},
    });
    for (number, error) in ["shared", "different", "shared"].into_iter().enumerate() {
        patch_pod(
            &mut view,
            number,
            json!({"status": {"containerStatuses": [status]}}),
        );
        let text = format!("2026-01-01T11:59:5{number}.123Z [ERROR] agent: {error}");
        let time = JUST_NOW.parse().unwrap();
        view.servers[number].log = Known::Is(vec![LogLine { time, text }]);
        view.servers[number].agent = Known::default();
    }
    assert_eq!(reported_checks(&view), ["NoLeader", "PodNotRunning"]);
    for (_, finding) in findings(&view) {
        let lines = finding.message.lines().skip(1);
        let servers: Vec<_> = lines.map(|line| line.split_once(':').unwrap().0).collect();
        assert_eq!(
            servers,
            ["consul-server-0, consul-server-2", "consul-server-1"]
        );
    }
}
