//! Checks of the CronJob that saves backups: see deploy/components/backup.

use super::check::Finding;
use super::commands;
use convene_cluster::model::View;
use convene_report::Advice;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;
use serde_json::json;

/// How long a backup Job may run before it counts as failed, as in `deploy/components/backup`.
const RUN_TIMEOUT: SignedDuration = SignedDuration::from_mins(30);

/// Finds a CronJob that is suspended, or whose last run did not succeed.
pub fn backup_overdue(view: &View) -> Option<Finding> {
    view.objects
        .backups
        .items_or_empty()
        .iter()
        .find_map(|cron_job| {
            let object = format!("cronjob/{}", cron_job.name_any());
            if cron_job.spec.as_ref()?.suspend == Some(true) {
                let resume = commands::patch(view, &object, &json!({"spec": {"suspend": false}}));
                return Some(Finding::new(object, "the CronJob is suspended", resume));
            }
            let status = cron_job.status.as_ref()?;
            let last_scheduled_at = status.last_schedule_time.as_ref()?.0;
            let last_success_at = status.last_successful_time.as_ref().map(|time| time.0);
            let is_running = status.active.iter().flatten().next().is_some()
                && view.now.duration_since(last_scheduled_at) < RUN_TIMEOUT;
            if is_running || last_success_at >= Some(last_scheduled_at) {
                return None;
            }
            // The message refers to "this CronJob", because an earlier one may have saved backups.
            let last_backup = last_success_at
                .map_or("this CronJob has saved no backup yet".to_owned(), |time| {
                    format!("the last backup is from {time}")
                });
            Some(Finding::new(
                object,
                format!("the last run failed, and {last_backup}"),
                commands::backup_logs(view),
            ))
        })
}

/// Finds the backup volumes that Kubernetes deletes along with their PVCs. No annotation protects a
/// PVC from `kubectl apply --prune` or from the deletion of its namespace, so the fix changes the
/// reclaim policy.
pub fn backups_prunable(view: &View) -> Option<Finding> {
    let names: Vec<_> = view
        .objects
        .backup_volumes
        .iter()
        .filter(|volume| reclaim_policy(volume) == Some("Delete"))
        .map(ResourceExt::name_any)
        .collect();
    if names.is_empty() {
        return None;
    }
    let mut fix = Advice::default();
    for name in &names {
        fix.merge(commands::retain_volume(view, name));
    }
    let objects = Vec::from_iter(names.iter().map(|name| format!("pv/{name}")));
    Some(Finding::new(objects.join(" "), "", fix))
}

fn reclaim_policy(volume: &PersistentVolume) -> Option<&str> {
    let spec = volume.spec.as_ref()?;
    spec.persistent_volume_reclaim_policy.as_deref()
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;
    use k8s_openapi::api::batch::v1::CronJob;

    pub const CASES: &[CheckCase] = &[
        (
            "BackupOverdue",
            |view| add_backup_cron_job(view, json!({"lastSuccessfulTime": LONG_AGO})),
            |view| add_backup_cron_job(view, json!({"lastSuccessfulTime": NOW})),
        ),
        (
            "BackupOverdue",
            |view| add_backup_cron_job(view, json!({})),
            // The Job is still running.
            |view| add_backup_cron_job(view, json!({"active": [{"name": "consul-backup-1"}]})),
        ),
        (
            "BackupOverdue",
            |view| {
                add_backup_cron_job(view, json!({"lastSuccessfulTime": NOW}));
                known(&mut view.objects.backups)[0]
                    .spec
                    .as_mut()
                    .unwrap()
                    .suspend = Some(true);
            },
            // The first run has not been scheduled yet.
            |view| add_backup_cron_job(view, json!({"lastScheduleTime": null})),
        ),
    ];

    /// Adds a backup CronJob whose last run has just started.
    fn add_backup_cron_job(view: &mut View, status: Value) {
        let mut backup = typed(json!({
            "metadata": {"name": "consul-backup"},
            "spec": {"schedule": "@hourly", "jobTemplate": {}},
            "status": {"lastScheduleTime": JUST_NOW},
        }));
        merge::<CronJob>(&mut backup, &json!({ "status": status }));
        view.objects.backups = Known::Is(vec![backup]);
    }

    #[test]
    fn every_backup_volume_needs_the_retain_policy() {
        for (policies, expected) in [
            (["Delete", "Delete"], &["pv/a pv/b"][..]),
            (["Retain", "Delete"], &["pv/b"]),
            (["Retain", "Retain"], &[]),
        ] {
            let mut view = example_cluster(3);
            for (name, policy) in ["a", "b"].into_iter().zip(policies) {
                let spec = json!({"persistentVolumeReclaimPolicy": policy});
                let volume = json!({"metadata": {"name": name}, "spec": spec});
                view.objects.backup_volumes.push(typed(volume));
            }
            let objects = findings(&view).into_iter().map(|(check, finding)| {
                assert_eq!(check.reason, "ClaimsDeleted");
                finding.object
            });
            assert_eq!(Vec::from_iter(objects), expected);
        }
    }
}
