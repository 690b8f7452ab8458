//! The rules that plan a rescue. The first rule that applies wins.
//!
//! A rule returns no steps if it does not apply, and a blocker if no later rule may run.

mod adopt;
mod finish;
mod force;
mod join;
mod replay;
mod reverted;
mod rollout;
mod situation;
mod start;

pub use finish::missing;
pub use rollout::with_expect;

use super::action::{Action, Obstacle, Step};
use super::history::{History, Request, TRIES};
use crate::cluster::{ClusterView, names};
use situation::{Plan, Situation};

/// Ordered from least to most invasive, except that a split cluster must be resolved before
/// anything else.
const RULES: [fn(&Situation) -> Plan; 22] = [
    reverted::reverted,
    adopt::adopt,
    finish::full_disk,
    start::restart,
    start::repair,
    start::create_pods,
    start::place,
    start::scale,
    join::left_over_key,
    join::join,
    replay::crashed,
    rollout::undo,
    start::repair_by_hand,
    force::fence_named,
    force::force,
    force::new_cluster,
    rollout::expect,
    join::missing_key,
    finish::clean,
    finish::untracked,
    finish::token,
    finish::last,
];

/// Returns the steps that apply now, in order. Further steps depend on their effect.
pub fn plan(
    view: &ClusterView,
    request: &Request,
    history: &History,
) -> Result<Vec<Step>, Obstacle> {
    let situation = Situation::new(view, request, history);
    for rule in RULES {
        let mut steps = rule(&situation).map_err(|obstacle| Obstacle {
            by_hand: after_saves(&situation, obstacle.by_hand),
            ..obstacle
        })?;
        steps.retain(|step| is_needed(step) || !history.is_exhausted(&step.action));
        let steps = after_saves(&situation, steps);
        if let Some(step) = steps.iter().find(|step| history.is_exhausted(&step.action)) {
            let failed = history
                .tries(&step.action)
                .rev()
                .find_map(|done| done.failed.clone());
            let obstacle = Obstacle::person(
                format!(
                    "a required step did not succeed in {TRIES} attempts: {}",
                    step.reason
                ),
                failed.map(|failed| failed.message).unwrap_or_default(),
            );
            return Err(Obstacle {
                by_hand: steps,
                ..obstacle
            });
        }
        if !steps.is_empty() {
            return Ok(steps);
        }
    }
    Ok(Vec::new())
}

/// Whether later steps must not run unless this one takes effect.
fn is_needed(step: &Step) -> bool {
    step.action.is_destructive() || step.action.only_reads()
}

/// Prepends the saves that `steps` require.
fn after_saves(situation: &Situation, steps: Vec<Step>) -> Vec<Step> {
    if !steps.iter().any(|step| step.action.needs_save()) {
        return steps;
    }
    let stopped = start::save_stopped(situation, &steps);
    let running = save(situation, &steps);
    running.into_iter().chain(stopped).chain(steps).collect()
}

/// Returns a step that saves every server not yet saved in this run.
fn save(situation: &Situation, steps: &[Step]) -> Option<Step> {
    let mut unsaved = situation.unsaved();
    // For non-destructive steps, skip unreadable disks, because a join must also work in images
    // without a shell. Also skip followers that were empty, which hold only a copy.
    if !steps.iter().any(|step| step.action.is_destructive()) {
        unsaved.retain(|server| {
            let is_copy = server.sees_leader() && situation.history.emptied.contains(&server.name);
            server.disk.get().is_some() && !is_copy
        });
    }
    unsaved.first()?;
    let reason = format!(
        "save the data of {} before anything can be lost",
        names(unsaved.clone())
    );
    Some(Action::Save(situation::server_names(unsaved)).because(reason))
}
