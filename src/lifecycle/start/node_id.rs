//! Handles an empty `node-id` file, which a crash can leave behind, and which Consul rejects.

use super::handle_unwritable_volume;
use crate::lifecycle::context::Context;
use crate::volume::NODE_ID;
use convene_report::{Failure, Reason};
use tracing::warn;

/// Deletes an empty file, so that Consul creates a new ID. Fails instead if the volume has data,
/// because a server's votes belong to its ID.
pub(super) fn check_file(context: &Context) -> Result<(), Failure> {
    let Context { config, data, .. } = context;
    let path = data.path.join(NODE_ID);
    let is_empty = path.exists() && matches!(data.node_id(), Ok(None));
    // Consul ignores the file if its config has an ID.
    if !is_empty || config.agent().node_id().is_some() {
        return Ok(());
    }
    if !data.has_raft_log()? {
        return data
            .delete_file(NODE_ID)
            .map(drop)
            .or_else(|error| handle_unwritable_volume(context, error));
    }
    let message = format!(
        "{} is empty, but the volume has data. Write this server's ID into that file: `consul \
         operator raft list-peers -stale` on another server shows it. If the other servers have \
         a leader, you can instead replace this server's volume",
        path.display()
    );
    // The config that convene cannot read may have an ID.
    if config.may_be_incomplete() {
        warn!(reason = %Reason::NodeIdEmpty, "{message}");
        return Ok(());
    }
    Err(Failure::new(Reason::NodeIdEmpty, message))
}
