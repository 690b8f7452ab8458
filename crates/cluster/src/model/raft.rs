//! Combines the servers' responses to determine the leader, the voters, and which server
//! corresponds to each voter.

use super::known::Known;
use super::server::{PodState, Server};
use super::view::View;
use crate::agent::AgentState;
use convene_consul::quorum::{is_majority, quorum_size};
use convene_consul::serf_snapshot::name_of_peer;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// Whether Consul accepts writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteAvailability {
    Accepted,
    /// There is no leader.
    Refused,
    SeveralLeaders,
    Unknown,
}

/// A server's role in the cluster. The variant names appear in `doctor`'s JSON output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub enum RaftRole {
    Leader,
    Voter,
    NonVoter,
    /// The server has data, but reports no leader.
    NoLeader,
    Empty,
    Down,
    Unknown,
}

/// A voter in the Raft configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Voter {
    /// The node ID. `None` if ACLs hide it.
    pub id: Option<String>,
    pub address: IpAddr,
    /// The node name, from current or persisted gossip state.
    pub name: Option<String>,
}

impl Voter {
    /// Whether a vote request for this voter may reach `server`, even if the server has lost its
    /// data. Always true if the voter's node ID is unknown.
    pub fn reaches(&self, server: &Server) -> bool {
        self.id.is_none() || self.id == server.node_id || server.addresses.contains(&self.address)
    }

    /// Whether this voter is `server` with its current data. An empty server never matches,
    /// although it can have the node ID or address of the server it replaces.
    pub fn is(&self, server: &Server) -> bool {
        server.has_data()
            && match (&self.id, &server.node_id) {
                (Some(voter_id), Some(server_id)) => voter_id == server_id,
                _ => {
                    server.addresses.contains(&self.address)
                        || self.name.as_ref() == Some(&server.node_name)
                }
            }
    }
}

impl View {
    pub fn writes(&self) -> WriteAvailability {
        match self.leaders().len() {
            0 => {}
            1 => return WriteAvailability::Accepted,
            _ => return WriteAvailability::SeveralLeaders,
        }
        // A leader needs a majority that follows it. So if a majority is down or leaderless, there
        // is no leader, even if the state of the other servers is unknown.
        let leaderless = self.servers.iter().filter(|server| {
            server.is_down()
                || server
                    .agent
                    .get()
                    .is_some_and(|agent| agent.commits_writes == Some(false))
        });
        let (leaderless_count, voter_count) = (leaderless.count(), self.voters().len());
        if leaderless_count == self.servers.len()
            || voter_count > 0 && is_majority(leaderless_count, voter_count)
        {
            WriteAvailability::Refused
        } else {
            WriteAvailability::Unknown
        }
    }

    /// Returns what to tell the operator, who may delete a PVC if Consul accepts writes. Unlike
    /// [`Self::writes`], this does not take a leader for proof of that if there is contrary
    /// evidence.
    pub fn reported_writes(&self) -> WriteAvailability {
        match self.writes() {
            WriteAvailability::Accepted if self.why_writes_are_doubtful().is_some() => {
                WriteAvailability::Unknown
            }
            writes => writes,
        }
    }

    /// Returns the evidence that a leader may commit nothing, unless a test write was committed.
    pub fn why_writes_are_doubtful(&self) -> Option<&'static str> {
        if self.agents().any(|(_, agent)| agent.has_committed_write()) {
            return None;
        }
        if self.agents().any(|(_, agent)| agent.are_writes_hung) {
            return Some("a test write on the leader timed out");
        }
        let voters = self.voters();
        let may_persist = |voter: &&Voter| {
            self.server_of(voter)
                .is_none_or(|server| !server.is_down() && !server.is_not_persisting())
        };
        let may_have_quorum = is_majority(voters.iter().filter(may_persist).count(), voters.len());
        (!voters.is_empty() && !may_have_quorum).then_some(
            "too many voters are down or stalled, and the test write was denied or impossible",
        )
    }

    pub fn accepts_writes(&self) -> bool {
        self.writes() == WriteAvailability::Accepted
    }

    /// The addresses of the leaders that commit writes.
    pub fn leaders(&self) -> BTreeSet<SocketAddr> {
        self.agents()
            .filter(|(_, agent)| agent.commits_writes == Some(true))
            .filter_map(|(_, agent)| agent.leader)
            .collect()
    }

    /// The leader, if there is exactly one and it is reachable.
    pub fn leader(&self) -> Option<&Server> {
        let [leader] = Vec::from_iter(self.leaders()).try_into().ok()?;
        self.servers_with_data()
            .find(|server| server.addresses.contains(&leader.ip()))
    }

    /// Whether the leader has reported that the cluster's ACLs were never bootstrapped.
    pub fn needs_acl_bootstrap(&self) -> bool {
        let leader = self.leader().and_then(|leader| leader.agent.get());
        leader.is_some_and(|agent| agent.needs_acl_bootstrap)
    }

    /// Returns the servers that have data and responded, from the most to the least up to date: the
    /// leader, then those that report a leader, then the others, each by the newest log.
    pub fn most_current_servers(&self) -> impl Iterator<Item = (&Server, &AgentState)> {
        let leader = self.leader().map(|leader| &leader.name);
        let mut servers = Vec::from_iter(self.agents().filter(|(_, agent)| agent.has_data()));
        servers.sort_by_key(|(server, agent)| {
            let is_leader = leader == Some(&server.name);
            (
                is_leader,
                server.reports_leader(),
                agent.last_log,
                agent.peers.len(),
            )
        });
        servers.into_iter().rev()
    }

    /// Returns the first of [`Self::most_current_servers`].
    pub fn most_current_server(&self) -> Option<(&Server, &AgentState)> {
        self.most_current_servers().next()
    }

    /// Returns the voters according to the most up-to-date server.
    pub fn voters(&self) -> Vec<Voter> {
        self.most_current_server()
            .map_or_else(Vec::new, |(server, _)| self.voters_of(server))
    }

    /// Returns the names of the servers that are among [`Self::voters`].
    pub fn voter_names(&self) -> BTreeSet<String> {
        self.voters()
            .iter()
            .filter_map(|voter| Some(self.server_of(voter)?.name.clone()))
            .collect()
    }

    /// Returns the addresses of Raft peers outside this StatefulSet. Node names are ignored,
    /// because two clusters often use the same ones.
    pub fn external_peers(&self) -> BTreeSet<IpAddr> {
        let Some((_, agent)) = self.most_current_server() else {
            return BTreeSet::new();
        };
        let mut addresses: BTreeSet<_> = agent.peers.iter().map(SocketAddr::ip).collect();
        for server in self.all_servers() {
            let mut raft = agent.raft.iter().flatten();
            let raft_peer = raft.find(|peer| Some(&peer.id) == server.node_id.as_ref());
            let raft_ip = raft_peer.and_then(|peer| peer.ip());
            addresses.retain(|ip| !server.addresses.contains(ip) && Some(*ip) != raft_ip);
        }
        addresses
    }

    /// Returns the number of Raft peers, including those outside this StatefulSet.
    pub fn raft_peer_count(&self) -> Option<usize> {
        Some(self.most_current_server()?.1.peers.len())
    }

    /// Returns the voters in a server's Raft configuration. If ACLs hide the voter flags, returns
    /// all of its Raft peers.
    pub fn voters_of(&self, server: &Server) -> Vec<Voter> {
        let Some(agent) = server.agent.get() else {
            return Vec::new();
        };
        let ids_and_addresses: BTreeSet<_> = match &agent.raft {
            Some(raft) => raft
                .iter()
                .filter(|peer| peer.voter)
                .filter_map(|peer| Some((Some(peer.id.clone()), peer.ip()?)))
                .collect(),
            None => agent.peers.iter().map(|peer| (None, peer.ip())).collect(),
        };
        ids_and_addresses
            .into_iter()
            .map(|(id, address)| Voter {
                name: self.name_of(id.as_deref(), address),
                id,
                address,
            })
            .collect()
    }

    /// Returns the current or former node name for a node ID. Without a token, only the gossip
    /// state on the servers' disks maps an address to a name.
    fn name_of(&self, id: Option<&str>, address: IpAddr) -> Option<String> {
        let nodes = self.agents().flat_map(|(_, agent)| agent.nodes());
        let disks = self.all_servers().filter_map(|server| server.disk.get());
        name_of_peer(id, address, nodes, disks.map(|disk| &disk.members)).cloned()
    }

    /// Returns the server that has or had this voter's node ID, name or address.
    pub fn server_of(&self, voter: &Voter) -> Option<&Server> {
        let by_id = self
            .all_servers()
            .find(|server| voter.id.is_some() && server.node_id == voter.id);
        by_id.or_else(|| {
            self.all_servers().find(|server| match &voter.name {
                Some(name) => server.node_name == *name,
                None => server.addresses.contains(&voter.address),
            })
        })
    }

    pub fn role(&self, server: &Server) -> RaftRole {
        let Known::Is(agent) = &server.agent else {
            return if server.is_down() {
                RaftRole::Down
            } else {
                RaftRole::Unknown
            };
        };
        match agent.leader {
            Some(leader) if server.addresses.contains(&leader.ip()) => RaftRole::Leader,
            Some(_) if self.voters_of(server).iter().any(|voter| voter.is(server)) => {
                RaftRole::Voter
            }
            Some(_) => RaftRole::NonVoter,
            None if agent.has_data() => RaftRole::NoLeader,
            None => RaftRole::Empty,
        }
    }

    /// Describes a server's state as a phrase that follows its name, such as "has no data".
    pub fn role_text(&self, server: &Server) -> String {
        let text = match self.role(server) {
            RaftRole::Down if self.is_slow_to_start(server) => return server.progress_text(),
            RaftRole::Leader if server.is_not_persisting() => "leads, but is not persisting writes",
            RaftRole::Leader => "leads",
            RaftRole::Voter if server.is_not_persisting() => "votes, but is not persisting writes",
            RaftRole::Voter if server.is_leader_untracked() => {
                "votes, but fails requests with HTTP 500"
            }
            RaftRole::Voter => "votes",
            RaftRole::NonVoter => "does not vote",
            RaftRole::NoLeader => "reports no leader",
            RaftRole::Down if server.state != PodState::Running => server.state_text(),
            _ if server.is_empty() => "has no data",
            RaftRole::Down => "is running, but its agent has not started",
            RaftRole::Empty | RaftRole::Unknown => {
                let why = server.agent.why_unknown().unwrap_or_default();
                return format!("is unreachable: {why}");
            }
        };
        text.to_owned()
    }

    pub fn votes(&self, server: &Server) -> bool {
        matches!(self.role(server), RaftRole::Leader | RaftRole::Voter)
    }

    /// Returns the failure tolerance: how many more servers can fail without losing quorum.
    pub fn failure_tolerance(&self) -> Option<usize> {
        let healthy: Vec<_> = self
            .all_servers()
            .filter(|server| self.votes(server) && !server.is_not_persisting())
            .collect();
        let spare = healthy
            .len()
            .checked_sub(quorum_size(self.voters().len()))?;
        // A new leader could not connect to these.
        let unreachable = healthy.iter().filter_map(|it| it.lost_service_address());
        Some(spare.saturating_sub(unreachable.count()))
    }

    /// Whether a server has data that the leader lacks: its log is newer or longer, or equally long
    /// with a different number of voters. Data diverges only if a recovery excluded the server, and
    /// the server later returned with its old data.
    pub fn has_diverged(&self, server: &Server) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        let Some((server_log, leader_log)) = server.last_log().zip(leader.last_log()) else {
            return false;
        };
        let voter_count = |server| self.voters_of(server).len();
        let is_longer = server_log.1 > leader_log.1
            || server_log.1 == leader_log.1 && voter_count(server) != voter_count(leader);
        // A partitioned former leader can have a longer log, but the extra entries are uncommitted.
        // A longer log therefore counts only if the server reports a leader.
        server_log > leader_log || is_longer && server.reports_leader()
    }
}
