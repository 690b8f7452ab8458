//! Sets, lifts and tests the [read limit](convene_rules::start::read_limit).
//!
//! The limit is a file in a config directory of its own, because a reload cannot take back a flag,
//! and fails if a `-config-file` is missing. The directory therefore stays.

use super::Monitor;
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::port;
use crate::volume::READ_LIMIT;
use convene_consul::config::command::{READ_LIMIT_DIR, RunningAgent};
use convene_report::{Reason, error_chain};
use convene_rules::monitor::read_limit::{LiftTrigger, lift_trigger, must_reload_for_shutdown};
use convene_rules::monitor::state::ReadLimit;
use convene_rules::start::read_limit::{Obstacle, ReadLimitFacts, ReadLimitPlan, plan};
use nix::sys::signal::{Signal, kill, raise};
use nix::unistd::Pid;
use std::ffi::OsString;
use std::time::Duration;
use tokio::time::timeout;
use tracing::{info, warn};

const CONFIG: &str =
    r#"{"limits": {"request_limits": {"mode": "enforcing", "read_rate": 0, "write_rate": -1}}}"#;
/// How long a shutdown waits for the file to be deleted. The disk may hang.
const DELETE_TIMEOUT: Duration = Duration::from_secs(1);

pub fn warn_skipped(obstacle: Obstacle) {
    warn!(
        reason = %Reason::ReadLimitSkipped, ?obstacle,
        "ignoring --refuse-reads-until-ready: {obstacle}"
    );
}

/// Sets the limit if the rules allow that. Returns the flag that makes the agent load it.
pub async fn set(monitor: &Monitor, facts: ReadLimitFacts) -> Option<OsString> {
    match plan(facts) {
        ReadLimitPlan::Set => {}
        ReadLimitPlan::NotNeeded => return None,
        ReadLimitPlan::NoLeader => {
            info!(
                reason = %Reason::ReadLimitNotSet,
                "starting without the read limit of --refuse-reads-until-ready, because no other \
                 server responded as the leader"
            );
            return None;
        }
        ReadLimitPlan::Skip(obstacle) => {
            warn_skipped(obstacle);
            return None;
        }
    }
    let flag = monitor.worker.run(async |context| write(context)).await?;
    monitor.state().read_limit = ReadLimit::set();
    info!(
        read_limit = "set",
        "refusing reads until this server is ready"
    );
    Some(flag)
}

fn write(context: &Context) -> Option<OsString> {
    if let Err(error) = context.data.write(READ_LIMIT, CONFIG) {
        warn!(
            reason = %Reason::ReadLimitSkipped,
            "ignoring --refuse-reads-until-ready: {}", error_chain(&error)
        );
        // The write may have failed after it had created the file.
        let _ = context.data.delete_file(READ_LIMIT);
        return None;
    }
    let mut flag = OsString::from("-config-dir=");
    flag.push(context.data.path.join(READ_LIMIT_DIR));
    Some(flag)
}

/// Lifts the limit of a running server, or repeats the request.
pub async fn lift(monitor: &Monitor) {
    let trigger = lift_trigger(&monitor.state());
    let agent = prepare_reload(monitor).await;
    request_reload(monitor, agent, trigger);
}

/// Lifts the limit at the start of a shutdown, which can take minutes and runs without the monitor.
pub async fn lift_for_shutdown(monitor: &Monitor) {
    if !monitor.state().read_limit.is_active() {
        return;
    }
    if let Ok(agent) = timeout(DELETE_TIMEOUT, prepare_reload(monitor)).await
        && must_reload_for_shutdown(&monitor.state())
    {
        request_reload(monitor, agent, Some(LiftTrigger::Shutdown));
    }
}

/// Deletes the limit's file, and returns the agent's own process. That may not be convene's child,
/// which is then an entrypoint without `exec`, and would die of a SIGHUP.
async fn prepare_reload(monitor: &Monitor) -> Option<Pid> {
    let worker = monitor.worker.concurrent();
    let job = worker.run(async |context| {
        if let Err(error) = context.data.delete_file(READ_LIMIT) {
            warn!(reason = %Reason::VolumeNotWritable, "{}", error_chain(&error));
        }
        RunningAgent::find_descendant(&context.data.path).map(|agent| agent.pid)
    });
    job.await
}

fn request_reload(monitor: &Monitor, agent: Option<Pid>, trigger: Option<LiftTrigger>) {
    let mut state = monitor.state();
    if let Some(trigger) = trigger
        && !state.read_limit.is_lifting()
    {
        info!(
            read_limit = "lifting",
            ?trigger,
            "reloading the agent's config to accept reads"
        );
    }
    state.read_limit.record_reload_request();
    if agent.is_none_or(|pid| kill(pid, Signal::SIGHUP).is_err()) {
        // The supervisor forwards the signal to its child, if that is still running.
        let _ = raise(Signal::SIGHUP);
    }
}

/// Sends a read to this server's own port, and records the response if there is one.
pub async fn query(monitor: &Monitor) {
    let local = monitor.observer.local_agent();
    for address in local.addresses_by_priority() {
        if let Some(response) = port::test_read(&local.agent, address).await {
            return monitor.state().record_read(response);
        }
    }
}
