//! Reads and writes the ConfigMap of the [cluster marker](convene_rules::cluster::marker).

use crate::lifecycle::context::Context;
use convene_kubernetes::Error;
use convene_kubernetes::ownership::MarkerOwnership;
use convene_kubernetes::stateful_set::marker_name;
use convene_report::Reason;
use convene_rules::cluster::marker::Marker;
use k8s_openapi::api::core::v1::ConfigMap;
use std::sync::Once;
use tracing::warn;
use uuid::Uuid;

/// Generates a random cluster ID or node ID.
pub fn new_id() -> String {
    Uuid::new_v4().to_string()
}

/// Reads the marker of this server's StatefulSet. A missing ConfigMap yields an empty marker,
/// whereas an error leaves it unknown whether a cluster exists.
///
/// Returns `None` without access to the Kubernetes API, or if the ConfigMap is the user's. Also
/// returns `None` if the server has no PVC: its data is then deleted with its Pod, so there is
/// no volume to track.
pub async fn read(context: &Context) -> Result<Option<Marker>, Error> {
    if let Ok(None) = context.try_pvc().await {
        return Ok(None);
    }
    let (kube, stateful_set_name) = context.kube_and_stateful_set_name()?;
    let name = marker_name(stateful_set_name);
    let Some(config_map) = kube.get::<ConfigMap>(&name).await? else {
        return Ok(Some(Marker::default()));
    };
    let ownership = MarkerOwnership::of(&config_map);
    if let Some(collision) = ownership.collision(&name) {
        static LOG_ONCE: Once = Once::new();
        LOG_ONCE.call_once(|| warn!(reason = %Reason::NameCollision, "{collision}"));
    }
    Ok((ownership != MarkerOwnership::Foreign).then(|| config_map.into()))
}

/// Writes the marker. Returns false on a conflict with another server's write.
pub(super) async fn write(marker: &Marker, context: &Context) -> Result<bool, Error> {
    let (kube, stateful_set_name) = context.kube_and_stateful_set_name()?;
    let mut object = ConfigMap::from(marker);
    object.metadata.name = Some(marker_name(stateful_set_name));
    object.metadata.namespace = Some(kube.namespace.clone());
    kube.write(&object).await
}
