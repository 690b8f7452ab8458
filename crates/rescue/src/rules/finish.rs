//! The cleanup rules that run once Consul accepts writes.

use super::health::{SERF_FAILED, has_different_node_id, health_problems, replaced_voters};
use super::situation::{RuleResult, Situation, holds_for_majority};
use super::start::can_restart;
use crate::action::{Action, Blocker, Loss, Milestone, RescueStep};
use crate::history::ActionErrorKind;
use convene_cluster::model::{View, Voter};
use convene_doctor::checks::servers_not_tracking_leader;

/// Whether the leader keeps quorum without a lost voter. The new server at that voter's address
/// responds in its place, and the leader may depend on those responses.
fn can_remove_voter(view: &View, lost: &Voter) -> bool {
    let mut voters = view.voters();
    voters.retain(|voter| voter != lost);
    holds_for_majority(&voters, |voter| {
        view.all_servers()
            .any(|server| server.reports_leader() && voter.reaches(server))
    })
}

/// Removes what lost servers left behind: stale catalog entries that Consul's DNS would return,
/// Raft peers and gossip members. Also removes a leftover `peers.json`, which would reconfigure the
/// cluster at the next start.
pub fn clean_up(situation: &Situation) -> RuleResult {
    let (view, mut steps) = (situation.view, Vec::new());
    let Some(leader) = view.leader().and_then(|leader| leader.agent.get()) else {
        return Ok(steps);
    };
    for (server, _) in view.agents() {
        let name = server.name.clone();
        if server
            .disk
            .get()
            .is_some_and(|disk| disk.has_peers_json && !disk.has_convene)
        {
            let reason = format!("remove a leftover peers.json from {name}");
            steps.push(Action::RemovePeersJson(name.clone()).because(reason));
        }
        let mut catalog = leader.catalog.iter().flatten();
        if catalog.any(|node| {
            node.node == server.node_name && has_different_node_id(server, Some(&node.id))
        }) {
            let reason = format!("Consul's DNS returns the lost predecessor of {name}: replace it");
            steps.push(Action::ReplaceCatalogEntry(name).because(reason));
        }
    }
    for Voter { id, address, .. } in
        replaced_voters(view).filter(|voter| can_remove_voter(view, voter))
    {
        let reason = format!("remove the lost server at {address} from the Raft configuration");
        steps.extend(id.map(|id| Action::RemovePeer(id).because(reason)));
    }
    for member in leader.members.iter().flatten() {
        if member.status == SERF_FAILED && situation.declared_lost.contains(&member.name) {
            let reason = format!("remove the lost server {} from gossip", member.name);
            steps.push(Action::Prune(member.name.clone()).because(reason));
        }
    }
    Ok(steps)
}

/// Restarts one follower that cannot forward requests to the leader, if the quorum can spare it.
pub fn restart_non_forwarding_follower(situation: &Situation) -> RuleResult {
    let view = situation.view;
    let Some(leader) = view.leader() else {
        return Ok(Vec::new());
    };
    let follower = servers_not_tracking_leader(view)
        .into_iter()
        .filter(|server| server.lists_as_alive(leader) == Some(true) && can_restart(server))
        .find(|server| !view.votes(server) || view.failure_tolerance() > Some(0));
    Ok(Vec::from_iter(follower.map(|server| {
        Action::Restart(vec![server.name.clone()]).because(format!(
            "{} cannot forward requests to the leader: restart its agent",
            server.name
        ))
    })))
}

/// After forcing a leader or merging clusters, creates a management token if ACLs deny requests and
/// the operator provided none. Creating it uses the ACL reset file on the leader's disk.
///
/// The token is needed to find stale catalog entries of replaced servers, which Consul's DNS would
/// keep returning. If the leader runs convene, convene removes those entries, so no token is
/// created.
pub fn create_management_token(situation: &Situation) -> RuleResult {
    let is_denied = situation.view.leader().is_some_and(|leader| {
        !leader.uses_convene()
            && leader
                .agent
                .get()
                .is_some_and(|agent| agent.is_write_denied)
    });
    if !is_denied
        || situation.has_token()
        || !(situation.history.has_milestone(Milestone::ForceLeader)
            || situation.history.has_milestone(Milestone::MergeSplit))
    {
        return Ok(Vec::new());
    }
    let reason = "ACLs prevent checking whether Consul's DNS still returns lost servers: create a \
                  management token";
    Ok(vec![Action::NewToken.because(reason).loses(Loss::Acl)])
}

/// Once all servers are healthy, restores the update strategy and then the `--restore` snapshot.
pub fn resume_and_restore(situation: &Situation) -> RuleResult {
    if !health_problems(situation.view, situation.history).is_empty() {
        return Ok(Vec::new());
    }
    if situation.view.paused_strategy().is_some() {
        return Ok(vec![Action::ResumeRollouts.because("resume rollouts")]);
    }
    // A snapshot that has killed one leader would kill the next one too.
    let attempts = situation.history.attempts_for(&Action::Restore);
    for error in attempts.filter_map(|attempt| attempt.error.as_ref()) {
        let fix = match error.kind {
            ActionErrorKind::RestoreSent => {
                "Consul may have replaced its data all the same. Remove the cause, and run the \
                 rescue again: docs/backups.md#if-a-restore-is-interrupted"
            }
            ActionErrorKind::RestoreNotApplied => {
                "Nothing was restored. Remove the cause, and run the rescue again."
            }
            _ => continue,
        };
        let problem = format!("the restore failed: {}", error.message);
        return Err(Blocker::needs_operator(problem, fix));
    }
    match &situation.request.restore {
        Some(file) if !situation.history.has_restored() => {
            let restore = Action::Restore
                .because(format!("restore {}", file.display()))
                .loses(Loss::CurrentData);
            Ok(bootstrap_acls(situation)
                .into_iter()
                .chain([restore])
                .collect())
        }
        _ => Ok(Vec::new()),
    }
}

/// Returns the step that lets the operator's token authorize a restore into a new cluster, which
/// has no tokens yet. Never resets ACLs that were already bootstrapped.
fn bootstrap_acls(situation: &Situation) -> Option<RescueStep> {
    (situation.view.needs_acl_bootstrap() && situation.request.has_token).then(|| {
        Action::BootstrapAcls.because(
            "the new cluster has no management token: bootstrap its ACLs with your token, until \
             the restore replaces them",
        )
    })
}

#[cfg(test)]
mod tests;
