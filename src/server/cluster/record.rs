//! Reads what is recorded, and writes what has changed. Nothing else writes the cluster marker or
//! the state file.

use super::ledger::{Ledger, Volume, WriteFirst};
use super::marker::MarkerStatus;
use super::{if_allowed, peers_json};
use crate::server::context::Context;
use crate::settings::Role;
use crate::volume::{self, CANCELLED_PEERS_JSON, DataDir, NODE_ID, PEERS_JSON};
use convene_report::{Failure, Reason};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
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
    let marker = match context.config.role {
        Role::Server => read_marker(context).await,
        Role::Client => MarkerStatus::Unused,
    };
    record_on(context, marker, change).await
}

/// Records a change like [`record`], but begins with a marker that was read before. If another
/// server has changed the marker since, makes the change to the newer one.
pub async fn record_on(
    context: &Context,
    marker: MarkerStatus,
    change: impl Fn(&mut Ledger<'_>) -> WriteFirst,
) -> Result<MarkerStatus, Error> {
    let mut records = Records::read(context, marker).await?;
    loop {
        match records.try_record(&change).await? {
            Recorded::Done(marker) => return Ok(marker),
            Recorded::Changed(_) => {}
        }
    }
}

/// The marker and this server's volume, as this process last saw them.
pub struct Records<'a> {
    context: &'a Context,
    claim: Option<&'a OwnerReference>,
    marker: MarkerStatus,
    volume: Volume,
    /// Why Kubernetes has refused to write the marker, which then counts as unused.
    pub refusal: Option<String>,
}

/// The result of [`Records::try_record`], with the marker as it is now.
#[must_use]
pub enum Recorded {
    Done(MarkerStatus),
    /// The marker was not written: another server has changed it, or the Kubernetes API has refused
    /// or failed. The next try begins with this marker.
    Changed(MarkerStatus),
}

impl<'a> Records<'a> {
    /// Reads the volume. `marker` was read before.
    pub async fn read(context: &'a Context, marker: MarkerStatus) -> Result<Self, Error> {
        let volume = read_volume(&context.data)?;
        let claim = context.cluster().await.and_then(|cluster| cluster.claim);
        Ok(Self {
            context,
            claim,
            marker,
            volume,
            refusal: None,
        })
    }

    /// Records a change, unless the marker has changed. If the marker is unreadable, records what
    /// concerns only the volume, and fails.
    pub async fn try_record(
        &mut self,
        change: impl Fn(&mut Ledger<'_>) -> WriteFirst,
    ) -> Result<Recorded, Error> {
        let context = self.context;
        loop {
            let mut ledger = Ledger {
                server: &context.config.pod_name,
                claim: self.claim,
                marker: self.marker.clone(),
                volume: self.volume.clone(),
            };
            let first = change(&mut ledger);
            if first == WriteFirst::Volume {
                write_volume(context, &self.volume, &ledger.volume)?;
                self.volume.clone_from(&ledger.volume);
            }
            if let Err(now) = self.write_marker(&ledger.marker).await {
                self.marker.clone_from(&now);
                return Ok(Recorded::Changed(now));
            }
            if first == WriteFirst::Marker {
                // Another process, such as `convene recover`, may have changed the volume
                // meanwhile.
                let now = read_volume(&context.data)?;
                if now != self.volume {
                    self.marker = ledger.marker;
                    self.volume = now;
                    continue;
                }
                write_volume(context, &self.volume, &ledger.volume)?;
            }
            return match ledger.marker {
                MarkerStatus::Unreadable(why) => Err(Error::Kubernetes(why)),
                marker => Ok(Recorded::Done(marker)),
            };
        }
    }

    /// Writes the marker if it has changed. If it could not be written, the error says what is
    /// known of it now.
    async fn write_marker(&mut self, new: &MarkerStatus) -> Result<(), MarkerStatus> {
        let context = self.context;
        let (MarkerStatus::Present(marker), Some(cluster)) = (new, context.cluster().await) else {
            return Ok(());
        };
        if self.marker == *new {
            return Ok(());
        }
        match marker.write(cluster.kube, cluster.stateful_set).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(read_marker(context).await),
            Err(error) if error.is_forbidden() => {
                let refusal = format!("could not write the cluster marker: {error}");
                // An empty server reports this as the reason of its wait.
                if self.volume.has_data && context.may_log() {
                    warn!(reason = %Reason::ClusterMarkerRefused, "{refusal}");
                }
                self.refusal = Some(refusal);
                Err(MarkerStatus::Unused)
            }
            Err(error) => Err(MarkerStatus::Unreadable(error.to_string())),
        }
    }
}

/// Records what concerns only this server's volume.
pub fn remember(context: &Context, change: impl FnOnce(&mut Volume)) -> Result<(), Error> {
    let old = read_volume(&context.data)?;
    let mut new = old.clone();
    change(&mut new);
    write_volume(context, &old, &new)
}

pub async fn read_marker(context: &Context) -> MarkerStatus {
    let Some(cluster) = context.cluster().await else {
        return MarkerStatus::Unused;
    };
    match cluster.marker().await {
        Ok(marker) => MarkerStatus::Present(marker),
        // Without convene's Role, the service account can read neither the marker nor the
        // StatefulSet. That is not an error: convene then uses DNS. The right to read Pods does not
        // show that the Role exists, since Consul's own go-discover needs that right too.
        Err(error)
            if error.is_forbidden()
                && matches!(
                    if_allowed(cluster.kube.get::<StatefulSet>(cluster.stateful_set).await),
                    Ok(None)
                ) =>
        {
            static TOLD: Once = Once::new();
            TOLD.call_once(
                || info!(reason = %Reason::KubernetesForbidden, %error, "continuing without the cluster marker"),
            );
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
