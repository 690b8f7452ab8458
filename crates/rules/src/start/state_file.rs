//! Decides whether a damaged state file may be replaced.
//!
//! The state file records which server owns the volume and whether its data is stale. A server
//! therefore starts without that file only if other evidence shows that the volume is its own.

use super::StartFacts;
use crate::cluster::marker::MarkerStatus;

/// Whether the volume needs no proof of ownership, or is evidently this server's current volume
/// rather than another server's or a copy. `claim_uid` identifies its PVC, and `last_node_name` is
/// from the config that was last rendered on it.
pub fn may_replace(
    facts: &StartFacts<'_>,
    claim_uid: Option<&str>,
    last_node_name: Option<&str>,
) -> bool {
    // Volume ownership is only checked on Kubernetes.
    if !facts.volume.has_data || facts.identity.namespace.is_none() {
        return true;
    }
    let listed_node_id = facts
        .discovery
        .listed_id(facts.node_name)
        .or_else(|| listed_id_from_marker(facts));
    let is_listed = listed_node_id.is_some() && listed_node_id == facts.volume.node_id.as_ref();
    match &facts.marker {
        // Require the PVC that the cluster marker records, because a volume on any other PVC is a
        // copy.
        MarkerStatus::Present(marker) => {
            let recorded_claim = marker.claim_of(facts.pod_name);
            is_listed && recorded_claim.map(|claim| claim.uid.as_str()) == claim_uid
        }
        // Without a cluster marker, convene does not check for stale data. So it is enough that a
        // peer lists the volume's node ID, or that the volume was last used with this node name.
        MarkerStatus::Unused => is_listed || last_node_name == Some(facts.node_name),
        MarkerStatus::Unreadable(_) => false,
    }
}

/// Returns the node ID that the cluster marker records for this Pod, if a peer lists that ID. The
/// marker is needed after a full outage, when peers list IDs without node names.
fn listed_id_from_marker<'a>(facts: &'a StartFacts<'_>) -> Option<&'a String> {
    let id = facts.marker.marker()?.node_ids.get(facts.pod_name)?;
    facts
        .discovery
        .peers_with_cluster()
        .flat_map(|(_, view)| view.servers())
        .any(|server| server.id == *id)
        .then_some(id)
}
