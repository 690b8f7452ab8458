//! Finds the PersistentVolumeClaim that holds this server's data.

use super::Context;
use convene_kubernetes::{Error, pod};
use convene_pod::checks::{self, Mistake};
use convene_pod::{Agent, agent_container, pvc_for_directory};
use convene_report::Reason;
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Resource as _;
use std::path::Path;

impl Context {
    /// Returns the PVC that holds this server's data. `None` if there is none or it is unreadable.
    pub async fn pvc(&self) -> Option<&OwnerReference> {
        self.try_pvc().await.ok()?
    }

    /// Like [`Self::pvc`], but fails if the Kubernetes API is unavailable or denies the request.
    /// Failures are not cached, because the permission may be granted later.
    pub async fn try_pvc(&self) -> Result<Option<&OwnerReference>, Error> {
        self.pvc
            .get_or_try_init(|| self.find_pvc())
            .await
            .map(Option::as_ref)
    }

    /// Looks up the PVC that is mounted at the data directory. Warns if the StatefulSet has a
    /// volume claim template but mounts it elsewhere, or where the image's own volume hides it.
    async fn find_pvc(&self) -> Result<Option<OwnerReference>, Error> {
        if self.kube_and_stateful_set_name().is_err() {
            return Ok(None);
        }
        let stateful_set = self.stateful_set().await?;
        let spec = stateful_set
            .and_then(|object| object.spec)
            .unwrap_or_default();
        if let Some(name) = pvc_for_directory(&spec, self.config.pod_name(), &self.data.path) {
            let claim = self.kube.get::<PersistentVolumeClaim>(&name).await?;
            let owner = claim.and_then(|claim| claim.owner_ref(&()));
            let owner = owner.ok_or(Error::Missing { name })?;
            if let Some(mistake) = data_in_image_volume(&spec, &self.data.path) {
                self.events
                    .warn(Reason::DataNotPersistent, &mistake.to_string())
                    .await;
            }
            return Ok(Some(owner));
        }
        if let Some((template, path)) = pod::first_templated_volume(&spec) {
            let directory = self.data.path.display();
            let message = format!(
                "{directory} is not on a persistent volume, so its data is lost with this Pod. \
                 Save the data with `consul snapshot save`. Then mount the volume {template} \
                 there, instead of at {path}"
            );
            self.events.warn(Reason::DataNotPersistent, &message).await;
        }
        Ok(None)
    }
}

/// Checks the agent's actual `data_dir`, which the StatefulSet may not show.
fn data_in_image_volume(stateful_set: &StatefulSetSpec, data_dir: &Path) -> Option<Mistake> {
    let pod = stateful_set.template.spec.as_ref()?;
    let mut agent = Agent::read(pod, agent_container(pod, &[])?, &[]);
    agent.data_dir = Some(data_dir.to_str()?.to_owned());
    checks::data_in_image_volume(&agent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn image_volume_hides_only_a_mount_above_the_default_data_directory() {
        for (mount, data_dir, expected) in [
            (
                "/consul",
                "/consul/data",
                Some(checks::Problem::DataNotPersistent),
            ),
            ("/consul", "/consul/state", None),
            ("/consul/data", "/consul/data", None),
        ] {
            let container = json!({
                "name": "consul", "image": "hashicorp/consul", "command": ["/start.sh"],
                "volumeMounts": [{"name": "data", "mountPath": mount}],
            });
            let spec = json!({"template": {"spec": {"containers": [container]}}});
            let spec = serde_json::from_value(spec).unwrap();
            let check = data_in_image_volume(&spec, Path::new(data_dir)).map(|it| it.check);
            assert_eq!(check, expected, "{mount} {data_dir}");
        }
    }
}
