//! Makes the agent leave, and waits until the cluster has removed this server.

use super::rules::{REMOVED_AFTER, WhyStay};
use crate::server::gossip;
use crate::server::stop::leadership::{NextLeader, transfer};
use crate::server::stop::other_voters::OtherVoters;
use crate::server::stop::{POLL_INTERVAL, STOP_RESERVE, Shutdown};
use convene_consul::agent_command::RunningAgent;
use convene_consul::rpc::Connection;
use convene_consul::{AgentClient, Error};
use convene_report::{Failure, Reason, chain};
use futures_util::future::join_all;
use nix::sys::signal::{Signal, kill};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::info;

/// How often to ask the leader again to remove this server.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);

/// Whether a server has left the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::server::stop) enum HasLeft {
    /// It has left, and its own log says so.
    Yes,
    /// It still votes, and may have the latest data.
    No,
    /// It has asked to leave, and nobody knows whether the others have removed it.
    Unknown,
    /// Its agent has exited in the middle of the leave, and the others still list it. Consul does
    /// that on any signal if a signal began the leave, also on SIGPIPE (hashicorp/consul#4708).
    BrokenOff,
}

/// What the Raft configurations say about a server that has asked to leave.
enum RemovalStatus {
    /// Its own agent or the other servers still list it.
    Listed,
    /// Its own agent lists no other server. Nobody can remove the last server of a cluster. But
    /// others still run, and must learn from this server that they have left.
    Last,
    /// It is the last server, and the others have stopped.
    Alone,
    /// Neither its own agent nor another server lists it, but gossip does not know that yet. If the
    /// agent stopped now, the catalog would keep it as a failed node.
    Removed,
    /// It is removed, and gossip knows that it has left.
    Gone,
    /// Its agent has exited, perhaps before its own log said that it has left.
    AgentExited,
    /// Its agent has exited, and the other servers still list it.
    BrokenOff,
    /// Its agent has not answered this time.
    Unknown,
}

/// convene's own requests that the leader remove this server's Raft peer.
struct ForcedRemoval {
    /// This server's node ID. Without it, no request is possible.
    id: Option<String>,
    requests: u32,
}

impl Shutdown<'_> {
    /// Asks the agent to leave, and waits until Raft and gossip no longer list this server. This
    /// server's own log must have the removal too, so that its data stays usable. The agent's own
    /// answer would take several seconds longer.
    pub(super) async fn leave_and_wait(&mut self, others: &OtherVoters) -> Result<Reason, Failure> {
        let begun = Instant::now();
        let until = self.last_moment(STOP_RESERVE).max(begun);
        self.left = tokio::select! {
            failure = self.ask_to_leave(until - begun) => return Err(failure),
            left = self.wait_until_removed(others, begun, until) => left,
        };
        match self.left {
            HasLeft::Yes => {
                self.step("leave", "left the cluster", begun);
                Ok(Reason::Left)
            }
            HasLeft::No => Ok(self.stay(WhyStay::Last).await),
            HasLeft::Unknown => Err(Failure::new(
                Reason::NotLeft,
                "this server did not leave the cluster in time: the other servers still list it",
            )),
            HasLeft::BrokenOff => Err(Failure::new(
                Reason::NotLeft,
                "the leave broke off: the agent has exited, and the other servers still list it",
            )),
        }
    }

    /// Asks the agent to leave: by Consul's API, or by a signal if the API denies that. Returns
    /// only if neither is possible. Ignores other errors, since an agent that has left may exit
    /// before it answers.
    async fn ask_to_leave(&self, limit: Duration) -> Failure {
        if let Err(denied) = self.agent.leave(limit).await
            && denied.is_denied()
            && let Err(failure) = self.leave_by_signal(&denied)
        {
            return failure;
        }
        std::future::pending().await
    }

    /// Sends SIGINT to the agent, if the agent leaves on that signal. This needs no token. convene
    /// configures a server at its Pod's address in this way.
    fn leave_by_signal(&self, denied: &Error) -> Result<(), Failure> {
        let why_not = match RunningAgent::find(&self.context.data.path) {
            None => "the agent's process is not in this container".to_owned(),
            Some(agent) if !agent.leaves_on_interrupt() => {
                "the agent has skip_leave_on_interrupt".to_owned()
            }
            Some(agent) => match kill(agent.pid, Signal::SIGINT) {
                Ok(()) => {
                    info!(signal = %Signal::SIGINT, "leaving by a signal: {}", chain(denied));
                    return Ok(());
                }
                Err(error) => error.to_string(),
            },
        };
        let message = format!(
            "could not leave by Consul's API ({}), nor by SIGINT ({why_not}). Set \
             CONSUL_HTTP_TOKEN_FILE to a file with a token that has agent:write",
            chain(denied)
        );
        Err(Failure::new(Reason::NotLeft, message))
    }

    /// Waits until this server is removed or alone, its agent has exited, or the time is up.
    async fn wait_until_removed(
        &self,
        others: &OtherVoters,
        begun: Instant,
        until: Instant,
    ) -> HasLeft {
        let Ok(described) = timeout_at(until, self.agent.describe()).await else {
            return HasLeft::Unknown;
        };
        let mut forced = ForcedRemoval {
            id: described.ok().map(|agent| agent.config.node_id),
            requests: 0,
        };
        let mut left = HasLeft::Unknown;
        while Instant::now() < until {
            match timeout_at(until, self.check_removal(others, begun, &mut forced)).await {
                Ok(RemovalStatus::Gone) => return HasLeft::Yes,
                Ok(RemovalStatus::Alone) => return HasLeft::No,
                Ok(RemovalStatus::BrokenOff) if left == HasLeft::Unknown => {
                    return HasLeft::BrokenOff;
                }
                Ok(RemovalStatus::Removed) => left = HasLeft::Yes,
                Ok(RemovalStatus::Listed) => left = HasLeft::Unknown,
                Ok(RemovalStatus::Last) => left = HasLeft::No,
                Ok(RemovalStatus::Unknown) => {}
                Ok(RemovalStatus::AgentExited | RemovalStatus::BrokenOff) | Err(_) => break,
            }
            // A leader that stops too may have made this server its successor. But a leader cannot
            // remove itself, so pass leadership on.
            let _ = timeout_at(
                until,
                transfer(None, &self.agent, &self.own, NextLeader::FirstOrdinal),
            )
            .await;
            sleep_until(until.min(Instant::now() + POLL_INTERVAL / 2)).await;
        }
        left
    }

    /// Asks the other servers and then this server's agent whether they list this server. If the
    /// others take too long, asks the leader to remove this server's Raft peer.
    async fn check_removal(
        &self,
        others: &OtherVoters,
        begun: Instant,
        forced: &mut ForcedRemoval,
    ) -> RemovalStatus {
        let answers = raft_peers_of(&self.agent, &others.know_leader).await;
        let is_removed = answers.iter().any(|peers| self.is_missing_in(peers));
        // Gossip can lose the message that this server leaves. If it was one of two voters, the
        // other one would have no quorum as soon as the agent ends. A request fails during an
        // election, so it is repeated.
        if !is_removed
            && !answers.is_empty()
            && begun.elapsed() >= REMOVED_AFTER + REQUEST_INTERVAL * forced.requests
            && let Some(id) = &forced.id
        {
            remove_from(&self.agent, &others.know_leader, id).await;
            forced.requests += 1;
        }
        match self.agent.raft_peers().await {
            Ok(peers) if is_removed && self.is_missing_in(&peers) => {
                // If no server's gossip answers, a removal that convene did not request is proof
                // enough: the leader removes a server by itself only after gossip has told it.
                let knows = self.has_left_gossip(others).await;
                if knows.unwrap_or(forced.requests == 0) {
                    RemovalStatus::Gone
                } else {
                    RemovalStatus::Removed
                }
            }
            Ok(peers) if self.is_last_in(&peers) => {
                if answers.is_empty() {
                    RemovalStatus::Alone
                } else {
                    RemovalStatus::Last
                }
            }
            Ok(_) => RemovalStatus::Listed,
            Err(error) if !error.is_refused() => RemovalStatus::Unknown,
            Err(_) if is_removed || answers.is_empty() => RemovalStatus::AgentExited,
            Err(_) => RemovalStatus::BrokenOff,
        }
    }

    /// Whether another server's gossip knows that this server has left. `None` if none tells.
    async fn has_left_gossip(&self, others: &OtherVoters) -> Option<bool> {
        let config = &self.context.config;
        let asked = others.know_leader.iter().map(async |other| {
            let other = SocketAddr::new(other.ip(), config.serf_port);
            let members = gossip::members(self.context, other).await?;
            let mut own = members.iter().filter(|it| it.name == config.node_name);
            Some(!own.any(|member| member.is_present()))
        });
        join_all(asked).await.into_iter().flatten().max()
    }

    /// Whether these are the Raft peers of a cluster without this server.
    fn is_missing_in(&self, peers: &[SocketAddr]) -> bool {
        !peers.is_empty() && !peers.iter().any(|peer| self.own.contains(peer))
    }

    /// Whether these are the Raft peers of a cluster without any other server.
    pub(super) fn is_last_in(&self, peers: &[SocketAddr]) -> bool {
        matches!(peers, [peer] if self.own.contains(peer))
    }
}

/// Returns the Raft peers of each of these servers that answers.
pub(super) async fn raft_peers_of(
    agent: &AgentClient,
    servers: &BTreeSet<SocketAddr>,
) -> Vec<Vec<SocketAddr>> {
    let answers = servers.iter().map(async |address| {
        let mut server = Connection::connect(agent, *address).await?;
        server.raft_peers().await
    });
    join_all(answers).await.into_iter().flatten().collect()
}

/// Makes the leader remove a server's Raft peer. Every server passes this on to the leader.
async fn remove_from(agent: &AgentClient, others: &BTreeSet<SocketAddr>, id: &str) {
    for other in others {
        let removed = async {
            let mut server = Connection::connect(agent, *other).await?;
            server.remove_raft_peer(id).await
        };
        match removed.await {
            Ok(()) => return,
            Err(error) => {
                info!(peer = %other, %error, "could not remove this server's Raft peer, although it leaves");
            }
        }
    }
}
