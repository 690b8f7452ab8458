//! Checks of the CronJob that saves backups: see deploy/components/backup.

use super::check::Finding;
use crate::cluster::ClusterState;
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;
use serde_json::json;

/// How long a Job may run, as in `deploy/components/backup`.
const RUN_TIMEOUT: SignedDuration = SignedDuration::from_mins(30);

/// Finds a CronJob that is suspended, or whose last run did not succeed.
pub fn backup_overdue(view: &ClusterState) -> Option<Finding> {
    view.objects
        .backups
        .items_or_empty()
        .iter()
        .find_map(|backup| {
            let object = format!("cronjob/{}", backup.name_any());
            if backup.spec.as_ref()?.suspend == Some(true) {
                let resume = view.patch(&object, &json!({"spec": {"suspend": false}}));
                return Some(Finding::new(object, "the CronJob is suspended", resume));
            }
            let status = backup.status.as_ref()?;
            let scheduled = status.last_schedule_time.as_ref()?.0;
            let success = status.last_successful_time.as_ref().map(|time| time.0);
            let is_running = status.active.iter().flatten().next().is_some()
                && view.now.duration_since(scheduled) < RUN_TIMEOUT;
            if is_running || success >= Some(scheduled) {
                return None;
            }
            // Backups from an earlier CronJob may still exist.
            let last = success.map_or("this CronJob has saved no backup yet".to_owned(), |time| {
                format!("the last backup is from {time}")
            });
            // The last log line of each container explains why its step failed.
            let logs = "logs -l app.kubernetes.io/name=consul,app.kubernetes.io/component=backup \
                    --all-containers --ignore-errors --prefix --tail=1";
            Some(Finding::new(
                object,
                format!("the last run failed, and {last}"),
                view.kubectl(logs),
            ))
        })
}

/// Finds backups on a volume that would be deleted with its PVC. No annotation prevents `kubectl`
/// from pruning the PVC.
pub fn backups_prunable(view: &ClusterState) -> Option<Finding> {
    let volume = view.objects.prunable_volume.as_ref()?;
    let policy = &volume.spec.as_ref()?.persistent_volume_reclaim_policy;
    let name = volume.name_any();
    let retain = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    let fix = format!(
        "# retain the volume even if its PVC is deleted\n{} patch pv {name} -p '{retain}'",
        view.plain_kubectl()
    );
    (policy.as_deref() == Some("Delete")).then(|| Finding::new(format!("pv/{name}"), "", fix))
}

#[cfg(test)]
pub(super) mod tests {
    use crate::problems::fixtures::*;
    use k8s_openapi::api::batch::v1::CronJob;

    pub const CASES: &[CheckCase] = &[
        (
            "BackupOverdue",
            |view| backup(view, json!({"lastSuccessfulTime": LONG_AGO})),
            |view| backup(view, json!({"lastSuccessfulTime": NOW})),
        ),
        (
            "BackupOverdue",
            |view| backup(view, json!({})),
            // The Job is still running.
            |view| backup(view, json!({"active": [{"name": "consul-backup-1"}]})),
        ),
        (
            "BackupOverdue",
            |view| {
                backup(view, json!({"lastSuccessfulTime": NOW}));
                known(&mut view.objects.backups)[0]
                    .spec
                    .as_mut()
                    .unwrap()
                    .suspend = Some(true);
            },
            // The first run has not been scheduled yet.
            |view| backup(view, json!({"lastScheduleTime": null})),
        ),
    ];

    /// Adds a backup CronJob whose last run has just started.
    fn backup(view: &mut ClusterState, status: Value) {
        let mut backup = typed(json!({
            "metadata": {"name": "consul-backup"},
            "spec": {"schedule": "@hourly", "jobTemplate": {}},
            "status": {"lastScheduleTime": JUST_NOW},
        }));
        merge::<CronJob>(&mut backup, &json!({ "status": status }));
        view.objects.backups = Known::Is(vec![backup]);
    }

    #[test]
    fn prunable_backups_need_retain_policy() {
        for (policy, expected) in [("Delete", &["ClaimsDeleted"][..]), ("Retain", &[])] {
            let mut view = deploy_server(3);
            let volume = json!({"spec": {"persistentVolumeReclaimPolicy": policy}});
            view.objects.prunable_volume = Some(typed(volume));
            assert_eq!(reasons(&view), expected);
        }
    }
}
