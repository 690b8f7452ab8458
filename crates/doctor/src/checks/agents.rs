//! Checks based on the state that the servers' agents report.

use super::check::Finding;
use super::clients::client_count;
use super::commands;
use super::join_targets::other_join_targets;
use super::log_search::{last_errors, server_join_error};
use super::pods::blocks_rollout;
use super::setup::{has_stable_addresses, lacks_token, per_pod_service};
use super::wiring::has_not_formed;
use convene_cluster::model::{
    AgentState, Member, RaftRole, Server, View, Voter, WriteAvailability, names,
};
use convene_consul::Version;
use convene_consul::log::LogPattern;
use convene_consul::quorum::{is_majority, quorum_size};
use convene_pod::Form;
use convene_report::{Advice, advice};
use std::collections::BTreeSet;

/// Consul versions that close idle connections between agents after a few seconds, so that the next
/// write on the connection fails. 2.1.0 is assumed to be affected, because its release notes
/// mention no fix.
const IDLE_CONNECTION_BUG_VERSIONS: [&str; 2] = ["2.0.4", "2.1.0"];
/// Consul's default for `suspicion_mult` (1.22.6).
const DEFAULT_SUSPICION_MULT: u64 = 4;

pub fn two_clusters(view: &View) -> Option<Finding> {
    let clusters = view.clusters().ok().filter(|clusters| clusters.len() > 1)?;
    let details: Vec<_> = clusters.into_iter().map(names).collect();
    Some(Finding::for_stateful_set(
        view,
        details.join(" | "),
        commands::rescue(view),
    ))
}

pub fn quorum_lost(view: &View) -> Option<Finding> {
    view.most_current_server()
        .filter(|(server, _)| !server.reports_leader())?;
    let (reachable, voter_count) = (view.servers_with_data().count(), view.voters().len());
    // An unreachable server may still be running, so count it toward the quorum.
    let maybe_running =
        view.server_names_where(|server| server.agent.get().is_none() && !server.is_down());
    if is_majority(reachable + maybe_running.len(), voter_count) {
        return None;
    }
    let needed = quorum_size(voter_count);
    let mut details = format!(
        "{reachable} of {voter_count} voters are reachable, but an election needs {needed}"
    );
    let empty_servers = view.server_names_where(Server::is_empty);
    if !empty_servers.is_empty() {
        details += &format!(
            ". These servers have no data: {}",
            empty_servers.join(" and ")
        );
    }
    Some(Finding::for_stateful_set(
        view,
        details,
        commands::wait_or_rescue(view),
    ))
}

pub fn no_leader(view: &View) -> Option<Finding> {
    let may_have_leader = match view.writes() {
        WriteAvailability::Accepted => true,
        WriteAvailability::Refused | WriteAvailability::SeveralLeaders => false,
        // There may be a leader if no server is reachable, or if all reachable servers report the
        // same one and only the test write was inconclusive.
        WriteAvailability::Unknown => {
            let leaders: BTreeSet<_> = view.agents().map(|(_, agent)| agent.leader).collect();
            leaders.len() <= 1 && !leaders.contains(&None)
        }
    };
    if may_have_leader || view.servers.is_empty() {
        return None;
    }
    // Leave a leader with a hung disk to the more specific `NotStoring` check.
    let is_hung_leader =
        |server: &Server| view.role(server) == RaftRole::Leader && server.is_disk_hung();
    if view.servers.iter().any(is_hung_leader) {
        return None;
    }
    if has_not_formed(view) {
        let fix = advice![
            "fix any findings above first. Otherwise wait 30 s, and then read the log",
            commands::logs(view, &view.servers.first()?.name)
        ];
        return Some(Finding::for_stateful_set(
            view,
            "no cluster has formed yet",
            fix,
        ));
    }
    let mut details = last_errors(view);
    details.extend(view.agents().filter_map(|(server, agent)| {
        Some(format!("{} reports leader {}", server.name, agent.leader?))
    }));
    Some(Finding::for_stateful_set(
        view,
        details.join("\n"),
        commands::wait_or_rescue(view),
    ))
}

/// Finds a leader that does not complete writes, as after a deadlock in a restore.
pub fn writes_hang(view: &View) -> Option<Finding> {
    let (leader, _) = view.agents().find(|(_, agent)| agent.are_writes_hung)?;
    let name = &leader.name;
    let fix = advice![
        "if a restore is running, wait while its progress grows in the log of the leader",
        commands::logs(view, name),
        format!(
            "if it stays at 100%, restart {name} and restore again: \
             docs/recovery.md#a-restore-deadlocks-a-server"
        ),
        "without a restore, check the disks: docs/runbook.md#a-disk-hangs"
    ];
    let details = format!("a test write on {name} timed out twice");
    Some(Finding::new(format!("pod/{name}"), details, fix))
}

/// Returns the servers that follow the leader, but cannot forward requests to it.
pub fn servers_not_tracking_leader(view: &View) -> Vec<&Server> {
    // Skip servers that have just started: they can hear from the leader through Raft before they
    // learn about it through gossip.
    view.servers_where(|server| {
        server.is_leader_untracked() && server.started.is_none_or(|time| !view.is_recent(time))
    })
}

pub fn leader_not_tracked(view: &View) -> Option<Finding> {
    let leader = view.leader()?;
    let servers = servers_not_tracking_leader(view);
    if servers.is_empty() {
        return None;
    }
    let lacks_leader_in_gossip = |server: &&Server| server.lists_as_alive(leader) == Some(false);
    let (details, fix) = if servers.iter().any(lacks_leader_in_gossip) {
        (
            format!(
                "gossip does not list {} at its current address",
                leader.name
            ),
            commands::rescue(view),
        )
    } else {
        (
            format!(
                "gossip lists {}, but Consul's server lookup table does not. A restart fixes this",
                leader.name
            ),
            commands::delete_pods(view, &servers),
        )
    };
    Some(Finding::for_pods(&servers, details, fix))
}

pub fn not_bootstrapped(view: &View) -> Option<Finding> {
    let (server, _) = view.agents().next()?;
    // In a new cluster, the servers need time to start and discover each other.
    if view.most_current_server().is_some() || !view.settling_servers().is_empty() {
        return None;
    }
    let replicas = view.servers.len();
    if let Some(finding) = expects_too_many(view, server) {
        return Some(finding);
    }
    let error = server_join_error(view, |line| LogPattern::JoinFailed.matches(line));
    let (reachable, error) = (view.agents().count(), error.unwrap_or_default());
    if reachable == replicas && error.is_empty() && have_never_joined(view) {
        let fix = advice![
            "this joins them. Also set retry_join, so that they find each other after a restart",
            commands::rescue(view)
        ];
        let details = "the servers are not in the same gossip pool, and have logged no failed join";
        return Some(Finding::for_stateful_set(view, details, fix));
    }
    let hint = if reachable < replicas {
        "a new cluster forms only when all servers run"
    } else {
        "all servers run, but they have not bootstrapped. Fix any findings above first"
    };
    Some(Finding::for_stateful_set(
        view,
        format!("{reachable} of {replicas} servers are reachable. {error}"),
        advice![hint, commands::logs(view, &server.name)],
    ))
}

/// Finds servers that wait for more servers than the StatefulSet has. A lower number is advised only
/// if they join no others, because each StatefulSet would otherwise form its own cluster.
fn expects_too_many(view: &View, server: &Server) -> Option<Finding> {
    let (manifest, replicas) = (view.objects.agent(), view.servers.len());
    // convene's `--expect` overrides Consul's `-bootstrap-expect`.
    let (flag, expect) = match manifest.convene().expect {
        Some(expect) => ("--expect", expect as usize),
        None => (
            "-bootstrap-expect",
            manifest.flag("bootstrap-expect")?.parse().ok()?,
        ),
    };
    if expect <= replicas {
        return None;
    }
    let mut details = format!("{flag} waits for {expect} servers, but there are only {replicas}");
    let targets = other_join_targets(view, server).join(", ");
    if !targets.is_empty() {
        details += &format!("\nthey also join {targets}");
    }
    let are_targets_known = manifest.has_all_config || server.disk.get().is_some();
    let fix = if !targets.is_empty() || !are_targets_known {
        format!(
            "start the other servers of the cluster, and make sure that they are reachable. If it has \
             none, set replicas: {expect}"
        )
        .into()
    } else if flag == "--expect" {
        format!(
            "set --expect={replicas} for convene and delete the waiting Pods, or set replicas: \
             {expect}"
        )
        .into()
    } else {
        let (old, new) = (format!("{flag}={expect}"), format!("{flag}={replicas}"));
        let patch = commands::replace_flag(view, &old, &[&new]);
        commands::helm_fix_or(view, &format!("server.bootstrapExpect: {replicas}"), patch)
    };
    Some(Finding::for_stateful_set(view, details, fix))
}

/// Whether servers without convene, which would join them, are in separate gossip pools.
fn have_never_joined(view: &View) -> bool {
    let lacks_a_peer = |server: &Server| {
        let mut others = view.servers.iter();
        others.any(|other| server.lists_as_alive(other) == Some(false))
    };
    !view.servers.iter().any(Server::uses_convene) && view.servers.iter().any(lacks_a_peer)
}

/// Returns the most current agent if it has a leader, its live members, and the other servers.
fn gossip_status(view: &View) -> Option<(&AgentState, Vec<&Member>, Vec<&str>)> {
    let (_, agent) = view
        .most_current_server()
        .filter(|(server, _)| server.reports_leader())?;
    let members = agent.members.as_ref()?;
    let alive_members: Vec<_> = members.iter().filter(|member| member.is_alive()).collect();
    let stopped_servers = view.server_names_where(|server| {
        alive_members
            .iter()
            .all(|member| member.name != server.node_name)
    });
    Some((agent, alive_members, stopped_servers))
}

/// Finds lost voters: no live server has the voter's node ID, and no stopped server of the
/// StatefulSet could be the voter.
pub fn dead_voter(view: &View) -> Option<Finding> {
    let (agent, alive_members, stopped_servers) = gossip_status(view)?;
    let dead_voters: Vec<Voter> = view
        .voters()
        .into_iter()
        .filter(|voter| {
            alive_members
                .iter()
                .all(|member| member.tags.get("id") != voter.id.as_ref())
        })
        // Skip a voter that could be a stopped server. A voter with an unknown name could be any of
        // them, because a restarted agent learns the names only through gossip.
        .filter(|voter| {
            voter
                .name
                .as_deref()
                .map_or(stopped_servers.is_empty(), |name| {
                    !stopped_servers.contains(&name)
                })
        })
        .collect();
    let (mut details, mut fix) = (Vec::new(), Vec::new());
    for Voter { id, address, name } in dead_voters {
        details.push(format!(
            "{} at {address}",
            name.as_deref().unwrap_or("a server")
        ));
        let id = id?;
        // The leader would add a removed peer again while gossip lists it as failed. Otherwise
        // `force-leave` does nothing, or hits a live server that has taken over the name.
        let mut members = agent.members.iter().flatten();
        let failed = members.find(|it| it.tags.get("id") == Some(&id) && !it.has_left());
        fix.push(match failed {
            Some(member) => commands::force_leave(view, &member.name),
            None => commands::remove_peer(view, &id),
        });
    }
    (agent.raft.is_some() && !fix.is_empty())
        .then(|| Finding::for_stateful_set(view, details.join(", "), Advice::from_iter(fix)))
}

/// Finds non-voters whose node ID no live member has. Reports nothing while a server of the
/// StatefulSet is down, because the peer could be that server.
pub fn dead_non_voter(view: &View) -> Option<Finding> {
    let (agent, alive_members, stopped_servers) = gossip_status(view)?;
    if !stopped_servers.is_empty() {
        return None;
    }
    let (addresses, fix): (Vec<_>, Vec<_>) = agent
        .raft
        .iter()
        .flatten()
        .filter(|peer| {
            !peer.voter
                && alive_members
                    .iter()
                    .all(|member| member.tags.get("id") != Some(&peer.id))
        })
        .map(|peer| (peer.address.as_str(), commands::remove_peer(view, &peer.id)))
        .unzip();
    (!fix.is_empty())
        .then(|| Finding::for_stateful_set(view, addresses.join(", "), Advice::from_iter(fix)))
}

/// Finds a cluster that has a leader, but fewer voters than servers.
pub fn voter_missing(view: &View) -> Option<Finding> {
    view.most_current_server()
        .filter(|(server, _)| server.reports_leader())?;
    if let Some(finding) = pruned_servers(view) {
        return Some(finding);
    }
    let voter_count = view.voters().len();
    let slow_servers = view.slow_servers();
    let fix = if voter_count + slow_servers.len() >= view.servers.len() {
        commands::wait_for_pods(view, &slow_servers)
    } else {
        advice![
            "check again in 25 s: a server that has just joined is not promoted to voter \
             immediately",
            commands::rescue(view)
        ]
    };
    // `PodNotRunning` has the fix for a rollout that is stuck on a crashing Pod.
    let blocking = view.server_names_where(|it| blocks_rollout(view, it) && !view.votes(it));
    (voter_count + blocking.len() < view.servers.len())
        .then(|| Finding::for_stateful_set(view, format!("voters: {voter_count}"), fix))
}

/// Finds running servers that `consul force-leave -prune` has erased from the leader's gossip. The
/// others admit such a server again only after they have seen it leave or fail, which neither a join
/// nor a quickly replaced Pod causes. `convene run` announces that leave itself, and a server that
/// has just started may still be joining.
fn pruned_servers(view: &View) -> Option<Finding> {
    let leader = view.leader()?;
    let agent = leader.agent.get()?;
    let (members, raft) = (agent.members.as_ref()?, &agent.peers);
    Finding::per_server(view, "pod", |server| {
        let is_pruned = server.has_data()
            && server.started.is_some_and(|time| !view.is_recent(time))
            && server.lists_as_alive(leader) == Some(true)
            && members.iter().all(|member| member.name != server.node_name)
            && raft
                .iter()
                .all(|peer| !server.addresses.contains(&peer.ip()));
        is_pruned.then(|| {
            let details = "is running, but the leader has it in neither gossip nor Raft, as after \
                           `consul force-leave -prune`";
            let fix = advice![
                "its container then restarts, and the server joins again",
                commands::leave(view, &server.name)
            ];
            (details.to_owned(), fix)
        })
    })
}

/// Finds autopilot's dead server cleanup enabled where it can only do harm: the servers keep their
/// addresses, and convene can remove lost peers itself.
pub fn autopilot_cleanup(view: &View) -> Option<Finding> {
    view.agents().find(|(_, agent)| {
        agent.cleanup_dead_servers == Some(true)
            && agent
                .runtime_config
                .iter()
                .any(|runtime_config| runtime_config.convene_can_remove_peers)
    })?;
    let fix = commands::set_autopilot_cleanup(view, false);
    // With fewer than three servers, cleanup is harmless: autopilot removes only a minority.
    (has_stable_addresses(view) && view.servers.len() >= 3 && !lacks_token(view))
        .then(|| Finding::for_stateful_set(view, "", fix))
}

/// Finds the cleanup disabled where nothing else removes a lost server, as after a revert of
/// convene. Does not apply while any server has convene or a stable address, or if the manifest
/// configures the setting.
pub fn autopilot_cleanup_off(view: &View) -> Option<Finding> {
    view.agents()
        .find(|(_, agent)| agent.cleanup_dead_servers == Some(false))?;
    let manifest = view.objects.agent();
    let is_plain_at_pod_ip = |server: &Server| {
        !server.uses_convene()
            && server.service.get().is_some()
            && per_pod_service(view, server).is_none()
    };
    let is_needed = manifest.form == Form::Plain
        && manifest
            .config
            .get("autopilot.cleanup_dead_servers")
            .is_none()
        && view.servers.len() > 1
        && view.servers.iter().all(is_plain_at_pod_ip);
    is_needed
        .then(|| Finding::for_stateful_set(view, "", commands::set_autopilot_cleanup(view, true)))
}

/// Finds servers that run convene with an unsupported Consul. Plain servers may run any version.
pub fn consul_too_old(view: &View) -> Option<Finding> {
    let fix = format!(
        "upgrade to Consul {} or later: docs/upgrade.md#upgrade-consul",
        Version::OLDEST_SUPPORTED
    );
    Finding::per_server(view, "pod", |server| {
        let version = Version::parse(server.version()?)?;
        (server.uses_convene() && !version.is_supported())
            .then(|| (format!("runs Consul {version}"), fix.as_str().into()))
    })
}

/// Finds a Consul version with the idle connection bug, unless the workaround is configured.
pub fn writes_fail(view: &View) -> Option<Finding> {
    let runtime_config = view.runtime_configs().find(|runtime_config| {
        IDLE_CONNECTION_BUG_VERSIONS.contains(&runtime_config.version.as_str())
            && runtime_config.handshake_timeout != "0s"
    })?;
    let details = format!(
        "Consul {} closes idle connections between agents after {}",
        runtime_config.version, runtime_config.handshake_timeout
    );
    let fix = advice![
        "add this to the configuration of all servers, and restart them",
        Advice::example(r#"limits { rpc_handshake_timeout = "0s" }"#)
    ];
    Some(Finding::for_stateful_set(view, details, fix))
}

/// Finds servers with a raised `suspicion_mult` in a gossip pool that also has clients. The setting
/// is meant to preserve the applications' locks while a server restarts. But any member can declare
/// a server failed for the whole pool, so the clients' shorter timeout applies.
pub fn locks_with_clients(view: &View) -> Option<Finding> {
    view.runtime_configs()
        .find(|config| config.suspicion_mult > Some(DEFAULT_SUSPICION_MULT))?;
    let client_count = client_count(view).filter(|count| *count > 0)?;
    let fix = "connect the applications that hold locks to a client agent, or create their \
               sessions with \"NodeChecks\": []. Then remove suspicion_mult, or components/locks: \
               docs/applications.md#locks";
    Some(Finding::for_stateful_set(
        view,
        format!("clients: {client_count}"),
        fix,
    ))
}

#[cfg(test)]
pub(super) mod tests;
