//! Restarts the servers once for each new credential.

use super::Rotation;
use super::pods::{Stamp, is_rollout_manual, is_serving};
use crate::output::print_prose;
use convene_report::Failure;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;

/// Starts a rollout unless an earlier call has, and waits until all servers are Ready again.
pub async fn restart_servers(rotation: &mut Rotation, stamp: &Stamp) -> Result<(), Failure> {
    let (kube, view) = (rotation.operation.kube.clone(), &rotation.view);
    if !stamp.is_on_template(view) {
        rotation.require_ready()?;
        let annotations = json!({&stamp.annotation: stamp.fingerprint});
        let patch = json!({"spec": {"template": {"metadata": {"annotations": annotations}}}});
        kube.patch::<StatefulSet>(&view.name, &patch).await?;
        print_prose("Restarting the servers, one at a time.");
    }
    // The restarts end the tunnels.
    rotation.api = None;
    loop {
        let pods = match kube.list::<Pod>(&view.objects.selector(), "").await {
            Ok(pods) => pods,
            Err(error) => {
                rotation.operation.wait_after(error).await?;
                continue;
            }
        };
        // A rollout starts with the highest ordinal.
        let pending = view.servers.iter().rev().find_map(|server| {
            let name = &server.name;
            Some(match pods.iter().find(|pod| pod.name_any() == *name) {
                Some(pod) if stamp.is_on(pod) && is_serving(pod) => return None,
                Some(pod) if !stamp.is_on(pod) && is_rollout_manual(view) => format!(
                    "you to delete the Pod {name}, which the update strategy keeps Kubernetes from \
                     replacing"
                ),
                Some(pod) if !stamp.is_on(pod) => format!("{name} to restart"),
                _ => format!("{name} to become Ready"),
            })
        });
        let Some(what) = pending else {
            return Ok(());
        };
        rotation.operation.wait_for(what).await?;
    }
}
