//! Reads what [the rules](convene_rules::start::node_id) need to know about the `node-id` file.

use super::handle_unwritable_volume;
use crate::lifecycle::context::Context;
use crate::settings::Config;
use crate::volume::{DataDir, NODE_ID};
use convene_report::Failure;
use convene_rules::cluster::ledger::VolumeRecord;
use convene_rules::start::node_id::{Damage, NodeIdFile, NodeIdSetting};
use uuid::fmt::Hyphenated;

pub(super) fn file(data: &DataDir, volume: &VolumeRecord) -> NodeIdFile {
    match &volume.node_id {
        _ if !volume.has_data => NodeIdFile::NotYetUsed,
        Some(id) if id.parse::<Hyphenated>().is_ok() => NodeIdFile::Valid,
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
    } else if config.agent().boolean("disable_host_node_id") == Some(false) {
        NodeIdSetting::HostBased
    } else {
        NodeIdSetting::Unset
    }
}

/// Deletes an empty file from a volume without data, so that Consul creates an ID. A crash during
/// the first start can leave such a file behind, and Consul rejects it.
pub(super) fn delete_unused_file(context: &Context) -> Result<(), Failure> {
    let data = &context.data;
    if matches!(data.node_id(), Ok(None))
        && !data.has_raft_log()?
        && let Err(error) = data.delete_file(NODE_ID)
    {
        return handle_unwritable_volume(context, error);
    }
    Ok(())
}
