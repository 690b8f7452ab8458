//! The Pods and their events. A [`PodEvent`] whose preconditions do not hold is a no-op.

use convene_rules::stop::progress::ShutdownProgress;
use raft::{ConfigPeer, Raft, RaftCluster, RaftNode};
use std::collections::BTreeSet;

/// The logic that starts and stops servers. All variants after the first three are deliberately
/// weakened versions of convene.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum PodRules {
    Convene,
    /// convene with its Role and Services.
    Chart,
    /// Consul with its defaults: servers start and stop immediately, and never leave.
    Plain,
    /// An empty server that has waited for a minute starts with its predecessor's node ID.
    VotesAfterAMinute,
    /// If there is a leader, an empty server at a new address starts with its predecessor's node
    /// ID.
    InheritsIdDespiteLeader,
    /// A server waits until all other servers have a Pod.
    WaitsForAll,
    /// The server with the lowest ordinal leaves like any other.
    AlwaysLeaves,
    /// A volume is never compared with the running cluster.
    SkipsComparison,
    /// A server with data never waits for a slow peer.
    IgnoresSlowPeers,
    /// A volume's age is not considered.
    IgnoresAge,
    /// A volume keeps its node ID when its Raft data is moved aside.
    KeepsNodeId,
    /// Empty servers bootstrap without the first Pod's report.
    IgnoresFirstPod,
    /// Neither side of a scale-down waits for the other.
    IgnoresScaleDown,
    /// Every server gets the restart lock immediately.
    ChartWithoutLock,
    /// A server counts as healthy if it reports a leader, regardless of its last log index.
    ChartWithoutLogs,
}

impl PodRules {
    pub fn is_chart(self) -> bool {
        matches!(
            self,
            Self::Chart | Self::ChartWithoutLock | Self::ChartWithoutLogs
        )
    }
}

/// A step in a schedule. Numbers are server ordinals unless noted otherwise.
#[derive(Debug, Clone, PartialEq)]
pub enum PodEvent {
    /// A server stands for election, and its requests reach these servers.
    Elect(usize, Vec<usize>),
    /// The leader appends a write and replicates to these servers.
    Write(Vec<usize>),
    /// The leader makes one configuration change and replicates to these servers.
    Autopilot(Vec<usize>),
    /// This many seconds pass. Starting and stopping servers take a step each second.
    Pass(u64),
    Kill(usize),
    /// A server is killed, and loses its disk.
    Wipe(usize),
    /// A server is killed, and loses its Raft data, but not its node ID.
    MoveRaftAside(usize),
    /// These servers are killed, and get the volumes of an earlier cluster with a higher term, which
    /// have been unused for more than a week.
    EarlierVolumes(Vec<usize>),
    /// The StatefulSet gets this replica count. No Pod is deleted or created by this event.
    Scale(usize),
    /// A server takes more than a second to respond to a starting peer.
    Slow(usize),
    /// A server is suspended: it accepts connections but does not respond.
    Pause(usize),
    /// A follower stops persisting entries but still reports its leader.
    Stall(usize),
    /// Ends a pause, a stall or slowness.
    Resume(usize),
    /// The Pods of these servers are deleted simultaneously.
    Delete(Vec<usize>),
    /// A server gets a new Pod at this address.
    Return(usize, usize),
}

#[derive(Debug, Clone)]
pub enum PodPhase {
    /// There has been no Pod since this time.
    Absent(u64),
    /// convene has been preparing the start since this time.
    Preparing(u64),
    Running(RaftNode),
}

/// The shutdown state of a server whose Pod was deleted.
#[derive(Debug, Clone)]
pub struct PodShutdown {
    pub begun: u64,
    pub stage: ShutdownStage,
}

#[derive(Debug, Clone)]
pub enum ShutdownStage {
    Deciding(Box<ShutdownProgress>),
    /// The rules have allowed the restart. The server is being removed from its Service, and exits
    /// one second later.
    Exiting,
    /// The agent started leaving the WAN pool at this time.
    Leaving(u64),
}

#[derive(Debug, Clone)]
pub struct Pod {
    /// The address of the current or most recent Pod.
    pub address: usize,
    /// The node ID on the disk. `None` until an agent has run with this disk.
    pub id: Option<usize>,
    pub raft: Raft,
    /// Whether an agent has created a Raft log on the disk.
    pub has_log: bool,
    /// Whether the state file records that the server has been in a cluster.
    pub was_in_cluster: bool,
    /// Whether no agent has run on the disk for more than a week.
    pub is_old: bool,
    pub other_cluster_record: Option<String>,
    /// The address in Serf's snapshot.
    pub gossip_address: Option<usize>,
    pub bootstrap_expect: Option<usize>,
    /// What convene concluded at the last start.
    pub joins_as_non_voter: bool,
    pub is_slow: bool,
    pub phase: PodPhase,
    pub stop: Option<PodShutdown>,
    pub is_paused: bool,
    pub is_stalled: bool,
    /// Whether gossip lists the most recent agent as left.
    pub has_left: bool,
    /// True from the loss of its disk or its vote until it is a voter again.
    pub is_lost: bool,
}

#[derive(Debug, Clone)]
pub struct PodWorld {
    pub rules: PodRules,
    pub has_acls: bool,
    /// Whether the servers can read their StatefulSet and take the restart lock.
    pub has_role: bool,
    /// Seconds from a Pod's deletion until Kubernetes kills it.
    pub grace_period: u64,
    pub replicas: usize,
    /// The `bootstrap_expect`, if it is not the replica count.
    pub expect: Option<usize>,
    pub pods: Vec<Pod>,
    pub now: u64,
    /// The server that owns or owned each node ID.
    pub owners: Vec<usize>,
    /// The number of addresses allocated so far.
    addresses: usize,
    /// The number of attempted writes.
    pub writes: usize,
    pub acknowledged: BTreeSet<usize>,
    /// The acknowledged writes that a later leader was missing.
    pub lost: BTreeSet<usize>,
    /// Whether an empty server has started in one of the cases that `docs/limits.md` lists.
    pub has_reached_known_limit: bool,
    /// The server that last took the restart lock.
    pub lock: Option<usize>,
    /// Whether a restart that the rules allowed broke quorum.
    pub has_restart_broken_quorum: bool,
}

impl Pod {
    pub fn agent(&self) -> Option<&RaftNode> {
        match &self.phase {
            PodPhase::Running(agent) => Some(agent),
            PodPhase::Absent(_) | PodPhase::Preparing(_) => None,
        }
    }

    pub fn exists(&self) -> bool {
        !matches!(self.phase, PodPhase::Absent(_))
    }

    /// Whether the agent is running and responsive.
    pub fn is_responsive(&self) -> bool {
        self.agent().is_some() && !self.is_paused
    }
}

impl PodWorld {
    /// Returns a cluster with server 0 as its leader. A server's ordinal is also its address and
    /// node ID.
    pub fn formed(size: usize, rules: PodRules, has_acls: bool) -> Self {
        let mut raft = Raft::default();
        raft.bootstrap((0..size).map(ConfigPeer::voter));
        let pod = |id: usize| Pod {
            address: id,
            id: Some(id),
            raft: raft.clone(),
            has_log: true,
            was_in_cluster: true,
            is_old: false,
            other_cluster_record: None,
            gossip_address: Some(id),
            bootstrap_expect: None,
            joins_as_non_voter: false,
            is_slow: false,
            phase: PodPhase::Running(RaftNode::new(id)),
            stop: None,
            is_paused: false,
            is_stalled: false,
            has_left: false,
            is_lost: false,
        };
        let mut world = Self {
            rules,
            has_acls,
            has_role: rules.is_chart(),
            grace_period: 30,
            replicas: size,
            expect: None,
            pods: (0..size).map(pod).collect(),
            now: 0,
            owners: (0..size).collect(),
            addresses: size,
            writes: 0,
            acknowledged: BTreeSet::new(),
            lost: BTreeSet::new(),
            has_reached_known_limit: false,
            lock: None,
            has_restart_broken_quorum: false,
        };
        world.hold_election(0, &world.all());
        world
    }

    /// Like [`Self::formed`], with a Role and the chart's grace period.
    pub fn with_role(size: usize, rules: PodRules) -> Self {
        Self {
            has_role: true,
            grace_period: 120,
            ..Self::formed(size, rules, false)
        }
    }

    pub fn new_address(&self) -> usize {
        self.addresses
    }

    /// Whether an event is possible: each server and each address has at most one Pod.
    pub fn allows(&self, event: &PodEvent) -> bool {
        let PodEvent::Return(server, address) = event else {
            return true;
        };
        let is_taken = |pod: &Pod| pod.exists() && pod.address == *address;
        !self.pods[*server].exists() && !self.pods.iter().any(is_taken)
    }

    pub fn apply(&mut self, event: &PodEvent) {
        match event {
            PodEvent::Elect(server, reached) => self.hold_election(*server, reached),
            PodEvent::Write(reached) => self.write(reached),
            PodEvent::Autopilot(reached) => self.autopilot(reached),
            PodEvent::Pass(seconds) => self.pass(*seconds),
            PodEvent::Kill(server) => self.kill(*server),
            PodEvent::Wipe(server) => self.wipe(*server),
            PodEvent::MoveRaftAside(server) => self.move_raft_aside(*server),
            PodEvent::EarlierVolumes(servers) => self.mount_earlier_volumes(servers),
            PodEvent::Scale(replicas) => self.replicas = *replicas,
            PodEvent::Slow(server) => self.pods[*server].is_slow = true,
            PodEvent::Pause(server) => self.pods[*server].is_paused = self.pods[*server].exists(),
            PodEvent::Stall(server) => self.pods[*server].is_stalled = true,
            PodEvent::Resume(server) => {
                let pod = &mut self.pods[*server];
                (pod.is_paused, pod.is_stalled, pod.is_slow) = (false, false, false);
            }
            PodEvent::Delete(servers) => servers.iter().for_each(|server| self.begin_stop(*server)),
            PodEvent::Return(server, address) => {
                self.addresses = self.addresses.max(address + 1);
                self.pods[*server].address = *address;
                self.pods[*server].phase = PodPhase::Preparing(self.now);
                self.prepare(*server);
            }
        }
    }

    fn move_raft_aside(&mut self, server: usize) {
        self.kill(server);
        let pod = &mut self.pods[server];
        (pod.raft, pod.has_log, pod.is_lost) = (Raft::default(), false, true);
        // No rule can save a write that is on no disk.
        let pods = &self.pods;
        (self.acknowledged).retain(|write| pods.iter().any(|pod| pod.raft.has(*write)));
    }

    fn wipe(&mut self, server: usize) {
        self.move_raft_aside(server);
        let pod = &mut self.pods[server];
        (pod.id, pod.gossip_address, pod.other_cluster_record) = (None, None, None);
        (pod.was_in_cluster, pod.is_old) = (false, false);
    }

    fn mount_earlier_volumes(&mut self, servers: &[usize]) {
        let (first_id, first_address) = (self.owners.len(), self.addresses + 100);
        self.owners.extend(self.all());
        let peer = |at: usize| ConfigPeer {
            id: first_id + at,
            address: first_address + at,
            votes: true,
        };
        let mut raft = Raft::default();
        raft.bootstrap(self.all().into_iter().map(peer));
        let terms = self.pods.iter().map(|pod| pod.raft.term());
        raft.continue_in_term(terms.max().unwrap() + 5);
        for &server in servers {
            self.wipe(server);
            let pod = &mut self.pods[server];
            (pod.id, pod.raft) = (Some(peer(server).id), raft.clone());
            (pod.has_log, pod.was_in_cluster, pod.is_old) = (true, true, true);
        }
    }

    pub fn kill(&mut self, server: usize) {
        let pod = &mut self.pods[server];
        if pod.exists() {
            (pod.phase, pod.stop, pod.is_paused) = (PodPhase::Absent(self.now), None, false);
        }
    }

    /// Advances time and runs autopilot. Unless a server is shutting down, only the first few
    /// seconds are simulated individually.
    fn pass(&mut self, seconds: u64) {
        let (fine_steps_until, end) = (self.now + 8, self.now + seconds);
        while self.now < end {
            let is_fine_grained =
                self.now < fine_steps_until || self.pods.iter().any(|pod| pod.stop.is_some());
            self.now = if is_fine_grained { self.now + 1 } else { end };
            self.expire_leaders();
            self.autopilot(&self.all());
            // In reverse order, the others see that server 0 has stopped only a second later.
            for server in self.all().into_iter().rev() {
                self.continue_stop(server);
                self.prepare(server);
            }
        }
    }

    pub fn finish_shutdowns(&mut self) {
        while self.pods.iter().any(|pod| pod.stop.is_some()) {
            self.pass(1);
        }
    }

    /// Returns a copy of this world after all servers except `absent` have come back at new
    /// addresses and the cluster has settled.
    pub fn settled(&self, absent: Option<usize>) -> Self {
        let mut world = self.clone();
        world.settle(absent);
        world
    }

    fn settle(&mut self, absent: Option<usize>) {
        self.finish_shutdowns();
        absent.into_iter().for_each(|server| self.kill(server));
        for server in (0..self.replicas).filter(|at| Some(*at) != absent) {
            self.pods[server].is_paused = false;
            if !self.pods[server].exists() {
                self.apply(&PodEvent::Return(server, self.new_address()));
            }
        }
        let all = self.all();
        for round in 0..3 * all.len() {
            self.pass(20);
            // Rotate the first candidate.
            for server in all.iter().cycle().skip(round).take(all.len()) {
                if self.leader().is_none() {
                    self.hold_election(*server, &all);
                }
                self.autopilot(&all);
            }
            if self.is_healthy() || absent.is_some() && round > 0 && self.leader().is_some() {
                return;
            }
        }
        self.expire_leaders();
    }

    /// Whether all servers are voters and have every acknowledged write.
    pub fn is_healthy(&self) -> bool {
        let is_back = |pod: &Pod| !pod.is_lost && pod.is_responsive();
        let has_all = |pod: &Pod| self.acknowledged.iter().all(|write| pod.raft.has(*write));
        self.leader()
            .is_some_and(|leader| self.raft(leader).voters().count() == self.replicas)
            && self.pods[..self.replicas]
                .iter()
                .all(|pod| is_back(pod) && has_all(pod))
    }

    /// Whether a write was acknowledged, was never missing from a leader, and is still on a disk.
    pub fn keeps(&self, write: usize) -> bool {
        self.acknowledged.contains(&write)
            && !self.lost.contains(&write)
            && self.pods.iter().any(|pod| pod.raft.has(write))
    }
}
