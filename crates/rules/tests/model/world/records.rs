//! Updates the servers' volumes and the marker through convene's production [`Ledger`]. The model
//! only decides when an update happens, and whether the server is killed between its two writes.

use super::{DiskWorld, ModelDisk};
use crate::facts::{cluster_view, name};
use crate::rules::{StartRules, peers};
use convene_consul::{RaftPeer, known_position};
use convene_rules::cluster::committed::{RaftSample, committed_peers};
use convene_rules::cluster::ledger::{
    AgentStart, Ledger, NodeIdSource, ReadyView, VolumeRecord, WriteFirst,
};
use convene_rules::cluster::marker::{Marker, MarkerStatus};
use convene_rules::cluster::pending_recovery::cancellation_reason;
use convene_rules::discovery::Discovery;
use convene_rules::view::{ClusterView, ServerStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use raft::{ConfigPeer, RaftCluster, socket};

/// Returns a server's PVC as an owner reference of the marker.
pub(super) fn owner(server: usize, claim: usize) -> OwnerReference {
    OwnerReference {
        uid: claim.to_string(),
        name: format!("data-{}", name(server)),
        ..OwnerReference::default()
    }
}

/// Whether a server's data is stale according to the marker.
pub(super) fn is_stale(marker: Option<&Marker>, server: usize, disk: &ModelDisk) -> bool {
    let VolumeRecord { node_id, state, .. } = &disk.volume;
    marker.is_some_and(|marker| marker.is_stale(&name(server), node_id.as_deref(), state.as_ref()))
}

impl DiskWorld {
    pub(super) fn new_name(&mut self, kind: &str) -> String {
        self.name_counter += 1;
        format!("{kind}-{}", self.name_counter)
    }

    pub(super) fn marker_status(&self) -> MarkerStatus {
        match self.rules {
            rules if !rules.uses_marker() => MarkerStatus::Unused,
            _ if self.api_fails => MarkerStatus::Unreadable("the API fails".to_owned()),
            _ => MarkerStatus::Present(self.marker.clone().unwrap_or_default()),
        }
    }

    /// Applies a ledger update. Returns false if the server was killed between the two writes.
    pub(super) fn record(
        &mut self,
        number: usize,
        change: impl Fn(&mut Ledger<'_>) -> WriteFirst,
    ) -> bool {
        let claim = owner(number, self.servers[number].claim);
        let mut ledger = Ledger {
            server: &name(number),
            claim: Some(&claim),
            marker: self.marker_status(),
            volume: self.servers[number].disk.volume.clone(),
        };
        let first = change(&mut ledger);
        let Ledger { marker, volume, .. } = ledger;
        let is_killed = std::mem::take(&mut self.interrupts_next_update);
        if let MarkerStatus::Present(marker) = marker
            && (first == WriteFirst::Marker || !is_killed)
        {
            self.write_marker(number, marker);
        }
        if first == WriteFirst::Volume || !is_killed {
            let disk = &mut self.servers[number].disk;
            // The stale data is archived.
            if disk.volume.has_data && !volume.has_data {
                *disk = ModelDisk::default();
            }
            disk.volume = volume;
        }
        if is_killed {
            self.kill(number);
        }
        !is_killed
    }

    /// Writes the marker if it has changed. A recovery makes the data of all other servers stale,
    /// so writes that only they had are lost.
    fn write_marker(&mut self, writer: usize, mut new: Marker) {
        let is_same = match &self.marker {
            Some(old) => *old == new,
            None => new == Marker::default(),
        };
        if is_same {
            return;
        }
        let recovery = new.ids.iter().find(|id| id.starts_with("recovery"));
        if recovery.is_some() && recovery != self.last_recovery.as_ref() {
            self.last_recovery = recovery.cloned();
            let kept = &self.servers[writer].disk.raft;
            self.acknowledged.retain(|write, _| kept.has(*write));
            self.lost = (0..self.servers.len())
                .filter(|other| *other != writer)
                .collect();
        }
        let old = self.marker.as_ref();
        if self.rules == StartRules::ForgetsClaims && old.is_none_or(|old| !old.formed) {
            let known = |server: &String| {
                *server == name(writer)
                    || old.is_some_and(|old| old.latest_data.contains_key(server))
            };
            new.latest_data.retain(|server, _| known(server));
            let writer = owner(writer, self.servers[writer].claim);
            new.owners.retain(|owner| {
                owner.uid == writer.uid || old.is_some_and(|old| old.owners.contains(owner))
            });
        }
        // Kubernetes removes owner references to deleted objects.
        let claims = self.servers.iter().map(|server| server.claim.to_string());
        let claims: Vec<String> = claims.collect();
        new.owners.retain(|owner| claims.contains(&owner.uid));
        self.marker = Some(new);
    }

    /// For a server with an empty disk, records whether its data is permanently lost.
    pub(super) fn record_loss(&mut self, number: usize) {
        if !self.servers[number].disk.is_empty() {
            return;
        }
        let deleted = match &self.marker {
            Some(marker) if !self.api_fails => self.deleted(marker, number),
            _ => None,
        };
        self.record(number, |ledger| ledger.found_empty(deleted.as_deref()));
    }

    /// Returns the UID of the PVC that held a server's latest data, if that PVC was deleted.
    fn deleted(&self, marker: &Marker, server: usize) -> Option<String> {
        let uid = &marker.claim_of(&name(server))?.uid;
        (*uid != self.servers[server].claim.to_string()).then(|| uid.clone())
    }

    /// Records an agent start in the ledger. Returns false if the server was killed in the process.
    pub(super) fn record_start(&mut self, number: usize, start: AgentStart) -> bool {
        let new = self.new_name("id");
        let starting = AgentStart {
            node_id: NodeIdSource::Chosen {
                new: new.clone(),
                inherited: Some(new),
            },
            cluster_id: self.new_name("cluster"),
            ..start
        };
        self.record(number, |ledger| ledger.start(&starting))
    }

    /// Whether a server is a voter and is receiving the leader's log.
    pub(super) fn is_ready(&self, server: usize) -> bool {
        let Some(at) = self.leader() else {
            return false;
        };
        let leadership = self.leader_state(at).unwrap();
        let is_reached = at == server
            || self.leader_of(server) == Some(at)
                && leadership.matched(server) >= leadership.term_start;
        leadership.committed >= leadership.term_start
            && is_reached
            && self.raft(at).has_voter(server)
    }

    pub(super) fn record_ready(&mut self, server: usize) {
        if self.is_ready(server) {
            self.mark_ready(server);
        }
    }

    /// Records that a server is ready. Returns false during an API outage, or if the server was
    /// killed in the process.
    pub(super) fn mark_ready(&mut self, server: usize) -> bool {
        let ready = ReadyView {
            raft_peers: Some(self.raft_peers(server)),
            is_leader: self.leads(server),
            cluster_id: self.new_name("cluster"),
        };
        let last_log = known_position(self.raft(server).last_log_position());
        self.record(server, |ledger| ledger.ready(&ready))
            && last_log.is_none_or(|it| self.record(server, |ledger| ledger.reached(it, 0)))
            && self.confirm_removals(server)
            && !self.api_fails
    }

    /// Writes the marker before a cluster's first commit. Returns false if that fails.
    pub(super) fn write_marker_before_first_commit(&mut self, leader: usize) -> bool {
        !self.rules.uses_marker()
            || self.marker.as_ref().is_some_and(|marker| marker.formed)
            || self.mark_ready(leader)
    }

    /// Returns the Raft peers that a server's agent reports.
    pub(super) fn raft_peers(&self, server: usize) -> Vec<RaftPeer> {
        let peer = |peer: &ConfigPeer| RaftPeer {
            id: self.node_ids[peer.id].clone(),
            address: peer.socket(),
            voter: peer.votes,
        };
        self.raft(server).peers().iter().map(peer).collect()
    }

    /// Returns the Raft statistics that a server's agent reports. A follower learns the commit
    /// index from its leader, as far as their logs match.
    fn raft_sample(&self, server: usize) -> RaftSample {
        let raft = self.raft(server);
        let commit_index = self.leader_of(server).and_then(|leader| {
            let committed = &self.raft(leader).log[..self.leader_state(leader)?.committed];
            let entries = committed.iter().zip(&raft.log);
            Some(entries.take_while(|(theirs, own)| theirs == own).count())
        });
        let (last_log_term, last_log_index) = raft.last_log_position();
        RaftSample {
            term: raft.term(),
            last_log_term,
            last_log_index,
            commit_index: commit_index.unwrap_or_default() as u64,
            peers: self.raft_peers(server),
        }
    }

    /// Confirms the removals in the marker. Returns false if the server was killed in the process.
    pub(super) fn confirm_removals(&mut self, server: usize) -> bool {
        if self.marker.as_ref().is_none_or(|it| it.leaving.is_empty()) {
            return true;
        }
        let samples = [self.raft_sample(server), self.raft_sample(server)];
        let peers = match self.rules {
            StartRules::TrustsUncommittedRemovals => Some(&samples[0].peers[..]),
            _ => committed_peers(&samples),
        };
        peers.is_none_or(|peers| self.record(server, |ledger| ledger.confirm_removals(peers)))
    }

    /// Records in the marker that the leader is about to remove a stopped server.
    pub(super) fn record_removal(&mut self, server: usize) {
        let Some(leader) = self.leader() else { return };
        if self.rules != StartRules::WithoutRemovals {
            let (name, id) = (name(server), self.node_ids[server].clone());
            self.record(leader, |ledger| ledger.begin_removal(&name, &id));
        }
    }

    /// Returns a server's view of the other voters during shutdown.
    pub fn others(&self, server: usize) -> ClusterView {
        cluster_view(self.raft(server), server, false, |other| {
            self.reaches(server, other).then(|| ServerStatus {
                leader: self.leader_of(other).map(socket),
                ..ServerStatus::default()
            })
        })
    }

    pub(super) fn cancel_recovery_if_void(&mut self, number: usize) {
        if !self.servers[number].disk.volume.has_peers_json {
            return;
        }
        let marker = self.marker_status();
        let server = &mut self.servers[number];
        let discovery = Discovery {
            peers: peers(number, self.replicas, server),
            ..Discovery::default()
        };
        let volume = &mut server.disk.volume;
        if cancellation_reason(volume, marker.marker(), &discovery).is_some() {
            volume.has_peers_json = false;
        }
    }
}
