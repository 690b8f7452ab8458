//! Applies [`Ledger`] transitions: reads the cluster marker and the volume, and persists what has
//! changed. No other module writes the marker or the state file, `convene/state.json`.

use super::marker;
use super::peers_json;
use crate::lifecycle::context::Context;
use crate::volume::{self, ALL_STATE, CANCELLED_PEERS_JSON, DataDir, NODE_ID, PEERS_JSON};
use convene_report::{Failure, Reason};
use convene_rules::cluster::ledger::{Ledger, VolumeRecord, WriteFirst};
use convene_rules::cluster::marker::MarkerStatus;
use std::sync::Once;
use tracing::{info, warn};

/// A failure to persist a transition.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Volume(#[from] volume::Error),
    /// Stale data could not be moved to the archive.
    #[error(transparent)]
    Archive(volume::Error),
    /// A Kubernetes API request failed with this message.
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

/// Applies `change` to the marker and to this server's volume. If the marker cannot be written,
/// persists only the volume's part and returns an error.
///
/// A forbidden write is the exception: it is logged, and the server continues as if it had no
/// marker. Use [`record_or_refuse`] if the next step is only safe with the change in the marker.
pub async fn record(
    context: &Context,
    change: impl Fn(&mut Ledger<'_>) -> WriteFirst,
) -> Result<MarkerStatus, Error> {
    record_from_marker(context, read_marker(context).await, change).await
}

/// Like [`record`], but starts from a previously read marker. On a conflict, applies `change` again
/// to the latest version.
pub async fn record_from_marker(
    context: &Context,
    mut marker: MarkerStatus,
    change: impl Fn(&mut Ledger<'_>) -> WriteFirst,
) -> Result<MarkerStatus, Error> {
    loop {
        marker = match try_record(context, marker, &change).await? {
            RecordOutcome::Done(marker) => return Ok(marker),
            RecordOutcome::Retry(marker) => marker,
            RecordOutcome::Forbidden(_) => MarkerStatus::Unused,
        };
    }
}

/// Like [`record`], but also fails if writing the marker is forbidden.
pub async fn record_or_refuse(
    context: &Context,
    change: impl Fn(&mut Ledger<'_>) -> WriteFirst,
) -> Result<(), Error> {
    let mut marker = read_marker(context).await;
    loop {
        marker = match try_record(context, marker, &change).await? {
            RecordOutcome::Done(_) => return Ok(()),
            RecordOutcome::Retry(marker) => marker,
            RecordOutcome::Forbidden(why) => return Err(Error::Kubernetes(why)),
        };
    }
}

/// The outcome of [`try_record`], with the current marker.
#[must_use]
pub enum RecordOutcome {
    Done(MarkerStatus),
    /// The marker was not written, because of a conflict or a Kubernetes API error.
    Retry(MarkerStatus),
    /// Writing the marker was forbidden, with this message.
    Forbidden(String),
}

/// Applies `change` unless the marker has been modified since it was read. If the marker is
/// unreadable, persists only the volume's part and returns an error.
pub async fn try_record(
    context: &Context,
    marker: MarkerStatus,
    change: impl Fn(&mut Ledger<'_>) -> WriteFirst,
) -> Result<RecordOutcome, Error> {
    try_record_archiving(context, marker, &ALL_STATE, change).await
}

/// Like [`try_record`], but archives only `entries` if `change` abandons the volume's data.
pub async fn try_record_archiving(
    context: &Context,
    mut marker: MarkerStatus,
    entries: &[&str],
    change: impl Fn(&mut Ledger<'_>) -> WriteFirst,
) -> Result<RecordOutcome, Error> {
    let claim = context.pvc().await;
    loop {
        let volume = read_volume(&context.data)?;
        let mut ledger = Ledger {
            server: context.config.pod_name(),
            claim,
            marker: marker.clone(),
            volume: volume.clone(),
        };
        let write_first = change(&mut ledger);
        if write_first == WriteFirst::Volume {
            write_volume(context, &volume, &ledger.volume, entries)?;
        }
        if ledger.marker != marker
            && let MarkerStatus::Present(new_marker) = &ledger.marker
        {
            match marker::write(new_marker, context).await {
                Ok(true) => {}
                Ok(false) => return Ok(RecordOutcome::Retry(read_marker(context).await)),
                Err(error) => return Ok(handle_write_error(context, &volume, &error)),
            }
        }
        marker = ledger.marker;
        if write_first == WriteFirst::Marker {
            // Another process, such as `convene recover`, may have modified the volume meanwhile.
            // If so, apply `change` again to the new contents.
            if read_volume(&context.data)? != volume {
                continue;
            }
            write_volume(context, &volume, &ledger.volume, entries)?;
        }
        return match marker {
            MarkerStatus::Unreadable(why) => Err(Error::Kubernetes(why)),
            marker => Ok(RecordOutcome::Done(marker)),
        };
    }
}

/// Maps a failed write of the marker to an outcome. Only a missing RBAC permission is final.
fn handle_write_error(
    context: &Context,
    volume: &VolumeRecord,
    error: &convene_kubernetes::Error,
) -> RecordOutcome {
    if !error.is_forbidden() {
        return RecordOutcome::Retry(MarkerStatus::Unreadable(error.to_string()));
    }
    let refusal = format!("could not write the cluster marker: {error}");
    // Only warn on a server with data. An empty server logs the refusal elsewhere, as the reason
    // that it is waiting.
    if volume.has_data && context.may_log() {
        warn!(reason = %Reason::ClusterMarkerRefused, "{refusal}");
    }
    RecordOutcome::Forbidden(refusal)
}

/// Applies a change that only affects this server's volume.
pub fn update_volume(
    context: &Context,
    change: impl FnOnce(&mut VolumeRecord),
) -> Result<(), Error> {
    let old = read_volume(&context.data)?;
    let mut new = old.clone();
    change(&mut new);
    write_volume(context, &old, &new, &ALL_STATE)
}

/// Reads the cluster marker. A server without convene's RBAC Role gets [`MarkerStatus::Unused`].
pub async fn read_marker(context: &Context) -> MarkerStatus {
    match marker::read(context).await {
        Ok(marker) => marker.map_or(MarkerStatus::Unused, MarkerStatus::Present),
        // Without convene's Role, the service account can read neither the marker nor the
        // StatefulSet. That is a supported setup, in which convene falls back to DNS. Test for the
        // Role by reading the StatefulSet, not a Pod, because the service account may be allowed to
        // read Pods only for Consul's go-discover.
        Err(error)
            if error.is_forbidden()
                && context
                    .stateful_set()
                    .await
                    .is_err_and(|error| error.is_forbidden()) =>
        {
            static LOG_ONCE: Once = Once::new();
            LOG_ONCE.call_once(|| {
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

pub fn read_volume(data: &DataDir) -> Result<VolumeRecord, volume::Error> {
    Ok(VolumeRecord {
        has_data: data.has_raft_log()?,
        node_id: data.node_id()?,
        has_peers_json: peers_json::exists(data)?,
        state: data.state()?,
    })
}

/// Persists the difference between `old` and `new`. The writes are ordered so that a crash never
/// leaves `peers.json` without its matching state file.
fn write_volume(
    context: &Context,
    old: &VolumeRecord,
    new: &VolumeRecord,
    entries_to_archive: &[&str],
) -> Result<(), Error> {
    let data = &context.data;
    if old.has_data && !new.has_data {
        archive(data, entries_to_archive)?;
    }
    if let Some(id) = &new.node_id {
        data.write(NODE_ID, id)?;
    }
    if new.state != old.state
        && let Some(state) = &new.state
    {
        data.write_state(state)?;
    }
    match (old.has_peers_json, new.has_peers_json) {
        (false, true) => {
            let node_id = new.node_id.as_deref().unwrap_or_default();
            peers_json::write_single_peer(data, node_id, &context.config)?;
        }
        (true, false) => {
            // The next start deletes a snapshot that an interruption leaves without `peers.json`.
            data.rename(PEERS_JSON, CANCELLED_PEERS_JSON)?;
            peers_json::delete_recovery_snapshots(data)?;
        }
        _ => {}
    }
    Ok(())
}

/// Moves entries of the data directory to the archive, so that the server starts empty.
pub fn archive(data: &DataDir, names: &[&str]) -> Result<(), Error> {
    let directory = data.archive(names).map_err(Error::Archive)?;
    info!(reason = %Reason::DataArchived, directory = %directory.display(), "archived stale data");
    Ok(())
}
