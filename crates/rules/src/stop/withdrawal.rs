//! Decides whether a restarting server **withdraws** from the clients' server lists, and how.
//!
//! Gossip lists a stopped agent as alive for about 5.5 s, and then as failed. Until then, clients
//! send it requests that they don't retry. Afterwards, the leader invalidates its sessions. A
//! withdrawal gives the leader another view than everyone else, which works because gossip ignores
//! news with an older incarnation. Each **round** reads the server's incarnation N from the leader:
//!
//! 1. It pushes "alive" and "suspect" at N+5 to the leader, which passes on only the suspicion.
//! 2. If that succeeded, it sends "left" at N+4 to every other live member.
//!
//! The clients drop the server immediately. The leader ignores that older news, so the sessions
//! stay. No member confirms its suspicion, which therefore lasts [memberlist's
//! maximum](suspicion_intervals): 24 s with Consul's defaults in a pool of four to ten. The
//! returning agent refutes both, once it has joined the leader. So does the running one, which is
//! why the rounds are repeated after its exit.
//!
//! A server withdraws only with `--withdraw`, in a [planned restart](is_planned_restart), and if
//! there is no [`Obstacle`]. The flag is off by default, because the other members list a withdrawn
//! server as failed, and convene cannot see a job that [prunes](crate::monitor::pruned) those.
//!
//! # Dead connections
//!
//! A client keeps its connection to a stopped server for 127 s, unless a request fails on it
//! (`ConnPool` in Consul 1.16.3). It retries a read that meets such a connection, but a write fails
//! with "stream closed". Gossip cannot close the connection. It only puts a server that returns at
//! the end of the client's list, so a client comes back to that server once all others have
//! withdrawn too: at the last stop of a rollout. Without a withdrawal, the write would have failed
//! at the server's own stop.
//!
//! A client with a blocking query usually avoids that failure, because the query moves to the next
//! server and meets the dead connection first. But it moves only when the withdrawn agent stops,
//! so the agent must stop soon after the first round.

#[cfg(test)]
mod tests;

use super::KeepVoteReason;
use super::cause::{Cause, ShutdownMode};
use crate::view::ClusterView;
use crate::volume::PersistedState;
use convene_consul::AgentSelf;
use convene_consul::gossip::{GossipMember, MemberState};
use std::net::SocketAddr;

/// The withdrawal's name among the steps of the last restart, in the state file and the metrics.
pub const STEP_NAME: &str = "withdrawal";
/// How far a round raises the incarnation. The running agent raises it by one with each refutation,
/// and must not overtake a round that is in progress.
const INCARNATION_STEP: u32 = 5;
/// The longest suspicion that a withdrawal may cause, in probe intervals, which are 1 s by default.
/// A server that never returns keeps its sessions for that long.
const MAX_SUSPICION_INTERVALS: f64 = 300.0;
/// memberlist's `SuspicionMaxTimeoutMult`, which Consul has no setting for.
const UNCONFIRMED_SUSPICION_MULT: f64 = 6.0;

/// Why a server does not withdraw. The variant names are logged in `why`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("the cluster has fewer than three voters")]
    TooFewVoters,
    #[error("no other server is the leader")]
    NoOtherLeader,
    /// The new Pod's agent has the same name.
    #[error("a new Pod has replaced this one")]
    PodReplaced,
    #[error("convene cannot read /v1/agent/self, which with ACLs needs agent:read")]
    AgentUnknown,
    #[error("its agent has services, which would stay passing while it is down")]
    HasServices,
    /// A new leader would list the server as failed, and so remove it immediately.
    #[error("autopilot's cleanup_dead_servers is on, or convene lacks operator:read")]
    CleanupMayBeOn,
    /// The agent that responded may not be the leader, which would then be told "left".
    #[error("the leader has another gossip port than this server")]
    OtherGossipPort,
    /// Gossip identifies a member by name only. And a failed member must not be revived.
    #[error("the leader does not list it as alive with this node ID and address")]
    NotListed,
    /// Nobody would gain, and in a pool of three the suspicion would last only 4 s.
    #[error("the cluster has no client agents")]
    NoClients,
    #[error(
        "with this suspicion_mult and pool size, it would keep its sessions for more than \
         {MAX_SUSPICION_INTERVALS} probe intervals if it did not return"
    )]
    SuspicionTooLong,
}

/// Whether the other servers are ready for this restart, and the server will return under convene.
/// Plain Consul would return at its Pod IP, which the leader rejects while it holds a suspicion.
pub fn is_planned_restart(verdict: KeepVoteReason, mode: ShutdownMode, cause: Cause) -> bool {
    verdict == KeepVoteReason::RestartIsSafe
        && mode == ShutdownMode::Restart
        && cause != Cause::ConveneRemoved
}

/// Whether the last restart recorded a withdrawal.
pub fn has_withdrawn(state: &PersistedState) -> bool {
    state.last_restart.contains_key(STEP_NAME)
}

/// What is known when the agent is about to be stopped.
pub struct WithdrawalFacts<'a> {
    /// The local agent's view, after any leadership transfer.
    pub cluster: &'a ClusterView,
    pub agent: Option<&'a AgentSelf>,
    /// Autopilot's `cleanup_dead_servers`. `None` if unknown.
    pub cleans_up_dead_servers: Option<bool>,
    pub is_pod_replaced: bool,
}

/// Decides whether to attempt a withdrawal. Each round can still meet an obstacle.
pub fn decide(facts: &WithdrawalFacts<'_>) -> Result<Parties, Obstacle> {
    let cluster = facts.cluster;
    if cluster.voters().len() < 3 {
        return Err(Obstacle::TooFewVoters);
    }
    let other_leader = cluster
        .leader_status
        .leader()
        .filter(|_| !cluster.is_leader());
    let leader_rpc_address = other_leader.ok_or(Obstacle::NoOtherLeader)?;
    if facts.is_pod_replaced {
        return Err(Obstacle::PodReplaced);
    }
    let agent = facts.agent.ok_or(Obstacle::AgentUnknown)?;
    if agent.service_count().ok_or(Obstacle::AgentUnknown)? > 0 {
        return Err(Obstacle::HasServices);
    }
    if facts.cleans_up_dead_servers != Some(false) {
        return Err(Obstacle::CleanupMayBeOn);
    }
    let member = agent.member.as_ref().ok_or(Obstacle::AgentUnknown)?;
    Ok(Parties {
        name: member.name.clone(),
        node_id: agent.config.node_id.clone(),
        gossip_address: member.gossip_address().ok_or(Obstacle::AgentUnknown)?,
        leader_rpc_address,
        suspicion_mult: agent
            .debug_config
            .suspicion_mult
            .ok_or(Obstacle::AgentUnknown)?,
    })
}

/// How many probe intervals an unconfirmed suspicion lasts in a pool of `members`, which includes
/// the dead ones that memberlist still lists (`suspectNode` in memberlist 0.5.2).
pub fn suspicion_intervals(suspicion_mult: u32, members: usize) -> f64 {
    let (mult, members) = (f64::from(suspicion_mult), members as f64);
    let minimum = mult * members.log10().max(1.0);
    // memberlist waits for `mult - 2` confirmations, but only if the pool can supply them.
    if mult > 2.0 && members >= mult {
        minimum * UNCONFIRMED_SUSPICION_MULT
    } else {
        minimum
    }
}

/// The server that withdraws, and the leader that keeps it as a suspect.
#[derive(Debug, PartialEq, Eq)]
pub struct Parties {
    pub name: String,
    pub node_id: String,
    pub gossip_address: SocketAddr,
    pub leader_rpc_address: SocketAddr,
    /// This server's `gossip_lan.suspicion_mult`. The leader is assumed to have the same.
    pub suspicion_mult: u32,
}

/// The messages of one round.
#[derive(Debug, PartialEq, Eq)]
pub struct Round {
    /// What to push to the leader first.
    pub suspicion: [GossipMember; 2],
    /// The incarnation at which the server has left, for the `recipients`.
    pub left_incarnation: u32,
    pub recipients: Vec<SocketAddr>,
}

impl Parties {
    /// The leader's gossip address, provided that all servers use the same gossip port.
    pub fn leader_gossip_address(&self) -> SocketAddr {
        SocketAddr::new(self.leader_rpc_address.ip(), self.gossip_address.port())
    }

    /// Plans a round from the leader's list of `members`.
    pub fn plan_round(&self, members: &[GossipMember]) -> Result<Round, Obstacle> {
        let entry = members.iter().find(|member| member.name == self.name);
        let entry = entry.filter(|entry| {
            entry.is_alive_or_suspect()
                && entry.address() == Some(self.gossip_address)
                && entry.node_id().as_ref() == Some(&self.node_id)
        });
        let entry = entry.ok_or(Obstacle::NotListed)?;
        let (leader, others): (Vec<_>, Vec<_>) = members
            .iter()
            .filter(|member| member.state == MemberState::Alive && member.name != self.name)
            .partition(|member| member.address() == Some(self.leader_gossip_address()));
        if !leader
            .iter()
            .any(|member| member.rpc_address() == Some(self.leader_rpc_address))
        {
            return Err(Obstacle::OtherGossipPort);
        }
        if !others.iter().any(|member| member.is_client()) {
            return Err(Obstacle::NoClients);
        }
        if suspicion_intervals(self.suspicion_mult, members.len()) > MAX_SUSPICION_INTERVALS {
            return Err(Obstacle::SuspicionTooLong);
        }
        let incarnation = entry.incarnation.saturating_add(INCARNATION_STEP);
        Ok(Round {
            suspicion: [MemberState::Alive, MemberState::Suspect]
                .map(|state| entry.update(state, incarnation)),
            left_incarnation: incarnation - 1,
            recipients: others.iter().filter_map(|it| it.address()).collect(),
        })
    }
}
