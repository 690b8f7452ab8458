//! Replaces a damaged state file.
//!
//! The state file records which server owns the volume and whether its data is stale. A server
//! therefore starts without that file only if other evidence shows that the volume is its own.

use crate::lifecycle::context::Context;
use crate::volume::{DAMAGED_STATE, RENDERED_CONFIG};
use convene_report::{Failure, Reason};
use convene_rules::cluster::marker::MarkerStatus;
use convene_rules::start::StartFacts;
use convene_rules::volume::STATE;
use serde_json::Value;

/// Moves a damaged state file aside, if that is safe. A later startup step writes a new one.
pub(super) async fn replace_if_safe(
    context: &Context,
    facts: &mut StartFacts<'_>,
) -> Result<(), Failure> {
    let Some(damage) = &facts.state_file_error else {
        return Ok(());
    };
    // Volume ownership is only checked on Kubernetes.
    let needs_proof = facts.volume.has_data && context.config.namespace.is_some();
    if needs_proof && !is_current_volume(context, facts).await {
        return Ok(());
    }
    let message = format!(
        "{STATE} is damaged ({damage}). Consul's data is untouched, and convene writes a new \
         state file. The damaged file was renamed to {DAMAGED_STATE}"
    );
    context
        .events
        .warn(Reason::StateFileDamaged, &message)
        .await;
    if let Err(error) = context.data.rename(STATE, DAMAGED_STATE) {
        super::handle_unwritable_volume(context, error)?;
    }
    facts.state_file_error = None;
    Ok(())
}

/// Whether evidence other than the state file shows that this is the server's current volume,
/// rather than another server's volume or a copy.
async fn is_current_volume(context: &Context, facts: &StartFacts<'_>) -> bool {
    let listed_node_id = facts
        .discovery
        .listed_id(facts.node_name)
        .or_else(|| listed_id_from_marker(facts));
    let is_listed = listed_node_id.is_some() && listed_node_id == facts.volume.node_id.as_ref();
    match &facts.marker {
        // Require the PVC that the cluster marker records, because a volume on any other PVC is a
        // copy.
        MarkerStatus::Present(marker) => {
            let recorded_pvc_uid = marker.claim_of(facts.pod_name).map(|claim| &claim.uid);
            is_listed && recorded_pvc_uid == context.pvc().await.map(|claim| &claim.uid)
        }
        // Without a cluster marker, convene does not check for stale data. So it is enough that a
        // peer lists the volume's node ID, or that the volume was last used with this node name.
        MarkerStatus::Unused => {
            is_listed || last_node_name(context).as_deref() == Some(facts.node_name)
        }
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

/// Returns the node name from the config last rendered on this volume.
fn last_node_name(context: &Context) -> Option<String> {
    let rendered = context.data.read(RENDERED_CONFIG).ok()??;
    let rendered: Value = serde_json::from_str(&rendered).ok()?;
    Some(rendered.get("node_name")?.as_str()?.to_owned())
}
