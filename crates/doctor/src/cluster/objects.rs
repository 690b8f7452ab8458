//! The Kubernetes objects related to the servers, and the Consul configuration that can be inferred
//! from their manifest.

use super::known::Known;
use crate::agent::settings::data_dir_from_hcl_flags;
use convene_consul::config::{DEFAULT_DATA_DIR, SERVER_PORT};
use convene_kubernetes::LogLine;
use convene_kubernetes::ownership::MarkerOwnership;
use convene_kubernetes::pod::EPHEMERAL_VOLUME_TYPES;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{
    Container, Event, Node, PersistentVolume, PersistentVolumeClaim,
    PersistentVolumeClaimVolumeSource, Pod, PodSpec, Service, Volume, VolumeMount,
};
use k8s_openapi::api::networking::v1::{Ingress, NetworkPolicy};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::Role;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use serde_json::json;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

/// The images that run Consul even if the manifest has no command.
const CONSUL_IMAGES: [&str; 3] = ["consul", "consul-enterprise", "consul-convene"];
/// The arguments that Consul's image uses if the manifest has none.
const DEFAULT_ARGS: [&str; 4] = ["agent", "-dev", "-client", "0.0.0.0"];

/// The servers' StatefulSet, and the related objects that checks and commands need.
#[derive(Debug, Clone, Default)]
pub struct Objects {
    /// The StatefulSet's metadata. `stateful_set`, `pod_spec` and `container` are parts of the
    /// StatefulSet too.
    pub metadata: ObjectMeta,
    pub stateful_set: StatefulSetSpec,
    pub pod_spec: PodSpec,
    /// The container that runs the agent.
    pub container: Container,
    /// The data directory that a running agent uses. `None` if no agent could be inspected.
    pub data_dir: Option<String>,
    /// The StatefulSet's warning Events, oldest first.
    pub warning_events: Known<Vec<Event>>,
    /// The Service that the StatefulSet names as its `serviceName`.
    pub headless: Known<Option<Service>>,
    pub claims: Known<Vec<PersistentVolumeClaim>>,
    pub policies: Known<Vec<NetworkPolicy>>,
    pub storage_classes: Known<Vec<StorageClass>>,
    /// The Pod of deploy/components/secure, which creates the cluster's tokens and certificates.
    pub consul_secure_pod: Option<Pod>,
    /// The last ten minutes of the log of `consul_secure_pod`.
    pub consul_secure_log: Vec<LogLine>,
    /// Whether the namespace has a LimitRange. `None` if that is unknown.
    pub has_limit_range: Option<bool>,
    /// Whose data the ConfigMap with the cluster marker's name holds. `None` if it is missing or
    /// unreadable.
    pub marker_ownership: Option<MarkerOwnership>,
    // Only `doctor` collects the fields below.
    /// Whether another program's Lease is known to have the name of the restart lock.
    pub has_foreign_lock: bool,
    pub services: Known<Vec<Service>>,
    pub ingresses: Known<Vec<Ingress>>,
    pub budgets: Known<Vec<PodDisruptionBudget>>,
    pub roles: Known<Vec<Role>>,
    pub nodes: Known<Vec<Node>>,
    /// Pods in all namespaces, for checking client agents and applications that should be
    /// registered.
    pub all_pods: Known<Vec<Pod>>,
    /// The CronJobs that back up the cluster.
    pub backups: Known<Vec<CronJob>>,
    /// The backup volume, if `kubectl apply --prune` manages its PVC.
    pub prunable_volume: Option<PersistentVolume>,
}

impl Objects {
    /// Fills in the fields that can be derived from the StatefulSet alone.
    pub fn of(object: StatefulSet) -> Self {
        let mut stateful_set = object.spec.unwrap_or_default();
        stateful_set.service_name.take_if(|name| name.is_empty());
        let pod_spec = stateful_set.template.spec.clone().unwrap_or_default();
        let templates = stateful_set.volume_claim_templates.iter().flatten();
        let claims: Vec<_> = templates.map(ResourceExt::name_any).collect();
        let mut container = consul_container(&pod_spec, &claims);
        if joined_command(&container).is_empty() && has_official_image(&container) {
            container.args = Some(DEFAULT_ARGS.map(str::to_owned).to_vec());
        }
        Self {
            metadata: object.metadata,
            stateful_set,
            pod_spec,
            container,
            ..Self::default()
        }
    }

    /// Returns the value of the StatefulSet's label with this name, or else of its annotation.
    pub fn label_or_annotation(&self, name: &str) -> Option<&str> {
        [&self.metadata.labels, &self.metadata.annotations]
            .into_iter()
            .find_map(|all| Some(all.as_ref()?.get(name)?.as_str()))
    }

    pub fn pod_labels(&self) -> BTreeMap<String, String> {
        let metadata = self.stateful_set.template.metadata.clone();
        metadata
            .and_then(|metadata| metadata.labels)
            .unwrap_or_default()
    }

    /// The label selector of the server Pods, in `kubectl` syntax.
    pub fn selector(&self) -> String {
        let labels = self.stateful_set.selector.match_labels.iter().flatten();
        labels
            .map(|(key, value)| format!("{key}={value}"))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Returns the names of the StatefulSet's `volumeClaimTemplates`.
    pub fn claim_templates(&self) -> impl Iterator<Item = String> {
        let templates = self.stateful_set.volume_claim_templates.iter().flatten();
        templates.map(ResourceExt::name_any)
    }

    /// Returns the value of a flag in the container's command, which may be a script.
    pub fn flag(&self, name: &str) -> Option<String> {
        let command = joined_command(&self.container);
        let (_, after) = command.split_once(name)?;
        after
            .trim_start_matches(['=', ' '])
            .trim_start_matches(['"', '\''])
            .split([' ', '\n', '"', '\'', ';'])
            .next()
            .map(str::to_owned)
    }

    /// Returns Consul's data directory, from a running agent or else from the manifest.
    pub fn data_directory(&self) -> Option<String> {
        // The entrypoint of Consul's image adds `-data-dir` with `DEFAULT_DATA_DIR`. A command that
        // runs `consul agent` itself bypasses that entrypoint.
        let uses_image_entrypoint = has_official_image(&self.container)
            && !joined_command(&self.container).contains("consul agent");
        let container = &self.container;
        let words = container.command.iter().chain(&container.args).flatten();
        // `-hcl` overrides `-data-dir`.
        let hcl_data_dir = data_dir_from_hcl_flags(words.map(String::as_str));
        self.data_dir
            .clone()
            .or(hcl_data_dir)
            .or(match self.flag("-data-dir") {
                // Accept only an absolute path, because the value may be an unexpanded variable.
                Some(directory) => directory.starts_with('/').then_some(directory),
                None => uses_image_entrypoint.then(|| DEFAULT_DATA_DIR.to_owned()),
            })
    }

    /// Returns the Pod spec that the StatefulSet controller would create for a server.
    pub fn pod_spec_of(&self, server: &str) -> PodSpec {
        let mut spec = self.pod_spec.clone();
        spec.hostname = Some(server.to_owned());
        spec.subdomain.clone_from(&self.stateful_set.service_name);
        let volumes = spec.volumes.get_or_insert_default();
        for name in self.claim_templates() {
            volumes.retain(|volume| volume.name != name);
            volumes.push(Volume {
                persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                    claim_name: format!("{name}-{server}"),
                    read_only: None,
                }),
                name,
                ..Volume::default()
            });
        }
        spec
    }

    /// Returns the mount and volume that hold the data directory. If the directory is unknown,
    /// falls back to a persistent volume: the one mounted at the image's default directory, or else
    /// the first.
    pub fn data_volume(&self, pod: &PodSpec) -> Option<(VolumeMount, Volume)> {
        let mounts_with_volumes =
            self.container
                .volume_mounts
                .iter()
                .flatten()
                .filter_map(|mount| {
                    let volume = pod
                        .volumes
                        .iter()
                        .flatten()
                        .find(|volume| volume.name == mount.name)?;
                    Some((mount.clone(), volume.clone()))
                });
        match self.data_directory() {
            Some(data_dir) => mounts_with_volumes
                .filter(|(mount, _)| Path::new(&data_dir).starts_with(&mount.mount_path))
                .max_by_key(|(mount, _)| mount.mount_path.len()),
            None => mounts_with_volumes
                .filter(|(_, volume)| !is_temporary(volume))
                .min_by_key(|(mount, _)| mount.mount_path != DEFAULT_DATA_DIR),
        }
    }

    /// Like [`Self::data_directory`], but always returns a path, for use in a command. Falls back
    /// to the data volume's mount path, and then to the image's default directory.
    pub fn data_path(&self) -> String {
        self.data_directory()
            .or_else(|| Some(self.data_volume(&self.pod_spec_of(""))?.0.mount_path))
            .unwrap_or(DEFAULT_DATA_DIR.to_owned())
    }

    /// Whether the agent runs with `-dev`, and so writes nothing to disk.
    pub fn is_in_memory(&self) -> bool {
        joined_command(&self.container)
            .split_whitespace()
            .any(|word| word == "-dev")
    }

    /// Whether the servers' data outlives their Pods.
    pub fn keeps_data(&self) -> bool {
        let volume = self.data_volume(&self.pod_spec_of(""));
        !self.is_in_memory() && volume.is_some_and(|(_, volume)| !is_temporary(&volume))
    }
}

/// Whether a volume is deleted with its Pod.
pub fn is_temporary(volume: &Volume) -> bool {
    let volume = json!(volume);
    EPHEMERAL_VOLUME_TYPES
        .iter()
        .any(|kind| volume.get(kind).is_some())
}

/// Returns the name of a volume's PVC if it ends with the server's name. Any other PVC may be
/// shared with other servers.
pub fn dedicated_claim(volume: &Volume, server: &str) -> Option<String> {
    let name = &volume.persistent_volume_claim.as_ref()?.claim_name;
    name.ends_with(server).then(|| name.clone())
}

/// Returns a container's command and arguments from the manifest, in one line.
pub fn joined_command(container: &Container) -> String {
    let words = container.command.iter().chain(&container.args).flatten();
    words.map(String::as_str).collect::<Vec<_>>().join(" ")
}

/// Returns the container that most likely runs the agent. A sidecar can use Consul's image too, for
/// example to save snapshots. `claims` are the names of the StatefulSet's claim templates.
pub fn consul_container(pod: &PodSpec, claims: &[String]) -> Container {
    let best = (pod.containers.iter())
        .filter(|container| runs_consul(container))
        .min_by_key(|container| Reverse(agent_score(container, claims)));
    best.or(pod.containers.first()).cloned().unwrap_or_default()
}

/// Counts the hints that a container runs the agent.
fn agent_score(container: &Container, claims: &[String]) -> usize {
    let command = joined_command(container);
    let starts_agent = command.split_whitespace().any(|word| word == "agent")
        && !command.contains("snapshot agent");
    let mut mounts = container.volume_mounts.iter().flatten();
    let mut ports = container.ports.iter().flatten();
    let hints = [
        // Without a command, the image starts an agent.
        starts_agent || command.is_empty(),
        mounts.any(|mount| claims.contains(&mount.name) || mount.mount_path == DEFAULT_DATA_DIR),
        ports.any(|port| port.container_port == i32::from(SERVER_PORT)),
        container.name == "consul",
    ];
    hints.into_iter().filter(|hint| *hint).count()
}

/// Whether a container uses Consul's image or appears to start an agent.
pub fn runs_consul(container: &Container) -> bool {
    let command = joined_command(container);
    let image = container.image.as_deref().unwrap_or_default();
    has_consul_image_name(container)
        || command.contains("agent") && (command.contains("consul") || image.contains("consul"))
}

/// Whether the container uses the official Consul image or a mirror of it. Bitnami's image has the
/// same name but different defaults.
fn has_official_image(container: &Container) -> bool {
    has_consul_image_name(container) && !json!(container).to_string().contains("bitnami")
}

fn has_consul_image_name(container: &Container) -> bool {
    CONSUL_IMAGES.contains(&image(container).0)
}

/// Returns the last path segment of a container's image name, and its tag.
pub fn image(container: &Container) -> (&str, Option<&str>) {
    let image = container.image.as_deref().unwrap_or_default();
    let name = image.rsplit('/').next().unwrap_or_default();
    let name = name.split('@').next().unwrap_or_default();
    name.split_once(':')
        .map_or((name, None), |(name, tag)| (name, Some(tag)))
}
