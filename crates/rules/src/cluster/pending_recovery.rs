//! Decides whether a prepared recovery is still valid.
//!
//! `convene recover` writes `peers.json`. The recovery takes effect when the cluster marker gets a
//! new cluster ID, which makes the other servers' data stale. The command writes that ID itself if
//! the agent is stopped. Otherwise the ID is written on the next start or, if the Kubernetes API is
//! unavailable then, once the server is ready.
//!
//! A recovery is cancelled if the cluster has a leader, both at startup and while the agent runs.
//! As long as there is no leader, a `peers.json` written by the operator is applied too.

use super::ledger::VolumeRecord;
use super::marker::Marker;
use crate::discovery::Discovery;
use crate::volume::PersistedState;

/// Returns the reason why applying `peers.json` would make this server lead a second cluster, or
/// `None` if the recovery may proceed.
pub fn cancellation_reason(
    volume: &VolumeRecord,
    marker: Option<&Marker>,
    discovery: &Discovery,
) -> Option<String> {
    let mut views = discovery.peers_with_cluster();
    if let Some((peer, leader)) = views.find_map(|(peer, view)| Some((&peer.name, view.leader?))) {
        return Some(format!("{peer} reports leader {leader}"));
    }
    // If the state file has no recovery, the operator wrote `peers.json` by hand. Such a file is
    // only cancelled if a leader exists, which was checked above.
    let state = volume
        .state
        .as_ref()
        .filter(|state| state.recovery.is_some())?;
    if marker.is_some_and(|marker| marker.is_of_another_cluster(state)) {
        return Some("a later recovery was run on another server".to_owned());
    }
    // Cancel if enough servers have returned to elect a leader, unless the marker already has the
    // recovery's cluster ID, which makes their data stale. If the voters are unknown, quorum cannot
    // be evaluated, so let the recovery proceed.
    let can_elect = !marker_has_recovery_id(state, marker)
        && discovery.can_elect(state.raft_peers.as_ref()?, volume.node_id.as_deref());
    can_elect.then(|| "enough servers have returned to elect a leader".to_owned())
}

/// Whether the marker already has the recovery's cluster ID, which makes all peers' data stale.
fn marker_has_recovery_id(state: &PersistedState, marker: Option<&Marker>) -> bool {
    let recovery = state.recovery.as_ref();
    marker
        .zip(recovery)
        .is_some_and(|(marker, recovery)| marker.ids.contains(&recovery.id))
}
