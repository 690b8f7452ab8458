//! How the StatefulSet controller treats a Pod during a rolling update.

use convene_kubernetes::pod::revision;
use convene_kubernetes::stateful_set::ordinals;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;

/// Whether the rolling update's `partition` keeps the Pod with this ordinal at its old revision.
pub fn is_below_partition(ordinal: u32, set: &StatefulSet) -> bool {
    let partition = set.spec.as_ref().and_then(|spec| {
        let strategy = spec.update_strategy.as_ref()?;
        u32::try_from(strategy.rolling_update.as_ref()?.partition?).ok()
    });
    let first_to_update = ordinals(set)
        .start
        .saturating_add(partition.unwrap_or_default());
    ordinal < first_to_update
}

/// Whether the Pod was created from the current template. The controller deletes the first Pod of a
/// rollout before it updates the status, so a status of an earlier generation proves nothing.
pub fn is_up_to_date(pod: &Pod, set: &StatefulSet) -> bool {
    set.status.as_ref().is_some_and(|status| {
        status.observed_generation == set.metadata.generation
            && status.update_revision.as_deref() == revision(pod)
    })
}
