//! Ends the gossip suspicion of a server whose Raft peer is about to be removed, by [these
//! rules](convene_rules::gossip).

use super::{encryption, exchange};
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::port::any_accepts;
use convene_consul::gossip::GossipMember;
use convene_report::Reason;
use convene_rules::gossip::suspects;
use futures_util::future::join_all;
use std::net::SocketAddr;
use tracing::info;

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
