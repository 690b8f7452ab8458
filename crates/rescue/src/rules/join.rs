//! Rules that reconnect servers in separate gossip pools, and fix mismatched gossip keys.

use super::situation::{RuleResult, Situation, holds_for_majority, server_names};
use super::start::can_restart;
use crate::action::{Action, Blocker, Loss};
use crate::history::ActionErrorKind;
use convene_cluster::model::loss::ServerData;
use convene_cluster::model::{Server, View, names};
use convene_doctor::checks::{KeySplit, Problem, is_found, servers_that_missed_key_rotation};
use std::cmp::Reverse;

/// Moves aside a gossip key that is no longer configured. Consul keeps using its keyring file after
/// the `encrypt` setting is removed.
pub fn move_leftover_key_aside(situation: &Situation) -> RuleResult {
    let Some(split) = rejected_key_split(situation) else {
        return Ok(Vec::new());
    };
    Ok(split
        .servers_with_leftover_key()
        .iter()
        .filter(|server| can_restart(server))
        .map(|server| {
            Action::MoveKeyringAside(server.name.clone()).because(format!(
                "{} still uses a gossip key that is no longer configured: move it aside",
                server.name
            ))
        })
        .collect())
}

/// Moves aside the keyring of each server that was not running while the gossip key was rotated.
pub fn move_retired_key_aside(situation: &Situation) -> RuleResult {
    Ok(servers_that_missed_key_rotation(situation.view)
        .into_iter()
        .filter(|server| can_restart(server) && may_join(situation, server))
        .map(|server| {
            Action::MoveKeyringAside(server.name.clone()).because(format!(
                "{} missed the rotation of the gossip key: move its keyring aside",
                server.name
            ))
        })
        .collect())
}

/// Blocks the rescue if connections are rejected because only some servers have a gossip key, and
/// moving a leftover key aside does not fix that. Only the operator knows whether the cluster
/// should use encryption.
pub fn block_on_missing_key(situation: &Situation) -> RuleResult {
    match rejected_key_split(situation) {
        Some(split) => Err(Blocker::needs_operator(
            split.text(),
            format!("To fix this, {}", split.advice()),
        )),
        None => Ok(Vec::new()),
    }
}

/// Returns the servers with and without a gossip key, but only if that difference has caused a
/// rejected connection. The difference alone is no problem, because both kinds of server
/// interoperate while encryption is being rolled out.
fn rejected_key_split<'a>(situation: &Situation<'a>) -> Option<KeySplit<'a>> {
    let view = situation.view;
    let split = KeySplit::of(view)?;
    let mut failures = situation
        .history
        .attempts
        .iter()
        .flat_map(|attempt| &attempt.error);
    let was_key_rejected = failures.any(|error| error.kind == ActionErrorKind::GossipKey)
        || is_found(view, Problem::GossipKeyDiffers);
    was_key_rejected.then_some(split)
}

/// Joins isolated servers to the hub: the server with the most current data, or else the first one
/// whose agent responds.
pub fn join(situation: &Situation) -> RuleResult {
    let view = situation.view;
    let Some((hub, _)) = view.most_current_server().or(view.agents().next()) else {
        return Ok(Vec::new());
    };
    // Joining these servers would fail, and exchanging keys would reinstall the retired one.
    let with_retired_key = server_names(servers_that_missed_key_rotation(view));
    let isolated: Vec<_> = view
        .servers
        .iter()
        .filter(|server| server.name != hub.name && may_join(situation, server))
        .filter(|server| !with_retired_key.contains(&server.name))
        .filter(|server| {
            server.lists_as_alive(hub) == Some(false) || hub.lists_as_alive(server) == Some(false)
        })
        .collect();
    if isolated.is_empty() {
        return Ok(Vec::new());
    }
    let Some(&to) = hub.addresses.first() else {
        return Ok(Vec::new());
    };
    let safe_to_join = safe_to_join(view, hub, &isolated);
    // If no server can join safely, wait for the hub's own pool to elect a leader. If that pool has
    // no majority or the election times out, join all servers and risk the newest writes.
    let (joining, loss) = if !safe_to_join.is_empty() {
        (safe_to_join, join_loss(situation, hub))
    } else if has_majority(view, &merged_pool(view, hub, &[]))
        && !situation.has_election_timed_out()
    {
        return Err(Blocker::transient(format!(
            "{} has the newest log, and should be elected before servers with older logs join",
            hub.name
        )));
    } else {
        (
            isolated.clone(),
            Loss::MinorityEntries(describe_newest_entries(view, hub)),
        )
    };
    let server_list = format!("{} and {}", names(joining.iter().copied()), hub.name);
    let remaining_note = if joining.len() < isolated.len() {
        format!(
            ". The others join once there is a leader, because their older logs could outvote {}",
            hub.name
        )
    } else {
        String::new()
    };
    let servers = server_names(joining);
    let was_key_rejected = situation.history.last_error_kind() == Some(ActionErrorKind::GossipKey);
    // Keys can only be shared if every agent already has a keyring.
    let step = if was_key_rejected && KeySplit::of(view).is_none() {
        let with = hub.name.clone();
        Action::ShareKeys { servers, with }.because(format!(
            "{server_list} have different gossip keys: exchange their keys"
        ))
    } else {
        Action::Join { servers, to }.because(format!(
            "{server_list} are not in the same gossip pool: join them{remaining_note}"
        ))
    };
    Ok(vec![step.loses(loss)])
}

/// Returns as many servers as can join without letting a log older than the hub's win an election.
/// Raft alone does not make such a winner safe: its election rules protect committed entries only
/// if no disk was restored from an older copy.
fn safe_to_join<'a>(view: &'a View, hub: &'a Server, isolated: &[&'a Server]) -> Vec<&'a Server> {
    if hub.reports_leader() {
        return isolated.to_vec();
    }
    let mut newest_first = isolated.to_vec();
    newest_first.sort_by_key(|server| Reverse(server.last_log()));
    let mut joining = Vec::new();
    for server in newest_first {
        joining.push(server);
        if can_older_log_win(view, hub, &merged_pool(view, hub, &joining)) {
            joining.pop();
        }
    }
    joining.sort_by_key(|server| server.ordinal);
    joining
}

/// Returns the gossip pool that results from these servers joining `hub`.
fn merged_pool<'a>(view: &'a View, hub: &Server, joining: &[&Server]) -> Vec<&'a Server> {
    view.all_servers()
        .filter(|other| {
            let mut members = joining.iter().chain([&hub]);
            members.any(|member| {
                member.name == other.name || member.lists_as_alive(other) == Some(true)
            })
        })
        .collect()
}

/// Whether `servers` include a majority of the voters.
fn has_majority(view: &View, servers: &[&Server]) -> bool {
    holds_for_majority(&view.voters(), |voter| {
        servers.iter().any(|server| voter.is(server))
    })
}

/// Whether any of the servers could win an election despite having an older log than `hub`.
fn can_older_log_win(view: &View, hub: &Server, servers: &[&Server]) -> bool {
    let mut older_servers = servers
        .iter()
        .filter(|server| server.last_log().is_some() && server.last_log() < hub.last_log());
    older_servers.any(|candidate| {
        holds_for_majority(&view.voters_of(candidate), |voter| {
            servers.iter().any(|server| {
                voter.is(server) && server.last_log() <= candidate.last_log()
                    || server.is_empty() && voter.reaches(server)
            })
        })
    })
}

/// Describes the entries that the older logs lack.
fn describe_newest_entries(view: &View, hub: &Server) -> String {
    let oldest_log = view.all_servers().filter_map(Server::last_log).min();
    let newest_servers = view
        .all_servers()
        .filter(|it| it.last_log() == hub.last_log());
    format!(
        "the newest writes, after Raft index {}, which may be stored only on {}",
        oldest_log.unwrap_or_default().1,
        names(newest_servers)
    )
}

/// Returns what is lost if all servers follow the hub's log. The join is provably lossless only if
/// every other log is a prefix of the hub's.
fn join_loss(situation: &Situation, hub: &Server) -> Loss {
    let view = situation.view;
    let others = view
        .servers_with_data()
        .filter(|server| server.name != hub.name && !server.reports_leader());
    let mut uncertainties = Vec::new();
    for server in others {
        let name = &server.name;
        match server.last_log().zip(hub.last_log()) {
            Some(((term, index), (hub_term, hub_index)))
                if term != hub_term && index > hub_index =>
            {
                return Loss::MinorityEntries(format!(
                    "the writes that {name} has persisted and {} has not, up to Raft index \
                     {index} of term {term}",
                    hub.name
                ));
            }
            Some(((term, _), (hub_term, _))) if term == hub_term => {}
            Some(_) => uncertainties.push(format!("the log of {name} ends in an earlier term")),
            None => uncertainties.push(format!("the log of {name} was not compared")),
        }
    }
    if !hub.reports_leader() {
        let unread_servers = view
            .servers
            .iter()
            .filter(|it| situation.data(it) == ServerData::Unknown);
        uncertainties
            .extend(unread_servers.map(|it| format!("the data of {} was not read", it.name)));
    }
    if uncertainties.is_empty() {
        return Loss::Nothing;
    }
    Loss::Unverified(uncertainties.join(", "))
}

/// Whether a server can safely be joined. An empty server in a voter's place votes for any
/// candidate, even one with stale data. It may therefore only join a cluster that has a leader, or
/// bootstrap a new one if all data is lost.
fn may_join(situation: &Situation, server: &Server) -> bool {
    let view = situation.view;
    if view.accepts_writes() {
        return server.is_empty()
            || !situation.is_declared_lost(server) && !view.has_diverged(server);
    }
    let voters = view.voters();
    let is_empty_voter = !server.has_data() && voters.iter().any(|voter| voter.reaches(server));
    !is_empty_voter && has_majority(view, &Vec::from_iter(view.all_servers()))
        || situation.is_all_lost()
}

#[cfg(test)]
mod tests;
