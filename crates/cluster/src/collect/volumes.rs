//! Reads the PersistentVolumes that outlive a PVC, or should. They are cluster-scoped, so many
//! operators may not read them. That is no error: such a volume is simply not reported.

use crate::model::View;
use crate::model::objects::Objects;
use crate::model::released::is_released;
use convene_kubernetes::Kube;
use convene_kubernetes::pod::mounts_pvc;
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use std::time::Duration;
use tokio::time::timeout;

/// The label that marks the backup PVC as one that should not be deleted.
const KEEP_LABEL: &str = "convene.dev/keep";
/// How long the list of all PersistentVolumes may delay a report during an outage.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Adds the `Released` volumes to `view`, if the cluster may need one of them.
pub async fn read_released(kube: &Kube, view: &mut View) {
    if !view.may_need_released_volumes() {
        return;
    }
    let list = kube.list_all_namespaces(|volume| is_released(&volume).then_some(volume));
    if let Ok(Ok(volumes)) = timeout(LIST_TIMEOUT, list).await {
        view.objects.retained_volumes = volumes;
    }
}

/// Returns the volumes that hold backups.
pub async fn read_backup_volumes(kube: &Kube, objects: &Objects) -> Vec<PersistentVolume> {
    let reads = objects
        .claims
        .items_or_empty()
        .iter()
        .filter(|claim| holds_backups(claim, objects))
        .filter_map(|claim| claim.spec.as_ref()?.volume_name.as_deref())
        .map(|name| kube.get_cluster_scoped::<PersistentVolume>(name));
    join_all(reads).await.into_iter().flatten().collect()
}

/// Whether a backup CronJob mounts the PVC, or it is the chart's, which outlives the CronJob.
fn holds_backups(claim: &PersistentVolumeClaim, objects: &Objects) -> bool {
    claim.labels().contains_key(KEEP_LABEL)
        || objects
            .backups
            .items_or_empty()
            .iter()
            .filter_map(|cron_job| cron_job.spec.as_ref()?.job_template.spec.as_ref())
            .filter_map(|job| job.template.spec.as_ref())
            .any(|pod| mounts_pvc(pod, &claim.name_any()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::typed;
    use crate::model::Known;
    use serde_json::json;

    #[test]
    fn backup_pvc_is_labeled_or_mounted_by_the_cron_job() {
        let volume = json!({"name": "backup", "persistentVolumeClaim": {"claimName": "own"}});
        let job = json!({"template": {"spec": {"containers": [], "volumes": [volume]}}});
        let cron_job = json!({"spec": {"schedule": "@hourly", "jobTemplate": {"spec": job}}});
        let objects = Objects {
            backups: Known::Is(vec![typed(cron_job)]),
            ..Objects::default()
        };
        for (metadata, expected) in [
            (json!({"name": "old", "labels": {KEEP_LABEL: "true"}}), true),
            (json!({"name": "own"}), true),
            (json!({"name": "data-consul-server-0"}), false),
        ] {
            let claim = typed(json!({ "metadata": metadata }));
            assert_eq!(holds_backups(&claim, &objects), expected, "{metadata}");
        }
    }
}
