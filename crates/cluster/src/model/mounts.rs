//! Determines how another Pod can mount a server's data.

use super::server::Server;
use super::view::View;
use convene_kubernetes::pod::POD_NAME_LABEL;
use convene_pod::volumes::{UnresolvedSubPath, mounts, resolve_sub_path};
use k8s_openapi::api::core::v1::{Pod, PodSpec, VolumeMount};

impl View {
    /// Returns the Pod that the StatefulSet controller would create for a server.
    pub fn new_pod(&self, server: &Server) -> Pod {
        let template = &self.objects.stateful_set().template;
        let mut metadata = template.metadata.clone().unwrap_or_default();
        metadata.name = Some(server.name.clone());
        metadata.namespace = Some(self.kubectl.namespace.clone());
        metadata.labels.get_or_insert_default().extend(
            [
                (POD_NAME_LABEL, server.name.clone()),
                ("apps.kubernetes.io/pod-index", server.ordinal.to_string()),
                (
                    "controller-revision-hash",
                    self.rollout.newest.clone().unwrap_or_default(),
                ),
            ]
            .map(|(label, value)| (label.to_owned(), value)),
        );
        Pod {
            metadata,
            spec: Some(self.objects.pod_spec_of(&server.name)),
            status: None,
        }
    }

    /// Returns the mounts of the data volumes in `spec`, such that they show the directories of
    /// `server` in any Pod. Their subpaths are those of the server's Pod, or else of the template.
    pub fn data_mounts(
        &self,
        server: &Server,
        spec: &PodSpec,
    ) -> Result<Vec<VolumeMount>, UnresolvedSubPath> {
        let pod = server.pod.clone().unwrap_or_else(|| self.new_pod(server));
        let container = self.objects.pod_or_template_agent(Some(&pod)).container;
        let volumes = self.objects.data_volumes_of(spec);
        volumes
            .all()
            .map(|volume| {
                let own_mount = mounts(container).iter().find(|mount| {
                    mount.name == volume.mount.name && mount.mount_path == volume.mount.mount_path
                });
                resolve_sub_path(own_mount.unwrap_or(volume.mount), container, &pod)
            })
            .collect()
    }
}
