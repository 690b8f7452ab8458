//! Sets the [read limit](convene_rules::start::read_limit) before the agent starts. The
//! [monitor](crate::lifecycle::monitor::read_limit) lifts it.
//!
//! The limit is a file in a config directory of its own, because a reload cannot take back a flag,
//! and fails if a `-config-file` is missing. The directory therefore stays.

use super::agent_user::AgentUser;
use super::process::is_script;
use super::version;
use crate::lifecycle::context::Context;
use crate::volume::{self, ACL_TOKENS, READ_LIMIT};
use convene_consul::Version;
use convene_consul::config::AgentConfig;
use convene_consul::config::command::{AgentCommand, READ_LIMIT_DIR};
use convene_consul::config::entrypoint::is_entrypoint;
use convene_consul::credentials::Secret;
use convene_consul::rpc::diagnose_certificate;
use convene_pod::read_limit::Obstacle;
use convene_report::{Reason, error_chain};
use serde_json::{Value, json};
use std::ffi::OsString;
use tracing::{info, warn};
use uuid::Uuid;

/// Keeps the tokens that a hook has set through the agent's API, which the reload would drop.
const PERSIST_TOKENS: &str = "-hcl=acl{enable_token_persistence=true}";

/// A limit whose file has been written.
pub struct WrittenLimit {
    /// The flags that the agent needs for it.
    pub flags: Vec<OsString>,
    /// With ACLs, a token that the agent accepts before it has applied its log.
    pub recovery_token: Option<Secret>,
}

/// Why a server starts without the limit.
enum Skip {
    Obstacle(Obstacle),
    Volume(volume::Error),
}

pub fn warn_skipped(obstacle: Obstacle) {
    warn!(
        reason = %Reason::ReadLimitSkipped, ?obstacle,
        "this server answers reads before it has applied its log, because {}. To prevent wrong \
         answers, {}",
        obstacle.cause(), obstacle.way_out()
    );
}

/// Finds an obstacle in the agent's command and config.
pub fn obstacle(command: &AgentCommand) -> Option<Obstacle> {
    if has_wrapper(command) {
        Some(Obstacle::Wrapper)
    } else {
        Obstacle::in_config(&command.config, &command.flags)
    }
}

/// Whether a program other than the entrypoint of Consul's image starts the agent. That includes a
/// script that is named like Consul's binary.
fn has_wrapper(command: &AgentCommand) -> bool {
    let program = command.words.iter().find(|word| !is_entrypoint(word));
    command.wrapper_word_count() > 0 || program.is_some_and(|it| it != "agent" && is_script(it))
}

/// Writes the limit's file, or else logs why the server starts without it.
pub async fn set(context: &Context, command: &AgentCommand) -> Option<WrittenLimit> {
    match try_set(context, command).await {
        Ok(limit) => {
            info!(
                read_limit = "set",
                "refusing reads until this server has applied its log"
            );
            return Some(limit);
        }
        Err(Skip::Obstacle(obstacle)) => warn_skipped(obstacle),
        Err(Skip::Volume(error)) => {
            warn!(
                reason = %Reason::ReadLimitSkipped,
                "this server answers reads before it has applied its log: {}", error_chain(&error)
            );
            // The write may have failed after it had created the file.
            let _ = context.data.delete_file(READ_LIMIT);
        }
    }
    None
}

async fn try_set(context: &Context, command: &AgentCommand) -> Result<WrittenLimit, Skip> {
    let (data, config) = (&context.data, &command.config);
    if let Some(obstacle) = obstacle(command) {
        return Err(Skip::Obstacle(obstacle));
    }
    let consul = &context.consul;
    if let Some(tls) = &consul.rpc_tls
        && diagnose_certificate(tls, &consul.rpc_server_name).is_some()
    {
        return Err(Skip::Obstacle(Obstacle::Certificate));
    }
    let version = version::of_command(command).await;
    if !version.is_some_and(Version::has_request_limits) {
        return Err(Skip::Obstacle(Obstacle::Version));
    }
    let has_acls = config.acls_enabled() == Some(true);
    let user = AgentUser::of(command, data);
    let own_token = config.recovery_token().filter(|_| has_acls);
    // Only the agent may read a temporary token, so its user must be known.
    let token_reader = user.id.filter(|_| has_acls && own_token.is_none());
    let temporary_token = token_reader.map(|_| Secret(Uuid::new_v4().to_string()));
    let text = limit_config(config, temporary_token.as_ref()).to_string();
    let recovery_token = own_token.or(temporary_token);
    let may_request_reload = !config.restricts_api() && (!has_acls || recovery_token.is_some());
    if !user.accepts_signals && !may_request_reload {
        return Err(Skip::Obstacle(Obstacle::NoReload));
    }
    match token_reader {
        Some(uid) => data.write_for_user(READ_LIMIT, &text, uid),
        None => data.write(READ_LIMIT, &text),
    }
    .map_err(Skip::Volume)?;
    let mut directory_flag = OsString::from("-config-dir=");
    directory_flag.push(data.path.join(READ_LIMIT_DIR));
    let mut flags = vec![directory_flag];
    if has_acls && !config.persists_tokens() {
        // The user expects such tokens to end with the agent that received them.
        data.delete_file(ACL_TOKENS).map_err(Skip::Volume)?;
        flags.push(PERSIST_TOKENS.into());
    }
    Ok(WrittenLimit {
        flags,
        recovery_token,
    })
}

/// Returns the content of the limit's file, which overrides the user's files until the reload.
fn limit_config(user_config: &AgentConfig, recovery_token: Option<&Secret>) -> Value {
    // The user's write rate stays only if the user enforces it too.
    let limits = if user_config.text("limits.request_limits.mode") == Some("enforcing") {
        json!({"request_limits": {"read_rate": 0}})
    } else {
        json!({"request_limits": {"mode": "enforcing", "read_rate": 0, "write_rate": -1}})
    };
    match recovery_token {
        Some(Secret(token)) => {
            json!({"limits": limits, "acl": {"tokens": {"agent_recovery": token}}})
        }
        None => json!({"limits": limits}),
    }
}
