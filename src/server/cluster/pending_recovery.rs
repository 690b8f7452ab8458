//! Decides whether a recovery that was prepared still counts, and cancels it if not.
//!
//! `convene recover` writes `peers.json`. Then the cluster gets a new ID in the cluster marker, so
//! that all other data is old: from the command itself if the agent does not run, else at the next
//! start, or when the server is ready if the Kubernetes API fails then. Until then, nothing has
//! changed.
//!
//! A leader cancels a recovery, at the start and while the agent runs. Without a leader, a
//! `peers.json` that a person wrote counts too.

use super::ledger::Volume;
use super::marker::Marker;
use super::peers_json;
use super::record::{Error, remember};
use crate::server::context::Context;
use crate::server::peers::Discovery;
use crate::volume::{Space, State};
use convene_consul::raft_files::{ELECT_INSTEAD, Replay, SPLIT_CRASHES};
use convene_report::{Failure, Reason, chain};
use tracing::warn;

/// Returns why the recovery that `peers.json` prepares must not happen: this server would then lead
/// a second cluster. `None` if it may.
pub fn why_void(volume: &Volume, marker: Option<&Marker>, discovery: &Discovery) -> Option<String> {
    let mut views = discovery.in_cluster();
    if let Some((peer, leader)) = views.find_map(|(peer, view)| Some((&peer.name, view.leader?))) {
        return Some(format!("{peer} sees leader {leader}"));
    }
    // A `peers.json` that a person wrote counts without a leader.
    let state = volume
        .state
        .as_ref()
        .filter(|state| state.recovery.is_some())?;
    if marker.is_some_and(|marker| marker.is_of_another_cluster(state)) {
        return Some("there was a later one on another server".to_owned());
    }
    // If the voters are unknown, so is their majority.
    let can_elect = !is_recorded(state, marker)
        && discovery.can_elect(state.raft_peers.as_ref()?, volume.node_id.as_deref());
    can_elect.then(|| "enough servers have returned to elect a leader".to_owned())
}

/// Cancels a prepared recovery if the agent sees a leader before its restart. Otherwise the
/// recovery would still count at a much later start, and undo what the cluster has written since.
pub async fn cancel_if_led(context: &Context) -> Result<(), Error> {
    // An adopted copy never starts without its `peers.json`.
    if !peers_json::exists(&context.data)? || context.state().adopted {
        return Ok(());
    }
    // Ask only now: `convene recover` runs without a leader, so a leader is a new one.
    if let Ok(Some(leader)) = context.config.agent_client.leader().await {
        cancel(context, &format!("this server sees leader {leader}"))?;
    }
    Ok(())
}

/// Renames `peers.json`, so that Consul does not read it.
pub fn cancel(context: &Context, why: &str) -> Result<(), Error> {
    remember(context, |volume| volume.has_peers_json = false)?;
    warn!(
        reason = %Reason::RecoveryVoid,
        "cancelled the last `convene recover` on this volume, since {why}"
    );
    Ok(())
}

/// Returns why the agent must not start while this volume has its `peers.json`. A log that cannot
/// be read is left to Consul.
pub fn why_fatal(context: &Context) -> Option<Failure> {
    let data = &context.data;
    let crashes = peers_json::exists(data).ok()? && Replay::read(&data.path).ok()?.crashes();
    crashes.then(|| {
        let message = format!(
            "waiting until you remove raft/peers.json, since this server {SPLIT_CRASHES}. \
             {ELECT_INSTEAD}"
        );
        Failure::new(Reason::RecoveryWouldCrash, message)
    })
}

/// Copies the log into the archive if the agent is about to apply it for a `peers.json` without
/// convene's help. An init container has no Consul that could make a snapshot first.
pub async fn archive_log_if_at_risk(context: &Context) -> Result<(), Failure> {
    let data = &context.data;
    if !peers_json::exists(data)?
        || peers_json::has_snapshot(data)?
        || Replay::read(&data.path).is_ok_and(|log| log.has_droppable() == Some(false))
    {
        return Ok(());
    }
    let copy = if Space::of(data).is_some_and(|space| !space.has_room_for_copy()) {
        "The volume has no space for a copy of the log".to_owned()
    } else {
        match data.archive_copy() {
            Ok(directory) => format!("{} has a copy of the log", directory.display()),
            Err(error) => format!("There is no copy of the log: {}", chain(&error)),
        }
    };
    let message = format!(
        "the agent applies peers.json. Consul 1.22 and later then drops the intentions, proxies \
         and configuration entries since its last snapshot. {copy}. To get them back, see \
         docs/runbook.md#intentions-are-missing-after-a-recovery"
    );
    let reason = Reason::RecoveryDropsEntries;
    context.events.warn(reason, &message).await;
    Ok(())
}

/// Whether the cluster has the new ID of a recovery. Then the data of all other servers is old.
fn is_recorded(state: &State, marker: Option<&Marker>) -> bool {
    let recovery = state.recovery.as_ref();
    marker
        .zip(recovery)
        .is_some_and(|(marker, recovery)| marker.ids.contains(&recovery.id))
}
