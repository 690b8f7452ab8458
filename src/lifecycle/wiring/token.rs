//! Tests whether convene's ACL token has the permissions that convene needs. Any error other than
//! a denial is no evidence.

use convene_consul::{AgentClient, Error};
use convene_report::{Failure, Reason};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use uuid::Uuid;

const ADD_OPERATOR_WRITE: &str = "Add operator = \"write\" to the token's policy";
const SET_TOKEN: &str = "Set CONSUL_HTTP_TOKEN or CONSUL_HTTP_TOKEN_FILE. If it refers to a Secret, \
                         check that the Secret exists and has that key";

/// Reports the first problem with the token.
pub async fn diagnose_token(agent: &AgentClient) -> Option<Failure> {
    // The leader decides this request, so a restarted server that has not applied its log yet gets
    // the right result too.
    if let Err(error) = agent.raft_configuration().await {
        return error
            .is_denied()
            .then(|| operator_read_denied(agent, &error));
    }
    match agent.agent_self().await {
        Err(error) if error.lacks_permission() => Some(missing_permission(
            agent,
            "agent:read for this server",
            "convene cannot check this server's Raft log, or rejoin it to the cluster",
            "Add an agent_prefix rule with policy = \"write\" that matches the servers' node names",
        )),
        Ok(response)
            if response.debug_config.acls_enabled == Some(true)
                && is_operator_write_denied(agent).await =>
        {
            Some(missing_permission(
                agent,
                "operator:write",
                "restarting the leader pauses writes for an election",
                ADD_OPERATOR_WRITE,
            ))
        }
        _ => None,
    }
}

/// Requests the removal of a Raft peer that does not exist. Consul checks the permission first.
async fn is_operator_write_denied(agent: &AgentClient) -> bool {
    // The agent logs each of these requests as an error, so don't repeat one that was allowed.
    static WAS_ALLOWED: AtomicBool = AtomicBool::new(false);
    if WAS_ALLOWED.load(Relaxed) {
        return false;
    }
    let id = format!("convene-permission-check-{}", Uuid::new_v4());
    let Err(error) = agent.remove_raft_peer(&id).await else {
        return false;
    };
    WAS_ALLOWED.store(error.is_unknown_raft_peer(), Relaxed);
    error.lacks_permission()
}

fn operator_read_denied(agent: &AgentClient, error: &Error) -> Failure {
    let effect = "restarting the leader pauses writes for an election, and a server becomes ready \
                  before it is a voter";
    if agent.has_token() && error.is_unknown_token() {
        let message = format!(
            "Consul does not know convene's ACL token, so {effect}. Use the token's SecretID, not \
             its AccessorID. After a snapshot restore, only the tokens in that snapshot exist"
        );
        return Failure::new(Reason::TokenUnknown, message);
    }
    missing_permission(agent, "the operator permission", effect, ADD_OPERATOR_WRITE)
}

fn missing_permission(agent: &AgentClient, permission: &str, effect: &str, fix: &str) -> Failure {
    let message = if agent.has_token() {
        format!("convene's ACL token lacks {permission}, so {effect}. {fix}")
    } else {
        format!("convene has no ACL token, so {effect}. {SET_TOKEN}")
    };
    Failure::new(Reason::TokenMissing, message)
}
