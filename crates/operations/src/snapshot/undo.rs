//! Saves the data that a restore is about to replace.

use super::{describe, rejection};
use convene_cluster::invocation::convene_command;
use convene_cluster::model::View;
use convene_cluster::transfer::{DATA_TIMEOUT, DownloadError, Snapshot, download_snapshot};
use convene_consul::AgentClient;
use convene_consul::http::Consistency;
use convene_report::terminal::{fitted, print};
use convene_report::{Failure, Reason, quoted};
use std::path::PathBuf;

/// Saves the leader's data to a new file, and prints the command that restores it.
///
/// It makes one attempt and never settles for a follower's data, because an undo must not lose an
/// acknowledged write. A read-only working directory must not fail it, so it falls back to the
/// temporary directory.
pub async fn save_present_data(
    view: &View,
    server: &str,
    api: &AgentClient,
) -> Result<(), Failure> {
    let (file, snapshot) = download(view, api)
        .await
        .map_err(|error| failure(view, server, &error))?;
    let file = file.to_string_lossy();
    print(fitted(&format!(
        "Saved the present data to {file} ({}).\nThis command undoes the restore. With ACLs, it \
         needs a management token of the restored snapshot:",
        describe(&snapshot)
    )));
    let words = format!("snapshot restore {} --yes", quoted(&file));
    print(format!("  {}", convene_command(view, &words)));
    Ok(())
}

async fn download(view: &View, api: &AgentClient) -> Result<(PathBuf, Snapshot), DownloadError> {
    let prefix = format!(
        "before-restore-{}-{}-",
        view.kubectl.namespace,
        view.now.strftime("%Y%m%dT%H%M%SZ")
    );
    let mut builder = tempfile::Builder::new();
    builder.prefix(&prefix).suffix(".snap");
    // The empty file reserves a new name. It is deleted if the download fails or is dropped.
    let file = builder
        .tempfile_in(".")
        .or_else(|error| builder.tempfile().or(Err(error)))?
        .into_temp_path();
    let snapshot = download_snapshot(api, Consistency::Leader, DATA_TIMEOUT, &file).await?;
    let file = file.keep().map_err(|error| error.error)?;
    // This drops the `.` from the absolute path.
    Ok((file.components().collect(), snapshot))
}

fn failure(view: &View, server: &str, error: &DownloadError) -> Failure {
    let failed = |message| Failure::new(Reason::RestoreSaveFailed, message);
    let cause = match error {
        DownloadError::Consul(error) => {
            rejection(view, server, &error.cause).unwrap_or_else(|| failed(error.to_string()))
        }
        DownloadError::File(_) => failed(format!("{error}. Run the command in another directory")),
        DownloadError::Incomplete(_) => failed(error.to_string()),
    };
    let message = format!(
        "nothing was restored, because the present data could not be saved: {cause}. To restore \
         without a way to undo it, add --skip-save"
    );
    Failure::new(cause.reason, message)
}
