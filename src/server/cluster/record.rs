//! Reads what is recorded, and writes what has changed. Nothing else writes the cluster marker or
//! the state file.

use super::ledger::{Ledger, Volume, WriteFirst};
use super::marker::{Marker, MarkerStatus};
use super::peers_json;
use crate::server::context::Context;
use crate::volume::{self, CANCELLED_PEERS_JSON, DataDir, NODE_ID, PEERS_JSON};
use convene_report::{Failure, Reason};
use std::sync::Once;
use tracing::{info, warn};

/// Why something could not be recorded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Volume(#[from] volume::Error),
    /// Old data could not be moved into the archive.
    #[error(transparent)]
    Archive(volume::Error),
    /// A call to the Kubernetes API failed, for this reason.
    #[error("{0}")]
    Kubernetes(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let reason = match error {
            Error::Volume(_) => Reason::DataDirUnusable,
            Error::Archive(_) => Reason::VolumeNotWritable,
            Error::Kubernetes(_) => Reason::KubernetesUnavailable,
        };
        Self::from_error(reason, &error)
    }
}

/// Records a change, in the marker and on this server's volume. If the marker cannot be written,
/// records what concerns only the volume, and fails.
pub async fn record(
    context: &Context,
    change: impl Fn(&mut Ledger<'_>) -> WriteFirst,
) -> Result<MarkerStatus, Error> {
    record_on(context, read_marker(context).await, change).await
}

/// Records a change like [`record`], but begins with a marker that was read before. If another
/// server has changed the marker since, makes the change to the newer one.
pub async fn record_on(
    context: &Context,
    mut marker: MarkerStatus,
    change: impl Fn(&mut Ledger<'_>) -> WriteFirst,
) -> Result<MarkerStatus, Error> {
    loop {
        marker = match try_record(context, marker, &change).await? {
            Recorded::Done(marker) => return Ok(marker),
            Recorded::Changed(marker) => marker,
            Recorded::Refused(_) => MarkerStatus::Unused,
        };
    }
}

/// The result of [`try_record`], with the marker as it is now.
#[must_use]
pub enum Recorded {
    Done(MarkerStatus),
    /// The marker was not written: another server has changed it, or the Kubernetes API has failed.
    Changed(MarkerStatus),
    /// Kubernetes has refused to write the marker, for this reason.
    Refused(String),
}

/// Records a change, unless the marker has changed since it was read. If the marker is unreadable,
/// records what concerns only the volume, and fails.
pub async fn try_record(
    context: &Context,
    mut marker: MarkerStatus,
    change: impl Fn(&mut Ledger<'_>) -> WriteFirst,
) -> Result<Recorded, Error> {
    let claim = context.claim().await;
    loop {
        let volume = read_volume(&context.data)?;
        let mut ledger = Ledger {
            server: &context.config.pod_name,
            claim,
            marker: marker.clone(),
            volume: volume.clone(),
        };
        let first = change(&mut ledger);
        if first == WriteFirst::Volume {
            write_volume(context, &volume, &ledger.volume)?;
        }
        if ledger.marker != marker
            && let MarkerStatus::Present(new) = &ledger.marker
        {
            match new.write(context).await {
                Ok(true) => {}
                Ok(false) => return Ok(Recorded::Changed(read_marker(context).await)),
                Err(error) => return Ok(not_written(context, &volume, &error)),
            }
        }
        marker = ledger.marker;
        if first == WriteFirst::Marker {
            // Another process, such as `convene recover`, may have changed the volume meanwhile.
            if read_volume(&context.data)? != volume {
                continue;
            }
            write_volume(context, &volume, &ledger.volume)?;
        }
        return match marker {
            MarkerStatus::Unreadable(why) => Err(Error::Kubernetes(why)),
            marker => Ok(Recorded::Done(marker)),
        };
    }
}

fn not_written(context: &Context, volume: &Volume, error: &convene_kubernetes::Error) -> Recorded {
    if !error.is_forbidden() {
        return Recorded::Changed(MarkerStatus::Unreadable(error.to_string()));
    }
    let refusal = format!("could not write the cluster marker: {error}");
    // An empty server reports this as the reason of its wait.
    if volume.has_data && context.may_log() {
        warn!(reason = %Reason::ClusterMarkerRefused, "{refusal}");
    }
    Recorded::Refused(refusal)
}

/// Records what concerns only this server's volume.
pub fn remember(context: &Context, change: impl FnOnce(&mut Volume)) -> Result<(), Error> {
    let old = read_volume(&context.data)?;
    let mut new = old.clone();
    change(&mut new);
    write_volume(context, &old, &new)
}

pub async fn read_marker(context: &Context) -> MarkerStatus {
    match Marker::read(context).await {
        Ok(marker) => marker.map_or(MarkerStatus::Unused, MarkerStatus::Present),
        // Without convene's Role, the service account can read neither the marker nor the
        // StatefulSet. That is not an error: convene then uses DNS. The right to read Pods does not
        // show that the Role exists, since Consul's own go-discover needs that right too.
        Err(error)
            if error.is_forbidden()
                && context
                    .stateful_set()
                    .await
                    .is_err_and(|error| error.is_forbidden()) =>
        {
            static TOLD: Once = Once::new();
            TOLD.call_once(|| {
                info!(
                    reason = %Reason::KubernetesForbidden, %error,
                    "continuing without the cluster marker"
                );
            });
            MarkerStatus::Unused
        }
        Err(error) => MarkerStatus::Unreadable(error.to_string()),
    }
}

pub fn read_volume(data: &DataDir) -> Result<Volume, volume::Error> {
    Ok(Volume {
        has_data: data.has_raft_data()?,
        node_id: data.node_id()?,
        has_peers_json: peers_json::exists(data)?,
        state: data.state()?,
    })
}

/// Writes what has changed. If this is interrupted, `peers.json` never exists without the state
/// file that belongs to it.
fn write_volume(context: &Context, old: &Volume, new: &Volume) -> Result<(), Error> {
    let data = &context.data;
    if old.has_data && !new.has_data {
        archive(data)?;
    }
    if let Some(id) = &new.node_id {
        data.write(NODE_ID, id)?;
    }
    if let Some(state) = new.state.as_ref().filter(|_| new.state != old.state) {
        data.write_state(state)?;
    }
    match (old.has_peers_json, new.has_peers_json) {
        (false, true) => {
            let node_id = new.node_id.as_deref().unwrap_or_default();
            peers_json::write(data, node_id, &context.config)?;
        }
        (true, false) => {
            peers_json::delete_snapshots(data)?;
            data.rename(PEERS_JSON, CANCELLED_PEERS_JSON)?;
        }
        _ => {}
    }
    Ok(())
}

/// Moves all data of a server into the archive, so that it starts empty.
pub fn archive(data: &DataDir) -> Result<(), Error> {
    let directory = data.archive().map_err(Error::Archive)?;
    info!(reason = %Reason::DataArchived, directory = %directory.display(), "archived old data");
    Ok(())
}
