//! Reads where the volume's data ends, to detect [a reverted volume](convene_rules::start::reverted).

use super::snapshot::open_when_unlocked;
use crate::lifecycle::cluster::record::record_from_marker;
use crate::lifecycle::context::Context;
use crate::volume::DataDir;
use convene_consul::LogPosition;
use convene_report::{Reason, error_chain};
use convene_rules::start::StartFacts;
use convene_rules::start::reverted::must_announce;
use std::error::Error;
use tracing::warn;

/// Reads the end of the volume's data during one wait.
#[derive(Default)]
pub(super) struct PositionReader {
    /// The last entry of the log when that was found intact, which takes a scan of all entries.
    verified_entry: Option<LogPosition>,
    has_failed: bool,
}

impl PositionReader {
    /// Returns the later of the last log entry and the newest snapshot, or `None` if that is
    /// unknown. A result below `recorded` is verified, because damage can hide entries.
    pub(super) async fn read(
        &mut self,
        data: &DataDir,
        recorded: LogPosition,
    ) -> Option<LogPosition> {
        let result = self.try_read(data, recorded).await;
        if let Err(error) = &result
            && !std::mem::replace(&mut self.has_failed, true)
        {
            warn!(
                reason = %Reason::DataDirUnusable,
                "skipping the check for a reverted volume: {}", error_chain(&**error)
            );
        }
        result.ok()
    }

    async fn try_read(
        &mut self,
        data: &DataDir,
        recorded: LogPosition,
    ) -> Result<LogPosition, Box<dyn Error>> {
        let store = open_when_unlocked(data).await?;
        let last_entry = store.last_entry_up_to(u64::MAX)?;
        let moved_snapshot = data.moved_snapshot().map(|it| it.position);
        let position = last_entry.max(data.newest_snapshot()?).max(moved_snapshot);
        if position < Some(recorded) && last_entry.is_some() && last_entry != self.verified_entry {
            (store.verified_range()).ok_or("the Raft log is unreadable or damaged")?;
            self.verified_entry = last_entry;
        }
        Ok(position.unwrap_or_default())
    }
}

/// Records in the marker that the other servers need not wait for this one. A failure only prolongs
/// their wait, and the next round tries again.
pub(super) async fn announce(context: &Context, facts: &StartFacts<'_>) {
    if must_announce(facts) {
        let marker = facts.marker.clone();
        let _ = record_from_marker(context, marker, |ledger| ledger.found_reverted()).await;
    }
}
