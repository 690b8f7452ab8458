//! Checks whether this server's agent is ready, live or joined. Also notices if the agent that
//! answers belongs to another server.

mod catch_up;
pub mod serving;
pub mod stall;

use crate::settings::Config;
use crate::volume::{DataDir, State};
use clap::ValueEnum;
use convene_consul::{AgentClient, AgentSelf, Error, RaftServer};
use convene_report::{Failure, Reason, chain};
use std::net::{IpAddr, SocketAddr};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Probe {
    /// The server is a healthy voter.
    Ready,
    /// The agent does not need a restart.
    Live,
    /// The agent knows a leader, and at least one server is alive.
    Joined,
}

/// Fails if another server's agent answers. This can happen if `CONSUL_HTTP_ADDR` is the address of
/// a Service.
pub fn check_name(agent: &AgentSelf, state: Option<&State>) -> Result<(), Failure> {
    let found = &agent.config.node_name;
    let Some(node_name) = state.and_then(|state| state.node_name.as_ref()) else {
        return Ok(());
    };
    if found == node_name {
        return Ok(());
    }
    let message = format!(
        "the agent that answers belongs to {found}, not to {node_name}: set CONSUL_HTTP_ADDR to \
         the address of this server's own agent, or remove this variable"
    );
    Err(Failure::new(Reason::AgentNotLocal, message))
}

/// Does one check on this server's agent. Returns the result as one line for people.
pub async fn check(what: Probe, config: &Config) -> Result<String, Failure> {
    let agent = &config.agent_client;
    match what {
        Probe::Live => live(agent).await,
        Probe::Joined => joined(agent).await,
        Probe::Ready => {
            let data = DataDir::open(&config.data_dir).ok();
            let state = data.as_ref().and_then(|data| data.state().ok().flatten());
            ready(config, state.as_ref(), data.as_ref()).await
        }
    }
}

/// Checks whether the agent is ready. The leader must list a server as a voter at its current
/// address, and the server must have applied the leader's log. If the token has no right to read
/// this list, it is enough that the server is a Raft peer. Without `agent:read`, it is enough that
/// the server has received the log. A client is ready if it knows a leader and a live server.
pub async fn ready(
    config: &Config,
    state: Option<&State>,
    data: Option<&DataDir>,
) -> Result<String, Failure> {
    let agent = &config.agent_client;
    let leader = leader(agent).await?;
    let (described, configuration) = tokio::join!(agent.describe(), agent.raft_configuration());
    let described = match described {
        // Tokens are part of the log. After a restart, a server knows only those of its last
        // snapshot, while heartbeats already tell it who leads. A leader without ACLs accepts any
        // token, but has none in its log.
        Err(error)
            if error.is_unknown_token()
                && is_token_known(&configuration)
                && !agent.leader_lacks_acls().await =>
        {
            return Err(Failure::new(
                Reason::NotCaughtUp,
                "this server has not applied the leader's log yet: only the leader knows convene's \
                 ACL token",
            ));
        }
        Err(error) if error.is_denied() => None,
        described => Some(described.map_err(|error| unavailable(&error))?),
    };
    if let Some(described) = &described {
        check_name(described, state)?;
        if !described.config.server {
            return joined(agent).await;
        }
        // The index is 0 until this server receives the leader's log. Heartbeats alone do not raise
        // the index.
        if described
            .raft("commit_index")
            .is_none_or(|index| index == 0)
        {
            return Err(Failure::new(
                Reason::NotCaughtUp,
                "the leader's log has not reached this server yet",
            ));
        }
    }
    let line = membership(agent, state, described.as_ref(), configuration).await?;
    if let Some(data) = data {
        if let Some(described) = &described {
            catch_up::check_applied(agent, described, leader, data).await?;
        } else if let Some(advertise) = state.and_then(|state| state.advertise) {
            catch_up::check_received(config, advertise, leader, data).await?;
        }
    }
    Ok(format!("ready: {line}, leader {leader}"))
}

/// Whether an answer shows that Consul knows the token, although the token may lack a right.
fn is_token_known<T>(answer: &Result<T, Error>) -> bool {
    match answer {
        Ok(_) => true,
        Err(error) => error.is_denied() && !error.is_unknown_token(),
    }
}

/// Checks whether this server votes, as far as the token may see that. Returns what the server is.
async fn membership(
    agent: &AgentClient,
    state: Option<&State>,
    described: Option<&AgentSelf>,
    configuration: Result<Vec<RaftServer>, Error>,
) -> Result<String, Failure> {
    let own = described.and_then(|described| described.member.as_ref()?.addr.parse().ok());
    let own: Option<IpAddr> = own.or(state.and_then(|state| state.advertise));
    let error = match configuration {
        Ok(servers) => {
            let this = servers.iter().find(|server| match described {
                Some(described) => server.id == described.config.node_id,
                None => state.is_some_and(|state| state.node_name.as_ref() == Some(&server.node)),
            });
            return votes(this, own).map(|()| "a voter".to_owned());
        }
        Err(error) if error.is_denied() => error,
        Err(error) => return Err(unavailable(&error)),
    };
    let peers = agent
        .raft_peers()
        .await
        .map_err(|error| unavailable(&error))?;
    if own.is_some_and(|own| !peers.iter().any(|peer| peer.ip() == own)) {
        return Err(Failure::new(
            Reason::NotAVoter,
            "this server is not a Raft peer",
        ));
    }
    let hint = if error.is_unknown_token() {
        "Consul does not know convene's ACL token: after you restore a snapshot, only the \
         tokens in that snapshot are valid"
    } else {
        "convene needs a token with operator:read to check whether this server votes"
    };
    Ok(format!("a Raft peer ({hint})"))
}

/// Checks what the leader says about this server. `own` is this server's address.
fn votes(server: Option<&RaftServer>, own: Option<IpAddr>) -> Result<(), Failure> {
    let message = match server {
        None => "this server is not in the leader's Raft configuration",
        Some(server) if !server.voter => {
            "this server does not vote yet: a server votes 10 to 25 s after it has joined"
        }
        Some(server)
            if server
                .ip()
                .zip(own)
                .is_some_and(|(listed, own)| listed != own) =>
        {
            "the leader still lists this server with an earlier address"
        }
        Some(_) => return Ok(()),
    };
    Err(Failure::new(Reason::NotAVoter, message))
}

/// Checks whether the agent hangs, which means that it accepts a connection and does not answer. An
/// agent that refuses the connection does not hang, since it is starting or stopping. A missing
/// leader is never a reason to restart the agent.
async fn live(agent: &AgentClient) -> Result<String, Failure> {
    match agent.answers().await {
        Ok(()) => Ok("live: the agent answers".to_owned()),
        Err(error @ (Error::Timeout { .. } | Error::Closed { .. })) => {
            Err(Failure::from_error(Reason::AgentHangs, &error))
        }
        Err(error) if error.is_refused() => {
            Ok("live: the agent is starting or stopping".to_owned())
        }
        // Other failures, such as a wrong certificate, are no reason to restart the agent.
        Err(error) => Ok(format!(
            "live: a restart of the agent would not solve this error: {}",
            chain(&error)
        )),
    }
}

/// Checks whether the agent knows a leader, and has a live server in its member list.
///
/// Does not check whether the servers list the agent as alive. Each probe would then be a request
/// to the leader. And after a snapshot was restored, that list is wrong for up to a minute, so all
/// clients would fail at once. `convene run` asks rarely, and repairs the agent itself.
pub async fn joined(agent: &AgentClient) -> Result<String, Failure> {
    let leader = leader(agent).await?;
    // If the token lacks node:read, the list is empty. That is not a failure.
    let servers = agent.servers().await.unwrap_or_default();
    if !servers.is_empty() && !servers.iter().any(convene_consul::Member::is_alive) {
        return Err(Failure::new(
            Reason::NoServerAlive,
            "the agent's member list has no live server",
        ));
    }
    Ok(format!("joined: leader {leader}"))
}

async fn leader(agent: &AgentClient) -> Result<SocketAddr, Failure> {
    match agent.leader().await {
        Ok(Some(leader)) => Ok(leader),
        Ok(None) => Err(Failure::new(Reason::NoLeader, "no leader is known")),
        Err(error @ Error::Status { .. }) => Err(Failure::new(
            Reason::NoLeader,
            format!("no leader is known: {error}"),
        )),
        Err(error) => {
            let fix = match error {
                Error::Timeout { .. } => "see the container's log",
                Error::Refused { .. } | Error::NotOpen { .. } => {
                    "see the container's log. If the agent runs, set CONSUL_HTTP_ADDR to the \
                     address of its API"
                }
                _ => {
                    "if the agent demands a client certificate, set CONSUL_CLIENT_CERT and \
                     CONSUL_CLIENT_KEY. If its API has another address, set CONSUL_HTTP_ADDR"
                }
            };
            Err(Failure::new(
                Reason::AgentUnavailable,
                format!("{error}; {fix}"),
            ))
        }
    }
}

fn unavailable(error: &Error) -> Failure {
    Failure::from_error(Reason::AgentUnavailable, error)
}
