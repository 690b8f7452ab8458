//! Rules that force a leader when the majority is lost, after fencing all other data.
//!
//! To fence a server is to keep it from starting with its old data, by moving that data aside or
//! replacing its volume. Consul has no fencing of its own. If old disks come back and elect a
//! leader, the forced leader follows it, and every write since the rescue is lost.

use super::health::has_different_node_id;
use super::merge_split::{require_restartable, require_space};
use super::replay::{self, ReplayOutcome};
use super::rollout::template_with_corrected_expect;
use super::situation::{
    AGENT_START_TIMEOUT, ELECTION_TIMEOUT, RuleResult, Situation, server_names,
};
use super::start::{can_reach_disk, manual_scale_advice};
use crate::action::{Action, Blocker, Loss, Needs, RescueStep};
use crate::token::token_advice;
use convene_cluster::kubectl::quoted;
use convene_cluster::model::loss::ServerData;
use convene_cluster::model::{PodState, Server, Storage, Voter, names};
use convene_consul::quorum::is_majority;
use convene_consul::recovery::space_for_recovery;
use convene_consul::survivors::{OldVolume, not_fenced_warning};
use convene_kubernetes::stateful_set::marker_name;
use k8s_openapi::jiff::SignedDuration;
use std::collections::BTreeSet;

/// Makes the server with the newest log the only member, if there is no leader and no quorum.
pub fn force_leader(situation: &Situation) -> RuleResult {
    let view = situation.view;
    if situation.has_leader() || situation.has_majority(&view.voters()) || situation.is_all_lost() {
        return Ok(Vec::new());
    }
    situation.require_data_status_known(&view.servers)?;
    let servers_with_data = situation.servers_with_present_data();
    if servers_with_data.is_empty() {
        let advice = if view.outside_replica_range.is_empty() {
            String::new()
        } else {
            manual_scale_advice(situation)
        };
        return Err(Blocker::needs_operator(
            "no running server has data",
            advice,
        ));
    }
    let chosen = situation.newest(&servers_with_data)?;
    // If `chosen` is a non-voter with a copy of a voter's log, choose that voter instead.
    let original = servers_with_data.iter().find(|other| {
        is_non_voting_copy(situation, chosen, other)
            && view.voters_of(other).iter().any(|voter| voter.is(other))
    });
    let chosen = original.map_or(chosen, |original| *original);
    let voters = view.voters_of(chosen);
    if situation.has_majority(&voters) {
        return Ok(Vec::new());
    }
    require_no_working_voter(situation, &voters)?;
    require_all_accounted_for(situation, chosen, &voters)?;
    require_restartable(chosen)?;
    require_no_newer_snapshot(chosen, &servers_with_data)?;
    if chosen.node_id.is_none() {
        let problem = format!("the node ID of {} is unknown", chosen.name);
        return Err(Blocker::needs_operator(problem, token_advice(view)));
    }
    let mut steps = fence_others(situation, chosen)?;
    let (replace_disk_steps, mut warning) = fence_unmounted(situation, chosen);
    let outside_voters = voters.iter().filter(|it| view.server_of(it).is_none());
    for voter in outside_voters.filter_map(|voter| voter.identifiers().next()) {
        warning += &format!(". {}", not_fenced_warning(&voter));
    }
    steps.extend(replace_disk_steps);
    let mut lost = server_names(
        view.all_servers()
            .filter(|server| situation.data(server) != ServerData::Present),
    );
    // Also count as lost the voters that match no server, and those whose server has been
    // replaced by a non-voter with a copy of the chosen server's log.
    let lost_voters = voters.iter().filter(|voter| match view.server_of(voter) {
        Some(server) => {
            is_non_voting_copy(situation, server, chosen) && !lost.contains(&server.name)
        }
        None => true,
    });
    let lost_voters: Vec<_> = lost_voters
        .filter_map(|voter| voter.identifiers().next())
        .collect();
    lost.extend(lost_voters);
    let voters_with_data = voters
        .iter()
        .filter(|voter| situation.data_of_voter(voter) == ServerData::Present)
        .count();
    let (server, voter_count) = (chosen.name.clone(), voters.len());
    let damage = replay::damage_warning(situation, chosen).unwrap_or_default();
    let reason = format!(
        "only {voters_with_data} of {voter_count} voters have their data, and {server} has the \
         newest: make it the only member, so that the others can rejoin it{warning}{damage}"
    );
    // The check and the preparation go first, so that they can fail before any data is fenced.
    steps.splice(..0, check_recovery(situation, chosen, &steps, &lost));
    let (preparation, replay_outcome) = replay::prepare(situation, chosen)?;
    steps.splice(..0, preparation);
    let loss = if replay_outcome == ReplayOutcome::Dropped {
        Loss::WritesAndIntentions(lost.clone())
    } else {
        Loss::Writes(lost.clone())
    };
    let force = Action::ForceLeader {
        server,
        lost,
        uses_snapshot: replay_outcome == ReplayOutcome::KeptInSnapshot,
    };
    steps.push(force.because(reason).loses(loss));
    match space_blocker(chosen) {
        Some(blocker) => Err(Blocker {
            manual_steps: steps,
            ..blocker
        }),
        None => Ok(steps),
    }
}

/// Returns a blocker if the chosen server may lack the space for its recovery snapshot. Consul
/// would then crash on every start.
fn space_blocker(chosen: &Server) -> Option<Blocker> {
    let disk = chosen.disk.get()?;
    let needed = space_for_recovery(disk.raft_size?, &disk.snapshot_sizes);
    let why = "the recovery first writes a snapshot of all data";
    require_space(chosen, needed, why).err()
}

/// Fails if convene has moved a snapshot aside that is newer than all data of `chosen`.
fn require_no_newer_snapshot(chosen: &Server, servers: &[&Server]) -> Result<(), Blocker> {
    let position = (chosen.last_log()).max(chosen.disk.get().and_then(|it| it.newest_snapshot));
    let moved_snapshots = servers
        .iter()
        .filter_map(|server| Some((server, server.disk.get()?.moved_snapshot.as_ref()?)));
    let Some((server, moved)) = moved_snapshots.max_by_key(|(_, moved)| moved.position) else {
        return Ok(());
    };
    let data_dir = quoted(server.settings.data_path());
    let Some(choices) = moved.choices_if_newer(position, &data_dir) else {
        return Ok(());
    };
    let others = server_names(servers.iter().copied().filter(|it| it.name != server.name));
    let flag = match &others[..] {
        [] => String::new(),
        _ => format!(" If you moved it back, add {} to --lost.", others.join(",")),
    };
    Err(Blocker::needs_operator(
        format!(
            "{} has a snapshot that is newer than any Raft log",
            server.name
        ),
        format!(
            "First {choices}\nThen run the rescue again, without restarting that server.{flag}"
        ),
    ))
}

/// Returns a step that checks the preconditions of `convene recover` before intact data is moved
/// aside. Skipped while data that was declared lost is still in place, because `convene recover`
/// would treat that data as intact.
fn check_recovery(
    situation: &Situation,
    chosen: &Server,
    fence_steps: &[RescueStep],
    lost: &[String],
) -> Option<RescueStep> {
    let mut successes = situation.history.successes();
    if !chosen.uses_convene()
        || fence_steps.is_empty()
        || fence_steps.iter().any(|step| step.loss != Loss::Nothing)
        || successes.any(|action| matches!(action, Action::CheckRecovery { .. }))
    {
        return None;
    }
    let (server, lost) = (chosen.name.clone(), lost.to_vec());
    let reason = format!("before moving data aside, check that `convene recover` accepts {server}");
    Some(Action::CheckRecovery { server, lost }.because(reason))
}

/// Fails if a voter outside the StatefulSet or its replacement has a leader, even if it was declared
/// lost. A forced leader would be the second one, and the writes to one of them would be lost.
fn require_no_working_voter(situation: &Situation, voters: &[Voter]) -> Result<(), Blocker> {
    let (mut originals, mut replacements) = (BTreeSet::new(), BTreeSet::new());
    for voter in voters {
        if let Some(pod) = situation.view.working_pod_of(voter) {
            let name = format!("{}/{}", pod.namespace, pod.server.name);
            if has_different_node_id(&pod.server, voter.id.as_ref()) {
                replacements.insert(name);
            } else {
                originals.insert(name);
            }
        }
    }
    if !originals.is_empty() {
        return Err(Blocker::needs_operator(
            format!(
                "these voters outside the StatefulSet are not lost, and have a leader: {}",
                Vec::from_iter(originals).join(", ")
            ),
            "Forcing a second leader would lose writes. Restore the network between these Pods and \
             this StatefulSet's.",
        ));
    }
    if !replacements.is_empty() {
        return Err(Blocker::needs_operator(
            format!(
                "these Pods have replaced voters outside the StatefulSet, and have new node IDs \
                 and a leader: {}",
                Vec::from_iter(replacements).join(", ")
            ),
            "Forcing a second leader would lose writes. Check their data. If they have formed a \
             new cluster, save what you need from it, stop these Pods, and run the rescue again. \
             Empty their data directories before they start again.",
        ));
    }
    Ok(())
}

/// Fails if a voter may be alive elsewhere, or if a server may have joined while `chosen` was down.
fn require_all_accounted_for(
    situation: &Situation,
    chosen: &Server,
    voters: &[Voter],
) -> Result<(), Blocker> {
    let view = situation.view;
    // A server that is outside the replica range and has no Pod matters only if its PVC is newer
    // than the data of `chosen`, whose log may then not record that it joined. The marker can
    // show that it has left again, but only convene keeps that record current.
    let first_start = chosen.disk.get().and_then(|disk| disk.first_start);
    situation.require_data_status_known(view.outside_replica_range.iter().filter(|server| {
        server.state != PodState::Missing
            || server.claim().is_some_and(|claim| {
                let has_left = chosen.uses_convene() && view.objects.is_claim_released(&claim.name);
                Some(claim.created) > first_start && !has_left
            })
    }))?;
    let unknown_voters: Vec<_> = voters
        .iter()
        .filter(|voter| situation.data_of_voter(voter) == ServerData::Unknown)
        // Suggest the voter's most readable identifier for `--lost`. If its name now belongs to a
        // server with other data, suggest its node ID or address instead, because `--lost=NAME`
        // would discard that data too.
        .filter_map(|voter| {
            let is_name_reused = view.server_of(voter).is_some_and(Server::has_data);
            if is_name_reused {
                voter.identifiers().last()
            } else {
                voter.identifiers().next()
            }
        })
        .collect();
    if unknown_voters.is_empty() {
        return Ok(());
    }
    Err(Blocker::needs_operator(
        format!(
            "these voters are not running here, but may be alive elsewhere: {}",
            unknown_voters.join(", ")
        ),
        format!(
            "Only if their data is permanently lost, set --lost={}",
            quoted(&unknown_voters.join(","))
        ),
    ))
}

/// Returns the steps that leave `chosen` as the only server able to start with data.
fn fence_others(situation: &Situation, chosen: &Server) -> RuleResult {
    let view = situation.view;
    let marker_fences_data = is_fenced_by_marker(situation, chosen);
    let mut others: Vec<_> = view
        .servers
        .iter()
        .filter(|other| other.name != chosen.name && may_have_data(situation, other))
        .filter(|other| !is_non_voting_copy(situation, other, chosen))
        .filter(|other| !marker_fences_data || situation.is_declared_lost(other))
        .collect();
    if others
        .iter()
        .any(|other| situation.is_declared_lost(other) && other.has_data())
        && view.is_within(ELECTION_TIMEOUT, situation.history.leader_seen_at)
    {
        return Err(Blocker::transient(
            "servers declared lost still respond with data, and may yet elect a leader",
        ));
    }
    // A fenced server restarts empty, and then votes for any candidate. Fence the oldest data
    // first, so that a server with an older log cannot win those votes.
    others.sort_by_key(|server| (server.last_log().is_none(), server.last_log()));
    let mut steps = Vec::new();
    for server in others {
        match fence(situation, server)? {
            Some(step) => steps.push(step),
            None if marker_fences_data => {}
            // This server's data cannot be fenced. If it comes back, the emptied servers would vote
            // for it. Its Raft configuration is unknown, so those votes may be a majority. Stop the
            // rescue.
            None => {
                return Err(Blocker::needs_operator(
                    format!(
                        "the data of {} is unreachable, and could come back and win an election",
                        server.name
                    ),
                    "Let its Pod start on another node, with an empty directory.",
                ));
            }
        }
    }
    Ok(steps)
}

/// Whether the cluster marker fences the other servers' data. It does if a marker exists and
/// `chosen` uses convene: the recovery is recorded in the marker, and convene never starts an agent
/// on data that predates it.
fn is_fenced_by_marker(situation: &Situation, chosen: &Server) -> bool {
    chosen.uses_convene() && situation.view.has_marker == Some(true)
}

/// Whether `server` has the same last log position and the same voters as `original`, but is not
/// one of those voters. Such a server can neither vote nor be elected.
fn is_non_voting_copy(situation: &Situation, server: &Server, original: &Server) -> bool {
    let voters = situation.view.voters_of(original);
    server.last_log().is_some()
        && server.last_log() == original.last_log()
        && situation.view.voters_of(server) == voters
        && !voters.iter().any(|voter| voter.reaches(server))
}

/// Replaces the PVCs of servers whose data was declared lost but cannot be moved aside. Such a
/// server either looks empty, although its volume may just be unmounted, or has no Pod because its
/// ordinal is beyond the replica count. Returns the steps, and a warning about any servers whose
/// PVC cannot be replaced.
fn fence_unmounted(situation: &Situation, chosen: &Server) -> (Vec<RescueStep>, String) {
    let (view, mut steps, mut unfenced) = (situation.view, Vec::new(), Vec::new());
    if is_fenced_by_marker(situation, chosen) {
        return (steps, String::new());
    }
    let unmounted = view
        .servers
        .iter()
        .filter(|server| server.is_empty() && view.old_volume(server) == OldVolume::Unknown)
        .map(|server| {
            (
                server,
                server.claim().is_some_and(|claim| claim.is_replaceable),
            )
        });
    // These PVCs can always be deleted, because no Pod would be left waiting for a new volume.
    let beyond_replicas = view
        .outside_replica_range
        .iter()
        .filter(|server| server.state == PodState::Missing && server.claim().is_some())
        .map(|server| (server, true));
    for (server, is_replaceable) in unmounted.chain(beyond_replicas) {
        let (name, action) = (&server.name, Action::ReplaceDisk(server.name.clone()));
        if !situation.is_declared_lost(server) {
            continue;
        }
        if !is_replaceable || situation.history.is_exhausted(&action) {
            unfenced.push(server);
            continue;
        }
        let step = action.because(format!(
            "you declared the data of {name} lost, but it may still be on its volume: retain the \
             volume and delete its PVC, so that the data cannot come back"
        ));
        steps.push(step.loses(Loss::Writes(vec![name.clone()])));
    }
    if unfenced.is_empty() {
        return (steps, String::new());
    }
    let warning = format!(
        ". Warning: if the stale data of {} comes back, it can erase all writes since this \
         rescue. To prevent that, delete the raft directory from those disks before they are \
         mounted again",
        names(unfenced)
    );
    (steps, warning)
}

/// Fails if the server would bootstrap its own cluster once its data is removed.
fn require_no_solo_bootstrap(situation: &Situation, server: &Server) -> Result<(), Blocker> {
    let view = situation.view;
    // If the server's own settings cannot be read, assume that they match the other servers'.
    let bootstraps_alone = if server.disk.get().is_some() {
        server.settings.bootstraps_alone
    } else {
        view.all_servers()
            .any(|other| other.settings.bootstraps_alone)
    };
    // The setting is harmless for a single server, and with convene, which overrides
    // `bootstrap_expect` while a cluster exists.
    if view.all_servers().count() == 1
        || view.all_servers().any(Server::uses_convene)
        || !bootstraps_alone && template_with_corrected_expect(view).is_none()
    {
        return Ok(());
    }
    let problem = format!(
        "{} must restart without data, but has bootstrap_expect=1 and would bootstrap its own \
         cluster",
        server.name
    );
    let advice = format!(
        "Set bootstrap_expect to {}, and delete the Pod {} to apply the setting. Then run the \
         rescue again.",
        view.servers.len(),
        server.name
    );
    Err(Blocker::needs_operator(problem, advice))
}

fn may_have_data(situation: &Situation, server: &Server) -> bool {
    !server.is_empty() && situation.view.old_volume(server) != OldVolume::Deleted
}

/// Returns the step that prevents a server from starting with its data, or `None` if that is
/// impossible.
fn fence(situation: &Situation, server: &Server) -> Result<Option<RescueStep>, Blocker> {
    let name = server.name.clone();
    // Wait for a Pod that is starting or stopping, unless it was declared lost and has been
    // starting for longer than `AGENT_START_TIMEOUT`.
    let is_overdue = situation.is_declared_lost(server)
        && situation.view.is_slow_to_start(server)
        && (server.created)
            .is_some_and(|time| !situation.view.is_within(AGENT_START_TIMEOUT, time));
    if matches!(server.state, PodState::Transitioning(_)) && !is_overdue {
        return Err(Blocker::transient(format!(
            "{name} {}",
            server.state.text()
        )));
    }
    require_no_solo_bootstrap(situation, server)?;
    let move_aside = Action::MoveDataAside(name.clone());
    if !situation.is_declared_lost(server) {
        require_restartable(server)?;
        let reason = format!(
            "{name} has no newer data, but could be elected as a second leader: move its data \
             aside"
        );
        return Ok(Some(move_aside.because(reason)));
    }
    let step =
        if can_reach_disk(situation.view, server) && !situation.history.is_exhausted(&move_aside) {
            move_aside.because(format!(
                "you declared the data of {name} lost: move it aside, so that it cannot come back"
            ))
        } else if matches!(
            server.storage,
            Storage::Volume | Storage::RaftLogOnly | Storage::Unknown
        ) {
            return Ok(None);
        } else {
            let power_off_hint = match &server.node {
                Some(node) if server.state == PodState::NodeUnreachable => {
                    format!(". Make sure that node {node} is powered off")
                }
                _ => String::new(),
            };
            Action::ReplaceDisk(name.clone()).because(format!(
                "you declared the data of {name} lost, and it is unreachable: give the server a \
                 new volume, so that the old one cannot come back{power_off_hint}"
            ))
        };
    Ok(Some(step.loses(Loss::Writes(vec![name]))))
}

/// While a healthy majority exists, makes the servers declared lost rejoin without data.
pub fn fence_declared_lost(situation: &Situation) -> RuleResult {
    let view = situation.view;
    if !view.accepts_writes() {
        return Ok(Vec::new());
    }
    let is_healthy = |server: &Server| server.reports_leader() && !view.has_diverged(server);
    let healthy_voters = view
        .all_servers()
        .filter(|server| is_healthy(server) && view.votes(server));
    if !is_majority(healthy_voters.count(), view.voters().len()) {
        return Ok(Vec::new());
    }
    let steps: Vec<_> = view
        .servers
        .iter()
        .filter(|server| {
            situation.is_declared_lost(server)
                && may_have_data(situation, server)
                && !is_healthy(server)
        })
        .filter_map(|server| fence(situation, server).transpose())
        .collect::<Result<_, _>>()?;
    // Do not remove a server's data while the state of another's data is unknown. That data may be
    // stale, and if it came back, the emptied server would vote for it.
    if !steps.is_empty() {
        situation.require_data_status_known(&view.servers)?;
    }
    Ok(steps)
}

/// Moves the data of all servers aside if it was all declared lost, so that a new cluster can form.
/// Otherwise servers that crash on corrupt data would never start again.
pub fn fence_all_lost(situation: &Situation) -> RuleResult {
    if situation.has_leader() || !situation.is_all_lost() {
        return Ok(Vec::new());
    }
    let mut steps = Vec::new();
    for server in &situation.view.servers {
        if !situation.is_declared_lost(server) || !may_have_data(situation, server) {
            continue;
        }
        // An agent that is merely unreachable may be part of a working cluster.
        if !server.is_down() {
            let problem = format!("{} {}", server.name, situation.view.role_text(server));
            let advice = "Its agent may be running with its data. Restore access to it.";
            return Err(Blocker::needs_operator(problem, advice)
                .with_timeout(SignedDuration::from_secs(60), Needs::Connectivity));
        }
        steps.extend(fence(situation, server)?);
    }
    Ok(steps)
}

/// Deletes the cluster marker if all data was declared lost. While the marker records an existing
/// cluster, convene does not let empty servers bootstrap a new one. Never deletes a ConfigMap that
/// holds any of the user's keys.
pub fn allow_new_cluster(situation: &Situation) -> RuleResult {
    let view = situation.view;
    let all_are_waiting = view
        .servers
        .iter()
        .all(|server| server.uses_convene() && server.is_empty() && server.is_down());
    let is_marker_removed = situation
        .history
        .successes()
        .any(|action| *action == Action::RemoveMarker);
    if view.has_marker != Some(true) || situation.declared_lost.is_empty() || is_marker_removed {
        return Ok(Vec::new());
    }
    if !all_are_waiting || !situation.is_all_lost() {
        return Ok(Vec::new());
    }
    let ownership = view.objects.marker_ownership;
    if let Some(collision) = ownership.and_then(|it| it.collision(&marker_name(&view.name))) {
        return Err(Blocker::needs_operator(
            collision.problem,
            "A new cluster can only bootstrap once this ConfigMap is deleted. Move your own keys \
             to another ConfigMap, and run the rescue again.",
        ));
    }
    let step = Action::RemoveMarker.because(
        "you declared all data lost, but the cluster marker still records a cluster: delete the \
         marker, so that a new cluster can bootstrap",
    );
    Ok(vec![step.loses(Loss::Writes(server_names(&view.servers)))])
}

#[cfg(test)]
mod tests;
