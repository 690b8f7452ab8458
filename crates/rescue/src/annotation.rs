//! Maintains the StatefulSet annotation that warns other operators of a rescue in progress, and
//! lets a later run resume it.

use super::action::Milestone;
use convene_doctor::cluster::{RescueRecord, View};
use convene_doctor::collect::view_of;
use convene_kubernetes::{Error, Kube};
use convene_report::Failure;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::jiff::SignedDuration;
use serde_json::{Value, json};

/// How long another operator's annotation can go without an update before it counts as abandoned.
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_secs(600);
/// The number of attempts to write the annotation, which conflicts with concurrent updates to the
/// StatefulSet.
const MAX_ATTEMPTS: usize = 5;

/// Records on the StatefulSet `name` who is rescuing the cluster, and the milestone of the action
/// about to run. If another operator's rescue is in progress, writes nothing and returns their
/// name.
pub async fn write(
    kube: &Kube,
    name: &str,
    milestone: Option<Milestone>,
) -> Result<Option<String>, Failure> {
    let mut attempts = 1;
    loop {
        match try_write(kube, name, milestone).await {
            Err(error) if attempts < MAX_ATTEMPTS && !error.is_forbidden() => attempts += 1,
            result => return Ok(result?),
        }
    }
}

async fn try_write(
    kube: &Kube,
    name: &str,
    milestone: Option<Milestone>,
) -> Result<Option<String>, Error> {
    let missing_error = Error::Missing {
        name: name.to_owned(),
    };
    let view = view_of(kube.get(name).await?.ok_or(missing_error)?);
    let mut record = view.rescue_record.clone().unwrap_or_default();
    if record.by != current_operator() && view.is_within(ABANDONED_AFTER, record.at) {
        return Ok(Some(record.by));
    }
    // Refresh the recorded update strategy, which the rescue restores when it resumes rollouts. The
    // strategy may have changed since an earlier run. While a rescue has paused rollouts, keep the
    // recorded original instead.
    if view.paused_strategy().is_none() {
        record.strategy = json!(view.objects.stateful_set.update_strategy);
    }
    (record.by, record.at) = (current_operator(), view.now);
    record.done.extend(milestone.map(Milestone::stored_name));
    let version = &view.objects.metadata.resource_version;
    // Annotation values are strings, so the record is stored as JSON text.
    patch(
        kube,
        &view,
        &json!(json!(record).to_string()),
        version.as_deref(),
    )
    .await?;
    Ok(None)
}

/// Restores the annotation to its `earlier` value, or removes it if `earlier` is `None`. Does
/// nothing if the current annotation belongs to another operator.
pub async fn restore(kube: &Kube, name: &str, earlier: Option<RescueRecord>) -> Result<(), Error> {
    let Some(view) = kube.get(name).await?.map(view_of) else {
        return Ok(());
    };
    if view
        .rescue_record
        .as_ref()
        .is_none_or(|record| record.by != current_operator())
    {
        return Ok(());
    }
    let earlier_json = earlier.map(|record| json!(record).to_string());
    patch(kube, &view, &json!(earlier_json), None).await
}

pub async fn remove(kube: &Kube, view: &View) -> Result<(), Error> {
    patch(kube, view, &Value::Null, None).await
}

/// Sets the annotation to `record`, or removes it if `record` is null. With a resource `version`,
/// fails if the StatefulSet has changed since that version.
async fn patch(
    kube: &Kube,
    view: &View,
    record: &Value,
    version: Option<&str>,
) -> Result<(), Error> {
    let metadata =
        json!({"resourceVersion": version, "annotations": {RescueRecord::ANNOTATION: record}});
    kube.patch::<StatefulSet>(&view.name, &json!({ "metadata": metadata }))
        .await
}

/// Returns `user@host` for this process.
fn current_operator() -> String {
    let user = std::env::var("USER").unwrap_or_else(|_| nix::unistd::getuid().to_string());
    let host = nix::unistd::gethostname().unwrap_or_default();
    format!("{user}@{}", host.to_string_lossy())
}
