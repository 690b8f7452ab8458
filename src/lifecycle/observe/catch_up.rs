//! Checks whether this server has applied the cluster's Raft log since its agent started. Until
//! then, its stale reads are incomplete, and writes would pause if it became the leader.
//!
//! The leader's log keeps growing, so the target index is the leader's last index at the time the
//! agent first reported this leader. Once the target is reached, the check passes until the agent
//! restarts. The progress is stored on the volume, because each `convene check ready` is a new
//! process.

use super::{LocalAgent, port};
use crate::volume::{DataDir, LOG_APPLIED};
use convene_consul::AgentSelf;
use convene_consul::sockets::socket_ids;
use convene_report::Reason;
use convene_rules::monitor::check_error::{VoterCheckError, failed};
use convene_rules::monitor::readiness::FsmSample;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::sleep;

/// The delay between two samples, long enough for the agent to apply one batch.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The persisted progress of one agent process.
#[derive(Serialize, Deserialize)]
struct CatchUp {
    /// The listening sockets of the server port, which identify the agent process.
    #[serde(rename = "agent")]
    agent_sockets: Vec<String>,
    leader: Option<SocketAddr>,
    /// The leader's last log index when the agent first reported this leader.
    #[serde(rename = "log_end")]
    target_index: u64,
    /// Whether the server has caught up, as far as convene can determine.
    is_applied: bool,
}

impl CatchUp {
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
    CatchUp::read(data).is_some_and(|saved| {
        saved.is_applied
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
    let target_index =
        match CatchUp::read(data).filter(|saved| saved.agent_sockets == agent_sockets) {
            Some(saved) if saved.is_applied => return Ok(()),
            Some(saved) if saved.leader == Some(leader) => saved.target_index,
            _ => leader_last_index(local, agent_self, leader)
                .await
                .unwrap_or_default(),
        };
    let (index, is_applied) = match agent_self.and_then(FsmSample::of) {
        Some(sample) if sample.index < target_index => (sample.index, false),
        Some(sample) => {
            sleep(SAMPLE_INTERVAL).await;
            let later = FsmSample::of(&local.agent.agent_self().await?);
            (
                sample.index,
                later.is_some_and(|later| sample.has_applied(later, target_index)),
            )
        }
        None => {
            let Some(own_address) = local.advertised else {
                return Ok(());
            };
            let index = port::last_index(&local.agent, own_address)
                .await
                .unwrap_or(target_index);
            (index, index >= target_index)
        }
    };
    let progress = CatchUp {
        agent_sockets,
        leader: Some(leader),
        target_index,
        is_applied,
    };
    let write_result =
        data.write_without_fsync(LOG_APPLIED, &serde_json::json!(progress).to_string());
    if is_applied || write_result.is_err() {
        return Ok(());
    }
    let message = format!(
        "this server is still catching up with the leader's log, so its stale reads are \
         incomplete: it has reached index {index} of {target_index}"
    );
    failed(Reason::NotCaughtUp, &message)
}

/// The leader's last log index. Falls back to this server's commit index if the leader does not
/// respond.
async fn leader_last_index(
    local: &LocalAgent,
    agent_self: Option<&AgentSelf>,
    leader: SocketAddr,
) -> Option<u64> {
    if agent_self.is_some_and(AgentSelf::is_leader) {
        return agent_self?.numeric_raft_stat("last_log_index");
    }
    port::last_index(&local.agent, leader)
        .await
        .or_else(|| agent_self?.numeric_raft_stat("commit_index"))
}
