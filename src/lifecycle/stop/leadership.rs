//! Transfers leadership before the leader's agent stops, which spares the cluster an election
//! timeout.

use crate::lifecycle::observe::{LocalAgent, port};
use convene_consul::{AgentClient, DataIndexes, Error, RaftServer};
use convene_kubernetes::stateful_set::Ordinal;
use convene_kubernetes::{Kube, pod};
pub use convene_rules::stop::NextLeader;
use convene_rules::view::ServerAddrs;
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long to wait for this server to report the new leader after a transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an agent may still report itself as the leader after stepping down.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_millis(300);
/// How long healthy followers need to apply a write. They learn of a commit within 50 ms.
const APPLY_DELAY: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long connections to the Service of a restarted server can hang. In iptables mode, kube-proxy
/// updates two tables in sequence. A connection opened in between is black-holed until Consul's
/// timeout of 10 s. If the restarted server became the leader, all requests would hang that long.
const SERVICE_SETTLE_TIME: Duration = Duration::from_secs(12);
/// The timeout for reading a Pod's start time from the Kubernetes API.
const POD_TIMEOUT: Duration = Duration::from_millis(500);

/// The health of the followers, for choosing the next leader.
#[derive(Debug, Default)]
pub struct FollowerHealth {
    /// The voters that report a leader.
    pub healthy: ServerAddrs,
    /// The voters that are still receiving or applying the log. As leader they would block writes.
    pub behind: ServerAddrs,
    /// The servers that restarted within the last few seconds. Connections to them can still hang.
    pub just_restarted: ServerAddrs,
}

/// Returns the candidates for leadership, best first. Servers that have just restarted come after
/// the others, and lagging ones come last.
pub fn next_leaders<'a>(
    servers: &'a [RaftServer],
    followers: &FollowerHealth,
    choice: NextLeader,
) -> Vec<&'a RaftServer> {
    let leader_rank = servers.iter().find(|server| server.leader).map(rank);
    let mut next_leaders: Vec<&RaftServer> = servers
        .iter()
        .filter(|server| server.voter && !server.leader && is_in(&followers.healthy, server))
        .collect();
    next_leaders.sort_by_key(|server| rank(server));
    let lower_ranked_count =
        next_leaders.partition_point(|server| Some(rank(server)) < leader_rank);
    match choice {
        NextLeader::FurthestFromRestart => {
            let higher_ranked = next_leaders.split_off(lower_ranked_count);
            next_leaders = higher_ranked
                .into_iter()
                .rev()
                .chain(next_leaders)
                .collect();
        }
        NextLeader::FirstOrdinal => {}
        NextLeader::LowerOrdinal => next_leaders.truncate(lower_ranked_count),
    }
    next_leaders.sort_by_key(|server| {
        (
            is_in(&followers.behind, server),
            is_in(&followers.just_restarted, server),
        )
    });
    next_leaders
}

/// The sort key of a server: its Pod's ordinal, then its name. The name breaks ties between
/// StatefulSets, and between servers without an ordinal.
fn rank(server: &RaftServer) -> (Option<u32>, &str) {
    let number = Ordinal::of_pod(&server.node).map(|ordinal| ordinal.number);
    (number, &server.node)
}

fn is_in(servers: &ServerAddrs, server: &RaftServer) -> bool {
    server
        .socket()
        .is_some_and(|address| servers.contains(&address))
}

/// Returns the `servers` that are still applying their log, as after a restart. A new leader
/// accepts no write until it has applied its whole log.
async fn still_applying(
    agent: &AgentClient,
    leader: SocketAddr,
    servers: &ServerAddrs,
) -> ServerAddrs {
    let Some(leader_indexes) = port::data_indexes(agent, leader).await else {
        return ServerAddrs::new();
    };
    let lacks_data = |follower_indexes: DataIndexes| {
        follower_indexes
            .into_iter()
            .zip(leader_indexes)
            .any(|(follower_index, leader_index)| follower_index < leader_index)
    };
    // Followers apply the latest writes slightly later than the leader.
    sleep(APPLY_DELAY).await;
    let queries = servers.iter().map(async |server| {
        port::data_indexes(agent, *server)
            .await
            .is_none_or(lacks_data)
            .then_some(*server)
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// Returns the followers whose Pods started a container within [`SERVICE_SETTLE_TIME`]. Pods that
/// cannot be read are omitted.
async fn just_restarted(kube: Option<&Kube>, servers: &[RaftServer]) -> ServerAddrs {
    let followers = servers.iter().filter(|server| !server.leader);
    let queries = followers.map(async |server| {
        let response = timeout(POD_TIMEOUT, kube?.get::<Pod>(&server.node)).await;
        let started = pod::last_start(&response.ok()?.ok()??)?;
        // A start time in the future counts as zero uptime: another node's clock may be ahead.
        let uptime = started.elapsed().unwrap_or_default();
        server.socket().filter(|_| uptime < SERVICE_SETTLE_TIME)
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// Transfers leadership if this server is the leader, and returns the new leader's name. On a
/// follower it does nothing, because Consul would forward the request to the leader.
///
/// Servers in `avoid` are never chosen. If `kube` is given, it is used to find the servers that
/// have just restarted, which are tried after the others. Fails with Consul's last error, for
/// example if the token lacks `operator:write` or no server could take over.
pub async fn transfer(
    kube: Option<&Kube>,
    local: &LocalAgent,
    choice: NextLeader,
    avoid: &ServerAddrs,
) -> Result<Option<String>, Error> {
    let LocalAgent {
        agent,
        own_addresses,
        ..
    } = local;
    let leader = agent.leader().await?;
    let Some(leader) = leader.filter(|leader| own_addresses.contains(leader)) else {
        return Ok(None);
    };
    let servers = agent.raft_configuration().await?;
    let view = local.cluster(&ServerAddrs::new(), Duration::ZERO).await;
    let healthy = &view.voters_with_leader() - avoid;
    let (applying, just_restarted) = tokio::join!(
        still_applying(agent, leader, &healthy),
        just_restarted(kube, &servers)
    );
    let followers = FollowerHealth {
        healthy,
        behind: &view.lagging_voters() | &applying,
        just_restarted,
    };
    let started = Instant::now();
    let mut last_error = None;
    // A lagging candidate can lose the election, which makes this server the leader again. So try
    // each candidate twice, but with a timeout, because all of them may be shutting down too.
    let next_leaders = next_leaders(&servers, &followers, choice);
    for next_leader in next_leaders.iter().chain(&next_leaders) {
        if started.elapsed() >= TRANSFER_TIMEOUT
            || last_error.as_ref().is_some_and(Error::is_denied)
        {
            break;
        }
        last_error = agent.transfer_leadership(&next_leader.id).await.err();
        let requested_at = Instant::now();
        while started.elapsed() < TRANSFER_TIMEOUT {
            // While there is no leader, the transfer is still in progress.
            match agent.leader().await {
                Ok(Some(leader)) if !own_addresses.contains(&leader) => {
                    return Ok(Some(next_leader.node.clone()));
                }
                Ok(Some(_))
                    if last_error.is_some() || requested_at.elapsed() >= STEP_DOWN_TIMEOUT =>
                {
                    break;
                }
                // No server is left to win the election, as in an uninstall.
                Ok(None) if !port::any_accepts(&followers.healthy).await => return Ok(None),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }
    last_error.map_or(Ok(None), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The Raft peer with ordinal `number`, in a cluster that the ordinal `leader` leads. Server 1
    /// is not a voter.
    fn server(number: u8, leader: u8) -> RaftServer {
        RaftServer {
            id: number.to_string(),
            node: format!("consul-server-{number}"),
            address: format!("10.0.0.{number}:8300"),
            leader: number == leader,
            voter: number != 1,
        }
    }

    fn addresses(numbers: &[u8]) -> ServerAddrs {
        let address = |number: &u8| SocketAddr::from(([10, 0, 0, *number], 8300));
        numbers.iter().map(address).collect()
    }

    fn healthy(numbers: &[u8]) -> FollowerHealth {
        FollowerHealth {
            healthy: addresses(numbers),
            ..FollowerHealth::default()
        }
    }

    /// Returns the ordinals of the leadership candidates, best first. There are six servers: server
    /// 1 is not a voter, and server 4 reports no leader.
    fn order(leader: u8, behind: &[u8], just_restarted: &[u8], choice: NextLeader) -> Vec<u8> {
        let servers = [0, 10, 2, 3, 1, 4].map(|number| server(number, leader));
        let followers = FollowerHealth {
            behind: addresses(behind),
            just_restarted: addresses(just_restarted),
            ..healthy(&[0, 1, 2, 3, 10])
        };
        next_leaders(&servers, &followers, choice)
            .iter()
            .map(|server| server.id.parse().unwrap())
            .collect()
    }

    #[test]
    fn restart_prefers_a_server_that_has_already_restarted() {
        for (leader, behind, expected) in [
            (2, &[][..], [10, 3, 0]),
            (2, &[10], [3, 0, 10]),
            (0, &[], [10, 3, 2]),
            (10, &[], [0, 2, 3]),
        ] {
            assert_eq!(
                order(leader, behind, &[], NextLeader::FurthestFromRestart),
                expected,
                "{leader} {behind:?}"
            );
        }
    }

    #[test]
    fn just_restarted_server_is_tried_after_healthy_ones_but_before_lagging_ones() {
        assert_eq!(
            order(3, &[], &[10], NextLeader::FurthestFromRestart),
            [0, 2, 10]
        );
        assert_eq!(
            order(3, &[0], &[10], NextLeader::FurthestFromRestart),
            [2, 10, 0]
        );
    }

    #[test]
    fn leave_prefers_a_server_that_survives_the_scale_down() {
        for (leader, choice, expected) in [
            (10, NextLeader::LowerOrdinal, &[0, 2, 3][..]),
            (3, NextLeader::LowerOrdinal, &[0, 2]),
            (0, NextLeader::LowerOrdinal, &[]),
            (0, NextLeader::FirstOrdinal, &[2, 3, 10]),
        ] {
            assert_eq!(
                order(leader, &[], &[], choice),
                expected,
                "{leader} {choice:?}"
            );
        }
    }

    #[test]
    fn rollout_moves_leadership_at_most_twice() {
        for initial_leader in [10, 11, 12, 13, 14] {
            let (mut leader, mut moves) = (initial_leader, 0);
            for restarting in [14, 13, 12, 11, 10] {
                if restarting == leader {
                    let servers = [10, 11, 12, 13, 14].map(|number| server(number, leader));
                    let followers = healthy(&[10, 11, 12, 13, 14]);
                    let next_leaders =
                        next_leaders(&servers, &followers, NextLeader::FurthestFromRestart);
                    leader = next_leaders[0].id.parse().unwrap();
                    moves += 1;
                }
            }
            assert_eq!(
                moves,
                if initial_leader == 14 { 2 } else { 1 },
                "{initial_leader}"
            );
        }
    }
}
