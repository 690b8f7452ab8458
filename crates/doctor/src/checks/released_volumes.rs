//! The check for a retained volume that could end an outage without losing a write.

use super::check::Finding;
use convene_cluster::model::View;

/// Finds the `Released` volumes with a server's latest data. The fix has no command, because it
/// deletes PVCs and has to wait between its steps.
pub fn volume_released(view: &View) -> Option<Finding> {
    let (objects, details): (Vec<_>, Vec<_>) = view
        .released_volumes()
        .iter()
        .map(|volume| {
            let details = format!("{} has the data of {}", volume.name, volume.server);
            (format!("pv/{}", volume.name), details)
        })
        .unzip();
    if objects.is_empty() {
        return None;
    }
    Some(Finding::new(
        objects.join(" "),
        details.join("\n"),
        "get these volumes back first, because a rescue can lose the writes on them: \
         docs/runbook.md#get-a-retained-volume-back",
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::causes;
    use crate::checks::fixtures::*;
    use k8s_openapi::api::core::v1::PersistentVolume;

    /// Returns a cluster without a leader, in which `pv-1` has outlived the PVC of server 1.
    pub fn with_released_volume() -> View {
        let mut view = example_cluster(3);
        lose_leader(&mut view);
        view.objects.log_claims = [("old".to_owned(), "consul-server-1".to_owned())].into();
        view.objects.retained_volumes = vec![typed(json!({
            "metadata": {"name": "pv-1"},
            "spec": {"claimRef": {"namespace": "default", "name": "data-consul-server-1", "uid": "old"}},
            "status": {"phase": "Released"},
        }))];
        view
    }

    fn patch_volume(view: &mut View, change: Value) {
        merge::<PersistentVolume>(&mut view.objects.retained_volumes[0], &change);
    }

    #[test]
    fn volume_is_named_but_is_no_cause_that_stops_a_rescue() {
        let view = with_released_volume();
        assert_eq!(reported_checks(&view), ["VolumeReleased", "NoLeader"]);
        assert_eq!(findings(&view)[0].1.object, "pv/pv-1");
        assert!(causes(&view).is_empty());
    }

    #[test]
    fn volume_is_named_without_permission_to_list_pvcs() {
        let mut view = with_released_volume();
        view.objects.claims = Known::default();
        assert!(reported_checks(&view).contains(&"VolumeReleased"));
    }

    #[test]
    fn other_volumes_are_not_named() {
        let cases: [(&str, ViewMutation); 7] = [
            ("a leader exists", |view| {
                view.servers = example_cluster(3).servers
            }),
            ("a leader may exist", make_all_unreachable),
            ("the volume of an earlier replacement", |view| {
                patch_volume(view, json!({"spec": {"claimRef": {"uid": "older"}}}))
            }),
            ("another namespace", |view| {
                patch_volume(view, json!({"spec": {"claimRef": {"namespace": "other"}}}))
            }),
            ("the volume is in use", |view| {
                patch_volume(view, json!({"status": {"phase": "Bound"}}))
            }),
            ("the marker is unreadable", |view| {
                view.objects.log_claims.clear()
            }),
            ("the volumes cannot be listed", |view| {
                view.objects.retained_volumes.clear()
            }),
        ];
        let named: Vec<_> = cases
            .into_iter()
            .filter(|(_, change)| {
                reported_checks(&changed(with_released_volume(), change))
                    .contains(&"VolumeReleased")
            })
            .map(|(case, _)| case)
            .collect();
        assert_eq!(named, [""; 0]);
    }
}
