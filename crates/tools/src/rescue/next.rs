//! What a rescue does next: consent and timeouts. Pure functions of the view and the history.

use super::action::{Consent, Needs, Obstacle, Step};
use super::history::{History, Request};
use super::rules::{missing, plan};
use crate::cluster::ClusterView;
use crate::problems::{Problem, causes, known_cause, last_errors};
use k8s_openapi::jiff::SignedDuration;

/// After so long without an action, a rescue gives up, even if its obstacles keep changing.
const MAX_IDLE: SignedDuration = SignedDuration::from_secs(300);
/// A rescue gives up after so many actions, since another program must be undoing them.
const MAX_ACTIONS: usize = 50;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    Do(Step),
    /// Collect a new view, after [`History::note_wait`].
    Wait(Obstacle),
    Healthy,
    Stop(Obstacle),
}

/// Begins a rescue. `--yes` allows the losses that the plan shows now, and `--lost` those of lost
/// disks.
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
    // After an action, the cluster can seem broken for a moment, so wait. But a healthy cluster
    // that only needs a person's consent gains nothing from a wait.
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

/// Returns the first step of a plan, if it may happen now. That needs consent to the whole plan.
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
        let what = format!("{MAX_ACTIONS} steps have not helped");
        return Err(Obstacle::person(
            what,
            "Does another program change the servers?",
        ));
    }
    if history
        .tries(&step.action)
        .any(|done| done.is_under_way(view))
    {
        return Err(Obstacle::time("the last step has had no effect yet"));
    }
    Ok(Some(step))
}

/// Says what is wrong if no step applies.
pub(super) fn not_healthy(view: &ClusterView, history: &History) -> Option<Obstacle> {
    let missing = missing(view, history);
    missing.first()?;
    let causes = causes(view);
    // A slow Pod can be reported as one that does not run.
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
                " If a server's data is damaged, --lost={} lets it join as an empty one.",
                server.name
            )
        });
        let advice = format!(
            "No step of a rescue helps against the cause above.{}",
            hint.unwrap_or_default()
        );
        Obstacle { advice, ..obstacle }.after(10, Needs::Person)
    } else if view.accepts_writes() {
        obstacle.after(180, Needs::AllServers)
    } else {
        // No leader is forced beside a majority.
        obstacle.after(60, Needs::Person)
    })
}
