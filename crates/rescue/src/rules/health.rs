//! The definition of a healthy cluster, at which a rescue ends.

use crate::action::Milestone;
use crate::history::RescueHistory;
use convene_cluster::model::{AgentState, PodState, Server, View, Voter, WriteAvailability};
use convene_consul::quorum::is_majority;
use convene_consul::survivors::OldVolume;
use convene_doctor::checks::{Problem, is_found};

/// The Serf status of a failed member.
pub const SERF_FAILED: u8 = 4;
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
pub fn health_problems(view: &View, history: &RescueHistory) -> Vec<String> {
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
fn server_problem(view: &View, history: &RescueHistory, server: &Server) -> Option<String> {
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
pub fn replaced_voters(view: &View) -> impl Iterator<Item = Voter> {
    view.voters().into_iter().filter(|voter| {
        view.server_of(voter).is_some_and(|server| {
            server.reports_leader() && has_different_node_id(server, voter.id.as_ref())
        })
    })
}

pub fn has_different_node_id(server: &Server, id: Option<&String>) -> bool {
    id.zip(server.node_id.as_ref())
        .is_some_and(|(id, node_id)| id != node_id && !id.is_empty())
}
