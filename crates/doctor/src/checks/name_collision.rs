//! Finds objects of the user's that have the name of the cluster marker or the restart lock.

use super::check::Finding;
use convene_cluster::model::{Server, View};
use convene_kubernetes::ownership::{MarkerOwnership, lock_collision};
use convene_kubernetes::stateful_set::{lock_name, marker_name};
use convene_pod::Form;

/// The names are harmless for servers without convene. A ConfigMap that already holds a marker is
/// reported regardless, because Kubernetes would delete the user's keys with the PVCs.
pub fn name_collision(view: &View) -> Option<Finding> {
    let uses_convene =
        view.objects.agent().form != Form::Plain || view.all_servers().any(Server::uses_convene);
    let (marker, lock) = (marker_name(&view.name), lock_name(&view.name));
    let marker_collision = view
        .objects
        .marker_ownership
        .filter(|ownership| uses_convene || *ownership == MarkerOwnership::Mixed)
        .and_then(|ownership| ownership.collision(&marker));
    let (object, collision) = match marker_collision {
        Some(collision) => (format!("configmap/{marker}"), collision),
        None if uses_convene && view.objects.has_foreign_lock => {
            (format!("lease/{lock}"), lock_collision(&lock))
        }
        None => return None,
    };
    Some(Finding::new(object, collision.problem, collision.fix))
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;
    use convene_kubernetes::ownership::MarkerOwnership::{Foreign, Mixed, Ours};

    pub const CASES: &[CheckCase] = &[
        (
            "NameCollision",
            |view| view.objects.marker_ownership = Some(Foreign),
            |view| view.objects.marker_ownership = Some(Ours),
        ),
        (
            "NameCollision",
            |view| view.objects.marker_ownership = Some(Mixed),
            |view| view.objects.marker_ownership = None,
        ),
    ];
}
