//! Forces a leader if the majority is lost, and first fences all other data.
//!
//! Consul has no fence of its own. If old disks return and elect a leader, the forced one follows
//! it, and all writes since the rescue vanish.

use super::adopt::{require_restartable, require_space};
use super::join::is_all_lost;
use super::replay::{self, Entries};
use super::rollout::with_expect;
use super::situation::{ELECTION, Plan, START_TIME, Situation, server_names};
use super::start::{can_reach_disk, scale_by_hand};
use crate::cluster::loss::Data;
use crate::cluster::{PodState, Server, Storage, Voter, names};
use crate::rescue::action::{Action, Loss, Obstacle, Step};
use convene_consul::quorum::is_majority;
use convene_consul::survivors::{OldVolume, space_for_recovery};

pub fn force(situation: &Situation) -> Plan {
    let view = situation.view;
    if situation.has_leader() || situation.has_majority(&view.voters()) || is_all_lost(situation) {
        return Ok(Vec::new());
    }
    situation.require_known(&view.servers)?;
    let present = situation.present();
    if present.is_empty() {
        let advice = if view.extra.is_empty() {
            String::new()
        } else {
            scale_by_hand(situation)
        };
        return Err(Obstacle::person("no server that runs has data", advice));
    }
    let chosen = situation.newest(&present)?;
    // If the newest log is a copy of a voter's log, that voter leads.
    let original = present.iter().find(|other| {
        is_copy(situation, chosen, other)
            && situation
                .view
                .voters_of(other)
                .iter()
                .any(|it| it.is(other))
    });
    let chosen = original.map_or(chosen, |original| *original);
    let voters = view.voters_of(chosen);
    if situation.has_majority(&voters) {
        return Ok(Vec::new());
    }
    require_all_accounted_for(situation, chosen, &voters)?;
    require_restartable(chosen)?;
    if chosen.node_id.is_none() {
        let what = format!("the node ID of {} is unknown", chosen.name);
        return Err(Obstacle::person(
            what,
            "Set CONSUL_HTTP_TOKEN to a token with agent:read.",
        ));
    }
    let mut steps = fence_others(situation, chosen)?;
    let (new_claims, warning) = fence_unseen(situation, chosen);
    steps.extend(new_claims);
    let mut lost = server_names(
        view.all()
            .filter(|server| situation.data(server) != Data::Present),
    );
    let outside = voters.iter().filter(|voter| match view.server_of(voter) {
        Some(server) => is_copy(situation, server, chosen) && !lost.contains(&server.name),
        None => true,
    });
    let outside: Vec<_> = outside.collect();
    lost.extend(
        outside
            .into_iter()
            .filter_map(|voter| voter.labels().next()),
    );
    let count = voters
        .iter()
        .filter(|voter| situation.data_of_voter(voter) == Data::Present)
        .count();
    let (server, all) = (chosen.name.clone(), voters.len());
    let reason = format!(
        "only {count} of {all} voters have their data. {server} has the newest: make it the only \
         member. The others join it{warning}"
    );
    steps.splice(..0, check_lead(situation, chosen, &steps, &lost));
    let (preparation, entries) = replay::prepare(situation, chosen)?;
    steps.splice(..0, preparation);
    let loss = if entries == Entries::Dropped {
        Loss::WritesAndIntentions(lost.clone())
    } else {
        Loss::Writes(lost.clone())
    };
    let lead = Action::Lead {
        server,
        lost,
        uses_snapshot: entries == Entries::InCopy,
    };
    steps.push(lead.because(reason).loses(loss));
    match lack_of_space(chosen) {
        Some(obstacle) => Err(Obstacle {
            by_hand: steps,
            ..obstacle
        }),
        None => Ok(steps),
    }
}

/// A forced leader that cannot write its snapshot crashes at each start.
fn lack_of_space(chosen: &Server) -> Option<Obstacle> {
    let disk = chosen.disk.get()?;
    let needed = space_for_recovery(disk.raft_size?, &disk.snapshot_sizes);
    let what = "to lead alone, it first writes a snapshot of all data";
    require_space(chosen, needed, what).err()
}

/// Returns the step that checks the preconditions of `convene recover`, before good data moves
/// aside. There is none while given-up data is still in place, since that command would count it.
fn check_lead(
    situation: &Situation,
    chosen: &Server,
    fences: &[Step],
    lost: &[String],
) -> Option<Step> {
    let mut successes = situation.history.successes();
    if !chosen.uses_convene()
        || fences.is_empty()
        || fences.iter().any(|step| step.loss != Loss::Nothing)
        || successes.any(|action| matches!(action, Action::CheckLead { .. }))
    {
        return None;
    }
    let (server, lost) = (chosen.name.clone(), lost.to_vec());
    let reason = format!("before data moves aside, check that convene lets {server} lead alone");
    Some(Action::CheckLead { server, lost }.because(reason))
}

/// Fails if a voter may be alive somewhere else, or if a server may have joined while `chosen` was
/// away.
fn require_all_accounted_for(
    situation: &Situation,
    chosen: &Server,
    voters: &[Voter],
) -> Result<(), Obstacle> {
    let view = situation.view;
    let first_start = chosen.disk.get().and_then(|disk| disk.first_start);
    situation.require_known(view.extra.iter().filter(|extra| {
        extra.state != PodState::Missing || extra.claim().map(|claim| claim.created) > first_start
    }))?;
    let unknown: Vec<_> = voters
        .iter()
        .filter(|voter| situation.data_of_voter(voter) == Data::Unknown)
        // The name of a server that runs with other data would give up that data too.
        .filter_map(|voter| {
            let is_taken = view.server_of(voter).is_some_and(Server::has_data);
            if is_taken {
                voter.labels().last()
            } else {
                voter.labels().next()
            }
        })
        .collect();
    if unknown.is_empty() {
        return Ok(());
    }
    Err(Obstacle::person(
        format!(
            "this cluster has voters that do not run here, and may be alive: {}",
            unknown.join(", ")
        ),
        format!(
            "Only if their data is lost for ever, name them: --lost={}",
            unknown.join(",")
        ),
    ))
}

/// Returns the steps after which only `chosen` has data that can start.
fn fence_others(situation: &Situation, chosen: &Server) -> Plan {
    let view = situation.view;
    let has_marker = has_marker(situation, chosen);
    let mut others: Vec<_> = view
        .servers
        .iter()
        .filter(|other| other.name != chosen.name && may_have_data(situation, other))
        .filter(|other| !is_copy(situation, other, chosen))
        .filter(|other| !has_marker || situation.is_given_up(other))
        .collect();
    if others
        .iter()
        .any(|other| situation.is_given_up(other) && other.has_data())
        && view.is_within(ELECTION, situation.history.led_at)
    {
        return Err(Obstacle::time(
            "servers that you gave up answer with data, and may still elect a leader",
        ));
    }
    // An empty server votes for anybody. So the oldest data goes first, and cannot win those votes.
    others.sort_by_key(|server| (server.log_end().is_none(), server.log_end()));
    let mut steps = Vec::new();
    for server in others {
        match fence(situation, server)? {
            Some(step) => steps.push(step),
            None if has_marker => {}
            // Nobody knows which voters this data lists, and empty servers would vote for it.
            None => {
                return Err(Obstacle::person(
                    format!(
                        "the data of {} is out of reach, and could return with a majority",
                        server.name
                    ),
                    "Let its Pod start on another node, with an empty directory.",
                ));
            }
        }
    }
    Ok(steps)
}

/// Whether convene's marker is the fence: convene starts no data from before a recovery.
fn has_marker(situation: &Situation, chosen: &Server) -> bool {
    chosen.uses_convene() && situation.view.has_marker == Some(true)
}

/// Whether a server has the same log as `original`, but is none of its voters. Such a server can
/// neither be elected nor vote.
fn is_copy(situation: &Situation, server: &Server, original: &Server) -> bool {
    let voters = situation.view.voters_of(original);
    server.log_end().is_some()
        && server.log_end() == original.log_end()
        && situation.view.voters_of(server) == voters
        && !voters.iter().any(|voter| voter.reaches(server))
}

/// Gives new claims to the servers whose data was given up, but cannot be moved aside: it may only
/// not be mounted, or is beyond the replicas. Returns these steps, and a warning about the servers
/// for which that is impossible.
fn fence_unseen(situation: &Situation, chosen: &Server) -> (Vec<Step>, String) {
    let (view, mut steps, mut unfenced) = (situation.view, Vec::new(), Vec::new());
    if has_marker(situation, chosen) {
        return (steps, String::new());
    }
    let unmounted = view
        .servers
        .iter()
        .filter(|server| server.is_empty() && view.old_volume(server) == OldVolume::Unknown)
        .map(|server| (server, server.claim().is_some_and(|it| it.is_replaceable)));
    // No Pod waits for a new volume there.
    let beyond = view
        .extra
        .iter()
        .filter(|server| server.state == PodState::Missing && server.claim().is_some())
        .map(|server| (server, true));
    for (server, is_possible) in unmounted.chain(beyond) {
        let (name, action) = (&server.name, Action::ReplaceDisk(server.name.clone()));
        if !situation.is_given_up(server) {
            continue;
        }
        if !is_possible || situation.history.is_exhausted(&action) {
            unfenced.push(server);
            continue;
        }
        let step = action.because(format!(
            "you gave up the data of {name}, which may still be on its volume: keep the volume, \
             but delete its claim, so that the data cannot return"
        ));
        steps.push(step.loses(Loss::Writes(vec![name.clone()])));
    }
    if unfenced.is_empty() {
        return (steps, String::new());
    }
    let warning = format!(
        ". Take care: if the old data of {} returns, it can erase all writes since this rescue. \
         To prevent that, delete the directory raft from those disks before they are mounted again",
        names(unfenced)
    );
    (steps, warning)
}

/// Fails if the server would form a cluster of its own once it has no data.
fn require_joins_empty(situation: &Situation, server: &Server) -> Result<(), Obstacle> {
    let view = situation.view;
    let has_setting = if server.disk.get().is_some() {
        server.settings.bootstraps_alone
    } else {
        view.all().any(|other| other.settings.bootstraps_alone)
    };
    // convene takes this setting back while a cluster exists.
    if view.all().any(Server::uses_convene) || !has_setting && with_expect(view).is_none() {
        return Ok(());
    }
    let what = format!(
        "{} must begin again without data, but has bootstrap_expect=1, and would form a cluster \
         of its own",
        server.name
    );
    let advice = format!(
        "Set bootstrap_expect to {}, and delete the Pod {} so that it gets this setting. Then run \
         the rescue again.",
        view.servers.len(),
        server.name
    );
    Err(Obstacle::person(what, advice))
}

fn may_have_data(situation: &Situation, server: &Server) -> bool {
    !server.is_empty() && situation.view.old_volume(server) != OldVolume::Deleted
}

/// Returns the step that keeps a server's data from starting. `None` if there is no way.
fn fence(situation: &Situation, server: &Server) -> Result<Option<Step>, Obstacle> {
    let name = server.name.clone();
    // Wait for a Pod that starts or stops, unless it is slow and the person has given it up.
    let is_overdue = situation.is_given_up(server)
        && situation.view.is_slow(server)
        && (server.created).is_some_and(|time| !situation.view.is_within(START_TIME, time));
    if matches!(server.state, PodState::Changing(_)) && !is_overdue {
        return Err(Obstacle::time(format!("{name} {}", server.state.text())));
    }
    require_joins_empty(situation, server)?;
    let aside = Action::SetAside(name.clone());
    if !situation.is_given_up(server) {
        require_restartable(server)?;
        let reason = format!(
            "{name} has no newer data, but could be elected beside the leader: move its data aside"
        );
        return Ok(Some(aside.because(reason)));
    }
    let step = if can_reach_disk(situation.view, server) && !situation.history.is_exhausted(&aside)
    {
        aside.because(format!(
            "you gave up the data of {name}: move it aside, so that it cannot return"
        ))
    } else if matches!(server.storage, Storage::Volume | Storage::Unknown) {
        return Ok(None);
    } else {
        let node = server
            .node
            .as_ref()
            .filter(|_| server.state == PodState::OutOfReach);
        let node = node.map(|node| format!(". Make sure that the node {node} is switched off"));
        Action::ReplaceDisk(name.clone()).because(format!(
            "you gave up the data of {name}, which is out of reach: give the server a new disk, \
             so that the old one cannot return{}",
            node.unwrap_or_default()
        ))
    };
    Ok(Some(step.loses(Loss::Writes(vec![name]))))
}

/// Beside a majority that works, a server that the person has given up joins as an empty one.
pub fn fence_named(situation: &Situation) -> Plan {
    let view = situation.view;
    if !view.accepts_writes() {
        return Ok(Vec::new());
    }
    let works = |server: &Server| server.sees_leader() && !view.has_diverged(server);
    let voting = view
        .all()
        .filter(|server| works(server) && view.votes(server));
    if !is_majority(voting.count(), view.voters().len()) {
        return Ok(Vec::new());
    }
    let steps: Vec<_> = view
        .servers
        .iter()
        .filter(|server| {
            situation.is_given_up(server) && may_have_data(situation, server) && !works(server)
        })
        .filter_map(|server| fence(situation, server).transpose())
        .collect::<Result<_, _>>()?;
    // An empty server would vote for old data that returns.
    if !steps.is_empty() {
        situation.require_known(&view.servers)?;
    }
    Ok(steps)
}

/// With convene, empty servers form no cluster while the marker says that there is one.
pub fn new_cluster(situation: &Situation) -> Plan {
    let view = situation.view;
    let all_wait = view
        .servers
        .iter()
        .all(|server| server.uses_convene() && server.is_empty() && server.is_down());
    let is_removed = situation
        .history
        .successes()
        .any(|it| *it == Action::RemoveMarker);
    if view.has_marker != Some(true) || situation.named.is_empty() || is_removed {
        return Ok(Vec::new());
    }
    if !all_wait || !is_all_lost(situation) {
        return Ok(Vec::new());
    }
    let step = Action::RemoveMarker.because(
        "you gave up all data, but the cluster marker says that a cluster exists: delete the \
         marker, so that a new cluster forms",
    );
    Ok(vec![step.loses(Loss::Writes(server_names(&view.servers)))])
}

#[cfg(test)]
mod tests;
