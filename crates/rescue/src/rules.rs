//! The rules that plan a rescue. The first rule that applies wins.
//!
//! A rule returns no steps if it does not apply. It returns a blocker if it cannot proceed and
//! later rules must not run either.
//!
//! # Limits
//!
//! - Only the disks of running containers are inspected, so a rescue can start a server that has
//!   another cluster's data, or overlook such data.
//! - If the Pod that saves a scaled-down server's data does not start within ten minutes, the
//!   server is started without saving it. A step that only joins servers or scales the StatefulSet
//!   also continues without saving an unreadable disk.
//! - The data on PVCs left over from a scale-down counts as stale, unless the survivor still lists
//!   their servers as Raft peers, or has an older disk and the marker does not record that they
//!   have left.
//! - If an agent starts while its disk is unmounted and then crashes, `--lost` moves only the
//!   directory of that start aside. The real disk is not fenced.
//! - A voter outside the StatefulSet that is declared lost is only checked if it runs in a Pod that
//!   the operator can list.
//! - While a Pod is slow to start, no rollout is reverted, and only the disks in `--lost` are lost.

mod denial;
mod finish;
mod force;
mod full_disk;
mod health;
mod helpers;
mod join;
mod merge_split;
mod other_cluster;
mod replay;
mod reverted;
mod rollout;
mod situation;
mod start;

pub use health::health_problems;
pub use rollout::template_with_corrected_expect;
pub use start::data_to_delete;

use super::action::{Action, Blocker, RescueStep};
use super::history::{MAX_ATTEMPTS, RescueHistory, RescueRequest};
use convene_cluster::model::{View, names};
use situation::{RuleResult, Situation};

/// Ordered from least to most invasive, except that a split cluster must be resolved before
/// anything else.
const RULES: [fn(&Situation) -> RuleResult; 25] = [
    reverted::block_on_reverted_change,
    merge_split::merge_split,
    other_cluster::block_on_other_cluster,
    full_disk::block_on_full_disk,
    start::restart_agents_with_sealed_log,
    start::remove_blocking_file,
    start::create_pods,
    start::bind_pods,
    start::scale,
    join::move_leftover_key_aside,
    join::move_retired_key_aside,
    join::join,
    replay::report_crashed_recovery,
    rollout::roll_back,
    start::report_unremovable_file,
    force::fence_declared_lost,
    force::force_leader,
    force::fence_all_lost,
    force::allow_new_cluster,
    rollout::correct_bootstrap_expect,
    join::block_on_missing_key,
    finish::clean_up,
    finish::restart_non_forwarding_follower,
    finish::create_management_token,
    finish::resume_and_restore,
];

/// Returns the steps that apply now, in order. Further steps depend on their effect.
pub fn plan(
    view: &View,
    request: &RescueRequest,
    history: &RescueHistory,
) -> Result<Vec<RescueStep>, Blocker> {
    let situation = Situation::new(view, request, history);
    helpers::prepend_deletions(&situation, apply_rules(&situation))
}

/// Returns the result of the first rule that applies.
fn apply_rules(situation: &Situation) -> RuleResult {
    let (history, mut skipped) = (situation.history, Vec::new());
    for rule in RULES {
        let mut steps = rule(situation).map_err(|blocker| Blocker {
            manual_steps: prepend_saves(situation, blocker.manual_steps),
            ..blocker
        })?;
        // Skip optional steps that have used up their attempts. A required one blocks the rescue.
        skipped.extend(steps.extract_if(.., |step| {
            !is_required(step) && history.is_exhausted(&step.action)
        }));
        let steps = prepend_saves(situation, steps);
        if let Some(step) = steps.iter().find(|step| history.is_exhausted(&step.action)) {
            if history.was_denied(&step.action) {
                return Err(denial::denial_blocker(situation.view, step));
            }
            let last_error = history
                .attempts_for(&step.action)
                .rev()
                .find_map(|attempt| attempt.error.clone());
            let blocker = Blocker::needs_operator(
                format!(
                    "a required step did not succeed in {MAX_ATTEMPTS} attempts: {}",
                    step.reason
                ),
                last_error.map_or_default(|error| error.message),
            );
            return Err(Blocker {
                manual_steps: steps,
                ..blocker
            });
        }
        if !steps.is_empty() {
            helpers::require_resolved_mounts(situation.view, &steps)?;
            return Ok(steps);
        }
    }
    denial::block_on_denial(situation, &skipped)
}

/// Whether later steps must not run unless this one takes effect.
fn is_required(step: &RescueStep) -> bool {
    step.action.is_destructive() || step.action.is_read_only()
}

/// Prepends the saves that `steps` require.
fn prepend_saves(situation: &Situation, steps: Vec<RescueStep>) -> Vec<RescueStep> {
    if !steps.iter().any(|step| step.action.needs_save()) {
        return steps;
    }
    let save_stopped = start::save_stopped(situation, &steps);
    let save_running = save(situation, &steps);
    save_running
        .into_iter()
        .chain(save_stopped)
        .chain(steps)
        .collect()
}

/// Returns a step that saves every server not yet saved in this run.
fn save(situation: &Situation, steps: &[RescueStep]) -> Option<RescueStep> {
    let mut unsaved = situation.unsaved();
    // For non-destructive steps, skip unreadable disks: reading a disk needs a shell, and a join
    // must also work in images without one. Also skip followers that were empty earlier in this
    // run, because they hold only a copy of the leader's data.
    if !steps.iter().any(|step| step.action.is_destructive()) {
        unsaved.retain(|server| {
            let is_rejoined_follower =
                server.reports_leader() && situation.history.emptied.contains(&server.name);
            server.disk.get().is_some() && !is_rejoined_follower
        });
    }
    if unsaved.is_empty() {
        return None;
    }
    let reason = format!(
        "save the data of {} before anything can be lost",
        names(unsaved.clone())
    );
    Some(Action::Save(situation::server_names(unsaved)).because(reason))
}
