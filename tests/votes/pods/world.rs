//! The Pods, and what happens to them. An [`Event`] that is impossible at the moment changes
//! nothing.

use crate::raft::{Cluster, Node, Peer, Raft};
use convene::server::stop::progress::Progress;
use std::collections::BTreeSet;

/// Kubernetes kills a Pod this many seconds after its deletion.
pub const GRACE_PERIOD: u64 = 30;

/// Who starts and stops the servers. All but the first three are weaker than convene.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Rules {
    Convene,
    /// convene with its Role and Services.
    Chart,
    /// Consul with its defaults: a server starts and stops at once, and never leaves.
    Plain,
    /// An empty server that has waited for a minute starts with its predecessor's node ID.
    VotesAfterAMinute,
    /// Beside a leader, an empty server at a new address starts with its predecessor's node ID.
    InheritsBesideALeader,
    /// A server waits until all other servers have a Pod.
    WaitsForAll,
    /// The server with the first ordinal leaves like any other server.
    AlwaysLeaves,
    /// Each server gets the restart lock at once.
    ChartWithoutLock,
    /// A server counts if it names a leader, wherever its log ends.
    ChartWithoutLogs,
}

impl Rules {
    pub fn is_chart(self) -> bool {
        matches!(
            self,
            Self::Chart | Self::ChartWithoutLock | Self::ChartWithoutLogs
        )
    }
}

/// The numbers are ordinals of servers, unless a comment says otherwise.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A server stands for election, and its requests reach these servers.
    Elect(usize, Vec<usize>),
    /// The leader gets a write, and its log reaches these servers.
    Write(Vec<usize>),
    /// The leader makes one change of the Raft peers, and its log reaches these servers.
    Autopilot(Vec<usize>),
    /// This many seconds pass. Servers that start or stop act in each of them.
    Pass(u64),
    Kill(usize),
    /// A server is killed, and loses its disk.
    Wipe(usize),
    /// A server does nothing and answers nobody, but still accepts connections.
    Pause(usize),
    /// A follower stores nothing, but still names its leader.
    Stall(usize),
    /// Ends a pause or a stall.
    Resume(usize),
    /// The Pods of these servers are deleted at once.
    Delete(Vec<usize>),
    /// A server gets a new Pod at this address.
    Return(usize, usize),
}

#[derive(Debug, Clone)]
pub enum Phase {
    /// There has been no Pod since this time.
    Away(u64),
    /// convene has prepared the start since this time.
    Preparing(u64),
    Running(Node),
}

/// How far a server has come whose Pod was deleted.
#[derive(Debug, Clone)]
pub struct Stop {
    pub begun: u64,
    pub stage: Stage,
}

#[derive(Debug, Clone)]
pub enum Stage {
    Deciding(Box<Progress>),
    /// Its turn has come, and it leaves its Service.
    Ending,
    /// Its agent has left the WAN since this time.
    Leaving(u64),
}

#[derive(Debug, Clone)]
pub struct Pod {
    /// The address of the present Pod, or of the last one.
    pub address: usize,
    /// The node ID on the disk. `None` until an agent has run with this disk.
    pub id: Option<usize>,
    pub raft: Raft,
    pub phase: Phase,
    pub stop: Option<Stop>,
    pub is_paused: bool,
    pub is_stalled: bool,
    /// Whether gossip knows that the last agent has left.
    pub has_left: bool,
    /// From the loss of its disk or of its vote, until it votes again.
    pub is_lost: bool,
}

#[derive(Debug, Clone)]
pub struct World {
    pub rules: Rules,
    pub has_acls: bool,
    pub pods: Vec<Pod>,
    pub now: u64,
    /// The server that has, or had, each node ID.
    pub owners: Vec<usize>,
    /// How many addresses were used.
    addresses: usize,
    /// How many writes were tried.
    pub writes: usize,
    pub acknowledged: BTreeSet<usize>,
    /// The acknowledged writes that a later leader has lacked.
    pub lost: BTreeSet<usize>,
    pub has_said_data_lost: bool,
    /// Whether an empty server has found no cluster, and started at an address that Raft lists.
    pub has_started_blindly: bool,
    /// The server that last took the restart lock.
    pub lock: Option<usize>,
    /// Whether a server has stopped in its turn, although the cluster needed it.
    pub has_stop_cost_quorum: bool,
}

impl Pod {
    pub fn agent(&self) -> Option<&Node> {
        match &self.phase {
            Phase::Running(agent) => Some(agent),
            Phase::Away(_) | Phase::Preparing(_) => None,
        }
    }

    pub fn exists(&self) -> bool {
        !matches!(self.phase, Phase::Away(_))
    }

    /// Whether its agent runs and answers.
    pub fn answers(&self) -> bool {
        self.agent().is_some() && !self.is_paused
    }
}

impl World {
    /// Returns a cluster that server 0 leads. Each server's ordinal is its address and its node ID.
    pub fn formed(size: usize, rules: Rules, has_acls: bool) -> Self {
        let mut raft = Raft::default();
        raft.bootstrap((0..size).map(Peer::voter));
        let pod = |id: usize| Pod {
            address: id,
            id: Some(id),
            raft: raft.clone(),
            phase: Phase::Running(Node::new(id)),
            stop: None,
            is_paused: false,
            is_stalled: false,
            has_left: false,
            is_lost: false,
        };
        let mut world = Self {
            rules,
            has_acls,
            pods: (0..size).map(pod).collect(),
            now: 0,
            owners: (0..size).collect(),
            addresses: size,
            writes: 0,
            acknowledged: BTreeSet::new(),
            lost: BTreeSet::new(),
            has_said_data_lost: false,
            has_started_blindly: false,
            lock: None,
            has_stop_cost_quorum: false,
        };
        world.hold_election(0, &world.all());
        world
    }

    pub fn new_address(&self) -> usize {
        self.addresses
    }

    /// A server has one Pod at a time, and so has an address.
    pub fn allows(&self, event: &Event) -> bool {
        let Event::Return(server, address) = event else {
            return true;
        };
        let is_taken = |pod: &Pod| pod.exists() && pod.address == *address;
        !self.pods[*server].exists() && !self.pods.iter().any(is_taken)
    }

    pub fn apply(&mut self, event: &Event) {
        match event {
            Event::Elect(server, reached) => self.hold_election(*server, reached),
            Event::Write(reached) => self.write(reached),
            Event::Autopilot(reached) => self.autopilot(reached),
            Event::Pass(seconds) => self.pass(*seconds),
            Event::Kill(server) => self.kill(*server),
            Event::Wipe(server) => {
                self.kill(*server);
                let pod = &mut self.pods[*server];
                (pod.id, pod.raft, pod.is_lost) = (None, Raft::default(), true);
            }
            Event::Pause(server) => self.pods[*server].is_paused = self.pods[*server].exists(),
            Event::Stall(server) => self.pods[*server].is_stalled = true,
            Event::Resume(server) => {
                let pod = &mut self.pods[*server];
                (pod.is_paused, pod.is_stalled) = (false, false);
            }
            Event::Delete(servers) => servers.iter().for_each(|server| self.begin_stop(*server)),
            Event::Return(server, address) => {
                self.addresses = self.addresses.max(address + 1);
                self.pods[*server].address = *address;
                self.pods[*server].phase = Phase::Preparing(self.now);
                self.prepare(*server);
            }
        }
    }

    pub fn kill(&mut self, server: usize) {
        let pod = &mut self.pods[server];
        if pod.exists() {
            (pod.phase, pod.stop, pod.is_paused) = (Phase::Away(self.now), None, false);
        }
    }

    /// The leader works meanwhile. If nobody stops, only the first seconds are played one by one.
    fn pass(&mut self, seconds: u64) {
        let (calm, end) = (self.now + 8, self.now + seconds);
        while self.now < end {
            let is_busy = self.now < calm || self.pods.iter().any(|pod| pod.stop.is_some());
            self.now = if is_busy { self.now + 1 } else { end };
            self.expire_leaders();
            self.autopilot(&self.all());
            // In this order, the others notice only a second later that server 0 has stopped.
            for server in self.all().into_iter().rev() {
                self.continue_stop(server);
                self.prepare(server);
            }
        }
    }

    pub fn end_stops(&mut self) {
        while self.pods.iter().any(|pod| pod.stop.is_some()) {
            self.pass(1);
        }
    }

    /// Returns this world after all servers but `absent` have returned at new addresses, and have
    /// had time.
    pub fn settled(&self, absent: Option<usize>) -> Self {
        let mut world = self.clone();
        world.settle(absent);
        world
    }

    fn settle(&mut self, absent: Option<usize>) {
        self.end_stops();
        absent.into_iter().for_each(|server| self.kill(server));
        for server in self.all().into_iter().filter(|at| Some(*at) != absent) {
            self.pods[server].is_paused = false;
            if !self.pods[server].exists() {
                self.apply(&Event::Return(server, self.new_address()));
            }
        }
        let all = self.all();
        for round in 0..3 * all.len() {
            self.pass(20);
            // In each round, another server is the first candidate.
            for server in all.iter().cycle().skip(round).take(all.len()) {
                if self.leader().is_none() {
                    self.hold_election(*server, &all);
                }
                self.autopilot(&all);
            }
            if self.is_whole() || absent.is_some() && round > 0 && self.leader().is_some() {
                return;
            }
        }
        self.expire_leaders();
    }

    /// Whether all servers vote, and each has every acknowledged write.
    pub fn is_whole(&self) -> bool {
        let is_back = |pod: &Pod| !pod.is_lost && pod.answers();
        let has_all = |pod: &Pod| self.acknowledged.iter().all(|write| pod.raft.has(*write));
        self.leader()
            .is_some_and(|leader| self.raft(leader).voters().count() == self.pods.len())
            && self.pods.iter().all(|pod| is_back(pod) && has_all(pod))
    }

    /// Whether a write was acknowledged, no leader has lacked it, and a disk still has it.
    pub fn keeps(&self, write: usize) -> bool {
        self.acknowledged.contains(&write)
            && !self.lost.contains(&write)
            && self.pods.iter().any(|pod| pod.raft.has(write))
    }
}
