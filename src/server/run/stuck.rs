//! Notices that Consul has forgotten the server that leads, since another member has failed at the
//! same address (hashicorp/consul#23533). The agent then answers each request with an error, until
//! it restarts.

use super::restart_cause::RestartCause;
use crate::server::context::Context;
use crate::server::peers::discover;
use crate::server::rejoin::is_leaving;
use crate::settings::Role;
use convene_consul::AgentClient;
use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a server must fail beside a working cluster. Gossip can need almost this long to accept
/// a server at a new address.
const STUCK_AFTER: Duration = Duration::from_secs(60);
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until a server's agent must be restarted, which is never before `earliest`.
pub(super) async fn until_stuck(context: &Context, earliest: Instant) -> RestartCause {
    if context.config.role == Role::Client {
        return pending().await;
    }
    let mut since = None;
    loop {
        sleep(REQUEST_INTERVAL).await;
        if !is_stuck(context).await {
            since = None;
            continue;
        }
        let waited = since.get_or_insert_with(Instant::now).elapsed();
        if waited >= STUCK_AFTER && Instant::now() >= earliest {
            let waited_s = waited.as_secs();
            return RestartCause::ServerMissesLeader { waited_s };
        }
    }
}

/// Whether the agent has forgotten a leader that has a quorum without it.
async fn is_stuck(context: &Context) -> bool {
    let Context { config, kube, .. } = context;
    config.agent_client.is_leader_untracked().await
        && is_leader_alive(&config.agent_client).await
        && !is_leaving(&config.agent_client).await
        && discover(config, kube.as_ref(), &context.own_addresses())
            .await
            .has_quorum()
}

/// Whether the agent's gossip lists the leader as alive. If gossip does not get through, a new
/// agent would miss the leader too, and would not even answer stale reads.
async fn is_leader_alive(agent: &AgentClient) -> bool {
    let (Ok(Some(leader)), Ok(servers)) = tokio::join!(agent.leader(), agent.servers()) else {
        return false;
    };
    servers
        .iter()
        .any(|server| server.is_alive() && server.addr.parse() == Ok(leader.ip()))
}
