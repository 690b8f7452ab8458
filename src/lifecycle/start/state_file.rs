//! Replaces a damaged state file, if [the rules](may_replace) allow it.

use super::render;
use crate::lifecycle::context::Context;
use crate::volume::DAMAGED_STATE;
use convene_report::{Failure, Reason};
use convene_rules::start::StartFacts;
use convene_rules::start::state_file::may_replace;
use convene_rules::volume::STATE;

/// Moves a damaged state file aside, if that is safe. A later startup step writes a new one.
pub(super) async fn replace_if_safe(
    context: &Context,
    facts: &mut StartFacts<'_>,
) -> Result<(), Failure> {
    let Some(damage) = &facts.state_file_error else {
        return Ok(());
    };
    // The PVC matters only with a marker. Without one, the Kubernetes API may be slow to fail.
    let claim_uid = match facts.marker.marker() {
        Some(_) => context.pvc().await.map(|claim| claim.uid.as_str()),
        None => None,
    };
    if !may_replace(facts, claim_uid, last_node_name(context).as_deref()) {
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

/// Returns the node name from the config last rendered on this volume.
fn last_node_name(context: &Context) -> Option<String> {
    let rendered = render::read_file(context)?;
    Some(rendered.get("node_name")?.as_str()?.to_owned())
}
