//! Makes a server that has [withdrawn](convene_rules::stop::withdrawal) refute the leader's
//! suspicion when it returns.
//!
//! The agent refutes only what it hears. If it joins any other member, it outbids that member's
//! "left" but not the newer suspicion, and the leader would declare the running server failed.

use crate::lifecycle::context::Context;
use crate::lifecycle::rejoin::join;
use crate::lifecycle::start::old_address::announce_after_start;
use convene_consul::{AgentClient, AgentSelf, Member};
use convene_rules::stop::withdrawal::has_withdrawn;
use futures_util::future::join_all;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval once the default suspicion has ended. A single server, or one whose token is denied,
/// polls until the timeout.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(3);
const DEFAULT_SUSPICION: Duration = Duration::from_secs(24);
/// How long the agent may take to find the other servers. With the default probe interval, no
/// withdrawal causes a longer suspicion.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Joins each live server once, if the last restart may have had a withdrawal. The leader is among
/// them, and may take 10 s to contact this server.
pub(super) async fn join_servers_after_withdrawal(context: &Context, may_withdraw: bool) {
    let state = context.state();
    // Neither is enough alone: a full volume cannot record the withdrawal, and the previous Pod may
    // have had the flag, or a version that withdraws by default.
    if !may_withdraw && !has_withdrawn(&state) {
        return;
    }
    // The agent would deny every request, and log each one.
    if context.config.lacks_token(&context.consul) {
        return;
    }
    let Ok((agent, servers)) = timeout(TIMEOUT, until_joined(&context.consul)).await else {
        return;
    };
    // The leader rejects another address while it holds the suspicion. If convene chose the
    // address, it has dealt with that before the start.
    if state.advertise.is_none()
        && let Some(ip) = agent.member.as_ref().and_then(Member::ip)
    {
        announce_after_start(context, servers.clone(), &agent.config.node_id, ip).await;
    }
    let joins = servers
        .iter()
        .map(async |server| join(&context.consul, &server.to_string()).await);
    join_all(joins).await;
}

/// Waits until the agent lists other live servers, and returns their gossip addresses.
async fn until_joined(consul: &AgentClient) -> (AgentSelf, Vec<SocketAddr>) {
    let started = Instant::now();
    loop {
        if let Ok((agent, servers)) = tokio::try_join!(consul.agent_self(), consul.servers()) {
            let others: Vec<_> = servers
                .iter()
                .filter(|server| server.is_alive() && server.name != agent.config.node_name)
                .filter_map(Member::gossip_address)
                .collect();
            if !others.is_empty() {
                return (agent, others);
            }
        }
        let interval = if started.elapsed() < DEFAULT_SUSPICION {
            POLL_INTERVAL
        } else {
            SLOW_POLL_INTERVAL
        };
        sleep(interval).await;
    }
}
