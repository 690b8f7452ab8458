//! Queries the local agent, its disk, the other servers and Kubernetes. [`LocalAgent`] builds [a
//! view](convene_rules::view) of the cluster from the responses.

pub mod catch_up;
pub mod disk;
mod local_agent;
pub mod peer_disk;
pub mod port;
pub mod promotion;
pub mod temp_snapshot;
pub mod vote;

pub use local_agent::{LocalAgent, REPLICATION_TIMEOUT, classify_leader_result};

use crate::lifecycle::context::DisklessContext;
use convene_consul::{AgentClient, AgentSelf, Error, Member};
use convene_kubernetes::{self as kubernetes, stateful_set::pod_names};
use convene_report::{Failure, Reason};
use convene_rules::view::Replicas;
use futures_util::future::try_join_all;
use tokio::time::Instant;

/// Fails if the agent's member list contains servers, but none of them is alive. A failure can lead
/// to a restart, so it needs that evidence: a failed query passes, and so does an empty list, which
/// is what a token without `node:read` gets. The leader query covers these cases.
pub async fn check_members(agent: &AgentClient) -> Result<(), Failure> {
    let Ok(servers) = agent.servers().await else {
        return Ok(());
    };
    if servers.is_empty() || servers.iter().any(Member::is_alive) {
        return Ok(());
    }
    Err(Failure::new(
        Reason::NoServerAlive,
        "the agent's member list has no live server",
    ))
}

/// Reads `/v1/agent/self`, retrying timeouts until the deadline. With ACLs, the agent first
/// resolves the token on a server, which may have just restarted.
pub async fn agent_self_with_retries(
    agent: &AgentClient,
    until: Instant,
) -> Result<AgentSelf, Error> {
    loop {
        match agent.agent_self().await {
            Err(Error::Timeout { .. }) if Instant::now() < until => {}
            result => return result,
        }
    }
}

/// Whether the agent is leaving, for example after `consul leave`. Such an agent has no leader,
/// like one that has lost contact. It must not be rejoined, because it would be listed as `failed`
/// instead of `left` once it exits.
pub async fn is_leaving(agent: &AgentClient) -> bool {
    let member = agent.agent_self().await.ok().and_then(|agent| agent.member);
    member.is_some_and(|member| !member.is_alive())
}

/// Reads this server's StatefulSet and its Pods.
pub async fn replicas(context: &DisklessContext) -> Result<Replicas, kubernetes::Error> {
    let (kube, name) = context.kube_and_stateful_set_name()?;
    let stateful_set = kube.get(name).await?.ok_or(kubernetes::Error::Missing {
        name: name.to_owned(),
    })?;
    let names = pod_names(name, &stateful_set);
    let pods = try_join_all(names.iter().map(|pod| kube.get(pod))).await?;
    Ok(Replicas {
        stateful_set,
        count: names.len(),
        pods: pods.into_iter().flatten().collect(),
    })
}
