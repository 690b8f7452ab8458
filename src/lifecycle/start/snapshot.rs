//! Moves aside the snapshot of an interrupted restore, according to [its
//! rules](convene_rules::start::snapshot).

use crate::lifecycle::cluster::peers_json;
use crate::lifecycle::context::Context;
use crate::volume::{DataDir, MOVED_SNAPSHOT};
use convene_consul::raft_files::{LogStore, Snapshot};
use convene_report::{Reason, error_chain};
use convene_rules::start::snapshot::{Conflict, conflict, log_is_complete};

/// Moves the newest snapshot aside for as long as it conflicts with the Raft log. Two snapshots can
/// conflict if two restores were interrupted without convene.
pub(super) async fn move_conflicting_aside(context: &Context) {
    let Context { data, events, .. } = context;
    if !matches!(peers_json::exists(data), Ok(false)) {
        return;
    }
    // This keeps the store locked until the snapshots have been moved.
    let Some(store) = LogStore::open(&data.path) else {
        return;
    };
    while let Some((name, conflict)) = find_conflict(data, &store) {
        let evidence = match conflict {
            Conflict::WalEndsEarlier => "the server stopped before it had loaded that snapshot",
            Conflict::LaterTerm => "the cluster has continued without that snapshot",
        };
        if let Err(error) = data.move_snapshot_aside(&name) {
            let message = format!(
                "could not move raft/snapshots/{name} aside, although {evidence}: {}. This server \
                 may serve other data than its peers, or store no writes: see \
                 docs/backups.md#if-a-restore-is-interrupted",
                error_chain(&error)
            );
            events.warn(Reason::VolumeNotWritable, &message).await;
            return;
        }
        let message = format!(
            "moved raft/snapshots/{name} to {MOVED_SNAPSHOT}, because {evidence}. The server starts \
             with its Raft log. If you were restoring a backup, restore it again"
        );
        events.warn(Reason::SnapshotMovedAside, &message).await;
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
