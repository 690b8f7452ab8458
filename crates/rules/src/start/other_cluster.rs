//! Delays a server whose volume belongs to a different cluster from the running servers, as when a
//! scale-up reuses the PVCs of an earlier installation. If its agent joined them, the cluster with
//! the higher term would overwrite the other's data.
//!
//! The evidence is a discovered leader whose Raft configuration shares no node ID with the one in
//! the volume's Raft files. The state file's peers prove nothing, because they can be stale. The
//! finding is recorded on the volume, so that the server still waits after a full stop, when there
//! is no leader to compare with. The wait ends when a leader shares an ID, when the volume is emptied
//! or recovered, or when the operator deletes the record while the other cluster has no leader.
//!
//! The rule cannot tell which cluster the operator wants, since the leftovers may have started first.
//! Nor can it tell a cluster whose other servers were all replaced from one that was restored from a
//! backup. So it changes no data. It must not apply:
//!
//! - if the marker records the volume's node ID, or with `peers.json`;
//! - if the leader's node IDs are hidden, as by ACLs, or the volume's are unknown;
//! - to a leader that is known only from a Raft address, which another cluster may have reused.

use super::{Decision, StartFacts, wait};
use crate::discovery::{PeerStatus, PeerView};
use convene_report::{Failure, Reason};
use std::time::Duration;

/// The default of `server_rejoin_age_max`, after which plain Consul refuses to start a server.
const MAX_OFFLINE_TIME: Duration = Duration::from_hours(7 * 24);
/// How long a server that was offline for longer waits for a peer that has stalled.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns why this server waits, if the rule applies.
pub(super) fn blocker(facts: &StartFacts<'_>) -> Option<Failure> {
    if !may_apply(facts) {
        return None;
    }
    let clusters = finding(facts).or_else(|| facts.other_cluster_record.clone())?;
    let message = format!(
        "choose which data to keep: see docs/recovery.md#a-volume-of-another-cluster. This server \
         waits, because its volume has no server in common with the running cluster. Either all \
         other servers were replaced while this one was down, or these are two clusters, and one \
         would overwrite the other. {clusters}"
    );
    Some(Failure::new(Reason::VolumeOfAnotherCluster, message))
}

/// Delays a server that plain Consul would refuse for its age, while a peer that may be the leader
/// accepts connections without responding. convene turns Consul's check off, so only the comparison
/// with that leader protects the live data.
pub(super) fn wait_for_response(facts: &StartFacts<'_>) -> Option<Decision> {
    let offline = Duration::from_secs(facts.now_unix.saturating_sub(facts.last_run_unix?));
    if offline <= MAX_OFFLINE_TIME || facts.waited >= RESPONSE_TIMEOUT || !may_apply(facts) {
        return None;
    }
    let peer = facts.discovery.peers.iter().find(|peer| {
        peer.is_discovered
            && matches!(
                peer.status,
                PeerStatus::Stalled(_) | PeerStatus::MissedGreeting
            )
    })?;
    let message = format!(
        "waiting up to {} s to compare this volume with the running servers, because it was unused \
         for more than a week: {} {}",
        RESPONSE_TIMEOUT.as_secs(),
        peer.name,
        peer.status
    );
    Some(wait(Reason::PeerUnknown, message))
}

/// Whether the decision depends on [`StartFacts::stored_peers`], which takes a scan of the log.
pub fn needs_stored_peers(facts: &StartFacts<'_>) -> bool {
    may_apply(facts) && leaders(facts).next().is_some()
}

/// Describes both clusters, if a leader proves right now that they differ. This is the text to record.
pub fn finding(facts: &StartFacts<'_>) -> Option<String> {
    if !may_apply(facts) || facts.stored_peers.is_empty() {
        return None;
    }
    let view = leaders(facts).next()?;
    let own_peers: Vec<_> = (facts.stored_peers.iter())
        .map(|peer| peer.address.ip().to_string())
        .collect();
    let other_peers: Vec<_> = view.servers().iter().map(|it| &*it.node).collect();
    Some(format!(
        "This volume's cluster had its servers at {}. The other cluster consists of {}, with its \
         leader at {}",
        own_peers.join(", "),
        other_peers.join(", "),
        view.leader?.ip()
    ))
}

/// Whether the volume has data that neither the marker, a recovery nor a leader has confirmed.
pub(super) fn may_apply(facts: &StartFacts<'_>) -> bool {
    let node_id = facts.volume.node_id.as_ref();
    let recorded_id = (facts.marker.marker()).and_then(|it| it.node_ids.get(facts.pod_name));
    let is_known =
        |id: &String| Some(id) == node_id || facts.stored_peers.iter().any(|peer| peer.id == *id);
    let mut listed = leaders(facts).flat_map(PeerView::servers);
    facts.volume.has_data
        && !facts.volume.has_peers_json
        && (recorded_id.is_none() || recorded_id != node_id)
        && !listed.any(|server| is_known(&server.id))
}

/// Returns the views of the discovered leaders that list their node IDs.
fn leaders<'a>(facts: &'a StartFacts<'_>) -> impl Iterator<Item = &'a PeerView> {
    facts
        .discovery
        .leaders()
        .filter(|(peer, view, _)| peer.is_discovered && !view.servers().is_empty())
        .map(|(_, view, _)| view)
}
