//! Diagnoses waits caused by a user-supplied `-node` or `-node-id`. This only affects what is
//! reported, never whether a server starts.

use crate::settings::Config;
use convene_report::{Failure, Reason};
use convene_rules::start::{Decision, StartFacts, StartPlan, decide, node_id};
use tracing::warn;

/// Replaces `blocker` with a more specific failure if `-node` or `-node-id` caused it.
pub(super) fn explain(blocker: Failure, config: &Config, facts: &StartFacts<'_>) -> Failure {
    let cause = match blocker.reason {
        Reason::VolumeOutdated => diagnose_changed_id(facts),
        Reason::PredecessorListed => diagnose_duplicate_identity(config, facts),
        _ => None,
    };
    cause.unwrap_or(blocker)
}

/// Warns if the node ID that belongs to the data is lost, or differs from the configured one.
pub(super) fn warn_if_node_id_changed(facts: &StartFacts<'_>, start: StartPlan) {
    if let Some(Failure { reason, message }) = node_id::warning(facts, start) {
        warn!(%reason, "{message}");
    }
    if let Some(old_id) = &facts.overridden_node_id {
        warn!(
            reason = %Reason::NodeIdChanged, old_id,
            "-node-id or node_id makes this a new server. If all servers change their IDs at \
             once, they may elect no leader. Remove that setting: the volume keeps the ID"
        );
    }
}

/// Detects a server that would start if it used the node ID stored on its volume.
fn diagnose_changed_id(facts: &StartFacts<'_>) -> Option<Failure> {
    let mut facts_with_stored_id = facts.clone();
    facts_with_stored_id.volume.node_id = Some(facts.overridden_node_id.clone()?);
    let message = "waiting for a leader, because -node-id or node_id does not match the data on \
                   this volume. That data is untouched. Remove the setting and delete this Pod to \
                   start the server with its data";
    matches!(decide(&facts_with_stored_id), Decision::Start(_))
        .then(|| Failure::new(Reason::NodeIdChanged, message))
}

/// Detects a running peer that already has this server's configured node name or node ID.
fn diagnose_duplicate_identity(config: &Config, facts: &StartFacts<'_>) -> Option<Failure> {
    facts.discovery.peers_with_cluster().find_map(|(peer, view)| {
        let mut servers = view.servers().iter();
        let raft_peer = servers.find(|server| server.ip().is_some_and(|ip| peer.is_at(ip)))?;
        let (reason, flag) = if config.agent().node_id().as_ref() == Some(&raft_peer.id) {
            (Reason::SameNodeId, "-node-id or node_id")
        } else if raft_peer.node == config.node_name() && config.node_name() != config.pod_name() {
            (Reason::SameNodeName, "-node or node_name")
        } else {
            return None;
        };
        let message = format!(
            "waiting, because {} is already running with this server's {flag}. The value must be \
             unique: remove that setting and restart this server",
            peer.name
        );
        Some(Failure::new(reason, message))
    })
}
