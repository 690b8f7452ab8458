//! Loses, copies, restores and replaces the servers' disks and PVCs.

use super::records::{is_stale, owner};
use super::{Backup, DiskWorld, ModelDisk, ModelServer};
use crate::facts::name;
use convene_rules::cluster::ledger::VolumeRecord;
use raft::RaftCluster;
use std::collections::BTreeSet;

impl DiskWorld {
    /// Gives a server a new PVC. Kubernetes then removes the old one from the marker's owners.
    pub(super) fn replace_claim(&mut self, server: usize) {
        self.name_counter += 1;
        let old = std::mem::replace(&mut self.servers[server].claim, self.name_counter);
        let marker = self.marker.take().map(|mut marker| {
            marker.owners.retain(|known| *known != owner(server, old));
            marker
        });
        self.marker = marker.filter(|marker| !marker.owners.is_empty());
        let is_deleted =
            |voter: &usize| self.lost.contains(voter) && self.servers[*voter].unmounted.is_none();
        // The whole cluster was deleted on purpose, so its writes may be lost.
        if self.voters.iter().all(is_deleted) {
            self.acknowledged.clear();
        }
    }

    /// Stops tracking writes that are no longer on any disk, because nothing can recover them.
    fn forget_lost_writes(&mut self) {
        let disks = || {
            let servers = self.servers.iter();
            servers.flat_map(|server| [&server.disk].into_iter().chain(&server.unmounted))
        };
        let kept: BTreeSet<_> = disks().flat_map(|disk| disk.raft.writes()).collect();
        self.acknowledged.retain(|write, _| kept.contains(write));
    }

    /// Erases a server's disk but keeps its PVC.
    pub(super) fn wipe(&mut self, server: usize) {
        let looks_new = !self.servers[server].disk.is_empty() && !self.has_recorded_claim(server);
        self.lose(server, ModelDisk::default());
        if looks_new {
            self.forget_lost_writes();
        }
    }

    /// Deletes the PVCs and disks of these servers.
    pub(super) fn lose_claims(&mut self, servers: &[usize]) {
        for server in servers {
            if self.may_lose(*server) {
                self.lose(*server, ModelDisk::default());
                self.servers[*server].unmounted = None;
                self.replace_claim(*server);
            }
        }
    }

    /// Whether convene has recorded that a server's data is on its current PVC. Otherwise a wiped
    /// disk is indistinguishable from a new one.
    pub(super) fn has_recorded_claim(&self, server: usize) -> bool {
        self.servers[server].disk.is_on(self.servers[server].claim)
    }

    /// Whether the marker reveals that `copy` is an older copy of the server's current disk.
    pub(super) fn ends_before_recorded_log(&self, server: usize, copy: &ModelDisk) -> bool {
        let log = self
            .marker
            .as_ref()
            .and_then(|it| it.logs.get(&name(server)));
        log.is_some_and(|log| {
            log.claim_uid == self.servers[server].claim.to_string()
                && copy.volume.node_id.as_ref() == Some(&log.node_id)
                && copy.raft.last_log_position() < log.position
        })
    }

    /// Whether a disk is a copy on a new PVC while another server still has its original PVC.
    pub(super) fn is_copy_among_originals(&self, server: usize) -> bool {
        let ModelServer { disk, claim, .. } = &self.servers[server];
        let Some(state) = &disk.volume.state else {
            return false;
        };
        let exists = |uid: &String| {
            let mut servers = self.servers.iter();
            servers.any(|server| server.claim.to_string() == *uid)
        };
        !disk.is_on(*claim) && state.claims.values().any(exists)
    }

    /// Copies all disks if the cluster is healthy. Copies taken before every server has caught up
    /// are not a valid backup.
    pub(super) fn back_up(&mut self) {
        if self.leader().is_some_and(|leader| self.is_healthy(leader)) {
            self.backup = Some(Backup {
                disks: self
                    .servers
                    .iter()
                    .map(|server| server.disk.clone())
                    .collect(),
                acknowledged: self.acknowledged.clone(),
            });
        }
    }

    pub(super) fn restore_all(&mut self, replaces_claims: bool) {
        let Some(Backup {
            disks,
            acknowledged,
        }) = self.backup.clone()
        else {
            return;
        };
        let is_current = |(server, disk): (usize, &ModelDisk)| {
            disk.is_on(self.servers[server].claim) && !is_stale(self.marker.as_ref(), server, disk)
        };
        if !replaces_claims && !disks.iter().enumerate().all(is_current) {
            return;
        }
        for (server, disk) in disks.into_iter().enumerate() {
            self.kill(server);
            self.servers[server].disk = disk;
            self.servers[server].copies.clear();
            self.servers[server].unmounted = None;
            if replaces_claims {
                self.replace_claim(server);
            }
        }
        self.acknowledged = acknowledged;
        self.lost.clear();
    }

    /// Deletes the marker if there is a leader that can recreate it.
    pub(super) fn delete_marker(&mut self) {
        if let Some(leader) = self.leader().filter(|leader| self.is_ready(*leader))
            && !self.api_fails
        {
            self.marker = None;
            (0..self.servers.len()).for_each(|server| self.record_ready(server));
            self.mark_ready(leader);
        }
    }

    /// Replaces a server's disk and PVC while the cluster runs under plain Consul. The server then
    /// stops, so that its next start uses convene again.
    pub(super) fn replace_without_convene(&mut self, server: usize) {
        let Some(leader) = self.leader().filter(|leader| self.is_healthy(*leader)) else {
            return;
        };
        if leader == server {
            return;
        }
        let mut raft = self.raft(leader).clone();
        raft.vote = None;
        self.kill(server);
        self.replace_claim(server);
        self.node_ids[server] = self.new_name("id");
        let node_id = Some(self.node_ids[server].clone());
        self.servers[server].disk = ModelDisk {
            volume: VolumeRecord {
                has_data: true,
                node_id,
                ..VolumeRecord::default()
            },
            raft,
        };
    }
}
