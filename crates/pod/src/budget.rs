//! The selector of the servers' PodDisruptionBudget.

use crate::discovery::{pod_labels, selects};
use convene_kubernetes::pod::POD_NAME_LABEL;
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};

/// Restricts a selector to the Pods of StatefulSets. If a budget with `maxUnavailable` also selects
/// the Pod of a Job or a DaemonSet, Kubernetes cannot count the replicas, and allows no eviction.
pub fn only_stateful_pods(mut selector: LabelSelector) -> LabelSelector {
    let requirement = LabelSelectorRequirement {
        key: POD_NAME_LABEL.to_owned(),
        operator: "Exists".to_owned(),
        values: None,
    };
    let expressions = selector.match_expressions.get_or_insert_default();
    if !expressions.contains(&requirement) {
        expressions.push(requirement);
    }
    selector
}

/// Whether a selector matches the StatefulSet's Pod with this name.
pub fn selects_pod(selector: &LabelSelector, stateful_set: &StatefulSetSpec, pod: &str) -> bool {
    let mut labels = pod_labels(stateful_set);
    labels.insert(POD_NAME_LABEL.to_owned(), pod.to_owned());
    selects(selector, &labels)
}
