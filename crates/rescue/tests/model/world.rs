//! Models a StatefulSet with its Pods and PVCs, and how Kubernetes manages them.

use super::disk::SimDisk;
use raft::{ConfigChange, RaftCluster, RaftNode};
use std::collections::BTreeMap;

/// The maximum number of servers.
pub const SERVERS: usize = 5;
/// The ordinals of all servers.
pub const ALL: &[usize] = &[0, 1, 2, 3, 4];
const DAY: i64 = 86_400;

/// How a cluster was installed.
#[derive(Debug, Clone, Copy)]
pub struct Installation {
    pub size: usize,
    pub storage: VolumeKind,
    pub leftover_pvcs: LeftoverPvcs,
    pub has_convene: bool,
    /// Whether a replacement Pod keeps its predecessor's address.
    pub keeps_addresses: bool,
    /// Whether the policy is `OrderedReady`: a Pod is created only once the previous one has a
    /// leader.
    pub is_ordered: bool,
    /// Whether autopilot removes failed servers.
    pub removes_dead_servers: bool,
    /// Whether Connect is enabled. Its CA's trust domain serves as the cluster ID.
    pub has_connect: bool,
    /// Whether ACLs deny everything that they can.
    pub acls_deny: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum VolumeKind {
    Claim,
    EmptyDir,
    HostPath,
}

/// The origin of any PVCs beyond the replica count.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum LeftoverPvcs {
    Nothing,
    /// The cluster had two more servers, and was scaled down using `peers.json`.
    Shrunk,
    /// An earlier cluster had two more servers.
    Predecessor,
}

/// A temporary fault of a server. None of these destroys data.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ServerFault {
    Crashes,
    /// The agent refuses to start until a file is removed.
    OfflineTooLong,
    /// Anti-affinity rules out every node.
    AntiAffinity,
    /// The Pod is unschedulable for lack of resources.
    Pending,
    NodeOff,
    /// The kubelet does not respond, but the agent works.
    KubeletOff,
    /// The agent works, but the rescue's requests to it time out.
    Slow,
    /// The server can neither send nor receive Raft requests.
    PortClosed,
    /// The agent works, but the rescue cannot run commands in its container.
    ExecFails,
}

#[derive(Debug, Clone, Copy)]
pub struct SimPod {
    pub created: i64,
    pub address: usize,
    pub revision: i64,
    pub starts: i32,
    /// When the container started, if it is running.
    pub started: Option<i64>,
}

#[derive(Debug, Clone)]
pub struct SimAgent {
    pub node: RaftNode,
    /// Agents with the same number are in the same gossip pool.
    pub pool: usize,
    /// Cleared once the agent has seen a server with data.
    pub may_bootstrap: bool,
}

/// The ways in which Consul can lose acknowledged writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    /// A leader that lacks an acknowledged write commits an entry.
    LeaderLacksWrite,
    /// The same, where the leader needed the vote of a server with a lost or unmounted disk.
    EmptyServerVoted,
    /// The same, where the leader's data was declared lost but came back when the rescue had
    /// emptied only some of the other servers.
    GivenUpServerWon,
    /// Empty servers bootstrapped a new cluster although a disk has data.
    NewCluster,
    /// A leader replicated its log to a server of another cluster.
    CrossClusterReplication,
}

#[derive(Debug, Clone, Default)]
pub struct SimServer {
    /// When the PVC was created.
    pub pvc_created_at: Option<i64>,
    pub pod: Option<SimPod>,
    pub agent: Option<SimAgent>,
    pub fault: Option<ServerFault>,
    /// The data directory as seen by the container.
    pub disk: SimDisk,
    /// The real disk, while it is not mounted.
    pub unmounted: Option<SimDisk>,
    /// A backup of the disk, stored outside the cluster.
    pub copy: Option<SimDisk>,
}

#[derive(Debug, Clone, Copy)]
pub struct Write {
    pub cluster: usize,
    pub number: usize,
}

/// The revisions of the StatefulSet. A Pod starts only with the `good` one.
#[derive(Debug, Clone, Copy, Default)]
pub struct Revisions {
    pub current: i64,
    pub newest: i64,
    pub good: i64,
    pub highest: i64,
}

#[derive(Debug, Clone)]
pub struct RescueWorld {
    pub setup: Installation,
    /// The simulated time in seconds.
    pub now: i64,
    pub replicas: usize,
    pub expect: usize,
    /// Whether each empty server forms a cluster of its own.
    pub bootstraps_alone: bool,
    pub revisions: Revisions,
    /// Each revision's number, which changes when the StatefulSet is rolled back to it.
    pub revision_numbers: BTreeMap<i64, i64>,
    /// Whether a GitOps controller reverts the rescue's changes to the StatefulSet.
    pub self_heals: bool,
    /// Whether a disk was restored from an older copy, which voids Raft's guarantees.
    pub has_older_copy: bool,
    pub servers: [SimServer; SERVERS],
    /// Whether `retry_join` finds the servers.
    pub has_join_list: bool,
    /// Whether convene's marker records that a cluster exists.
    pub is_cluster_in_marker: bool,
    /// The number of recoveries recorded in the cluster marker.
    pub recoveries: u32,
    /// The acknowledged writes that must be preserved.
    pub acknowledged: Vec<Write>,
    pub harm: Option<Harm>,
    /// The cluster of [`LeftoverPvcs::Predecessor`].
    pub predecessor: Option<usize>,
    /// Incremented whenever a server starts, or a log or term changes.
    pub changes: u32,
    /// The last value that [`Self::number`] returned.
    numbers: usize,
}

impl SimServer {
    pub fn address(&self) -> usize {
        self.pod.map_or(0, |pod| pod.address)
    }

    pub fn is_node_unreachable(&self) -> bool {
        matches!(
            self.fault,
            Some(ServerFault::NodeOff | ServerFault::KubeletOff)
        )
    }

    pub fn is_disk_hidden(&self) -> bool {
        self.fault == Some(ServerFault::ExecFails)
    }

    pub fn is_unschedulable(&self) -> bool {
        matches!(
            self.fault,
            Some(ServerFault::AntiAffinity | ServerFault::Pending)
        )
    }

    /// The disk that the server has once all faults have cleared.
    pub fn real_disk(&self) -> &SimDisk {
        self.unmounted.as_ref().unwrap_or(&self.disk)
    }

    pub fn has(&self, write: Write) -> bool {
        let disk = self.real_disk();
        disk.is_usable() && disk.raft.has(write.number)
    }

    /// Terminates the container without deleting the Pod.
    pub fn stop(&mut self) {
        self.agent = None;
        if let Some(pod) = &mut self.pod {
            pod.started = None;
        }
    }
}

impl RescueWorld {
    /// Returns a cluster that has been running for a day and has acknowledged a write.
    pub fn new(setup: Installation) -> Self {
        let mut world = Self {
            setup,
            now: DAY,
            replicas: setup.size,
            expect: setup.size,
            bootstraps_alone: false,
            revisions: Revisions::default(),
            revision_numbers: [(0, 0)].into(),
            self_heals: false,
            has_older_copy: false,
            servers: Default::default(),
            has_join_list: true,
            is_cluster_in_marker: false,
            recoveries: 0,
            acknowledged: Vec::new(),
            harm: None,
            predecessor: None,
            changes: 0,
            numbers: 10,
        };
        if setup.leftover_pvcs != LeftoverPvcs::Nothing {
            world.create_leftover_pvcs();
        }
        world.install();
        world
    }

    fn install(&mut self) {
        (0..self.replicas).for_each(|at| self.create_pod(at));
        self.settle(0);
        self.write(ALL);
        self.now += DAY;
    }

    fn create_leftover_pvcs(&mut self) {
        let size = self.setup.size;
        (self.replicas, self.expect) = (size + 2, size + 2);
        self.install();
        self.write(ALL);
        self.scale(size);
        self.expect = size;
        for at in 0..size {
            if at == 0 && self.setup.leftover_pvcs == LeftoverPvcs::Shrunk {
                self.write_peers_json(at);
            } else {
                self.delete_claim(at);
            }
        }
        if self.setup.leftover_pvcs == LeftoverPvcs::Predecessor {
            self.predecessor = Some(self.disk(size).cluster);
            self.acknowledged.clear();
        }
    }

    /// Returns a unique number.
    pub fn number(&mut self) -> usize {
        self.numbers += 1;
        self.numbers
    }

    /// Stops tracking the writes that only these servers have, or that no disk has any more.
    pub fn give_up(&mut self, servers: &[usize]) {
        self.acknowledged.retain(|write| {
            (0..SERVERS).any(|at| !servers.contains(&at) && self.servers[at].has(*write))
        });
    }

    /// Discards the unmounted disk of a server that has joined with an empty directory. Remounting
    /// it would roll the server back, which Raft cannot tolerate.
    pub fn discard_unmounted_disks(&mut self) {
        for at in 0..SERVERS {
            if !self.raft(at).is_empty() && self.servers[at].unmounted.take().is_some() {
                self.give_up(&[]);
            }
        }
    }

    pub fn set_revision(&mut self, revision: i64) {
        let highest = self.revision_numbers.values().max().unwrap();
        self.revision_numbers.insert(revision, highest + 1);
        self.revisions.newest = revision;
    }

    pub fn write_peers_json(&mut self, at: usize) {
        self.servers[at].disk.peers_json = Some(self.peer(at, true));
        self.servers[at].stop();
    }

    pub fn delete_pod(&mut self, at: usize) {
        let server = &mut self.servers[at];
        (server.pod, server.agent) = (None, None);
        if self.setup.storage == VolumeKind::EmptyDir {
            server.disk = SimDisk::default();
            server
                .fault
                .take_if(|it| *it == ServerFault::OfflineTooLong);
        }
    }

    pub fn delete_claim(&mut self, at: usize) {
        self.servers[at] = SimServer::default();
        self.is_cluster_in_marker &= self.servers.iter().any(|it| it.pvc_created_at.is_some());
    }

    pub fn scale(&mut self, replicas: usize) {
        self.replicas = replicas;
        for at in replicas..SERVERS {
            self.delete_pod(at);
            self.servers[at].fault = None;
        }
    }

    pub fn create_pod(&mut self, at: usize) {
        let address = if self.setup.keeps_addresses {
            at + 1
        } else {
            self.number()
        };
        let server = &mut self.servers[at];
        server.pvc_created_at.get_or_insert(self.now);
        server.pod.get_or_insert(SimPod {
            created: self.now,
            address,
            revision: self.revisions.newest,
            starts: 0,
            started: None,
        });
    }

    /// Creates any missing Pods and starts their containers.
    pub fn kubelet(&mut self) {
        for at in 0..self.replicas {
            let waits = self.setup.is_ordered && (0..at).any(|it| self.leader_of(it).is_none());
            if self.servers[at].pod.is_none() && !waits {
                self.create_pod(at);
            }
            self.start(at);
        }
        (0..self.replicas).for_each(|at| self.bootstrap(at));
    }

    pub fn start(&mut self, at: usize) {
        let server = &mut self.servers[at];
        let (Some(pod), None) = (&mut server.pod, &server.agent) else {
            return;
        };
        let crashes = match server.fault {
            Some(
                ServerFault::AntiAffinity
                | ServerFault::Pending
                | ServerFault::NodeOff
                | ServerFault::KubeletOff,
            ) => return,
            Some(ServerFault::Crashes | ServerFault::OfflineTooLong) => true,
            _ => server.disk.is_damaged || pod.revision != self.revisions.good,
        };
        if crashes {
            pod.starts += 2;
            return;
        }
        if pod.started.is_none() {
            (pod.starts, pod.started) = (pod.starts + 1, Some(self.now));
        }
        if self.setup.has_convene && !self.convene_allows_start(at) {
            return;
        }
        let (number, server) = (self.number(), &mut self.servers[at]);
        let (address, disk) = (server.address(), &mut server.disk);
        if disk.id == 0 {
            (disk.id, disk.first_start) = (number, self.now);
        }
        if let Some(peer) = disk.peers_json.take() {
            disk.raft.recover(peer);
        }
        disk.members.insert((at, address));
        server.agent = Some(SimAgent {
            node: RaftNode::new(disk.id),
            pool: number,
            may_bootstrap: true,
        });
        self.changes += 1;
        self.find_others(at);
    }

    /// A simplified version of convene's start rules, which the other searches exercise in full:
    /// data that predates a recovery is moved aside, and an empty server starts only after a leader
    /// has removed its predecessor.
    fn convene_allows_start(&mut self, at: usize) -> bool {
        let disk = &mut self.servers[at].disk;
        if !disk.raft.is_empty() && disk.recoveries < self.recoveries {
            disk.replace_raft(SimDisk::default());
        }
        if !disk.raft.is_empty() || !self.is_cluster_in_marker {
            return true;
        }
        let Some(&leader) = self.leaders().first() else {
            return false;
        };
        let address = self.servers[at].address();
        let old = self.raft(leader).peer_at(address);
        old.is_none_or(|old| self.change_peers(leader, ConfigChange::Remove(old.id)))
    }

    /// Runs the cluster until it is stable. `first` is the first candidate in each election.
    pub fn settle(&mut self, first: usize) {
        self.expire_leaders();
        for _ in 0..10 {
            let before = self.changes;
            self.kubelet();
            (0..SERVERS).for_each(|at| self.hold_election((first + at) % SERVERS));
            for at in 0..SERVERS {
                self.replicate(at, ALL);
                while self.harm.is_none() && self.autopilot(at) {}
            }
            let has_pods = self.servers[..self.replicas]
                .iter()
                .all(|it| it.pod.is_some());
            if self.changes == before && (has_pods || self.leaders().is_empty()) {
                break;
            }
        }
    }

    /// Clears a server's faults, except for one that requires removing a file.
    pub fn heal(&mut self, at: usize) {
        let server = &mut self.servers[at];
        server
            .fault
            .take_if(|it| *it != ServerFault::OfflineTooLong);
        if let Some(disk) = server.unmounted.take() {
            server.disk = disk;
            server.stop();
        }
    }

    pub fn repair_join_list(&mut self) {
        self.has_join_list = true;
        (0..SERVERS).for_each(|at| self.find_others(at));
    }
}
