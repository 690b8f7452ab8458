//! Checks whether this server has applied the cluster's Raft log since its agent started. Until
//! then, its stale reads are incomplete, and writes would pause if it became the leader.
//!
//! Once [the rule](convene_rules::monitor::catch_up) finds the log applied, the check passes until
//! the agent restarts. The progress is stored on the volume, because each `convene check ready` is
//! a new process.

use super::{LocalAgent, port};
use crate::volume::{DataDir, LOG_APPLIED};
use convene_consul::sockets::socket_ids;
use convene_consul::{AgentClient, AgentSelf, Error};
use convene_report::Reason;
use convene_rules::monitor::catch_up::{CatchUp, FsmSample};
use convene_rules::monitor::check_error::{VoterCheckError, failed};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use tokio::time::sleep;

/// The content of [`LOG_APPLIED`].
#[derive(Serialize, Deserialize)]
struct Saved {
    /// The listening sockets of the server port, which identify the agent process.
    #[serde(rename = "agent")]
    agent_sockets: Vec<String>,
    #[serde(flatten)]
    progress: CatchUp,
}

impl Saved {
    fn read(data: &DataDir) -> Option<Self> {
        serde_json::from_str(&data.read(LOG_APPLIED).ok()??).ok()
    }
}

/// Discards the progress, so that a server that lost its vote has to catch up again.
pub(super) fn reset_progress(data: &DataDir) {
    let _ = data.delete_file(LOG_APPLIED);
}

/// Whether an earlier check found the running agent ready, and no later check has found that it
/// lost its vote.
pub fn was_ready_before(local: &LocalAgent, data: &DataDir) -> bool {
    let current_sockets = listening_sockets(local);
    Saved::read(data).is_some_and(|saved| {
        saved.progress.is_applied()
            && saved
                .agent_sockets
                .iter()
                .any(|socket| current_sockets.contains(socket))
    })
}

fn listening_sockets(local: &LocalAgent) -> Vec<String> {
    local
        .own_addresses
        .iter()
        .copied()
        .flat_map(socket_ids)
        .collect()
}

/// Fails until this server has applied the target index. Passes if the progress cannot be stored,
/// for example because the volume is full.
///
/// If the ACL token lacks `agent:read`, `agent_self` is `None`, and it is sufficient that the
/// entries have been received. If the server RPC ports do not report their last log index either,
/// the check passes, because it might otherwise never pass.
pub(super) async fn check(
    local: &LocalAgent,
    agent_self: Option<&AgentSelf>,
    leader: SocketAddr,
    data: &DataDir,
) -> Result<(), VoterCheckError> {
    let agent_sockets = agent_self
        .and_then(AgentSelf::rpc_bind_address)
        .map_or_else(|| listening_sockets(local), socket_ids);
    let saved = Saved::read(data).filter(|saved| saved.agent_sockets == agent_sockets);
    let mut progress = saved.map_or_default(|saved| saved.progress);
    if progress.is_applied() {
        return Ok(());
    }
    if !progress.has_target(leader) {
        let index = leader_last_index(&local.agent, agent_self, leader)
            .await
            .or_else(|| agent_self?.numeric_raft_stat("commit_index"));
        progress.set_target(leader, index.unwrap_or_default());
    }
    let target_index = progress.target_index();
    let index = match (agent_self.and_then(FsmSample::of), local.advertised) {
        (Some(first), _) => {
            measure(&mut progress, first, local.agent.agent_self()).await?;
            first.index
        }
        (None, Some(own_address)) => {
            let index = port::last_index(&local.agent, own_address)
                .await
                .unwrap_or(target_index);
            progress.record_received(index);
            index
        }
        (None, None) => return Ok(()),
    };
    let saved = Saved {
        agent_sockets,
        progress,
    };
    let write_result = data.write_without_fsync(LOG_APPLIED, &serde_json::json!(saved).to_string());
    if progress.is_applied() || write_result.is_err() {
        return Ok(());
    }
    let message = format!(
        "this server is still catching up with the leader's log, so its stale reads are \
         incomplete: it has reached index {index} of {target_index}"
    );
    failed(Reason::NotCaughtUp, &message)
}

/// Updates `progress` with a sample. Sends `second_request` only if the rule needs a second one.
pub async fn measure(
    progress: &mut CatchUp,
    first: FsmSample,
    second_request: impl Future<Output = Result<AgentSelf, Error>>,
) -> Result<(), Error> {
    if let Some(delay) = progress.record_first_sample(first) {
        sleep(delay).await;
        if let Some(second) = FsmSample::of(&second_request.await?) {
            progress.record_second_sample(first, second);
        }
    }
    Ok(())
}

/// The leader's last log index. `None` if the leader does not respond.
pub async fn leader_last_index(
    agent: &AgentClient,
    agent_self: Option<&AgentSelf>,
    leader: SocketAddr,
) -> Option<u64> {
    match agent_self.filter(|agent_self| agent_self.is_leader()) {
        Some(agent_self) => agent_self.numeric_raft_stat("last_log_index"),
        None => port::last_index(agent, leader).await,
    }
}
