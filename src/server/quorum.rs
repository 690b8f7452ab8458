//! Counts the voters in a [`ClusterView`]: do the others work without this server?
//!
//! Raft's heartbeats do not touch the disk, so a server that names a leader may store nothing. A
//! voter **keeps up** if its log has reached the entry at which the leader's log ended. If that is
//! unknown, the voter counts for a stop, which happens anyway. It never counts for an action that
//! convene takes by itself.

use crate::server::view::{ClusterView, Servers};
use convene_consul::quorum::is_majority;
use std::net::SocketAddr;

impl ClusterView {
    /// The voters, with this server. Empty while the peers are unknown, so nothing is a majority.
    pub fn voters(&self) -> Servers {
        &self.peers.clone().unwrap_or_default() - &self.non_voters
    }

    /// Whether another server has just joined, and does not vote yet.
    pub fn has_joining(&self) -> bool {
        !self.non_voters.is_empty()
    }

    /// The other voters that name a leader.
    pub fn led(&self) -> Servers {
        let mut voters = self.voters();
        voters.retain(|voter| self.others.get(voter).is_some_and(|it| it.leader.is_some()));
        voters
    }

    /// The voters in [`Self::led`] that are known not to keep up.
    pub fn behind(&self) -> Servers {
        let mut voters = self.led();
        voters.retain(|voter| self.keeps_up(voter) == Some(false));
        voters
    }

    fn keeps_up(&self, server: &SocketAddr) -> Option<bool> {
        let is_blocked = self.is_leader_blocked && self.answer.leader() == Some(*server);
        Some(!is_blocked && self.others.get(server)?.log_end? >= self.leaders_end()?)
    }

    /// The other voters that count for a stop.
    pub fn storing(&self) -> Servers {
        &self.led() - &self.behind()
    }

    /// Whether `servers` are a majority of the voters without this server.
    pub fn are_majority(&self, servers: &Servers) -> bool {
        let voters = self.voters();
        is_majority(
            (servers - &self.own).intersection(&voters).count(),
            voters.len(),
        )
    }

    /// Whether a majority is known to keep up without this server.
    pub fn majority_keeps_up(&self) -> bool {
        let mut voters = self.led();
        voters.retain(|voter| self.keeps_up(voter) == Some(true));
        self.are_majority(&voters)
    }

    /// Whether this server can restart now and the cluster keeps its leader. With one or two
    /// voters, every restart costs the quorum. So only a server that votes soon is worth a wait.
    pub fn allow_restart(&self) -> bool {
        self.are_majority(&self.storing())
            || matches!(self.voters().len(), 1 | 2) && !self.has_joining()
    }

    /// Whether the cluster has a majority without this server and one more.
    pub fn can_spare_two(&self) -> bool {
        let voters = self.voters().len();
        is_majority(voters.saturating_sub(2), voters)
    }

    /// Whether the others are a majority of the voters that remain after this server has left.
    pub fn keep_quorum_after_leave(&self) -> bool {
        let is_peer = self.peers.iter().any(|peers| !peers.is_disjoint(&self.own));
        is_peer && is_majority(self.storing().len(), self.voters().len().saturating_sub(1))
    }

    /// Whether the `external` voters can continue the cluster by themselves: all of them still
    /// vote, and most of them see a leader.
    pub fn go_on(&self, external: &Servers) -> bool {
        external.is_subset(&self.voters())
            && is_majority(self.led().intersection(external).count(), external.len())
    }

    /// Whether another server and its followers are a majority of `peers`. A follower names a dead
    /// leader for some seconds, so only a fresh contact counts. Followers without a vote count too:
    /// a leader without a majority of the voters resigns before this server would miss it.
    pub fn has_other_leader(&self, peers: &Servers) -> bool {
        let named: Vec<_> = self
            .others
            .values()
            .filter(|other| other.has_fresh_contact)
            .filter_map(|other| other.leader)
            .filter(|leader| !self.own.contains(leader))
            .collect();
        named.iter().any(|leader| {
            let followers = named.iter().filter(|other| *other == leader).count();
            is_majority(followers + 1, peers.len())
        })
    }
}

#[cfg(test)]
pub mod tests;
