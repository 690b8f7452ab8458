//! An agent that lives only to apply `peers.json`, so that the recovery keeps all entries.
//!
//! This agent asks a stand-in, even if it has watches or script checks: it ends before it runs
//! them. The real agent starts afterwards, with the user's environment.

use super::process::Process;
use super::stand_in::StandIn;
use crate::server::cluster::peers_json;
use crate::settings::Config;
use crate::volume::DataDir;
use convene_report::Failure;
use serde_json::json;
use std::ffi::OsString;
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

/// Runs the agent's command `words` until it has applied the `peers.json` in `data`.
pub async fn apply_peers_json(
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
    let words = [words, &[format!("-hcl={isolated}").into()]].concat();
    let mut agent = Process::start(&words, stand_in.launch())?;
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
