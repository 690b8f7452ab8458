//! Decides which volumes hold an agent's data.

use crate::agent::{Agent, agent_container, runs_consul};
use crate::volumes::{claim_template_names, is_temporary, mount_at, mounts, volume_of};
use convene_consul::config::DEFAULT_DATA_DIR;
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::{Container, PodSpec, Volume, VolumeMount};
use std::path::Path;

/// A volume, and where the agent's container mounts it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MountedVolume<'a> {
    pub mount: &'a VolumeMount,
    /// `None` if the volume comes from one of the `volumeClaimTemplates`.
    pub volume: Option<&'a Volume>,
}

impl MountedVolume<'_> {
    /// Whether the volume outlives the Pod.
    pub fn is_persistent(self) -> bool {
        self.volume.is_none_or(|volume| !is_temporary(volume))
    }

    /// Returns the name of the volume's PVC in this Pod. `None` if it is another kind of volume.
    pub fn claim_name(self, pod: &str) -> Option<String> {
        match self.volume {
            None => Some(format!("{}-{pod}", self.mount.name)),
            Some(volume) => Some(volume.persistent_volume_claim.as_ref()?.claim_name.clone()),
        }
    }
}

/// The volumes that hold an agent's data. `None` stands for the container's writable layer.
#[derive(Debug)]
pub struct DataVolumes<'a> {
    /// Holds the data directory, with the node ID and convene's state file.
    pub directory: Option<MountedVolume<'a>>,
    /// Holds the Raft log and the snapshots. It is usually the same volume.
    pub raft: Option<MountedVolume<'a>>,
    /// Every PVC that the container mounts, whether or not it holds data.
    pub claims: Vec<MountedVolume<'a>>,
}

impl<'a> DataVolumes<'a> {
    /// Reads the agent in a StatefulSet's template.
    pub fn of(agent: &Agent<'a>, stateful_set: &StatefulSetSpec) -> Self {
        let data_dir = agent.data_dir.as_deref().map(Path::new);
        Self::new(agent.pod, agent.container, stateful_set, data_dir)
    }

    /// Reads the spec of a Pod, which lists all of its volumes.
    pub fn of_pod(pod: &'a PodSpec, container: &'a Container, data_dir: Option<&Path>) -> Self {
        Self::new(pod, container, &StatefulSetSpec::default(), data_dir)
    }

    /// If `data_dir` is unknown, assumes that the data is on a persistent volume: the one at the
    /// image's default directory, or else the first.
    fn new(
        pod: &'a PodSpec,
        container: &'a Container,
        stateful_set: &StatefulSetSpec,
        data_dir: Option<&Path>,
    ) -> Self {
        let templates = claim_template_names(stateful_set);
        let resolve = |mount: &'a VolumeMount| {
            let volume = if templates.contains(&mount.name) {
                None
            } else {
                Some(volume_of(pod, mount)?)
            };
            Some(MountedVolume { mount, volume })
        };
        let all = mounts(container).iter().filter_map(resolve);
        let [directory, raft] = match data_dir {
            Some(path) => [path, &path.join("raft")].map(|it| resolve(mount_at(container, it)?)),
            None => {
                let persistent = all.clone().filter(|it| it.is_persistent());
                [persistent.min_by_key(|it| it.mount.mount_path != DEFAULT_DATA_DIR); 2]
            }
        };
        Self {
            directory,
            raft,
            claims: all.filter(|it| it.claim_name("").is_some()).collect(),
        }
    }

    /// Returns each volume that holds data once, starting with that of the data directory.
    pub fn all(&self) -> impl Iterator<Item = MountedVolume<'a>> + use<'a> {
        let raft = self.raft.filter(|_| self.raft != self.directory);
        self.directory.into_iter().chain(raft)
    }

    /// Whether the Raft log outlives the Pod.
    pub fn keeps_raft_log(&self) -> bool {
        self.raft.is_some_and(MountedVolume::is_persistent)
    }

    /// Whether the node ID and convene's state file outlive the Pod.
    pub fn keeps_node_id(&self) -> bool {
        self.directory.is_some_and(MountedVolume::is_persistent)
    }
}

/// Returns the container of a StatefulSet's template that keeps its data in `directory`.
///
/// A sidecar may mount another volume at the same path. So the other containers count only if the
/// agent's container is unknown, or mounts nothing there.
pub fn data_container<'a>(
    stateful_set: &'a StatefulSetSpec,
    directory: &Path,
) -> Option<&'a Container> {
    let pod = stateful_set.template.spec.as_ref()?;
    let depth = |container: &Container| Some(mount_at(container, directory)?.mount_path.len());
    let agent = agent_container(pod, &claim_template_names(stateful_set));
    let others = pod.containers.iter().filter(|it| depth(it).is_some());
    agent
        .filter(|container| runs_consul(container) && depth(container).is_some())
        .or_else(|| others.max_by_key(|it| depth(it)))
        .or(agent)
}

/// Returns the name of the PVC that holds `directory` in a StatefulSet's Pod. `None` if the
/// directory is not on a PVC.
///
/// Cluster markers and state files record this PVC. It must stay the one at the data directory even
/// if the Raft log has its own, or upgraded servers would count as copies.
pub fn pvc_for_directory(
    stateful_set: &StatefulSetSpec,
    pod: &str,
    directory: &Path,
) -> Option<String> {
    let spec = stateful_set.template.spec.as_ref()?;
    let container = data_container(stateful_set, directory)?;
    let volumes = DataVolumes::new(spec, container, stateful_set, Some(directory));
    volumes.directory?.claim_name(pod)
}
