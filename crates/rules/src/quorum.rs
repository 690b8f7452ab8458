//! All majority calculations of a server:
//!
//! | type | used by | decides |
//! |---|---|---|
//! | [`ClusterView`] | the monitor and the shutdown | Do the other voters have a quorum without this server? |
//! | [`Discovery`] | the startup, before the agent runs | Do the other servers have a leader, or can they elect one? |
//! | [`Replicas`] | fast failover | Is a majority of the Pods reachable? |
//!
//! Raft heartbeats do not touch the disk, so a server can report a leader while it persists
//! nothing. A voter is **caught up** if its log has reached what was the leader's last entry at the
//! time of the query. A voter whose log is unknown counts as caught up for a shutdown, which
//! happens anyway, but never for an auto-repair action.

use crate::discovery::{Discovery, Peer, PeerView};
use crate::view::{ClusterView, Commits, Replicas, ReplicationStatus, ServerAddrs};
use convene_consul::quorum::{is_majority, quorum_size};
use convene_consul::{LogPosition, RaftPeer};
use k8s_openapi::api::core::v1::Pod;
use std::net::SocketAddr;

/// The upper bound for a server's last log position when that position is unknown.
const UNBOUNDED: LogPosition = (u64::MAX, u64::MAX);

/// Whether `holds` is true of a majority of `servers`.
fn holds_for_majority(servers: &ServerAddrs, holds: impl Fn(&SocketAddr) -> bool) -> bool {
    is_majority(
        servers.iter().filter(|server| holds(server)).count(),
        servers.len(),
    )
}

/// Whether the quorum size shrinks when the `leaving` voters leave and the `staying` ones remain.
pub fn leave_lowers_quorum(leaving: usize, staying: usize) -> bool {
    staying > 0 && quorum_size(leaving + staying) > quorum_size(staying)
}

impl ClusterView {
    /// The voters, including this server. Empty if the peers are unknown, so nothing is a majority.
    pub fn voters(&self) -> ServerAddrs {
        &self.peers.clone().unwrap_or_default() - &self.non_voters
    }

    /// Whether any server has joined but is not a voter yet.
    pub fn has_non_voters(&self) -> bool {
        !self.non_voters.is_empty()
    }

    /// The other voters that report a leader.
    pub fn voters_with_leader(&self) -> ServerAddrs {
        let mut voters = self.voters();
        voters.retain(|voter| self.reports_leader(voter));
        voters
    }

    fn reports_leader(&self, server: &SocketAddr) -> bool {
        self.others
            .get(server)
            .is_some_and(|status| status.leader.is_some())
    }

    /// The voters in [`Self::voters_with_leader`] that are known to lag behind the leader.
    pub fn lagging_voters(&self) -> ServerAddrs {
        let mut voters = self.voters_with_leader();
        voters.retain(|voter| match self.is_caught_up(voter) {
            Some(is_caught_up) => !is_caught_up,
            None => self.lacks_known_entries(voter),
        });
        voters
    }

    /// Whether another server's log is shorter than this server's, or than that of the leader that
    /// it reports. This detects a stalled voter while this server has no leader, for example right
    /// after it starts.
    ///
    /// Followers are not compared with each other, because writes continue while they are queried.
    fn lacks_known_entries(&self, server: &SocketAddr) -> bool {
        let Some(status) = self.others.get(server) else {
            return false;
        };
        let leaders_log = status.leader.and_then(|leader| self.last_log_of(&leader));
        status.last_log.is_some() && status.last_log < self.last_log.max(leaders_log)
    }

    /// Whether another server is caught up, or `None` if a log is unknown. A blocked leader is
    /// never caught up.
    fn is_caught_up(&self, server: &SocketAddr) -> Option<bool> {
        let is_blocked = self.is_leader_blocked && self.leader_status.leader() == Some(*server);
        Some(!is_blocked && self.others.get(server)?.last_log? >= self.leader_last_log()?)
    }

    /// The other voters that report a leader and are not known to lag. A shutdown relies on these.
    pub fn healthy_voters(&self) -> ServerAddrs {
        &self.voters_with_leader() - &self.lagging_voters()
    }

    /// The other voters that are not [healthy](Self::healthy_voters).
    pub fn missing_voters(&self) -> ServerAddrs {
        &(&self.voters() - &self.healthy_voters()) - &self.own_addresses
    }

    /// Whether `servers` include a majority of the voters, not counting this server.
    pub fn are_majority(&self, servers: &ServerAddrs) -> bool {
        holds_for_majority(&self.voters(), |voter| {
            servers.contains(voter) && !self.own_addresses.contains(voter)
        })
    }

    /// Whether a majority is known to be caught up, not counting this server.
    pub fn is_majority_caught_up(&self) -> bool {
        holds_for_majority(&self.voters(), |voter| {
            self.reports_leader(voter) && self.is_caught_up(voter) == Some(true)
        })
    }

    /// Determines whether the cluster commits entries. `down` lists the voters that are known not
    /// to run.
    pub fn commit_status(&self, down: &ServerAddrs) -> Commits {
        // Some logs may be unknown, so compute bounds for the last entry that a majority has.
        let lower_bound = self.majority_last_log(down, None);
        let upper_bound = self.majority_log_upper_bound(down);
        let stalled_or_unknown = upper_bound.map_or(Commits::Unknown, Commits::StalledAt);
        if self.replication_status() == ReplicationStatus::NoLeader {
            return stalled_or_unknown;
        }
        match self.leader_last_log() {
            Some(_) if self.is_leader_blocked && self.is_leader() => stalled_or_unknown,
            // A blocked leader whose log is replicated may just be restoring a snapshot. Only the
            // leader itself can tell, so a follower draws no conclusion.
            Some(leader_last_log) if lower_bound >= Some(leader_last_log) => {
                if self.is_leader_blocked {
                    Commits::Unknown
                } else {
                    Commits::Working
                }
            }
            Some(leader_last_log) if upper_bound < Some(leader_last_log) => stalled_or_unknown,
            _ => Commits::Unknown,
        }
    }

    /// The position beyond which no majority has entries. `None` if too many logs are unknown.
    pub fn majority_log_upper_bound(&self, down: &ServerAddrs) -> Option<LogPosition> {
        self.majority_last_log(down, Some(UNBOUNDED))
            .filter(|last_log| *last_log != UNBOUNDED)
    }

    /// The last entry that a majority of the voters has, including this server. `assumed` stands in
    /// for the logs that are unknown.
    fn majority_last_log(
        &self,
        down: &ServerAddrs,
        assumed: Option<LogPosition>,
    ) -> Option<LogPosition> {
        let voters = self.voters();
        let mut last_logs: Vec<_> = voters
            .difference(down)
            .filter_map(|voter| self.last_log_of(voter).or(assumed))
            .collect();
        last_logs.sort_unstable();
        last_logs
            .into_iter()
            .nth_back(quorum_size(voters.len()) - 1)
    }

    fn last_log_of(&self, server: &SocketAddr) -> Option<LogPosition> {
        if self.own_addresses.contains(server) {
            return self.last_log;
        }
        self.others.get(server)?.last_log
    }

    /// Whether this server can restart now without breaking quorum. With one or two voters every
    /// restart breaks quorum, so it is allowed unless another server is about to become a voter.
    pub fn allows_restart(&self) -> bool {
        self.are_majority(&self.healthy_voters())
            || matches!(self.voters().len(), 1 | 2) && !self.has_non_voters()
    }

    /// Whether the cluster keeps a majority without this server and one other voter.
    pub fn can_spare_two(&self) -> bool {
        let voter_count = self.voters().len();
        is_majority(voter_count.saturating_sub(2), voter_count)
    }

    /// Whether the healthy voters are a majority of those that remain after this server leaves.
    pub fn keeps_quorum_after_leave(&self) -> bool {
        let is_peer = self
            .peers
            .iter()
            .any(|peers| !peers.is_disjoint(&self.own_addresses));
        is_peer
            && is_majority(
                self.healthy_voters().len(),
                self.voters().len().saturating_sub(1),
            )
    }

    /// Whether the `external` voters, those outside this StatefulSet, can run the cluster on their
    /// own: all of them are still voters, and a majority of them report a leader.
    pub fn external_voters_have_quorum(&self, external: &ServerAddrs) -> bool {
        external.is_subset(&self.voters())
            && holds_for_majority(external, |voter| self.reports_leader(voter))
    }

    /// Whether another leader and its followers are a majority of `peers`.
    ///
    /// A follower keeps reporting a dead leader for several seconds, so only recent contact counts.
    /// Counting non-voters as followers is safe: a leader that lacks a majority of the voters would
    /// have stepped down before this server's election timeout expired.
    pub fn has_other_leader(&self, peers: &ServerAddrs) -> bool {
        let reported_leaders: Vec<_> = self
            .others
            .values()
            .filter(|other| other.has_fresh_contact)
            .filter_map(|other| other.leader)
            .filter(|leader| !self.own_addresses.contains(leader))
            .collect();
        reported_leaders.iter().any(|leader| {
            let followers = reported_leaders
                .iter()
                .filter(|other| *other == leader)
                .count();
            // The leader counts toward its own majority.
            is_majority(followers + 1, peers.len())
        })
    }
}

impl Discovery {
    /// The fewest servers of the StatefulSet that may form a cluster.
    pub fn majority_of_replicas(&self) -> Option<usize> {
        Some(quorum_size(self.replicas? as usize))
    }

    /// Whether the StatefulSet is known to have enough replicas for a quorum of `servers`.
    pub fn replicas_are_majority_of(&self, servers: u32) -> bool {
        (self.replicas).is_some_and(|replicas| is_majority(replicas as usize, servers as usize))
    }

    /// Whether a majority of the leader's voters reports that leader and satisfies `agrees`.
    pub fn majority_follows_leader(&self, agrees: impl Fn(&PeerView) -> bool) -> bool {
        self.leader().is_some_and(|(_, leaders_view, leader)| {
            holds_for_majority(&leaders_view.possible_voters(), |voter| {
                self.views_at(voter)
                    .any(|view| view.leader == Some(leader) && agrees(view))
            })
        })
    }

    /// Whether this server and the peers for which `is_counted` returns true are a majority of
    /// `cluster_size` servers.
    pub fn completes_majority(
        &self,
        cluster_size: usize,
        is_counted: impl Fn(&Peer) -> bool,
    ) -> bool {
        is_majority(
            1 + self.peers.iter().filter(|peer| is_counted(peer)).count(),
            cluster_size,
        )
    }

    /// Whether this server and the peers that are running with data are a majority of the voters in
    /// `raft_peers`. `node_id` is this server's ID. If it is unknown, this server counts as a
    /// voter.
    pub fn can_elect(&self, raft_peers: &[RaftPeer], node_id: Option<&str>) -> bool {
        let voters = raft_peers.iter().filter(|peer| peer.voter);
        let running_voters = voters
            .clone()
            .filter(|voter| self.views_at(&voter.address).next().is_some());
        // A server that has left the cluster has no vote.
        let is_voter = node_id.is_none_or(|id| voters.clone().any(|voter| voter.id == id));
        is_majority(
            usize::from(is_voter) + running_voters.count(),
            voters.count(),
        )
    }
}

impl PeerView {
    /// Whether `voters` are enough to elect a leader in this Raft configuration.
    pub fn are_enough_to_elect(&self, voters: &[&Self]) -> bool {
        is_majority(voters.len(), self.possible_voters().len())
    }
}

impl Replicas {
    /// Whether `holds` is true of a majority of the StatefulSet's desired replicas.
    pub fn has_majority(&self, holds: impl Fn(&Pod) -> bool) -> bool {
        is_majority(
            self.pods.iter().filter(|pod| holds(pod)).count(),
            self.count,
        )
    }
}

#[cfg(test)]
pub mod tests;
