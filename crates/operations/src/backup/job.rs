//! Starts a Job, and follows it to its result.

use super::state::{JobState, step_state};
use super::template::{has_same_purpose, steps};
use crate::operation::Operation;
use crate::output::print_prose;
use convene_cluster::collect::redact::redact_output;
use convene_cluster::model::objects::format_selector;
use convene_kubernetes::{Error, Kube};
use convene_report::{Failure, Reason};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::collections::{BTreeMap, BTreeSet};

/// What to print of a Job that is followed, besides its progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    Log,
    Nothing,
}

/// A Job that has succeeded or failed.
pub struct FinishedJob {
    pub result: Result<(), Failure>,
    pub log: JobLog,
}

/// What has been read of the logs of a Job's steps.
#[derive(Default)]
pub struct JobLog {
    lines: BTreeMap<String, Vec<String>>,
    /// The steps whose log was read after they had exited.
    complete: BTreeSet<String>,
    last_error: Option<Error>,
}

impl JobLog {
    /// Returns a step's whole log.
    pub fn of_step(&self, step: &str) -> Result<&[String], Failure> {
        match (self.lines.get(step), &self.last_error) {
            (Some(lines), _) if self.complete.contains(step) => Ok(lines),
            (_, Some(error)) => Err(error.clone().into()),
            _ => Err(Failure::new(
                Reason::OperationUnfinished,
                "the Job's Pod was deleted before its log was read. Run the same command again",
            )),
        }
    }

    /// Reads the lines that the steps have added. A log that cannot be read does not change the
    /// Job's result.
    async fn update(&mut self, kube: &Kube, job: &Job, pod: &Pod, output: Output) {
        self.last_error = None;
        for step in steps(job).map(|step| &step.name) {
            let state = step_state(pod, step);
            let has_started = state.running.is_some() || state.terminated.is_some();
            if !has_started || self.complete.contains(step) {
                continue;
            }
            let log = match kube.whole_log(&pod.name_any(), step).await {
                Ok(log) => log,
                Err(error) => {
                    self.last_error = Some(error);
                    return;
                }
            };
            let lines = self.lines.entry(step.clone()).or_default();
            for line in log.iter().skip(lines.len()) {
                let line = redact_output(&line.text);
                if output == Output::Log {
                    print_prose(format!("  {step}: {line}"));
                }
                lines.push(line);
            }
            if state.terminated.is_some() {
                self.complete.insert(step.clone());
            }
        }
    }
}

/// Creates the Job in place of the last one of its name. If that one is still running for the same
/// purpose, as after an interrupted command, returns it instead.
pub async fn start(operation: &mut Operation, job: &Job) -> Result<Job, Failure> {
    let (kube, name) = (operation.kube.clone(), job.name_any());
    loop {
        if let Some(earlier) = kube.get::<Job>(&name).await? {
            if !has_finished(&kube, &earlier).await? {
                if has_same_purpose(&earlier, job) {
                    announce_running(&earlier);
                    return Ok(earlier);
                }
                print_prose(format!("An earlier Job {name} has to finish first."));
                if let Err(failure) = follow(operation, &earlier, Output::Nothing).await
                    && failure.reason != Reason::JobFailed
                {
                    return Err(failure);
                }
            }
            kube.delete(&earlier).await?;
        }
        if kube.write(job).await?
            && let Some(created) = kube.get::<Job>(&name).await?
        {
            print_prose(format!("Started the Job {name}."));
            return Ok(created);
        }
        operation
            .wait_for(format!("the earlier Job {name} to be deleted"))
            .await?;
    }
}

pub fn announce_running(job: &Job) {
    let since = job.creation_timestamp().map(|time| time.0);
    print_prose(format!(
        "Following the Job {}, which was started at {}.",
        job.name_any(),
        since.unwrap_or_default()
    ));
}

pub async fn has_finished(kube: &Kube, job: &Job) -> Result<bool, Error> {
    Ok(JobState::of(job, pod_of(kube, job).await?.as_ref()).has_finished())
}

/// Waits for the Job's result. Deletes a Job whose image is unavailable, because it would hold
/// the backups' volume, and a restore could start unexpectedly, much later.
pub async fn follow(
    operation: &mut Operation,
    job: &Job,
    output: Output,
) -> Result<FinishedJob, Failure> {
    let (kube, name) = (operation.kube.clone(), job.name_any());
    let mut log = JobLog::default();
    let result = loop {
        let (current, pod) = match tokio::try_join!(kube.get::<Job>(&name), pod_of(&kube, job)) {
            Ok((current, pod)) => (current.filter(|it| it.uid() == job.uid()), pod),
            Err(error) => {
                operation.wait_after(error).await?;
                continue;
            }
        };
        if let Some(pod) = &pod {
            log.update(&kube, job, pod, output).await;
        }
        match JobState::of(current.as_ref().unwrap_or(job), pod.as_ref()) {
            JobState::Succeeded => break Ok(()),
            JobState::Failed(why) => break Err(failed(&name, &format!("failed: {why}"))),
            _ if current.is_none() => {
                return Err(failed(&name, "was deleted, so its result is unknown"));
            }
            JobState::ImageUnavailable(why) => {
                kube.delete(job).await?;
                let problem = format!("was deleted, because an image is unavailable: {why}");
                return Err(failed(&name, &problem));
            }
            JobState::Running(what) => operation.wait_for(what).await?,
        }
    };
    if let Some(error) = &log.last_error {
        print_prose(format!("The Job's log is incomplete: {error}"));
    }
    Ok(FinishedJob { result, log })
}

fn failed(job: &str, problem: &str) -> Failure {
    Failure::new(Reason::JobFailed, format!("the Job {job} {problem}"))
}

/// Returns the Job's newest Pod. Its selector excludes the Pods of earlier Jobs of the same name.
async fn pod_of(kube: &Kube, job: &Job) -> Result<Option<Pod>, Error> {
    let Some(selector) = job.spec.as_ref().and_then(|spec| spec.selector.as_ref()) else {
        return Ok(None);
    };
    let pods = kube.list::<Pod>(&format_selector(selector), "").await?;
    Ok(pods
        .into_iter()
        .max_by_key(|pod| pod.creation_timestamp().map(|time| time.0)))
}
