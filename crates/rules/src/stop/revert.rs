//! Detects that convene is being removed from the StatefulSet, as by `helm rollback`.
//!
//! The server then returns at its Pod's IP. Gossip would reject that address for a minute or more,
//! unless the server has left. A needless leave costs a voter and the server's sessions, so this
//! rule does not fire:
//!
//! - if the Pod or the template cannot be read;
//! - if convene is only in the Pod's image, as with HashiCorp's chart, because the template's
//!   image may contain it too;
//! - if the template still has convene, or the label of the per-Pod Services, as after the
//!   runbook's patch to start without convene;
//! - if the next Pod will equal this one, because a partition holds the rollout back, or because
//!   the template has not changed.
//!
//! If an admission webhook adds convene to the Pods, every rollout looks like a revert.

use crate::rollout::{is_below_partition, is_up_to_date};
use convene_kubernetes::pod::REACHABLE;
use convene_kubernetes::stateful_set::ordinals;
use convene_pod::{Agent, Form, Image, running_containers};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, PodTemplateSpec};

/// Whether `pod` visibly uses convene, and its replacement will not.
pub(super) fn is_convene_removed(pod: &Pod, ordinal: u32, set: &StatefulSet) -> bool {
    let (Some(pod_spec), Some(set_spec)) = (&pod.spec, &set.spec) else {
        return false;
    };
    containers_with_convene(pod_spec).any(|container| Image::of(container).name != "consul-convene")
        && is_plain(&set_spec.template)
        && !is_below_partition(ordinal, set)
        && !is_up_to_date(pod, set)
}

/// Whether all other Pods have been replaced, as seen by a Pod that is being replaced itself. A
/// status of an earlier generation proves nothing.
pub fn is_last_to_be_replaced(set: &StatefulSet) -> bool {
    let replaced = set
        .status
        .as_ref()
        .filter(|status| status.observed_generation == set.metadata.generation)
        .and_then(|status| usize::try_from(status.updated_replicas?).ok());
    replaced.unwrap_or_default() + 1 >= ordinals(set).len()
}

fn containers_with_convene(pod: &PodSpec) -> impl Iterator<Item = &Container> {
    running_containers(pod).filter(|container| Agent::read(pod, container, &[]).form != Form::Plain)
}

fn is_plain(template: &PodTemplateSpec) -> bool {
    let labels = template
        .metadata
        .as_ref()
        .and_then(|metadata| metadata.labels.as_ref());
    labels.is_none_or(|labels| !labels.contains_key(REACHABLE))
        && template
            .spec
            .as_ref()
            .is_some_and(|pod| containers_with_convene(pod).next().is_none())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    #[test]
    fn server_is_the_last_only_once_the_status_counts_all_others() {
        for (replicas, observed_generation, updated, expected) in [
            (3, 2, Some(2), true),
            (3, 2, Some(1), false),
            (3, 2, None, false),
            (3, 1, Some(3), false),
            (5, 2, Some(2), false),
            (1, 1, Some(1), true),
        ] {
            let set = json!({
                "metadata": {"generation": 2},
                "spec": {"replicas": replicas},
                "status": {"observedGeneration": observed_generation, "updatedReplicas": updated},
            });
            let is_last = super::is_last_to_be_replaced(&from_value(set.clone()).unwrap());
            assert_eq!(is_last, expected, "{set}");
        }
    }
}
