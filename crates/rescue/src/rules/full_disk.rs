//! The rule that stops a rescue while a disk is full.

use super::situation::{RuleResult, Situation, server_names};
use crate::action::{Action, Blocker, Needs};
use convene_cluster::model::DiskState;
use convene_doctor::checks::{Problem, is_found};
use k8s_openapi::jiff::SignedDuration;

/// Saves the data and stops the rescue if a disk is full. No action frees space, and most would
/// write to the disk. Does not apply if Consul accepts writes and a server was declared lost, so
/// that a later rule can empty that server.
pub fn block_on_full_disk(situation: &Situation) -> RuleResult {
    let is_any_declared_lost = situation
        .view
        .servers
        .iter()
        .any(|server| situation.is_declared_lost(server));
    if !is_found(situation.view, Problem::DiskFull)
        || is_any_declared_lost && situation.view.accepts_writes()
    {
        return Ok(Vec::new());
    }
    let unsaved = server_names(situation.unsaved());
    if unsaved.is_empty() {
        let blocker = Blocker::needs_operator(
            "a disk is full",
            "Free up space as described above. Then run the rescue again: it restarts the agents \
             that need it.",
        );
        // If all disks have room again, `DiskFull` was detected from an error in the log. Such an
        // error counts for a minute, so wait slightly longer for the problem to clear.
        let mut disks = situation
            .view
            .servers
            .iter()
            .map(|server| server.disk.get());
        if disks.all(|disk| disk.and_then(DiskState::has_room) == Some(true)) {
            return Err(blocker.with_timeout(SignedDuration::from_secs(70), Needs::Operator));
        }
        return Err(blocker);
    }
    let reason = format!("a disk is full: save the data of {}", unsaved.join(", "));
    Ok(vec![Action::Save(unsaved).because(reason)])
}
