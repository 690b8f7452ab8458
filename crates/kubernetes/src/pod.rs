//! Accessors for Pod fields, and the labels and annotations that convene uses on Pods.

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition, PodSpec};
use kube::ResourceExt;
use std::net::IpAddr;
use std::time::SystemTime;

/// The label that a per-Pod Service selects on. A server sets it to `false` when it shuts down, so
/// that connections to the Service are refused instead of timing out.
pub const REACHABLE: &str = "convene.dev/reachable";
/// The Pod annotation that overrides `--auto-repair`.
pub const AUTO_REPAIR: &str = "convene.dev/auto-repair";
/// The label that Kubernetes adds to the Pods of a StatefulSet, and to no others.
pub const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
/// The annotation that overrides whether this Pod's server leaves the cluster on shutdown:
/// `always`, `never` or `auto`.
pub const LEAVE: &str = "convene.dev/leave";

/// Returns the Pod's IP addresses. A Pod has them as soon as its init containers run, even if its
/// phase is still `Pending`.
pub fn addresses(pod: &Pod) -> Vec<IpAddr> {
    let ips = pod
        .status
        .iter()
        .flat_map(|status| status.pod_ips.iter().flatten());
    ips.filter_map(|ip| ip.ip.parse().ok()).collect()
}

pub fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

/// Whether the Pod is in a terminal phase, so that none of its containers will restart.
pub fn has_terminated(pod: &Pod) -> bool {
    matches!(phase(pod), Some("Succeeded" | "Failed"))
}

/// Returns the statuses of the Pod's init containers, followed by those of its other containers.
pub fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| {
        let init = status.init_container_statuses.iter();
        init.chain(&status.container_statuses).flatten()
    })
}

/// Returns the latest start time among the Pod's running containers.
pub fn last_start(pod: &Pod) -> Option<SystemTime> {
    let containers = pod.status.as_ref()?.container_statuses.iter().flatten();
    containers
        .filter_map(|container| {
            container
                .state
                .as_ref()?
                .running
                .as_ref()?
                .started_at
                .as_ref()
        })
        .map(|started| started.0.into())
        .max()
}

pub fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

pub fn annotation<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    pod.annotations().get(name).map(String::as_str)
}

/// Returns the StatefulSet revision that the Pod was created from.
pub fn revision(pod: &Pod) -> Option<&str> {
    pod.labels()
        .get("controller-revision-hash")
        .map(String::as_str)
}

pub fn is_ready(pod: &Pod) -> bool {
    has_condition(pod, "Ready")
}

/// Whether the Pod has a condition of this type with the status True.
pub fn has_condition(pod: &Pod, type_: &str) -> bool {
    condition(pod, type_).is_some_and(|condition| condition.status == "True")
}

/// Returns the Pod's condition of this type, if it exists and is not True.
pub fn unmet_condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    condition(pod, type_).filter(|condition| condition.status != "True")
}

fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == type_)
}

/// Whether the Pod has a volume for this PVC.
pub fn mounts_pvc(pod: &PodSpec, claim: &str) -> bool {
    let volumes = pod.volumes.iter().flatten();
    let mut sources = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
    sources.any(|source| source.claim_name == claim)
}

/// Returns the names of the Secrets in a Pod's volumes.
pub fn mounted_secrets(pod: &PodSpec) -> impl Iterator<Item = &String> {
    pod.volumes.iter().flatten().flat_map(|volume| {
        let whole = volume.secret.iter().flat_map(|it| &it.secret_name);
        let sources = volume.projected.iter().flat_map(|it| &it.sources).flatten();
        whole.chain(sources.filter_map(|it| Some(&it.secret.as_ref()?.name)))
    })
}
