//! Names the user's `-node` or `-node-id` where it is the cause of a wait. Nothing here decides
//! whether a server starts.

use super::decide::{Decision, StartFacts, decide};
use crate::settings::Config;
use convene_report::{Failure, Reason};
use tracing::warn;

/// Returns the obstacle, with another reason and message if one of these flags has caused it.
pub(super) fn explain(obstacle: Failure, config: &Config, facts: &StartFacts<'_>) -> Failure {
    let cause = match obstacle.reason {
        Reason::VolumeOutdated => changed_id(facts),
        Reason::PredecessorListed => shared_flag(config, facts),
        _ => None,
    };
    cause.unwrap_or(obstacle)
}

/// Warns if the agent starts with another node ID than its data had.
pub(super) fn warn_of_new_id(facts: &StartFacts<'_>) {
    if let Some(old_id) = &facts.replaced_id {
        warn!(
            reason = %Reason::NodeIdChanged, old_id,
            "-node-id or node_id makes this a new server. If all servers change their IDs at \
             once, they may elect no leader. Remove that setting: the volume keeps the ID"
        );
    }
}

/// Finds data that would start with the volume's own node ID.
fn changed_id(facts: &StartFacts<'_>) -> Option<Failure> {
    let mut without_flag = facts.clone();
    without_flag.volume.node_id = Some(facts.replaced_id.clone()?);
    let message = "waiting for a leader, since -node-id or node_id is not the ID of the data on \
                   this volume. That data is untouched. Remove the setting, and delete this Pod: \
                   the server then starts with its data";
    matches!(decide(&without_flag), Decision::Start(_))
        .then(|| Failure::new(Reason::NodeIdChanged, message))
}

/// Finds another server that runs, and has the name or the node ID that the user gave this one.
fn shared_flag(config: &Config, facts: &StartFacts<'_>) -> Option<Failure> {
    facts.discovery.in_cluster().find_map(|(peer, view)| {
        let mut servers = view.servers().iter();
        let listed = servers.find(|server| server.ip().is_some_and(|ip| peer.is_at(ip)))?;
        let (reason, flag) = if config.agent.node_id().as_ref() == Some(&listed.id) {
            (Reason::SameNodeId, "-node-id or node_id")
        } else if listed.node == config.node_name && config.node_name != config.pod_name {
            (Reason::SameNodeName, "-node or node_name")
        } else {
            return None;
        };
        let message = format!(
            "waiting, since {} runs, and Consul lists it with this server's {flag}. Each server \
             needs its own: remove that setting, and start this server again",
            peer.name
        );
        Some(Failure::new(reason, message))
    })
}
