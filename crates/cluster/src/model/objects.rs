//! The Kubernetes objects related to the servers, and the Consul configuration that can be inferred
//! from their manifest.

use super::known::Known;
use super::manifest::Manifest;
use convene_consul::config::DEFAULT_DATA_DIR;
use convene_kubernetes::LogLine;
use convene_kubernetes::ownership::MarkerOwnership;
use convene_kubernetes::pod::mounts_pvc;
use convene_pod::checks::data_in_image_volume;
use convene_pod::discovery::{Labels, pod_labels, target_port};
use convene_pod::volumes::claim_template_names;
use convene_pod::{Agent, DataVolumes, MountedVolume, init_container, running_containers};
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{
    Container, Event, Node, PersistentVolume, PersistentVolumeClaim, Pod, PodSpec, Service,
    ServicePort,
};
use k8s_openapi::api::networking::v1::{Ingress, NetworkPolicy};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::Role;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use kube::ResourceExt;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The servers' StatefulSet, and the related objects that checks and commands need.
#[derive(Debug, Clone, Default)]
pub struct Objects {
    /// The StatefulSet's metadata.
    pub metadata: ObjectMeta,
    pub manifest: Manifest,
    /// The data directory of a running or waiting server. `None` if none could be inspected.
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
    /// Why that log could not be read, although its Pod is running.
    pub consul_secure_log_error: Option<String>,
    /// Whether the namespace has a LimitRange. `None` if that is unknown.
    pub has_limit_range: Option<bool>,
    /// Whose data the ConfigMap with the cluster marker's name holds. `None` if it is missing or
    /// unreadable.
    pub marker_ownership: Option<MarkerOwnership>,
    /// The UIDs of the PVCs whose servers have left the cluster, according to the cluster marker.
    pub released_claims: BTreeSet<String>,
    /// The server whose latest log the cluster marker places on a PVC, by the UID of that PVC.
    pub log_claims: BTreeMap<String, String>,
    /// The PersistentVolumes of all namespaces that have outlived their PVCs. Empty unless the
    /// cluster may need one, and they can be listed.
    pub retained_volumes: Vec<PersistentVolume>,
    // Only `doctor` collects the fields below.
    /// Whether another program's Lease is known to have the name of the restart lock.
    pub has_foreign_lock: bool,
    pub services: Known<Vec<Service>>,
    pub ingresses: Known<Vec<Ingress>>,
    pub budgets: Known<Vec<PodDisruptionBudget>>,
    pub roles: Known<Vec<Role>>,
    pub nodes: Known<Vec<Node>>,
    /// The Pods in all namespaces that run Consul or `sync`, or that should be registered.
    pub all_pods: Known<Vec<Pod>>,
    /// The UIDs of the Ready Pods of `sync` whose client fails its readiness probe.
    pub unjoined_clients: BTreeSet<String>,
    /// Why the probe of some client could not be run.
    pub client_probe_error: Option<String>,
    /// The CronJobs that back up the cluster.
    pub backups: Known<Vec<CronJob>>,
    /// The volumes that hold backups, as far as they can be read.
    pub backup_volumes: Vec<PersistentVolume>,
}

impl Objects {
    /// Fills in the fields that can be derived from the StatefulSet alone.
    pub fn of(object: StatefulSet) -> Self {
        Self {
            metadata: object.metadata,
            manifest: Manifest::of(object.spec.unwrap_or_default()),
            ..Self::default()
        }
    }

    pub fn stateful_set(&self) -> &StatefulSetSpec {
        &self.manifest.spec
    }

    pub fn pod_spec(&self) -> &PodSpec {
        &self.manifest.pod_spec
    }

    /// Returns the container that runs the agent, with its image's default arguments if it has none.
    pub fn container(&self) -> &Container {
        &self.manifest.container
    }

    /// Returns the value of the StatefulSet's label with this name, or else of its annotation.
    pub fn label_or_annotation(&self, name: &str) -> Option<&str> {
        [&self.metadata.labels, &self.metadata.annotations]
            .into_iter()
            .find_map(|all| Some(all.as_ref()?.get(name)?.as_str()))
    }

    pub fn is_hashicorps_chart(&self) -> bool {
        convene_pod::is_hashicorps_chart(&self.metadata)
    }

    /// Whether the manifest runs convene by its path, as after `convene inject`. With the combined
    /// image, the manifest does not.
    pub fn is_injected(&self) -> bool {
        self.agent().convene().path.is_some()
    }

    pub fn claim(&self, name: &str) -> Option<&PersistentVolumeClaim> {
        find_named(&self.claims, name)
    }

    pub fn service(&self, name: &str) -> Option<&Service> {
        find_named(&self.services, name)
    }

    /// Resolves a Service port to its container port.
    pub fn target_port(&self, port: &ServicePort) -> Option<u16> {
        target_port(self.container(), port)
    }

    /// Whether a StorageClass is known not to exist. An empty name requests a static volume.
    pub fn lacks_storage_class(&self, name: &str) -> bool {
        let classes = &self.storage_classes;
        !name.is_empty() && classes.get().is_some() && find_named(classes, name).is_none()
    }

    /// Returns a server's PVC that is `Pending` and names a StorageClass that does not exist.
    pub fn claim_without_class(&self, server: &str) -> Option<&PersistentVolumeClaim> {
        self.claims.items_or_empty().iter().find(|claim| {
            let phase = claim.status.as_ref().and_then(|it| it.phase.as_deref());
            self.claim_templates()
                .any(|it| claim.name_any() == format!("{it}-{server}"))
                && phase == Some("Pending")
                && storage_class(claim).is_some_and(|name| self.lacks_storage_class(name))
        })
    }

    /// Whether the cluster marker records that the server on this PVC has left the cluster, and has
    /// not started since.
    pub fn is_claim_released(&self, name: &str) -> bool {
        self.claim(name)
            .and_then(ResourceExt::uid)
            .is_some_and(|uid| self.released_claims.contains(&uid))
    }

    pub fn pod_labels(&self) -> Labels {
        pod_labels(self.stateful_set())
    }

    /// The label selector of the server Pods, in `kubectl` syntax.
    pub fn selector(&self) -> String {
        format_selector(&self.stateful_set().selector)
    }

    /// Returns the names of the StatefulSet's `volumeClaimTemplates`.
    pub fn claim_templates(&self) -> impl Iterator<Item = String> {
        claim_template_names(self.stateful_set()).into_iter()
    }

    /// Returns the agent as the manifest shows it, with the data directory of a running agent.
    pub fn agent(&self) -> Agent<'_> {
        let mut agent = Agent::read(self.pod_spec(), self.container(), &[]);
        agent.data_dir = self.data_dir.clone().or(agent.data_dir);
        agent
    }

    /// Returns the agent as a server's Pod shows it, which differs from the template during a
    /// rollout.
    pub fn pod_agent<'a>(&self, pod: &'a Pod) -> Option<Agent<'a>> {
        let spec = pod.spec.as_ref()?;
        let container = running_containers(spec).find(|it| it.name == self.container().name)?;
        Some(Agent::read(spec, container, &[]))
    }

    /// Like [`Self::pod_agent`], but falls back to the template.
    pub fn pod_or_template_agent<'a>(&'a self, pod: Option<&'a Pod>) -> Agent<'a> {
        pod.and_then(|pod| self.pod_agent(pod))
            .unwrap_or_else(|| self.agent())
    }

    /// Returns the init container that runs `convene init`.
    pub fn convene_init(&self) -> Option<&Container> {
        init_container(self.pod_spec())
    }

    /// Returns the Pod spec that the StatefulSet controller would create for a server.
    pub fn pod_spec_of(&self, server: &str) -> PodSpec {
        // This cannot fail, because the template has been parsed already.
        PodSpec::deserialize(self.pod_spec_json_of(server)).unwrap_or_default()
    }

    /// Like [`Self::pod_spec_of`], but keeps the fields that [`PodSpec`] lacks.
    pub fn pod_spec_json_of(&self, server: &str) -> Value {
        let spec = self.manifest.json().pointer("/template/spec");
        let mut spec = spec.and_then(Value::as_object).cloned().unwrap_or_default();
        let volumes = spec.get("volumes").and_then(Value::as_array);
        let mut volumes = volumes.cloned().unwrap_or_default();
        for name in self.claim_templates() {
            volumes.retain(|volume| volume["name"] != name);
            let claim = json!({"claimName": format!("{name}-{server}")});
            volumes.push(json!({"name": name, "persistentVolumeClaim": claim}));
        }
        spec.insert("volumes".into(), Value::Array(volumes));
        spec.insert("hostname".into(), json!(server));
        spec.insert("subdomain".into(), json!(self.stateful_set().service_name));
        Value::Object(spec)
    }

    /// Returns the volumes of the template that hold the data.
    pub fn data_volumes(&self) -> DataVolumes<'_> {
        DataVolumes::of(&self.agent(), self.stateful_set())
    }

    /// Returns the volumes that hold the data in a server's Pod.
    pub fn data_volumes_of<'a>(&'a self, pod: &'a PodSpec) -> DataVolumes<'a> {
        let data_dir = self.agent().data_dir;
        DataVolumes::of_pod(pod, self.container(), data_dir.as_deref().map(Path::new))
    }

    /// Returns the name of a volume's PVC, unless other servers may have their data on it too.
    ///
    /// The name must end with the server's, but that is not enough: if the Pod template itself
    /// names that PVC, every replica mounts it.
    pub fn own_claim(&self, volume: MountedVolume, server: &str) -> Option<String> {
        let has_several_users =
            self.stateful_set().replicas > Some(1) || volume.mount.sub_path_expr.is_some();
        volume
            .claim_name(server)
            .filter(|name| name.ends_with(server))
            .filter(|name| !(has_several_users && mounts_pvc(self.pod_spec(), name)))
    }

    /// Whether a server's data is on a PVC that other servers may use too. No advice may delete
    /// such a PVC.
    pub fn shares_claim(&self, server: &str) -> bool {
        self.data_volumes().all().any(|volume| {
            volume.claim_name(server).is_some() && self.own_claim(volume, server).is_none()
        })
    }

    /// Returns the data directory for use in a command. If that directory is unknown, falls back
    /// to the data volume's mount path, and then to the image's default directory.
    pub fn data_path(&self) -> String {
        self.agent()
            .data_dir
            .or_else(|| Some(self.data_volumes().directory?.mount.mount_path.clone()))
            .unwrap_or(DEFAULT_DATA_DIR.to_owned())
    }

    /// Whether the servers' data is known to outlive their Pods.
    pub fn keeps_data(&self) -> bool {
        let volumes = self.data_volumes();
        self.has_persistent_volume()
            && volumes.keeps_raft_log()
            && volumes.keeps_node_id()
            && self.image_volume_warning().is_none()
    }

    /// Warns if the data is on its volume only with some container runtimes.
    pub fn image_volume_warning(&self) -> Option<String> {
        Some(data_in_image_volume(&self.agent())?.to_string())
    }

    /// Whether the servers write some data to a persistent volume. An image's default command
    /// may be `agent -dev`, which writes nothing to disk.
    pub fn has_persistent_volume(&self) -> bool {
        let agent = self.agent();
        !agent.is_dev()
            && !agent.uses_default_command()
            && DataVolumes::of(&agent, self.stateful_set())
                .all()
                .any(MountedVolume::is_persistent)
    }
}

/// Formats a selector's `matchLabels` in `kubectl` syntax.
pub fn format_selector(selector: &LabelSelector) -> String {
    let labels = selector.match_labels.iter().flatten();
    Vec::from_iter(labels.map(|(key, value)| format!("{key}={value}"))).join(",")
}

/// Returns the object with this name. `None` does not prove absence, since the list may be unknown.
pub fn find_named<'a, K: ResourceExt>(list: &'a Known<Vec<K>>, name: &str) -> Option<&'a K> {
    list.items_or_empty()
        .iter()
        .find(|it| it.name_any() == name)
}

/// Returns the StorageClass that a PVC names. `None` requests the default class.
pub fn storage_class(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.storage_class_name.as_deref()
}
