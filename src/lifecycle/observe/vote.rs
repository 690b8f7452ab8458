//! Checks whether this server is a voter that has applied the log. Also detects when the responding
//! agent belongs to another server.

use super::{LocalAgent, catch_up, check_members, promotion};
use crate::settings::Config;
use crate::volume::DataDir;
use convene_consul::{AgentClient, AgentSelf, Error, RaftServer};
use convene_report::{Failure, Reason};
use convene_rules::monitor::check_error::{VoterCheckError, failed};
use convene_rules::monitor::readiness::check_entry;
use convene_rules::stop::withdrawal::has_withdrawn;
use convene_rules::volume::PersistedState;
use std::net::{IpAddr, SocketAddr};

/// Fails if the response came from another server's agent. This can happen if `CONSUL_HTTP_ADDR`
/// points to a Service.
pub fn check_agent_is_local(
    agent: &AgentSelf,
    state: Option<&PersistedState>,
) -> Result<(), Failure> {
    let responding_name = &agent.config.node_name;
    let Some(node_name) = state.and_then(|state| state.node_name.as_ref()) else {
        return Ok(());
    };
    if responding_name == node_name {
        return Ok(());
    }
    let message = format!(
        "the responding agent belongs to {responding_name}, not to {node_name}: set \
         CONSUL_HTTP_ADDR to the address of the local agent, or unset it"
    );
    Err(Failure::new(Reason::AgentNotLocal, message))
}

/// Checks that the leader lists this server as a voter at its current address, and that the server
/// has applied the leader's log. If the token may not read the Raft configuration, being a Raft
/// peer is sufficient, after any wait for its [`promotion`]. Returns a one-line summary.
/// `advertise` takes precedence over the state file, which is outdated if the volume is full.
pub async fn check(
    config: &Config,
    agent: &AgentClient,
    advertise: Option<IpAddr>,
    leader: SocketAddr,
) -> Result<String, VoterCheckError> {
    let data = DataDir::open(config.data_dir()).ok();
    let mut state = data
        .as_ref()
        .and_then(|data| data.state().ok()?)
        .unwrap_or_default();
    state.advertise = advertise.or(state.advertise);
    let (agent_self, configuration) = tokio::join!(agent.agent_self(), agent.raft_configuration());
    let agent_self = match agent_self {
        // ACL tokens are replicated through the Raft log. A restarted server learns of the leader
        // from heartbeats, but until it has applied the log, it knows only the tokens in its last
        // snapshot. So if the leader accepts a token that this server rejects, this server has not
        // caught up. That does not follow if the leader has ACLs disabled, because it then accepts
        // any token.
        Err(error)
            if error.is_unknown_token()
                && is_token_known(&configuration)
                && !agent.leader_has_acls_disabled().await =>
        {
            return failed(
                Reason::NotCaughtUp,
                "this server has not applied the leader's log yet: only the leader knows convene's \
                 ACL token",
            );
        }
        Err(error) if error.is_denied() => None,
        agent_self => Some(agent_self?),
    };
    if let Some(agent_self) = &agent_self {
        check_agent_is_local(agent_self, Some(&state)).map_err(VoterCheckError::Failed)?;
        // If the volume has no `PersistedState`, convene assumes that the agent is a server, so a
        // client can get here too. For a client, check only that it lists a live server.
        if !agent_self.config.server {
            check_members(agent)
                .await
                .map_err(VoterCheckError::Failed)?;
            return Ok("joined: a client".to_owned());
        }
        // The commit index stays 0 until log entries arrive. Heartbeats alone do not advance it.
        if agent_self
            .numeric_raft_stat("commit_index")
            .is_none_or(|index| index == 0)
        {
            return failed(
                Reason::NotCaughtUp,
                "the leader's log has not reached this server yet",
            );
        }
    }
    let summary = check_membership(
        agent,
        &state,
        agent_self.as_ref(),
        configuration,
        data.as_ref(),
    )
    .await;
    match (&summary, &data) {
        (Ok(_), Some(data)) => {
            let local = LocalAgent::new(config, agent, state.advertise);
            catch_up::check(&local, agent_self.as_ref(), leader, data).await?;
        }
        (Err(VoterCheckError::Failed(_)), Some(data)) => catch_up::reset_progress(data),
        _ => {}
    }
    summary
}

/// Whether a response proves that Consul knows the token, even if it lacks a permission.
fn is_token_known<T>(response: &Result<T, Error>) -> bool {
    match response {
        Ok(_) => true,
        Err(error) => error.is_denied() && !error.is_unknown_token(),
    }
}

/// Checks this server's voter status, as far as the token permits. Returns a one-line summary.
async fn check_membership(
    agent: &AgentClient,
    state: &PersistedState,
    agent_self: Option<&AgentSelf>,
    configuration: Result<Vec<RaftServer>, Error>,
    data: Option<&DataDir>,
) -> Result<String, VoterCheckError> {
    let own_ip = agent_self.and_then(|agent_self| agent_self.member.as_ref()?.ip());
    let own_ip: Option<IpAddr> = own_ip.or(state.advertise);
    let denial = match configuration {
        Ok(servers) => {
            let own_entry = servers.iter().find(|server| match agent_self {
                Some(agent_self) => server.id == agent_self.config.node_id,
                None => state.node_name.as_ref() == Some(&server.node),
            });
            let summary = check_entry(own_entry, own_ip, has_withdrawn(state))?;
            if let Some(data) = data {
                promotion::record_vote(data);
            }
            return Ok(summary);
        }
        Err(error) if error.is_denied() => error,
        Err(error) => return Err(error.into()),
    };
    // The token may not read the Raft configuration, so fall back to the list of Raft peers, which
    // needs no token but does not distinguish voters from non-voters.
    let peers = agent.raft_peers().await?;
    if own_ip.is_some_and(|own_ip| !peers.iter().any(|peer| peer.ip() == own_ip)) {
        return failed(Reason::NotAVoter, "this server is not a Raft peer");
    }
    if let Some(data) = data {
        promotion::check(data)?;
    }
    let hint = if denial.is_unknown_token() {
        "Consul does not know convene's ACL token: it was deleted, or a restored snapshot lacks it"
    } else {
        "convene needs a token with operator:read to check whether this server votes"
    };
    Ok(format!("ready: a Raft peer ({hint})"))
}
