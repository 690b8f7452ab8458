//! A follower that stores nothing is not ready, so that Services, disruption budgets and rollouts
//! do not count on it.
//!
//! A server that lags and moves stays ready. So does a server without which no majority keeps up:
//! after `consul snapshot restore`, the logs of all followers stand still, and Kubernetes 1.37
//! would replace all of their Pods at once in a rollout.

use crate::server::keep_up::{log_end, majority_keeps_up};
use crate::settings::Config;
use crate::volume::DataDir;
use convene_consul::AgentClient;
use convene_consul::rpc::LogEnd;
use convene_report::{Failure, Reason};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::sleep;

/// How long a ready server's log may stand still behind the leader's.
pub const STALLED_AFTER: Duration = Duration::from_secs(30);
/// How long a server may take for a write that the leader has just stored. A probe must be quick.
const REPLICATION_TIME: Duration = Duration::from_millis(300);

/// Returns the addresses of this server's server port, the advertised one first.
pub fn own_ports(config: &Config, advertise: Option<IpAddr>) -> Vec<SocketAddr> {
    let mut own = Vec::from_iter(config.own_server_ports(advertise));
    if let Some(advertised) = own.iter().position(|port| Some(port.ip()) == advertise) {
        own.swap(0, advertised);
    }
    own
}

/// Returns where this server's log ends, from the first address in `own` that answers.
pub async fn own_log_end(agent: &AgentClient, own: &[SocketAddr]) -> Option<LogEnd> {
    for address in own {
        if let Some(end) = log_end(agent, *address).await {
            return Some(end);
        }
    }
    None
}

/// Fails if a majority keeps up without this server, whose log has stood still for `still`.
pub async fn fail_unless_needed(
    agent: &AgentClient,
    leader: SocketAddr,
    own: &[SocketAddr],
    still: Duration,
) -> Result<(), Failure> {
    if !majority_keeps_up(agent, leader, own, REPLICATION_TIME).await {
        return Ok(());
    }
    let message = format!(
        "this server lacks writes that a majority has, and has stored nothing for {} s: see \
         whether its disk hangs or is full",
        still.as_secs()
    );
    Err(Failure::new(Reason::NotStoring, message))
}

/// Does the check for `convene check ready`, which is a new process each time, and cannot remember
/// anything on such a volume. So the age of Consul's files says how long the log has stood still.
pub async fn check_by_files(config: &Config, advertise: Option<IpAddr>) -> Result<(), Failure> {
    let (agent, data) = (&config.agent_client, DataDir::open(&config.data_dir));
    let still = || {
        let still = data.as_ref().ok()?.last_raft_write()?.elapsed().ok()?;
        (still >= STALLED_AFTER).then_some(still)
    };
    if still().is_none() {
        return Ok(());
    }
    let own = own_ports(config, advertise);
    let Ok(Some(leader)) = agent.leader().await else {
        return Ok(());
    };
    let leaders_end = log_end(agent, leader).await;
    let own_end = own_log_end(agent, &own).await;
    if own_end.is_none() || own_end >= leaders_end {
        return Ok(());
    }
    // An idle cluster may have got a write just now.
    sleep(REPLICATION_TIME).await;
    match still() {
        Some(still) => fail_unless_needed(agent, leader, &own, still).await,
        None => Ok(()),
    }
}
