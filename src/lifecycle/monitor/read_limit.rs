//! Watches a server that has the [read limit](convene_rules::start::read_limit), and lifts it.

use super::Monitor;
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::catch_up::{leader_last_index, measure};
use crate::volume::READ_LIMIT;
use convene_consul::config::command::RunningAgent;
use convene_consul::credentials::TokenSource;
use convene_consul::{AgentClient, Error};
use convene_report::{Reason, error_chain};
use convene_rules::monitor::catch_up::FsmSample;
use convene_rules::monitor::read_limit::{LiftTrigger, lift_trigger};
use convene_rules::monitor::state::LogProgress;
use nix::sys::signal::{Signal, kill, raise};
use nix::unistd::Pid;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::time::sleep;
use tracing::{info, warn};

/// How long an agent without many services takes for a reload.
const RELOAD_TIME: Duration = Duration::from_millis(50);

/// The result of [`prepare_reload`].
enum Preparation {
    /// Holds the agent's own process, if convene can see it. That may not be convene's child, which
    /// is then a wrapper without `exec`, and would die of a SIGHUP.
    Done(Option<Pid>),
    /// A wrapper has not started the agent yet.
    NoAgent,
}

/// Records whether the server has applied the leader's log. Unlike the readiness check, this also
/// works for a non-voter, and never settles for entries that were only received.
pub async fn query_progress(monitor: &Monitor) {
    let Some(leader) = monitor.state().agent.leader_status().leader() else {
        return;
    };
    let progress = match log_progress(monitor, leader).await {
        Ok(progress) => progress,
        Err(error) if error.is_tls_failure() => LogProgress::Hidden,
        Err(error) if error.is_unresponsive() || error.is_refused() => LogProgress::Unknown,
        Err(_) => LogProgress::Hidden,
    };
    monitor.state().record_log_progress(progress);
}

async fn log_progress(monitor: &Monitor, leader: SocketAddr) -> Result<LogProgress, Error> {
    let agent_self = with_any_token(monitor, AgentClient::agent_self).await?;
    let Some(first) = FsmSample::of(&agent_self) else {
        return Ok(LogProgress::Hidden);
    };
    let mut progress = monitor.state().read_limit.catch_up;
    if !progress.has_target(leader) {
        let consul = &monitor.context.consul;
        let Some(index) = leader_last_index(consul, Some(&agent_self), leader).await else {
            return Ok(LogProgress::Unknown);
        };
        progress.set_target(leader, index);
    }
    let second_request = with_any_token(monitor, AgentClient::agent_self);
    let result = measure(&mut progress, first, second_request).await;
    monitor.state().read_limit.catch_up = progress;
    result?;
    Ok(if progress.is_applied() {
        LogProgress::Applied
    } else {
        LogProgress::Behind
    })
}

/// Sends a request with the agent's recovery token. Falls back to convene's own token if there is
/// none, or if a hook has replaced it.
async fn with_any_token<T>(
    monitor: &Monitor,
    request: impl AsyncFn(&AgentClient) -> Result<T, Error>,
) -> Result<T, Error> {
    let consul = &monitor.context.consul;
    if let Some(token) = &monitor.recovery_token {
        let client = AgentClient {
            token: Some(TokenSource::Inline(token.clone())),
            ..consul.clone()
        };
        match request(&client).await {
            Err(error) if error.is_denied() => {}
            result => return result,
        }
    }
    request(consul).await
}

/// Lifts the limit of a running server, or repeats the request.
pub async fn lift(monitor: &Monitor) {
    let trigger = lift_trigger(&monitor.state());
    let this = monitor.clone();
    let job = async move |context: &Context| prepare_reload(&this, context);
    let Preparation::Done(agent) = monitor.worker.concurrent().run(job).await else {
        return monitor.state().record_agent_missing();
    };
    request_reload(monitor, agent, trigger).await;
    // Readiness waits for the result, so don't leave it to the next poll.
    sleep(RELOAD_TIME).await;
    query(monitor).await;
}

/// Deletes the files that the reload must not load.
fn prepare_reload(monitor: &Monitor, context: &Context) -> Preparation {
    let agent = RunningAgent::find_descendant(&context.data.path);
    if agent.is_none() && monitor.state().read_limit.unknown_since().is_none() {
        return Preparation::NoAgent;
    }
    if let Err(error) = context.data.delete_file(READ_LIMIT) {
        warn!(reason = %Reason::VolumeNotWritable, "{}", error_chain(&error));
    }
    if let Some(agent) = &agent {
        monitor.remove_old_tokens(context, agent);
    }
    Preparation::Done(agent.map(|agent| agent.pid))
}

/// Prefers a signal, which needs neither a token nor a working API. It fails without `CAP_KILL` if
/// the agent runs as another user.
async fn request_reload(monitor: &Monitor, agent: Option<Pid>, trigger: Option<LiftTrigger>) {
    let is_agent_stopping = || monitor.context.is_agent_stopping.load(SeqCst);
    if is_agent_stopping() {
        return;
    }
    record_request(monitor, trigger);
    if agent.is_some_and(|pid| kill(pid, Signal::SIGHUP).is_ok()) {
        return;
    }
    if let Err(error) = with_any_token(monitor, AgentClient::reload).await {
        info!(%error, "could not request a config reload through the agent's API");
        // The supervisor forwards the signal to its child, but a wrapper could die of it.
        if !is_agent_stopping() && !monitor.context.config.is_started_indirectly() {
            let _ = raise(Signal::SIGHUP);
        }
    }
}

fn record_request(monitor: &Monitor, trigger: Option<LiftTrigger>) {
    let limit = &mut monitor.state().read_limit;
    if let Some(trigger) = trigger
        && !limit.is_lifting()
    {
        info!(
            read_limit = "lifting",
            ?trigger,
            "reloading the agent's config to accept reads"
        );
    }
    limit.record_reload_request();
}

/// Sends a read to this server's own port, and records the response if there is one.
pub async fn query(monitor: &Monitor) {
    if let Some(response) = monitor.observer.local_agent().test_read().await {
        monitor.state().record_read(response);
    }
}
