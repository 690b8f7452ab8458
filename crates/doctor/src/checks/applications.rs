//! Checks of the applications that `convene sync` registers.

use super::check::Finding;
use super::commands;
use convene_cluster::model::View;
use convene_cluster::model::other_pods::{has_service_annotation, runs_sync};
use convene_cluster::model::slow::{SETTLE_TIME, has_failed_to_start};
use convene_kubernetes::pod::{container_statuses, has_terminated, is_ready};
use convene_report::advice;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::collections::BTreeSet;

/// Whether a Pod has just been deleted or created, and none of its containers has failed to start.
fn is_being_replaced(view: &View, pod: &Pod) -> bool {
    let metadata = &pod.metadata;
    let is_recent = [&metadata.deletion_timestamp, &metadata.creation_timestamp]
        .into_iter()
        .flatten()
        .any(|time| view.is_within(SETTLE_TIME, time.0));
    is_recent && !container_statuses(pod).any(has_failed_to_start)
}

/// Whether a Pod is Ready, and its client is not known to fail its readiness probe.
fn is_working(view: &View, pod: &Pod) -> bool {
    let unjoined = &view.objects.unjoined_clients;
    is_ready(pod) && pod.uid().is_none_or(|uid| !unjoined.contains(&uid))
}

/// Finds Pods with Consul service annotations on nodes that have no working Pod of `sync` or
/// katalog-sync.
pub fn not_synced(view: &View) -> Option<Finding> {
    let node_of = |pod: &Pod| pod.spec.as_ref()?.node_name.clone();
    let active_pods = || {
        view.objects
            .all_pods
            .items_or_empty()
            .iter()
            .filter(|pod| !has_terminated(pod))
    };
    let nodes_with_sync: BTreeSet<_> = active_pods()
        .filter(|pod| runs_sync(pod) && (is_working(view, pod) || is_being_replaced(view, pod)))
        .filter_map(node_of)
        .collect();
    let unsynced_pods: Vec<_> = active_pods()
        .filter(|pod| {
            has_service_annotation(pod)
                && node_of(pod).is_some_and(|node| !nodes_with_sync.contains(&node))
        })
        .collect();
    let example = unsynced_pods.first()?;
    let nodes: BTreeSet<_> = unsynced_pods
        .iter()
        .filter_map(|pod| Some(format!("node/{}", node_of(pod)?)))
        .collect();
    let (count, namespace, name) = (
        unsynced_pods.len(),
        example.namespace().unwrap_or_default(),
        example.name_any(),
    );
    let details =
        format!("{count} Pods may not be registered in Consul, such as {namespace}/{name}");
    let fix = match active_pods().find(|pod| runs_sync(pod) && node_of(pod) == node_of(example)) {
        Some(pod) => advice![
            "find out why the Pod that registers them is not Ready, or fails its readiness probe",
            commands::describe_client(view, &pod.namespace().unwrap_or_default(), &pod.name_any())
        ],
        None => "run clients with deploy/components/sync on these nodes. If the nodes are \
                 tainted or full, give the client DaemonSet a toleration or a PriorityClass"
            .into(),
    };
    Some(Finding::new(Vec::from_iter(nodes).join(" "), details, fix))
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;
    use k8s_openapi::api::core::v1::Pod;

    pub const CASES: &[CheckCase] = &[
        (
            "NotSynced",
            |view| set_application_pods(view, "node2"),
            |view| set_application_pods(view, "node1"),
        ),
        (
            "NotSynced",
            |view| set_unready_client(view, LONG_AGO, "PodInitializing"),
            |view| set_unready_client(view, JUST_NOW, "PodInitializing"),
        ),
        (
            "NotSynced",
            |view| set_unready_client(view, JUST_NOW, "ImagePullBackOff"),
            |view| {
                set_unready_client(view, LONG_AGO, "PodInitializing");
                let deletion = json!({"metadata": {"deletionTimestamp": JUST_NOW}});
                merge(&mut known(&mut view.objects.all_pods)[0], &deletion);
            },
        ),
        (
            "NotSynced",
            |view| set_unjoined_client(view, "client"),
            |view| set_unjoined_client(view, "other"),
        ),
    ];

    fn set_unjoined_client(view: &mut View, uid: &str) {
        set_application_pods(view, "node1");
        known(&mut view.objects.all_pods)[0].metadata.uid = Some("client".to_owned());
        view.objects.unjoined_clients.insert(uid.to_owned());
    }

    fn set_unready_client(view: &mut View, created: &str, reason: &str) {
        set_application_pods(view, "node1");
        let container = json!({"name": "sync", "state": {"waiting": {"reason": reason}}});
        let change = json!({
            "metadata": {"creationTimestamp": created},
            "status": {"conditions": [], "containerStatuses": [container]},
        });
        merge(&mut known(&mut view.objects.all_pods)[0], &change);
    }

    /// Sets up two Pods with annotations for Consul, `web-1` on node1 and `web-2` on `other_node`.
    /// `convene sync` runs only on node1.
    fn set_application_pods(view: &mut View, other_node: &str) {
        let pod = |name: &str, node: &str, change: Value| {
            let mut pod = typed::<Pod>(json!({
                "metadata": {"name": name, "namespace": "shop"}, "spec": {"nodeName": node, "containers": []},
                "status": {"conditions": [{"type": "Ready", "status": "True"}]},
            }));
            merge(&mut pod, &change);
            pod
        };
        let service_annotation = |domain: &str| json!({"metadata": {"annotations": {format!("{domain}/service-names"): "web"}}});
        *known(&mut view.objects.all_pods) = vec![
            pod(
                "client",
                "node1",
                json!({"spec": {"containers": [{"name": "sync", "image": "convene", "args": ["sync"]}]}}),
            ),
            pod(
                "unrelated",
                other_node,
                json!({"spec": {"containers": [{"name": "sync", "image": "rclone", "args": ["sync"]}]}}),
            ),
            pod("web-1", "node1", service_annotation("convene.dev")),
            pod(
                "web-2",
                other_node,
                service_annotation("katalog-sync.wish.com"),
            ),
        ];
    }
}
