//! Builds Jobs from the CronJobs of `deploy/components/backup`. Each container is one step.

use crate::operation::Operation;
use convene_report::{Failure, Reason};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Container, EnvVar, PodSpec};
use kube::api::ObjectMeta;
use kube::{Resource, ResourceExt};

/// The names of the CronJobs.
pub const BACKUP: &str = "consul-backup";
pub const RESTORE: &str = "consul-restore";
pub const PREVIEW: &str = "consul-restore-preview";
/// The step that restores a snapshot into a temporary Consul.
pub const TEST_STEP: &str = "test";
/// The step that lists and downloads backups.
pub const FETCH_STEP: &str = "fetch";

/// Builds a Job as `kubectl create job --from` does. The CronJob owns it, so a backup that succeeds
/// resolves the alert `ConsulBackupOverdue`.
pub async fn job_from(operation: &Operation, cron_job: &str, name: &str) -> Result<Job, Failure> {
    if !operation.may_be_own_chart() {
        return Err(unsupported(operation));
    }
    let cron_job = operation.kube.get::<CronJob>(cron_job).await?;
    cron_job
        .and_then(|cron_job| instantiate(cron_job, name))
        .ok_or_else(|| unsupported(operation))
}

/// Returns `None` for a CronJob that only has the same name as convene's.
fn instantiate(cron_job: CronJob, name: &str) -> Option<Job> {
    let owner = cron_job.controller_owner_ref(&())?;
    let template = cron_job.spec?.job_template;
    let mut job = Job {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            owner_references: Some(vec![owner]),
            ..template.metadata.unwrap_or_default()
        },
        spec: template.spec,
        status: None,
    };
    // The first failure is the result. A restore must never be retried.
    job.spec.as_mut()?.backoff_limit = Some(0);
    pod_spec(&mut job)?.restart_policy = Some("Never".to_owned());
    let is_ours = steps(&job).any(|step| step.name == TEST_STEP);
    is_ours.then_some(job)
}

fn unsupported(operation: &Operation) -> Failure {
    let fix = if operation.may_be_own_chart() {
        "To get them with convene's chart, set backup.enabled: see docs/backups.md#back-up. To \
         use a file instead"
    } else {
        "To use a file instead"
    };
    let message = format!(
        "{} lacks the backup Jobs of convene's chart. {fix}, run `{}` or `{}`",
        operation.servers.stateful_set_ref(),
        operation.command("snapshot save backup.snap"),
        operation.command("snapshot restore backup.snap")
    );
    Failure::new(Reason::SetupUnsupported, message)
}

pub fn is_from(job: &Job, cron_job: &str) -> bool {
    let mut owners = job.owner_references().iter();
    owners.any(|owner| owner.name == cron_job)
}

pub fn pod_spec(job: &mut Job) -> Option<&mut PodSpec> {
    job.spec.as_mut()?.template.spec.as_mut()
}

/// Returns a Job's steps in their order.
pub fn steps(job: &Job) -> impl Iterator<Item = &Container> {
    let pod = job.spec.iter().flat_map(|spec| &spec.template.spec);
    pod.flat_map(|pod| pod.init_containers.iter().flatten().chain(&pod.containers))
}

fn steps_mut(job: &mut Job) -> impl Iterator<Item = &mut Container> {
    pod_spec(job).into_iter().flat_map(|pod| {
        let init_containers = pod.init_containers.iter_mut().flatten();
        init_containers.chain(&mut pod.containers)
    })
}

pub fn set_image(job: &mut Job, step: &str, image: &str) {
    for step in steps_mut(job).filter(|it| it.name == step) {
        step.image = Some(image.to_owned());
    }
}

/// Sets an environment variable in every step.
pub fn set_variable(job: &mut Job, name: &str, value: &str) {
    for step in steps_mut(job) {
        let variables = step.env.get_or_insert_default();
        variables.retain(|variable| variable.name != name);
        variables.push(EnvVar {
            name: name.to_owned(),
            // Kubernetes would expand `$(NAME)`.
            value: Some(value.replace('$', "$$")),
            value_from: None,
        });
    }
}

/// Whether two Jobs were started for the same backup, keys and test image.
pub fn has_same_purpose(job: &Job, other: &Job) -> bool {
    purpose(job) == purpose(other)
}

fn purpose(job: &Job) -> Option<[Option<&str>; 3]> {
    let step = steps(job).find(|step| step.name == TEST_STEP)?;
    let variable = |name: &str| {
        let variable = step.env.iter().flatten().find(|it| it.name == name)?;
        variable.value.as_deref().filter(|value| !value.is_empty())
    };
    Some([step.image.as_deref(), variable("BACKUP"), variable("KEYS")])
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::fixtures::typed;
    use serde_json::json;

    fn cron_job(first_step: &str) -> CronJob {
        let pod =
            json!({"initContainers": [{"name": first_step}], "containers": [{"name": "last"}]});
        typed(json!({
            "metadata": {"name": RESTORE, "uid": "u"},
            "spec": {"schedule": "", "jobTemplate": {"spec": {"backoffLimit": 3, "template": {"spec": pod}}}},
        }))
    }

    pub fn job() -> Job {
        instantiate(cron_job(TEST_STEP), "job").unwrap()
    }

    #[test]
    fn job_belongs_to_its_cron_job_and_is_not_retried() {
        assert!(is_from(&job(), RESTORE) && !is_from(&job(), PREVIEW));
        assert_eq!(job().spec.unwrap().backoff_limit, Some(0));
        assert_eq!(instantiate(cron_job("other"), "job"), None);
    }

    #[test]
    fn variables_stay_text_and_distinguish_jobs() {
        let mut changed = job();
        set_variable(&mut changed, "KEYS", "");
        assert!(has_same_purpose(&changed, &job()));
        set_variable(&mut changed, "KEYS", "a/$(HOME)");
        assert!(!has_same_purpose(&changed, &job()));
        let values = steps(&changed).flat_map(|step| step.env.iter().flatten());
        let values = Vec::from_iter(values.map(|it| it.value.as_deref().unwrap()));
        assert_eq!(values, ["a/$$(HOME)"; 2]);
    }
}
