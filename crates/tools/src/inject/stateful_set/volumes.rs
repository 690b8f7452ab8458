//! The volumes of a StatefulSet of Consul servers.

use super::Servers;
use crate::inject::values::{items, strings};
use convene_kubernetes::pod::TEMPORARY_VOLUMES;
use serde_json::Value;
use std::path::Path;

impl Servers<'_> {
    /// The volume claim templates that the container mounts.
    pub fn claim_templates(&self) -> Vec<&str> {
        let templates = items(&self.set["spec"]["volumeClaimTemplates"]);
        let names = templates.filter_map(|claim| claim["metadata"]["name"].as_str());
        names
            .filter(|name| self.mounts(name).next().is_some())
            .collect()
    }

    /// The PersistentVolumeClaims that the containers of these Pods mount.
    pub fn claims(&self, pods: &[String]) -> Vec<String> {
        let templates = self.claim_templates().into_iter();
        let of_pods =
            templates.flat_map(|claim| pods.iter().map(move |pod| format!("{claim}-{pod}")));
        let shared = self
            .mounted_volumes()
            .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
        of_pods.chain(shared.map(str::to_owned)).collect()
    }

    /// Whether the agent's data outlives the Pods. If the manifest does not show the data
    /// directory, any lasting volume may have it.
    pub fn keeps_data(&self) -> bool {
        let directory = self.data_directory();
        let has_data = |volume: &str| {
            self.mounts(volume).any(|path| {
                directory.is_none_or(|directory| Path::new(directory).starts_with(path))
            })
        };
        self.mounted_volumes()
            .filter(|volume| TEMPORARY_VOLUMES.iter().all(|kind| volume[*kind].is_null()))
            .filter_map(|volume| volume["name"].as_str())
            .any(has_data)
            || self.claim_templates().into_iter().any(has_data)
    }

    fn mounted_volumes(&self) -> impl Iterator<Item = &Value> {
        let volumes = items(&self.set["spec"]["template"]["spec"]["volumes"]);
        volumes.filter(|volume| {
            let name = volume["name"].as_str().unwrap_or_default();
            self.mounts(name).next().is_some()
        })
    }

    /// The paths at which the container mounts a volume.
    fn mounts(&self, volume: &str) -> impl Iterator<Item = &str> {
        let mounts = items(&self.container()["volumeMounts"]);
        let mounts = mounts.filter(move |mount| mount["name"] == volume);
        mounts.map(|mount| mount["mountPath"].as_str().unwrap_or_default())
    }

    /// The value of the flag `-data-dir`, if it is a path.
    fn data_directory(&self) -> Option<&str> {
        let container = self.container();
        let words = ["command", "args"]
            .into_iter()
            .flat_map(|field| strings(&container[field]))
            .flat_map(str::split_whitespace);
        let mut after =
            words.skip_while(|word| !word.trim_start_matches('-').starts_with("data-dir"));
        let flag = after.next()?;
        let value = flag
            .split_once('=')
            .map_or_else(|| after.next(), |(_, value)| Some(value))?;
        let value = value.trim_matches(['"', '\'', ';']);
        // The value may also be a variable.
        value.starts_with('/').then_some(value)
    }
}
