//! Previews or restores a backup, and never runs two restores at a time.

use super::job::{self, FinishedJob, Output};
use super::list::{BEFORE_RESTORE, Backup};
use super::template::{self, FETCH_STEP, PREVIEW, RESTORE, has_same_purpose};
use crate::operation::{Consent, Operation, REPEAT_PERIOD};
use crate::output::{print_next_steps, print_prose};
use convene_report::terminal::print;
use convene_report::{Advice, Code, Failure, Reason, advice, quoted};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use serde_json::json;

const JOB: &str = "consul-restore-now";
/// The label selector of the restore and preview Jobs, also of those that `kubectl` has created.
const SELECTOR: &str = "app.kubernetes.io/component=restore";
/// The annotation of a restore Job whose result no command has shown yet.
const UNREPORTED: &str = "convene.dev/unreported";

#[derive(Debug, Clone, Copy)]
pub struct RestoreRequest<'a> {
    /// The backup's name. Optional for a preview, which defaults to the latest backup.
    pub backup: Option<&'a str>,
    /// Restores only the KV entries with this prefix.
    pub keys: Option<&'a str>,
    pub consent: Consent,
}

pub async fn restore(
    mut operation: Operation,
    request: RestoreRequest<'_>,
) -> Result<Code, Failure> {
    let mut job = match request.consent {
        Consent::Given => template::job_from(&operation, RESTORE, JOB).await?,
        Consent::Missing => {
            template::job_from(&operation, PREVIEW, "consul-restore-preview-now").await?
        }
    };
    template::set_variable(&mut job, "BACKUP", request.backup.unwrap_or_default());
    template::set_variable(&mut job, "KEYS", request.keys.unwrap_or_default());
    let is_repeated =
        |earlier: &Job| request.consent == Consent::Given && has_same_purpose(earlier, &job);
    let mut unreported = None;
    for earlier in operation.kube.list::<Job>(SELECTOR, "").await? {
        if !template::is_from(&earlier, RESTORE) {
            continue;
        }
        if !job::has_finished(&operation.kube, &earlier).await? {
            job::announce_running(&earlier);
            if is_repeated(&earlier) {
                return finish(&mut operation, &earlier, request).await;
            }
            return Err(follow_other(&mut operation, &earlier).await?);
        }
        if is_repeated(&earlier) && is_unreported(&earlier, Timestamp::now()) {
            unreported = Some(earlier);
        }
    }
    if let Some(earlier) = unreported {
        print_prose(
            "The restore of an interrupted command has finished. To restore once more, run this \
             command again.",
        );
        job::announce_running(&earlier);
        return finish(&mut operation, &earlier, request).await;
    }
    if request.consent == Consent::Missing {
        return preview(&mut operation, &job, request).await;
    }
    print_prose(format!(
        "Plan: save the present data, and {}.",
        effect(request)
    ));
    job.annotations_mut()
        .insert(UNREPORTED.to_owned(), "true".to_owned());
    let job = job::start(&mut operation, &job).await?;
    finish(&mut operation, &job, request).await
}

fn is_unreported(job: &Job, now: Timestamp) -> bool {
    job.annotations().contains_key(UNREPORTED)
        && (job.creation_timestamp()).is_some_and(|time| now.duration_since(time.0) < REPEAT_PERIOD)
}

fn effect(request: RestoreRequest) -> String {
    let backup = request.backup.unwrap_or_default();
    match request.keys {
        Some(keys) => format!(
            "overwrite the KV entries under {} with those in {backup}",
            quoted(keys)
        ),
        None => format!("replace all data in Consul, including its ACL tokens, with {backup}"),
    }
}

/// Returns the command that restores `backup`, or the same keys of it.
fn command(operation: &Operation, backup: &str, request: RestoreRequest) -> String {
    let keys = (request.keys).map_or_default(|it| format!(" {}", quoted(&format!("--keys={it}"))));
    operation.command(&format!("backup restore {}{keys} --yes", quoted(backup)))
}

async fn preview(
    operation: &mut Operation,
    job: &Job,
    request: RestoreRequest<'_>,
) -> Result<Code, Failure> {
    let job = job::start(operation, job).await?;
    let finished = job::follow(operation, &job, Output::Log).await?;
    finished.result?;
    let backup = match request.backup {
        Some(backup) => backup,
        // `fetch.sh` has listed the backups, and fetched the last one.
        None => {
            let mut lines = finished.log.of_step(FETCH_STEP)?.iter();
            lines
                .rfind(|line| line.ends_with(".snap"))
                .map_or("NAME", String::as_str)
        }
    };
    let request = RestoreRequest {
        backup: Some(backup),
        ..request
    };
    print_prose(format!(
        "\nNothing was changed. To {}, run:",
        effect(request)
    ));
    print(format!("  {}", command(operation, backup, request)));
    Ok(Code::Negative)
}

/// Follows a restore that another command started, and returns the failure to exit with.
async fn follow_other(operation: &mut Operation, job: &Job) -> Result<Failure, Failure> {
    let finished = follow(operation, job).await?;
    let result = match finished.result {
        Ok(()) => "It has succeeded".to_owned(),
        Err(failure) => format!("Since then, {failure}"),
    };
    let message = format!(
        "this command has only followed the restore that was running. {result}. If you still need \
         your own, run the command again"
    );
    Ok(Failure::new(Reason::RestoreInProgress, message))
}

async fn follow(operation: &mut Operation, job: &Job) -> Result<FinishedJob, Failure> {
    let finished = job::follow(operation, job, Output::Log).await?;
    if job.annotations().contains_key(UNREPORTED) {
        let patch = json!({"metadata": {"annotations": {UNREPORTED: null}}});
        if let Err(error) = operation.kube.patch::<Job>(&job.name_any(), &patch).await {
            print_prose(format!(
                "The next run may report this result again: {error}"
            ));
        }
    }
    Ok(finished)
}

async fn finish(
    operation: &mut Operation,
    job: &Job,
    request: RestoreRequest<'_>,
) -> Result<Code, Failure> {
    let finished = follow(operation, job).await?;
    finished.result?;
    print_prose(format!("Restored {}.", request.backup.unwrap_or_default()));
    let lines = finished.log.of_step(FETCH_STEP).unwrap_or_default();
    let words = lines.iter().flat_map(|line| line.split(' '));
    let mut saved = words.filter_map(Backup::parse).map(|backup| backup.name);
    let mut steps = Vec::new();
    if request.keys.is_none() {
        steps.push(advice![
            "if the backup is from other servers, restart the clients: see \
             docs/applications.md#restart-the-clients"
        ]);
    }
    if let Some(saved) = saved.rfind(|name| name.starts_with(BEFORE_RESTORE)) {
        let undo = Advice::command(command(operation, saved, request));
        steps.push(undo.only_if("only to get the replaced data back:"));
    }
    print_next_steps(&steps.into_iter().collect());
    Ok(Code::Success)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{ago, typed};

    #[test]
    fn only_a_recent_unreported_job_stands_in_for_a_new_one() {
        for (annotation, age, expected) in [
            (UNREPORTED, 600, true),
            (UNREPORTED, 3600, false),
            ("a", 600, false),
        ] {
            let metadata =
                json!({"annotations": {annotation: "true"}, "creationTimestamp": ago(age)});
            assert_eq!(
                is_unreported(&typed(json!({"metadata": metadata})), ago(0)),
                expected
            );
        }
    }
}
