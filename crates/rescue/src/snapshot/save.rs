//! Saves a snapshot of the most up-to-date server.

use super::{describe, most_current_api, rejection};
use crate::transfer::{DownloadError, download_snapshot};
use convene_consul::http::Consistency;
use convene_doctor::checks::rescue_command;
use convene_doctor::cluster::{View, WriteAvailability};
use convene_doctor::collect::Collector;
use convene_report::terminal::{fitted, print};
use convene_report::{Failure, Reason};
use std::path::Path;
use tracing::warn;

const MAX_ATTEMPTS: usize = 3;

/// Saves a snapshot as `file`. After any failure, an earlier file is unchanged.
///
/// Each attempt collects a new view, which follows a new leader and replaces a broken tunnel. The
/// view's test write, which deletes a key that does not exist, also ends "cannot take snapshot
/// now": Raft refuses a snapshot until it has applied an entry after a change of the voters.
pub async fn save(mut collector: Collector, file: &Path) -> Result<(), Failure> {
    let mut attempts = 1;
    loop {
        let view = collector.collect_without_key_counts().await?;
        match save_once(&collector, &view, file).await {
            Err(Failure {
                reason: Reason::SnapshotFailed | Reason::SnapshotInterrupted,
                ..
            }) if attempts < MAX_ATTEMPTS => attempts += 1,
            result => return result,
        }
    }
}

async fn save_once(collector: &Collector, view: &View, file: &Path) -> Result<(), Failure> {
    let (server, api) = most_current_api(collector, view)?;
    let consistency = if view.accepts_writes() {
        Consistency::Leader
    } else {
        Consistency::Stale
    };
    let snapshot = download_snapshot(&api, consistency, file)
        .await
        .map_err(|error| failure(view, server, file, &error))?;
    match view.writes() {
        WriteAvailability::Accepted => {}
        WriteAvailability::SeveralLeaders => warn!(
            reason = %Reason::SnapshotStale,
            "the servers have several leaders, and the snapshot has only the data of {server}. To \
             save each server, see docs/recovery.md#the-servers-have-different-data"
        ),
        WriteAvailability::Refused | WriteAvailability::Unknown => warn!(
            reason = %Reason::SnapshotStale,
            "no leader was found, so the snapshot may lack recent writes. It is from {server}, \
             which has the newest data of the servers that responded"
        ),
    }
    print(fitted(&format!(
        "Saved {} ({}) from {server} in namespace {}.",
        file.display(),
        describe(snapshot),
        view.kubectl.namespace
    )));
    Ok(())
}

fn failure(view: &View, server: &str, file: &Path, error: &DownloadError) -> Failure {
    let file = file.display();
    match error {
        DownloadError::File(error) => Failure::new(
            Reason::SnapshotNotWritten,
            format!("cannot write {file}: {error}. Free up space, or choose another directory"),
        ),
        DownloadError::Incomplete => Failure::new(
            Reason::SnapshotInterrupted,
            format!(
                "{error}, so {file} was not written. If the connection keeps dropping, run the \
                 command from a machine closer to the cluster"
            ),
        ),
        DownloadError::Consul(error) => rejection(view, server, error).unwrap_or_else(|| {
            let fix = if !view.accepts_writes() {
                let rescue = rescue_command(view);
                format!("Consul needs a leader. `{rescue}` saves the disks before it repairs that")
            } else if error.needs_write_before_snapshot() {
                "Write any KV entry or wait a minute, and try again".to_owned()
            } else {
                "Read that server's log".to_owned()
            };
            let message = format!("{server} returned no snapshot: {error}. {fix}");
            Failure::new(Reason::SnapshotFailed, message)
        }),
    }
}
