//! The cluster marker: the ConfigMap `<statefulset>-cluster`. It records that a cluster exists, the
//! cluster's ID, and which volume holds each server's latest data.
//!
//! The servers' PersistentVolumeClaims (PVCs) own the marker, so Kubernetes garbage-collects it
//! when the last PVC is deleted.
//!
//! [`super::ledger`] computes changes to the marker.

mod config_map;

use crate::volume::PersistedState;
use convene_consul::{LogPosition, RaftServer};
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The placeholder node ID for a server that was removed from the cluster while it was down. It
/// matches no volume, so all of that server's data is stale.
const REMOVED_NODE_ID: &str = "removed";

/// The result of reading the cluster marker.
#[derive(Debug, Clone, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "the large variant is the usual one"
)]
pub enum MarkerStatus {
    /// This server does not use a marker, because it has no PVC or no Kubernetes API access, or
    /// because the user's own ConfigMap has the marker's name.
    Unused,
    /// Reading the marker failed with this error.
    Unreadable(String),
    /// The marker's contents. A missing ConfigMap is represented as an empty marker.
    Present(Marker),
}

/// The location of a server's latest data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LatestData {
    /// The data is on this PVC.
    On(ClaimId),
    /// The server started on this PVC without data, in order to vote in the next election, and has
    /// not become ready since. Any data that it has was replicated from its peers.
    StartedToVote(ClaimId),
    /// The data is permanently lost.
    Lost,
}

/// The identity of a PVC. A recreated PVC has the same name but a different UID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimId {
    pub name: String,
    pub uid: String,
}

/// How far a ready server's Raft log has reached, and which data that applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedLog {
    pub cluster_id: String,
    pub node_id: String,
    pub claim_uid: String,
    pub position: LogPosition,
    pub recorded_unix: u64,
}

/// The contents of the cluster marker. The maps are keyed by Pod name.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Marker {
    /// Whether a cluster has formed. If false, the servers are still bootstrapping it.
    pub formed: bool,
    /// The cluster ID, which `convene recover` replaces. There can be several, if two servers each
    /// wrote one. A volume belongs to the cluster if it has any of them.
    pub ids: BTreeSet<String>,
    /// The node ID on the volume that holds each server's latest data.
    pub node_ids: BTreeMap<String, String>,
    /// The location of each server's latest data.
    pub latest_data: BTreeMap<String, LatestData>,
    /// Each server's advertised address as of when it was last ready. Only recorded for servers
    /// whose address survives Pod replacement.
    pub addresses: BTreeMap<String, IpAddr>,
    /// Node IDs whose data is explicitly flagged as stale, whatever `node_ids` contains.
    pub outdated_ids: BTreeSet<String>,
    /// The servers that may have been removed from the cluster without knowing it, each with its
    /// node ID. Their data remains valid until a peer confirms that they are no longer in the Raft
    /// configuration.
    pub leaving: BTreeMap<String, String>,
    /// Each server's log, which reveals a [reverted](crate::start::reverted) volume.
    pub logs: BTreeMap<String, RecordedLog>,
    /// The servers that have found their data to be reverted or stale, and have not been ready since.
    pub reverted: BTreeSet<String>,
    /// The PVCs that own the marker. Kubernetes deletes the marker with its last owner.
    pub owners: Vec<OwnerReference>,
    /// The ConfigMap as it was read, which preserves fields unknown to this version of convene.
    pub object: Box<ConfigMap>,
}

/// Whether `owner` is the PVC of `server`. A StatefulSet names its PVCs `TEMPLATE-POD`.
pub fn is_claim_of(owner: &OwnerReference, server: &str) -> bool {
    owner
        .name
        .strip_suffix(server)
        .is_some_and(|template| template.ends_with('-'))
}

impl Marker {
    /// Records that the volume with `node_id`, on the PVC `claim`, holds a server's latest data.
    /// This makes all of the server's other volumes stale. Preserves the
    /// [`LatestData::StartedToVote`] state, and the recorded ID if `node_id` is unknown.
    pub fn record_data(
        &mut self,
        server: &str,
        node_id: Option<&str>,
        claim: Option<&OwnerReference>,
    ) {
        if let Some(id) = node_id {
            self.node_ids.insert(server.to_owned(), id.to_owned());
        }
        let to_latest_data = if self.started_to_vote(server) {
            LatestData::StartedToVote
        } else {
            LatestData::On
        };
        match claim.map(ClaimId::from) {
            Some(claim) => self
                .latest_data
                .insert(server.to_owned(), to_latest_data(claim)),
            None => self.latest_data.remove(server),
        };
        self.add_owner(claim);
    }

    /// Clears a server's data location and pending removal, before a new location is recorded.
    pub(super) fn clear_location_and_leaving(&mut self, server: &str) {
        self.latest_data.remove(server);
        self.leaving.remove(server);
    }

    /// Records that a server is starting without data, either to bootstrap or to vote for the only
    /// server that has data.
    pub fn record_vote(&mut self, server: &str, claim: Option<&OwnerReference>) {
        if let Some(claim) = claim {
            let location = LatestData::StartedToVote(claim.into());
            self.latest_data.insert(server.to_owned(), location);
            self.add_owner(Some(claim));
        }
    }

    /// Whether a server started without data in order to vote, and has not become ready since.
    pub fn started_to_vote(&self, server: &str) -> bool {
        matches!(
            self.latest_data.get(server),
            Some(LatestData::StartedToVote(_))
        )
    }

    /// Restores the servers' PVCs from `claims`, the copy kept in this server's state file.
    /// Without those PVCs, a recreated marker would make empty servers wait for data that is lost,
    /// and would be garbage-collected with this server's PVC.
    pub(super) fn restore_peer_claims(
        &mut self,
        server: &str,
        claim: Option<&OwnerReference>,
        claims: &BTreeMap<String, String>,
    ) {
        let Some(claim) = claim else { return };
        let Some(template) = claim.name.strip_suffix(server) else {
            return;
        };
        for (name, uid) in claims {
            let Some(peer_pod) = name.strip_prefix(template) else {
                continue;
            };
            if self.latest_data.contains_key(peer_pod) {
                continue;
            }
            let claim = OwnerReference {
                name: name.clone(),
                uid: uid.clone(),
                ..claim.clone()
            };
            let latest = LatestData::On(ClaimId::from(&claim));
            self.latest_data.insert(peer_pod.to_owned(), latest);
            self.add_owner(Some(&claim));
        }
    }

    /// Records that a server was removed from the cluster, possibly without knowing it, which makes
    /// its data stale.
    pub fn record_removal(&mut self, server: &str) {
        self.node_ids
            .insert(server.to_owned(), REMOVED_NODE_ID.to_owned());
        self.leaving.remove(server);
        self.release_claim(server);
    }

    /// Records that a server's data is permanently lost. Its new, empty PVC does not own the
    /// marker.
    pub fn record_loss(&mut self, server: &str) {
        self.latest_data.insert(server.to_owned(), LatestData::Lost);
        self.release_claim(server);
    }

    /// Whether a server's data is recorded as permanently lost. If not, the data may still
    /// reappear: an empty directory could be a volume that has not been mounted yet.
    pub fn has_lost(&self, server: &str) -> bool {
        self.latest_data.get(server) == Some(&LatestData::Lost)
    }

    /// Returns the PVC that holds a server's latest data. `None` if the data is lost or the PVC is
    /// unknown.
    pub fn claim_of(&self, server: &str) -> Option<&ClaimId> {
        match self.latest_data.get(server)? {
            LatestData::On(claim) | LatestData::StartedToVote(claim) => Some(claim),
            LatestData::Lost => None,
        }
    }

    /// Returns the node ID that a server can reuse after losing its data, so that it can vote
    /// immediately under its existing Raft membership. `None` if it needs a new node ID.
    pub(super) fn reusable_node_id(&self, server: &str) -> Option<&str> {
        let id = self.node_ids.get(server)?;
        (id != REMOVED_NODE_ID).then_some(id)
    }

    /// Records that `convene recover` restarts the cluster from one server's data. The new cluster
    /// ID makes all other data stale.
    pub fn record_recovery(&mut self, id: &str, claim: Option<&OwnerReference>) {
        self.formed = true;
        self.ids = BTreeSet::from([id.to_owned()]);
        self.add_owner(claim);
    }

    /// Removes a server's PVC from the marker's owners. The last owner is kept, because Kubernetes
    /// never garbage-collects an object without owners.
    pub(super) fn release_claim(&mut self, server: &str) {
        if self.owners.iter().any(|owner| !is_claim_of(owner, server)) {
            self.owners.retain(|owner| !is_claim_of(owner, server));
        }
    }

    /// Adds a PVC to the owners, replacing any earlier PVC with the same name.
    fn add_owner(&mut self, claim: Option<&OwnerReference>) {
        if let Some(claim) =
            claim.filter(|claim| self.owners.iter().all(|owner| owner.uid != claim.uid))
        {
            self.owners.retain(|owner| owner.name != claim.name);
            self.owners.push(claim.clone());
        }
    }

    /// Whether the data on a server's volume is stale, because the cluster has moved on without it.
    /// That is the case if:
    ///
    /// - The marker has a different cluster ID: the cluster was deleted and bootstrapped again, or
    ///   `convene recover` restarted it from another server's data.
    /// - The marker has a different node ID for this server: it was removed while down, or it
    ///   restarted with an empty volume.
    /// - The marker or the state file explicitly flags the data as stale.
    ///
    /// Missing information never makes data stale. In particular, a volume without a state file was
    /// written by Consul without convene.
    pub fn is_stale(
        &self,
        server: &str,
        node_id: Option<&str>,
        state: Option<&PersistedState>,
    ) -> bool {
        let state = match state {
            Some(state) if self.formed => state,
            _ => return false,
        };
        let recorded_node_id = self.node_ids.get(server).map(String::as_str);
        let has_different_node_id = node_id.is_some()
            && recorded_node_id.is_some()
            && node_id != recorded_node_id
            && !self.has_lost_id_of(server, state);
        let is_outdated =
            state.is_outdated || node_id.is_some_and(|id| self.outdated_ids.contains(id));
        self.is_of_another_cluster(state) || has_different_node_id || is_outdated
    }

    /// Whether the recorded node ID is the one that this volume had before it lost its `node-id`
    /// file, so that the volume still holds the server's latest data.
    pub(super) fn has_lost_id_of(&self, server: &str, state: &PersistedState) -> bool {
        state.lost_node_id.is_some() && state.lost_node_id.as_ref() == self.node_ids.get(server)
    }

    /// Whether the volume's cluster ID differs from the marker's. Between `convene recover` and the
    /// next start, a volume has both its old ID and the recovery's ID, because the recovery can
    /// still be cancelled. The volume then belongs to the cluster if either ID matches.
    pub fn is_of_another_cluster(&self, state: &PersistedState) -> bool {
        let recovery_id = state.recovery.iter().map(|recovery| &recovery.id);
        let mut ids = state.marker_id.iter().chain(recovery_id).peekable();
        !self.ids.is_empty() && ids.peek().is_some() && !ids.any(|id| self.ids.contains(id))
    }

    /// Returns the Pod name of a Raft peer, or `None` if the peer is not in this StatefulSet. The
    /// node name alone is not enough, because a VM or a server in another namespace can have a name
    /// of the same form.
    pub fn pod_of<'a>(&'a self, peer: &'a RaftServer) -> Option<&'a str> {
        if let Some((pod, _)) = self.node_ids.iter().find(|(_, id)| **id == peer.id) {
            return Some(pod);
        }
        let is_sibling = match self.node_ids.get(&peer.node) {
            // The marker has a server with the peer's name, but with another node ID. The peer is
            // that server only if the recorded ID is the `REMOVED_NODE_ID` placeholder.
            Some(id) => id == REMOVED_NODE_ID,
            // The marker may lack a server's node ID, so fall back to the owning PVCs.
            None => self
                .owners
                .iter()
                .any(|owner| is_claim_of(owner, &peer.node)),
        };
        is_sibling.then_some(&peer.node)
    }

    /// Returns the UIDs of the PVCs that own the marker, by PVC name.
    pub fn owner_uids(&self) -> BTreeMap<String, String> {
        let owners = self.owners.iter();
        owners
            .map(|owner| (owner.name.clone(), owner.uid.clone()))
            .collect()
    }
}

impl MarkerStatus {
    pub fn marker(&self) -> Option<&Marker> {
        if let Self::Present(marker) = self {
            Some(marker)
        } else {
            None
        }
    }

    /// Whether the marker records that a cluster has formed.
    pub fn has_cluster(&self) -> bool {
        self.marker().is_some_and(|marker| marker.formed)
    }
}

impl From<&OwnerReference> for ClaimId {
    fn from(owner: &OwnerReference) -> Self {
        Self {
            name: owner.name.clone(),
            uid: owner.uid.clone(),
        }
    }
}

#[cfg(test)]
pub mod tests;
