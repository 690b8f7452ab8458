//! What remains to be done once Consul accepts writes, and when a cluster is healthy.

use super::situation::{Plan, Situation, server_names};
use super::start::can_restart;
use crate::cluster::{Agent, ClusterView, Disk, PodState, Server, Voter, Writes};
use crate::problems::{Problem, is_found, untracking};
use crate::rescue::action::{Action, Loss, Needs, Noted, Obstacle};
use crate::rescue::history::History;
use convene_consul::quorum::is_majority;
use convene_consul::survivors::OldVolume;

/// Serf's status of a member that has failed.
const FAILED: u8 = 4;
/// With these causes, Consul can work for a moment, and then fail again.
const RELAPSES: [Problem; 4] = [
    Problem::DiskFull,
    Problem::LogSealed,
    Problem::ProbeKillsServers,
    Problem::DataDiverged,
];

/// Returns what is missing until applications can rely on Consul. Empty if the cluster is healthy.
/// An unscheduled Pod does not count, unless most Pods are unscheduled and may have data.
pub fn missing(view: &ClusterView, history: &History) -> Vec<String> {
    let mut missing = Vec::from_iter(match view.writes() {
        Writes::Accepted => None,
        Writes::Refused => Some("no server leads".to_owned()),
        Writes::SeveralLeaders => Some("several servers lead".to_owned()),
        Writes::Unknown => Some("it is unknown whether a server leads".to_owned()),
    });
    if view.accepts_writes() {
        let unseen = view.servers.iter().filter(|server| {
            is_unscheduled(server) && view.old_volume(server) != OldVolume::Deleted
        });
        let may_be_cluster = is_majority(unseen.count(), view.servers.len());
        missing.extend(
            view.servers
                .iter()
                .filter(|server| may_be_cluster || !is_unscheduled(server))
                .filter_map(|server| {
                    Some(format!("{} {}", server.name, lack(view, history, server)?))
                }),
        );
    }
    missing.extend(
        replaced_voters(view)
            .map(|voter| format!("a lost server at {} still votes", voter.address)),
    );
    missing.extend(
        RELAPSES
            .iter()
            .filter(|cause| is_found(view, **cause))
            .map(|cause| format!("{cause:?} is found")),
    );
    missing
}

fn is_unscheduled(server: &Server) -> bool {
    matches!(server.state, PodState::Unscheduled(_))
}

/// Says why applications cannot rely on a server yet, although Consul accepts writes.
fn lack(view: &ClusterView, history: &History, server: &Server) -> Option<String> {
    let never_votes = server.tag("read_replica").or(server.tag("nonvoter"));
    if !view.votes(server) && never_votes.is_none() {
        return Some(view.role_text(server));
    }
    let catalog = view
        .leader()
        .and_then(|leader| leader.agent.get()?.catalog.as_ref());
    let address = server.addresses.first().map(ToString::to_string);
    // After its own change, a rescue waits until Kubernetes has replaced the remaining Pods.
    let rolls_out =
        history.has(Noted::Expect) && !view.rollout.is_manual && !view.rollout.has_partition;
    let text = if server.agent.get()?.commits != Some(true) {
        "fails to write"
    } else if !server.is_ready || server.state != PodState::Running {
        "is not ready"
    } else if catalog.is_some_and(|all| {
        all.iter()
            .all(|node| Some(&node.address) != address.as_ref())
    }) {
        "is not in Consul's DNS"
    } else if view.agents().any(|(_, agent)| has_failed(agent, server)) {
        "has failed, according to the gossip of another server"
    } else if rolls_out && server.revision != view.rollout.newest {
        "has old settings"
    } else {
        return None;
    };
    Some(text.to_owned())
}

fn has_failed(agent: &Agent, server: &Server) -> bool {
    let mut members = agent.members.iter().flatten();
    members.any(|member| member.name == server.node_name && member.status == FAILED)
}

/// Returns the voters in whose place a server follows the leader with another node ID.
fn replaced_voters(view: &ClusterView) -> impl Iterator<Item = Voter> {
    view.voters().into_iter().filter(|voter| {
        view.server_of(voter)
            .is_some_and(|server| server.sees_leader() && is_other(server, voter.id.as_ref()))
    })
}

/// Whether the leader keeps a majority without a lost voter. The new server at that voter's address
/// answers in its place, and the leader may need those answers.
fn can_spare(view: &ClusterView, lost: &Voter) -> bool {
    let mut voters = view.voters();
    voters.retain(|voter| voter != lost);
    let answer = voters.iter().filter(|voter| {
        view.all()
            .any(|server| server.sees_leader() && voter.reaches(server))
    });
    is_majority(answer.count(), voters.len())
}

fn is_other(server: &Server, id: Option<&String>) -> bool {
    id.zip(server.node_id.as_ref())
        .is_some_and(|(id, own)| id != own && !id.is_empty())
}

/// No step helps against a full disk, and most would write onto it. So only save the data.
pub fn full_disk(situation: &Situation) -> Plan {
    let is_given_up = situation
        .view
        .servers
        .iter()
        .any(|server| situation.is_given_up(server));
    if !is_found(situation.view, Problem::DiskFull)
        || is_given_up && situation.view.accepts_writes()
    {
        return Ok(Vec::new());
    }
    let unsaved = server_names(situation.unsaved());
    if unsaved.is_empty() {
        let obstacle = Obstacle::person(
            "a disk is full",
            "Make space as above. Then run the rescue again: it restarts the agents that need it.",
        );
        // A line in the log counts for a minute, also if the person has made space since.
        let mut disks = situation.view.servers.iter().map(|it| it.disk.get());
        if disks.all(|disk| disk.and_then(Disk::has_room) == Some(true)) {
            return Err(obstacle.after(70, Needs::Person));
        }
        return Err(obstacle);
    }
    let reason = format!("a disk is full: save the data of {}", unsaved.join(", "));
    Ok(vec![Action::Save(unsaved).because(reason)])
}

/// Removes what lost servers left behind: otherwise Consul's DNS returns them, and an old
/// `peers.json` would change the cluster at the next start.
pub fn clean(situation: &Situation) -> Plan {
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
            let reason = format!("remove an old peers.json of {name}");
            steps.push(Action::RemovePeersJson(name.clone()).because(reason));
        }
        let mut catalog = leader.catalog.iter().flatten();
        if catalog.any(|node| node.node == server.node_name && is_other(server, Some(&node.id))) {
            let reason = format!("Consul's DNS returns the lost predecessor of {name}: replace it");
            steps.push(Action::Register(name).because(reason));
        }
    }
    for Voter { id, address, .. } in replaced_voters(view).filter(|voter| can_spare(view, voter)) {
        let reason = format!("remove the vote of the lost server at {address}");
        steps.extend(id.map(|id| Action::RemovePeer(id).because(reason)));
    }
    for member in leader.members.iter().flatten() {
        if member.status == FAILED && situation.named.contains(&member.name) {
            let reason = format!("remove the lost server {} from gossip", member.name);
            steps.push(Action::Prune(member.name.clone()).because(reason));
        }
    }
    Ok(steps)
}

/// Restarts one follower that cannot forward requests to the leader, if the quorum can spare it.
pub fn untracked(situation: &Situation) -> Plan {
    let view = situation.view;
    let Some(leader) = view.leader() else {
        return Ok(Vec::new());
    };
    let found = untracking(view)
        .into_iter()
        .filter(|server| server.knows(leader) == Some(true) && can_restart(server))
        .find(|server| !view.votes(server) || view.may_fail() > Some(0));
    Ok(Vec::from_iter(found.map(|server| {
        Action::Restart(vec![server.name.clone()]).because(format!(
            "{} cannot forward requests to the leader: restart Consul there",
            server.name
        ))
    })))
}

/// After a server was replaced, Consul's DNS still returns the old one. Where ACLs hide that, and
/// nobody has a token, the leader's disk allows a new one. convene itself removes what lost servers
/// left behind.
pub fn token(situation: &Situation) -> Plan {
    let is_denied = situation.view.leader().is_some_and(|leader| {
        !leader.uses_convene() && leader.agent.get().is_some_and(|agent| agent.is_denied)
    });
    let has_token = situation.request.has_token
        || situation
            .history
            .successes()
            .any(|action| *action == Action::NewToken);
    if !is_denied
        || has_token
        || !(situation.history.has(Noted::Lead) || situation.history.has(Noted::Adopt))
    {
        return Ok(Vec::new());
    }
    let reason =
        "ACLs hide whether Consul's DNS still returns lost servers: create a management token";
    Ok(vec![Action::NewToken.because(reason).loses(Loss::Acl)])
}

/// Once all servers work, sets the update strategy back, and then restores the person's snapshot.
pub fn last(situation: &Situation) -> Plan {
    if !missing(situation.view, situation.history).is_empty() {
        return Ok(Vec::new());
    }
    if situation.view.paused_strategy().is_some() {
        return Ok(vec![
            Action::Resume.because("let Kubernetes replace Pods again"),
        ]);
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
                .loses(Loss::Present)
        })
        .collect())
}

#[cfg(test)]
mod tests;
