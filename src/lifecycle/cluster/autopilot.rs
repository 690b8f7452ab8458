//! Keeps autopilot's dead server cleanup off while convene manages the servers, so that they remain
//! voters while they are down. The cluster works with either setting, so callers may ignore errors
//! such as a missing ACL permission.

use crate::lifecycle::context::Context;
use convene_consul::{AgentClient, Error};
use convene_rules::cluster::peers::can_remove_peers;
use tracing::info;

pub async fn disable_cleanup(context: &Context, agent: &AgentClient) -> Result<(), Error> {
    if manages_cleanup(context, agent).await && agent.set_dead_server_cleanup(false).await? {
        info!("disabled autopilot's cleanup_dead_servers");
    }
    Ok(())
}

/// Undoes [`disable_cleanup`].
pub async fn restore_cleanup(context: &Context, agent: &AgentClient) -> Result<(), Error> {
    if manages_cleanup(context, agent).await && agent.set_dead_server_cleanup(true).await? {
        info!("enabled autopilot's cleanup_dead_servers again");
    }
    Ok(())
}

/// Whether convene changes the setting. It does not if it cannot remove Raft peers itself, because
/// autopilot must then remove the old peer of a server that lost its volume.
async fn manages_cleanup(context: &Context, agent: &AgentClient) -> bool {
    context.state().keeps_dead_servers
        && can_remove_peers(agent, agent.agent_self().await.as_ref().ok())
}
