//! Explains why a container exited: an OOM kill, or an error in its last log lines.

use super::check::Finding;
use super::commands::{self, doubled};
use super::liveness::probe_kills_servers;
use convene_cluster::collect::pod::{is_out_of_memory, last_termination};
use convene_cluster::model::slow::missing_object;
use convene_cluster::model::{PodState, Server, View};
use convene_consul::log::LogPattern;
use convene_report::{Advice, Reason, advice};
use k8s_openapi::api::core::v1::Event;
use k8s_openapi::jiff::SignedDuration;
use serde_json::json;

/// How long an OOM kill is still reported. The kubelet resets its crash backoff after the same
/// time.
const OOM_REPORT_WINDOW: SignedDuration = SignedDuration::from_mins(10);
/// The maximum number of log lines to quote.
const MAX_QUOTED_LINES: usize = 4;
/// Startup errors that leave the data intact, each with its explanation.
const NON_DATA_ERRORS: [(LogPattern, &str); 3] = [
    (LogPattern::NoSpace, "its disk is full"),
    (
        LogPattern::FileForbidden,
        "it lacks permission to open a file",
    ),
    (
        LogPattern::InvalidConfig,
        "Consul rejects its configuration",
    ),
];

pub fn out_of_memory(view: &View) -> Option<Finding> {
    let resources = view
        .objects
        .container()
        .resources
        .clone()
        .unwrap_or_default();
    let limit = resources.limits.unwrap_or_default().remove("memory");
    let guide = "see docs/operate.md#how-much-memory-and-disk";
    let (details, fix) = match limit.and_then(|limit| Some((doubled(&limit.0)?, limit.0))) {
        Some((doubled_limit, limit)) => (
            format!("OOMKilled, with a memory limit of {limit}"),
            advice![
                format!("doubling the memory may not be enough: {guide}"),
                commands::patch_container(
                    view,
                    "resources",
                    &json!({"limits": {"memory": doubled_limit}})
                )
            ],
        ),
        None => (
            "OOMKilled".to_owned(),
            format!("request more memory for the servers, or give them larger nodes: {guide}")
                .into(),
        ),
    };
    Finding::per_server(view, "pod", |server| {
        was_oom_killed(view, server).then(|| (details.clone(), fix.clone()))
    })
}

/// Whether the server was OOM-killed, either recently or without running again since.
fn was_oom_killed(view: &View, server: &Server) -> bool {
    last_termination(server, &view.objects.container().name).is_some_and(|terminated| {
        let is_recent =
            (terminated.finished_at.iter()).any(|end| view.is_within(OOM_REPORT_WINDOW, end.0));
        is_out_of_memory(terminated) && (is_recent || server.state != PodState::Running)
    })
}

/// Returns the details and the fix if Consul refuses to start because of `server_metadata.json`.
/// It logs that error for a minute before it exits, so the container may be running.
pub(super) fn rejected_metadata(view: &View, server: &Server) -> Option<(String, Advice)> {
    if !server.is_down() || !server.has_logged(LogPattern::ServerMetadataRejected) {
        return None;
    }
    let file = format!("{}/server_metadata.json", view.objects.data_path());
    let remove = commands::remove_file(view, &server.name, &file);
    let retry_hint = "the container runs for a minute after each restart, so retry if this fails";
    if server.has_logged(LogPattern::ServerMetadataCorrupt) {
        return Some((
            format!("Consul cannot read {file}, which holds only a timestamp"),
            advice![retry_hint, remove],
        ));
    }
    Some((
        format!("according to {file}, it was down for longer than server_rejoin_age_max"),
        advice![
            commands::rescue(view),
            advice![retry_hint, remove]
                .only_if("or, only if the data of this server still belongs to this cluster")
        ],
    ))
}

/// Returns why a server is down, if the cause is known and unrelated to its data.
pub fn known_cause(view: &View, server: &Server) -> Option<&'static str> {
    if server.agent.get().is_some() {
        return None;
    }
    if was_oom_killed(view, server) {
        return Some("it ran out of memory");
    }
    if server.is_waiting_for(Reason::NodeIdChanged) {
        return Some("its -node-id has changed");
    }
    if server.is_waiting_for(Reason::MovedSnapshotNewer) {
        return Some(
            "its recovery would lose the snapshot in convene/moved-snapshot, as its log explains",
        );
    }
    if server.is_waiting_for(Reason::ClusterMarkerRefused) {
        return Some("the Kubernetes API rejects the cluster marker");
    }
    if let Some(cause) = why_not_started(view, server) {
        return Some(cause);
    }
    let PodState::Down(why) = &server.state else {
        return None;
    };
    if why.contains("Image") || why.contains("CreateContainer") {
        return Some("its container cannot be created");
    }
    let mut errors = NON_DATA_ERRORS.into_iter();
    if let Some((_, cause)) = errors.find(|(pattern, _)| server.has_logged(*pattern)) {
        return Some(cause);
    }
    let mut events = server.warning_events.items_or_empty().iter();
    let has_failed_probe = events.any(|event| event.reason.as_deref() == Some("Unhealthy"));
    (has_failed_probe && probe_kills_servers(view).is_some())
        .then_some("its liveness probe kills it")
}

/// Returns what keeps Kubernetes from starting a server's container, unless the cause may be the
/// server's disk.
fn why_not_started(view: &View, server: &Server) -> Option<&'static str> {
    match &server.state {
        // A Pod outside the replica range is missing by design, so its absence is no failure.
        PodState::Missing
            if view
                .outside_replica_range
                .iter()
                .all(|other| other.name != server.name) =>
        {
            let mut events = view.objects.warning_events.items_or_empty().iter();
            events
                .any(|event| event.reason.as_deref() == Some("FailedCreate"))
                .then_some("Kubernetes refuses to create its Pod")
        }
        PodState::Unscheduled(why) => (why.contains("Insufficient")
            && !why.to_lowercase().contains("volume"))
        .then_some("no node has room for its Pod"),
        PodState::Down(_) if server.start_count == 0 => match &server.init {
            // `convene init` deliberately blocks a server whose disk is empty, so the disk may be
            // the cause.
            Some(init) if init.runs_convene => None,
            Some(_) => Some("an init container has not completed"),
            None => server
                .warning_events
                .items_or_empty()
                .iter()
                .rev()
                .find_map(pod_setup_failure),
        },
        _ => None,
    }
}

/// Returns the cause if an Event shows that the kubelet cannot set up the Pod's volumes or network.
fn pod_setup_failure(event: &Event) -> Option<&'static str> {
    let message = event.message.as_deref()?;
    if missing_object(event).is_some() || message.contains("references non-existent") {
        return Some("its Pod is waiting for a Secret or a ConfigMap");
    }
    (event.reason.as_deref() == Some("FailedCreatePodSandBox"))
        .then_some("its Pod network cannot be set up")
}

/// Extracts the log lines that explain why a container exited, joined into one line.
pub(super) fn exit_message(log: &str) -> String {
    let lines: Vec<_> = log
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    // Skip the long stack trace that follows a panic.
    if let Some(panic) = lines.iter().rfind(|line| LogPattern::is_panic(line)) {
        return (*panic).to_owned();
    }
    let last_error = lines.iter().rposition(|line| {
        LogPattern::Error.matches(line) || LogPattern::InvalidConfig.matches(line)
    });
    let Some((error_line, later_lines)) = last_error.and_then(|at| lines.get(at..)?.split_first())
    else {
        // Without a recognizable error, quote the last three lines.
        return lines.rchunks(3).next().unwrap_or_default().join(" ");
    };
    // An error's continuation lines start with `|`, `*` or `error=`.
    let continuation_lines = later_lines
        .iter()
        .take_while(|line| line.starts_with(['|', '*']) || line.starts_with("error="));
    let quoted_lines: Vec<_> = [error_line]
        .into_iter()
        .chain(continuation_lines)
        .take(MAX_QUOTED_LINES)
        .copied()
        .collect();
    quoted_lines.join(" ")
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;

    pub const CASES: &[CheckCase] = &[(
        "OutOfMemory",
        |view| set_oom_killed(view, TWO_MINUTES_AGO),
        // This OOM kill is older than `OOM_REPORT_WINDOW`.
        |view| set_oom_killed(view, "2026-01-01T11:40:00Z"),
    )];

    #[test]
    fn rejected_server_metadata_is_named_but_removed_only_if_corrupt() {
        for (error, is_removed) in [
            (
                "error reading server metadata: unexpected end of JSON input",
                true,
            ),
            (
                "refusing to rejoin cluster because server has been offline",
                false,
            ),
        ] {
            for is_running in [true, false] {
                let mut view = example_cluster(3);
                crash(
                    &mut view,
                    &format!("[ERROR] agent: startup error: error={error:?}"),
                );
                if is_running {
                    set_container_state(&mut view, json!({"running": {}}), json!({}));
                }
                assert_eq!(reported_checks(&view), ["PodNotRunning"]);
                let fix = findings(&view).remove(0).1.fix.to_string();
                let command = fix.lines().last().unwrap();
                assert!(
                    command.ends_with("rm /consul/data/server_metadata.json"),
                    "{fix}"
                );
                assert_eq!(command.starts_with("kubectl"), is_removed, "{fix}");
            }
        }
    }

    /// Marks a running server as previously OOM-killed at `time`.
    fn set_oom_killed(view: &mut View, time: &str) {
        let termination = json!({"exitCode": 137, "reason": "OOMKilled", "finishedAt": time});
        set_container_state(
            view,
            json!({"running": {}}),
            json!({"terminated": termination}),
        );
    }
}
