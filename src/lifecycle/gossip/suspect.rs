//! Ends the gossip suspicion of a server whose Raft peer is about to be removed.
//!
//! The removal has to wait until gossip declares the server failed, which takes minutes with a high
//! `suspicion_mult`. Announcing that the member has left has the same effect immediately, including
//! the invalidation of its sessions. So never call this for a server that will return with its
//! data.
//!
//! Nothing is announced:
//!
//! - while any agent lists the member as alive, or its gossip port accepts connections;
//! - to an agent that lists it as dead, because that would briefly revive it;
//! - if a member with its name has another node ID than the expected one.
//!
//! The announcement keeps the member's incarnation, so a running agent refutes it.

use super::{encryption, exchange};
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::port::any_accepts;
use convene_consul::gossip::{GossipMember, MemberState};
use convene_report::Reason;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use tracing::info;

/// Each agent's entry for one member, by the agent's gossip address.
type Entries = BTreeMap<SocketAddr, GossipMember>;

/// Announces to the `agents` that suspect the member `name` that it has left. If that fails, the
/// suspicion times out as usual.
pub async fn announce_left(
    context: &Context,
    agents: Vec<SocketAddr>,
    name: &str,
    node_id: Option<&str>,
) {
    let Some(encryption) = encryption(context) else {
        return;
    };
    let queries = agents.into_iter().map(async |agent| {
        let members = exchange(agent, &encryption, &[]).await.ok()?;
        Some((
            agent,
            members.into_iter().find(|member| member.name == name)?,
        ))
    });
    let suspects = suspects(
        join_all(queries).await.into_iter().flatten().collect(),
        node_id,
    );
    let addresses = suspects
        .values()
        .filter_map(GossipMember::address)
        .collect();
    if any_accepts(&addresses).await {
        return;
    }
    let announcements = suspects
        .into_iter()
        .map(async |(agent, member)| exchange(agent, &encryption, &member.leave_updates()).await);
    if join_all(announcements).await.iter().any(Result::is_ok) {
        info!(
            reason = %Reason::SuspicionEnded, server = name,
            "announced to the peers that an unreachable agent has left"
        );
    }
}

/// Returns the entries that may be announced as left.
fn suspects(mut entries: Entries, node_id: Option<&str>) -> Entries {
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
