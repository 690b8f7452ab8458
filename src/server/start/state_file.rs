//! Replaces a damaged state file.
//!
//! That file says whose volume this is, and whether its data is old. So a server starts without it
//! only if something else shows that the volume is its own.

use super::decide::StartFacts;
use crate::server::cluster::marker::MarkerStatus;
use crate::server::context::Context;
use crate::volume::{DAMAGED_STATE, RENDERED_CONFIG, STATE};
use convene_report::{Failure, Reason};
use serde_json::Value;

/// Moves a damaged state file aside, if that is safe. The start then writes a new one.
pub(super) async fn replace_if_safe(
    context: &Context,
    facts: &mut StartFacts<'_>,
) -> Result<(), Failure> {
    let Some(damage) = &facts.damage else {
        return Ok(());
    };
    // Outside of Kubernetes, convene never compares a volume with its server.
    let needs_proof = facts.volume.has_data && context.config.namespace.is_some();
    if needs_proof && !is_own_volume(context, facts).await {
        return Ok(());
    }
    let message = format!(
        "{STATE} is damaged ({damage}). Consul's data stays as it is, and convene writes a new \
         state file. The damaged file is now {DAMAGED_STATE}"
    );
    context
        .events
        .warn(Reason::StateFileDamaged, &message)
        .await;
    if let Err(error) = context.data.rename(STATE, DAMAGED_STATE) {
        super::not_writable(context, error)?;
    }
    facts.damage = None;
    Ok(())
}

/// Whether this volume has this server's latest data.
async fn is_own_volume(context: &Context, facts: &StartFacts<'_>) -> bool {
    let listed = facts
        .discovery
        .listed_id(facts.node_name)
        .or_else(|| listed_by_marker(facts));
    let is_listed = listed.is_some() && listed == facts.volume.node_id.as_ref();
    match &facts.marker {
        // On another claim, the volume is a copy.
        MarkerStatus::Present(marker) => {
            let recorded = marker.claim_of(facts.pod_name).map(|claim| &claim.uid);
            is_listed && recorded == context.claim().await.map(|claim| &claim.uid)
        }
        // Without a marker, no data counts as old.
        MarkerStatus::Unused => {
            is_listed || last_node_name(context).as_deref() == Some(facts.node_name)
        }
        MarkerStatus::Unreadable(_) => false,
    }
}

/// Returns the node ID that the marker has for this server, if the others list it. After a stop of
/// all servers, they know no name for that ID.
fn listed_by_marker<'a>(facts: &'a StartFacts<'_>) -> Option<&'a String> {
    let id = facts.marker.content()?.node_ids.get(facts.pod_name)?;
    facts
        .discovery
        .in_cluster()
        .flat_map(|(_, view)| view.servers())
        .any(|server| server.id == *id)
        .then_some(id)
}

/// Returns the name that convene last gave the agent of this volume.
fn last_node_name(context: &Context) -> Option<String> {
    let rendered = context.data.read(RENDERED_CONFIG).ok()??;
    let rendered: Value = serde_json::from_str(&rendered).ok()?;
    Some(rendered.get("node_name")?.as_str()?.to_owned())
}
