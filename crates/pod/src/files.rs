//! Lists the files that ConfigMaps and Secrets put into a container.

use crate::environment::find_config_map;
use crate::volumes::{mount_at, mounts, volume_of};
use k8s_openapi::api::core::v1::{ConfigMap, Container, KeyToPath, PodSpec, VolumeMount};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The contents of a directory or a mount, as far as the manifest shows them.
#[derive(Default)]
pub struct Listing<'a> {
    /// The files by their path in the container. The content is `None` if it is unknown.
    pub files: BTreeMap<PathBuf, Option<&'a str>>,
    /// Whether a Secret, or a ConfigMap that is not at hand, may add files.
    pub is_partial: bool,
    /// Whether the volume is of a kind that containers can write to.
    pub is_writable: bool,
}

impl<'a> Listing<'a> {
    /// Lists the file at `path`, or the files directly in the directory at `path`.
    pub fn at(path: &Path, pod: &PodSpec, container: &Container, maps: &'a [ConfigMap]) -> Self {
        let mut listing =
            mount_at(container, path).map_or_default(|mount| Self::of_mount(mount, pod, maps));
        // A single file can be mounted into the directory.
        for mount in mounts(container) {
            let file = Path::new(&mount.mount_path);
            if file.parent() == Some(path) {
                let content = Self::of_mount(mount, pod, maps).files.remove(file);
                listing.files.insert(file.to_owned(), content.flatten());
            }
        }
        listing
            .files
            .retain(|file, _| file == path || file.parent() == Some(path));
        listing
    }

    pub fn of_mount(mount: &VolumeMount, pod: &PodSpec, maps: &'a [ConfigMap]) -> Self {
        let mut listing = Self::default();
        let volume = volume_of(pod, mount);
        if let Some(source) = volume.and_then(|volume| volume.config_map.as_ref()) {
            listing.add(mount, find_config_map(maps, &source.name), &source.items);
        } else if let Some(source) = volume.and_then(|volume| volume.secret.as_ref()) {
            listing.add(mount, None, &source.items);
        } else if let Some(projected) = volume.and_then(|volume| volume.projected.as_ref()) {
            for source in projected.sources.iter().flatten() {
                if let Some(source) = &source.config_map {
                    listing.add(mount, find_config_map(maps, &source.name), &source.items);
                } else if let Some(source) = &source.secret {
                    listing.add(mount, None, &source.items);
                }
            }
        } else {
            listing.is_writable = true;
        }
        listing.is_partial |= mount.sub_path_expr.is_some();
        listing
    }

    /// Adds the files of one source. `map` is `None` if the source's content is unknown.
    fn add(
        &mut self,
        mount: &VolumeMount,
        map: Option<&'a ConfigMap>,
        items: &Option<Vec<KeyToPath>>,
    ) {
        let data = map.and_then(|map| map.data.as_ref());
        let mut keys_and_paths: Vec<_> = items
            .iter()
            .flatten()
            .map(|item| (&item.key, &item.path))
            .collect();
        if keys_and_paths.is_empty() {
            self.is_partial |= map.is_none_or(|map| map.binary_data.is_some());
            keys_and_paths.extend(data.into_iter().flatten().map(|(key, _)| (key, key)));
        }
        for (key, path) in keys_and_paths {
            let sub_path = mount.sub_path.as_deref().unwrap_or_default();
            if let Ok(path) = Path::new(path).strip_prefix(sub_path) {
                let content = data.and_then(|data| data.get(key)).map(String::as_str);
                self.files
                    .insert(Path::new(&mount.mount_path).join(path), content);
            }
        }
    }
}
