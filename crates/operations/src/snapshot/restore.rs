//! Replaces the data of a cluster that has a leader with a snapshot.

use super::origin::{Origin, PresentData, needs_consent};
use super::undo::save_present_data;
use super::{WITHOUT_CLI, api, denial, describe, failed_test_write, no_server_responds, rejection};
use crate::output::{age, print_next_steps};
use convene_cluster::collect::Collector;
use convene_cluster::invocation::{convene_command, rescue_command};
use convene_cluster::model::{DataCounts, View};
use convene_cluster::signals::InterruptSignals;
use convene_cluster::status;
use convene_cluster::transfer::{RequestError, Snapshot, Upload, check_snapshot};
use convene_consul::AgentClient;
use convene_consul::credentials::Secret;
use convene_report::terminal::{fitted, print};
use convene_report::{Advice, Failure, Reason, advice, quoted};
use k8s_openapi::jiff::Timestamp;
use std::path::Path;

const OTHER_SERVERS: &str = "The snapshot is from another cluster, or all of this cluster's disks \
    have been replaced since it was taken";

/// The safeguards of a restore that the operator has waived.
#[derive(Debug, Clone, Copy)]
pub struct RestoreOptions {
    /// Whether a snapshot of other servers may replace data.
    pub allows_other_servers: bool,
    /// Whether to restore without first saving the present data.
    pub skips_save: bool,
}

/// A snapshot file that Consul can read.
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
    /// Whether the ACLs are not bootstrapped, and no data was written without them.
    is_new: bool,
}

impl Destination<'_> {
    /// Lists all KV entries, which takes time and memory in proportion to the data.
    async fn present_data(&self) -> PresentData {
        if self.is_new {
            return PresentData::NewCluster;
        }
        let counts = DataCounts::query(&self.api).await;
        counts.map_or(PresentData::Unknown, PresentData::Counted)
    }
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
    options: RestoreOptions,
) -> Result<(), Failure> {
    let view = collector.collect().await?;
    print(status::summary_with_header(&view));
    let destination = destination(&collector, &view, file.path).await?;
    let origin = Origin::of(&file.snapshot, &view);
    let present_data = destination.present_data().await;
    let counts = match present_data {
        PresentData::Counted(counts) => format!(" ({counts})"),
        PresentData::NewCluster | PresentData::Unknown => String::new(),
    };
    print(fitted(&format!(
        "\nRestoring {} ({}) would replace all data in this cluster{counts}.\n{}",
        file.path.display(),
        describe(&file.snapshot),
        provenance(&file.snapshot, origin, view.now)
    )));
    if destination.bootstrap_token.is_some() {
        print("The restore would first bootstrap the cluster's ACLs with your token.");
    }
    if !destination.is_new && !options.skips_save {
        print("Before the upload, the present data would be saved to a new file.");
    }
    print_next_steps(
        &if needs_consent(origin, present_data) && !options.allows_other_servers {
            advice![
                "nothing was changed. Check the file, the context and the namespace.",
                "to restore all the same, add --yes and --allow-other-servers."
            ]
        } else {
            advice!["nothing was changed. To restore, add --yes."]
        },
    );
    Ok(())
}

/// Describes when and on which servers a snapshot was taken.
fn provenance(snapshot: &Snapshot, origin: Origin, now: Timestamp) -> String {
    let time = snapshot.taken.map_or_else(
        || "an unknown time".to_owned(),
        |taken| format!("{taken:.0} ({} ago)", age(now.duration_since(taken))),
    );
    let servers = match origin {
        Origin::ThisCluster => "Its servers are this cluster's".to_owned(),
        Origin::OtherServers => format!("Its servers are NOT this cluster's. {OTHER_SERVERS}"),
        Origin::Unknown => "It is unknown whether its servers are this cluster's".to_owned(),
    };
    format!("The snapshot was taken at {time}. {servers}.")
}

/// Saves the present data, restores the snapshot, and prints the next steps. Never retries, because
/// a snapshot that has killed one leader would kill the next one too.
pub async fn restore(
    mut collector: Collector,
    file: &VerifiedFile<'_>,
    options: RestoreOptions,
) -> Result<(), Failure> {
    let view = collector.collect().await?;
    print(status::header(&view));
    let destination = destination(&collector, &view, file.path).await?;
    let origin = Origin::of(&file.snapshot, &view);
    print(fitted(&provenance(&file.snapshot, origin, view.now)));
    // The first condition only avoids counting the data.
    if origin == Origin::OtherServers
        && !options.allows_other_servers
        && needs_consent(origin, destination.present_data().await)
    {
        return Err(other_servers(&view, file.path));
    }
    let Destination {
        server,
        api,
        bootstrap_token,
        is_new,
    } = destination;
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
    if !is_new && !options.skips_save {
        save_present_data(&view, server, &api).await?;
    }
    let mut signals = InterruptSignals::catch_except_hangup();
    tokio::select! {
        result = file.upload.restore(&api) => {
            result.map_err(|error| request_failure(&view, server, &file.upload, &error))?;
        }
        () = signals.next() => return Err(unfinished(&file.upload, "was interrupted", "")),
    }
    print(fitted(&format!(
        "Restored {} ({}) into {} in namespace {}.",
        file.path.display(),
        describe(&file.snapshot),
        view.stateful_set_ref(),
        view.kubectl.namespace
    )));
    print_next_steps(&next_steps(&view));
    Ok(())
}

fn other_servers(view: &View, file: &Path) -> Failure {
    let message = format!(
        "nothing was restored, because no server in {} is a Raft peer of {} in namespace {}, which \
         may have data of its own. {OTHER_SERVERS}. Check the file, the context and the namespace. \
         To replace the data all the same, add --allow-other-servers",
        file.display(),
        view.stateful_set_ref(),
        view.kubectl.namespace
    );
    Failure::new(Reason::RestoreFromOtherServers, message)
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
        is_new: bootstrap_token.is_some() && !DataCounts::has_public_entries(&api).await,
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

/// Explains a failed request, and whether it can have changed the data.
fn request_failure(view: &View, server: &str, upload: &Upload, error: &RequestError) -> Failure {
    let is_unread = error.cause.is_snapshot_unread();
    if let Some(mut failure) = rejection(view, server, &error.cause) {
        if is_unread {
            failure.message += ". Nothing was restored";
        }
        return failure;
    }
    if is_unread && upload.may_have_arrived() {
        let message =
            format!("nothing was restored, because Consul could not read the snapshot: {error}");
        return Failure::new(Reason::RestoreRejected, message);
    }
    // Consul's response can get lost when it closes the connection during the upload.
    let hint = ". If this repeats, check that Consul has a writable /tmp with room for the \
                uncompressed data";
    unfinished(upload, &format!("failed: {error}"), hint)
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
