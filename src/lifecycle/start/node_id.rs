//! The server's node ID at a start: reads what [the rules](convene_rules::start::node_id) need, and
//! reports an ID or a name that is lost, overridden or used twice.

use super::delete_file;
use crate::lifecycle::cluster::marker::new_id;
use crate::lifecycle::context::Context;
use crate::settings::Config;
use crate::volume::{DataDir, NODE_ID};
use convene_consul::is_uuid;
use convene_report::{Failure, Reason};
use convene_rules::cluster::ledger::{NodeIdSource, VolumeRecord};
use convene_rules::start::node_id::{Damage, NodeIdFile, NodeIdSetting, warning};
use convene_rules::start::{Decision, StartFacts, StartPlan, decide, inherited_node_id};
use tracing::warn;

pub(super) fn file(data: &DataDir, volume: &VolumeRecord) -> NodeIdFile {
    match &volume.node_id {
        _ if !volume.has_data => NodeIdFile::NotYetUsed,
        Some(id) if is_uuid(id) => NodeIdFile::Valid,
        Some(_) => NodeIdFile::Lost(Damage::Invalid),
        None if data.path.join(NODE_ID).exists() => NodeIdFile::Lost(Damage::Empty),
        None => NodeIdFile::Lost(Damage::Missing),
    }
}

pub(super) fn setting(config: &Config) -> NodeIdSetting {
    if config.agent().node_id().is_some() {
        NodeIdSetting::Configured
    } else if config.may_be_incomplete() {
        NodeIdSetting::Unknown
    } else if config.agent().uses_host_node_id() {
        NodeIdSetting::HostBased
    } else {
        NodeIdSetting::Unset
    }
}

/// Returns the source of this server's node ID if it starts empty. Unlike [`setting`], this must
/// choose one even if some config is unreadable.
pub(super) fn source(config: &Config, start: StartPlan, facts: &StartFacts<'_>) -> NodeIdSource {
    if let Some(id) = config.agent().node_id() {
        NodeIdSource::Configured(id)
    } else if config.agent().uses_host_node_id() {
        NodeIdSource::HostBased
    } else {
        NodeIdSource::Chosen {
            new: new_id(),
            inherited: inherited_node_id(start, facts),
        }
    }
}

/// Deletes an empty file from a volume without data, so that Consul creates an ID. A crash during
/// the first start can leave such a file behind, and Consul rejects it.
pub(super) fn delete_unused_file(context: &Context) -> Result<(), Failure> {
    let data = &context.data;
    if matches!(data.node_id(), Ok(None)) && !data.has_raft_log()? {
        delete_file(context, NODE_ID)?;
    }
    Ok(())
}

/// Replaces `blocker` with a more specific failure if `-node` or `-node-id` caused it. This only
/// affects what is reported, never whether a server starts.
pub(super) fn explain_wait(blocker: Failure, config: &Config, facts: &StartFacts<'_>) -> Failure {
    let cause = match blocker.reason {
        Reason::VolumeOutdated => diagnose_changed_id(facts),
        Reason::PredecessorListed => diagnose_duplicate_identity(config, facts),
        _ => None,
    };
    cause.unwrap_or(blocker)
}

/// Warns if the node ID that belongs to the data is lost, or differs from the configured one.
pub(super) fn warn_if_lost_or_overridden(facts: &StartFacts<'_>, start: StartPlan) {
    if let Some(Failure { reason, message }) = warning(facts, start) {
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
            "remove the setting {flag}, and restart this server. It waits, because the value must \
             be unique, but {} is already running with it",
            peer.name
        );
        Some(Failure::new(reason, message))
    })
}
