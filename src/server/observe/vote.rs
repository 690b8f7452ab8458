//! Checks whether this server is a voter that has applied the log. Also detects when the responding
//! agent belongs to another server.

use super::{Local, catch_up, check_members, unavailable};
use crate::settings::Config;
use crate::volume::{DataDir, State};
use convene_consul::{AgentClient, AgentSelf, Error, RaftServer};
use convene_report::{Failure, Reason};
use std::net::{IpAddr, SocketAddr};

/// Why a check has not shown that this server is a healthy voter.
#[derive(Debug)]
pub enum NotProved {
    /// It is none.
    No(Failure),
    /// A call has failed.
    Unknown(Failure),
}

impl From<Error> for NotProved {
    fn from(error: Error) -> Self {
        Self::Unknown(unavailable(&error))
    }
}

pub(super) fn no<T>(reason: Reason, message: &str) -> Result<T, NotProved> {
    Err(NotProved::No(Failure::new(reason, message)))
}

/// Fails if the response came from another server's agent. This can happen if `CONSUL_HTTP_ADDR`
/// points to a Service.
pub fn check_name(agent: &AgentSelf, state: Option<&State>) -> Result<(), Failure> {
    let found = &agent.config.node_name;
    let Some(node_name) = state.and_then(|state| state.node_name.as_ref()) else {
        return Ok(());
    };
    if found == node_name {
        return Ok(());
    }
    let message = format!(
        "the responding agent belongs to {found}, not to {node_name}: set CONSUL_HTTP_ADDR to the \
         address of the local agent, or unset it"
    );
    Err(Failure::new(Reason::AgentNotLocal, message))
}

/// Checks that the leader lists this server as a voter at its current address, and that the server
/// has applied the leader's log. If the token may not read the Raft configuration, being a Raft
/// peer is sufficient. Returns a one-line summary for the user.
pub async fn check(config: &Config, leader: SocketAddr) -> Result<String, NotProved> {
    let agent = &config.agent_client;
    let data = DataDir::open(&config.data_dir).ok();
    let state = data
        .as_ref()
        .and_then(|data| data.state().ok()?)
        .unwrap_or_default();
    let (described, configuration) = tokio::join!(agent.describe(), agent.raft_configuration());
    let described = match described {
        // Tokens are replicated through the log. After a restart, a server has only those in its
        // last snapshot, while heartbeats already give it a leader. The exception is a leader
        // without ACLs, which accepts any token but has none in its log.
        Err(error)
            if error.is_unknown_token()
                && is_token_known(&configuration)
                && !agent.leader_lacks_acls().await =>
        {
            return no(
                Reason::NotCaughtUp,
                "this server has not applied the leader's log yet: only the leader knows convene's \
                 ACL token",
            );
        }
        Err(error) if error.is_denied() => None,
        described => Some(described?),
    };
    if let Some(described) = &described {
        check_name(described, Some(&state)).map_err(NotProved::No)?;
        // Without a state file, convene assumes a server, so this may turn out to be a client.
        if !described.config.server {
            check_members(agent).await.map_err(NotProved::No)?;
            return Ok("joined: a client".to_owned());
        }
        // The commit index stays 0 until log entries arrive. Heartbeats alone do not advance it.
        if described
            .raft("commit_index")
            .is_none_or(|index| index == 0)
        {
            return no(
                Reason::NotCaughtUp,
                "the leader's log has not reached this server yet",
            );
        }
    }
    let line = membership(agent, &state, described.as_ref(), configuration).await;
    match (&line, &data) {
        (Ok(_), Some(data)) => {
            let local = Local::new(config, state.advertise);
            catch_up::check(&local, described.as_ref(), leader, data).await?;
        }
        (Err(NotProved::No(_)), Some(data)) => catch_up::forget(data),
        _ => {}
    }
    line
}

/// Whether a response proves that Consul knows the token, even if it lacks a permission.
fn is_token_known<T>(answer: &Result<T, Error>) -> bool {
    match answer {
        Ok(_) => true,
        Err(error) => error.is_denied() && !error.is_unknown_token(),
    }
}

/// Checks this server's voter status, as far as the token permits. Returns a one-line summary.
async fn membership(
    agent: &AgentClient,
    state: &State,
    described: Option<&AgentSelf>,
    configuration: Result<Vec<RaftServer>, Error>,
) -> Result<String, NotProved> {
    let own = described.and_then(|described| described.member.as_ref()?.ip());
    let own: Option<IpAddr> = own.or(state.advertise);
    let error = match configuration {
        Ok(servers) => {
            let this = servers.iter().find(|server| match described {
                Some(described) => server.id == described.config.node_id,
                None => state.node_name.as_ref() == Some(&server.node),
            });
            return votes(this, own);
        }
        Err(error) if error.is_denied() => error,
        Err(error) => return Err(error.into()),
    };
    let peers = agent.raft_peers().await?;
    if own.is_some_and(|own| !peers.iter().any(|peer| peer.ip() == own)) {
        return no(Reason::NotAVoter, "this server is not a Raft peer");
    }
    let hint = if error.is_unknown_token() {
        "Consul does not know convene's ACL token: after you restore a snapshot, only the \
         tokens in that snapshot are valid"
    } else {
        "convene needs a token with operator:read to check whether this server votes"
    };
    Ok(format!("ready: a Raft peer ({hint})"))
}

/// Checks this server's entry in the leader's Raft configuration against its `own` address.
fn votes(server: Option<&RaftServer>, own: Option<IpAddr>) -> Result<String, NotProved> {
    let message = match server {
        None => "this server is not in the leader's Raft configuration",
        Some(server) if !server.voter => {
            "this server is not a voter yet: autopilot promotes a server 10 to 25 s after it joins"
        }
        Some(server)
            if server
                .ip()
                .zip(own)
                .is_some_and(|(listed, own)| listed != own) =>
        {
            "the leader still lists this server at its previous address"
        }
        Some(_) => return Ok("ready: a voter".to_owned()),
    };
    no(Reason::NotAVoter, message)
}
