//! Inspects the servers' PersistentVolumeClaims (PVCs) to detect lost data and copied volumes.

use crate::lifecycle::context::Context;
use crate::lifecycle::kubernetes::if_allowed;
use convene_kubernetes::Error;
use convene_kubernetes::pod::mounts_pvc;
use convene_pod::pvc_for_directory;
use convene_rules::cluster::marker::Marker;
use convene_rules::volume::PersistedState;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

/// Returns the UID of the PVC that held a server's latest data, if that PVC has been deleted. UIDs
/// are never reused, so a deleted PVC cannot reappear.
pub async fn deleted_claim(
    context: &Context,
    marker: &Marker,
    server: &str,
) -> Result<Option<String>, Error> {
    let Some(claim) = marker.claim_of(server) else {
        return Ok(None);
    };
    let lookup = if_allowed(context.kube.get::<PersistentVolumeClaim>(&claim.name).await)?;
    let exists = match lookup {
        Some(Some(pvc)) => pvc.metadata.uid.as_ref() == Some(&claim.uid),
        Some(None) => false,
        // Without permission to read PVCs, assume that the PVC still exists.
        None => true,
    };
    Ok((!exists).then(|| claim.uid.clone()))
}

/// If this server's data has moved to a new PVC, returns the name of a peer that still uses its
/// original PVC, in which case this volume may be a stale copy.
///
/// Returns `None` if the PVC is unchanged, or if all servers have new PVCs. The latter means that
/// all volumes were migrated or restored together, so none is behind the others.
pub async fn peer_on_old_claim(
    context: &Context,
    state: &PersistedState,
) -> Result<Option<String>, Error> {
    let Some(claim) = if_allowed(context.try_pvc().await)?.flatten() else {
        return Ok(None);
    };
    let (kube, stateful_set_name) = context.kube_and_stateful_set_name()?;
    if state.claim_uid.as_ref().is_none_or(|uid| *uid == claim.uid) {
        return Ok(None);
    }
    let stateful_set = if_allowed(context.stateful_set().await)?.flatten();
    let stateful_set_spec = stateful_set
        .and_then(|object| object.spec)
        .unwrap_or_default();
    for (pvc_name, uid) in &state.claims {
        // A PVC is named `TEMPLATE-STATEFULSET-ORDINAL`, so its Pod's name starts at the
        // StatefulSet's name.
        let pod = pvc_name
            .rfind(stateful_set_name)
            .and_then(|start| pvc_name.get(start..));
        let Some(pod) = pod.filter(|pod| *pod != context.config.pod_name()) else {
            continue;
        };
        let peer_pvc = if_allowed(kube.get::<PersistentVolumeClaim>(pvc_name).await)?.flatten();
        if peer_pvc.is_none_or(|peer_pvc| peer_pvc.metadata.uid.as_ref() != Some(uid)) {
            continue;
        }
        // After the volume claim template is renamed, the old PVCs still exist but are unused. So
        // check that the peer's Pod mounts this PVC or, if the Pod is unavailable, that the
        // StatefulSet would mount it.
        let peer_pod = if_allowed(kube.get::<Pod>(pod).await)?.flatten();
        let is_used = match peer_pod
            .and_then(|pod| pod.spec)
            .filter(|pod_spec| pod_spec.volumes.is_some())
        {
            Some(pod_spec) => mounts_pvc(&pod_spec, pvc_name),
            None => pvc_for_directory(&stateful_set_spec, pod, &context.data.path)
                .is_none_or(|expected_pvc| expected_pvc == *pvc_name),
        };
        if is_used {
            return Ok(Some(pod.to_owned()));
        }
    }
    Ok(None)
}
