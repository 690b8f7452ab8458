//! Derives the state of a Job from the Job and its Pod.

use super::template::steps;
use convene_cluster::collect::redact::{redact_kubelet_message, redact_output};
use convene_kubernetes::pod::{container_statuses, unmet_condition};
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated, Pod};

/// The reasons for which a container waits once the kubelet has failed to get its image.
const IMAGE_ERRORS: [&str; 3] = ["ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"];

#[derive(Debug, PartialEq, Eq)]
pub enum JobState {
    /// What the Job is waiting for, as a phrase that follows "waiting for".
    Running(String),
    /// A step cannot start, for the given cause. Kubernetes would keep trying.
    ImageUnavailable(String),
    Succeeded,
    Failed(String),
}

impl JobState {
    /// The steps decide before the Job's conditions do, which Kubernetes sets seconds later.
    pub fn of(job: &Job, pod: Option<&Pod>) -> Self {
        if condition(job, "Complete").is_some() {
            return Self::Succeeded;
        }
        let state = match pod {
            Some(pod) => Self::of_steps(job, pod),
            None => Self::Running("Kubernetes to create the Job's Pod".to_owned()),
        };
        match (state, condition(job, "Failed")) {
            (Self::Running(_) | Self::ImageUnavailable(_), Some(failed)) => {
                Self::Failed(failed.message.clone().unwrap_or_default())
            }
            (state, _) => state,
        }
    }

    fn of_steps(job: &Job, pod: &Pod) -> Self {
        if let Some(condition) = unmet_condition(pod, "PodScheduled") {
            let why = condition.message.as_deref().unwrap_or_default();
            return Self::Running(format!("a node for the Job's Pod: {why}"));
        }
        for step in steps(job) {
            let (name, state) = (&step.name, step_state(pod, &step.name));
            if let Some(terminated) = &state.terminated {
                if terminated.exit_code == 0 {
                    continue;
                }
                return Self::Failed(format!("its step {name} failed: {}", cause(terminated)));
            }
            let waiting = state.waiting.unwrap_or_default();
            let message = waiting.message.as_deref().map(redact_kubelet_message);
            return match message {
                _ if waiting
                    .reason
                    .is_some_and(|it| IMAGE_ERRORS.contains(&&*it)) =>
                {
                    Self::ImageUnavailable(message.unwrap_or_default())
                }
                Some(message) => Self::Running(format!("the step {name}: {message}")),
                None => Self::Running(format!("the step {name}")),
            };
        }
        Self::Succeeded
    }

    pub fn has_finished(&self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed(_))
    }
}

/// Returns the state of a step's container, which is empty until the kubelet has reported one.
pub fn step_state(pod: &Pod, step: &str) -> ContainerState {
    let status = container_statuses(pod).find(|status| status.name == step);
    status.and_then(|it| it.state.clone()).unwrap_or_default()
}

/// Returns a script's last line, which is its error message, or else why it was killed.
fn cause(terminated: &ContainerStateTerminated) -> String {
    let reason = terminated.reason.as_deref().unwrap_or("Error");
    let last_line = (terminated.message.as_deref()).and_then(|log| log.trim().lines().last());
    match last_line {
        Some(line) if reason == "Error" && terminated.exit_code < 128 => redact_output(line),
        _ => format!("{reason}, exit code {}", terminated.exit_code),
    }
}

fn condition<'a>(job: &'a Job, type_: &str) -> Option<&'a JobCondition> {
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|it| it.type_ == type_ && it.status == "True")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::template::tests::job;
    use crate::fixtures::typed;
    use serde_json::{Value, json};
    use std::mem::discriminant;

    fn pod(first: &Value, last: &Value) -> Pod {
        let status = |name: &str, state: &Value| json!([{"name": name, "state": state, "image": "", "imageID": "", "ready": false, "restartCount": 0}]);
        typed(json!({"status": {
            "initContainerStatuses": status("test", first),
            "containerStatuses": status("last", last),
        }}))
    }

    #[test]
    fn job_succeeds_only_if_every_step_does() {
        let exited = |code: i32| json!({"terminated": {"exitCode": code}});
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        let (running, failed) = (
            JobState::Running(String::new()),
            JobState::Failed(String::new()),
        );
        let no_image = JobState::ImageUnavailable(String::new());
        for (pod, condition, expected) in [
            (None, "", &running),
            (Some(pod(&json!({"running": {}}), &json!({}))), "", &running),
            (
                Some(pod(&exited(0), &waiting("PodInitializing"))),
                "",
                &running,
            ),
            // The first failure of a pull may be temporary.
            (
                Some(pod(&waiting("ErrImagePull"), &json!({}))),
                "",
                &running,
            ),
            (
                Some(pod(&waiting("ImagePullBackOff"), &json!({}))),
                "",
                &no_image,
            ),
            (Some(pod(&exited(1), &json!({}))), "", &failed),
            (Some(pod(&exited(0), &exited(137))), "", &failed),
            (Some(pod(&exited(0), &exited(0))), "", &JobState::Succeeded),
            (
                Some(pod(&exited(0), &json!({"running": {}}))),
                "Failed",
                &failed,
            ),
            (None, "Failed", &failed),
            (None, "Complete", &JobState::Succeeded),
        ] {
            let mut job = job();
            job.status = typed(json!({"conditions": [{"type": condition, "status": "True"}]}));
            let state = JobState::of(&job, pod.as_ref());
            assert_eq!(
                discriminant(&state),
                discriminant(expected),
                "{state:?} {pod:?}"
            );
        }
    }
}
