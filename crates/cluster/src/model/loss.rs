//! Decides whether a server's data is lost, meaning that it cannot come back without intervention.
//!
//! An empty data directory alone proves nothing: the disk may be unmounted, or the Pod may have
//! moved to another node.

use super::raft::Voter;
use super::server::{Claim, PodState, Server, Storage};
use super::view::View;
use convene_consul::survivors::{OldVolume, is_lost};
use k8s_openapi::jiff::SignedDuration;
use std::collections::BTreeSet;

/// The maximum time between the creation of a PVC and of the Pod that it was created for.
const MAX_CLAIM_TO_POD_DELAY: SignedDuration = SignedDuration::from_secs(5);
/// The maximum time between the creation of a PVC and the first write of its `node-id` file.
const MAX_FIRST_START_DELAY: SignedDuration = SignedDuration::from_secs(60);

/// The status of a server's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerData {
    /// The server is running and reachable, and has its data.
    Present,
    Lost,
    /// The data may still exist, so no rescue step may overwrite it.
    Unknown,
}

impl View {
    /// Returns the status of a server's data. `declared_lost` holds the names, addresses or node
    /// IDs that the operator has declared lost.
    pub fn data(&self, server: &Server, declared_lost: &BTreeSet<String>) -> ServerData {
        let is_declared_lost = server.is_named_in(declared_lost);
        if server.has_data() && !is_declared_lost {
            // The cluster cannot rely on a Pod that is stopping, so its data counts as unknown.
            return match server.state {
                PodState::Running => ServerData::Present,
                _ => ServerData::Unknown,
            };
        }
        if is_lost(self.old_volume(server), server.is_empty(), is_declared_lost) {
            ServerData::Lost
        } else {
            ServerData::Unknown
        }
    }

    /// Returns the status of a voter's data. A voter that matches no server of this StatefulSet may
    /// be alive elsewhere, so its status is unknown.
    pub fn data_of_voter(&self, voter: &Voter, declared_lost: &BTreeSet<String>) -> ServerData {
        if voter
            .identifiers()
            .any(|identifier| declared_lost.contains(&identifier))
        {
            return ServerData::Lost;
        }
        match self
            .server_of(voter)
            .map(|server| (server, self.data(server, declared_lost)))
        {
            // The server has data, but under another identity, so that data is not this voter's.
            Some((server, ServerData::Present)) if !voter.is(server) => ServerData::Unknown,
            Some((_, data)) => data,
            None => ServerData::Unknown,
        }
    }

    /// Determines what happened to the volume that held the server's earlier data. If a rescue has
    /// moved data aside on the current volume, the old volume is evidently still mounted.
    pub fn old_volume(&self, server: &Server) -> OldVolume {
        if server
            .disk
            .get()
            .is_some_and(|disk| disk.has_pre_rescue_raft_dir)
        {
            return OldVolume::Mounted;
        }
        match &server.storage {
            Storage::ClaimGone if server.start_count == 0 => OldVolume::Deleted,
            // Storage inside the Pod is deleted with the Pod. With claim templates, however, the
            // data may still be on a PVC that the data directory no longer points to, so that case
            // falls through to `Unknown`.
            Storage::Pod | Storage::Container if !self.has_claim_templates => {
                match server.start_count {
                    0 => OldVolume::Deleted,
                    _ => OldVolume::Mounted,
                }
            }
            Storage::Claim(claim) => self.old_volume_of_claim(claim, server),
            _ => OldVolume::Unknown,
        }
    }

    /// Determines what happened to the previous disk of a server with a PVC. Only a newly created
    /// PVC proves that the disk is gone.
    fn old_volume_of_claim(&self, claim: &Claim, server: &Server) -> OldVolume {
        let is_claims_first_pod = server
            .created
            .is_some_and(|created| created.duration_since(claim.created) <= MAX_CLAIM_TO_POD_DELAY);
        match server.start_count {
            0 if is_claims_first_pod && !claim.has_source => OldVolume::Deleted,
            1 if is_claims_first_pod => OldVolume::Mounted,
            _ if self.is_node_id_from_first_start(claim, server) == Some(true) => {
                OldVolume::Mounted
            }
            _ => OldVolume::Unknown,
        }
    }

    /// Whether the `node-id` file was written soon after the PVC was created, and the PVC is newer
    /// than the cluster. That shows that the PVC's disk is mounted: otherwise, the file would date
    /// from a later start.
    fn is_node_id_from_first_start(&self, claim: &Claim, server: &Server) -> Option<bool> {
        let first_start = |server: &Server| server.disk.get()?.first_start;
        let cluster_start = self.servers_with_data().filter_map(first_start).min()?;
        let delay = first_start(server)?.duration_since(claim.created);
        Some(delay < MAX_FIRST_START_DELAY.min(claim.created.duration_since(cluster_start)))
    }
}

impl Server {
    /// Whether `declared_lost` contains one of this server's names or addresses.
    pub fn is_named_in(&self, declared_lost: &BTreeSet<String>) -> bool {
        self.identifiers()
            .any(|identifier| declared_lost.contains(&identifier))
    }

    /// The names and addresses by which the operator can refer to this server.
    pub fn identifiers(&self) -> impl Iterator<Item = String> {
        [self.name.clone(), self.node_name.clone()]
            .into_iter()
            .chain(self.addresses.iter().map(ToString::to_string))
    }
}

impl Voter {
    /// The identifiers by which the operator can refer to this voter, most readable first.
    pub fn identifiers(&self) -> impl Iterator<Item = String> {
        [
            self.name.clone(),
            Some(self.address.to_string()),
            self.id.clone(),
        ]
        .into_iter()
        .flatten()
    }
}
