//! Finds the volume behind a path in a container.

use crate::environment::Environment;
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, Volume, VolumeMount};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The volume types whose content is deleted with the Pod.
const EPHEMERAL_VOLUME_TYPES: [&str; 8] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "projected",
    "secret",
];

/// A `subPathExpr` with a variable whose value the Pod does not show.
#[derive(Debug, PartialEq, Eq)]
pub struct UnresolvedSubPath(pub String);

pub fn mounts(container: &Container) -> &[VolumeMount] {
    container.volume_mounts.as_deref().unwrap_or_default()
}

/// Returns the innermost mount that contains `path`.
pub fn mount_at<'a>(container: &'a Container, path: &Path) -> Option<&'a VolumeMount> {
    mounts(container)
        .iter()
        .filter(|mount| path.starts_with(&mount.mount_path))
        .max_by_key(|mount| mount.mount_path.len())
}

/// Translates a path in a container into the volume's name and the path on that volume. `None` if
/// the path is on no volume, or depends on a `subPathExpr`.
pub fn locate<'a>(container: &'a Container, path: &Path) -> Option<(&'a str, PathBuf)> {
    let mount = mount_at(container, path).filter(|mount| mount.sub_path_expr.is_none())?;
    let root = Path::new(mount.sub_path.as_deref().unwrap_or_default());
    let relative_path = path.strip_prefix(&mount.mount_path).ok()?;
    Some((&mount.name, root.join(relative_path)))
}

/// Replaces a mount's `subPathExpr` with the `subPath` that it stands for in `container` of `pod`.
pub fn resolve_sub_path(
    mount: &VolumeMount,
    container: &Container,
    pod: &Pod,
) -> Result<VolumeMount, UnresolvedSubPath> {
    let mut mount = mount.clone();
    let Some(expression) = mount.sub_path_expr.take() else {
        return Ok(mount);
    };
    let mut environment = Environment::in_pod(container, pod);
    // The kubelet rejects an empty value, which would select the parent directory.
    environment
        .variables
        .retain(|_, value| value.as_deref() != Some(""));
    let path = environment.expand(&expression);
    if path.contains("$(") {
        return Err(UnresolvedSubPath(expression));
    }
    mount.sub_path = Some(path);
    Ok(mount)
}

/// Returns the volume of a mount. A template's `volumes` omit the `volumeClaimTemplates`.
pub fn volume_of<'a>(pod: &'a PodSpec, mount: &VolumeMount) -> Option<&'a Volume> {
    let mut volumes = pod.volumes.iter().flatten();
    volumes.find(|volume| volume.name == mount.name)
}

/// Returns the names of the `volumeClaimTemplates`.
pub fn claim_template_names(stateful_set: &StatefulSetSpec) -> Vec<String> {
    let templates = stateful_set.volume_claim_templates.iter().flatten();
    templates
        .filter_map(|template| template.metadata.name.clone())
        .collect()
}

/// Whether a volume is deleted with its Pod. A volume without a source is an `emptyDir`.
pub(crate) fn is_temporary(volume: &Volume) -> bool {
    let volume = json!(volume);
    let has_only_name = volume.as_object().is_some_and(|fields| fields.len() == 1);
    has_only_name
        || EPHEMERAL_VOLUME_TYPES
            .iter()
            .any(|kind| volume.get(kind).is_some())
}
