//! Models the effect of each rescue action, mirroring `src/commands.rs`.

use super::disk::SimDisk;
use super::view::ordinal;
use super::world::{ALL, RescueWorld, SERVERS};
use convene_rescue::Action;
use raft::{ConfigChange, RaftCluster, ip};

/// The archives saved by one rescue.
pub type Saved = [Option<SimDisk>; SERVERS];

impl RescueWorld {
    /// Applies an action, and returns whether its commands succeed.
    pub fn execute(&mut self, action: &Action, saved: &mut Saved) -> bool {
        match action {
            Action::Save(servers) => {
                for at in servers.iter().map(|it| ordinal(it)) {
                    if self.servers[at].is_disk_hidden() {
                        return false;
                    }
                    saved[at] = Some(self.disk(at).clone());
                }
            }
            // No later action reads these archives, and neither `convene recover` nor snapshots are
            // modeled.
            Action::SaveStopped(_)
            | Action::CheckRecovery { .. }
            | Action::SnapshotLog(_)
            | Action::SnapshotAgent(_) => {}
            Action::MergeSplit {
                servers,
                to_suspend,
                source,
            } => self.merge_split(
                servers,
                to_suspend,
                saved[ordinal(source)].as_ref().unwrap(),
            ),
            Action::RemoveFile { server, .. } => {
                self.servers[ordinal(server)].fault = None;
                self.restart_after_change(ordinal(server));
            }
            Action::CreatePod(server) => self.create_pod(ordinal(server)),
            Action::BindPod { server, .. } => self.servers[ordinal(server)].fault = None,
            Action::Scale(replicas) => self.scale(*replicas as usize),
            Action::Join { servers, to } => {
                let hub = (0..SERVERS).find(|at| ip(self.servers[*at].address()) == *to);
                for server in servers {
                    self.join(ordinal(server), hub.unwrap());
                }
            }
            Action::RollBack {
                revision, servers, ..
            } => {
                let mut numbers = self.revision_numbers.iter();
                self.set_revision(*numbers.find(|(_, it)| *it == revision).unwrap().0);
                for at in servers.iter().map(|it| ordinal(it)) {
                    if !self.servers[at].is_node_unreachable() {
                        self.delete_pod(at);
                    }
                }
            }
            Action::MoveDataAside(server) => {
                self.servers[ordinal(server)].disk.set_aside();
                self.restart_after_change(ordinal(server));
            }
            Action::ReplaceDisk(server) => self.delete_claim(ordinal(server)),
            Action::ForceLeader { server, .. } => self.force_leader(ordinal(server)),
            // The new cluster has a different ID, so convene refuses to start earlier data.
            Action::RemoveMarker => {
                self.is_cluster_in_marker = false;
                self.recoveries += 1;
                self.servers.iter_mut().for_each(|it| it.unmounted = None);
            }
            Action::RemovePeer(id) => {
                let leader = self.leaders()[0];
                return self.change_peers(leader, ConfigChange::Remove(id.parse().unwrap()));
            }
            Action::NewToken => self.setup.acls_deny = false,
            other => panic!("unexpected action in this model: {other:?}"),
        }
        self.expire_leaders();
        true
    }

    /// Replaces the data and restarts the servers one at a time, while the leaders keep
    /// replicating.
    fn merge_split(&mut self, servers: &[String], to_suspend: &[String], data: &SimDisk) {
        for server in to_suspend {
            self.servers[ordinal(server)].stop();
        }
        for at in servers.iter().map(|it| ordinal(it)) {
            let server = &mut self.servers[at];
            server.disk.set_aside();
            server.disk.replace_raft(data.clone());
            server.stop();
            self.start(at);
            self.expire_leaders();
            for leader in 0..SERVERS {
                self.replicate(leader, ALL);
            }
        }
    }

    /// Reverts an action's change to the StatefulSet. Returns whether there was one.
    pub fn revert(&mut self, before: &Self) -> bool {
        if self.replicas != before.replicas {
            self.scale(before.replicas);
        } else if self.revisions.newest != before.revisions.newest {
            self.set_revision(before.revisions.newest);
            self.delete_pod(self.replicas - 1);
        } else {
            return false;
        }
        self.expire_leaders();
        true
    }

    /// Restarts the container. If it was not running, a helper Pod made the change, and the
    /// server's Pod is deleted instead.
    fn restart_after_change(&mut self, at: usize) {
        if self.servers[at].pod.is_some_and(|it| it.started.is_some()) {
            self.servers[at].stop();
        } else {
            self.delete_pod(at);
        }
    }

    /// With convene, the cluster marker also stops all other agents and keeps them from starting
    /// with their stale data.
    fn force_leader(&mut self, at: usize) {
        self.write_peers_json(at);
        if self.setup.has_convene {
            self.recoveries += 1;
            self.servers[at].disk.recoveries = self.recoveries;
            for (other, server) in self.servers.iter_mut().enumerate() {
                server.agent = None;
                if other != at {
                    server.disk.replace_raft(SimDisk::default());
                    server.unmounted = None;
                }
            }
        }
    }
}
