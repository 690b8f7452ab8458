//! Rules that roll back a failed rollout and correct `bootstrap_expect`.

use super::situation::{RuleResult, Situation, server_names};
use crate::action::{Action, Blocker, Milestone};
use convene_cluster::model::{PodState, RaftRole, Server, View, names};
use convene_consul::log::LogPattern;
use k8s_openapi::jiff::SignedDuration;
use serde_json::Value;

/// How long a new server may take to become a voter. Consul itself waits 10 to 25 s.
const PROMOTION_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// Rolls back a rollout, but only if it is still in progress and none of its updated servers works.
pub fn roll_back(situation: &Situation) -> RuleResult {
    let (view, rollout) = (situation.view, &situation.view.rollout);
    let (updated_servers, old_servers): (Vec<_>, Vec<_>) = view
        .servers
        .iter()
        .filter(|server| server.revision.is_some())
        .partition(|server| server.revision == rollout.newest);
    // Keep the new revision if all of its servers were declared lost, or if one of them votes,
    // which shows that it works. Never roll back the rescue's own correction of `bootstrap_expect`
    // either.
    if updated_servers
        .iter()
        .all(|server| situation.is_declared_lost(server))
        || updated_servers.iter().any(|server| view.votes(server))
        || situation.history.has_milestone(Milestone::BootstrapExpect)
    {
        return Ok(Vec::new());
    }
    let has_failed = |server: &&Server| {
        matches!(server.state, PodState::Down(_) | PodState::Unscheduled(_))
            && !view.is_slow_to_start(server)
    };
    // With `OnDelete`, Kubernetes may never mark a rollout as complete.
    let is_in_progress =
        rollout.current != rollout.newest && !(rollout.is_on_delete && old_servers.is_empty());
    let good_revision = match old_servers.iter().find(|server| view.votes(server)) {
        Some(server) => server.revision.as_ref(),
        None if is_in_progress && updated_servers.iter().all(has_failed) => {
            rollout.current.as_ref()
        }
        None => None,
    };
    let Some(&revision) = good_revision.and_then(|name| rollout.numbers.get(name)) else {
        return Ok(Vec::new());
    };
    let highest_revision = rollout.numbers.values().fold(revision, |a, b| a.max(*b));
    let problem = format!(
        "unavailable since the StatefulSet was changed: {}",
        names(updated_servers.iter().copied())
    );
    if let Some(blocker) = Blocker::slow_pods(view, &updated_servers) {
        return Err(blocker);
    }
    let had_time_to_join = updated_servers.iter().all(|server| {
        let is_promotion_overdue = server
            .started
            .is_some_and(|started| !view.is_within(PROMOTION_TIMEOUT, started));
        has_failed(server) || is_promotion_overdue || server.has_logged(LogPattern::WrongDatacenter)
    });
    if !had_time_to_join {
        return Err(Blocker::transient(format!(
            "{problem}. They may still join"
        )));
    }
    if !updated_servers.iter().all(|server| server.keeps_data()) {
        return Err(Blocker::needs_operator(
            problem,
            "Recreating the Pod would lose its data, so revert the change manually.",
        ));
    }
    let unread_servers = names(
        updated_servers
            .iter()
            .copied()
            .filter(|it| it.disk.get().is_none()),
    );
    let action = Action::RollBack {
        from: highest_revision,
        revision,
        servers: server_names(updated_servers),
    };
    let step = action.because(format!("{problem}. Roll the change back"));
    Ok(vec![situation.with_start_risk(step, &unread_servers)])
}

/// Corrects `bootstrap_expect=1`, recreating one Pod at a time. That setting puts a server in
/// bootstrap mode, and a leader never adds another server that is in bootstrap mode.
pub fn correct_bootstrap_expect(situation: &Situation) -> RuleResult {
    let view = situation.view;
    let in_bootstrap_mode: Vec<_> = view
        .servers_with_data()
        .filter(|server| server.settings.bootstraps_alone)
        .collect();
    let all_vote = view.servers.iter().all(|server| view.votes(server));
    let can_recreate_all = in_bootstrap_mode
        .iter()
        .all(|server| server.keeps_data() && !server.uses_convene());
    // Recreate the leader last.
    let next_server = in_bootstrap_mode
        .iter()
        .min_by_key(|server| (view.votes(server), view.role(server) == RaftRole::Leader));
    let should_recreate =
        in_bootstrap_mode.len() > 1 && can_recreate_all && !all_vote && view.accepts_writes();
    let next_server = match next_server {
        Some(server) if should_recreate => server,
        _ => return Ok(Vec::new()),
    };
    // Wait until recreated servers report a leader, not until they vote: while two servers still
    // have `bootstrap_expect=1`, the leader might not promote any server.
    for action in situation.history.successes() {
        if let Action::RecreatePod(name) = action
            && let Some(server) = view.server(name).filter(|server| !server.reports_leader())
        {
            return Err(Blocker::transient(format!(
                "{name} {}",
                view.role_text(server)
            )));
        }
    }
    let problem = format!(
        "{} have bootstrap_expect=1, so no leader adds them",
        names(in_bootstrap_mode.iter().copied())
    );
    let recreate = Action::RecreatePod(next_server.name.clone()).because(format!(
        "recreate the Pods one at a time, next {}",
        next_server.name
    ));
    if situation.history.has_milestone(Milestone::BootstrapExpect) {
        return Ok(vec![recreate]);
    }
    let replicas = view.servers.len();
    let fix = match template_with_corrected_expect(view) {
        Some(_) => format!("set it to {replicas}"),
        None if view.rollout.numbers.len() > 1 => {
            "roll back the last StatefulSet change".to_owned()
        }
        None => {
            return Err(Blocker::needs_operator(
                problem,
                format!("Set it to {replicas} in the servers' configuration."),
            ));
        }
    };
    Ok(vec![
        Action::FixBootstrapExpect.because(format!("{problem}: {fix}")),
        recreate,
    ])
}

/// Returns the Pod template with `bootstrap_expect` changed from 1 to the replica count. `None` if
/// the template has no such setting.
pub fn template_with_corrected_expect(view: &View) -> Option<Value> {
    replace_expect_of_one(
        view.objects.manifest.json().get("template")?,
        view.servers.len(),
    )
}

/// Replaces each `bootstrap_expect` of 1 with `replicas`. Edits the template as JSON text, to find
/// the setting in flags, scripts and inline config alike. `None` if nothing changes.
fn replace_expect_of_one(template: &Value, replicas: usize) -> Option<Value> {
    // Only punctuation such as `=` or `": ` separates the name from its value.
    let is_punctuation = |character: char| !character.is_alphanumeric();
    let text = template.to_string();
    let mut parts = text.split("expect");
    let mut edited_text = parts.next()?.to_owned();
    for part in parts {
        let follows_bootstrap = edited_text
            .trim_end_matches(['-', '_'])
            .ends_with("bootstrap");
        let has_value_one = part
            .trim_start_matches(is_punctuation)
            .strip_prefix('1')
            .is_some_and(|rest| rest.starts_with(is_punctuation));
        edited_text += "expect";
        // A replacement count of 0 appends the part unchanged.
        edited_text += &part.replacen(
            '1',
            &replicas.to_string(),
            usize::from(follows_bootstrap && has_value_one),
        );
    }
    serde_json::from_str(&edited_text)
        .ok()
        .filter(|new| new != template)
}

#[cfg(test)]
mod tests;
