//! Finds the servers' PVCs, and checks whether the data directory is persistent.

use super::ServerSet;
use crate::values::{items, strings};
use convene_kubernetes::pod::EPHEMERAL_VOLUME_TYPES;
use serde_json::Value;
use std::path::Path;

impl ServerSet<'_> {
    /// Returns the names of the `volumeClaimTemplates` that the agent's container mounts.
    pub fn claim_templates(&self) -> Vec<&str> {
        let templates = items(&self.set["spec"]["volumeClaimTemplates"]);
        let names = templates.filter_map(|template| template["metadata"]["name"].as_str());
        names
            .filter(|name| self.mount_paths(name).next().is_some())
            .collect()
    }

    /// Returns the names of the PVCs that the agents in these Pods mount.
    pub fn claims(&self, pods: &[String]) -> Vec<String> {
        let templates = self.claim_templates().into_iter();
        let per_pod_claims =
            templates.flat_map(|template| pods.iter().map(move |pod| format!("{template}-{pod}")));
        let shared_claims = self
            .mounted_volumes()
            .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
        per_pod_claims
            .chain(shared_claims.map(str::to_owned))
            .collect()
    }

    /// Whether the data directory outlives the Pod. If its path is unknown, any persistent volume
    /// counts.
    pub fn has_persistent_data(&self) -> bool {
        let directory = self.data_directory();
        let holds_data_directory = |volume: &str| {
            self.mount_paths(volume).any(|path| {
                directory.is_none_or(|directory| Path::new(directory).starts_with(path))
            })
        };
        self.mounted_volumes()
            .filter(|volume| {
                EPHEMERAL_VOLUME_TYPES
                    .iter()
                    .all(|kind| volume[*kind].is_null())
            })
            .filter_map(|volume| volume["name"].as_str())
            .any(holds_data_directory)
            || self.claim_templates().into_iter().any(holds_data_directory)
    }

    fn mounted_volumes(&self) -> impl Iterator<Item = &Value> {
        let volumes = items(&self.set["spec"]["template"]["spec"]["volumes"]);
        volumes.filter(|volume| {
            let name = volume["name"].as_str().unwrap_or_default();
            self.mount_paths(name).next().is_some()
        })
    }

    /// Returns the paths at which the agent's container mounts a volume.
    fn mount_paths(&self, volume: &str) -> impl Iterator<Item = &str> {
        let mounts = items(&self.container()["volumeMounts"]);
        let mounts = mounts.filter(move |mount| mount["name"] == volume);
        mounts.map(|mount| mount["mountPath"].as_str().unwrap_or_default())
    }

    /// Returns the value of `-data-dir` if it is an absolute path.
    fn data_directory(&self) -> Option<&str> {
        let container = self.container();
        let words = ["command", "args"]
            .into_iter()
            .flat_map(|field| strings(&container[field]))
            .flat_map(str::split_whitespace);
        let mut words_from_flag =
            words.skip_while(|word| !word.trim_start_matches('-').starts_with("data-dir"));
        let flag = words_from_flag.next()?;
        let value = flag
            .split_once('=')
            .map_or_else(|| words_from_flag.next(), |(_, value)| Some(value))?;
        let value = value.trim_matches(['"', '\'', ';']);
        // Ignore anything but an absolute path, such as a variable reference.
        value.starts_with('/').then_some(value)
    }
}
