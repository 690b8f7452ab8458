//! Makes a server's agent join the other servers again.
//!
//! Consul ends `retry_join` at its first success. So two groups of servers can each have joined
//! only among themselves. `convene run` notices that itself; after `init` or `run --exec`, the
//! readiness probe does.

use crate::server::context::Context;
use crate::server::peers::{Discovery, discover_within};
use convene_consul::AgentClient;
use convene_report::chain;
use futures_util::future::join_all;
use std::time::Duration;
use tracing::info;

/// How long the other servers may take to answer. Kubernetes ends a probe after 1 s by default.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Searches for the other servers once, and joins those that run. Returns what it has found.
pub async fn join_running_servers(context: &Context) -> Discovery {
    let Context { config, kube, .. } = context;
    let own = context.own_addresses();
    let discovery = discover_within(config, kube.as_ref(), &own, ANSWER_TIMEOUT).await;
    // The agent makes one join at a time, and an address without a server can hold it up for 10 s.
    let running = discovery.peers.iter().filter(|peer| peer.runs());
    let addresses: Vec<String> = running
        .filter_map(|peer| peer.join_address(config.serf_port))
        .collect();
    if addresses.is_empty() || is_leaving(&config.agent_client).await {
        return discovery;
    }
    let joins = addresses.iter().map(async |address| {
        if let Err(error) = config.agent_client.join(address).await {
            info!(address, error = chain(&error), "could not join a server");
        }
    });
    join_all(joins).await;
    discovery
}

/// Whether the agent leaves, for example after `consul leave`. Such an agent sees no leader either.
/// To join again would make it a failed server.
pub async fn is_leaving(agent: &AgentClient) -> bool {
    let member = agent.describe().await.ok().and_then(|agent| agent.member);
    member.is_some_and(|member| !member.is_alive())
}
