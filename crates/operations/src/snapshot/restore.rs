//! Replaces the data of a cluster that has a leader with a snapshot.

use super::{WITHOUT_CLI, api, denial, describe, failed_test_write, no_server_responds, rejection};
use convene_cluster::collect::Collector;
use convene_cluster::invocation::{convene_command, rescue_command};
use convene_cluster::model::{DataCounts, View};
use convene_cluster::signals::InterruptSignals;
use convene_cluster::status;
use convene_cluster::transfer::archive::Snapshot;
use convene_cluster::transfer::{Upload, check_snapshot};
use convene_consul::AgentClient;
use convene_consul::credentials::Secret;
use convene_report::terminal::{fitted, print};
use convene_report::{Advice, Failure, Layout, Reason, advice, quoted, terminal};
use std::path::Path;

/// A snapshot file whose checksums match.
pub struct VerifiedFile<'a> {
    path: &'a Path,
    snapshot: Snapshot,
    upload: Upload,
}

/// The server that receives the snapshot.
struct Destination<'a> {
    server: &'a str,
    api: AgentClient,
    /// The token with which the ACLs of a new cluster must first be bootstrapped.
    bootstrap_token: Option<&'a Secret>,
}

/// Opens and verifies a snapshot file.
pub async fn verify(path: &Path) -> Result<VerifiedFile<'_>, Failure> {
    let upload = Upload::open(path).map_err(|error| {
        let message = format!("cannot read {}: {error}", path.display());
        Failure::new(Reason::InvalidConfiguration, message)
    })?;
    let snapshot = check_snapshot(path)
        .await
        .map_err(|message| Failure::new(Reason::SnapshotInvalid, message))?;
    Ok(VerifiedFile {
        path,
        snapshot,
        upload,
    })
}

/// Prints what [`restore`] would replace.
pub async fn preview_restore(
    mut collector: Collector,
    file: &VerifiedFile<'_>,
) -> Result<(), Failure> {
    let view = collector.collect().await?;
    print(status::summary_with_header(&view));
    let destination = destination(&collector, &view, file.path).await?;
    let counts = DataCounts::query(&destination.api).await;
    print(fitted(&format!(
        "\nRestoring {} ({}) would replace all data in this cluster{}.",
        file.path.display(),
        describe(file.snapshot),
        counts.map_or_default(|counts| format!(" ({counts})"))
    )));
    // A cluster whose ACLs are not bootstrapped denies a snapshot.
    print_steps(&if destination.bootstrap_token.is_some() {
        print("It would first bootstrap the cluster's ACLs with your token.");
        advice!["nothing was changed. To restore, add --yes."]
    } else {
        advice![
            "nothing was changed. To restore, add --yes. To be able to undo that, first run:",
            Advice::command(convene_command(&view, "snapshot save before-restore.snap"))
        ]
    });
    Ok(())
}

/// Restores the snapshot, and prints the next steps. Never retries, because a snapshot that has
/// killed one leader would kill the next one too.
pub async fn restore(mut collector: Collector, file: &VerifiedFile<'_>) -> Result<(), Failure> {
    let view = collector.collect().await?;
    let Destination {
        server,
        api,
        bootstrap_token,
    } = destination(&collector, &view, file.path).await?;
    if let Some(token) = bootstrap_token {
        api.bootstrap_acls_with(token).await.map_err(|error| {
            let message = format!(
                "could not bootstrap the new cluster's ACLs: {error}. Set CONSUL_HTTP_TOKEN to a \
                 management token that the snapshot contains"
            );
            Failure::new(Reason::SnapshotDenied, message)
        })?;
        print("Bootstrapped the cluster's ACLs with your token.");
    }
    let mut signals = InterruptSignals::catch_except_hangup();
    tokio::select! {
        result = file.upload.restore(&api) => result.map_err(|error| {
            // Consul's response can get lost when it closes the connection during the upload.
            let hint = ". If this repeats, check that Consul has a writable /tmp with room for the \
                        uncompressed data";
            rejection(&view, server, &error)
                .unwrap_or_else(|| unfinished(&file.upload, &format!("failed: {error}"), hint))
        })?,
        () = signals.next() => return Err(unfinished(&file.upload, "was interrupted", "")),
    }
    print(fitted(&format!(
        "Restored {} ({}) into {} in namespace {}.",
        file.path.display(),
        describe(file.snapshot),
        view.stateful_set_ref(),
        view.kubectl.namespace
    )));
    print_steps(&next_steps(&view));
    Ok(())
}

/// Chooses the server, and fails if the cluster has no leader or denies the token. A denial that
/// interrupts the upload could look like a broken connection.
async fn destination<'a>(
    collector: &'a Collector,
    view: &'a View,
    file: &Path,
) -> Result<Destination<'a>, Failure> {
    if let Some(why) = failed_test_write(view) {
        let message = format!(
            "nothing was restored, because {why}. To find out why, run `{}`. To restore anyway, \
             see {WITHOUT_CLI}",
            convene_command(view, "doctor")
        );
        return Err(Failure::new(Reason::SnapshotFailed, message));
    }
    if !view.accepts_writes() {
        let message = format!(
            "a restore needs exactly one leader, and {} has none or several. To plan a repair \
             that ends with this restore, run `{} {}`",
            view.stateful_set_ref(),
            rescue_command(view),
            quoted(&format!("--restore={}", file.display()))
        );
        return Err(Failure::new(Reason::RestoreNeedsLeader, message));
    }
    let (server, _) = view
        .most_current_server()
        .ok_or_else(|| no_server_responds(view))?;
    let api = api(collector, &server.name)?;
    let bootstrap_token = collector.token().filter(|_| view.needs_acl_bootstrap());
    if bootstrap_token.is_none()
        && let Some(why) = why_denied(&api).await
    {
        // Without a token, Consul does not reveal whether its ACLs have been bootstrapped.
        let message = format!(
            "{}. If the servers are new and have no management token yet, use one that the \
             snapshot contains",
            denial(view, &why)
        );
        return Err(Failure::new(Reason::SnapshotDenied, message));
    }
    Ok(Destination {
        server: &server.name,
        api,
        bootstrap_token,
    })
}

/// Returns why ACLs would deny a restore. If the check is inconclusive, the restore itself decides.
async fn why_denied(api: &AgentClient) -> Option<String> {
    match api.may_write_acls().await {
        Ok(false) => Some(r#"a restore needs a token with `acl = "write"`"#.to_owned()),
        Err(error) if error.is_unknown_token() => Some(error.to_string()),
        Ok(true) | Err(_) => None,
    }
}

fn unfinished(upload: &Upload, outcome: &str, hint: &str) -> Failure {
    if upload.may_have_arrived() {
        let message = format!(
            "the restore {outcome}. Consul may have replaced its data all the same: see \
             docs/backups.md#if-a-restore-is-interrupted"
        );
        return Failure::new(Reason::RestoreUnconfirmed, message);
    }
    let message = format!("the upload {outcome}. Nothing was restored{hint}");
    Failure::new(Reason::SnapshotInterrupted, message)
}

fn next_steps(view: &View) -> Advice {
    let mut steps = Vec::new();
    if view.agents().any(|(_, agent)| agent.needs_token()) {
        steps.push(advice![
            "only the ACL tokens in the snapshot are valid now. To recreate others, see \
             docs/backups.md#acl-not-found-after-a-restore"
        ]);
    }
    steps.push(advice![
        "if the snapshot is from other servers, restart the clients: see \
         docs/applications.md#restart-the-clients",
        "check the cluster, because its catalog may now list dead servers:",
        Advice::command(convene_command(view, "doctor"))
    ]);
    steps.into_iter().collect()
}

fn print_steps(steps: &Advice) {
    let steps = steps.render(Layout::Script("  "), terminal::terminal_columns());
    print(format!("\nNext steps:\n{steps}"));
}
