//! Removes the snapshot of an interrupted restore or an abandoned recovery, according to [its
//! rules](convene_rules::start::snapshot).

use crate::lifecycle::cluster::peers_json::{self, SNAPSHOTS};
use crate::lifecycle::context::Context;
use crate::volume::{self, DataDir, MOVED_SNAPSHOT};
use convene_consul::raft_files::{LogStore, Snapshot};
use convene_report::log::LogRateLimiter;
use convene_report::{Reason, error_chain};
use convene_rules::start::snapshot::{Conflict, conflict, log_is_complete};
use std::error::Error;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// How long to wait for the lock of the log store, which a killed agent holds until it has exited.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Removes the newest snapshot for as long as it conflicts with the Raft log. Two snapshots can
/// conflict if two restores were interrupted without convene.
pub(super) async fn remove_conflicting(context: &Context) {
    if let Err(error) = try_remove_conflicting(context).await {
        warn!(
            reason = %Reason::SnapshotNotChecked,
            "skipping the check for an interrupted restore or recovery: {}", error_chain(&*error)
        );
    }
}

async fn try_remove_conflicting(context: &Context) -> Result<(), Box<dyn Error>> {
    let Context { data, events, .. } = context;
    if data.read_raft(Snapshot::list)?.is_empty() || peers_json::exists(data)? {
        return Ok(());
    }
    // This keeps the store locked until the snapshots have been moved.
    let store = match open_when_unlocked(data).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        store => store?,
    };
    let mut has_moved_one = false;
    while let Some((name, conflict)) = find_conflict(data, &store)? {
        let evidence = match conflict {
            Conflict::LogEndsEarlier => "the server stopped before it had loaded that snapshot",
            Conflict::LaterTerm => "the cluster has continued without that snapshot",
            Conflict::AbandonedRecovery => {
                data.delete_snapshot(&format!("{SNAPSHOTS}/{name}"))?;
                let message = format!(
                    "deleted {SNAPSHOTS}/{name}, because the recovery that built it was \
                     interrupted or cancelled. The server starts with its Raft log"
                );
                events.warn(Reason::RecoveryVoid, &message).await;
                continue;
            }
        };
        // Only the first snapshot replaces those of an earlier start.
        let target = if has_moved_one {
            format!("{MOVED_SNAPSHOT}/{name}")
        } else {
            MOVED_SNAPSHOT.to_owned()
        };
        if let Err(error) = data.move_snapshot_aside(&name, &target) {
            let message = format!(
                "could not move raft/snapshots/{name} aside, although {evidence}: {}. This server \
                 may serve other data than its peers, or store no writes: see \
                 docs/backups.md#if-a-restore-is-interrupted",
                error_chain(&error)
            );
            events.warn(Reason::VolumeNotWritable, &message).await;
            return Ok(());
        }
        has_moved_one = true;
        let message = format!(
            "moved raft/snapshots/{name} to {target}, because {evidence}. The server starts \
             with its Raft log. If a restore failed, run it again"
        );
        events.warn(Reason::SnapshotMovedAside, &message).await;
    }
    Ok(())
}

/// Opens the log store, and waits up to [`LOCK_TIMEOUT`] if it is locked.
pub(super) async fn open_when_unlocked(data: &DataDir) -> Result<LogStore, volume::Error> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    let mut log = LogRateLimiter::default();
    loop {
        match data.read_raft(LogStore::open) {
            Err(error) if error.kind() == ErrorKind::WouldBlock && Instant::now() < deadline => {}
            result => return result,
        }
        if log.allows() {
            info!(
                reason = %Reason::VolumeInUse, timeout_s = LOCK_TIMEOUT.as_secs(),
                "waiting for the previous agent to release the Raft log"
            );
        }
        sleep(LOCK_POLL_INTERVAL).await;
    }
}

/// Returns the name of the newest snapshot, if the server must and can start without it. Fails if
/// a read error or damage leaves that unknown.
fn find_conflict(
    data: &DataDir,
    store: &LogStore,
) -> Result<Option<(String, Conflict)>, Box<dyn Error>> {
    let mut snapshots = data.read_raft(Snapshot::list)?.into_iter();
    let (Some(newest), previous) = (snapshots.next(), snapshots.next()) else {
        return Ok(None);
    };
    let (_, index) = newest.position;
    let last_entry = store.last_entry_up_to(u64::MAX)?;
    let Some((entry, (_, last_index))) = store.last_entry_up_to(index)?.zip(last_entry) else {
        return Ok(None);
    };
    let directory = format!("{SNAPSHOTS}/{}", newest.name);
    let conflict = if peers_json::is_recovery_snapshot(data, &directory)? {
        Conflict::AbandonedRecovery
    } else if let Some(conflict) = conflict(newest.position, entry, last_index) {
        conflict
    } else {
        return Ok(None);
    };
    // An ordinary start has returned by now, so it never reads the whole log or a snapshot.
    let log = store.verified_range();
    let log = log.ok_or("the Raft log is unreadable or damaged")?;
    if !log_is_complete(&log, previous.as_ref().map(|snapshot| snapshot.position)) {
        return Ok(None);
    }
    if let Some(previous) = previous.filter(|snapshot| !snapshot.is_intact()) {
        return Err(format!("raft/snapshots/{} is unreadable or damaged", previous.name).into());
    }
    Ok(Some((newest.name, conflict)))
}
