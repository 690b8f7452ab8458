//! Maintains the StatefulSet annotation that warns other operators of a rescue in progress, and
//! lets a later run resume it.

use super::action::Milestone;
use convene_cluster::collect::fetch_view;
use convene_cluster::model::{RescueRecord, View};
use convene_kubernetes::{Error, Kube};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::json;
use std::collections::BTreeSet;

/// How long another operator's annotation can go without an update before it counts as abandoned.
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_secs(600);
/// The number of attempts to write the annotation, which conflicts with concurrent updates to the
/// StatefulSet.
const MAX_ATTEMPTS: usize = 5;

/// Another operator's rescue that is in progress.
pub struct OtherRescue {
    pub operator: String,
    /// When it counts as abandoned, unless it takes another step.
    pub expiry: Timestamp,
}

/// Records on the StatefulSet `name` who is rescuing the cluster, the `emptied` servers, and the
/// milestone of the action about to run. Writes nothing if it returns another operator's rescue.
pub async fn write(
    kube: &Kube,
    name: &str,
    milestone: Option<Milestone>,
    emptied: &BTreeSet<String>,
) -> Result<Option<OtherRescue>, Error> {
    retry(async || {
        let missing_error = Error::Missing {
            name: name.to_owned(),
        };
        let view = fetch_view(kube, name).await?.ok_or(missing_error)?;
        let mut record = view.rescue_record.clone().unwrap_or_default();
        let is_locked = !record.released && view.is_within(ABANDONED_AFTER, record.at);
        if is_locked && record.by != current_operator() {
            return Ok(Some(OtherRescue {
                operator: record.by,
                expiry: record
                    .at
                    .saturating_add(ABANDONED_AFTER)
                    .unwrap_or(record.at),
            }));
        }
        // Refresh the recorded update strategy, which the rescue restores when it resumes rollouts.
        // The strategy may have changed since an earlier run. While a rescue has paused rollouts,
        // keep the recorded original instead.
        if view.paused_strategy().is_none() {
            record.strategy = json!(view.objects.manifest.json().get("updateStrategy"));
        }
        (record.by, record.at) = (current_operator(), view.now);
        record.released = false;
        record.done.extend(milestone.map(Milestone::stored_name));
        record.emptied.clone_from(emptied);
        let version = &view.objects.metadata.resource_version;
        patch(kube, &view, Some(record), version.as_deref()).await?;
        Ok(None)
    })
    .await
}

async fn retry<T>(update: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
    let mut attempts = 1;
    loop {
        match update().await {
            Err(error) if attempts < MAX_ATTEMPTS && !error.is_forbidden() => attempts += 1,
            result => return result,
        }
    }
}

/// Updates the `emptied` servers between two steps, if the annotation is this operator's.
pub async fn update_emptied(
    kube: &Kube,
    name: &str,
    emptied: &BTreeSet<String>,
) -> Result<(), Error> {
    let Some((view, mut record)) = read_own(kube, name).await? else {
        return Ok(());
    };
    record.emptied.clone_from(emptied);
    patch(kube, &view, Some(record), None).await
}

/// Lets other operators take over immediately, if the annotation is this operator's. The rest of
/// the record stays, because they resume from it.
pub async fn release(kube: &Kube, name: &str) -> Result<(), Error> {
    retry(async || {
        let Some((view, mut record)) = read_own(kube, name).await? else {
            return Ok(());
        };
        record.released = true;
        let version = view.objects.metadata.resource_version.as_deref();
        patch(kube, &view, Some(record), version).await
    })
    .await
}

/// Reads the StatefulSet and its annotation. `None` unless the annotation is this operator's.
async fn read_own(kube: &Kube, name: &str) -> Result<Option<(View, RescueRecord)>, Error> {
    let Some(view) = fetch_view(kube, name).await? else {
        return Ok(None);
    };
    let record = view.rescue_record.clone();
    Ok(record
        .filter(|record| record.by == current_operator())
        .map(|record| (view, record)))
}

/// Restores the annotation to its `earlier` value, or removes it if `earlier` is `None`. Does
/// nothing if the current annotation belongs to another operator.
pub async fn restore(kube: &Kube, name: &str, earlier: Option<RescueRecord>) -> Result<(), Error> {
    let Some((view, _)) = read_own(kube, name).await? else {
        return Ok(());
    };
    patch(kube, &view, earlier, None).await
}

pub async fn remove(kube: &Kube, view: &View) -> Result<(), Error> {
    patch(kube, view, None, None).await
}

/// Sets the annotation to `record`, or removes it if `record` is `None`. With a resource `version`,
/// fails if the StatefulSet has changed since that version.
async fn patch(
    kube: &Kube,
    view: &View,
    record: Option<RescueRecord>,
    version: Option<&str>,
) -> Result<(), Error> {
    // Annotation values are strings, so the record is stored as JSON text.
    let record = record.map(|record| json!(record).to_string());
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
