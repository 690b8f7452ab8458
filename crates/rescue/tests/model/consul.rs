//! Models the agents: gossip, elections, replication and autopilot. An election is atomic.

use super::disk::SimDisk;
use super::world::{ALL, Harm, RescueWorld, SERVERS, ServerFault, SimAgent, Write};
use raft::{ALL_ENTRIES, ConfigChange, ConfigPeer, Entry, Raft, RaftCluster, RaftNode};

impl RaftCluster for RescueWorld {
    fn size(&self) -> usize {
        SERVERS
    }

    fn raft(&self, at: usize) -> &Raft {
        &self.servers[at].disk.raft
    }

    fn raft_mut(&mut self, at: usize) -> &mut Raft {
        &mut self.servers[at].disk.raft
    }

    fn node(&self, at: usize) -> Option<&RaftNode> {
        Some(&self.servers[at].agent.as_ref()?.node)
    }

    fn node_mut(&mut self, at: usize) -> Option<&mut RaftNode> {
        Some(&mut self.servers[at].agent.as_mut()?.node)
    }

    /// The address from gossip takes precedence over the one in the Raft configuration.
    fn route(&self, from: usize, peer: &ConfigPeer) -> Option<usize> {
        if self.servers[from].disk.id == peer.id {
            return Some(from);
        }
        let mut found = None;
        for (at, server) in self.servers.iter().enumerate() {
            if server.disk.id == peer.id && self.shares_gossip_pool(from, at) {
                found = Some(at);
                break;
            }
            if server.agent.is_some() && server.address() == peer.address && at != from {
                found = Some(at);
            }
        }
        found.filter(|to| self.can_talk(from, *to))
    }
}

impl RescueWorld {
    pub fn disk(&self, at: usize) -> &SimDisk {
        &self.servers[at].disk
    }

    /// Returns the live members of this server's gossip pool, including itself.
    pub fn pool(&self, at: usize) -> Vec<usize> {
        (0..SERVERS)
            .filter(|it| self.shares_gossip_pool(at, *it))
            .collect()
    }

    fn shares_gossip_pool(&self, at: usize, other: usize) -> bool {
        match (&self.servers[at].agent, &self.servers[other].agent) {
            (Some(own), Some(other)) => own.pool == other.pool,
            _ => false,
        }
    }

    pub fn join(&mut self, at: usize, other: usize) {
        let Some(SimAgent { pool, .. }) = self.servers[other].agent else {
            return;
        };
        if self.shares_gossip_pool(at, other) {
            return;
        }
        for member in self.pool(at) {
            self.servers[member].agent.as_mut().unwrap().pool = pool;
        }
        let pool = self.pool(other);
        let has_data = pool.iter().any(|it| !self.raft(*it).is_empty());
        let members = Vec::from_iter(pool.iter().map(|it| (*it, self.servers[*it].address())));
        for member in pool {
            let server = &mut self.servers[member];
            server.disk.members.extend(&members);
            server.agent.as_mut().unwrap().may_bootstrap &= !has_data;
        }
    }

    /// Joins the servers that `retry_join` finds, and those at the addresses persisted on disk.
    pub fn find_others(&mut self, at: usize) {
        for other in 0..SERVERS {
            let member = (other, self.servers[other].address());
            if self.has_join_list || self.servers[at].disk.members.contains(&member) {
                self.join(at, other);
            }
        }
    }

    fn can_talk(&self, from: usize, to: usize) -> bool {
        self.servers[from].fault != Some(ServerFault::PortClosed)
            && self.servers[to].fault != Some(ServerFault::PortClosed)
    }

    /// Bootstraps a new cluster if the gossip pool has `bootstrap_expect` servers, all of them
    /// empty.
    pub fn bootstrap(&mut self, at: usize) {
        if !self.raft(at).is_empty()
            || !self.servers[at]
                .agent
                .as_ref()
                .is_some_and(|it| it.may_bootstrap || self.bootstraps_alone)
        {
            return;
        }
        let (pool, expect) = if self.bootstraps_alone {
            (vec![at], 1)
        } else {
            (self.pool(at), self.expect)
        };
        if pool.len() >= expect && pool.iter().all(|it| self.raft(*it).is_empty()) {
            if !self.acknowledged.is_empty() {
                self.harm.get_or_insert(Harm::NewCluster);
            }
            self.form(&pool);
        }
    }

    pub fn form(&mut self, servers: &[usize]) {
        let mut formed = SimDisk {
            cluster: self.number(),
            recoveries: self.recoveries,
            ..SimDisk::default()
        };
        self.is_cluster_in_marker = true;
        let peers = servers.iter().map(|at| self.peer(*at, true));
        formed.raft.bootstrap(peers);
        for at in servers {
            self.servers[*at].disk.replace_raft(formed.clone());
        }
    }

    pub fn peer(&self, at: usize, votes: bool) -> ConfigPeer {
        ConfigPeer {
            id: self.servers[at].disk.id,
            address: self.servers[at].address(),
            votes,
        }
    }

    /// Has a leaderless server request votes. Servers that have a leader refuse to vote.
    pub fn hold_election(&mut self, at: usize) {
        if self.leader_of(at).is_some() {
            return;
        }
        let leaderless = Vec::from_iter((0..SERVERS).filter(|it| self.leader_of(*it).is_none()));
        let Some(supporters) = self.pre_vote(at, &leaderless) else {
            return;
        };
        if self.lacks_write(at) {
            self.harm = self.harm.or(self.harm_of_election(at, &supporters));
        }
        self.elect(at, &supporters);
        self.publish(at, &supporters);
    }

    /// Explains how a candidate that lacks a write can win, if empty servers are the cause.
    fn harm_of_election(&self, candidate: usize, supporters: &[usize]) -> Option<Harm> {
        let is_empty = |at: &usize| self.raft(*at).is_empty();
        let has_pre_rescue_raft_dir = |at: &usize| self.disk(*at).has_pre_rescue_raft_dir;
        let mut without_lost = supporters.to_vec();
        without_lost.retain(|at| !is_empty(at) || has_pre_rescue_raft_dir(at));
        if self.pre_vote(candidate, &without_lost).is_none() {
            return Some(Harm::EmptyServerVoted);
        }
        let has_emptied = without_lost.iter().any(is_empty);
        (has_emptied && self.disk(candidate).is_given_up).then_some(Harm::GivenUpServerWon)
    }

    /// Whether a server lacks an acknowledged write of its cluster.
    pub fn lacks_write(&self, at: usize) -> bool {
        let SimDisk { cluster, raft, .. } = self.disk(at);
        (self.acknowledged.iter()).any(|it| it.cluster == *cluster && !raft.has(it.number))
    }

    /// Has each leader append a write and replicate it to these servers.
    pub fn write(&mut self, to: &[usize]) {
        for leader in 0..SERVERS {
            let (cluster, number) = (self.disk(leader).cluster, self.number());
            if self.leads(leader) {
                self.append(leader, Entry::Write(number));
                if self.publish(leader, to) {
                    self.acknowledged.push(Write { cluster, number });
                }
            }
        }
    }

    /// Replicates a new entry, and returns whether it is committed.
    fn publish(&mut self, leader: usize, to: &[usize]) -> bool {
        self.changes += 1;
        let is_committed = self.replicate(leader, to);
        if is_committed && self.lacks_write(leader) {
            self.harm.get_or_insert(Harm::LeaderLacksWrite);
        }
        is_committed
    }

    /// If `leader` is a leader, replicates its log to those of its peers that are in `to`. Returns
    /// whether the whole log is committed.
    pub fn replicate(&mut self, leader: usize, to: &[usize]) -> bool {
        if !self.leads(leader) {
            return false;
        }
        let (cluster, recoveries) = (self.disk(leader).cluster, self.disk(leader).recoveries);
        for peer in self.raft(leader).peers().to_vec() {
            let Some(at) = self.route(leader, &peer).filter(|at| to.contains(at)) else {
                continue;
            };
            if !self.raft(at).is_empty() && self.disk(at).cluster != cluster {
                self.harm.get_or_insert(Harm::CrossClusterReplication);
            } else if self.send(leader, &peer, ALL_ENTRIES) {
                let disk = &mut self.servers[at].disk;
                (disk.cluster, disk.recoveries, disk.is_given_up) = (cluster, recoveries, false);
            }
        }
        self.commit(leader);
        let is_committed = self.has_committed_all(leader);
        // The leader steps down if it saw a higher term.
        self.changes += u32::from(!self.leads(leader));
        self.discard_unmounted_disks();
        self.expire_leaders();
        is_committed
    }

    /// Applies the next Raft configuration change. Returns whether one was committed.
    pub fn autopilot(&mut self, leader: usize) -> bool {
        self.leads(leader)
            && (self.next_change(leader)).is_some_and(|change| self.change_peers(leader, change))
    }

    /// Autopilot first adds the servers that are alive in gossip, and then removes the dead ones.
    fn next_change(&self, leader: usize) -> Option<ConfigChange> {
        let (raft, pool) = (self.raft(leader), self.pool(leader));
        let member = |at: &usize| self.peer(*at, self.leader_of(*at) == Some(leader));
        let is_dead = |peer: &&ConfigPeer| pool.iter().all(|at| self.disk(*at).id != peer.id);
        let dead = raft.peers().iter().find(is_dead);
        let clean_up = if self.setup.removes_dead_servers {
            dead
        } else {
            None
        };
        (pool.iter().find_map(|at| raft.reconcile(member(at))))
            .or(clean_up.map(|peer| ConfigChange::Remove(peer.id)))
    }

    /// Returns whether the change is committed.
    pub fn change_peers(&mut self, leader: usize, change: ConfigChange) -> bool {
        self.replicate(leader, ALL) && self.change(leader, change) && self.publish(leader, ALL)
    }
}
