//! Runs all checks on miswired copies of the example manifests.

use crate::checks::fixtures::*;
use crate::checks::setup::tests::{INIT, RUN, example};

/// The problems that convene diagnoses inside a server's Pod, and that `doctor` only relays. Each
/// causes an outage, which triggers other checks too, so they are tested here and not in the shared
/// table of check cases.
pub const DIAGNOSED_IN_POD: [&str; 10] = [
    "ConfigNotLoaded",
    "DiscoveryFailed",
    "ExpectUnknown",
    "GossipUnreachable",
    "InitMismatch",
    "KubernetesUnavailable",
    "NoServerFound",
    "NotAServer",
    "PeerUnreachable",
    "TooFewServers",
];
const HALF_A_MINUTE_AGO: &str = "2026-01-01T11:59:30Z";

/// Turns a healthy cluster into one whose Pods were created at `created`, and whose agents are
/// running but have never bootstrapped.
pub fn never_bootstrapped(mut view: View, created: &str) -> View {
    let not_ready = json!({"type": "Ready", "status": "False", "lastTransitionTime": created});
    for number in 0..view.servers.len() {
        let change = json!({"metadata": {"creationTimestamp": created}, "status": {"conditions": [not_ready]}});
        patch_pod(&mut view, number, change);
        *agent(&mut view, number) = AgentState {
            commits_writes: Some(false),
            ..AgentState::default()
        };
    }
    view
}

/// A log with one warning from a waiting server, which names the reason `cause` as its diagnosis.
fn warning_at(time: &str, cause: &str) -> Vec<LogLine> {
    vec![LogLine {
        time: time.parse().unwrap(),
        text: format!("{time}  WARN the fix reason=PeerUnknown waited_s=0 cause={cause}"),
    }]
}

/// Asserts that the first finding has this reason and message, and that none advises a rescue.
#[track_caller]
fn assert_cause(view: &View, reason: &str, message: &str) {
    let findings = findings(view);
    assert_eq!(findings[0].0.reason, reason, "{findings:?}");
    assert!(findings[0].1.message.contains(message), "{findings:?}");
    assert!(!advises(view, "rescue"), "{findings:?}");
}

#[test]
fn diagnosis_of_a_running_server_is_the_first_finding() {
    for reason in DIAGNOSED_IN_POD {
        for created in [HALF_A_MINUTE_AGO, LONG_AGO] {
            let mut view = never_bootstrapped(example(RUN, &[]), created);
            set_diagnosis(&mut view, reason);
            assert_cause(&view, reason, "the fix");
        }
    }
}

#[test]
fn diagnosis_of_a_waiting_server_is_read_from_its_log() {
    for (time, is_current) in [(JUST_NOW, true), (TWO_MINUTES_AGO, false)] {
        let mut run_view = never_bootstrapped(example(RUN, &[]), LONG_AGO);
        for server in &mut run_view.servers {
            (server.agent, server.lacks_agent) = (Known::default(), true);
            server.log = Known::Is(warning_at(time, "NoServerFound"));
        }
        let mut init_view = never_bootstrapped(example(INIT, &[]), LONG_AGO);
        for server in &mut init_view.servers {
            (server.agent, server.state) = (Known::default(), PodState::Down(String::new()));
            server.init = Some(InitContainer {
                name: "convene".to_owned(),
                runs_convene: true,
                log: warning_at(time, "KubernetesUnavailable"),
            });
        }
        for (view, reason) in [
            (run_view, "NoServerFound"),
            (init_view, "KubernetesUnavailable"),
        ] {
            if is_current {
                assert_cause(&view, reason, "the fix");
            } else {
                assert!(!reported_checks(&view).contains(&reason));
            }
        }
    }
}

#[test]
fn starting_or_missing_pods_are_not_wiring_mistakes() {
    for reason in ["NoServerFound", "PeerUnreachable", "TooFewServers"] {
        let starting = never_bootstrapped(example(RUN, &[]), JUST_NOW);
        let mut pending = never_bootstrapped(example(RUN, &[]), LONG_AGO);
        replace_pod(
            &mut pending,
            1,
            LONG_AGO,
            "ContainerCreating",
            ATTACH_FAILED,
        );
        for mut view in [starting, pending] {
            set_diagnosis(&mut view, reason);
            assert!(!reported_checks(&view).contains(&reason), "{reason}");
        }
    }
}

#[test]
fn lost_quorum_is_not_reported_as_too_few_servers() {
    let mut view = example(RUN, &[]);
    view.servers.truncate(1);
    view.servers[0].created = LONG_AGO.parse().ok();
    lose_leader(&mut view);
    set_diagnosis(&mut view, "TooFewServers");
    assert_eq!(reported_checks(&view), ["QuorumLost"]);
}

#[test]
fn unavailable_api_is_only_a_warning_in_a_healthy_cluster() {
    let mut view = example(INIT, &[]);
    set_diagnosis(&mut view, "KubernetesUnavailable");
    let severities = severities(&view, "KubernetesUnavailable");
    assert_eq!(severities, [crate::checks::Severity::Warning]);
    assert!(!advises(&view, "delete pod") && !advises(&view, "rollout restart"));
}

#[test]
fn rejected_service_account_token_is_fixed_by_a_rollout() {
    let mut view = example(RUN, &[]);
    let problem = json!({"reason": "KubernetesUnavailable", "message": "", "unauthorized": true});
    view.servers[1].diagnoses = Some(vec![typed(problem)]);
    assert_eq!(reported_checks(&view), ["KubernetesUnavailable"]);
    assert!(advises(&view, "get serviceaccount") && advises(&view, "rollout restart"));
}

#[test]
fn broken_discovery_is_a_warning_until_a_server_needs_it() {
    use crate::checks::Severity::{Error, Warning};
    for reason in ["NoServerFound", "DiscoveryFailed"] {
        let mut view = example(INIT, &[]);
        for number in 0..3 {
            patch_pod(
                &mut view,
                number,
                json!({"metadata": {"creationTimestamp": LONG_AGO}}),
            );
        }
        set_diagnosis(&mut view, reason);
        assert_eq!(severities(&view, reason), [Warning]);
        assert!(!advises(&view, "delete pod"));

        // This server has lost its disk.
        let server = &mut view.servers[1];
        (server.agent, server.state) = (Known::default(), PodState::Down(String::new()));
        server.diagnoses = None;
        server.init = Some(InitContainer {
            name: "convene".to_owned(),
            runs_convene: true,
            log: warning_at(JUST_NOW, reason),
        });
        let (check, finding) = findings(&view).remove(0);
        assert_eq!((check.reason, check.severity), (reason, Error));
        let delete_command = format!("delete pod {} --ignore-not-found", view.servers[1].name);
        assert!(
            finding.fix.to_string().ends_with(&delete_command),
            "{finding:?}"
        );
    }
}

#[test]
fn init_mode_mistakes_are_found_in_the_manifest() {
    for (change, reason, message) in [
        (
            (", -config-file=/consul/data/convene/agent.json", ""),
            "ConfigNotLoaded",
            "-config-file=/consul/data/convene/agent.json",
        ),
        (
            ("--, consul, agent, -server,", "--, consul, agent,"),
            "InitMismatch",
            "-server",
        ),
    ] {
        let view = never_bootstrapped(example(INIT, &[change]), JUST_NOW);
        assert_cause(&view, reason, message);
    }
}

#[test]
fn ordered_ready_deadlock_comes_first_and_hides_too_few_servers() {
    let view = example(RUN, &[("Policy: Parallel", "Policy: OrderedReady")]);
    let mut view = never_bootstrapped(view, HALF_A_MINUTE_AGO);
    set_diagnosis(&mut view, "TooFewServers");
    for server in &mut view.servers[1..] {
        *server = Server {
            name: server.name.clone(),
            ..Server::default()
        };
    }
    assert_cause(&view, "OrderedStart", "");
    assert_eq!(reported_checks(&view), ["OrderedStart", "NoLeader"]);
}

/// The config path does not exist, so all agents crash.
#[test]
fn crash_comes_first_unless_the_volumes_may_have_data() {
    for (claim_created, are_volumes_new) in [(TWO_MINUTES_AGO, true), (LONG_AGO, false)] {
        let mut view = never_bootstrapped(example(RUN, &[]), TWO_MINUTES_AGO);
        let status = json!({
            "name": "consul",
            "restartCount": 2,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 1, "message": "==> config: Open failed on /x"}},
        });
        for server in &mut view.servers {
            change_pod(server, &json!({"status": {"containerStatuses": [status]}}));
            (server.agent, server.disk) = Default::default();
            server.storage = Storage::Claim(Claim {
                created: claim_created.parse().unwrap(),
                ..Claim::default()
            });
        }
        if are_volumes_new {
            assert_cause(&view, "PodNotRunning", "/x");
            assert!(advises(&view, "mount"));
        } else {
            assert_eq!(reported_checks(&view), ["NoLeader", "PodNotRunning"]);
            assert!(advises(&view, "rescue"));
        }
    }
}

#[test]
fn reports_probe_on_the_wrong_port() {
    let view = example(RUN, &[("--probe-port=8510", "--probe-port=8511")]);
    assert_eq!(reported_checks(&view), ["ProbePort"]);
}
