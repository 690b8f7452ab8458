//! Finds out which servers store the leader's writes. Raft's heartbeats do not touch the disk, so a
//! server whose disk hangs or was full still names a leader.
//!
//! A server keeps up if its log soon reaches the entry at which the leader's log ended. The server
//! port tells both ends without a token.

use convene_consul::quorum::{is_majority, needed};
use convene_consul::rpc::{Connection, LogEnd, known_end};
use convene_consul::{AgentClient, voters};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long one server may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How servers compare with the leader. A server that does not tell is in neither set.
#[derive(Debug, Default)]
pub struct Comparison {
    pub keep_up: BTreeSet<SocketAddr>,
    pub behind: BTreeSet<SocketAddr>,
}

/// Returns where a server's log ends. `None` if the server does not tell in time.
pub async fn log_end(agent: &AgentClient, server: SocketAddr) -> Option<LogEnd> {
    let asked = async { Connection::connect(agent, server).await?.log_end().await };
    known_end(timeout(ANSWER_TIMEOUT, asked).await.ok()?.ok()?)
}

/// Whether a server answers in time, and names a leader.
pub async fn sees_leader(agent: &AgentClient, server: SocketAddr) -> bool {
    let leader = async { Connection::connect(agent, server).await?.leader().await };
    matches!(timeout(ANSWER_TIMEOUT, leader).await, Ok(Ok(Some(_))))
}

/// Compares `servers` with the leader. Waits until `enough` of them keep up, but no longer than
/// `limit`.
pub async fn compare(
    agent: &AgentClient,
    leader: SocketAddr,
    servers: &BTreeSet<SocketAddr>,
    enough: usize,
    limit: Duration,
) -> Comparison {
    let mut found = Comparison::default();
    let Some(leaders_end) = log_end(agent, leader).await else {
        return found;
    };
    let until = Instant::now() + limit;
    let mut asked = servers.clone();
    loop {
        let ends = asked
            .iter()
            .map(async |server| Some((*server, log_end(agent, *server).await?)));
        found.behind.clear();
        for (server, end) in join_all(ends).await.into_iter().flatten() {
            if end >= leaders_end {
                found.keep_up.insert(server);
            } else {
                found.behind.insert(server);
            }
        }
        if found.behind.is_empty() || found.keep_up.len() >= enough || Instant::now() >= until {
            return found;
        }
        asked.clone_from(&found.behind);
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the voters that this server's agent knows. Without `operator:read`, these are all Raft
/// peers.
pub async fn known_voters(agent: &AgentClient) -> BTreeSet<SocketAddr> {
    let (peers, configuration) = tokio::join!(agent.raft_peers(), agent.stale_raft_configuration());
    voters(configuration, &peers.into_iter().flatten().collect())
}

/// Whether a majority of the voters keeps up within `limit`, without the server at `own`.
pub async fn majority_keeps_up(
    agent: &AgentClient,
    leader: SocketAddr,
    own: &[SocketAddr],
    limit: Duration,
) -> bool {
    let mut others = known_voters(agent).await;
    let voters = others.len();
    others.retain(|voter| !own.contains(voter));
    let found = compare(agent, leader, &others, needed(voters), limit).await;
    is_majority(found.keep_up.len(), voters)
}
