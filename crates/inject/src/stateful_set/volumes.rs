//! Finds the servers' PVCs.

use super::ServerSet;
use convene_pod::volumes::{is_templated, mounts, volume_of};

impl ServerSet<'_> {
    /// Returns the names of the `volumeClaimTemplates` that the agent's container mounts.
    pub fn claim_templates(&self) -> Vec<&str> {
        let templates = self.objects.spec.volume_claim_templates.iter().flatten();
        templates
            .filter_map(|template| template.metadata.name.as_deref())
            .filter(|name| {
                mounts(self.agent.container)
                    .iter()
                    .any(|mount| mount.name == *name)
            })
            .collect()
    }

    /// Returns the names of the PVCs that the agents in these Pods mount.
    pub fn claims(&self, pods: &[String]) -> Vec<String> {
        let templates = self.claim_templates().into_iter();
        let mut claims: Vec<String> = templates
            .flat_map(|template| pods.iter().map(move |pod| format!("{template}-{pod}")))
            .chain(
                mounts(self.agent.container)
                    .iter()
                    .filter(|mount| !is_templated(&self.objects.spec, mount))
                    .filter_map(|mount| {
                        volume_of(self.agent.pod, mount)?
                            .persistent_volume_claim
                            .as_ref()
                    })
                    .map(|source| source.claim_name.clone()),
            )
            .collect();
        claims.dedup();
        claims
    }
}
