//! Finds the PVC that holds an agent's data.

use crate::agent::{agent_container, runs_consul};
use crate::volumes::{claim_template_names, is_templated, mount_at, volume_of};
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use std::path::Path;

/// Returns the name of the PVC that holds `directory` in a StatefulSet's Pod. `None` if the
/// directory is not on a PVC.
///
/// A sidecar may mount another volume at the same path. So the other containers count only if the
/// agent's container is unknown, or mounts nothing there.
pub fn pvc_for_directory(
    stateful_set: &StatefulSetSpec,
    pod: &str,
    directory: &Path,
) -> Option<String> {
    let spec = stateful_set.template.spec.as_ref()?;
    let mount = agent_container(spec, &claim_template_names(stateful_set))
        .filter(|container| runs_consul(container))
        .and_then(|container| mount_at(container, directory))
        .or_else(|| {
            spec.containers
                .iter()
                .filter_map(|container| mount_at(container, directory))
                .max_by_key(|mount| mount.mount_path.len())
        })?;
    if is_templated(stateful_set, mount) {
        return Some(format!("{}-{pod}", mount.name));
    }
    let source = volume_of(spec, mount)?.persistent_volume_claim.as_ref()?;
    Some(source.claim_name.clone())
}
