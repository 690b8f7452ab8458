//! Starts servers that do not run, but may have data. A claim beyond the replicas starts only if it
//! is a voter: old disks could elect a leader of their own.

use super::situation::{Plan, Situation, server_names};
use crate::cluster::loss::Data;
use crate::cluster::{ClusterView, Known, PodState, Server, Storage, names};
use crate::problems::sealed;
use crate::rescue::action::{Action, Obstacle, Step};
use crate::rescue::history::FailureKind;
use convene_consul::log::Logged;
use kube::ResourceExt;

/// How many servers a new cluster has.
const DEFAULT_REPLICAS: u32 = 3;
/// What an agent logs if a file without data keeps it from starting, and that file.
const FILES: [(Logged, &str); 3] = [
    (Logged::OffTooLong, "server_metadata.json"),
    (Logged::BadPeersJson, "raft/peers.json"),
    (Logged::BadNodeId, "node-id"),
];

/// After a full disk, only a restart makes an agent write again. Such an agent stores no entry, so
/// no leader needs it meanwhile.
pub fn restart(situation: &Situation) -> Plan {
    let mut servers = sealed(situation.view);
    servers.retain(|server| can_restart(server) && !situation.is_given_up(server));
    if servers.is_empty() {
        return Ok(Vec::new());
    }
    let reason = format!(
        "there is space again, but the Raft log of {} refuses writes: restart Consul there",
        names(servers.iter().copied())
    );
    Ok(vec![Action::Restart(server_names(servers)).because(reason)])
}

/// Whether a server returns from a restart with its data, and with the same Raft peers.
pub fn can_restart(server: &Server) -> bool {
    server.storage != Storage::Container
        && server.disk.get().is_some_and(|disk| !disk.has_peers_json)
}

/// Saves the claims that these steps start. Without a leader, a majority of older copies would
/// otherwise overwrite the newest disk before anybody has read it.
pub fn save_stopped(situation: &Situation, steps: &[Step]) -> Vec<Step> {
    let view = situation.view;
    view.all()
        .filter(|server| {
            steps
                .iter()
                .any(|step| starts_unread(view, &step.action, server))
        })
        .filter(|server| server.state == PodState::Missing)
        .filter(|server| server.claim().is_some_and(|claim| claim.volume.is_some()))
        .filter(|server| situation.data(server) == Data::Unknown)
        .map(|server| {
            Action::SaveStopped(server.name.clone()).because(format!(
                "before {} starts, save its data, if a Pod can mount its disk",
                server.name
            ))
        })
        .filter(|step| {
            // A disk that no Pod can mount must not keep the others from starting.
            situation.history.tries(&step.action).all(|done| {
                (done.failed.as_ref()).is_some_and(|failed| failed.kind != FailureKind::NotMounted)
            })
        })
        .collect()
}

fn starts_unread(view: &ClusterView, action: &Action, server: &Server) -> bool {
    match action {
        _ if view.accepts_writes() => false,
        // One server alone meets no other log, and is saved as soon as it runs.
        Action::Scale(replicas @ 2..) => {
            (view.first_ordinal..view.first_ordinal + replicas).contains(&server.ordinal)
        }
        // With the other policy, Kubernetes itself may create the Pod at any moment.
        Action::CreatePod(name) => {
            let policy = &view.objects.stateful_set.pod_management_policy;
            *name == server.name && policy.as_deref() != Some("Parallel")
        }
        _ => false,
    }
}

/// Removes a file only if the agent's own log names it.
pub fn repair(situation: &Situation) -> Plan {
    let (view, mut steps) = (situation.view, Vec::new());
    for server in view
        .servers
        .iter()
        .filter(|server| server.is_down() && !situation.is_given_up(server))
    {
        // Consul refuses a server that was off for long, since its cluster may have gone on without
        // it.
        let is_listed = view.best().is_none()
            || view.voter_names().contains(&server.name)
            || situation.history.has_voted(server);
        let found = FILES.iter().find(|(logged, _)| server.has_logged(*logged));
        if let Some((_, file)) = found.filter(|_| is_listed && can_reach_disk(view, server)) {
            let reason = format!(
                "{} does not start because of {file}, which has no data: remove it",
                server.name
            );
            let unread = names(Some(server).filter(|it| it.disk.get().is_none()));
            let server = server.name.clone();
            steps.push(
                situation.starting(Action::RemoveFile { server, file }.because(reason), &unread),
            );
        }
    }
    Ok(steps)
}

/// Whether a command can change the server's files: in its container, or in a Pod beside it.
pub fn can_reach_disk(view: &ClusterView, server: &Server) -> bool {
    let has_mounted =
        server.starts > 0 && matches!(server.state, PodState::Running | PodState::Down(_));
    server.disk.get().is_some()
        || has_mounted && server.keeps_data() && !is_for_one_pod(view, server)
}

/// Whether no second Pod can mount the server's claim.
fn is_for_one_pod(view: &ClusterView, server: &Server) -> bool {
    (view.objects.claims.seen().iter())
        .filter(|claim| {
            server
                .claim()
                .is_some_and(|own| own.name == claim.name_any())
        })
        .filter_map(|claim| claim.spec.as_ref()?.access_modes.as_ref())
        .any(|modes| modes.iter().any(|mode| mode == "ReadWriteOncePod"))
}

/// Names a file that [`repair`] cannot remove. Such a server has not lost its data.
pub fn repair_by_hand(situation: &Situation) -> Plan {
    let view = situation.view;
    for server in &view.servers {
        if server.is_down()
            && server.disk.get().is_none()
            && !situation.is_given_up(server)
            && is_for_one_pod(view, server)
            && let Some((_, file)) = FILES.iter().find(|(logged, _)| server.has_logged(*logged))
        {
            return Err(Obstacle::person(
                format!("{} does not start because of {file}", server.name),
                "Its claim is ReadWriteOncePod, so no Pod can mount the disk beside it. Stop this \
                 server, and remove the file by another Pod: docs/operate.md#stop-one-server",
            ));
        }
    }
    Ok(Vec::new())
}

/// With the policy OrderedReady, Kubernetes creates a Pod only when the previous one is ready. But
/// a server without a leader never is. After a refusal, such as by a quota, Kubernetes waits for up
/// to a quarter of an hour.
pub fn create_pods(situation: &Situation) -> Plan {
    // No server is emptied while the data of another one is unknown. So `--lost` needs all Pods.
    if situation.view.accepts_writes() && situation.named.is_empty() {
        return Ok(Vec::new());
    }
    Ok(situation
        .view
        .servers
        .iter()
        // Kubernetes creates a claim only together with its Pod.
        .filter(|server| server.state == PodState::Missing && server.storage != Storage::ClaimGone)
        .map(|server| {
            let reason = format!(
                "Kubernetes waits before it creates {}: create the Pod now",
                server.name
            );
            situation.starting(
                Action::CreatePod(server.name.clone()).because(reason),
                &server.name,
            )
        })
        .collect())
}

/// A Pod that only anti-affinity keeps from a node can start beside another server, unless an
/// autoscaler brings it a node of its own.
pub fn place(situation: &Situation) -> Plan {
    let (view, mut steps) = (situation.view, Vec::new());
    if view.accepts_writes() {
        return Ok(steps);
    }
    for server in &view.servers {
        let PodState::Unscheduled(why) = &server.state else {
            continue;
        };
        if view.is_slow(server) && server.expects_node() {
            continue;
        }
        let is_kept_apart = why.contains("anti-affinity") || why.contains("topology spread");
        let mut running = view
            .servers
            .iter()
            .filter(|other| other.state == PodState::Running);
        let neighbour = running.find(|other| can_mount_beside(server, other));
        if let Some(node) = neighbour
            .and_then(|other| other.node.clone())
            .filter(|_| is_kept_apart)
        {
            let reason = format!(
                "{} may not share a node, and finds no other: start it on {node}",
                server.name
            );
            let place = Action::Place {
                server: server.name.clone(),
                node,
            };
            steps.push(situation.starting(place.because(reason), &server.name));
        }
    }
    Ok(steps)
}

fn can_mount_beside(server: &Server, other: &Server) -> bool {
    match server.claim() {
        // Only the scheduler gives a new claim its volume.
        Some(claim) if claim.volume.is_none() => false,
        Some(claim) => match &claim.nodes {
            Known::Is(None) => true,
            Known::Is(Some(_)) => other.claim().is_some_and(|own| own.nodes == claim.nodes),
            // The scheduler looks at volumes before it looks at other Pods.
            Known::Unknown(_) => !server.state.text().to_lowercase().contains("volume"),
        },
        None => server.storage == Storage::Pod,
    }
}

pub fn scale(situation: &Situation) -> Plan {
    let view = situation.view;
    if view.servers.is_empty() {
        return scale_from_zero(situation);
    }
    if situation.has_leader() || view.extra.is_empty() || situation.has_majority(&view.voters()) {
        return Ok(Vec::new());
    }
    let above = view
        .extra
        .iter()
        .filter(|extra| extra.ordinal >= view.first_ordinal);
    let voting = view.voter_names();
    let (voters, others): (Vec<_>, Vec<_>) = above.partition(|extra| voting.contains(&extra.name));
    let needed: Vec<_> = voters
        .into_iter()
        .filter(|voter| situation.data(voter) != Data::Lost)
        .collect();
    let Some(last) = needed.last() else {
        return Ok(Vec::new());
    };
    // Only the newest data says who votes.
    situation.require_known(&view.servers)?;
    situation.newest(&situation.present())?;
    let what = format!(
        "the StatefulSet does not ask for the voters {}",
        names(needed.iter().copied())
    );
    let below = names(
        others
            .into_iter()
            .filter(|other| other.ordinal < last.ordinal),
    );
    if !below.is_empty() {
        let advice = format!(
            "To start them would start {below} too, whose data may be of an earlier cluster. \
             First delete those claims, if you do not need them."
        );
        return Err(Obstacle::person(what, advice));
    }
    let step = Action::Scale(last.ordinal - view.first_ordinal + 1).because(what);
    Ok(vec![situation.starting(step, &names(needed))])
}

/// Without a server, nobody lists voters. So start only the first, which then does.
fn scale_from_zero(situation: &Situation) -> Plan {
    let (view, what) = (situation.view, "the StatefulSet was scaled to 0");
    let may_have_data = view.objects.keeps_data()
        && (!view.has_claim_templates || view.objects.claims.get().is_none());
    match view.extra.first() {
        Some(first) if first.ordinal != view.first_ordinal => Err(Obstacle::person(
            format!("{what}, and its first server has no claim that could say who votes"),
            scale_by_hand(situation),
        )),
        None if !may_have_data => {
            let reason = format!("{what}, and no server has data");
            Ok(vec![Action::Scale(DEFAULT_REPLICAS).because(reason)])
        }
        _ => {
            let reason = format!("{what}: start the first server, which says who else votes");
            let step = Action::Scale(1).because(reason);
            Ok(vec![situation.starting(step, "the stopped servers")])
        }
    }
}

/// Says how to start all claims.
pub fn scale_by_hand(situation: &Situation) -> String {
    let view = situation.view;
    let last = view.all().map(|server| server.ordinal).max();
    let count = last.unwrap_or_default().saturating_sub(view.first_ordinal) + 1;
    let scale = [
        "scale",
        &format!("statefulset/{}", view.name),
        &format!("--replicas={count}"),
    ];
    format!(
        "If the claims of {} have the latest data of this cluster, start them:\n   kubectl {}",
        names(&view.extra),
        view.kubectl.arguments(&scale).join(" ")
    )
}

#[cfg(test)]
mod tests;
