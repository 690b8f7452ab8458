//! Decides what a rescue does next, by applying consent and timeouts to the plan. These are pure
//! functions of the view (the cluster state as last collected) and the history (what this run has
//! done).

use super::action::{Blocker, Consent, Needs, RescueStep};
use super::history::{RescueHistory, RescueRequest};
use super::rules::{health_problems, plan};
use convene_cluster::model::View;
use convene_doctor::checks::{Problem, causes, known_cause, last_errors};
use k8s_openapi::jiff::SignedDuration;

/// How long to go without an action before giving up, even if the blockers keep changing.
const MAX_IDLE: SignedDuration = SignedDuration::from_secs(300);
/// The maximum number of actions in one run. Reaching it means that something is reverting them.
const MAX_ACTIONS: usize = 50;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RescueDecision {
    Do(RescueStep),
    /// The caller must call [`RescueHistory::record_wait`], and then collect a new view.
    Wait(Blocker),
    Healthy,
    Stop(Blocker),
}

/// Creates the initial history. It records the losses in the current plan, which are the ones that
/// `--yes` accepts. `--lost` implies `--lose-writes`.
pub fn begin(view: &View, request: &RescueRequest) -> RescueHistory {
    let mut history = RescueHistory {
        milestones: view
            .rescue_record
            .iter()
            .flat_map(|record| record.done.clone())
            .collect(),
        emptied: view.emptied_by_rescue(),
        allowed: request.allowed.clone(),
        leader_seen_at: view.now,
        last_action_at: view.now,
        ..RescueHistory::default()
    };
    history.observe(view);
    let steps = plan(view, request, &history).unwrap_or_default();
    history.shown_losses = steps.into_iter().map(|step| step.loss).collect();
    if !request.lost.is_empty() {
        history.allowed.insert(Consent::LoseWrites);
    }
    history
}

/// Returns the next step, or whether to wait or stop.
pub fn next(view: &View, request: &RescueRequest, history: &RescueHistory) -> RescueDecision {
    let blocker = match plan(view, request, history)
        .and_then(|steps| first_runnable_step(steps, view, history))
    {
        Ok(Some(step)) => return RescueDecision::Do(step),
        Ok(None) => match explain_unhealthy(view, history) {
            Some(blocker) => blocker,
            None => return RescueDecision::Healthy,
        },
        Err(blocker) => blocker,
    };
    let is_within_timeout = view
        .is_within(blocker.timeout, history.waiting_since(&blocker, view.now))
        && view.is_within(MAX_IDLE, history.last_action_at);
    // The cluster can look broken briefly after an action, so keep waiting until the action has had
    // time to take effect. Skip that wait if the cluster is healthy, because the rescue then only
    // needs the operator's consent.
    let is_settling = history
        .attempts
        .last()
        .is_some_and(|attempt| attempt.is_in_progress(view))
        && !health_problems(view, history).is_empty();
    if is_within_timeout || is_settling {
        RescueDecision::Wait(blocker)
    } else {
        RescueDecision::Stop(blocker)
    }
}

/// Returns the plan's first step if it may run now. That requires consent to every step in the
/// plan.
fn first_runnable_step(
    steps: Vec<RescueStep>,
    view: &View,
    history: &RescueHistory,
) -> Result<Option<RescueStep>, Blocker> {
    for step in &steps {
        if let Some(consent) = history.missing_consent(&step.loss) {
            let problem = format!("{}. It can lose: {}", step.reason, step.loss.text());
            return Err(Blocker::needs_operator(problem, consent.advice(view)));
        }
    }
    let Some(step) = steps.into_iter().next() else {
        return Ok(None);
    };
    if history.attempts.len() >= MAX_ACTIONS {
        let problem = format!("the cluster is still unhealthy after {MAX_ACTIONS} steps");
        return Err(Blocker::needs_operator(
            problem,
            "Check whether a controller or script is modifying the servers.",
        ));
    }
    if history
        .attempts_for(&step.action)
        .any(|attempt| attempt.is_in_progress(view))
    {
        return Err(Blocker::transient("the last step has not taken effect yet"));
    }
    Ok(Some(step))
}

/// Explains why the cluster is unhealthy when no rule applies. `None` if it is healthy.
pub(super) fn explain_unhealthy(view: &View, history: &RescueHistory) -> Option<Blocker> {
    let problems = health_problems(view, history);
    if problems.is_empty() {
        return None;
    }
    let causes = causes(view);
    // `PodNotRunning` also covers Pods that Kubernetes is still starting. If there is no other
    // cause, wait for those Pods.
    if (causes.iter()).all(|(check, _)| check.problem == Problem::PodNotRunning)
        && let Some(blocker) = Blocker::slow_pods(view, &view.slow_servers())
    {
        return Some(blocker);
    }
    let mut advice = last_errors(view);
    advice.extend(
        view.most_current_server()
            .and_then(|(_, agent)| agent.why_incomplete.clone()),
    );
    let blocker = Blocker::needs_operator(problems.join("; "), advice.join("\n"));
    Some(if !causes.is_empty() {
        let crashed_server = view
            .servers
            .iter()
            .filter(|server| server.is_down() && server.start_count > 1)
            .find(|server| known_cause(view, server).is_none());
        let mut advice = "A rescue cannot fix the cause above.".to_owned();
        if view.accepts_writes()
            && let Some(server) = crashed_server
        {
            advice += &format!(
                " If a server's data is corrupt, --lost={} lets it rejoin without data.",
                server.name
            );
        }
        Blocker { advice, ..blocker }.with_timeout(SignedDuration::from_secs(10), Needs::Operator)
    } else if view.accepts_writes() {
        blocker.with_timeout(SignedDuration::from_secs(180), Needs::AllServers)
    } else {
        // There is no leader, but none can be forced while a majority of the voters have their
        // data. Give those voters time to elect one.
        blocker.with_timeout(SignedDuration::from_secs(60), Needs::Operator)
    })
}
