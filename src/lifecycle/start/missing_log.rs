//! Starts a server on the data that it has left after losing its Raft log, if [the
//! rules](convene_rules::start::missing_log) allow it.

use super::node_id;
use crate::lifecycle::cluster::record::read_volume;
use crate::lifecycle::context::Context;
use convene_report::{Failure, Reason};
use convene_rules::start::missing_log::kept_leftovers;
use convene_rules::start::{StartFacts, StartPlan};
use tracing::info;

/// Gives the server an empty log if this start keeps its leftovers. `facts` then describes a server
/// with data.
pub(super) async fn replace_if_kept(
    context: &Context,
    start: StartPlan,
    facts: &mut StartFacts<'_>,
) -> Result<(), Failure> {
    let Some(leftovers) = kept_leftovers(facts, start) else {
        return Ok(());
    };
    let data = &context.data;
    // Without a snapshot, any term keeps Consul from bootstrapping.
    let (term, index) = leftovers.snapshot.as_ref().map_or((1, 0), |it| it.position);
    let message = format!(
        "this server's Raft log is missing, so it starts with its data up to index {index}. Later \
         writes are lost, unless another server has them"
    );
    context.events.warn(Reason::DataLost, &message).await;
    // The log comes first. Consul ignores the WAL from then on, and an interrupted start cannot
    // leave a volume that looks new.
    data.create_empty_log(term)?;
    if let Some(directory) = data.archive_wal()? {
        info!(
            reason = %Reason::DataArchived, directory = %directory.display(),
            "archived raft/wal, which Consul cannot use"
        );
    }
    facts.node_id_file = node_id::file(data, &read_volume(data)?);
    facts.volume.has_data = true;
    facts.leftovers = None;
    Ok(())
}
