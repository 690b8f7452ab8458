//! Finds the PersistentVolumeClaim that holds this server's data.

use super::Context;
use convene_kubernetes::Error;
use convene_pod::checks::{self, Mistake};
use convene_pod::volumes::claim_template_names;
use convene_pod::{Agent, data_container, pvc_for_directory};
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

    /// Looks up the PVC that is mounted at the data directory. Warns if the servers have PVCs, but
    /// keep some of their data elsewhere.
    async fn find_pvc(&self) -> Result<Option<OwnerReference>, Error> {
        if self.kube_and_stateful_set_name().is_err() {
            return Ok(None);
        }
        let stateful_set = self.stateful_set().await?;
        let spec = stateful_set
            .and_then(|object| object.spec)
            .unwrap_or_default();
        let owner = match pvc_for_directory(&spec, self.config.pod_name(), &self.data.path) {
            Some(name) => {
                let claim = self.kube.get::<PersistentVolumeClaim>(&name).await?;
                let owner = claim.and_then(|claim| claim.owner_ref(&()));
                Some(owner.ok_or(Error::Missing { name })?)
            }
            None if claim_template_names(&spec).is_empty() => return Ok(None),
            None => None,
        };
        if let Some(mistake) = misplaced_data(&spec, &self.data.path) {
            self.events
                .warn(Reason::DataNotPersistent, &mistake.to_string())
                .await;
        }
        Ok(owner)
    }
}

/// Checks the agent's actual `data_dir`, which the StatefulSet may not show.
fn misplaced_data(stateful_set: &StatefulSetSpec, data_dir: &Path) -> Option<Mistake> {
    let pod = stateful_set.template.spec.as_ref()?;
    let mut agent = Agent::read(pod, data_container(stateful_set, data_dir)?, &[]);
    agent.data_dir = Some(data_dir.to_str()?.to_owned());
    checks::data_outside_volume(&agent, stateful_set)
        .or_else(|| checks::data_not_persistent(&agent, stateful_set))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn data_that_is_lost_with_the_pod_is_reported() {
        for (mount, data_dir, is_lost) in [
            ("/consul/data", "/consul/data", false),
            ("/consul/data/raft", "/consul/data", true),
            ("/data", "/consul/data", true),
            // The image's own volume hides a mount only above the default data directory.
            ("/consul", "/consul/data", true),
            ("/consul", "/consul/state", false),
        ] {
            let container = json!({
                "name": "consul", "image": "hashicorp/consul", "command": ["/start.sh"],
                "volumeMounts": [{"name": "data", "mountPath": mount}],
            });
            let spec = json!({
                "template": {"spec": {"containers": [container]}},
                "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
            });
            let spec = serde_json::from_value(spec).unwrap();
            let check = misplaced_data(&spec, Path::new(data_dir)).map(|it| it.check);
            let expected = is_lost.then_some(checks::Problem::DataNotPersistent);
            assert_eq!(check, expected, "{mount} {data_dir}");
        }
    }
}
