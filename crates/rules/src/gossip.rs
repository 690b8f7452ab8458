//! Decides when to end the gossip suspicion of a server whose Raft peer is about to be removed.
//!
//! The removal has to wait until gossip declares the server failed, which takes minutes with a high
//! `suspicion_mult`. Announcing that the member has left has the same effect immediately, including
//! the invalidation of its sessions. So never announce a server that will return with its
//! data.
//!
//! Nothing is announced:
//!
//! - while any agent lists the member as alive, or its gossip port accepts connections;
//! - to an agent that lists it as dead, because that would briefly revive it;
//! - if a member with its name has another node ID than the expected one.
//!
//! The announcement keeps the member's incarnation, so a running agent refutes it.

use convene_consul::gossip::{GossipMember, MemberState};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Each agent's entry for one member, by the agent's gossip address.
type Entries = BTreeMap<SocketAddr, GossipMember>;

/// Returns the entries that may be announced as left, unless their addresses accept connections.
pub fn suspects(mut entries: Entries, node_id: Option<&str>) -> Entries {
    if entries.values().any(|member| {
        member.state == MemberState::Alive
            || node_id.is_some_and(|id| member.node_id().as_deref() != Some(id))
    }) {
        return Entries::new();
    }
    entries.retain(|_, member| member.state == MemberState::Suspect);
    entries
}

#[cfg(test)]
mod tests {
    use super::MemberState::{Alive, Dead, Left, Suspect};
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_suspect_that_no_agent_lists_as_alive_is_announced() {
        let tags = rmp_serde::to_vec(&json!({"id": "id"})).unwrap();
        let member = |state| GossipMember {
            name: "consul-0".to_owned(),
            addr: vec![10, 0, 0, 9].into(),
            port: 8301,
            meta: [&[255], &tags[..]].concat().into(),
            incarnation: 1,
            state,
            vsn: Vec::new().into(),
        };
        let agents = [1, 2].map(|host| SocketAddr::from(([10, 0, 0, host], 8301)));
        for (states, node_id, expected) in [
            ([Suspect, Suspect], None, &agents[..]),
            ([Suspect, Suspect], Some("id"), &agents),
            ([Suspect, Suspect], Some("other"), &[]),
            ([Suspect, Alive], None, &[]),
            ([Suspect, Dead], None, &agents[..1]),
            ([Dead, Left], None, &[]),
        ] {
            let entries = agents.into_iter().zip(states.map(member)).collect();
            let actual: Vec<_> = suspects(entries, node_id).into_keys().collect();
            assert_eq!(actual, expected, "{states:?} {node_id:?}");
        }
    }
}
