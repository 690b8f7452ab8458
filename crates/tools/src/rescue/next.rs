//! Decides what a rescue does next, by applying consent and timeouts to the plan. These are pure
//! functions of the view and the history.

use super::action::{Consent, Needs, Obstacle, Step};
use super::history::{History, Request};
use super::rules::{missing, plan};
use crate::cluster::ClusterView;
use crate::problems::{Problem, causes, known_cause, last_errors};
use k8s_openapi::jiff::SignedDuration;

/// How long to go without an action before giving up, even if the blockers keep changing.
const MAX_IDLE: SignedDuration = SignedDuration::from_secs(300);
/// The maximum number of actions in one run. Reaching it means that something is reverting them.
const MAX_ACTIONS: usize = 50;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    Do(Step),
    /// Call [`History::note_wait`], then collect a new view.
    Wait(Obstacle),
    Healthy,
    Stop(Obstacle),
}

/// Creates the initial history. `--yes` accepts the losses in the current plan, and `--lost`
/// implies `--lose-writes`.
pub fn begin(view: &ClusterView, request: &Request) -> History {
    let mut history = History {
        noted: view
            .rescue
            .iter()
            .flat_map(|note| note.done.clone())
            .collect(),
        allowed: request.allowed.clone(),
        led_at: view.now,
        acted_at: view.now,
        ..History::default()
    };
    history.see(view);
    let steps = plan(view, request, &history).unwrap_or_default();
    history.shown = steps.into_iter().map(|step| step.loss).collect();
    if !request.lost.is_empty() {
        history.allowed.insert(Consent::LoseWrites);
    }
    history
}

/// Returns the next step, or whether to wait or stop.
pub fn next(view: &ClusterView, request: &Request, history: &History) -> Next {
    let obstacle = match plan(view, request, history).and_then(|steps| first(steps, view, history))
    {
        Ok(Some(step)) => return Next::Do(step),
        Ok(None) => match not_healthy(view, history) {
            Some(obstacle) => obstacle,
            None => return Next::Healthy,
        },
        Err(obstacle) => obstacle,
    };
    let has_time = view.is_within(obstacle.timeout, history.waits_since(&obstacle, view.now))
        && view.is_within(MAX_IDLE, history.acted_at);
    // The cluster can look broken briefly after an action, so keep waiting. That does not apply to
    // a healthy cluster that only needs the operator's consent.
    let is_under_way = history
        .done
        .last()
        .is_some_and(|done| done.is_under_way(view))
        && !missing(view, history).is_empty();
    if has_time || is_under_way {
        Next::Wait(obstacle)
    } else {
        Next::Stop(obstacle)
    }
}

/// Returns the plan's first step if it may run now. That requires consent to every step in the
/// plan.
fn first(
    steps: Vec<Step>,
    view: &ClusterView,
    history: &History,
) -> Result<Option<Step>, Obstacle> {
    for step in &steps {
        if let Some(consent) = history.missing_consent(&step.loss) {
            let what = format!("{}. It can lose: {}", step.reason, step.loss.text());
            return Err(Obstacle::person(what, consent.question()));
        }
    }
    let Some(step) = steps.into_iter().next() else {
        return Ok(None);
    };
    if history.done.len() >= MAX_ACTIONS {
        let what = format!("the cluster is still unhealthy after {MAX_ACTIONS} steps");
        return Err(Obstacle::person(
            what,
            "Check whether a controller or script is modifying the servers.",
        ));
    }
    if history
        .tries(&step.action)
        .any(|done| done.is_under_way(view))
    {
        return Err(Obstacle::time("the last step has not taken effect yet"));
    }
    Ok(Some(step))
}

/// Explains why the cluster is unhealthy when no rule applies. `None` if it is healthy.
pub(super) fn not_healthy(view: &ClusterView, history: &History) -> Option<Obstacle> {
    let missing = missing(view, history);
    missing.first()?;
    let causes = causes(view);
    // A Pod that is merely slow may be reported as `PodNotRunning`.
    if (causes.iter()).all(|(check, _)| check.problem == Problem::PodNotRunning)
        && let Some(obstacle) = Obstacle::slow(&view.slow())
    {
        return Some(obstacle);
    }
    let mut advice = last_errors(view);
    advice.extend(view.best().and_then(|(_, agent)| agent.withheld.clone()));
    let obstacle = Obstacle::person(missing.join("; "), advice.join("\n"));
    Some(if !causes.is_empty() {
        let crashed = view
            .servers
            .iter()
            .filter(|server| server.is_down() && server.starts > 1)
            .find(|server| known_cause(view, server).is_none());
        let crashed = crashed.filter(|_| view.accepts_writes());
        let hint = crashed.map(|server| {
            format!(
                " If a server's data is corrupt, --lost={} lets it rejoin without data.",
                server.name
            )
        });
        let advice = format!(
            "A rescue cannot fix the cause above.{}",
            hint.unwrap_or_default()
        );
        Obstacle { advice, ..obstacle }.after(10, Needs::Person)
    } else if view.accepts_writes() {
        obstacle.after(180, Needs::AllServers)
    } else {
        // A leader is never forced while a majority exists.
        obstacle.after(60, Needs::Person)
    })
}
