//! Lets a pruned server back into the cluster, by [these rules](convene_rules::monitor::pruned).

use crate::lifecycle::context::Context;
use crate::lifecycle::gossip::{encryption, exchange, exchange_state};
use crate::lifecycle::observe::is_leaving;
use convene_consul::gossip::GossipMember;
use convene_report::Reason;
use convene_rules::discovery::Discovery;
use convene_rules::monitor::pruned::{OwnMember, Servers};
use futures_util::future::join_all;
use std::iter::once;
use std::net::SocketAddr;
use tracing::info;

/// If the leader has pruned this server, announces that it has left to each server that has pruned
/// it. The caller must then join the servers. After any failure, the next rejoin tries again.
pub async fn announce_left_if_pruned(context: &Context, discovery: &Discovery) {
    let config = &context.config;
    if config.is_client() {
        return;
    }
    let Some(servers) = Servers::find(discovery, config.serf_port()) else {
        return;
    };
    let Some(encryption) = encryption(context) else {
        return;
    };
    let own = OwnMember {
        name: config.node_name(),
        ips: context.own_addresses(),
    };
    let Ok(state) = exchange_state(servers.leader, &encryption, &[]).await else {
        return;
    };
    let Some(entry) = servers.pruned_at_leader(&own, &state) else {
        return;
    };
    if is_leaving(&context.consul).await {
        return;
    }
    let queries = servers.followers.iter().map(async |&follower| {
        let state = exchange_state(follower, &encryption, &[]).await.ok()?;
        Some((follower, own.pruned_entry(&state)?.clone()))
    });
    let followers = join_all(queries).await.into_iter().flatten();
    let announcements = once((servers.leader, entry.clone())).chain(followers).map(
        async |(server, entry): (SocketAddr, GossipMember)| {
            exchange(server, &encryption, &entry.leave_updates()).await
        },
    );
    if join_all(announcements).await.iter().any(Result::is_ok) {
        info!(
            reason = %Reason::PrunedMemberLeft,
            "the leader has pruned this server; announced that it has left, so that it can join \
             again"
        );
    }
}
