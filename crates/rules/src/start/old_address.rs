//! Decides how to make the peers accept this server at a new address, when the previous agent with
//! its name, or the previous agent at that address, did not leave gracefully.
//!
//! Gossip rejects a known name at a new address unless the member has left or has been dead for at
//! least 30 s (hashicorp/consul#1580). Until then, the leader replicates to the old address. So
//! convene announces that the member at the old address has left. Consul treats that as a failure:
//! the server keeps its vote, and the old agent's sessions are invalidated.
//!
//! convene also announces an old address that still routes to this Pod, such as the ClusterIP after
//! a switch to the load balancer. Otherwise the new agent would respond to the peers' probes there,
//! the old member would never fail, and the peers would reject the new address forever.
//!
//! Pod IPs are reused, so an address does not identify a member. This has two consequences:
//!
//! - When a member fails, Consul drops whichever server has that address from its routing
//!   (hashicorp/consul#23533). So a member that is still listed at the new address must be evicted
//!   before this server's agent starts.
//! - A dead member can only leave by briefly rejoining, and the leader then removes any other
//!   server at its address. So convene does not announce a dead member if another member has that
//!   address.
//!
//! The announcement requires that the peers suspect the old agent and that its address accepts no
//! connections, so a server on a copy of a volume cannot evict the running original.

use convene_consul::gossip::{self, GossipMember, KEYRING, MemberState};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// The server that is starting.
pub struct MovedServer<'a> {
    pub name: &'a str,
    /// `None` if the server starts empty. Any member with its name is then its predecessor.
    pub node_id: Option<&'a str>,
    /// The gossip address that its agent will advertise.
    pub gossip_address: SocketAddr,
}

/// What to do next, given the peers' member lists.
#[derive(Debug)]
pub enum GossipStep {
    /// No peer would reject the new address.
    Done,
    /// A member is still listed as alive, but the peers may soon suspect it.
    Wait(GossipBlocker),
    /// Announce that the members at these addresses have left, unless one of the addresses still
    /// accepts connections.
    Announce(BTreeSet<SocketAddr>),
    GiveUp(GossipBlocker),
}

/// Why the peers may reject the new address.
#[derive(Debug, thiserror::Error)]
pub enum GossipBlocker {
    #[error("convene cannot read the gossip keys in {KEYRING} or in the setting encrypt")]
    KeysUnreadable,
    #[error("no peer responded on its gossip port: {0}")]
    NoResponse(gossip::Error),
    #[error("peers list another node ID under this server's name")]
    OtherNodeId,
    /// For example, this volume is a copy of a running server's.
    #[error("an agent may still run at the old address")]
    MayStillRun,
    #[error("another member has the old address")]
    OldAddressTaken,
    #[error("peers list another member as alive at the new address")]
    NewAddressTaken,
    #[error("peers did not confirm in time that the old address has left")]
    NotConfirmed,
}

impl MovedServer<'_> {
    /// Whether `member` is an earlier agent with this server's name, at another address.
    pub fn is_old_entry(&self, member: &GossipMember) -> bool {
        let is_at_new_address = member
            .address()
            .is_some_and(|address| address.ip() == self.gossip_address.ip());
        member.name == self.name && member.state != MemberState::Left && !is_at_new_address
    }

    /// Whether `member` is another node that is still listed at this server's new address.
    fn occupies_new_address(&self, member: &GossipMember) -> bool {
        member.name != self.name
            && member.is_alive_or_suspect()
            && member.address() == Some(self.gossip_address)
    }

    /// Whether this member has the server's name but a different node ID.
    fn is_name_conflict(&self, member: &GossipMember) -> bool {
        let has_other_id = self
            .node_id
            .is_some_and(|id| member.node_id().as_deref() != Some(id));
        member.name == self.name && member.state != MemberState::Left && has_other_id
    }

    pub fn must_leave(&self, member: &GossipMember) -> bool {
        self.is_old_entry(member) || self.occupies_new_address(member)
    }
}

/// Chooses the next step from the combined member lists of all peers.
pub fn decide(moved_server: &MovedServer, members: &[&GossipMember]) -> GossipStep {
    // A gossip leave message identifies a member by name only, so it would also evict another node
    // with this name.
    if members
        .iter()
        .any(|member| moved_server.is_name_conflict(member))
    {
        return GossipStep::GiveUp(GossipBlocker::OtherNodeId);
    }
    // `occupants` are other members that are still listed at this server's new address.
    let (old_entries, occupants): (Vec<&GossipMember>, Vec<&GossipMember>) = members
        .iter()
        .filter(|member| moved_server.must_leave(member))
        .partition(|member| member.name == moved_server.name);
    let is_alive = |member: &&GossipMember| member.state == MemberState::Alive;
    if occupants.iter().any(is_alive) {
        return GossipStep::Wait(GossipBlocker::NewAddressTaken);
    }
    if !occupants.is_empty() {
        return GossipStep::Announce([moved_server.gossip_address].into());
    }
    if old_entries.is_empty() {
        return GossipStep::Done;
    }
    if old_entries.iter().any(is_alive) {
        return GossipStep::Wait(GossipBlocker::MayStillRun);
    }
    let mut dead_entries = old_entries
        .iter()
        .filter(|member| member.state == MemberState::Dead);
    if dead_entries.any(|entry| shares_address(entry, members)) {
        return GossipStep::GiveUp(GossipBlocker::OldAddressTaken);
    }
    GossipStep::Announce(
        old_entries
            .iter()
            .filter_map(|member| member.address())
            .collect(),
    )
}

/// Whether another member is listed at `member`'s address. Failed members count too, since they may
/// still be Raft peers at that address.
fn shares_address(member: &GossipMember, members: &[&GossipMember]) -> bool {
    members
        .iter()
        .any(|other| other.name != member.name && other.address() == member.address())
}

#[cfg(test)]
mod tests;
