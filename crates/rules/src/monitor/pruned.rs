//! Decides when a running server has been **pruned**, and must announce that it has left.
//!
//! `consul force-leave -prune` erases a member from Serf, but not from memberlist below it. The
//! leader then removes the server from Raft. Serf adds a member only when memberlist has it go from
//! dead or left to alive, so no join brings back a server that memberlist has listed throughout. A
//! job that prunes failed members does this to a [withdrawn](crate::stop::withdrawal) server.
//!
//! Before it rejoins, such a server therefore announces "left" to each server whose Serf lacks it.
//! The announcement keeps the incarnation, so the agent refutes it in the joins that follow.
//!
//! Nothing is announced:
//!
//! - if the leader's Serf lists the server, or is unknown, because that would end its sessions.
//!   This holds even if a follower lacks the server, since gossip would pass the news on;
//! - unless one peer reports itself as the leader, and no peer reports another;
//! - for a member with this server's name at another address;
//! - if memberlist has the server as dead or left, or not at all, because a join is then enough;
//! - during a shutdown, or while the agent is leaving.

#[cfg(test)]
mod tests;

use crate::discovery::Discovery;
use convene_consul::gossip::{GossipMember, GossipState};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// What identifies this server in gossip.
pub struct OwnMember<'a> {
    pub name: &'a str,
    pub ips: BTreeSet<IpAddr>,
}

impl OwnMember<'_> {
    /// Returns this server's entry in an agent's memberlist, if that agent has pruned it.
    pub fn pruned_entry<'a>(&self, state: &'a GossipState) -> Option<&'a GossipMember> {
        if state.serf_names.as_ref()?.contains(self.name) {
            return None;
        }
        state.members.iter().find(|member| {
            member.name == self.name
                && member.is_alive_or_suspect()
                && member
                    .address()
                    .is_some_and(|address| self.ips.contains(&address.ip()))
        })
    }
}

/// The other servers of a cluster that has a leader, by their gossip addresses.
#[derive(Debug, PartialEq, Eq)]
pub struct Servers {
    pub leader: SocketAddr,
    pub followers: Vec<SocketAddr>,
    leader_rpc_address: SocketAddr,
}

impl Servers {
    /// `None` unless the peers agree on a leader. A server that was removed from Raft has no leader
    /// of its own.
    pub fn find(discovery: &Discovery, serf_port: u16) -> Option<Self> {
        let (leader, _, leader_rpc_address) = discovery.leader()?;
        if discovery
            .peers_with_cluster()
            .filter_map(|(_, view)| view.leader)
            .any(|reported| reported != leader_rpc_address)
        {
            return None;
        }
        let leader = leader.gossip_address(serf_port)?;
        let followers = discovery
            .peers_with_cluster()
            .filter_map(|(peer, _)| peer.gossip_address(serf_port))
            .filter(|address| *address != leader)
            .collect();
        Some(Self {
            leader,
            followers,
            leader_rpc_address,
        })
    }

    /// Returns the leader's entry for this server, if the leader has pruned it. `state` is the
    /// response from [`Self::leader`].
    pub fn pruned_at_leader<'a>(
        &self,
        own: &OwnMember<'_>,
        state: &'a GossipState,
    ) -> Option<&'a GossipMember> {
        // If the leader gossips on another port, another agent on its host has responded.
        let is_from_leader = state.members.iter().any(|member| {
            member.rpc_address() == Some(self.leader_rpc_address)
                && member.port == self.leader.port()
        });
        own.pruned_entry(state).filter(|_| is_from_leader)
    }
}
