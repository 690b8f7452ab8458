//! Checks whether this server has applied the log of its cluster since its agent started. Before
//! that, its own answers lack data, and writes would pause if it became the leader.
//!
//! The leader's log grows all the time. So the check is about the log's end when the agent first
//! saw this leader, and it succeeds only once for each start of the agent. `convene check ready` is
//! a new process each time, so this is remembered on the volume.

use crate::server::keep_up;
use crate::settings::Config;
use crate::volume::{DataDir, LOG_APPLIED};
use convene_consul::rpc::Connection;
use convene_consul::sockets::names_at;
use convene_consul::{AgentClient, AgentSelf};
use convene_report::{Failure, Reason};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Consul hands at most this many entries at once from its log to its data (`MaxAppendEntries` in
/// hashicorp/raft).
const BATCH: u64 = 64;
/// The time between two queries of the agent. In this time, the agent applies one batch.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a server may take to tell where its log ends. Kubernetes ends a probe after 1 s by
/// default.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// What convene remembers of one start of the agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Returns what is remembered of the start whose sockets are `agent`.
    fn read(data: &DataDir, agent: &[String]) -> Option<Self> {
        let text = data.read(LOG_APPLIED).ok()??;
        let known: Self = serde_json::from_str(&text).ok()?;
        (known.agent == agent).then_some(known)
    }

    /// Remembers this, and fails if the server has not caught up: it has reached the entry `index`.
    /// Succeeds if this cannot be remembered, for example since the volume is full.
    fn conclude(&self, data: &DataDir, index: u64) -> Result<(), Failure> {
        let saved = serde_json::to_string(self).map(|text| data.note(LOG_APPLIED, &text));
        if self.is_applied || !matches!(saved, Ok(Ok(()))) {
            return Ok(());
        }
        let message = format!(
            "this server still catches up with the leader's log, so its own answers lack data: it \
             has reached entry {index} of {}",
            self.log_end
        );
        Err(Failure::new(Reason::NotCaughtUp, message))
    }
}

/// How far an agent has applied its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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

/// Fails until this server has applied what the leader's log had when the agent first saw this
/// leader.
pub async fn check_applied(
    agent: &AgentClient,
    described: &AgentSelf,
    leader: SocketAddr,
    data: &DataDir,
) -> Result<(), Failure> {
    // Each version of Consul that convene knows has these counters.
    let Some(applied) = Applied::of(described) else {
        return Ok(());
    };
    let this = described.server_socket().map(names_at).unwrap_or_default();
    let known = CatchUp::read(data, &this);
    if known.as_ref().is_some_and(|known| known.is_applied) {
        return Ok(());
    }
    let mut progress = match known.filter(|known| known.leader == Some(leader)) {
        Some(known) => known,
        None => CatchUp {
            agent: this,
            leader: Some(leader),
            log_end: leaders_index(agent, described, leader).await,
            is_applied: false,
        },
    };
    if applied.index >= progress.log_end {
        sleep(PAUSE).await;
        let later = agent.describe().await.ok();
        let later = later.as_ref().and_then(Applied::of);
        progress.is_applied = later.is_some_and(|later| applied.has(later, progress.log_end));
    }
    progress.conclude(data, applied.index)
}

/// Does the same as [`check_applied`] without a token, as far as that is possible: the server port
/// tells where a server's log ends, but not how far it is applied. If a port does not tell, the
/// server counts as caught up, since it might never tell.
pub async fn check_received(
    config: &Config,
    advertise: IpAddr,
    leader: SocketAddr,
    data: &DataDir,
) -> Result<(), Failure> {
    let ports = config.own_server_ports(Some(advertise));
    let this: Vec<String> = ports.into_iter().flat_map(names_at).collect();
    let known = CatchUp::read(data, &this);
    if known.as_ref().is_some_and(|known| known.is_applied) {
        return Ok(());
    }
    let own = SocketAddr::new(advertise, config.server_port);
    let leaders_end = async {
        match known.filter(|known| known.leader == Some(leader)) {
            Some(known) => Some(known.log_end),
            None => last_index(&config.agent_client, leader).await,
        }
    };
    let (own_end, leaders_end) = tokio::join!(last_index(&config.agent_client, own), leaders_end);
    // If one of the two is unknown, there is nothing to wait for.
    let (index, log_end) = own_end.zip(leaders_end).unwrap_or_default();
    let progress = CatchUp {
        agent: this,
        leader: Some(leader),
        log_end,
        is_applied: index >= log_end,
    };
    progress.conclude(data, index)
}

/// The index of the last entry in a server's log. `None` if the server does not tell in time.
async fn last_index(agent: &AgentClient, server: SocketAddr) -> Option<u64> {
    let end = timeout(ANSWER_TIMEOUT, keep_up::log_end(agent, server)).await;
    end.ok()?.map(|(_, index)| index)
}

/// The index of the last entry in the leader's log. If the leader does not tell, this is the last
/// entry that this server knows to be committed.
async fn leaders_index(agent: &AgentClient, described: &AgentSelf, leader: SocketAddr) -> u64 {
    let committed = described.raft("commit_index").unwrap_or_default();
    if described.leads() {
        return described.raft("last_log_index").unwrap_or(committed);
    }
    let end = async { Connection::connect(agent, leader).await?.log_end().await };
    end.await.map_or(committed, |(_, index)| index)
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
