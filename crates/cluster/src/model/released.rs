//! Finds the retained volumes that hold a server's latest data, although their PVCs were deleted.

use super::raft::WriteAvailability;
use super::view::View;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;

/// A PersistentVolume in the phase `Released` that holds a server's latest data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleasedVolume<'a> {
    pub name: &'a str,
    pub server: &'a str,
}

impl View {
    /// Whether a deleted PVC may have held data that the cluster needs, so that it is worth listing
    /// the PersistentVolumes of the whole Kubernetes cluster.
    pub fn may_need_released_volumes(&self) -> bool {
        let claims = self.objects.claims.items_or_empty();
        let exists = |uid: &String| claims.iter().any(|it| it.uid().as_ref() == Some(uid));
        self.writes() == WriteAvailability::Refused && !self.objects.log_claims.keys().all(exists)
    }

    /// Returns the `Released` volumes that could give the cluster a leader again. While there is a
    /// leader, such a volume is what any disk replacement leaves behind.
    pub fn released_volumes(&self) -> Vec<ReleasedVolume<'_>> {
        if !self.may_need_released_volumes() {
            return Vec::new();
        }
        let mut volumes: Vec<_> = self
            .objects
            .retained_volumes
            .iter()
            .filter_map(|volume| self.as_released_volume(volume))
            .collect();
        volumes.sort_by_key(|volume| volume.server);
        volumes
    }

    fn as_released_volume<'a>(
        &'a self,
        volume: &'a PersistentVolume,
    ) -> Option<ReleasedVolume<'a>> {
        let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
        // A marker that was copied from another namespace lists the original's PVCs.
        if !is_released(volume) || claim.namespace.as_ref() != Some(&self.kubectl.namespace) {
            return None;
        }
        Some(ReleasedVolume {
            name: volume.metadata.name.as_ref()?,
            server: self.objects.log_claims.get(claim.uid.as_ref()?)?,
        })
    }
}

/// Whether a volume has outlived its PVC.
pub fn is_released(volume: &PersistentVolume) -> bool {
    let phase = volume.status.as_ref().and_then(|it| it.phase.as_deref());
    phase == Some("Released")
}
