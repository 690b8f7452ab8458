//! Checks whether this server has applied the log of its cluster since its agent started. Before
//! that, its own answers lack data, and writes would pause if it became the leader.
//!
//! The leader's log grows all the time. So the check is about the log's end when the agent first
//! saw this leader, and it succeeds only once for each start of the agent. `convene check ready` is
//! a new process each time, so this is remembered on the volume.

use super::vote::{NotProved, no};
use super::{Local, port};
use crate::volume::{DataDir, LOG_APPLIED};
use convene_consul::AgentSelf;
use convene_consul::sockets::names_at;
use convene_report::Reason;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::sleep;

/// Consul hands at most this many entries at once from its log to its data (`MaxAppendEntries` in
/// hashicorp/raft).
const BATCH: u64 = 64;
/// The time between two queries of the agent. In this time, the agent applies one batch.
const PAUSE: Duration = Duration::from_millis(100);

/// What convene remembers of one start of the agent.
#[derive(Serialize, Deserialize)]
struct CatchUp {
    /// The sockets of the agent's server port. They tell the agent's starts apart.
    agent: Vec<String>,
    leader: Option<SocketAddr>,
    /// The end of the leader's log when the agent first saw this leader.
    log_end: u64,
    /// Whether the server has caught up, as far as convene can tell.
    is_applied: bool,
}

impl CatchUp {
    fn read(data: &DataDir) -> Option<Self> {
        serde_json::from_str(&data.read(LOG_APPLIED).ok()??).ok()
    }
}

/// How far an agent has applied its log.
#[derive(Clone, Copy)]
struct Applied {
    /// The last entry that left the log. It may still be in the queue.
    index: u64,
    /// The batches in the queue.
    pending: u64,
}

impl Applied {
    fn of(agent: &AgentSelf) -> Option<Self> {
        Some(Self {
            index: agent.raft("applied_index")?,
            pending: agent.raft("fsm_pending")?,
        })
    }

    /// Whether the entry `log_end` is in the server's data. `later` is from a second query.
    /// The agent takes a batch out of the queue before it applies the batch, so one empty queue
    /// proves nothing. And under constant load, the queue may never be empty.
    fn has(self, later: Self, log_end: u64) -> bool {
        let is_idle = self.index >= log_end && self.pending == 0 && later.pending == 0;
        let unfinished = (later.pending + 1) * BATCH;
        is_idle || later.index.saturating_sub(unfinished) >= log_end
    }
}

/// Whether an earlier check has found the running agent ready, and no later one the opposite.
pub fn was_proved(local: &Local, data: &DataDir) -> bool {
    let sockets = sockets(local);
    CatchUp::read(data)
        .is_some_and(|known| known.is_applied && known.agent.iter().any(|it| sockets.contains(it)))
}

/// A server that has lost its vote must prove again that it is ready.
pub(super) fn forget(data: &DataDir) {
    let _ = data.delete_file(LOG_APPLIED);
}

fn sockets(local: &Local) -> Vec<String> {
    local.own.iter().copied().flat_map(names_at).collect()
}

/// Fails until this server has applied what the leader's log had when the agent first saw this
/// leader. Succeeds if that cannot be remembered, for example since the volume is full.
///
/// Without `agent:read`, nothing is `described`, and it is enough that the log has arrived. If the
/// server ports do not tell that either, the server counts as caught up: they might never tell.
pub(super) async fn check(
    local: &Local,
    described: Option<&AgentSelf>,
    leader: SocketAddr,
    data: &DataDir,
) -> Result<(), NotProved> {
    let agent = described
        .and_then(AgentSelf::server_socket)
        .map_or_else(|| sockets(local), names_at);
    let log_end = match CatchUp::read(data).filter(|known| known.agent == agent) {
        Some(known) if known.is_applied => return Ok(()),
        Some(known) if known.leader == Some(leader) => known.log_end,
        _ => leaders_index(local, described, leader)
            .await
            .unwrap_or_default(),
    };
    let (index, is_applied) = match described.and_then(Applied::of) {
        Some(applied) if applied.index < log_end => (applied.index, false),
        Some(applied) => {
            sleep(PAUSE).await;
            let later = Applied::of(&local.agent.describe().await?);
            (
                applied.index,
                later.is_some_and(|later| applied.has(later, log_end)),
            )
        }
        None => {
            let Some(own) = local.advertised else {
                return Ok(());
            };
            let index = port::last_index(&local.agent, own).await.unwrap_or(log_end);
            (index, index >= log_end)
        }
    };
    let progress = CatchUp {
        agent,
        leader: Some(leader),
        log_end,
        is_applied,
    };
    let saved = data.note(LOG_APPLIED, &serde_json::json!(progress).to_string());
    if is_applied || saved.is_err() {
        return Ok(());
    }
    let message = format!(
        "this server still catches up with the leader's log, so its own answers lack data: it has \
         reached entry {index} of {log_end}"
    );
    no(Reason::NotCaughtUp, &message)
}

/// The index of the last entry in the leader's log. If the leader does not tell, this is the last
/// entry that this server knows to be committed.
async fn leaders_index(
    local: &Local,
    described: Option<&AgentSelf>,
    leader: SocketAddr,
) -> Option<u64> {
    if described.is_some_and(AgentSelf::leads) {
        return described?.raft("last_log_index");
    }
    port::last_index(&local.agent, leader)
        .await
        .or_else(|| described?.raft("commit_index"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_counts_as_applied_when_it_has_left_the_queue() {
        for (first, later, expected) in [
            ((100, 0), (100, 0), true),
            ((99, 0), (100, 0), false),
            ((100, 1), (100, 0), false),
            ((100, 0), (101, 1), false),
            // Under constant load, the queue is never empty.
            ((500, 3), (356, 3), true),
            ((500, 3), (355, 3), false),
        ] {
            let applied = |(index, pending)| Applied { index, pending };
            assert_eq!(
                applied(first).has(applied(later), 100),
                expected,
                "{first:?} {later:?}"
            );
        }
    }
}
