//! Starts and stops the servers. convene's own code decides. The model only shows it what it would
//! see, and carries its steps out.

use super::consul::{Agent, Peer as RaftPeer};
use super::world::{GRACE_PERIOD, Phase, Rules, Stage, Stop, World};
use crate::rules::address;
use crate::world::name;
use convene::server::cluster::ledger::{AgentStart, Ledger, NodeId, Volume};
use convene::server::cluster::marker::MarkerStatus;
use convene::server::peers::{Discovery, Peer, Status, View};
use convene::server::start::decide::{
    Decision, Expect, Identity, Rule, Start, StartFacts, decide, inherited_node_id,
};
use convene::server::stop::leadership::NextLeader;
use convene::server::stop::leave::rules::{
    Leader, LeaveFacts, LeaveRequest, LeaveStep, Leaving, Lock, OtherPeers, Seen, Siblings,
    WhyStay, next_step,
};
use convene::server::stop::other_voters::OtherVoters;
use convene::volume::State;
use convene_consul::RaftServer;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// An agent leaves the WAN for this many seconds, and then the LAN.
const WAN_LEAVE: u64 = 5;
/// convene stops the agent this many seconds after the deletion of its Pod at the latest.
const LAST_MOMENT: u64 = GRACE_PERIOD - 5;

fn socket(host: u8) -> SocketAddr {
    address(host.into())
}

/// The start.
impl World {
    /// Starts a server's agent, if convene prepares it and the rules allow it.
    pub fn prepare(&mut self, server: usize) {
        let pod = &self.pods[server];
        let (Phase::Preparing(since), false) = (&pod.phase, pod.is_paused) else {
            return;
        };
        if self.rules == Rules::Plain {
            return self.start_agent(server, None);
        }
        let (name, waited) = (name(server), self.now - since);
        let discovery = self.discover(server);
        let listed = discovery.listed_id(&name).cloned();
        let is_listed_here = discovery
            .in_cluster()
            .any(|(_, view)| view.raft_peers.contains(&socket(pod.address)));
        let is_led = discovery.leader().is_some();
        match (self.decide(server, &discovery, waited), self.rules) {
            (_, Rules::WaitsForAll) if discovery.peers.len() + 1 < self.pods.len() => {}
            (Decision::Start(start), _) => self.start(server, start, &discovery),
            (_, Rules::VotesAfterAMinute) if waited >= 60 => self.start_agent(server, listed),
            (_, Rules::InheritsBesideALeader) if is_led && !is_listed_here => {
                self.start_agent(server, listed);
            }
            (Decision::Wait(obstacle), _) if obstacle.remove_predecessor_at.is_some() => {
                self.remove_predecessor(server);
            }
            (Decision::Wait(_) | Decision::Refuse(_), _) => {}
        }
    }

    fn volume(&self, server: usize) -> Volume {
        let id = self.pods[server].disk.id;
        Volume {
            has_data: id.is_some(),
            node_id: id.map(|id| id.to_string()),
            ..Volume::default()
        }
    }

    fn decide(&self, server: usize, discovery: &Discovery, waited: u64) -> Decision {
        decide(&StartFacts {
            pod_name: &name(server),
            node_name: &name(server),
            identity: Identity {
                namespace: Some("default"),
                ..Identity::default()
            },
            own_addresses: [socket(self.pods[server].address).ip()].into(),
            expect: Expect::Servers(self.pods.len().try_into().unwrap()),
            user_expect: None,
            adopt_volume: None,
            forces_bootstrap: false,
            volume: &self.volume(server),
            damage: None,
            copy_beside: None,
            marker: &MarkerStatus::Unused,
            discovery,
            waited: Duration::from_secs(waited),
        })
    }

    fn start(&mut self, server: usize, start: Start, discovery: &Discovery) {
        let mut ledger = Ledger {
            server: &name(server),
            claim: None,
            marker: MarkerStatus::Unused,
            volume: self.volume(server),
        };
        ledger.start(&AgentStart {
            archive: start.archive,
            votes: matches!(start.rule, Rule::Vote | Rule::Bootstrap),
            node_id: NodeId::Chosen {
                new: String::new(),
                inherited: inherited_node_id(start, discovery, &name(server)),
            },
            cluster_id: String::new(),
            settings: State::default(),
        });
        let address = self.pods[server].address;
        let mut listed = self.pods.iter().flat_map(|pod| pod.disk.peers());
        let is_listed = listed.any(|peer| peer.address == address);
        self.has_started_blindly |= start.rule == Rule::Bootstrap && is_listed;
        self.has_said_data_lost |= start.rule == Rule::Vote;
        self.start_agent(server, ledger.volume.node_id);
    }

    /// Without a node ID on its disk, Consul chooses a new one.
    fn start_agent(&mut self, server: usize, node_id: Option<String>) {
        let pod = &mut self.pods[server];
        pod.disk.id = node_id.map(|id| id.parse().unwrap()).or(pod.disk.id);
        if pod.disk.id.is_none() {
            pod.disk.id = Some(self.owners.len());
            self.owners.push(server);
        }
        (pod.phase, pod.has_left) = (Phase::Running(Agent::default()), false);
    }

    fn remove_predecessor(&mut self, server: usize) {
        let Some(leader) = self.leader().filter(|_| !self.has_acls) else {
            return;
        };
        let mut peers = self.pods[leader].disk.peers().to_vec();
        if let Some(at) = peers.iter().position(|it| self.owners[it.id] == server) {
            peers.remove(at);
            self.change(leader, peers, &self.all());
        }
    }

    /// DNS has the address of each Pod, but no names.
    fn discover(&self, server: usize) -> Discovery {
        let others = self.all().into_iter().filter(|other| *other != server);
        let peers = others
            .filter(|other| self.pods[*other].exists())
            .map(|other| self.ask(other));
        Discovery {
            peers: peers.collect(),
            ..Discovery::default()
        }
    }

    fn ask(&self, server: usize) -> Peer {
        let pod = &self.pods[server];
        let status = match pod.agent() {
            _ if pod.is_paused => Status::Unknown("is silent".to_owned()),
            None if pod.disk.id.is_none() => Status::Empty,
            None => Status::Starting,
            Some(_) if pod.disk.log.is_empty() => Status::Uninitialized,
            Some(agent) => Status::InCluster(self.view(server, agent)),
        };
        let ip = socket(pod.address).ip();
        Peer {
            name: ip.to_string(),
            addresses: [ip].into(),
            service: Vec::new(),
            serf_port: None,
            is_discovered: true,
            node_name: Some(name(server)).filter(|_| !pod.is_paused),
            status,
        }
    }

    fn view(&self, server: usize, agent: &Agent) -> View {
        let disk = &self.pods[server].disk;
        let listed = |peer: &RaftPeer| RaftServer {
            id: peer.id.to_string(),
            node: name(self.owners[peer.id]),
            address: socket(peer.address).to_string(),
            leader: false,
            voter: peer.votes,
        };
        let tells = agent.has_contact && !self.has_acls;
        View {
            leader: agent.leader.map(|at| socket(self.pods[at].address)),
            raft_peers: disk.peers().iter().map(|it| socket(it.address)).collect(),
            servers: tells.then(|| disk.peers().iter().map(listed).collect()),
            log_end: Some(disk.end()),
        }
    }
}

/// The stop.
impl World {
    pub fn begin_stop(&mut self, server: usize) {
        let pod = &self.pods[server];
        if pod.stop.is_some() {
            return;
        }
        if self.rules == Rules::Plain || !pod.answers() || pod.disk.peers().len() < 2 {
            return self.kill(server);
        }
        let request = LeaveRequest {
            grace_period: Duration::from_secs(GRACE_PERIOD),
            is_in_pod: true,
            may_stay: true,
            elsewhere: BTreeSet::new(),
        };
        self.pods[server].stop = Some(Stop {
            begun: self.now,
            stage: Stage::Deciding(LeaveFacts::new(request, Duration::ZERO).into()),
        });
        self.continue_stop(server);
    }

    /// Does what a server that stops does in one second.
    pub fn continue_stop(&mut self, server: usize) {
        let Some(Stop { begun, stage }) = self.pods[server].stop.clone() else {
            return;
        };
        let waited = self.now - begun;
        let next = match stage {
            _ if waited >= LAST_MOMENT => None,
            _ if self.pods[server].is_paused => Some(stage),
            Stage::Deciding(facts) => self.follow_rules(server, facts, waited),
            Stage::Restarting => self.restart(server),
            Stage::Leaving(since) => self.leave(server, since),
        };
        match next {
            Some(stage) => self.pods[server].stop = Some(Stop { begun, stage }),
            None => self.kill(server),
        }
    }

    /// Returns `None` if the agent stops.
    fn follow_rules(
        &mut self,
        server: usize,
        mut facts: Box<LeaveFacts>,
        waited: u64,
    ) -> Option<Stage> {
        let now = Duration::from_secs(waited);
        loop {
            facts.note(self.look(server), now);
            match next_step(&facts) {
                LeaveStep::Wait => return Some(Stage::Deciding(facts)),
                LeaveStep::OfferLeadership(choice) => {
                    match choice {
                        NextLeader::Lower => self.transfer(server, 0..server),
                        _ => self.transfer(server, (0..self.pods.len()).rev()),
                    }
                    facts.note_offer(!self.leads(server));
                }
                LeaveStep::TakeLock => facts.note_lock(Lock::Skipped, now),
                LeaveStep::LetOthersLeave => {
                    facts.note_others_first();
                    return Some(Stage::Deciding(facts));
                }
                LeaveStep::Leave => {
                    self.pods[server].is_lost = true;
                    return self.leave(server, self.now);
                }
                LeaveStep::Restart(_) => return self.restart(server),
                LeaveStep::Stay(WhyStay::LowestStops) => {
                    self.transfer(server, 0..self.pods.len());
                    return None;
                }
                LeaveStep::Stay(_) | LeaveStep::GiveUp => return None,
            }
        }
    }

    fn restart(&mut self, server: usize) -> Option<Stage> {
        if !self.other_voters(server).allow_restart() {
            return Some(Stage::Restarting);
        }
        self.transfer(server, (0..self.pods.len()).rev());
        None
    }

    fn leave(&mut self, server: usize, since: u64) -> Option<Stage> {
        // Consul transfers leadership itself, without a token. It may choose a server that leaves too.
        self.hand_over(server, (0..self.pods.len()).rev());
        let pod = &mut self.pods[server];
        pod.has_left = self.now >= since + WAN_LEAVE;
        let mut peers = pod.disk.peers().iter();
        let is_listed = peers.any(|peer| Some(peer.id) == pod.disk.id);
        is_listed.then_some(Stage::Leaving(since))
    }

    /// convene transfers leadership, which needs a token.
    fn transfer(&mut self, server: usize, candidates: impl Iterator<Item = usize>) {
        if !self.has_acls {
            self.hand_over(server, candidates);
        }
    }

    fn hand_over(&mut self, server: usize, candidates: impl Iterator<Item = usize>) {
        for candidate in candidates {
            if self.leads(server) {
                self.elect(candidate, &self.all());
            }
        }
    }

    fn answering_at(&self, address: u8) -> Option<usize> {
        let mut pods = self.pods.iter();
        pods.position(|pod| pod.address == address && pod.answers())
    }

    fn other_voters(&self, server: usize) -> OtherVoters {
        let pod = &self.pods[server];
        let peers = || pod.disk.peers().iter();
        let voters = || peers().filter(|peer| peer.votes || self.has_acls);
        let sees_leader = |voter: &&RaftPeer| {
            self.answering_at(voter.address)
                .is_some_and(|at| at != server && self.pods[at].agent().unwrap().leader.is_some())
        };
        let socket = |peer: &RaftPeer| socket(peer.address);
        OtherVoters {
            voters: voters().map(socket).collect(),
            includes_this: peers().any(|peer| peer.address == pod.address),
            behind: [].into(),
            know_leader: voters().filter(sees_leader).map(socket).collect(),
            joining: voters().count() < peers().count(),
        }
    }

    fn look(&self, server: usize) -> Seen {
        let pod = &self.pods[server];
        let others = || {
            let others = self.all().into_iter().filter(move |other| *other != server);
            others.map(|other| &self.pods[other])
        };
        let mut stops = others().filter_map(|other| other.stop.as_ref());
        Seen {
            others: self.other_voters(server),
            leader: match pod.agent().unwrap().leader {
                None => Leader::None,
                Some(leader) if leader == server => Leader::This,
                Some(_) => Leader::Another,
            },
            other_peers: match pod.disk.peers() {
                [only] if only.address != pod.address => OtherPeers::Listed,
                [_] if others().any(|other| other.answers()) => OtherPeers::LeftButRun,
                [_] => OtherPeers::LeftAndStopped,
                _ => OtherPeers::Listed,
            },
            siblings: self.siblings(server),
            leaving: if stops.any(|stop| matches!(stop.stage, Stage::Leaving(_))) {
                Leaving::Somebody
            } else if self.has_acls {
                Leaving::Unknown
            } else {
                Leaving::Nobody
            },
            is_uninstalled: false,
        }
    }

    fn siblings(&self, server: usize) -> Siblings {
        let peers = self.pods[server].disk.peers().iter();
        let lowest = peers.min_by_key(|peer| self.owners[peer.id]).unwrap();
        let mut pods = self.pods.iter();
        match pods.position(|pod| pod.address == lowest.address && pod.agent().is_some()) {
            _ if self.rules == Rules::AlwaysLeaves => Siblings::MayRun,
            Some(at) if at == server => Siblings::LowestIsThis,
            Some(_) => Siblings::LowestAnswers,
            None => Siblings::LowestIsSilent,
        }
    }
}
