//! Rejoins an agent to the servers.
//!
//! Consul stops `retry_join` after its first success, so the servers can end up in two separate
//! gossip pools. `convene run` detects such a split while it supervises the agent. With `convene
//! init` or `convene run --exec`, nothing supervises the agent, so the readiness probe detects it.

mod pruned;

pub use pruned::announce_left_if_pruned;

use super::peers::Search;
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::is_leaving;
use convene_consul::rpc::connect;
use convene_consul::{AgentClient, Error};
use convene_report::Reason;
use convene_rules::discovery::{Discovery, PeerStatus};
use convene_rules::monitor::rejoin::{Skip, lists_one_server, why_not_to_join};
use futures_util::future::join_all;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::timeout;
use tracing::{debug, info, warn};

/// The timeout for peers to respond, chosen to fit in Kubernetes' default probe timeout of 1 s.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);
/// An agent that has had no contact with a peer since its start blocks even a stale read.
const TOKEN_TEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs discovery once, joins the servers that are running, and returns the discovery result.
pub async fn join_running_servers(context: &Context) -> Discovery {
    let discovery = discover(context).await;
    join_running(context, &discovery).await;
    discovery
}

/// Like [`join_running_servers`], but also gets a pruned server back in. Not for a shutdown.
pub async fn rejoin_running_servers(context: &Context) {
    let discovery = discover(context).await;
    announce_left_if_pruned(context, &discovery).await;
    join_running(context, &discovery).await;
}

async fn discover(context: &Context) -> Discovery {
    let own_ips = context.own_addresses();
    let mut discovery = Search::new(context)
        .with_state(Some(&context.state()))
        .discover_with_timeout(&own_ips, PEER_TIMEOUT)
        .await;
    exclude_other_clusters(context, &mut discovery).await;
    discovery
}

async fn join_running(context: &Context, discovery: &Discovery) {
    let addresses: Vec<String> = discovery
        .peers
        .iter()
        .filter(|peer| peer.is_running())
        .filter_map(|peer| peer.join_address(context.config.serf_port()))
        .collect();
    if !addresses.is_empty() && !is_leaving(&context.consul).await {
        join_all(
            addresses
                .iter()
                .map(|address| join(&context.consul, address)),
        )
        .await;
    }
}

/// Marks the peers that this server [must not join](convene_rules::monitor::rejoin) as foreign.
pub async fn exclude_other_clusters(context: &Context, discovery: &mut Discovery) {
    if context.config.is_client() || !discovery.peers.iter().any(lists_one_server) {
        return;
    }
    // Without a leader, the agent can be too slow to respond.
    let own_peers = match context.consul.agent_self().await {
        Ok(agent) => agent.raft_peers(),
        Err(_) => context.state().raft_peers.unwrap_or_default(),
    };
    for peer in &mut discovery.peers {
        if let Some(why) = why_not_to_join(&own_peers, peer)
            && (why != Skip::UnknownToken || knows_token(&context.consul).await)
        {
            log_skipped_join(&peer.name, &why);
            peer.status = PeerStatus::Foreign(why.to_string());
        }
    }
}

/// Whether the agent's own data has convene's ACL token. `/v1/agent/self` cannot show that, because
/// it also accepts an agent recovery token, which no peer knows.
async fn knows_token(agent: &AgentClient) -> bool {
    match timeout(TOKEN_TEST_TIMEOUT, agent.stale_raft_configuration()).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.lacks_permission(),
        Err(_) => false,
    }
}

/// Advises emptying the peer's volume only if its node ID proves that it is another server.
fn log_skipped_join(peer: &str, why: &Skip) {
    match why {
        Skip::NotElected => info!(peer, "waiting to join {peer}, which {why}"),
        Skip::UnlistedId(_) => warn!(
            reason = %Reason::JoinSkipped,
            "not joining {peer}, which {why}. It could replace this server's data. If it started \
             with -bootstrap on an empty volume, remove that flag and empty the volume again"
        ),
        Skip::UnknownToken => warn!(
            reason = %Reason::JoinSkipped,
            "not joining {peer}, which {why}. It could replace this server's data. If this \
             persists, see docs/recovery.md#two-clusters"
        ),
    }
}

/// Joins a server and logs the result. Returns `None` without joining if connecting to `address`
/// times out, as it does for a deleted Pod. The agent performs one join at a time, so such an
/// address would block all other joins for 10 s.
pub async fn join(agent: &AgentClient, address: &str) -> Option<Result<(), Error>> {
    if let Ok(socket) = address.parse()
        && let Err(ErrorKind::TimedOut) = connect(socket).await
    {
        info!(address, "skipped joining an unreachable server");
        return None;
    }
    let result = agent.join(address).await;
    match &result {
        // A server at a new address joins repeatedly, until the leader lists it.
        Ok(()) => debug!(address, "joined a server"),
        Err(error) if error.is_gossip_key_missing() => warn!(
            reason = %Reason::GossipKeyDiffers, address, %error,
            "could not join a server, because only one of the two agents has a gossip key. An \
             agent keeps its previous key in serf/*.keyring: see \
             docs/recovery.md#a-gossip-key-on-some-servers"
        ),
        Err(error) if error.is_gossip_key_mismatch() => warn!(
            reason = %Reason::GossipKeyDiffers, address, %error,
            "could not join a server, because the two agents have different gossip keys. If this \
             agent was not running while the key was rotated, move its keyring aside: see \
             docs/recovery.md#a-server-missed-a-gossip-key-rotation"
        ),
        Err(error) => info!(address, %error, "could not join a server"),
    }
    Some(result)
}
