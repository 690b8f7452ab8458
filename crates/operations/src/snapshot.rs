//! `convene snapshot save` and `convene snapshot restore`. They reach Consul's API through the same
//! tunnels as a rescue, so they write no file in a Pod, and pass the token only in a header.

mod origin;
mod restore;
mod save;
mod undo;

pub use restore::{RestoreOptions, preview_restore, restore, verify};
pub use save::save;

use convene_cluster::collect::Collector;
use convene_cluster::invocation::{convene_command, export_token_command};
use convene_cluster::model::{View, WriteAvailability};
use convene_cluster::signals::until_signal;
use convene_cluster::transfer::Snapshot;
use convene_consul::{self as consul, AgentClient};
use convene_report::{Failure, Reason};

const WITHOUT_CLI: &str = "docs/backups.md#without-the-convene-cli";

/// Runs a command, and drops it on Ctrl-C, which deletes a partial download.
pub async fn until_interrupted<T>(
    command: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let message = "interrupted, so no snapshot was saved or restored";
    until_signal(Reason::SnapshotInterrupted, message, command).await
}

fn no_server_responds(view: &View) -> Failure {
    let message = format!(
        "no server of {} that has data responds. To find out why, run `{}`. If Consul works, see \
         {WITHOUT_CLI}",
        view.stateful_set_ref(),
        convene_command(view, "doctor")
    );
    Failure::new(Reason::SnapshotFailed, message)
}

fn api(collector: &Collector, server: &str) -> Result<AgentClient, Failure> {
    collector.require_api(server).map_err(|error| {
        let message = format!(
            "{error}. That API must listen on a TCP port, and you may need the permission to \
             port-forward. To use `kubectl exec` instead, see {WITHOUT_CLI}"
        );
        Failure::new(Reason::SnapshotFailed, message)
    })
}

/// Describes the failed test write that left it unknown whether the cluster has a leader.
fn failed_test_write(view: &View) -> Option<String> {
    let error = view
        .most_current_servers()
        .find_map(|(_, agent)| agent.write_error.as_ref())?;
    (view.writes() == WriteAvailability::Unknown).then(|| format!("a test write failed: {error}"))
}

/// Explains a request that Consul rejects until the operator changes the token or the Pod.
fn rejection(view: &View, server: &str, error: &consul::Error) -> Option<Failure> {
    if error.is_denied() {
        return Some(denial(view, &error.to_string()));
    }
    error.is_temp_dir_unusable().then(|| {
        let message = format!(
            "Consul on {server} needs a writable /tmp with room for the snapshot: {error}. Mount \
             an emptyDir at /tmp, or enlarge it"
        );
        Failure::new(Reason::SnapshotTempDirUnusable, message)
    })
}

fn denial(view: &View, error: &str) -> Failure {
    let error = error.trim_end_matches('.');
    let source = export_token_command(view)
        .map_or_default(|command| format!(". The chart stores one in a Secret: `{command}`"));
    let message = format!(
        "Consul's ACLs denied the request: {error}. Set CONSUL_HTTP_TOKEN or \
         CONSUL_HTTP_TOKEN_FILE to a management token{source}"
    );
    Failure::new(Reason::SnapshotDenied, message)
}

fn describe(&Snapshot { index, size, .. }: &Snapshot) -> String {
    let size = match size {
        ..1_000_000 => format!("{:.1} kB", size as f64 / 1e3),
        _ => format!("{:.1} MB", size as f64 / 1e6),
    };
    format!("{size}, index {index}")
}
