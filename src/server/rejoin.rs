//! Makes an agent join the servers again.
//!
//! Consul ends `retry_join` at its first success. So two groups of servers can each have joined
//! only among themselves. `convene run` notices that itself; after `init` or `run --exec`, the
//! readiness probe does.

use crate::server::context::Context;
use crate::server::observe::is_leaving;
use crate::server::peers::{Discovery, discover_within};
use convene_consul::rpc::connect;
use convene_consul::{AgentClient, Error};
use convene_report::Reason;
use futures_util::future::join_all;
use std::io::ErrorKind;
use std::time::Duration;
use tracing::{info, warn};

/// How long the other servers may take to answer. Kubernetes ends a probe after 1 s by default.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Searches for the other servers once, and joins those that run. Returns what it has found.
pub async fn join_running_servers(context: &Context) -> Discovery {
    let Context { config, kube, .. } = context;
    let own = context.own_addresses();
    let discovery = discover_within(config, kube, &own, ANSWER_TIMEOUT).await;
    let addresses: Vec<String> = discovery
        .peers
        .iter()
        .filter(|peer| peer.runs())
        .filter_map(|peer| peer.join_address(config.serf_port))
        .collect();
    if !addresses.is_empty() && !is_leaving(&config.agent_client).await {
        join_all(addresses.iter().map(|it| join(&config.agent_client, it))).await;
    }
    discovery
}

/// Joins a server, and logs the result. Returns `None` for an address at which a connection hangs,
/// as at that of a deleted Pod: the agent makes one join at a time, and would be held up for 10 s.
pub async fn join(agent: &AgentClient, address: &str) -> Option<Result<(), Error>> {
    if let Ok(socket) = address.parse()
        && let Err(ErrorKind::TimedOut) = connect(socket).await
    {
        info!(address, "did not join a server, since it does not answer");
        return None;
    }
    let result = agent.join(address).await;
    match &result {
        Ok(()) => info!(address, "joined a server"),
        Err(error) if error.is_about_missing_key() => warn!(
            reason = %Reason::GossipKeyDiffers, address, %error,
            "could not join a server, since only one of the two has a gossip key. An agent \
             keeps an earlier key in serf/*.keyring: see \
             docs/runbook.md#a-gossip-key-on-some-servers"
        ),
        Err(error) if error.is_about_encryption() => warn!(
            reason = %Reason::GossipKeyDiffers, address, %error,
            "could not join a server, since the two have different gossip keys: install \
             this agent's key on that server with `consul keyring -install`"
        ),
        Err(error) => info!(address, %error, "could not join a server"),
    }
    Some(result)
}
