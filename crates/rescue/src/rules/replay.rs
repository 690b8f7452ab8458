//! Prepares a forced leader so that replaying its log neither crashes the server nor drops entries.
//! A snapshot prevents both, because it leaves nothing to replay.
//!
//! A snapshot taken from a copy of the log is preferred, because it contains every entry. Taking
//! one requires starting additional agents in the server's container. The fallback is the running
//! agent's own snapshot, which contains only the entries that the agent has applied, but needs no
//! additional agents, and reassembles chunked entries (large values that Consul splits across
//! several log entries).

use super::situation::{RuleResult, Situation};
use crate::action::{Action, Blocker, Loss, RescueStep};
use crate::history::{ActionError, ActionErrorKind};
use convene_cluster::model::Server;
use convene_consul::Version;
use convene_consul::log::LogPattern;
use convene_consul::raft_files::{
    CHUNKED_ENTRY_PROBLEM, DAMAGED_LOG_PROBLEM, ELECTION_ADVICE, Replay,
};
use convene_consul::recovery::{self, recovery_drops_entries};

/// What happens to the intentions, proxies and configuration entries in the forced leader's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplayOutcome {
    /// The entries survive the replay.
    Kept,
    /// The entries survive, provided that the leader starts from the snapshot of
    /// [`Action::SnapshotLog`].
    KeptInSnapshot,
    /// Consul drops the entries during the replay.
    Dropped,
}

/// Why the running agent has to take the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    ChunkedEntry,
    NoSecondAgent,
    LowMemory,
}

impl Obstacle {
    /// Describes the obstacle as a phrase that follows the server's name.
    fn text(self) -> &'static str {
        match self {
            Self::ChunkedEntry => CHUNKED_ENTRY_PROBLEM,
            Self::NoSecondAgent => {
                "cannot start the additional agents needed to preserve its recent intentions"
            }
            Self::LowMemory => {
                "has too little memory for the additional agents needed to preserve its recent \
                 intentions"
            }
        }
    }
}

/// The preparatory step, if one is needed, and the expected outcome of the replay.
type ReplayPreparation = Result<(Option<RescueStep>, ReplayOutcome), Blocker>;

/// Chooses the preparation for `new_leader`. The content of its log is unknown until the log has
/// been saved. Saving is always the first step, so the rescue can still change this choice
/// afterwards.
pub fn prepare(situation: &Situation, new_leader: &Server) -> ReplayPreparation {
    let name = &new_leader.name;
    let saved_log = situation.history.logs.get(name);
    if saved_log.is_some_and(|(_, saved_at)| *saved_at < situation.history.leader_seen_at) {
        let reason = format!("a leader may have changed the log of {name}: save it again");
        return Ok((
            Some(Action::Save(vec![name.clone()]).because(reason)),
            ReplayOutcome::Kept,
        ));
    }
    let saved_log = saved_log.map_or_default(|(log, _)| *log);
    // The agent may have taken a snapshot since the log was saved, which leaves less to replay.
    let newer_snapshot_index = new_leader
        .disk
        .get()
        .and_then(|disk| Some(disk.newest_snapshot?.1))
        .filter(|index| situation.history.logs.contains_key(name) && *index > saved_log.snapshot);
    let log = Replay {
        snapshot: newer_snapshot_index.unwrap_or(saved_log.snapshot),
        ..saved_log
    };
    if log.would_crash() {
        return agent_snapshot_step(situation, new_leader, Obstacle::ChunkedEntry);
    }
    if !needs_log_copy(situation, new_leader) {
        return Ok((None, ReplayOutcome::Kept));
    }
    let snapshot_log_action = Action::SnapshotLog(name.clone());
    if situation
        .history
        .succeeded_since_last_leader(&snapshot_log_action)
    {
        return Ok((None, ReplayOutcome::KeptInSnapshot));
    }
    require_copy_recoverable(situation, name)?;
    let extra_agents_obstacle = why_no_extra_agents(situation, new_leader, &log);
    // If the log has no entries that Consul would drop, the copy would only test the recovery. Skip
    // that test if it cannot run, or if the agent has taken a snapshot since the log was saved.
    // Damage may hide such entries, but that suspicion must not block the rescue.
    if log.has_droppable() == Some(false) {
        if log.is_damaged && extra_agents_obstacle.is_some() {
            return Ok((None, ReplayOutcome::Dropped));
        }
        if !log.is_damaged && (extra_agents_obstacle.is_some() || newer_snapshot_index.is_some()) {
            return Ok((None, ReplayOutcome::Kept));
        }
    }
    // Fall back to the running agent's snapshot, unless the agent has already taken one.
    if newer_snapshot_index.is_none()
        && let Some(obstacle) = extra_agents_obstacle
    {
        return agent_snapshot_step(situation, new_leader, obstacle);
    }
    // `convene recover` takes the snapshot itself, or refuses to proceed.
    if new_leader.uses_convene() {
        return Ok((None, ReplayOutcome::Kept));
    }
    if extra_agents_obstacle.is_some() || has_room_for_copy(new_leader) == Some(false) {
        return Ok((None, ReplayOutcome::Dropped));
    }
    let step = snapshot_log_action.because(format!(
        "as a forced leader, {name} would drop its most recent intentions, proxies and \
         configuration entries: first take a snapshot from a copy of its log. If that is not \
         possible, the rescue uses the running agent's snapshot, which can lack some of these \
         entries"
    ));
    Ok((Some(step), ReplayOutcome::KeptInSnapshot))
}

/// Returns a sentence to append to the plan if the server's saved log is damaged.
pub fn damage_warning(situation: &Situation, server: &Server) -> Option<String> {
    let (log, _) = situation.history.logs.get(&server.name)?;
    log.is_damaged
        .then(|| format!(". {} {DAMAGED_LOG_PROBLEM}", server.name))
}

/// Whether preserving the entries requires a snapshot from a copy of the log. False if the Consul
/// version drops no entries, or if the server uses `convene run`, which preserves them itself.
fn needs_log_copy(situation: &Situation, server: &Server) -> bool {
    let objects = &situation.view.objects;
    // A Pod with a `convene init` container starts its agent without `convene run`.
    recovery_drops_entries(server.version().and_then(Version::parse))
        && (!server.uses_convene() || objects.convene_init().is_some())
}

/// Fails if Consul could not recover the copy of the log, because recovering the original would
/// fail in the same way.
fn require_copy_recoverable(situation: &Situation, name: &str) -> Result<(), Blocker> {
    let snapshot_log_action = Action::SnapshotLog(name.to_owned());
    match last_failure(situation, &snapshot_log_action) {
        Some(error) if error.kind != ActionErrorKind::NoSecondAgent => {
            Err(Blocker::needs_operator(
                format!(
                    "the recovery failed on a copy of the log of {name}, so it was not applied to the \
                 original: {}",
                    error.message
                ),
                format!("If you can fix that cause, run the rescue again.\n{ELECTION_ADVICE}"),
            ))
        }
        _ => Ok(()),
    }
}

/// Returns the reason why additional agents cannot run in the server's container, if any.
fn why_no_extra_agents(situation: &Situation, server: &Server, log: &Replay) -> Option<Obstacle> {
    if last_failure(situation, &Action::SnapshotLog(server.name.clone())).is_some() {
        return Some(Obstacle::NoSecondAgent);
    }
    (!server.disk.get()?.memory?.has_memory_for_copy(log.size)).then_some(Obstacle::LowMemory)
}

/// Returns the step in which the running agent takes a snapshot, or a blocker if earlier attempts
/// have not helped.
fn agent_snapshot_step(
    situation: &Situation,
    server: &Server,
    obstacle: Obstacle,
) -> ReplayPreparation {
    let (name, why) = (&server.name, obstacle.text());
    let action = Action::SnapshotAgent(name.clone());
    let way_out = match obstacle {
        Obstacle::LowMemory => more_memory_advice(situation, server),
        _ => None,
    };
    if !situation.history.is_exhausted(&action) {
        let mut reason = format!("{name} {why}: first have its agent take a snapshot");
        if obstacle == Obstacle::LowMemory {
            reason += ". That needs memory too, and can get the agent OOM-killed";
        }
        // Until the log is saved, it may hold a chunked entry, which only the running agent can put
        // into a snapshot. So the plan must not suggest restarting that agent in advance.
        if let Some(way_out) = way_out {
            reason += &format!(". Only if that happens, {way_out}");
        }
        let step = action.because(reason).loses(Loss::DroppedAtStart);
        return Ok((Some(step), ReplayOutcome::Kept));
    }
    let cause = last_failure(situation, &action)
        .map_or("it does not cover the end of the log", |error| {
            &error.message
        });
    let advice = match way_out {
        Some(way_out) => format!("Its data is intact. To continue, {way_out}."),
        None => format!(
            "A server that has restarted since it last had a leader cannot take such a \
             snapshot.\n{ELECTION_ADVICE}"
        ),
    };
    Err(Blocker::needs_operator(
        format!("{name} {why}. Its agent's snapshot did not help: {cause}"),
        advice,
    ))
}

/// Explains how to get enough memory for a snapshot from a copy of the log. `None` if the restart
/// would lose the data, if the disk has no room for the copy, or if the saved log is unreadable or
/// damaged, and may therefore hold a chunked entry.
fn more_memory_advice(situation: &Situation, server: &Server) -> Option<String> {
    let is_persistent = server.keeps_data() && situation.view.objects.keeps_data();
    if !is_persistent || has_room_for_copy(server) == Some(false) {
        return None;
    }
    let disk = server.disk.get()?;
    let size = match situation.history.logs.get(&server.name) {
        Some((log, _)) if log.last_droppable.is_none() || log.is_damaged => return None,
        Some((log, _)) => log.size,
        None => disk.raft_size?,
    };
    let gibibytes = disk.memory?.limit_for_copy(size).div_ceil(1 << 30);
    Some(format!(
        "raise the servers' memory limit to {gibibytes}Gi, delete their Pods, and run the rescue \
         again"
    ))
}

/// Returns the error of the last attempt at `action`, unless its command never started.
fn last_failure<'a>(situation: &Situation<'a>, action: &'a Action) -> Option<&'a ActionError> {
    situation
        .history
        .attempts_for(action)
        .next_back()?
        .error
        .as_ref()
        .filter(|error| error.kind != ActionErrorKind::NotStarted)
}

/// Whether the disk has room to copy the Raft data and recover the copy.
fn has_room_for_copy(server: &Server) -> Option<bool> {
    let disk = server.disk.get()?;
    Some(recovery::has_room_for_copy(
        disk.free?,
        disk.raft_size?,
        &disk.snapshot_sizes,
    ))
}

/// Reports a server that crashes on the `peers.json` of an earlier recovery. Removing the file is
/// left to the operator, because the other servers' data may be considered stale by now.
pub fn report_crashed_recovery(situation: &Situation) -> RuleResult {
    let crashed_server = situation.view.servers.iter().find(|server| {
        let mut init_log = server.init.iter().flat_map(|init| &init.log);
        server.is_down()
            && !situation.is_declared_lost(server)
            && (server.has_logged(LogPattern::ChunkedEntry)
                || init_log.any(|line| LogPattern::ChunkedEntry.matches(&line.text)))
    });
    match crashed_server {
        Some(server) if !situation.has_leader() => Err(Blocker::needs_operator(
            format!("{} {CHUNKED_ENTRY_PROBLEM}", server.name),
            format!("Its data is intact. Remove its raft/peers.json.\n{ELECTION_ADVICE}"),
        )),
        _ => Ok(Vec::new()),
    }
}

#[cfg(test)]
mod tests;
