//! Runs a short-lived agent whose only job is to apply `peers.json` without dropping log entries.
//!
//! This agent always uses the [stand-in API](super::stand_in), even if it has watches or script
//! checks, because it exits before running them. The real agent starts afterwards, with the user's
//! environment.
//!
//! A wrapper script's own `CONSUL_HTTP_ADDR` is overridden, unless the script has the name of the
//! Consul binary or the image's entrypoint script, or does not execute its arguments.

use super::stand_in::StandIn;
use crate::lifecycle::cluster::peers_json;
use crate::lifecycle::context::Context;
use crate::lifecycle::process::Process;
use crate::settings::Config;
use crate::volume::DataDir;
use convene_consul::config::command::AgentCommand;
use convene_report::{Failure, Reason};
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a killed agent may take to release its memory and its ports.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of running the recovery agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum RecoveryOutcome {
    /// Consul has written a snapshot with all data and the new Raft configuration, and has deleted
    /// `peers.json`.
    Complete,
    /// The agent exited with this code before completing the recovery.
    Failed(u8),
}

/// Applies this server's `peers.json` by running the user's command with `config_argument`, the
/// flag that holds convene's config, appended.
pub async fn complete_recovery(
    context: &Context,
    command: &AgentCommand,
    config_argument: &OsStr,
) -> Result<RecoveryOutcome, Failure> {
    let Context { config, data, .. } = context;
    let argv = command.words_with_final_argument(config_argument);
    let (wrapper, agent_argv) = argv.split_at(command.wrapper_word_count());
    let recovery = apply_peers_json(wrapper, agent_argv, data, config).await?;
    // `apply_peers_json` inserts an `env` command after the wrapper. If the wrapper may have
    // rejected that command, retry without it. An exit code of 128 or more is not a rejection: it
    // means that a signal killed the process.
    if wrapper.is_empty() || !matches!(recovery, RecoveryOutcome::Failed(..128)) {
        return Ok(recovery);
    }
    let message = "the wrapper could not run the recovery through `env`; retrying with its usual \
                   arguments. If it sets CONSUL_HTTP_ADDR, Consul 1.22 and later will drop entries: \
                   docs/recovery.md#intentions-are-missing-after-a-recovery";
    context
        .events
        .warn(Reason::RecoveryDropsEntries, message)
        .await;
    apply_peers_json(&[], &argv, data, config).await
}

/// Runs the agent command `argv` until it has applied the `peers.json` in `data`. `wrapper` is the
/// part of the user's command that precedes `consul`, such as an entrypoint script.
pub async fn apply_peers_json(
    wrapper: &[OsString],
    argv: &[OsString],
    data: &DataDir,
    config: &Config,
) -> Result<RecoveryOutcome, Failure> {
    let stand_in = StandIn::open(config).await?;
    let address = stand_in.address;
    // Consul binds its gossip port after the recovery. Giving it a port that is already taken makes
    // it exit before it can join, become the leader, or serve a request.
    let conflicting_gossip_port = json!({
        "serf_lan": address.ip(),
        "ports": {"serf_lan": address.port(), "serf_wan": -1},
    });
    let mut command = wrapper.to_vec();
    // The wrapper may set `CONSUL_HTTP_ADDR` and `CONSUL_HTTP_SSL` for its own requests. Insert
    // `env` between the wrapper and the agent, so that the agent still uses the stand-in.
    if !wrapper.is_empty() {
        let api = format!("CONSUL_HTTP_ADDR=http://{address}");
        command.extend(["env", &api, "CONSUL_HTTP_SSL=false"].map(OsString::from));
    }
    command.extend_from_slice(argv);
    command.push(format!("-hcl={conflicting_gossip_port}").into());
    let mut agent = Process::start(&command, stand_in.launch())?;
    let recovery = until_applied(&mut agent, data).await;
    // Kill the agent instead of waiting for it to exit. It would first load the new snapshot, which
    // is slow and pointless.
    if !agent.is_gone() {
        agent.kill();
    }
    let _ = timeout(EXIT_TIMEOUT, until_gone(&mut agent)).await;
    recovery
}

/// Waits until Consul deletes `peers.json`, which is the last step of a recovery.
async fn until_applied(agent: &mut Process, data: &DataDir) -> Result<RecoveryOutcome, Failure> {
    loop {
        let exit_code = agent.reap();
        if !peers_json::exists(data)? {
            return Ok(RecoveryOutcome::Complete);
        }
        if let Some(code) = exit_code {
            return Ok(RecoveryOutcome::Failed(code));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn until_gone(agent: &mut Process) {
    while !agent.is_gone() {
        sleep(POLL_INTERVAL).await;
    }
}
