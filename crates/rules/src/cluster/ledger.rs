//! The state machine for what the cluster marker and a server's volume record about its data.
//!
//! Every transition is a method of [`Ledger`]. The program passes the method for an event to its
//! `cluster::record` module, which reads and writes the marker and the volume.
//!
//! A server can be killed between writing the marker and writing the volume, so each transition
//! specifies which to write first ([`WriteFirst`]):
//!
//! | event | written first | effect of a crash between the writes |
//! |---|---|---|
//! | start with data | marker | None. |
//! | start with data whose node ID is lost | marker | None. The marker keeps the lost ID until the server is ready. |
//! | start with an empty volume | volume | The marker still refers to the previous data, which remains valid if it reappears. |
//! | archive stale data and start empty | marker | The volume still has the stale data, which is detected as stale again. |
//! | become ready | marker | Readiness is recorded again after the next start. But if the server kept running through a peer's `convene recover`, its volume lacks the new cluster ID and is considered stale. |
//! | `convene recover` abandons the other servers | volume | Their data is still valid, and the recovery continues on the next start. |
//!
//! The marker does not record a removal by autopilot. Suppose that autopilot removes server A while
//! it is down, and server B then leaves and loses its disk. A's own log does not contain its
//! removal. If A and the empty B return and cannot reach the leader, B votes for A, and all writes
//! since A's removal are lost.

use super::marker::{Marker, MarkerStatus, RecordedLog};
use crate::volume::{PendingRecovery, PersistedState};
use convene_consul::{LogPosition, RaftPeer};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

/// An in-memory copy of the cluster marker and of one server's volume, to which transitions are
/// applied.
#[derive(Debug, Clone)]
pub struct Ledger<'a> {
    /// The server's key in the marker, which is its Pod name.
    pub server: &'a str,
    /// The PVC that the server mounts.
    pub claim: Option<&'a OwnerReference>,
    pub marker: MarkerStatus,
    pub volume: VolumeRecord,
}

/// The facts on a volume that identify its data.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct VolumeRecord {
    /// Whether the volume has a Raft log.
    pub has_data: bool,
    pub node_id: Option<String>,
    /// Whether `peers.json` exists, in which case the next start completes a recovery.
    pub has_peers_json: bool,
    /// The state file. `None` if convene has never started an agent on this volume.
    pub state: Option<PersistedState>,
}

/// Which of a transition's two writes must be persisted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteFirst {
    Marker,
    Volume,
}

/// How a server with an empty volume gets its node ID.
#[derive(Debug, Clone)]
pub enum NodeIdSource {
    /// Set in the user's config.
    Configured(String),
    /// Derived from the host by Consul.
    HostBased,
    /// Chosen by convene. With a cluster marker, the server gets the `new` ID, which makes all of
    /// its previous data stale. Without a marker, the server takes over the ID of an existing voter
    /// if `inherited` is set, and otherwise Consul generates an ID.
    Chosen {
        new: String,
        inherited: Option<String>,
    },
}

/// The outcome of the startup decision, which must be recorded before the agent starts.
#[derive(Debug, Clone)]
pub struct AgentStart {
    /// Whether to archive stale data first, so that the server starts empty.
    pub archive: bool,
    /// Whether an empty server takes part in the next election, either to vote for the only server
    /// that has data or to bootstrap a cluster.
    pub votes: bool,
    /// Whether the data on the volume is [reverted](crate::start::reverted).
    pub is_reverted: bool,
    pub node_id: NodeIdSource,
    /// The ID that the data had, if the agent starts without it.
    pub lost_node_id: Option<String>,
    /// The cluster ID to use if neither the marker nor the volume has one.
    pub cluster_id: String,
    /// The agent settings to store in the state file. Fields that describe the data are ignored.
    pub settings: PersistedState,
}

/// A ready server's view of its cluster.
#[derive(Debug, Clone, Default)]
pub struct ReadyView {
    pub raft_peers: Option<Vec<RaftPeer>>,
    /// Whether this server is the leader. Only needed, and only determined, while the marker has
    /// not yet recorded a recovery.
    pub is_leader: bool,
    /// The cluster ID to use if neither the marker nor the volume has one.
    pub cluster_id: String,
}

impl Ledger<'_> {
    /// Handles finding the volume empty at startup. `deleted_pvc_uid` is the UID of the PVC that
    /// held the server's data, if that PVC has been deleted.
    ///
    /// The data is recorded as permanently lost if its PVC was deleted, or if the empty volume
    /// already has the node ID that is in the marker. In the second case, an earlier start made
    /// this volume the latest one, and was interrupted before the agent wrote any data.
    pub fn found_empty(&mut self, deleted_pvc_uid: Option<&str>) -> WriteFirst {
        if let MarkerStatus::Present(marker) = &mut self.marker
            && marker.formed
            && !self.volume.has_data
            && let Some(claim) = marker.claim_of(self.server)
        {
            let recorded_node_id = marker.node_ids.get(self.server);
            let was_interrupted =
                recorded_node_id.is_some() && recorded_node_id == self.volume.node_id.as_ref();
            if was_interrupted || deleted_pvc_uid == Some(&claim.uid) {
                marker.record_loss(self.server);
            }
        }
        WriteFirst::Marker
    }

    /// Handles finding that the volume lacks the server's latest writes.
    pub fn found_reverted(&mut self) -> WriteFirst {
        if let MarkerStatus::Present(marker) = &mut self.marker {
            marker.reverted.insert(self.server.to_owned());
        }
        WriteFirst::Marker
    }

    /// Records that this server is about to start its agent.
    pub fn start(&mut self, agent_start: &AgentStart) -> WriteFirst {
        let write_first = if self.volume.has_data {
            WriteFirst::Marker
        } else {
            WriteFirst::Volume
        };
        if let MarkerStatus::Present(marker) = &mut self.marker {
            marker.logs.remove(self.server);
            marker.reverted.remove(self.server);
        }
        if agent_start.is_reverted && !agent_start.archive {
            self.found_reverted();
        }
        if agent_start.archive || !self.volume.has_data {
            self.reset_volume(agent_start);
        } else if let NodeIdSource::Configured(id) = &agent_start.node_id {
            self.volume.node_id = Some(id.clone());
        }
        let previous_state = self.volume.state.take().unwrap_or_default();
        let state = previous_state.with_settings_of(&agent_start.settings);
        let state = self.volume.state.insert(state);
        state.lost_node_id = agent_start
            .lost_node_id
            .clone()
            .or(state.lost_node_id.take());
        // Without `peers.json`, this start cannot complete a pending `convene recover`, so discard
        // that recovery.
        if !self.volume.has_peers_json {
            state.recovery = None;
        }
        // Flag the recovery as not yet recorded in the marker. If there is a marker, the next
        // statement moves the recovery there, so the flag reaches the state file only without a
        // marker.
        if let Some(recovery) = &mut state.recovery {
            recovery.unrecorded = true;
        }
        if let MarkerStatus::Present(marker) = &mut self.marker
            && let Some(recovery) = state.recovery.take()
        {
            // Recording the recovery's cluster ID makes the data of all other servers stale.
            marker.record_recovery(&recovery.id, self.claim);
        }
        self.record_data(&agent_start.cluster_id);
        write_first
    }

    /// Abandons the server's previous data. A new node ID makes all of its earlier volumes stale.
    ///
    /// A server that starts in order to vote keeps its node ID, because that is the ID in the Raft
    /// configuration. This is safe: the PVC with its data was deleted, so an earlier volume can
    /// only reappear on a new PVC, where it is detected as a copy.
    fn reset_volume(&mut self, agent_start: &AgentStart) {
        let votes = agent_start.votes;
        let node_id = match (&agent_start.node_id, &self.marker) {
            (NodeIdSource::Configured(id), _) => Some(id.clone()),
            (NodeIdSource::Chosen { new, .. }, MarkerStatus::Present(marker)) => {
                match marker.reusable_node_id(self.server) {
                    Some(reusable) if votes => Some(reusable.to_owned()),
                    _ => Some(new.clone()),
                }
            }
            (NodeIdSource::Chosen { inherited, .. }, MarkerStatus::Unused) => inherited.clone(),
            (NodeIdSource::Chosen { .. }, MarkerStatus::Unreadable(_))
            | (NodeIdSource::HostBased, _) => None,
        };
        self.volume = VolumeRecord {
            node_id,
            ..VolumeRecord::default()
        };
        if let MarkerStatus::Present(marker) = &mut self.marker {
            marker.node_ids.remove(self.server);
            marker.clear_location_and_leaving(self.server);
            if votes {
                marker.record_vote(self.server, self.claim);
            }
        }
    }

    /// Records in the marker that this volume holds the server's latest data. A new marker is
    /// seeded from the volume with the cluster ID and the other servers' PVCs.
    fn record_data(&mut self, cluster_id: &str) {
        let (MarkerStatus::Present(marker), Some(state)) =
            (&mut self.marker, &mut self.volume.state)
        else {
            return;
        };
        if state.in_cluster && !marker.formed {
            marker.formed = true;
            // An empty server may have created the marker with another ID. That must not make the
            // other volumes of this cluster stale, nor this one if its write is interrupted.
            marker.ids.extend(state.marker_id.clone());
            marker.restore_peer_claims(self.server, self.claim, &state.claims);
        }
        if marker.ids.is_empty() {
            let id = state.marker_id.as_deref().unwrap_or(cluster_id);
            marker.ids.insert(id.to_owned());
        }
        // Keep a lost ID, so that the operator can still restore it.
        let node_id = if marker.has_lost_id_of(self.server, state) {
            None
        } else {
            self.volume.node_id.as_deref()
        };
        marker.record_data(self.server, node_id, self.claim);
        if let Some(claim) = self.claim {
            state.claim_uid = Some(claim.uid.clone());
        }
        state.adopt_cluster_id(marker);
    }

    /// Records that this server is ready, meaning that the leader lists it as a voter.
    pub fn ready(&mut self, ready: &ReadyView) -> WriteFirst {
        let state = self.volume.state.get_or_insert_default();
        if let Some(peers) = &ready.raft_peers {
            state.raft_peers = Some(peers.clone());
        }
        // Without the marker, readiness cannot be recorded. The caller retries later.
        if let MarkerStatus::Unreadable(_) = self.marker {
            return WriteFirst::Marker;
        }
        (state.in_cluster, state.restarting) = (true, false);
        state.lost_node_id = None;
        let recovery = state.recovery.take();
        if let MarkerStatus::Present(marker) = &mut self.marker {
            // Only record the recovery if this server is the leader. If another server leads, the
            // cluster continued without the recovery.
            if let Some(recovery) =
                recovery.filter(|recovery| recovery.unrecorded && ready.is_leader)
            {
                marker.record_recovery(&recovery.id, self.claim);
            }
            // Clear the server's "leaving" and "voting without data" states. `record_data` then
            // records its PVC again.
            marker.clear_location_and_leaving(self.server);
            marker.reverted.remove(self.server);
            match state.advertise {
                Some(ip) if state.has_stable_address => {
                    marker.addresses.insert(self.server.to_owned(), ip)
                }
                _ => marker.addresses.remove(self.server),
            };
        }
        self.record_data(&ready.cluster_id);
        self.copy_claims_to_volume();
        WriteFirst::Marker
    }

    /// Records how far the log of a ready server has reached, if that has changed.
    pub fn reached(&mut self, position: LogPosition, now_unix: u64) -> WriteFirst {
        let log = || {
            Some(RecordedLog {
                cluster_id: self.volume.state.as_ref()?.marker_id.clone()?,
                node_id: self.volume.node_id.clone()?,
                claim_uid: self.claim?.uid.clone(),
                position,
                recorded_unix: now_unix,
            })
        };
        if let Some(log) = log()
            && let MarkerStatus::Present(marker) = &mut self.marker
            && marker.logs.get(self.server).map(|it| it.position) != Some(log.position)
        {
            marker.logs.insert(self.server.to_owned(), log);
        }
        WriteFirst::Marker
    }

    /// Saves the marker's PVCs in the state file, from which a deleted marker is restored.
    fn copy_claims_to_volume(&mut self) {
        if let (MarkerStatus::Present(marker), Some(state)) = (&self.marker, &mut self.volume.state)
        {
            state.claims = marker.owner_uids();
        }
    }

    /// Records that this server is about to leave, after which its membership is uncertain.
    pub fn leave(&mut self) -> WriteFirst {
        if let Some(id) = self.volume.node_id.clone() {
            self.begin_removal(self.server, &id);
        }
        WriteFirst::Marker
    }

    /// Records that this server has left the cluster, and that its own Raft log contains the
    /// removal. Unless `will_return` is set, its PVC is removed from the marker's owner references,
    /// which tells a rescue that the PVC is no longer needed.
    ///
    /// Not called if the leave failed: the server may then hold the latest data, so its PVC must
    /// remain an owner.
    pub fn left(&mut self, will_return: bool) -> WriteFirst {
        if let (MarkerStatus::Present(marker), Some(id)) = (&mut self.marker, &self.volume.node_id)
        {
            // Undo any removal that a peer has recorded, which would make the data stale. This
            // server's log contains its own removal, so the data is still valid.
            marker.leaving.remove(self.server);
            marker.node_ids.insert(self.server.to_owned(), id.clone());
            if !will_return {
                marker.release_claim(self.server);
            }
        }
        WriteFirst::Marker
    }

    /// Confirms the removal of each leaving server that is no longer in `raft_peers`, which must
    /// be [committed](super::committed). Does nothing if this server is missing from the list too,
    /// because such a list cannot be trusted.
    pub fn confirm_removals(&mut self, raft_peers: &[RaftPeer]) -> WriteFirst {
        let is_peer = |id: &String| raft_peers.iter().any(|peer| peer.id == *id);
        let MarkerStatus::Present(marker) = &mut self.marker else {
            return WriteFirst::Marker;
        };
        if !self.volume.node_id.as_ref().is_some_and(is_peer) {
            return WriteFirst::Marker;
        }
        for (server, id) in marker.leaving.clone() {
            if marker
                .node_ids
                .get(&server)
                .is_some_and(|latest_id| *latest_id != id)
            {
                // The server has since restarted with an empty volume and a new node ID.
                marker.leaving.remove(&server);
            } else if !is_peer(&id) {
                marker.record_removal(&server);
            }
        }
        self.copy_claims_to_volume();
        WriteFirst::Marker
    }

    /// Records that the leader is about to remove `server`, which may never learn of its removal.
    /// `id` is the node ID of its Raft peer.
    pub fn begin_removal(&mut self, server: &str, id: &str) -> WriteFirst {
        if let MarkerStatus::Present(marker) = &mut self.marker {
            marker.leaving.insert(server.to_owned(), id.to_owned());
        }
        WriteFirst::Marker
    }

    /// Saves the marker's cluster ID on a volume that belongs to that cluster. This must precede
    /// [`Self::recover`], which replaces the ID of an earlier recovery. If the marker has that ID
    /// and never gets the new one, the volume would otherwise be stale.
    pub fn confirm_cluster_id(&mut self) -> WriteFirst {
        if let (MarkerStatus::Present(marker), Some(state)) = (&self.marker, &mut self.volume.state)
            && !marker.ids.is_empty()
            && !marker.is_of_another_cluster(state)
        {
            state.adopt_cluster_id(marker);
        }
        WriteFirst::Volume
    }

    /// Records that `convene recover` restarts the cluster from this volume, under the new cluster
    /// ID `id`. While the agent is running, the ledger must have no marker, so that the recovery
    /// only takes effect on the next start.
    pub fn recover(&mut self, id: &str, node_id: &str, raft_peers: &[RaftPeer]) -> WriteFirst {
        self.volume.has_peers_json = true;
        self.volume.node_id = Some(node_id.to_owned());
        // Data without a state file counts as this cluster's, and must do so if the marker never
        // gets the recovery's ID.
        let state = self.volume.state.get_or_insert_with(|| PersistedState {
            marker_id: self.marker.marker().and_then(|it| it.ids.first().cloned()),
            ..PersistedState::default()
        });
        state.recovery = Some(PendingRecovery {
            id: id.to_owned(),
            unrecorded: false,
        });
        // Save the peers now, because the state file lacks them if the server never became ready
        // under convene.
        state.raft_peers = Some(raft_peers.to_vec());
        if let MarkerStatus::Present(marker) = &mut self.marker {
            marker.record_recovery(id, self.claim);
        }
        WriteFirst::Volume
    }

    /// Records that `convene recover --adopt` starts a new cluster with the cluster ID `id` from
    /// this copy of another server's volume.
    pub fn adopt(&mut self, id: &str) -> WriteFirst {
        self.volume.has_peers_json = true;
        // Drop the state that is specific to the original cluster.
        let (raft_peers, marker_id, claims, recovery) = Default::default();
        self.volume.state = Some(PersistedState {
            adopted: true,
            agent: None,
            discovery: None,
            raft_peers,
            marker_id,
            claims,
            recovery,
            ..self.volume.state.take().unwrap_or_default()
        });
        if let MarkerStatus::Present(marker) = &mut self.marker {
            marker.record_recovery(id, self.claim);
        }
        WriteFirst::Marker
    }
}

impl PersistedState {
    /// Combines this state's fields about the data with the agent settings in `settings`.
    pub fn with_settings_of(self, settings: &Self) -> Self {
        Self {
            claim_uid: self.claim_uid,
            in_cluster: self.in_cluster,
            marker_id: self.marker_id,
            claims: self.claims,
            recovery: self.recovery,
            raft_peers: self.raft_peers,
            lost_node_id: self.lost_node_id,
            last_restart: self.last_restart,
            ..settings.clone()
        }
    }

    /// Records that this volume's data belongs to the marker's cluster.
    fn adopt_cluster_id(&mut self, marker: &Marker) {
        if !self
            .marker_id
            .as_ref()
            .is_some_and(|id| marker.ids.contains(id))
        {
            self.marker_id = marker.ids.first().cloned();
        }
    }
}

#[cfg(test)]
mod tests;
