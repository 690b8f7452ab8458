//! What is recorded about each server's data: in the cluster marker, and on the server's volume.
//!
//! Only [`Ledger`] changes what they say. It computes, and neither reads nor writes:
//! [`super::record`] does that. So the model of votes in `tests/votes` runs the same code as a
//! server.
//!
//! Nothing is recorded as done before it is known to be done. A server can be killed between its
//! two writes, so their order matters ([`WriteFirst`]):
//!
//! | what happens | first written | if the server is killed then |
//! |---|---|---|
//! | it starts with data | marker | Nothing has changed. |
//! | it starts empty | volume | The marker still names the earlier data, so that counts if it returns. |
//! | it archives old data and starts empty | marker | The volume still has the old data, which is old again. |
//! | it is ready | marker | It is ready again after its next start. But if it kept running through another server's `convene recover`, its volume has missed the new cluster ID, and counts as old. |
//! | `convene recover` gives up the other servers | volume | Their data still counts, and the recovery goes on at the next start. |
//!
//! Each method of [`Ledger`] is one event. The code that sees the event passes the method to
//! [`super::record`]: a start `find_empty` and `start`, [`super::confirm`] `ready`, and a stop
//! `leave` and `left`.

use super::marker::{Marker, MarkerStatus};
use crate::volume::{PendingRecovery, State};
use convene_consul::RaftPeer;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

/// What the marker and a server's volume say about its data.
#[derive(Debug, Clone)]
pub struct Ledger<'a> {
    /// The server's name in the marker, which is that of its Pod.
    pub server: &'a str,
    /// The PersistentVolumeClaim that the server mounts.
    pub claim: Option<&'a OwnerReference>,
    pub marker: MarkerStatus,
    pub volume: Volume,
}

/// What a volume says about its data.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Volume {
    /// Whether there is a Raft log.
    pub has_data: bool,
    pub node_id: Option<String>,
    /// Whether there is a `peers.json`, so that the next start completes a recovery.
    pub has_peers_json: bool,
    /// The state file. `None` if convene has never started an agent with this volume.
    pub state: Option<State>,
}

/// What to write first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteFirst {
    Marker,
    Volume,
}

/// Where the node ID of an empty server comes from.
#[derive(Debug, Clone)]
pub enum NodeId {
    /// The user has configured it.
    Configured(String),
    /// Consul derives it from the host.
    OfHost,
    /// With a cluster marker, the server gets a `new` one, so that all of its earlier data is old.
    /// Without a marker, Consul chooses one, unless the server has `inherited` that of a voter.
    Chosen {
        new: String,
        inherited: Option<String>,
    },
}

/// The start of an agent, as the decision allows it: what must be recorded before the agent runs.
#[derive(Debug, Clone)]
pub struct AgentStart {
    /// Whether the server archives old data first, and so starts empty.
    pub archive: bool,
    /// Whether an empty server takes part in the next election: it votes for the only server with
    /// data, or it bootstraps a cluster.
    pub votes: bool,
    pub node_id: NodeId,
    /// The cluster's ID, if neither the marker nor the volume has one.
    pub cluster_id: String,
    /// What the state file says about the agent. Its other fields do not count.
    pub settings: State,
}

/// What a ready server knows of its cluster.
#[derive(Debug, Clone, Default)]
pub struct ReadyView {
    pub raft_peers: Option<Vec<RaftPeer>>,
    /// Whether a majority of the voters has these Raft peers. If not, a removal may still be
    /// undone.
    pub is_committed: bool,
    /// Whether this server is the leader.
    pub leads: bool,
    /// The cluster's ID, if neither the marker nor the volume has one.
    pub cluster_id: String,
}

impl Ledger<'_> {
    /// This server has found its volume empty. `deleted` is the UID of the claim that had its data,
    /// if that claim was deleted. Then the data is lost permanently. It is lost too if the volume
    /// has the node ID that the marker names: the server was interrupted before its agent wrote
    /// data.
    pub fn find_empty(&mut self, deleted: Option<&str>) -> WriteFirst {
        if let MarkerStatus::Present(marker) = &mut self.marker
            && marker.formed
            && !self.volume.has_data
            && let Some(claim) = marker.claim_of(self.server)
        {
            let latest = marker.node_ids.get(self.server);
            let was_interrupted = latest.is_some() && latest == self.volume.node_id.as_ref();
            if was_interrupted || deleted == Some(&claim.uid) {
                marker.record_loss(self.server);
            }
        }
        WriteFirst::Marker
    }

    /// This server is about to start its agent.
    pub fn start(&mut self, starting: &AgentStart) -> WriteFirst {
        let first = if self.volume.has_data {
            WriteFirst::Marker
        } else {
            WriteFirst::Volume
        };
        if starting.archive || !self.volume.has_data {
            self.begin_anew(starting);
        } else if let NodeId::Configured(id) = &starting.node_id {
            self.volume.node_id = Some(id.clone());
        }
        let old = self.volume.state.take().unwrap_or_default();
        let state = old.with_settings_of(&starting.settings);
        let state = self.volume.state.insert(state);
        // Without `peers.json`, this start does not complete the recovery.
        if !self.volume.has_peers_json {
            state.recovery = None;
        }
        if let Some(recovery) = &mut state.recovery {
            recovery.unrecorded = true;
        }
        if let MarkerStatus::Present(marker) = &mut self.marker
            && let Some(recovery) = state.recovery.take()
        {
            marker.record_recovery(&recovery.id, self.claim);
        }
        self.record_data(&starting.cluster_id);
        first
    }

    /// Gives up the earlier data. With a new node ID, every earlier volume of this server is old. A
    /// server that starts to vote keeps its ID, since the voters list that ID. This is safe too:
    /// the claim of its data was deleted, so an earlier volume on a new claim counts as a copy.
    fn begin_anew(&mut self, starting: &AgentStart) {
        let votes = starting.votes;
        let node_id = match (&starting.node_id, &self.marker) {
            (NodeId::Configured(id), _) => Some(id.clone()),
            (NodeId::Chosen { new, .. }, MarkerStatus::Present(marker)) => {
                let kept = marker.kept_node_id(self.server).filter(|_| votes);
                Some(kept.unwrap_or(new).to_owned())
            }
            (NodeId::Chosen { inherited, .. }, MarkerStatus::Unused) => inherited.clone(),
            (NodeId::Chosen { .. }, MarkerStatus::Unreadable(_)) | (NodeId::OfHost, _) => None,
        };
        self.volume = Volume {
            node_id,
            ..Volume::default()
        };
        if let MarkerStatus::Present(marker) = &mut self.marker {
            marker.forget_data(self.server);
            if votes {
                marker.record_vote(self.server, self.claim);
            }
        }
    }

    /// Records in the marker that this volume has the server's latest data. A new marker gets the
    /// cluster's ID from the volume, and where the other servers have their data.
    fn record_data(&mut self, cluster_id: &str) {
        let (MarkerStatus::Present(marker), Some(state)) =
            (&mut self.marker, &mut self.volume.state)
        else {
            return;
        };
        if state.in_cluster && !marker.formed {
            marker.formed = true;
            marker.recall(self.server, self.claim, &state.claims);
        }
        if marker.ids.is_empty() {
            let id = state.marker_id.as_deref().unwrap_or(cluster_id);
            marker.ids.insert(id.to_owned());
        }
        marker.record_data(self.server, self.volume.node_id.as_deref(), self.claim);
        if let Some(claim) = self.claim {
            state.claim_uid = Some(claim.uid.clone());
        }
        state.join_cluster_of(marker);
    }

    /// The leader lists this server as a voter.
    pub fn ready(&mut self, ready: &ReadyView) -> WriteFirst {
        let state = self.volume.state.get_or_insert_default();
        if let Some(peers) = &ready.raft_peers {
            state.raft_peers = Some(peers.clone());
        }
        // convene tries again later.
        if let MarkerStatus::Unreadable(_) = self.marker {
            return WriteFirst::Marker;
        }
        (state.in_cluster, state.restarting) = (true, false);
        let recovery = state.recovery.take();
        if let MarkerStatus::Present(marker) = &mut self.marker {
            // If another server leads, the others have gone on without the recovery.
            if let Some(recovery) = recovery.filter(|recovery| recovery.unrecorded && ready.leads) {
                marker.record_recovery(&recovery.id, self.claim);
            }
            // The server no longer counts as leaving, or as voting without data. `record_data`
            // records its claim again.
            marker.forget_data(self.server);
            match state.advertise.filter(|_| state.outlives_pod) {
                Some(ip) => marker.addresses.insert(self.server.to_owned(), ip),
                None => marker.addresses.remove(self.server),
            };
        }
        self.record_data(&ready.cluster_id);
        if ready.is_committed {
            self.settle(ready.raft_peers.as_deref().unwrap_or_default());
        }
        if let (MarkerStatus::Present(marker), Some(state)) = (&self.marker, &mut self.volume.state)
        {
            state.claims = marker.owner_uids();
        }
        WriteFirst::Marker
    }

    /// This server is about to ask to leave. From now on, nobody knows whether it has left. First
    /// it records whether others have left, since perhaps no other server remains that could.
    pub fn leave(&mut self, raft_peers: &[RaftPeer]) -> WriteFirst {
        self.settle(raft_peers);
        if let Some(id) = self.volume.node_id.clone() {
            self.remove(self.server, &id);
        }
        WriteFirst::Marker
    }

    /// This server has left the cluster, and its own log says so. Unless it `returns`, its claim
    /// no longer owns the marker. A server that could not leave may have the latest data, so its
    /// claim stays an owner.
    pub fn left(&mut self, returns: bool) -> WriteFirst {
        if let (MarkerStatus::Present(marker), Some(id)) = (&mut self.marker, &self.volume.node_id)
        {
            // Its data is not old, even if another server has taken it for removed.
            marker.leaving.remove(self.server);
            marker.node_ids.insert(self.server.to_owned(), id.clone());
            if !returns {
                marker.release_claim(self.server);
            }
        }
        WriteFirst::Marker
    }

    /// Records which of the servers that may have left are no Raft peers any more. If not even this
    /// server is in the list, that says nothing.
    fn settle(&mut self, raft_peers: &[RaftPeer]) {
        let is_peer = |id: &String| raft_peers.iter().any(|peer| peer.id == *id);
        let MarkerStatus::Present(marker) = &mut self.marker else {
            return;
        };
        if !self.volume.node_id.as_ref().is_some_and(is_peer) {
            return;
        }
        for (server, id) in marker.leaving.clone() {
            if marker
                .node_ids
                .get(&server)
                .is_some_and(|latest| *latest != id)
            {
                // The server has begun again with an empty volume.
                marker.leaving.remove(&server);
            } else if !is_peer(&id) {
                marker.record_removal(&server);
            }
        }
    }

    /// The leader is about to remove a server, which may never learn of that. `id` is the node ID
    /// of its Raft peer.
    pub fn remove(&mut self, server: &str, id: &str) -> WriteFirst {
        if let MarkerStatus::Present(marker) = &mut self.marker {
            marker.leaving.insert(server.to_owned(), id.to_owned());
        }
        WriteFirst::Marker
    }

    /// `convene recover` makes this volume the start of the cluster. If the agent `runs`, the
    /// recovery counts from its next start.
    pub fn recover(
        &mut self,
        id: &str,
        node_id: &str,
        raft_peers: &[RaftPeer],
        runs: bool,
    ) -> WriteFirst {
        self.volume.has_peers_json = true;
        self.volume.node_id = Some(node_id.to_owned());
        let state = self.volume.state.get_or_insert_default();
        state.recovery = Some(PendingRecovery {
            id: id.to_owned(),
            unrecorded: false,
        });
        // A server that was never ready with convene has not saved them.
        state.raft_peers = Some(raft_peers.to_vec());
        if let MarkerStatus::Present(marker) = &mut self.marker
            && !runs
        {
            marker.record_recovery(id, self.claim);
        }
        WriteFirst::Volume
    }

    /// `convene recover --adopt` makes this copy of another server's volume the start of a new
    /// cluster.
    pub fn adopt(&mut self, id: &str) -> WriteFirst {
        self.volume.has_peers_json = true;
        // Drop what belongs to the original cluster and not to the new one.
        let (raft_peers, marker_id, claims, recovery) = Default::default();
        self.volume.state = Some(State {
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

impl State {
    /// Returns what this state says about data, with what `settings` say about the agent.
    fn with_settings_of(self, settings: &Self) -> Self {
        Self {
            claim_uid: self.claim_uid,
            in_cluster: self.in_cluster,
            marker_id: self.marker_id,
            claims: self.claims,
            recovery: self.recovery,
            raft_peers: self.raft_peers,
            last_restart: self.last_restart,
            ..settings.clone()
        }
    }

    /// Records that this volume has data of the marker's cluster.
    fn join_cluster_of(&mut self, marker: &Marker) {
        if !self
            .marker_id
            .as_ref()
            .is_some_and(|id| marker.ids.contains(id))
        {
            self.marker_id = marker.ids.first().cloned();
        }
    }
}
