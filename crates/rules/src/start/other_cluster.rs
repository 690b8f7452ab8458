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
//! So it changes no data. It must not apply:
//!
//! - if the marker records the volume's node ID, or with `peers.json`;
//! - if the leader's node IDs are hidden, as by ACLs, or the volume's are unknown;
//! - to a leader that is known only from a Raft address, which another cluster may have reused.

use super::StartFacts;
use crate::discovery::PeerView;
use convene_report::{Failure, Reason};

/// Returns why this server waits, if the rule applies.
pub(super) fn blocker(facts: &StartFacts<'_>) -> Option<Failure> {
    if !may_apply(facts) {
        return None;
    }
    let clusters = finding(facts).or_else(|| facts.other_cluster_record.clone())?;
    let message = format!(
        "waiting, because this volume and the other servers belong to different clusters, and \
         one would overwrite the other. {clusters}. Only you can tell which has the data that you \
         need: see docs/recovery.md#a-volume-of-another-cluster"
    );
    Some(Failure::new(Reason::VolumeOfAnotherCluster, message))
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
fn may_apply(facts: &StartFacts<'_>) -> bool {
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
