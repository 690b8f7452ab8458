//! Rules that start servers that are down but may have data. A server beyond the replica count is
//! started from its PVC only if it is a voter, because stale disks could elect a second leader.

use super::situation::{RuleResult, Situation, server_names};
use crate::action::{Action, Blocker, RescueStep};
use crate::history::ActionErrorKind;
use convene_cluster::model::loss::ServerData;
use convene_cluster::model::{Known, PodState, Server, Storage, View, names};
use convene_consul::log::LogPattern;
use convene_doctor::checks::servers_with_sealed_log;
use kube::ResourceExt;

/// The replica count for a new cluster.
const DEFAULT_REPLICAS: u32 = 3;
/// Startup errors, each with the file that causes it. These files hold no Consul data.
const BLOCKING_FILES: [(LogPattern, &str); 3] = [
    (LogPattern::ServerMetadataRejected, "server_metadata.json"),
    (LogPattern::BadPeersJson, "raft/peers.json"),
    (LogPattern::BadNodeId, "node-id"),
];

/// Restarts agents whose Raft log was sealed by a full disk, since nothing else makes them write
/// again. These agents persist no entries anyway, so the restart does not weaken the quorum.
pub fn restart_agents_with_sealed_log(situation: &Situation) -> RuleResult {
    let mut servers = servers_with_sealed_log(situation.view);
    servers.retain(|server| can_restart(server) && !situation.is_declared_lost(server));
    if servers.is_empty() {
        return Ok(Vec::new());
    }
    let reason = format!(
        "disk space is available again, but the Raft log of {} still rejects writes: restart \
         Consul there",
        names(servers.iter().copied())
    );
    Ok(vec![Action::Restart(server_names(servers)).because(reason)])
}

/// Whether a restart preserves the server's data and Raft configuration.
pub fn can_restart(server: &Server) -> bool {
    server.survives_restart() && server.disk.get().is_some_and(|disk| !disk.has_peers_json)
}

/// Saves the PVCs that no running container can read, if `steps` put their data at risk.
///
/// Without a leader, a majority of servers with older logs could win the election, and overwrite
/// the newest log before it has been read. And if all data is declared lost, no other server has a
/// copy of what is moved aside.
pub fn save_stopped(situation: &Situation, steps: &[RescueStep]) -> Vec<RescueStep> {
    let view = situation.view;
    let starts_unread = |server: &Server| {
        server.state == PodState::Missing
            && situation.data(server) == ServerData::Unknown
            && steps
                .iter()
                .any(|step| starts_before_disk_is_read(view, &step.action, server))
    };
    let loses_last_copy = |server: &Server| {
        let move_aside = Action::MoveDataAside(server.name.clone());
        situation.is_all_lost()
            && server.disk.get().is_none()
            && steps.iter().any(|step| step.action == move_aside)
    };
    view.all_servers()
        .filter(|server| starts_unread(server) || loses_last_copy(server))
        .filter(|server| server.claim().is_some_and(|claim| claim.volume.is_some()))
        .map(|server| {
            Action::SaveStopped(server.name.clone()).because(format!(
                "before {} starts, save its data, if a Pod can mount its disk",
                server.name
            ))
        })
        .filter(|step| {
            // Drop a save that has succeeded, or whose volume could not be mounted: such a volume
            // must not keep the other servers from starting.
            situation.history.attempts_for(&step.action).all(|attempt| {
                (attempt.error.as_ref())
                    .is_some_and(|error| error.kind != ActionErrorKind::NotMounted)
            })
        })
        .collect()
}

/// Whether `action` would start `server` alongside others before its disk has been read.
fn starts_before_disk_is_read(view: &View, action: &Action, server: &Server) -> bool {
    match action {
        _ if view.accepts_writes() => false,
        // A single server has no peer that could overwrite its log, and is saved as soon as it is
        // running.
        Action::Scale(replicas @ 2..) => {
            (view.first_ordinal..view.first_ordinal + replicas).contains(&server.ordinal)
        }
        // With `Parallel`, saving first is pointless: Kubernetes may create the Pod at any moment.
        Action::CreatePod(name) => {
            *name == server.name && !convene_pod::starts_in_parallel(view.objects.stateful_set())
        }
        _ => false,
    }
}

/// Removes a file that prevents an agent from starting, but only if the agent's log identifies it.
pub fn remove_blocking_file(situation: &Situation) -> RuleResult {
    let (view, mut steps) = (situation.view, Vec::new());
    for server in view
        .servers
        .iter()
        .filter(|server| server.is_down() && !situation.is_declared_lost(server))
    {
        // Consul refuses to start a server that was offline for too long, because its cluster may
        // have moved on. Override that refusal only if the server may still be a voter.
        let may_be_voter = view.most_current_server().is_none()
            || view.voter_names().contains(&server.name)
            || situation.history.was_voter(server);
        if let Some(file) = blocking_file(server)
            && may_be_voter
            && can_reach_disk(view, server)
        {
            let reason = format!(
                "{} cannot start because of {file}, which holds no data: remove it",
                server.name
            );
            let name_if_disk_unread = names(Some(server).filter(|it| it.disk.get().is_none()));
            let server = server.name.clone();
            steps.push(situation.with_start_risk(
                Action::RemoveFile { server, file }.because(reason),
                &name_if_disk_unread,
            ));
        }
    }
    Ok(steps)
}

/// Returns the file that keeps the agent from starting, according to its log.
fn blocking_file(server: &Server) -> Option<&'static str> {
    BLOCKING_FILES
        .into_iter()
        .find_map(|(pattern, file)| server.has_logged(pattern).then_some(file))
}

/// Whether the server's files can be modified, either in its container or from a helper Pod.
pub fn can_reach_disk(view: &View, server: &Server) -> bool {
    let has_mounted_volume =
        server.start_count > 0 && matches!(server.state, PodState::Running | PodState::Down(_));
    server.disk.get().is_some()
        || has_mounted_volume && server.keeps_data() && !is_read_write_once_pod(view, server)
}

/// Whether the server's PVC is `ReadWriteOncePod`, so that no helper Pod can mount it.
fn is_read_write_once_pod(view: &View, server: &Server) -> bool {
    (view.objects.claims.items_or_empty().iter())
        .filter(|claim| {
            server
                .claim()
                .is_some_and(|server_claim| server_claim.name == claim.name_any())
        })
        .filter_map(|claim| claim.spec.as_ref()?.access_modes.as_ref())
        .any(|modes| modes.iter().any(|mode| mode == "ReadWriteOncePod"))
}

/// Reports a file that [`remove_blocking_file`] cannot remove. The server's data is intact.
pub fn report_unremovable_file(situation: &Situation) -> RuleResult {
    let view = situation.view;
    for server in &view.servers {
        if server.is_down()
            && server.disk.get().is_none()
            && !situation.is_declared_lost(server)
            && is_read_write_once_pod(view, server)
            && let Some(file) = blocking_file(server)
        {
            return Err(Blocker::needs_operator(
                format!("{} cannot start because of {file}", server.name),
                "Its PVC is ReadWriteOncePod, so a second Pod cannot mount it. Stop this server, \
                 and remove the file from another Pod: docs/operate.md#stop-one-server",
            ));
        }
    }
    Ok(Vec::new())
}

/// Creates the Pods that the StatefulSet controller is holding back. With `OrderedReady`, the
/// controller waits for the previous Pod to be ready, which never happens without a leader. After a
/// Pod is rejected, for example by a quota, the controller backs off for up to 15 minutes.
pub fn create_pods(situation: &Situation) -> RuleResult {
    // A working cluster needs no help, except with `--lost`: no server is emptied while another's
    // data is unknown, so every Pod must exist.
    if situation.view.accepts_writes() && situation.declared_lost.is_empty() {
        return Ok(Vec::new());
    }
    Ok(situation
        .view
        .servers
        .iter()
        // Skip a server without a PVC, which only the controller creates, together with the Pod.
        .filter(|server| server.state == PodState::Missing && server.storage != Storage::ClaimGone)
        .map(|server| {
            let reason = format!(
                "Kubernetes has not created {} yet: create the Pod now",
                server.name
            );
            situation.with_start_risk(
                Action::CreatePod(server.name.clone()).because(reason),
                &server.name,
            )
        })
        .collect())
}

/// Binds a Pod to another server's node if only anti-affinity or topology spread keeps it from
/// being scheduled. Skips a Pod for which an autoscaler is adding a node.
pub fn bind_pods(situation: &Situation) -> RuleResult {
    let (view, mut steps) = (situation.view, Vec::new());
    if view.accepts_writes() {
        return Ok(steps);
    }
    for server in &view.servers {
        let PodState::Unscheduled(why) = &server.state else {
            continue;
        };
        if view.is_slow_to_start(server) && server.expects_node() {
            continue;
        }
        let is_blocked_by_spreading =
            why.contains("anti-affinity") || why.contains("topology spread");
        let mut running_servers = view
            .servers
            .iter()
            .filter(|other| other.state == PodState::Running);
        let neighbor = running_servers.find(|other| can_mount_on_node_of(server, other));
        if is_blocked_by_spreading && let Some(node) = neighbor.and_then(|other| other.node.clone())
        {
            let reason = format!(
                "{} is unschedulable because it may not share a node: start it on {node}",
                server.name
            );
            let bind = Action::BindPod {
                server: server.name.clone(),
                node,
            };
            steps.push(situation.with_start_risk(bind.because(reason), &server.name));
        }
    }
    Ok(steps)
}

/// Whether the volume of `server` can be mounted on the node of `other`.
fn can_mount_on_node_of(server: &Server, other: &Server) -> bool {
    match server.claim() {
        // An unbound PVC gets its volume only through the scheduler.
        Some(claim) if claim.volume.is_none() => false,
        Some(claim) => match &claim.nodes {
            Known::Is(None) => true,
            Known::Is(Some(_)) => other
                .claim()
                .is_some_and(|other_claim| other_claim.nodes == claim.nodes),
            // The volume's node affinity is unknown, so rely on the scheduler's message. The
            // scheduler checks volumes before Pod affinity, so it would mention a volume conflict.
            Known::Unknown(_) => !server.state.text().to_lowercase().contains("volume"),
        },
        None => server.storage == Storage::Pod,
    }
}

/// Scales the StatefulSet up to include the voters that a quorum needs.
pub fn scale(situation: &Situation) -> RuleResult {
    let view = situation.view;
    if view.servers.is_empty() {
        return scale_from_zero(situation);
    }
    if situation.has_leader()
        || view.outside_replica_range.is_empty()
        || situation.has_majority(&view.voters())
    {
        return Ok(Vec::new());
    }
    let beyond_replicas = view
        .outside_replica_range
        .iter()
        .filter(|server| server.ordinal >= view.first_ordinal);
    let voter_names = view.voter_names();
    let (voters, non_voters): (Vec<_>, Vec<_>) =
        beyond_replicas.partition(|server| voter_names.contains(&server.name));
    let needed_voters: Vec<_> = voters
        .into_iter()
        .filter(|voter| situation.data(voter) != ServerData::Lost)
        .collect();
    let Some(last_voter) = needed_voters.last() else {
        return Ok(Vec::new());
    };
    // Only the newest log has the authoritative Raft configuration, so fail unless that log can be
    // identified.
    situation.require_data_status_known(&view.servers)?;
    situation.newest(&situation.servers_with_present_data())?;
    let problem = format!(
        "the StatefulSet's replica count excludes the voters {}",
        names(needed_voters.iter().copied())
    );
    let non_voters_between: Vec<_> = non_voters
        .into_iter()
        .filter(|other| other.ordinal < last_voter.ordinal)
        .collect();
    if !non_voters_between.is_empty() {
        let advice = format!(
            "Scaling up would also start {}, whose data may be from an earlier cluster. If you do \
             not need that data, first delete {}.",
            names(non_voters_between.iter().copied()),
            data_to_delete(view, &non_voters_between)
        );
        return Err(Blocker::needs_operator(problem, advice));
    }
    let step = Action::Scale(last_voter.ordinal - view.first_ordinal + 1).because(problem);
    Ok(vec![situation.with_start_risk(step, &names(needed_voters))])
}

/// Describes what to delete so that these servers start empty. That is never a shared PVC.
pub fn data_to_delete(view: &View, servers: &[&Server]) -> String {
    let names = names(servers.iter().copied());
    if servers.iter().any(|it| view.objects.shares_claim(&it.name)) {
        format!("only the data directories of {names} from the volume that the servers share")
    } else {
        format!("the PVCs of {names}")
    }
}

/// Starts only the first server, whose Raft configuration then reveals the other voters.
fn scale_from_zero(situation: &Situation) -> RuleResult {
    let (view, problem) = (situation.view, "the StatefulSet was scaled to 0");
    // Finding no PVC does not prove that there is no data: the volumes may not come from claim
    // templates, or listing the PVCs may have failed.
    let may_have_unlisted_volumes = view.objects.has_persistent_volume()
        && (!view.has_claim_templates || view.objects.claims.get().is_none());
    match view.outside_replica_range.first() {
        Some(lowest_server) if lowest_server.ordinal != view.first_ordinal => {
            Err(Blocker::needs_operator(
                format!("{problem}, and its first server has no PVC from which to read the voters"),
                manual_scale_advice(situation),
            ))
        }
        None if !may_have_unlisted_volumes => {
            let reason = format!("{problem}, and no server has data");
            Ok(vec![Action::Scale(DEFAULT_REPLICAS).because(reason)])
        }
        _ => {
            let reason =
                format!("{problem}: start the first server to find out which others are voters");
            let step = Action::Scale(1).because(reason);
            Ok(vec![situation.with_start_risk(step, "the stopped servers")])
        }
    }
}

/// Returns instructions for scaling up to include every PVC.
pub fn manual_scale_advice(situation: &Situation) -> String {
    let view = situation.view;
    let replicas = view
        .replicas_for_all_servers()
        .unwrap_or(view.servers.len().max(1));
    let scale_arguments = [
        "scale",
        &view.stateful_set_ref(),
        &format!("--replicas={replicas}"),
    ];
    format!(
        "If the PVCs of {} have this cluster's latest data, start them:\n   {}",
        names(&view.outside_replica_range),
        view.kubectl.command_line(&scale_arguments)
    )
}

#[cfg(test)]
mod tests;
