//! Checks of the applications that `convene sync` registers.

use super::check::Finding;
use crate::cluster::ClusterView;
use crate::cluster::objects::words;
use convene_kubernetes::pod::{annotation, is_over};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::collections::BTreeSet;

/// Finds Pods with annotations for Consul on nodes where neither `sync` nor katalog-sync runs.
pub fn not_synced(view: &ClusterView) -> Option<Finding> {
    let node = |pod: &Pod| pod.spec.as_ref()?.node_name.clone();
    let pods = || {
        view.objects
            .all_pods
            .seen()
            .iter()
            .filter(|pod| !is_over(pod))
    };
    let synced: BTreeSet<_> = pods()
        .filter(|pod| runs_sync(pod))
        .filter_map(node)
        .collect();
    let missing: Vec<_> = pods()
        .filter(|pod| is_annotated(pod) && node(pod).is_some_and(|node| !synced.contains(&node)))
        .collect();
    let first = missing.first()?;
    let nodes: BTreeSet<_> = missing
        .iter()
        .filter_map(|pod| Some(format!("node/{}", node(pod)?)))
        .collect();
    let (count, namespace, name) = (
        missing.len(),
        first.namespace().unwrap_or_default(),
        first.name_any(),
    );
    let details = format!("{count} Pods may be missing in Consul, such as {namespace}/{name}");
    let fix = "run clients with deploy/components/sync on these nodes. If the nodes have a taint, \
        add a toleration to the DaemonSet of the clients";
    Some(Finding::new(Vec::from_iter(nodes).join(" "), details, fix))
}

fn is_annotated(pod: &Pod) -> bool {
    let mut domains = ["convene.dev", "katalog-sync.wish.com"].into_iter();
    domains.any(|domain| annotation(pod, &format!("{domain}/service-names")).is_some())
}

fn runs_sync(pod: &Pod) -> bool {
    pod.spec
        .iter()
        .flat_map(|spec| &spec.containers)
        .any(|one| {
            words(one)
                .split_whitespace()
                .any(|word| word == "sync" || word.ends_with("katalog-sync-daemon"))
        })
}
