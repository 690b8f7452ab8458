//! Transfers leadership before the leader's agent stops, which spares the cluster an election
//! timeout.

use crate::lifecycle::observe::{LocalAgent, port};
use convene_consul::{AgentClient, DataIndexes, Error, RaftServer};
use convene_kubernetes::{Kube, pod};
use convene_rules::stop::next_leader::{FollowerHealth, NextLeader, next_leaders};
use convene_rules::view::ServerAddrs;
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use std::iter::zip;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long to wait for this server to report the new leader after a transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an agent may still report itself as the leader after stepping down.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_millis(300);
/// How long healthy followers need to apply a write. They learn of a commit within 50 ms.
const APPLY_DELAY: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long connections to the Service of a restarted server can hang. In iptables mode, kube-proxy
/// updates two tables in sequence. A connection opened in between is black-holed until Consul's
/// timeout of 10 s. If the restarted server became the leader, all requests would hang that long.
const SERVICE_SETTLE_TIME: Duration = Duration::from_secs(12);
/// The timeout for reading a Pod's start time from the Kubernetes API.
const POD_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the `servers` that are still applying their log, as after a restart. A new leader
/// accepts no write until it has applied its whole log.
async fn still_applying(
    agent: &AgentClient,
    leader: SocketAddr,
    servers: &ServerAddrs,
) -> ServerAddrs {
    let Some(leader_indexes) = port::data_indexes(agent, leader).await else {
        return ServerAddrs::new();
    };
    // Followers apply the latest writes slightly later than the leader.
    sleep(APPLY_DELAY).await;
    let queries = servers.iter().map(async |server| {
        port::data_indexes(agent, *server)
            .await
            .is_none_or(|indexes| lacks_data(indexes, leader_indexes))
            .then_some(*server)
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// Returns the followers whose Pods started a container within [`SERVICE_SETTLE_TIME`]. Pods that
/// cannot be read are omitted.
async fn just_restarted(kube: Option<&Kube>, servers: &[RaftServer]) -> ServerAddrs {
    let followers = servers.iter().filter(|server| !server.leader);
    let queries = followers.map(async |server| {
        let response = timeout(POD_TIMEOUT, kube?.get::<Pod>(&server.node)).await;
        let started = pod::last_start(&response.ok()?.ok()??)?;
        // A start time in the future counts as zero uptime: another node's clock may be ahead.
        let uptime = started.elapsed().unwrap_or_default();
        (uptime < SERVICE_SETTLE_TIME).then_some(server.socket()?)
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// Transfers leadership if this server is the leader, and returns the new leader's name. On a
/// follower it does nothing, because Consul would forward the request to the leader.
///
/// Servers in `avoid` are never chosen. If `kube` is given, it is used to find the servers that
/// have just restarted, which are tried after the others. Fails with Consul's last error, for
/// example if the token lacks `operator:write` or no server could take over.
pub async fn transfer(
    kube: Option<&Kube>,
    local: &LocalAgent,
    choice: NextLeader,
    avoid: &ServerAddrs,
) -> Result<Option<String>, Error> {
    let LocalAgent {
        agent,
        own_addresses,
        ..
    } = local;
    let leader = agent.leader().await?;
    let Some(leader) = leader.filter(|leader| own_addresses.contains(leader)) else {
        return Ok(None);
    };
    let servers = agent.raft_configuration().await?;
    let view = local.cluster(&ServerAddrs::new(), Duration::ZERO).await;
    let healthy = &view.voters_with_leader() - avoid;
    let (applying, just_restarted) = tokio::join!(
        still_applying(agent, leader, &healthy),
        just_restarted(kube, &servers)
    );
    let followers = FollowerHealth {
        healthy,
        behind: &view.lagging_voters() | &applying,
        just_restarted,
    };
    let started = Instant::now();
    let mut last_error = None;
    // A lagging candidate can lose the election, which makes this server the leader again. So try
    // each candidate twice, but with a timeout, because all of them may be shutting down too.
    let next_leaders = next_leaders(&servers, &followers, choice);
    for next_leader in next_leaders.iter().chain(&next_leaders) {
        if started.elapsed() >= TRANSFER_TIMEOUT
            || last_error.as_ref().is_some_and(Error::is_denied)
        {
            break;
        }
        last_error = agent.transfer_leadership(&next_leader.id).await.err();
        let requested_at = Instant::now();
        while started.elapsed() < TRANSFER_TIMEOUT {
            // While there is no leader, the transfer is still in progress.
            match agent.leader().await {
                Ok(Some(leader)) if !own_addresses.contains(&leader) => {
                    return Ok(Some(next_leader.node.clone()));
                }
                Ok(Some(_))
                    if last_error.is_some() || requested_at.elapsed() >= STEP_DOWN_TIMEOUT =>
                {
                    break;
                }
                // No server is left to win the election, as in an uninstall.
                Ok(None) if !port::any_accepts(&followers.healthy).await => return Ok(None),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }
    last_error.map_or(Ok(None), Err)
}

/// Whether a follower has yet to apply some of the leader's data.
fn lacks_data(follower: DataIndexes, leader: DataIndexes) -> bool {
    zip(follower, leader).any(|(follower_index, leader_index)| follower_index < leader_index)
}
