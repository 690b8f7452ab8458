//! Moves aside the snapshot of an interrupted restore, according to [its
//! rules](convene_rules::start::snapshot).

use crate::lifecycle::cluster::peers_json;
use crate::lifecycle::context::Context;
use crate::volume::{self, DataDir, MOVED_SNAPSHOT};
use convene_consul::raft_files::{LogStore, Snapshot, StoreKind};
use convene_report::log::LogRateLimiter;
use convene_report::{Reason, error_chain};
use convene_rules::start::snapshot::{Conflict, conflict, log_is_complete};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

/// How long to wait for the lock of the log store, which a killed agent holds until it has exited.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Moves the newest snapshot aside for as long as it conflicts with the Raft log. Two snapshots can
/// conflict if two restores were interrupted without convene.
pub(super) async fn move_conflicting_aside(context: &Context) {
    let Context { data, events, .. } = context;
    let has_no_snapshot = Snapshot::list(&data.path).is_ok_and(|list| list.is_empty());
    if has_no_snapshot || !matches!(peers_json::exists(data), Ok(false)) {
        return;
    }
    // This keeps the store locked until the snapshots have been moved.
    let store = match open_when_unlocked(data).await {
        Ok(store) => store,
        Err(error) if error.kind() == ErrorKind::NotFound => return,
        Err(error) => {
            warn!(
                reason = %Reason::SnapshotNotChecked,
                "skipping the check for an interrupted restore: {}", error_chain(&error)
            );
            return;
        }
    };
    if context.config.agent().selects_bolt_db() && store.kind == StoreKind::Wal {
        return;
    }
    let mut has_moved_one = false;
    while let Some((name, conflict)) = find_conflict(data, &store) {
        let evidence = match conflict {
            Conflict::WalEndsEarlier => "the server stopped before it had loaded that snapshot",
            Conflict::LaterTerm => "the cluster has continued without that snapshot",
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
            return;
        }
        has_moved_one = true;
        let message = format!(
            "moved raft/snapshots/{name} to {target}, because {evidence}. The server starts \
             with its Raft log. If a restore failed, run it again"
        );
        events.warn(Reason::SnapshotMovedAside, &message).await;
    }
}

/// Opens the log store, and waits up to [`LOCK_TIMEOUT`] if it is locked.
async fn open_when_unlocked(data: &DataDir) -> Result<LogStore, volume::Error> {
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

/// Returns the name of the newest snapshot, if the server must and can start without it.
fn find_conflict(data: &DataDir, store: &LogStore) -> Option<(String, Conflict)> {
    let mut snapshots = Snapshot::list(&data.path).ok()?.into_iter();
    let (newest, previous) = (snapshots.next()?, snapshots.next());
    let (_, index) = newest.position;
    let conflict = conflict(newest.position, store.last_entry_up_to(index)?, store.kind)?;
    // An ordinary start has returned by now, so it never reads the whole log or a snapshot.
    let previous_position = previous.as_ref().map(|snapshot| snapshot.position);
    let has_all_data = log_is_complete(&store.verified_range()?, previous_position)
        && previous.is_none_or(|snapshot| snapshot.is_intact());
    has_all_data.then_some((newest.name, conflict))
}
