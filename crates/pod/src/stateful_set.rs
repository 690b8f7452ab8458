//! Facts about the servers' StatefulSet as a whole.

use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The Role and the per-Pod Services cover at least this many replicas, to allow scaling up.
pub const MIN_COVERED_REPLICAS: usize = 5;

/// Whether Kubernetes creates each Pod without waiting for the previous one to be ready.
pub fn starts_in_parallel(spec: &StatefulSetSpec) -> bool {
    spec.pod_management_policy.as_deref() == Some("Parallel")
}

/// Whether HashiCorp's Helm chart has rendered the StatefulSet with this metadata.
pub fn is_hashicorps_chart(metadata: &ObjectMeta) -> bool {
    let chart = metadata.labels.as_ref().and_then(|it| it.get("chart"));
    chart.is_some_and(|name| name == "consul-helm")
}
