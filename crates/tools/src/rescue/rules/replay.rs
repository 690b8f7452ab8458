//! What must happen before a forced leader applies its log, so that it neither crashes nor drops
//! entries. A snapshot leaves it nothing to apply.
//!
//! A snapshot of a copy of the log is best, since it has every entry. The server's own snapshot has
//! only what the running agent has applied. But it needs no memory for further agents, and it joins
//! split writes.

use super::situation::{Plan, Situation};
use crate::cluster::Server;
use crate::problems::is_convenes_init;
use crate::rescue::action::{Action, Loss, Obstacle, Step};
use crate::rescue::history::{Failed, FailureKind};
use convene_consul::log::Logged;
use convene_consul::raft_files::{ELECT_INSTEAD, Replay, SPLIT_CRASHES};
use convene_consul::survivors::{self, recovery_drops_entries};

/// What becomes of the intentions, proxies and configuration entries in the forced leader's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entries {
    Kept,
    /// The leader must start with the snapshot of [`Action::SnapshotLog`].
    InCopy,
    Dropped,
}

/// The step that comes first, if any, and what is expected afterwards.
type Preparation = Result<(Option<Step>, Entries), Obstacle>;

/// The log is unknown until it is saved. No step comes before that, so the plan can still change.
pub fn prepare(situation: &Situation, chosen: &Server) -> Preparation {
    let name = &chosen.name;
    let saved = situation.history.logs.get(name);
    if saved.is_some_and(|(_, at)| *at < situation.history.led_at) {
        let reason = format!("a leader may have changed the log of {name}: save it again");
        return Ok((
            Some(Action::Save(vec![name.clone()]).because(reason)),
            Entries::Kept,
        ));
    }
    let saved = saved.map(|(log, _)| *log).unwrap_or_default();
    let newer_snapshot = chosen
        .disk
        .get()
        .and_then(|disk| disk.snapshot_index)
        .filter(|index| situation.history.logs.contains_key(name) && *index > saved.snapshot);
    let log = Replay {
        snapshot: newer_snapshot.unwrap_or(saved.snapshot),
        ..saved
    };
    if log.crashes() {
        return own_snapshot(situation, name, SPLIT_CRASHES);
    }
    if !needs_copy(situation, chosen) {
        return Ok((None, Entries::Kept));
    }
    let copy = Action::SnapshotLog(name.clone());
    if situation.history.is_done_since_leader(&copy) {
        return Ok((None, Entries::InCopy));
    }
    require_no_crash(situation, name)?;
    let hindrance = why_no_agents(situation, chosen, &log);
    if log.has_droppable() == Some(false) && (hindrance.is_some() || newer_snapshot.is_some()) {
        return Ok((None, Entries::Kept));
    }
    if let Some(why) = hindrance.filter(|_| newer_snapshot.is_none()) {
        return own_snapshot(situation, name, why);
    }
    // `convene recover` makes the copy by itself, or refuses.
    if chosen.uses_convene() {
        return Ok((None, Entries::Kept));
    }
    if hindrance.is_some() || has_room_for_copy(chosen) == Some(false) {
        return Ok((None, Entries::Dropped));
    }
    let step = copy.because(format!(
        "as a forced leader, {name} would drop its newest intentions, proxies and configuration \
         entries: first make a snapshot of a copy of its log. Its own snapshot can lack some, so \
         that is used only if the saved log needs it"
    ));
    Ok((Some(step), Entries::InCopy))
}

/// `convene run` keeps the entries without a copy.
fn needs_copy(situation: &Situation, server: &Server) -> bool {
    let objects = &situation.view.objects;
    let mut containers = objects.pod_spec.init_containers.iter().flatten();
    recovery_drops_entries(server.version())
        && (!server.uses_convene() || containers.any(|it| is_convenes_init(objects, &it.name)))
}

/// Fails if Consul could not recover the copy. The same would happen to the original.
fn require_no_crash(situation: &Situation, name: &str) -> Result<(), Obstacle> {
    let copy = Action::SnapshotLog(name.to_owned());
    match last_failure(situation, &copy) {
        Some(failed) if failed.kind != FailureKind::NoSecondAgent => Err(Obstacle::person(
            format!(
                "the recovery has failed on a copy of the log of {name}, so it is not done to the \
                 original: {}",
                failed.message
            ),
            format!("If you can remove that cause, run the rescue again.\n{ELECT_INSTEAD}"),
        )),
        _ => Ok(()),
    }
}

/// Says why no further agents can run in the server's container.
fn why_no_agents(situation: &Situation, server: &Server, log: &Replay) -> Option<&'static str> {
    if last_failure(situation, &Action::SnapshotLog(server.name.clone())).is_some() {
        return Some("cannot start the further agents that would keep its newest intentions");
    }
    (!server.disk.get()?.memory?.holds_copy(log.size)).then_some(
        "has too little memory for the further agents that would keep its newest intentions",
    )
}

fn own_snapshot(situation: &Situation, name: &str, why: &str) -> Preparation {
    let action = Action::SnapshotState(name.to_owned());
    if !situation.history.is_exhausted(&action) {
        let step = action.because(format!("{name} {why}: first let it make its own snapshot"));
        return Ok((Some(step.loses(Loss::DroppedAtStart)), Entries::Kept));
    }
    let cause = last_failure(situation, &action)
        .map_or("it lacks the end of the log", |failed| &failed.message);
    Err(Obstacle::person(
        format!("{name} {why}. Its own snapshot has not helped: {cause}"),
        format!(
            "A server that has restarted since its last leader can make no such snapshot.\n\
             {ELECT_INSTEAD}"
        ),
    ))
}

fn last_failure<'a>(situation: &Situation<'a>, action: &'a Action) -> Option<&'a Failed> {
    situation.history.tries(action).next_back()?.failed.as_ref()
}

/// Whether a copy of the Raft data fits onto the disk, and can be recovered there.
fn has_room_for_copy(server: &Server) -> Option<bool> {
    let disk = server.disk.get()?;
    Some(survivors::has_room_for_copy(
        disk.free?,
        disk.raft_size?,
        &disk.snapshot_sizes,
    ))
}

/// Names a server that an earlier recovery keeps from starting. A person takes `peers.json` back,
/// since the other servers' data may count as old by now.
pub fn crashed(situation: &Situation) -> Plan {
    let found = situation.view.servers.iter().find(|server| {
        let mut of_init = server.init.iter().flat_map(|init| &init.log);
        server.is_down()
            && !situation.is_given_up(server)
            && (server.has_logged(Logged::SplitWrite)
                || of_init.any(|line| Logged::SplitWrite.is_in(&line.text)))
    });
    match found.filter(|_| !situation.has_leader()) {
        Some(server) => Err(Obstacle::person(
            format!("{} {SPLIT_CRASHES}", server.name),
            format!("Its data is intact. Remove its file raft/peers.json.\n{ELECT_INSTEAD}"),
        )),
        None => Ok(Vec::new()),
    }
}

#[cfg(test)]
mod tests;
