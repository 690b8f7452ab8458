//! Summarizes the decisions of the loops for the debug log.

use crate::cluster::marker::MarkerStatus;
use crate::discovery::Peer;
use crate::monitor::state::MonitorState;
use crate::monitor::{DueWork, actions};
use crate::start::{Decision, StartFacts};
use crate::stop::ShutdownStep;
use crate::stop::observation::LockResult;
use crate::stop::progress::ShutdownProgress;
use crate::stop::removal::{Removal, RemovalObservation, RemovalStep};
use convene_report::log::Explanation;
use std::fmt::Debug;

pub fn start(facts: &StartFacts<'_>, decision: &Decision) -> Explanation {
    let step = match decision {
        Decision::Start(plan) => format!("Start({:?})", plan.rule),
        Decision::Wait(blocker) => format!("Wait({})", blocker.reason),
        Decision::RemovePredecessor { leader, .. } => format!("RemovePredecessor({leader})"),
        Decision::Refuse(blocker) => format!("Refuse({})", blocker.reason),
    };
    let marker = match &facts.marker {
        MarkerStatus::Present(marker) if marker.formed => "Formed",
        MarkerStatus::Present(_) => "NotFormed",
        MarkerStatus::Unused => "Unused",
        MarkerStatus::Unreadable(_) => "Unreadable",
    };
    let peers: Vec<_> = facts.discovery.peers.iter().map(peer_summary).collect();
    let facts = fields(&[
        ("has_data", &facts.volume.has_data),
        ("has_leftovers", &facts.leftovers.is_some()),
        (
            "was_in_cluster",
            &facts.state().is_some_and(|it| it.in_cluster),
        ),
        ("has_peers_json", &facts.volume.has_peers_json),
        ("may_be_copy", &facts.peer_on_old_claim.is_some()),
        ("marker", &format_args!("{marker}")),
        ("expect", &facts.expect),
        ("failed_sources", &facts.discovery.failures.len()),
        ("peers", &format_args!("[{}]", peers.join("; "))),
    ]);
    Explanation { step, facts }
}

fn peer_summary(Peer { name, status, .. }: &Peer) -> String {
    // The text of an error can change with every attempt.
    if status.is_unknown() {
        return format!("{name} has an unknown status");
    }
    format!("{name} {status}")
}

/// The step lists every action that applies, including the periodic ones that are not due yet.
pub fn monitor(state: &MonitorState, due: &DueWork) -> Explanation {
    let tasks: Vec<_> = actions(state)
        .into_iter()
        .filter_map(|(task, interval)| interval.and(Some(task)))
        .collect();
    let step = match due.restart {
        Some(cause) => format!("Restart({cause:?})"),
        None => format!("{tasks:?}"),
    };
    let warnings: Vec<_> = due.warnings.iter().map(|it| it.reason).collect();
    let facts = fields(&[
        ("leader", &state.agent.leader_status()),
        ("not_ready", &state.ready().err().map(|it| it.reason)),
        ("serving", &state.is_serving()),
        ("disconnected", &state.agent.is_disconnected()),
        ("log_stalled", &state.replication.is_stalled()),
        ("disk_space", &state.disk.space()),
        ("disk_slow", &state.disk.is_slow()),
        ("read_limit", &state.read_limit.is_active()),
        ("auto_repair", &state.auto_repair.is_enabled()),
        ("warnings", &warnings),
    ]);
    Explanation { step, facts }
}

pub fn shutdown(progress: &ShutdownProgress, step: ShutdownStep) -> Explanation {
    let observed = progress.observed();
    let cluster = &observed.cluster;
    let lock = match progress.lock().result() {
        None => "NotRequested".to_owned(),
        Some(LockResult::HeldBy(server)) => format!("HeldBy({server})"),
        Some(result) => format!("{result:?}"),
    };
    let facts = fields(&[
        ("leader", &cluster.leader_status),
        ("is_leader", &cluster.is_leader()),
        ("leader_blocked", &cluster.is_leader_blocked),
        ("voters", &cluster.voters()),
        ("missing", &cluster.missing_voters()),
        ("non_voters", &cluster.non_voters),
        ("lock", &format_args!("{lock}")),
        ("siblings", &observed.siblings),
        ("pending_leave", &observed.pending_leave),
        ("scaled_down", &observed.scaled_down),
        ("uninstalled", &observed.is_uninstalled),
        ("cannot_commit", &progress.is_waiting_futile()),
    ]);
    Explanation {
        step: format!("{step:?}"),
        facts,
    }
}

pub fn removal(removal: &Removal, observed: &RemovalObservation, step: RemovalStep) -> Explanation {
    let facts = fields(&[
        ("status", &removal.status()),
        ("reports", &observed.reports),
        ("agent", &observed.agent),
        ("left_gossip", &observed.has_left_gossip),
    ]);
    Explanation {
        step: format!("{step:?}"),
        facts,
    }
}

fn fields(fields: &[(&str, &dyn Debug)]) -> String {
    let fields: Vec<_> = fields
        .iter()
        .map(|(name, value)| format!("{name}={value:?}"))
        .collect();
    fields.join(" ")
}
