//! An agent that lives only to apply `peers.json`, so that the recovery keeps all entries.
//!
//! This agent asks a stand-in, even if it has watches or script checks: it ends before it runs
//! them. The real agent starts afterwards, with the user's environment.

use super::process::Process;
use super::stand_in::StandIn;
use crate::server::cluster::peers_json;
use crate::server::context::Context;
use crate::settings::Config;
use crate::volume::DataDir;
use convene_consul::agent_command::AgentCommand;
use convene_report::{Failure, Reason};
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a killed agent may take to give up its memory and its ports.
const END_TIMEOUT: Duration = Duration::from_secs(10);

/// How the agent of a recovery has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Recovery {
    /// A snapshot has all data, and the Raft configuration of `peers.json`, which is gone.
    Complete,
    /// The agent has exited with this code before that.
    Failed(u8),
}

/// Applies this server's `peers.json` by the user's command, with `last_flag` at its end.
pub async fn complete_recovery(
    context: &Context,
    command: &AgentCommand,
    last_flag: &OsStr,
) -> Result<Recovery, Failure> {
    let Context { config, data, .. } = context;
    let words = command.with_flag(last_flag);
    let (wrapper, agent) = words.split_at(command.wrapper_words());
    let recovery = apply_peers_json(wrapper, agent, data, config).await?;
    // A higher code stands for a signal, which says nothing about the wrapper.
    if wrapper.is_empty() || !matches!(recovery, Recovery::Failed(..128)) {
        return Ok(recovery);
    }
    let message = "the wrapper has not run the recovery through `env`, so it gets its usual \
                   arguments. If it sets CONSUL_HTTP_ADDR, Consul 1.22 and later now drops entries: \
                   docs/runbook.md#intentions-are-missing-after-a-recovery";
    context
        .events
        .warn(Reason::RecoveryDropsEntries, message)
        .await;
    apply_peers_json(&[], &words, data, config).await
}

/// Runs the agent's command `words`, behind `wrapper`, until it has applied the `peers.json` in
/// `data`.
pub async fn apply_peers_json(
    wrapper: &[OsString],
    words: &[OsString],
    data: &DataDir,
    config: &Config,
) -> Result<Recovery, Failure> {
    let stand_in = StandIn::open(config).await?;
    let address = stand_in.address;
    // Consul opens its gossip port after the recovery. That port is taken, so the agent ends by
    // itself before it joins, leads or answers anybody.
    let isolated = json!({
        "serf_lan": address.ip(),
        "ports": {"serf_lan": address.port(), "serf_wan": -1},
    });
    let mut command = wrapper.to_vec();
    // A wrapper can set these variables for its own calls, so `env` has the last word.
    if !wrapper.is_empty() {
        let api = format!("CONSUL_HTTP_ADDR=http://{address}");
        command.extend(["env", &api, "CONSUL_HTTP_SSL=false"].map(OsString::from));
    }
    command.extend_from_slice(words);
    command.push(format!("-hcl={isolated}").into());
    let mut agent = Process::start(&command, stand_in.launch())?;
    let recovery = until_applied(&mut agent, data).await;
    // The agent would first load the new snapshot, which takes long and serves nobody.
    if !agent.is_gone() {
        agent.kill();
    }
    let _ = timeout(END_TIMEOUT, until_gone(&mut agent)).await;
    recovery
}

/// Waits until Consul has deleted `peers.json`, which is its last step of a recovery.
async fn until_applied(agent: &mut Process, data: &DataDir) -> Result<Recovery, Failure> {
    loop {
        let exited = agent.reap();
        if !peers_json::exists(data)? {
            return Ok(Recovery::Complete);
        }
        if let Some(code) = exited {
            return Ok(Recovery::Failed(code));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn until_gone(agent: &mut Process) {
    while !agent.is_gone() {
        sleep(POLL_INTERVAL).await;
    }
}
