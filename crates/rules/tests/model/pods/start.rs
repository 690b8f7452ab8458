//! Starts servers by calling convene's production code. The model only supplies the observations and
//! executes the decision.

use super::world::{PodPhase, PodRules, PodWorld};
use crate::facts::{STATEFUL_SET, agent_start, name, peer, start_facts};
use convene_consul::{RaftPeer, RaftServer, known_position};
use convene_rules::cluster::ledger::{Ledger, VolumeRecord};
use convene_rules::cluster::marker::MarkerStatus;
use convene_rules::cluster::peers::find_predecessor;
use convene_rules::discovery::{Discovery, Peer, PeerStatus, PeerView};
use convene_rules::start::commit::abandons_node_id;
use convene_rules::start::other_cluster::{finding, needs_stored_peers};
use convene_rules::start::promotion::joins_as_non_voter;
use convene_rules::start::{
    Decision, Identity, Rule, StartFacts, StartPlan, decide, resumes_with_data,
    starts_regardless_of_peers,
};
use convene_rules::volume::PersistedState;
use raft::{ConfigChange, ConfigPeer, RaftCluster, RaftNode, ip, socket};
use std::time::Duration;

const EIGHT_DAYS: u64 = 8 * 24 * 3600;

impl PodWorld {
    /// Starts the agent of a server that is preparing, if the rules allow it.
    pub fn prepare(&mut self, server: usize) {
        let pod = &self.pods[server];
        let (PodPhase::Preparing(since), false) = (&pod.phase, pod.is_paused) else {
            return;
        };
        if self.rules == PodRules::Plain {
            return self.start_agent(server, None, Some(self.expect.unwrap_or(self.replicas)));
        }
        let (name, waited, address) = (name(server), self.now - since, pod.address);
        let facts = self.observe_start(&name, server, waited);
        if let Some(finding) = finding(&facts) {
            self.pods[server].other_cluster_record = Some(finding);
        }
        let discovery = &facts.discovery;
        let listed = discovery.listed_id(&name).cloned();
        let is_listed_here = discovery
            .peers_with_cluster()
            .any(|(_, view)| view.raft_peers.contains(&socket(address)));
        let has_leader = discovery.leader().is_some();
        match (decide(&facts), self.rules) {
            (_, PodRules::WaitsForAll) if discovery.peers.len() + 1 < self.pods.len() => {}
            (Decision::Start(start), _) => self.start(server, start, &facts),
            (_, PodRules::VotesAfterAMinute) if waited >= 60 => {
                self.start_agent(server, listed, None)
            }
            (_, PodRules::InheritsIdDespiteLeader) if has_leader && !is_listed_here => {
                self.start_agent(server, listed, None);
            }
            (Decision::RemovePredecessor { .. }, _) => self.remove_predecessor(&facts),
            (Decision::Wait(_) | Decision::Refuse(_), _) => {}
        }
    }

    /// Gathers the facts in the order in which the program does.
    fn observe_start<'a>(&self, name: &'a str, server: usize, waited: u64) -> StartFacts<'a> {
        let pod = &self.pods[server];
        let volume = VolumeRecord {
            has_data: pod.has_log,
            node_id: pod.id.map(|id| id.to_string()),
            has_peers_json: false,
            state: pod.was_in_cluster.then(|| PersistedState {
                in_cluster: true,
                ..PersistedState::default()
            }),
        };
        let expect = self.expect.unwrap_or(self.replicas);
        let mut facts = StartFacts {
            identity: Identity {
                namespace: Some("default"),
                stateful_set: self.has_role.then_some(STATEFUL_SET),
                pod: None,
            },
            other_cluster_record: pod.other_cluster_record.clone(),
            last_run_unix: (pod.is_old && self.rules != PodRules::IgnoresAge).then_some(0),
            now_unix: EIGHT_DAYS,
            ..start_facts(name, pod.address, expect, volume, Discovery::default())
        };
        let is_quick = match self.rules {
            PodRules::IgnoresSlowPeers => resumes_with_data(&facts),
            _ => starts_regardless_of_peers(&facts),
        };
        facts.discovery = self.discover(server, is_quick);
        facts.waited = Duration::from_secs(waited);
        if needs_stored_peers(&facts) && self.rules != PodRules::SkipsComparison {
            let stored = |peer: &ConfigPeer| RaftPeer {
                id: peer.id.to_string(),
                address: peer.socket(),
                voter: peer.votes,
            };
            facts.stored_peers = pod.raft.peers().iter().map(stored).collect();
        }
        facts
    }

    fn start(&mut self, server: usize, start: StartPlan, facts: &StartFacts<'_>) {
        let mut ledger = Ledger {
            server: facts.pod_name,
            claim: None,
            marker: MarkerStatus::Unused,
            volume: facts.volume.clone(),
        };
        ledger.start(&agent_start(start, facts));
        let address = self.pods[server].address;
        let is_listed = self
            .pods
            .iter()
            .any(|pod| pod.raft.peer_at(address).is_some());
        self.has_reached_known_limit |= start.rule == Rule::Bootstrap && is_listed
            || start.rule == Rule::Vote && self.is_removed_server_down();
        let pod = &mut self.pods[server];
        if abandons_node_id(start, facts) && self.rules != PodRules::KeepsNodeId {
            pod.id = None;
        }
        pod.joins_as_non_voter = joins_as_non_voter(facts, start, pod.gossip_address.map(ip));
        pod.was_in_cluster = ledger.volume.state.is_some_and(|state| state.in_cluster);
        let expect = start.bootstrap_expect.map(|expect| expect as usize);
        self.start_agent(server, ledger.volume.node_id, expect);
    }

    /// Whether a server is down, and still counts itself as a voter although it was removed.
    fn is_removed_server_down(&self) -> bool {
        let is_removed = |id| {
            (self.pods.iter())
                .any(|it| it.agent().is_some() && !it.raft.is_empty() && !it.raft.has_voter(id))
        };
        let mut stopped = self.pods.iter().filter(|pod| pod.agent().is_none());
        stopped.any(|pod| {
            pod.id
                .is_some_and(|id| pod.raft.has_voter(id) && is_removed(id))
        })
    }

    /// Starts the agent. Consul generates a node ID if there is none on disk.
    fn start_agent(&mut self, server: usize, node_id: Option<String>, expect: Option<usize>) {
        let pod = &mut self.pods[server];
        pod.id = node_id.map(|id| id.parse().unwrap()).or(pod.id);
        let id = *pod.id.get_or_insert_with(|| {
            self.owners.push(server);
            self.owners.len() - 1
        });
        (pod.phase, pod.has_left) = (PodPhase::Running(RaftNode::new(id)), false);
        (pod.has_log, pod.is_old, pod.other_cluster_record) = (true, false, None);
        (pod.gossip_address, pod.bootstrap_expect) = (Some(pod.address), expect);
        expect.into_iter().for_each(|expect| self.bootstrap(expect));
    }

    /// With ACLs, convene has no token for this.
    fn remove_predecessor(&mut self, facts: &StartFacts<'_>) {
        if let (Some(leader), false) = (self.leader(), self.has_acls)
            && let Some(old) = find_predecessor(
                &self.listed_servers(leader),
                facts.node_name,
                &facts.own_addresses,
            )
        {
            let id = old.id.parse().unwrap();
            self.change_peers(leader, ConfigChange::Remove(id), &self.all());
        }
    }

    /// Returns a server's Raft configuration as Consul's API lists it.
    pub fn listed_servers(&self, server: usize) -> Vec<RaftServer> {
        let listed = |peer: &ConfigPeer| peer.listed_as(&name(self.owners[peer.id]));
        self.raft(server).peers().iter().map(listed).collect()
    }

    /// Without a Role, discovers the peers through DNS, which returns Pod IPs but no names.
    fn discover(&self, server: usize, is_quick: bool) -> Discovery {
        let is_found =
            |other: &usize| self.pods[*other].exists() || self.has_role && *other < self.replicas;
        let others = self.all().into_iter().filter(|other| *other != server);
        let knows_first_pod = self.has_role && self.rules != PodRules::IgnoresFirstPod;
        Discovery {
            peers: (others
                .filter(is_found)
                .map(|other| self.query(other, is_quick)))
            .collect(),
            first_pod: knows_first_pod.then(|| name(0)),
            ..Discovery::default()
        }
    }

    fn query(&self, server: usize, is_quick: bool) -> Peer {
        let pod = &self.pods[server];
        let status = match pod.agent() {
            _ if !pod.exists() => return Peer::new(name(server), [], "has no Pod"),
            _ if is_quick && (pod.is_slow || pod.is_paused) => {
                PeerStatus::Unknown("did not respond in time".to_owned())
            }
            _ if pod.is_paused => PeerStatus::Stalled("is unresponsive".to_owned()),
            None if !pod.has_log => PeerStatus::Empty,
            None => PeerStatus::Starting,
            Some(_) if pod.raft.is_empty() => PeerStatus::Uninitialized,
            Some(agent) => PeerStatus::InCluster(self.view(server, agent)),
        };
        let peer_name = if self.has_role {
            name(server)
        } else {
            ip(pod.address).to_string()
        };
        Peer {
            node_name: (!status.is_unknown()).then(|| name(server)),
            ..peer(peer_name, pod.address, status)
        }
    }

    fn view(&self, server: usize, agent: &RaftNode) -> PeerView {
        let raft = self.raft(server);
        // Until its first Raft contact, an agent reports only addresses.
        let reports_servers = (agent.has_contact || self.leads(server)) && !self.has_acls;
        PeerView {
            leader: agent.leader.map(|at| socket(self.pods[at].address)),
            raft_peers: raft.peers().iter().map(ConfigPeer::socket).collect(),
            servers: reports_servers.then(|| self.listed_servers(server)),
            is_token_unknown: false,
            last_log: known_position(raft.last_log_position()),
        }
    }
}
