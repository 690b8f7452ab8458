//! Starts and stops servers by calling convene's production code. The model only supplies the
//! observations and executes the resulting steps.

use super::world::{GRACE_PERIOD, PodPhase, PodRules, PodShutdown, PodWorld, ShutdownStage};
use crate::facts::{agent_start, cluster_view, name, peer, start_facts};
use convene_consul::known_position;
use convene_consul::quorum::is_majority;
use convene_kubernetes::restart_lock::may_take;
use convene_rules::cluster::ledger::{Ledger, VolumeRecord};
use convene_rules::cluster::marker::MarkerStatus;
use convene_rules::discovery::{Discovery, Peer, PeerStatus, PeerView};
use convene_rules::start::{Decision, Identity, Rule, StartFacts, StartPlan, decide};
use convene_rules::stop::cause::ShutdownMode;
use convene_rules::stop::observation::{LockResult, Observation, PendingLeave, Siblings};
use convene_rules::stop::plan::ShutdownParams;
use convene_rules::stop::progress::ShutdownProgress;
use convene_rules::stop::stall::StallDetector;
use convene_rules::stop::{KeepVoteReason, NextLeader, ShutdownStep, Verdict};
use convene_rules::view::ServerStatus;
use raft::{ConfigChange, ConfigPeer as RaftPeer, RaftCluster, RaftNode, ip, socket};
use std::time::Duration;

/// Seconds that an agent spends leaving the WAN pool before it leaves the LAN pool.
const WAN_LEAVE: u64 = 5;

/// Startup.
impl PodWorld {
    /// Starts the agent of a server that is preparing, if the rules allow it.
    pub fn prepare(&mut self, server: usize) {
        let pod = &self.pods[server];
        let (PodPhase::Preparing(since), false) = (&pod.phase, pod.is_paused) else {
            return;
        };
        if self.rules == PodRules::Plain {
            return self.start_agent(server, None);
        }
        let (name, waited) = (name(server), self.now - since);
        let discovery = self.discover(server);
        let listed = discovery.listed_id(&name).cloned();
        let is_listed_here = discovery
            .peers_with_cluster()
            .any(|(_, view)| view.raft_peers.contains(&socket(pod.address)));
        let has_leader = discovery.leader().is_some();
        match (self.decide(server, &discovery, waited), self.rules) {
            (_, PodRules::WaitsForAll) if discovery.peers.len() + 1 < self.pods.len() => {}
            (Decision::Start(start), _) => self.start(server, start, &discovery),
            (_, PodRules::VotesAfterAMinute) if waited >= 60 => self.start_agent(server, listed),
            (_, PodRules::InheritsIdDespiteLeader) if has_leader && !is_listed_here => {
                self.start_agent(server, listed);
            }
            (Decision::RemovePredecessor { .. }, _) => {
                self.remove_predecessor(server);
            }
            (Decision::Wait(_) | Decision::Refuse(_), _) => {}
        }
    }

    fn volume(&self, server: usize) -> VolumeRecord {
        let id = self.pods[server].id;
        VolumeRecord {
            has_data: id.is_some(),
            node_id: id.map(|id| id.to_string()),
            ..VolumeRecord::default()
        }
    }

    fn decide(&self, server: usize, discovery: &Discovery, waited: u64) -> Decision {
        decide(&StartFacts {
            waited: Duration::from_secs(waited),
            ..self.facts(&name(server), server, discovery)
        })
    }

    fn facts<'a>(&self, name: &'a str, server: usize, discovery: &Discovery) -> StartFacts<'a> {
        let (address, volume) = (self.pods[server].address, self.volume(server));
        StartFacts {
            identity: Identity {
                namespace: Some("default"),
                ..Identity::default()
            },
            ..start_facts(name, address, self.size(), volume, discovery.clone())
        }
    }

    fn start(&mut self, server: usize, start: StartPlan, discovery: &Discovery) {
        let mut ledger = Ledger {
            server: &name(server),
            claim: None,
            marker: MarkerStatus::Unused,
            volume: self.volume(server),
        };
        ledger.start(&agent_start(
            start,
            &self.facts(&name(server), server, discovery),
        ));
        let address = self.pods[server].address;
        let is_listed = self
            .pods
            .iter()
            .any(|pod| pod.raft.peer_at(address).is_some());
        self.has_bootstrapped_at_listed_address |= start.rule == Rule::Bootstrap && is_listed;
        self.start_agent(server, ledger.volume.node_id);
    }

    /// Starts the agent. Consul generates a node ID if there is none on disk.
    fn start_agent(&mut self, server: usize, node_id: Option<String>) {
        let pod = &mut self.pods[server];
        pod.id = node_id.map(|id| id.parse().unwrap()).or(pod.id);
        let id = *pod.id.get_or_insert_with(|| {
            self.owners.push(server);
            self.owners.len() - 1
        });
        (pod.phase, pod.has_left) = (PodPhase::Running(RaftNode::new(id)), false);
    }

    fn remove_predecessor(&mut self, server: usize) {
        if self.has_acls {
            return;
        }
        let Some(leader) = self.leader() else {
            return;
        };
        let mut peers = self.raft(leader).peers().iter();
        if let Some(old) = peers.find(|peer| self.owners[peer.id] == server) {
            self.change_peers(leader, ConfigChange::Remove(old.id), &self.all());
        }
    }

    /// Discovers peers through DNS, which returns Pod IPs but no names.
    fn discover(&self, server: usize) -> Discovery {
        let others = self.all().into_iter().filter(|other| *other != server);
        let peers = others
            .filter(|other| self.pods[*other].exists())
            .map(|other| self.query(other));
        Discovery {
            peers: peers.collect(),
            ..Discovery::default()
        }
    }

    fn query(&self, server: usize) -> Peer {
        let pod = &self.pods[server];
        let status = match pod.agent() {
            _ if pod.is_paused => PeerStatus::Unknown("is unresponsive".to_owned()),
            None if pod.id.is_none() => PeerStatus::Empty,
            None => PeerStatus::Starting,
            Some(_) if pod.raft.is_empty() => PeerStatus::Uninitialized,
            Some(agent) => PeerStatus::InCluster(self.view(server, agent)),
        };
        Peer {
            node_name: (!pod.is_paused).then(|| name(server)),
            ..peer(ip(pod.address).to_string(), pod.address, status)
        }
    }

    fn view(&self, server: usize, agent: &RaftNode) -> PeerView {
        let raft = self.raft(server);
        let listed = |peer: &RaftPeer| peer.listed_as(&name(self.owners[peer.id]));
        // Until its first Raft contact, an agent reports only addresses.
        let reports_servers = agent.has_contact && !self.has_acls;
        PeerView {
            leader: agent.leader.map(|at| socket(self.pods[at].address)),
            raft_peers: raft.peers().iter().map(RaftPeer::socket).collect(),
            servers: reports_servers.then(|| raft.peers().iter().map(listed).collect()),
            is_token_unknown: false,
            last_log: known_position(raft.last_log_position()),
        }
    }
}

/// Shutdown.
impl PodWorld {
    pub fn begin_stop(&mut self, server: usize) {
        let pod = &self.pods[server];
        if pod.stop.is_some() {
            return;
        }
        if self.rules == PodRules::Plain || !pod.is_responsive() || pod.raft.peers().len() < 2 {
            return self.kill(server);
        }
        let request = ShutdownParams {
            mode: if self.rules.is_chart() {
                ShutdownMode::Restart
            } else {
                ShutdownMode::Leave
            },
            grace_period: Duration::from_secs(GRACE_PERIOD),
            is_in_pod: true,
            is_expected_back: true,
            ..ShutdownParams::default()
        };
        let progress = ShutdownProgress::new(request, StallDetector::default(), Duration::ZERO);
        self.pods[server].stop = Some(PodShutdown {
            begun: self.now,
            stage: ShutdownStage::Deciding(progress.into()),
        });
        self.continue_stop(server);
    }

    /// Advances a server's shutdown by one second.
    pub fn continue_stop(&mut self, server: usize) {
        let Some(PodShutdown { begun, stage }) = self.pods[server].stop.clone() else {
            return;
        };
        let waited = self.now - begun;
        let next = match stage {
            _ if waited >= GRACE_PERIOD => None,
            _ if self.pods[server].is_paused => Some(stage),
            ShutdownStage::Deciding(facts) => self.run_rules(server, facts, waited),
            ShutdownStage::Exiting => None,
            ShutdownStage::Leaving(since) => self.leave(server, since),
        };
        match next {
            Some(stage) => self.pods[server].stop = Some(PodShutdown { begun, stage }),
            None => self.kill(server),
        }
    }

    /// Returns `None` if the agent stops.
    fn run_rules(
        &mut self,
        server: usize,
        mut facts: Box<ShutdownProgress>,
        waited: u64,
    ) -> Option<ShutdownStage> {
        let now = Duration::from_secs(waited);
        loop {
            match facts.advance(self.observe(server), now) {
                ShutdownStep::Wait(_) | ShutdownStep::WaitForOthersToLeave => {
                    return Some(ShutdownStage::Deciding(facts));
                }
                ShutdownStep::CancelLeave(_) => {}
                ShutdownStep::TransferLeadership(choice) => {
                    match choice {
                        NextLeader::LowerOrdinal => self.transfer_with_token(server, 0..server),
                        _ => self.transfer_with_token(server, (0..self.pods.len()).rev()),
                    }
                    facts.record_transfer(!self.leads(server), now);
                }
                ShutdownStep::TakeLock => {
                    let lock = self.take_lock(server, facts.overdue_holder());
                    facts.record_lock(lock, now);
                    if facts.lock().finished_at().is_none() {
                        return Some(ShutdownStage::Deciding(facts));
                    }
                }
                ShutdownStep::Finish(Verdict::Leave) => {
                    self.pods[server].is_lost = true;
                    return self.leave(server, self.now);
                }
                ShutdownStep::Finish(Verdict::KeepVote(
                    why @ (KeepVoteReason::RestartIsSafe
                    | KeepVoteReason::AddressesChanged
                    | KeepVoteReason::QuorumUnconfirmed),
                )) => {
                    let has_turn =
                        facts.lock().is_taken() && facts.observed().cluster.allows_restart();
                    // A server that is out of time stops anyway, and warns about the quorum.
                    let is_allowed = has_turn && why != KeepVoteReason::QuorumUnconfirmed;
                    self.has_restart_broken_quorum |=
                        is_allowed && !self.has_quorum_without(server);
                    self.transfer_with_token(server, (0..self.pods.len()).rev());
                    return has_turn.then_some(ShutdownStage::Exiting);
                }
                ShutdownStep::Finish(Verdict::KeepVote(KeepVoteReason::FirstOrdinalDown)) => {
                    self.transfer_with_token(server, 0..self.pods.len());
                    return None;
                }
                ShutdownStep::Finish(Verdict::KeepVote(_)) => return None,
            }
        }
    }

    fn take_lock(&mut self, server: usize, overdue: Option<&str>) -> LockResult {
        if !self.rules.is_chart() {
            return LockResult::Skipped;
        }
        // A server releases the lock once it is ready again.
        let holder = self
            .lock
            .filter(|at| self.pods[*at].stop.is_some() || !self.is_caught_up(*at));
        if self.rules != PodRules::ChartWithoutLock
            && let Some(holder) = holder
            && (self.is_exiting(holder) || !may_take(Some(&name(holder)), &name(server), overdue))
        {
            return LockResult::HeldBy(name(holder));
        }
        self.lock = Some(server);
        LockResult::Taken
    }

    fn is_exiting(&self, server: usize) -> bool {
        matches!(
            self.pods[server].stop,
            Some(PodShutdown {
                stage: ShutdownStage::Exiting,
                ..
            })
        )
    }

    /// Whether a server is responsive and has every acknowledged write.
    fn is_caught_up(&self, server: usize) -> bool {
        let pod = &self.pods[server];
        pod.is_responsive() && self.acknowledged.iter().all(|write| pod.raft.has(*write))
    }

    fn has_quorum_without(&self, server: usize) -> bool {
        let rest = (0..self.size())
            .filter(|at| *at != server && self.is_caught_up(*at) && !self.is_exiting(*at));
        is_majority(rest.count(), self.size())
    }

    fn leave(&mut self, server: usize, since: u64) -> Option<ShutdownStage> {
        // On a leave, Consul transfers leadership itself, which needs no token. It may pick a
        // server that is also leaving.
        self.transfer_leadership(server, (0..self.pods.len()).rev());
        let pod = &mut self.pods[server];
        pod.has_left = self.now >= since + WAN_LEAVE;
        pod.raft
            .peer(pod.id?)
            .map(|_| ShutdownStage::Leaving(since))
    }

    /// A leadership transfer by convene. It fails with ACLs, because convene has no token.
    fn transfer_with_token(&mut self, server: usize, candidates: impl Iterator<Item = usize>) {
        if !self.has_acls {
            self.transfer_leadership(server, candidates);
        }
    }

    fn transfer_leadership(&mut self, server: usize, candidates: impl Iterator<Item = usize>) {
        for candidate in candidates {
            if self.leads(server) {
                self.hold_election(candidate, &self.all());
            }
        }
    }

    fn report(&self, address: usize) -> Option<ServerStatus> {
        let at = self
            .pods
            .iter()
            .position(|pod| pod.address == address && pod.is_responsive())?;
        Some(ServerStatus {
            leader: self
                .leader_of(at)
                .map(|leader| socket(self.pods[leader].address)),
            last_log: match self.rules {
                PodRules::ChartWithoutLogs => None,
                _ => known_position(self.raft(at).last_log_position()),
            },
            ..ServerStatus::default()
        })
    }

    fn observe(&self, server: usize) -> Observation {
        let pod = &self.pods[server];
        let others = || {
            let others = self.all().into_iter().filter(move |other| *other != server);
            others.map(|other| &self.pods[other])
        };
        let mut stops = others().filter_map(|other| other.stop.as_ref());
        let mut cluster = cluster_view(&pod.raft, pod.address, self.has_acls, |at| self.report(at));
        // Servers that have left still respond.
        cluster
            .others
            .extend(others().filter_map(|it| Some((socket(it.address), self.report(it.address)?))));
        Observation {
            cluster,
            siblings: self.siblings(server),
            pending_leave: if stops.any(|stop| matches!(stop.stage, ShutdownStage::Leaving(_))) {
                PendingLeave::InProgress
            } else if self.has_acls {
                PendingLeave::Unknown
            } else {
                PendingLeave::Absent
            },
            ..Observation::default()
        }
    }

    fn siblings(&self, server: usize) -> Siblings {
        let peers = self.pods[server].raft.peers().iter();
        let first = peers.min_by_key(|peer| self.owners[peer.id]).unwrap();
        let mut pods = self.pods.iter();
        match pods.position(|pod| pod.address == first.address && pod.agent().is_some()) {
            _ if self.rules == PodRules::AlwaysLeaves => Siblings::MayKeepRunning,
            Some(at) if at == server => Siblings::ThisIsFirst,
            Some(_) => Siblings::FirstRunning,
            None => Siblings::FirstDown,
        }
    }
}
