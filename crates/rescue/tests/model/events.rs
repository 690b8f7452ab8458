//! Everything that can happen to a cluster, other than a rescue.

use super::disk::SimDisk;
use super::world::{RescueWorld, SERVERS, ServerFault, VolumeKind};
use raft::{ConfigChange, RaftCluster};

/// The duration of an event, in seconds.
const EVENT_SECONDS: i64 = 10;
/// The duration of a reboot in seconds. Only a reboot unmounts a disk.
const REBOOT_SECONDS: i64 = 120;

/// An external event. The numbers are server ordinals.
#[derive(Debug, Clone)]
pub enum WorldEvent {
    /// An application writes, and for now only these followers receive the entry.
    Write(Vec<usize>),
    /// This server stands for election.
    Elect(usize),
    /// Each leader makes one Raft configuration change.
    Autopilot,
    /// Missing Pods are created, and stopped containers start.
    Kubelet,
    /// The cluster runs until it is stable. This server is the first candidate.
    Settle(usize),
    /// The containers terminate.
    Restart(Vec<usize>),
    DeletePods(Vec<usize>),
    /// The server leaves the cluster, and its Pod is deleted.
    Leave(usize),
    /// The PVCs are deleted along with their Pods.
    DeleteClaims(Vec<usize>),
    /// The disks are erased, but their PVCs remain.
    Wipe(Vec<usize>),
    /// The disks are unmounted, which leaves empty data directories.
    Unmount(Vec<usize>),
    /// The Raft data is corrupted, so the agents cannot start.
    Damage(Vec<usize>),
    Inject(ServerFault, Vec<usize>),
    /// The faults clear, and the disks are remounted.
    Heal(Vec<usize>),
    /// `retry_join` stops finding the servers, unless convene manages it.
    BreakJoinList,
    RepairJoinList,
    Scale(usize),
    /// A StatefulSet change reaches the last Pod, which then fails to start.
    BadRollout,
    /// A StatefulSet change reaches all Pods, and earlier revisions stop working.
    GoodRollout,
    /// The server loses its disk, cannot find the others, and bootstraps its own cluster.
    SplitOff(usize),
    /// The disks are backed up.
    Backup(Vec<usize>),
    /// The disks are restored from those backups.
    Restore(Vec<usize>),
    /// From now on, a GitOps controller reverts the rescue's changes to the StatefulSet.
    SelfHeal,
    /// The servers get `bootstrap_expect=1`.
    ExpectOne,
}

impl RescueWorld {
    pub fn apply(&mut self, event: &WorldEvent) {
        self.now += EVENT_SECONDS;
        match event {
            WorldEvent::Write(to) => self.write(to),
            WorldEvent::Elect(at) => self.hold_election(*at),
            WorldEvent::Autopilot => (0..SERVERS).for_each(|at| _ = self.autopilot(at)),
            WorldEvent::Kubelet => self.kubelet(),
            WorldEvent::Settle(first) => self.settle(*first),
            WorldEvent::Restart(servers) => {
                self.for_each_reachable(servers, |world, at| world.servers[at].stop())
            }
            WorldEvent::DeletePods(servers) => self.for_each_reachable(servers, Self::delete_pod),
            WorldEvent::Leave(at) => self.for_each_reachable(&[*at], Self::leave),
            WorldEvent::DeleteClaims(servers) => {
                self.for_each_reachable(servers, Self::delete_claim)
            }
            WorldEvent::Wipe(servers) => self.for_each_reachable(servers, Self::wipe),
            WorldEvent::Unmount(servers) => self.for_each_reachable(servers, Self::unmount),
            WorldEvent::Damage(servers) => self.for_each_reachable(servers, Self::damage),
            WorldEvent::Inject(fault, servers) => {
                self.for_each_reachable(servers, |world, at| world.inject(at, *fault))
            }
            WorldEvent::Heal(servers) => servers.iter().for_each(|at| self.heal(*at)),
            WorldEvent::BreakJoinList => self.has_join_list = self.setup.has_convene,
            WorldEvent::RepairJoinList => self.repair_join_list(),
            WorldEvent::Scale(replicas) => self.scale_manually(*replicas),
            WorldEvent::BadRollout => self.roll_out(false),
            WorldEvent::GoodRollout => self.roll_out(true),
            WorldEvent::SplitOff(at) => self.for_each_reachable(&[*at], Self::split_off),
            WorldEvent::Backup(servers) => self.for_each_reachable(servers, Self::back_up),
            WorldEvent::Restore(servers) => self.for_each_reachable(servers, Self::restore),
            WorldEvent::SelfHeal => self.self_heals = true,
            WorldEvent::ExpectOne => self.bootstraps_alone = true,
        }
        self.expire_leaders();
    }

    /// Applies `change` to each server that has a reachable Pod. Writes destroyed by it are not
    /// attributed to the rescue.
    fn for_each_reachable(&mut self, servers: &[usize], change: impl Fn(&mut Self, usize)) {
        for &at in servers {
            if self.servers[at].pod.is_some() && !self.servers[at].is_node_unreachable() {
                change(self, at);
            }
        }
        self.give_up(&[]);
    }

    fn leave(&mut self, at: usize) {
        if let Some(leader) = self.leader_of(at) {
            self.change_peers(leader, ConfigChange::Remove(self.disk(at).id));
        }
        self.delete_pod(at);
    }

    fn wipe(&mut self, at: usize) {
        let server = &mut self.servers[at];
        server.disk = SimDisk::default();
        server
            .fault
            .take_if(|it| *it == ServerFault::OfflineTooLong);
        server.stop();
    }

    fn back_up(&mut self, at: usize) {
        self.servers[at].copy = Some(self.servers[at].disk.clone());
    }

    fn restore(&mut self, at: usize) {
        let server = &mut self.servers[at];
        if let Some(copy) = server.copy.take() {
            (server.disk, self.has_older_copy) = (copy, true);
            server.stop();
        }
    }

    fn unmount(&mut self, at: usize) {
        let server = &mut self.servers[at];
        if self.setup.storage != VolumeKind::EmptyDir
            && server.disk.is_usable()
            && server.fault != Some(ServerFault::OfflineTooLong)
        {
            server.unmounted = Some(std::mem::take(&mut server.disk));
            server.stop();
            self.now += REBOOT_SECONDS;
        }
    }

    fn damage(&mut self, at: usize) {
        let server = &mut self.servers[at];
        server.disk.is_damaged = !server.disk.raft.is_empty();
        server.stop();
    }

    fn inject(&mut self, at: usize, fault: ServerFault) {
        if fault == ServerFault::OfflineTooLong && self.raft(at).is_empty() {
            return;
        }
        self.servers[at].fault = Some(fault);
        match fault {
            ServerFault::Crashes | ServerFault::OfflineTooLong | ServerFault::NodeOff => {
                self.servers[at].stop()
            }
            ServerFault::AntiAffinity | ServerFault::Pending => self.delete_pod(at),
            ServerFault::KubeletOff
            | ServerFault::Slow
            | ServerFault::PortClosed
            | ServerFault::ExecFails => {}
        }
    }

    /// Models a manual scale. It never starts old PVCs or terminates a Pod on an unresponsive node.
    fn scale_manually(&mut self, replicas: usize) {
        let starts_old =
            (self.replicas..replicas).any(|at| self.servers[at].pvc_created_at.is_some());
        let hangs = self.servers[replicas..]
            .iter()
            .any(|it| it.is_node_unreachable());
        if self.setup.storage == VolumeKind::Claim && !starts_old && !hangs {
            self.scale(replicas);
            self.expect = self.expect.max(replicas);
        }
    }

    fn roll_out(&mut self, is_good: bool) {
        let revisions = &mut self.revisions;
        if revisions.current != revisions.newest
            || self.replicas == 0
            || self.setup.storage == VolumeKind::EmptyDir
            || self.servers.iter().any(|it| it.is_node_unreachable())
        {
            return;
        }
        revisions.highest += 1;
        let newest = revisions.highest;
        self.set_revision(newest);
        if is_good {
            (self.revisions.current, self.revisions.good) = (newest, newest);
            (0..self.replicas).for_each(|at| self.delete_pod(at));
        } else {
            self.delete_pod(self.replicas - 1);
        }
    }

    fn split_off(&mut self, at: usize) {
        if self.setup.has_convene || self.setup.keeps_addresses {
            return;
        }
        self.has_join_list = false;
        self.delete_claim(at);
        self.create_pod(at);
        self.start(at);
        if self.servers[at].agent.is_some() {
            self.form(&[at]);
        }
    }
}
