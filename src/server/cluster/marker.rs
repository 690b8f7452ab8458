//! The cluster marker: the ConfigMap `<statefulset>-cluster`. It says that a cluster exists, which
//! cluster that is, and which volume has the latest data of each server.
//!
//! The servers' PersistentVolumeClaims own the marker, so Kubernetes deletes the marker together
//! with the last claim.
//!
//! [`super::ledger`] decides what the marker says, and [`super::record`] writes it.

mod config_map;

use crate::volume::State;
use convene_consul::RaftServer;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use uuid::Uuid;

/// What the marker has instead of the node ID of a server that was removed from the cluster while
/// it did not run. No volume has this node ID.
const REMOVED: &str = "removed";

/// Whether the cluster marker exists, and what it says.
#[derive(Debug, Clone, PartialEq)]
pub enum MarkerStatus {
    /// This server uses no marker, since it has no access to the Kubernetes API, or no
    /// PersistentVolumeClaim.
    Unused,
    /// The marker cannot be read, for this reason.
    Unreadable(String),
    /// What the marker says. An empty marker is treated like a missing one.
    Present(Marker),
}

/// Where a server's latest data is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LatestData {
    On(ClaimId),
    /// The server started without data, to take part in the next election, and was not ready since.
    /// Whatever it has by now comes from the others.
    Votes(ClaimId),
    /// It is lost permanently.
    Lost,
}

/// A PersistentVolumeClaim. A new claim can have the same name, but not the same UID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimId {
    pub name: String,
    pub uid: String,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Marker {
    /// Whether a cluster has formed. If false, the servers are still bootstrapping it.
    pub formed: bool,
    /// The cluster's ID, which `convene recover` changes. Two servers may each have written one,
    /// and a volume must have one of these.
    pub ids: BTreeSet<String>,
    /// For each server's name, the node ID on the volume with the server's latest data.
    pub node_ids: BTreeMap<String, String>,
    /// For each server's name, where its latest data is.
    pub latest_data: BTreeMap<String, LatestData>,
    /// For each server's name, the address at which Consul listed the server when it was last
    /// ready, if the server keeps its address when its Pod is replaced.
    pub addresses: BTreeMap<String, IpAddr>,
    /// Further node IDs whose data is old.
    pub outdated_ids: BTreeSet<String>,
    /// The servers that may have been removed from the cluster without knowing it, each with the
    /// node ID of its data. That data still counts, until somebody sees that the server is no Raft
    /// peer any more.
    pub leaving: BTreeMap<String, String>,
    /// Kubernetes deletes the marker together with its last owner.
    pub owners: Vec<OwnerReference>,
    /// The ConfigMap as it was read, including fields that this version of convene does not know.
    pub object: Box<ConfigMap>,
}

/// Returns a new ID for a cluster or a node.
pub fn new_id() -> String {
    Uuid::new_v4().to_string()
}

/// Whether `owner` is the PersistentVolumeClaim of `server`. The name of such a claim ends with the
/// name of the server's Pod.
pub fn is_claim_of(owner: &OwnerReference, server: &str) -> bool {
    owner
        .name
        .strip_suffix(server)
        .is_some_and(|template| template.ends_with('-'))
}

impl Marker {
    /// Records that a server's latest data is on this volume. Every other volume of this server is
    /// old from now on. If the server started without data to vote, it stays so.
    pub(in crate::server) fn record_data(
        &mut self,
        server: &str,
        node_id: Option<&str>,
        claim: Option<&OwnerReference>,
    ) {
        match node_id {
            Some(id) => self.node_ids.insert(server.to_owned(), id.to_owned()),
            None => self.node_ids.remove(server),
        };
        let latest = if self.started_to_vote(server) {
            LatestData::Votes
        } else {
            LatestData::On
        };
        match claim.map(ClaimId::from) {
            Some(claim) => self.latest_data.insert(server.to_owned(), latest(claim)),
            None => self.latest_data.remove(server),
        };
        self.add_owner(claim);
    }

    /// Forgets where a server's latest data was, since it is elsewhere from now on.
    pub(super) fn forget_data(&mut self, server: &str) {
        self.latest_data.remove(server);
        self.leaving.remove(server);
    }

    /// Records that a server starts without data, to bootstrap or to vote for the only data.
    pub fn record_vote(&mut self, server: &str, claim: Option<&OwnerReference>) {
        if let Some(claim) = claim {
            let votes = LatestData::Votes(claim.into());
            self.latest_data.insert(server.to_owned(), votes);
            self.add_owner(Some(claim));
        }
    }

    /// Whether a server has started without data to vote, and was not ready since.
    pub fn started_to_vote(&self, server: &str) -> bool {
        matches!(self.latest_data.get(server), Some(LatestData::Votes(_)))
    }

    /// Adds where the data of the other servers is, as this server's volume remembers it. Without
    /// that, a new marker would hold back empty servers for data that is lost, and Kubernetes would
    /// delete it together with this server's claim.
    pub(super) fn recall(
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
            let Some(other) = name.strip_prefix(template).filter(|other| *other != server) else {
                continue;
            };
            if self.latest_data.contains_key(other) {
                continue;
            }
            let claim = OwnerReference {
                name: name.clone(),
                uid: uid.clone(),
                ..claim.clone()
            };
            let latest = LatestData::On(ClaimId::from(&claim));
            self.latest_data.insert(other.to_owned(), latest);
            self.add_owner(Some(&claim));
        }
    }

    /// Records that a server was removed from the cluster, and may not know it. So its data is old.
    pub fn record_removal(&mut self, server: &str) {
        self.node_ids.insert(server.to_owned(), REMOVED.to_owned());
        self.leaving.remove(server);
        self.release_claim(server);
    }

    /// Records that a server's data is lost permanently. Its new, empty volume does not keep the
    /// marker.
    pub fn record_loss(&mut self, server: &str) {
        self.latest_data.insert(server.to_owned(), LatestData::Lost);
        self.release_claim(server);
    }

    /// Whether a server's data is recorded as lost permanently. If not, the data can return: an
    /// empty directory may only be a volume that is not mounted yet.
    pub fn has_lost(&self, server: &str) -> bool {
        self.latest_data.get(server) == Some(&LatestData::Lost)
    }

    /// Returns the PersistentVolumeClaim with a server's latest data. `None` if the data is lost,
    /// or if the claim is unknown.
    pub fn claim_of(&self, server: &str) -> Option<&ClaimId> {
        match self.latest_data.get(server)? {
            LatestData::On(claim) | LatestData::Votes(claim) => Some(claim),
            LatestData::Lost => None,
        }
    }

    /// Returns the node ID that a server keeps if its data is lost permanently and it starts to
    /// vote: then it votes at once, in the place that it had. `None` if it needs a new node ID.
    pub(super) fn kept_node_id(&self, server: &str) -> Option<&str> {
        let id = self.node_ids.get(server)?;
        (id != REMOVED).then_some(id)
    }

    /// Records that `convene recover` starts the cluster anew from one server's data. All other
    /// data is old.
    pub fn record_recovery(&mut self, id: &str, claim: Option<&OwnerReference>) {
        self.formed = true;
        self.ids = BTreeSet::from([id.to_owned()]);
        self.add_owner(claim);
    }

    /// Records that a server was scaled down, so that its claim no longer keeps the marker. The
    /// last claim stays, since Kubernetes would never delete a marker without owners.
    pub(super) fn release_claim(&mut self, server: &str) {
        if self.owners.iter().any(|owner| !is_claim_of(owner, server)) {
            self.owners.retain(|owner| !is_claim_of(owner, server));
        }
    }

    /// Adds a claim to the owners, in place of an earlier claim with the same name.
    fn add_owner(&mut self, claim: Option<&OwnerReference>) {
        if let Some(claim) = claim.filter(|claim| self.owners.iter().all(|o| o.uid != claim.uid)) {
            self.owners.retain(|owner| owner.name != claim.name);
            self.owners.push(claim.clone());
        }
    }

    /// Whether the cluster went on without a server's volume, so that the volume's data is old:
    ///
    /// - The marker has another cluster's ID: the cluster was deleted and formed again, or `convene
    ///   recover` started it anew from another server's data.
    /// - The marker has another node ID for this server: it was removed while it did not run, or it
    ///   began again with an empty volume.
    /// - The marker or the volume says so outright.
    ///
    /// Whatever is unknown makes no data old. Without a state file, plain Consul has written the
    /// data.
    pub fn went_on_without(
        &self,
        server: &str,
        node_id: Option<&str>,
        state: Option<&State>,
    ) -> bool {
        let Some(state) = state.filter(|_| self.formed) else {
            return false;
        };
        let latest = self.node_ids.get(server).map(String::as_str);
        let has_begun_again = node_id.is_some() && latest.is_some() && node_id != latest;
        let is_outdated =
            state.is_outdated || node_id.is_some_and(|id| self.outdated_ids.contains(id));
        self.is_of_another_cluster(state) || has_begun_again || is_outdated
    }

    /// Whether the marker has another cluster's ID than a volume. After `convene recover`, a volume
    /// has two IDs until its server starts: the recovery may be cancelled.
    pub fn is_of_another_cluster(&self, state: &State) -> bool {
        let recovery = state.recovery.iter().map(|recovery| &recovery.id);
        let mut ids = state.marker_id.iter().chain(recovery).peekable();
        !self.ids.is_empty() && ids.peek().is_some() && !ids.any(|id| self.ids.contains(id))
    }

    /// Returns the name of a Raft peer's Pod, if the peer is a server of this StatefulSet. Other
    /// servers of the cluster are not: a machine, or a server of another namespace, can have a name
    /// of the same form.
    pub fn pod_of<'a>(&'a self, peer: &'a RaftServer) -> Option<&'a str> {
        if let Some((pod, _)) = self.node_ids.iter().find(|(_, id)| **id == peer.id) {
            return Some(pod);
        }
        let is_this = match self.node_ids.get(&peer.node) {
            Some(id) => id == REMOVED,
            // The marker does not know the node ID of each server.
            None => self.owners.iter().any(|it| is_claim_of(it, &peer.node)),
        };
        is_this.then_some(&peer.node)
    }

    /// Returns the PersistentVolumeClaims that own the marker: the UID for each name.
    pub fn owner_uids(&self) -> BTreeMap<String, String> {
        let owners = self.owners.iter();
        owners
            .map(|owner| (owner.name.clone(), owner.uid.clone()))
            .collect()
    }
}

impl MarkerStatus {
    pub fn content(&self) -> Option<&Marker> {
        if let Self::Present(marker) = self {
            Some(marker)
        } else {
            None
        }
    }

    /// Whether the marker says that a cluster exists.
    pub fn has_cluster(&self) -> bool {
        self.content().is_some_and(|marker| marker.formed)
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
