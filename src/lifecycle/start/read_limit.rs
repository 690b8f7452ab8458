//! Sets the [read limit](convene_rules::start::read_limit) before the agent starts. The
//! [monitor](crate::lifecycle::monitor::read_limit) lifts it.
//!
//! The limit is a file in a config directory of its own, because a reload cannot take back a flag,
//! and fails if a `-config-file` is missing. The directory therefore stays.

use super::agent_user::AgentUser;
use crate::lifecycle::context::Context;
use crate::lifecycle::process::is_script;
use crate::volume::{self, ACL_TOKENS, FORCED_PERSISTENCE, PEERS_JSON, READ_LIMIT};
use convene_consul::Version;
use convene_consul::config::AgentConfig;
use convene_consul::config::command::{AgentCommand, PERSIST_TOKENS, READ_LIMIT_DIR};
use convene_consul::config::entrypoint::is_entrypoint;
use convene_consul::credentials::Secret;
use convene_consul::rpc::diagnose_certificate;
use convene_pod::read_limit::Obstacle;
use convene_pod::scripts::container_with_seed_script;
use convene_pod::{Agent, Form, agent_container};
use convene_report::{Reason, error_chain};
use convene_rules::monitor::state::TokenPersistence;
use convene_rules::start::read_limit::{is_wanted, may_have_log_to_apply};
use convene_rules::start::{StartFacts, StartPlan};
use serde_json::{Value, json};
use std::ffi::{OsStr, OsString};
use std::process::Stdio;
use std::time::{Duration, SystemTime};
use tokio::process::Command;
use tokio::time::timeout;
use tracing::{info, warn};
use uuid::Uuid;

/// How long `consul version` may take. It needs 40 ms, but a CPU limit can throttle it.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// What the limit depends on in the command line of `convene run`.
#[derive(Clone)]
pub struct LimitOptions {
    /// The value of `--refuse-reads-until-ready`, if the user has set it.
    pub setting: Option<bool>,
    pub form: Form,
    pub command: AgentCommand,
}

/// A limit whose file has been written.
#[derive(Debug)]
pub struct WrittenLimit {
    /// The flags that the agent needs for it.
    pub flags: Vec<OsString>,
    /// With ACLs, a token that the agent accepts before it has applied its log.
    pub recovery_token: Option<Secret>,
    pub persistence: TokenPersistence,
    /// The modification time of any [`ACL_TOKENS`] that the agent will find.
    pub old_tokens_modified: Option<SystemTime>,
}

/// Why a server starts without the limit.
enum Skip {
    Obstacle(Obstacle),
    Volume(volume::Error),
}

/// Deletes the limit of an agent that exited before the lift, and the tokens that the previous agent
/// persisted only because of its limit. The user expects those to end with that agent.
pub(super) fn remove_leftovers(context: &Context) {
    let Context { config, data, .. } = context;
    // No agent loads this file unless the limit is set again.
    let _ = data.delete_file(READ_LIMIT);
    // The record applies to one start, because the next agent may have other settings.
    if data.delete_file(FORCED_PERSISTENCE).unwrap_or(false)
        && !config.agent().persists_tokens()
        && !config.may_be_incomplete()
        && let Err(error) = data.delete_file(ACL_TOKENS)
    {
        warn!(reason = %Reason::VolumeNotWritable, "{}", error_chain(&error));
    }
}

/// Writes the limit's file if the server needs it. Logs why that is impossible, if it is.
pub(super) async fn set(
    context: &Context,
    options: &LimitOptions,
    facts: &StartFacts<'_>,
    start: StartPlan,
) -> Option<WrittenLimit> {
    if !is_wanted(facts, options.setting)
        || !may_have_log_to_apply(facts, start)
        || context.data.exists(PEERS_JSON).unwrap_or(false)
    {
        return None;
    }
    let result = match find_obstacle(context, options).await {
        Some(obstacle) => Err(Skip::Obstacle(obstacle)),
        None => write(context, &options.command),
    };
    match result {
        Ok(limit) => {
            info!(
                read_limit = "set",
                "refusing reads until this server has applied its log"
            );
            return Some(limit);
        }
        Err(Skip::Obstacle(obstacle)) => warn!(
            reason = %Reason::ReadLimitSkipped, ?obstacle,
            "this server answers reads before it has applied its log, because {}. To prevent wrong \
             answers, {}",
            obstacle.cause(), obstacle.way_out()
        ),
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

async fn find_obstacle(context: &Context, options: &LimitOptions) -> Option<Obstacle> {
    let (command, consul) = (&options.command, &context.consul);
    if options.form != Form::Run {
        return Some(Obstacle::NotSupervised);
    }
    if options.setting.is_none() && has_seed_script(context) {
        return Some(Obstacle::SeedScript);
    }
    // The entrypoint of Consul's image runs the `consul` on its PATH.
    let program = command.agent_program().filter(|it| !is_entrypoint(it));
    if program.is_some_and(|program| is_script(program)) {
        return Some(Obstacle::Wrapper);
    }
    if let Some(obstacle) = Obstacle::in_config(&command.config, &command.flags) {
        return Some(obstacle);
    }
    if let Some(tls) = &consul.rpc_tls
        && diagnose_certificate(tls, &consul.rpc_server_name).is_some()
    {
        return Some(Obstacle::Certificate);
    }
    let version = version_of(program.map_or("consul".as_ref(), OsString::as_os_str)).await?;
    (!version.has_request_limits()).then_some(Obstacle::Version)
}

/// False if convene could not read its Pod.
fn has_seed_script(context: &Context) -> bool {
    let agent = (context.pod.spec())
        .and_then(|pod| Some(Agent::read(pod, agent_container(pod, &[])?, &[])));
    agent.is_some_and(|agent| container_with_seed_script(&agent, Form::Run).is_some())
}

/// Runs `consul version`, without any wrapper. `None` if that reports no version in time.
async fn version_of(consul: &OsStr) -> Option<Version> {
    let output = Command::new(consul)
        .arg("version")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    Version::from_cli_output(&timeout(VERSION_TIMEOUT, output).await.ok()?.ok()?.stdout)
}

fn write(context: &Context, command: &AgentCommand) -> Result<WrittenLimit, Skip> {
    let (data, config) = (&context.data, &command.config);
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
    let (mut flags, mut persistence) = (vec![directory_flag], TokenPersistence::Unchanged);
    // A wrapper or an entrypoint may turn ACLs on with settings that convene cannot see yet.
    let may_have_acls = has_acls
        || command.is_started_indirectly
        || command.agent_program().is_some_and(is_entrypoint);
    if may_have_acls && !config.persists_tokens() {
        flags.push(PERSIST_TOKENS.into());
        persistence = TokenPersistence::Unchecked;
    }
    Ok(WrittenLimit {
        flags,
        recovery_token,
        persistence,
        old_tokens_modified: data.modified(ACL_TOKENS),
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
