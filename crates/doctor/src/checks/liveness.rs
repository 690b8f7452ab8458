//! Checks whether the liveness probe keeps killing the servers.

use super::check::Finding;
use super::commands;
use convene_cluster::model::View;
use convene_consul::log::LogPattern;
use convene_pod::ProbeKind;
use convene_report::{Advice, advice};
use k8s_openapi::jiff::SignedDuration;
use serde_json::json;

/// How long a failed liveness probe can explain a restart. The kubelet's backoff can be five
/// minutes.
const PROBE_FAILURE_WINDOW: SignedDuration = SignedDuration::from_mins(6);
/// Kubernetes' default `failureThreshold` for probes.
const DEFAULT_FAILURE_THRESHOLD: i32 = 3;

pub fn probe_kills_servers(view: &View) -> Option<Finding> {
    let liveness = view.objects.container().liveness_probe.as_ref()?;
    // A probe that needs a leader fails during every outage, so its failure is a symptom. It counts
    // as the cause only if ACLs deny the probe.
    let needs_leader = ProbeKind::of(Some(liveness)).needs_leader();
    let threshold = liveness
        .failure_threshold
        .unwrap_or(DEFAULT_FAILURE_THRESHOLD);
    let none_is_ready = view.servers.iter().all(|server| !server.is_ready);
    let message = view
        .servers
        .iter()
        .filter(|server| server.start_count > 1)
        .find_map(|server| {
            server
                .warning_events
                .items_or_empty()
                .iter()
                .rev()
                .find_map(|event| {
                    let (message, time) =
                        (event.message.as_ref()?, event.last_timestamp.as_ref()?.0);
                    // Restarting a hung server is correct. The probe is at fault only if it fails
                    // while the agent responds, or if no server is ready.
                    let fails_while_responsive = server.agent.get().is_some()
                        && Some(time) > server.started
                        && view.is_recent(time);
                    // A probe can fail once or twice during any restart, so require
                    // `failureThreshold` failures.
                    let is_cause = message.starts_with("Liveness probe failed")
                        && event.count.unwrap_or(1) >= threshold
                        && (LogPattern::Denied.matches(message) || !needs_leader)
                        && (fails_while_responsive
                            || none_is_ready && view.is_within(PROBE_FAILURE_WINDOW, time));
                    is_cause.then_some(message)
                })
        })?;
    let port = view.servers.first()?.settings.server_port;
    let probe = json!({"exec": null, "httpGet": null, "tcpSocket": {"port": port}});
    let mut container = json!({"name": view.objects.container().name, "livenessProbe": probe});
    let mut fix = Advice::default();
    if LogPattern::Denied.matches(message) {
        fix = advice![
            "ACLs deny the probes. If ACLs are not bootstrapped yet, create the initial management \
             token and store it safely",
            commands::bootstrap_acls(view)
        ];
        container
            .as_object_mut()?
            .insert("readinessProbe".into(), probe);
    }
    let fix = advice![
        fix,
        "this probe needs neither a token nor a leader",
        commands::patch_template(view, &json!({"spec": {"containers": [container]}}))
    ];
    Some(Finding::for_stateful_set(view, message.trim(), fix))
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;

    pub const CASES: &[CheckCase] = &[
        (
            "ProbeKillsServers",
            |view| record_probe_failures(view, JUST_NOW),
            // The server hung, and has been healthy since its restart.
            |view| record_probe_failures(view, "2026-01-01T11:57:50Z"),
        ),
        (
            "ProbeKillsServers",
            |view| record_probe_failures(view, JUST_NOW),
            // One probe has failed during a restart.
            |view| {
                record_probe_failures(view, JUST_NOW);
                known(&mut view.servers[1].warning_events)[0].count = Some(1);
            },
        ),
    ];

    /// Records repeated liveness probe failures for server 1, the last one at `time`.
    fn record_probe_failures(view: &mut View, time: &str) {
        let server = &mut view.servers[1];
        (server.start_count, server.started) = (3, TWO_MINUTES_AGO.parse().ok());
        let mut event = warning("Liveness probe failed: connection refused");
        (event.last_timestamp, event.count) = (Some(typed(json!(time))), Some(9));
        server.warning_events = Known::Is(vec![event]);
    }

    #[test]
    fn leader_dependent_probe_is_a_root_cause_only_if_acls_deny_its_request() {
        let mut view = example_cluster(3);
        set_liveness_command(&mut view, &["consul", "operator", "raft", "list-peers"]);
        record_probe_failures(&mut view, JUST_NOW);
        assert_eq!(reported_checks(&view), ["LivenessProbe"]);
        let message = "Liveness probe failed: Unexpected response code: 403 (Permission denied)";
        known(&mut view.servers[1].warning_events)[0].message = Some(message.to_owned());
        assert_eq!(
            reported_checks(&view),
            ["ProbeKillsServers", "LivenessProbe"]
        );
        assert!(
            findings(&view)[0]
                .1
                .fix
                .to_string()
                .contains("consul acl bootstrap")
        );
    }
}
