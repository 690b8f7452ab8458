//! Prepares a server for its next start without convene. Both steps are best effort.

use super::{AUTOPILOT_TIMEOUT, Shutdown};
use crate::lifecycle::cluster::autopilot::restore_cleanup;
use convene_report::error_chain;
use convene_rules::stop::revert::is_last_to_be_replaced;
use convene_rules::stop::timing::QUICK_TIMEOUT;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::info;

impl Shutdown<'_> {
    /// Turns autopilot's cleanup on again if this is the last server with convene. Any other server
    /// with convene would turn it off again.
    pub(super) async fn restore_autopilot_if_last(&self) {
        let deadline = self.deadline().min(Instant::now() + QUICK_TIMEOUT);
        if let Ok(Ok(Some(set))) = timeout_at(deadline, self.context.stateful_set()).await
            && is_last_to_be_replaced(&set)
        {
            let restoring = restore_cleanup(self.context, &self.local.agent);
            if !matches!(timeout(AUTOPILOT_TIMEOUT, restoring).await, Ok(Ok(()))) {
                info!(
                    fix = "consul operator autopilot set-config -cleanup-dead-servers=true",
                    "could not enable autopilot's cleanup_dead_servers again"
                );
            }
        }
    }

    /// Keeps the coming leave out of Serf's snapshot, where it would make the next agent forget its
    /// peers. If the manifest joins only the first Pod, that Pod has no other way to find them.
    pub(super) fn preserve_known_peers(&self) {
        if let Err(error) = self.context.data.detach_serf_snapshot() {
            info!(
                error = error_chain(&error),
                "the next agent will find its peers only through retry_join"
            );
        }
    }
}
