//! Applies the [rules](convene_rules::cluster::pending_recovery) for a prepared recovery, and
//! checks that the agent can safely apply its `peers.json`.

use super::peers_json;
use super::record::{Error, update_volume};
use crate::lifecycle::context::Context;
use crate::volume::{DataDir, RecoverySpace};
use convene_consul::LogPosition;
use convene_consul::raft_files::{
    CHUNKED_ENTRY_PROBLEM, DAMAGED_LOG_PROBLEM, ELECTION_ADVICE, LogStore, Replay,
};
use convene_report::quoted;
use convene_report::{Failure, Reason, error_chain};
use tracing::warn;

/// Cancels a prepared recovery if the running agent reports a leader. Otherwise the recovery would
/// be applied on some much later start, and discard everything the cluster has written since.
pub async fn cancel_if_leader_exists(context: &Context) -> Result<(), Error> {
    // Never cancel on a volume that `convene recover --adopt` took over from another cluster,
    // because such a volume must not start without its `peers.json`.
    if !peers_json::exists(&context.data)?
        || context.data.state()?.is_some_and(|state| state.adopted)
    {
        return Ok(());
    }
    // Query the leader after checking for the file: `convene recover` only runs without a leader,
    // so a leader found now was elected after the file was written.
    if let Ok(Some(leader)) = context.consul.leader().await {
        cancel(context, &format!("this server reports leader {leader}"))?;
    }
    Ok(())
}

/// Cancels the recovery by renaming `peers.json`, so that Consul ignores it.
pub fn cancel(context: &Context, why: &str) -> Result<(), Error> {
    update_volume(context, |volume| volume.has_peers_json = false)?;
    warn!(
        reason = %Reason::RecoveryVoid,
        "cancelled the last `convene recover` on this volume, because {why}"
    );
    Ok(())
}

/// Returns a failure if starting with this volume's `peers.json` would crash the agent. An
/// unreadable log is left for Consul to handle, and a damaged one causes only a warning.
pub async fn recovery_crash_blocker(context: &Context) -> Option<Failure> {
    let data = &context.data;
    if !peers_json::exists(data).ok()? {
        return None;
    }
    let log = Replay::read(&data.path).ok()?;
    if log.is_damaged {
        let message = format!("this server {DAMAGED_LOG_PROBLEM}");
        context.events.warn(Reason::RaftLogDamaged, &message).await;
    }
    log.would_crash().then(|| {
        let message = format!(
            "remove raft/peers.json. This server waits, because it {CHUNKED_ENTRY_PROBLEM}. \
             {ELECTION_ADVICE}"
        );
        Failure::new(Reason::RecoveryWouldCrash, message)
    })
}

/// Returns a failure if a recovery would lose the writes in a snapshot that convene has moved aside.
/// `agent_log` is the last log entry of a running agent, which keeps its log locked.
pub fn moved_snapshot_blocker(data: &DataDir, agent_log: Option<LogPosition>) -> Option<Failure> {
    let moved = data.moved_snapshot()?;
    let stored_log = data.read_raft(|path| LogStore::open(path)?.last_entry_up_to(u64::MAX));
    let position = agent_log
        .max(stored_log.ok().flatten())
        .max(data.newest_snapshot().ok().flatten());
    let choices = moved.choices_if_newer(position, &quoted(&data.path.to_string_lossy()))?;
    Some(Failure::new(Reason::MovedSnapshotNewer, choices))
}

/// Archives a copy of the Raft log if applying `peers.json` could lose entries.
///
/// When Consul applies the file, it replays the log since the last snapshot and may drop entries. A
/// snapshot of the entire log would avoid the replay, but an init container has no Consul binary to
/// build one, so the log is copied instead.
pub async fn archive_log_if_at_risk(context: &Context) -> Result<(), Failure> {
    let data = &context.data;
    if !peers_json::exists(data)?
        || peers_json::has_recovery_snapshot(data)?
        || Replay::read(&data.path)
            .is_ok_and(|log| log.has_droppable() == Some(false) && !log.is_damaged)
    {
        return Ok(());
    }
    let copy_status = if RecoverySpace::of(data).is_some_and(|space| !space.has_room_for_copy()) {
        "The volume has no space for a copy of the log".to_owned()
    } else {
        match data.copy_raft_to_archive() {
            Ok(directory) => format!("{} has a copy of the log", directory.display()),
            Err(error) => format!("Could not copy the log: {}", error_chain(&error)),
        }
    };
    let message = format!(
        "the agent is about to apply peers.json. Consul 1.22 and later then drops the intentions, \
         proxies and config entries written since its last snapshot. {copy_status}. To restore \
         them, see docs/recovery.md#intentions-are-missing-after-a-recovery"
    );
    let reason = Reason::RecoveryDropsEntries;
    context.events.warn(reason, &message).await;
    Ok(())
}
