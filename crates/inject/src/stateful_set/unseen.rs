//! Reports the ConfigMaps that configure the agent but are missing from the manifest.

use super::ServerSet;
use crate::values::{items, references};
use convene_consul::config::entrypoint::LOCAL_CONFIG;
use convene_pod::volumes::mounts;
use std::collections::BTreeSet;
use std::path::Path;

impl ServerSet<'_> {
    pub(super) fn unseen_config_warning(&self) -> Option<String> {
        let names = Vec::from_iter(self.unseen_config_maps());
        (!names.is_empty()).then(|| {
            format!(
                "this manifest lacks the ConfigMap {}, so the agent's ACLs, ports and join \
                 addresses went unchecked: add it to the input",
                names.join(" and ")
            )
        })
    }

    pub(super) fn unseen_config_maps(&self) -> BTreeSet<&str> {
        if self.agent.has_all_config {
            return BTreeSet::new();
        }
        let container = self.container();
        items(&self.pod()["volumes"])
            .filter(|volume| {
                mounts(self.agent.container).iter().any(|mount| {
                    volume["name"] == *mount.name && self.may_load_from(mount.mount_path.as_ref())
                })
            })
            .chain(items(&container["envFrom"]))
            .chain(items(&container["env"]).filter(|variable| variable["name"] == LOCAL_CONFIG))
            .flat_map(|source| references(source, "configMap"))
            .filter(|name| self.sibling("ConfigMap", name).is_none())
            .collect()
    }

    /// Whether the agent may load config files from a mount, as opposed to a CA bundle, say.
    fn may_load_from(&self, mount_path: &Path) -> bool {
        !self.agent.has_all_flags
            || (self.agent.config_paths().iter())
                .any(|path| path.starts_with(mount_path) || mount_path.parent() == Some(path))
    }
}
