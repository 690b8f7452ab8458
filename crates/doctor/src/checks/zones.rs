//! Checks whether a zone failure would lose quorum, and inspects the rules that spread the servers.

use super::check::Finding;
use super::commands;
use super::manifests::cluster_size;
use convene_cluster::model::{Server, View};
use convene_consul::quorum::is_majority;
use convene_kubernetes::zones::{ZONE, constraint};
use convene_report::advice;
use k8s_openapi::api::core::v1::{Node, PodAntiAffinity, PodSpec};
use kube::ResourceExt;
use serde_json::json;
use std::collections::BTreeSet;

/// The topology key for spreading Pods across nodes.
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
/// The number of zones needed to survive a zone failure. With fewer zones, one of them always holds
/// at least half of the servers.
const ENOUGH_ZONES: usize = 3;

/// Returns the Pods' anti-affinity, which is empty if they have none.
pub fn anti_affinity(pod: &PodSpec) -> PodAntiAffinity {
    let affinity = pod.affinity.clone().unwrap_or_default();
    affinity.pod_anti_affinity.unwrap_or_default()
}

/// Whether the Pods have a topology spread constraint or a preferred anti-affinity for this
/// topology key.
pub fn prefers_spread(pod: &PodSpec, topology_key: &str) -> bool {
    let mut constraints = pod.topology_spread_constraints.iter().flatten();
    let preferred = anti_affinity(pod).preferred_during_scheduling_ignored_during_execution;
    constraints.any(|rule| rule.topology_key == topology_key)
        || preferred
            .iter()
            .flatten()
            .any(|rule| rule.pod_affinity_term.topology_key == topology_key)
}

/// Whether any rule, required or preferred, spreads the Pods by this topology key.
pub fn spreads(pod: &PodSpec, topology_key: &str) -> bool {
    let required = anti_affinity(pod).required_during_scheduling_ignored_during_execution;
    prefers_spread(pod, topology_key)
        || required
            .iter()
            .flatten()
            .any(|rule| rule.topology_key == topology_key)
}

/// Returns a node or zone whose failure would lose quorum, and the servers in it. `place_of`
/// returns a server's node or zone.
pub fn single_point_of_failure(
    view: &View,
    place_of: fn(&Server) -> Option<&String>,
) -> Option<(&String, Vec<&str>)> {
    let replicas = cluster_size(view);
    view.servers.iter().filter_map(place_of).find_map(|place| {
        let servers = view.server_names_where(|server| place_of(server) == Some(place));
        let count = servers.len();
        // A place with exactly half of the servers is not reported, because moving one server may
        // not help. The `EvenServers` check covers that case.
        let is_too_many =
            count > 1 && 2 * count != replicas && !is_majority(replicas - count, replicas);
        is_too_many.then_some((place, servers))
    })
}

/// Reports a zone whose failure would lose quorum, if the servers could be spread over enough zones
/// to avoid that.
pub fn same_zone(view: &View) -> Option<Finding> {
    let zones: BTreeSet<_> = view
        .objects
        .nodes
        .items_or_empty()
        .iter()
        .filter(|node| is_eligible_node(view, node))
        .filter_map(|node| node.labels().get(ZONE))
        .collect();
    if zones.len() < ENOUGH_ZONES || view.servers.len() < ENOUGH_ZONES {
        return None;
    }
    let (zone, servers) = single_point_of_failure(view, |server| server.zone.as_ref())?;
    let rule = constraint(&view.objects.stateful_set().selector);
    let move_advice = "a volume cannot move between zones. While all servers are healthy, \
                       replace the volume of one server in this zone: \
                       docs/runbook.md#a-disk-or-node-is-permanently-lost";
    let fix = if spreads(view.objects.pod_spec(), ZONE) {
        move_advice.into()
    } else {
        let patch = commands::patch_template(
            view,
            &json!({"spec": {"topologySpreadConstraints": [rule]}}),
        );
        let chart_advice = format!("add to server.topologySpreadConstraints: {rule}");
        advice![
            commands::helm_fix_or(view, &chart_advice, patch),
            move_advice
        ]
    };
    Some(Finding::new(
        format!("zone/{zone}"),
        servers.join(" and "),
        fix,
    ))
}

/// Whether the servers could be scheduled on a node. Tainted nodes are assumed to be reserved for
/// other workloads.
fn is_eligible_node(view: &View, node: &Node) -> bool {
    let spec = node.spec.clone().unwrap_or_default();
    let mut selector = view.objects.pod_spec().node_selector.iter().flatten();
    spec.taints
        .iter()
        .flatten()
        .all(|taint| taint.effect == "PreferNoSchedule")
        && selector.all(|(key, value)| node.labels().get(key) == Some(value))
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;

    pub const CASES: &[CheckCase] = &[
        (
            "SameZone",
            |view| set_zones(view, &["a", "a", "b", "c"]),
            |view| set_zones(view, &["a", "b", "c", "a"]),
        ),
        (
            "SameZone",
            |view| set_zones(view, &["a", "a", "a", "b", "c"]),
            // With two zones, one always holds a majority.
            |view| set_zones(view, &["a", "a", "b"]),
        ),
    ];

    /// Adds one node per entry in `zones`, and places the servers on the first ones.
    fn set_zones(view: &mut View, zones: &[&str]) {
        let node = |(number, zone): (usize, &&str)| {
            let labels = json!({"kubernetes.io/os": "linux", "topology.kubernetes.io/zone": zone});
            typed(json!({"metadata": {"name": format!("node{number}"), "labels": labels}}))
        };
        view.objects.nodes = Known::Is(zones.iter().enumerate().map(node).collect());
        for (server, zone) in view.servers.iter_mut().zip(zones) {
            server.zone = Some((*zone).to_owned());
        }
    }
}
