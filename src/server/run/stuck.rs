//! Notices a server that only a restart of its agent can heal. There are two such cases:
//!
//! - Consul has forgotten the server that leads, since another member has failed at the same
//!   address (hashicorp/consul#23533). The agent then answers each request with an error.
//! - Consul could not begin a new file of its log, since the volume was full. It never tries again.

use super::restart_cause::RestartCause;
use crate::server::context::Context;
use crate::server::peers::discover;
use crate::server::rejoin::is_leaving;
use crate::settings::Role;
use convene_report::Reason;
use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::warn;

/// How long a server must fail beside a working cluster. Gossip can need almost this long to accept
/// a server at a new address.
const STUCK_AFTER: Duration = Duration::from_secs(60);
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);
const VOLUME_INTERVAL: Duration = Duration::from_secs(1);
/// The bytes that Consul reserves for each file of its log. With less space, a volume is full.
const LOG_FILE_SIZE: u64 = 64 << 20;

/// Waits until a server's agent must be restarted, which is never before `earliest`.
pub(super) async fn until_stuck(context: &Context, earliest: Instant) -> RestartCause {
    if context.config.role == Role::Client {
        return pending().await;
    }
    tokio::select! {
        restart = until_left_behind(context, earliest) => restart,
        restart = until_space_returns(context, earliest) => restart,
    }
}

async fn until_left_behind(context: &Context, earliest: Instant) -> RestartCause {
    let mut since = None;
    loop {
        sleep(REQUEST_INTERVAL).await;
        if !is_left_behind(context).await {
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

/// Whether the agent says that it reaches no leader, while the others have a quorum without it. A
/// server that waits for its vote, receives a snapshot or applies its log does reach the leader.
async fn is_left_behind(context: &Context) -> bool {
    let Context { config, kube, .. } = context;
    config.agent_client.misses_leader().await
        && !is_leaving(&config.agent_client).await
        && discover(config, kube.as_ref(), &context.own_addresses())
            .await
            .has_quorum()
}

async fn until_space_returns(context: &Context, earliest: Instant) -> RestartCause {
    let mut was_full = false;
    loop {
        match context.data.free_bytes() {
            Some(free) if free < LOG_FILE_SIZE => {
                if !was_full {
                    warn!(
                        reason = %Reason::VolumeNotWritable, free,
                        "the volume is almost full, so Consul may be unable to write its log"
                    );
                }
                was_full = true;
            }
            Some(_) if was_full && Instant::now() >= earliest => {
                if matches!(context.config.agent_client.leader().await, Ok(None)) {
                    return RestartCause::VolumeHasSpace;
                }
            }
            Some(_) | None => {}
        }
        sleep(VOLUME_INTERVAL).await;
    }
}
