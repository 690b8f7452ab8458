//! The definition of a healthy cluster, the full disk check, and the cleanup rules that run once
//! Consul accepts writes.

use super::situation::{RuleResult, Situation, server_names};
use super::start::can_restart;
use crate::action::{Action, Blocker, Loss, Milestone, Needs};
use crate::history::RescueHistory;
use convene_consul::quorum::is_majority;
use convene_consul::survivors::OldVolume;
use convene_doctor::checks::{Problem, is_found, servers_not_tracking_leader};
use convene_doctor::cluster::{
    AgentState, ClusterState, DiskState, PodState, Server, Voter, WriteAvailability,
};

/// The Serf status of a failed member.
const SERF_FAILED: u8 = 4;
/// Problems that count as unhealthy even while Consul accepts writes, because they will make it
/// fail again.
const RECURRING_PROBLEMS: [Problem; 4] = [
    Problem::DiskFull,
    Problem::LogSealed,
    Problem::ProbeKillsServers,
    Problem::DataDiverged,
];

/// Lists the reasons why applications cannot rely on Consul yet. Empty if the cluster is healthy.
/// Unscheduled Pods are ignored, unless those that may have data are a majority of the servers.
pub fn health_problems(view: &ClusterState, history: &RescueHistory) -> Vec<String> {
    let mut problems = Vec::from_iter(match view.writes() {
        WriteAvailability::Accepted => None,
        WriteAvailability::Refused => Some("there is no leader".to_owned()),
        WriteAvailability::SeveralLeaders => Some("there are multiple leaders".to_owned()),
        WriteAvailability::Unknown => Some("cannot determine whether there is a leader".to_owned()),
    });
    if view.accepts_writes() {
        let unscheduled_with_data = view.servers.iter().filter(|server| {
            is_unscheduled(server) && view.old_volume(server) != OldVolume::Deleted
        });
        let is_majority_unscheduled =
            is_majority(unscheduled_with_data.count(), view.servers.len());
        problems.extend(
            view.servers
                .iter()
                .filter(|server| is_majority_unscheduled || !is_unscheduled(server))
                .filter_map(|server| {
                    Some(format!(
                        "{} {}",
                        server.name,
                        server_problem(view, history, server)?
                    ))
                }),
        );
    }
    problems.extend(
        replaced_voters(view)
            .map(|voter| format!("the lost server at {} is still a voter", voter.address)),
    );
    problems.extend(
        RECURRING_PROBLEMS
            .iter()
            .filter(|problem| is_found(view, **problem))
            .map(|problem| format!("{problem:?} was detected")),
    );
    problems
}

fn is_unscheduled(server: &Server) -> bool {
    matches!(server.state, PodState::Unscheduled(_))
}

/// Returns the reason why a server is unhealthy even though Consul accepts writes, if any.
fn server_problem(view: &ClusterState, history: &RescueHistory, server: &Server) -> Option<String> {
    let non_voter_tag = server.tag("read_replica").or(server.tag("nonvoter"));
    if !view.votes(server) && non_voter_tag.is_none() {
        return Some(view.role_text(server));
    }
    let catalog = view
        .leader()
        .and_then(|leader| leader.agent.get()?.catalog.as_ref());
    let address = server.addresses.first().map(ToString::to_string);
    // After changing the template, wait for Kubernetes to roll out the remaining Pods.
    let awaits_rollout = history.has_milestone(Milestone::BootstrapExpect)
        && !view.rollout.is_on_delete
        && !view.rollout.has_partition;
    let text = if server.agent.get()?.commits_writes != Some(true) {
        "cannot commit writes"
    } else if !server.is_ready || server.state != PodState::Running {
        "is not ready"
    } else if catalog.is_some_and(|nodes| {
        nodes
            .iter()
            .all(|node| Some(&node.address) != address.as_ref())
    }) {
        "is not in Consul's DNS"
    } else if view
        .agents()
        .any(|(_, agent)| lists_as_failed(agent, server))
    {
        "is listed as failed in another server's gossip pool"
    } else if awaits_rollout && server.revision != view.rollout.newest {
        "runs an outdated revision"
    } else {
        return None;
    };
    Some(text.to_owned())
}

fn lists_as_failed(agent: &AgentState, server: &Server) -> bool {
    let mut members = agent.members.iter().flatten();
    members.any(|member| member.name == server.node_name && member.status == SERF_FAILED)
}

/// Returns the voters that were replaced by a follower with a different node ID.
fn replaced_voters(view: &ClusterState) -> impl Iterator<Item = Voter> {
    view.voters().into_iter().filter(|voter| {
        view.server_of(voter).is_some_and(|server| {
            server.reports_leader() && has_different_node_id(server, voter.id.as_ref())
        })
    })
}

/// Whether the leader keeps quorum without a lost voter. The new server at that voter's address
/// responds in its place, and the leader may depend on those responses.
fn can_remove_voter(view: &ClusterState, lost: &Voter) -> bool {
    let mut voters = view.voters();
    voters.retain(|voter| voter != lost);
    let responding_voters = voters.iter().filter(|voter| {
        view.all_servers()
            .any(|server| server.reports_leader() && voter.reaches(server))
    });
    is_majority(responding_voters.count(), voters.len())
}

fn has_different_node_id(server: &Server, id: Option<&String>) -> bool {
    id.zip(server.node_id.as_ref())
        .is_some_and(|(id, node_id)| id != node_id && !id.is_empty())
}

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
            return Err(blocker.with_timeout(70, Needs::Operator));
        }
        return Err(blocker);
    }
    let reason = format!("a disk is full: save the data of {}", unsaved.join(", "));
    Ok(vec![Action::Save(unsaved).because(reason)])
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
    let has_token = situation.request.has_token
        || situation
            .history
            .successes()
            .any(|action| *action == Action::NewToken);
    if !is_denied
        || has_token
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
    let is_restored = situation
        .history
        .successes()
        .any(|action| *action == Action::Restore);
    let snapshot = situation.request.restore.iter().filter(|_| !is_restored);
    Ok(snapshot
        .map(|file| {
            Action::Restore
                .because(format!("restore {}", file.display()))
                .loses(Loss::CurrentData)
        })
        .collect())
}

#[cfg(test)]
mod tests;
