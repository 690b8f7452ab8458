//! Transfers leadership before the leader's agent stops, so that the cluster is not without a
//! leader until an election.

pub use super::rules::NextLeader;
use crate::server::observe::{Local, port};
use crate::server::view::Servers;
use convene_consul::rpc::DataEnd;
use convene_consul::{AgentClient, Error, RaftServer};
use convene_kubernetes::stateful_set::Ordinal;
use convene_kubernetes::{Kube, pod};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long the transfer may take until this server sees the new leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an agent may still name itself as the leader after it has given up leadership.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_millis(300);
/// After this time, all healthy servers have applied a write. The leader tells them within 50 ms.
const APPLY_DELAY: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a connection to the Service of a server that has returned can hang. With iptables,
/// kube-proxy updates two tables one after the other. A connection between the two updates leads
/// nowhere, and Consul gives it up after 10 s. If that server leads, all requests wait for it.
const SERVICE_SETTLE_TIME: Duration = Duration::from_secs(12);
/// How long the Kubernetes API may take to say when a server has returned.
const POD_TIMEOUT: Duration = Duration::from_millis(500);

/// What is known of the other servers.
#[derive(Debug, Default)]
pub struct FollowerHealth {
    /// The voters that see the leader.
    pub healthy: Servers,
    /// The voters that still receive or apply the log. As the leader, they would accept no write.
    pub behind: Servers,
    /// Connections to the Services of these servers can still hang.
    pub just_restarted: Servers,
}

/// Returns the servers that can take over leadership, the best one first. Servers that have just
/// returned come later, and those that are behind come last.
pub fn next_leaders<'a>(
    servers: &'a [RaftServer],
    followers: &FollowerHealth,
    choice: NextLeader,
) -> Vec<&'a RaftServer> {
    let own = servers.iter().find(|server| server.leader).map(rank);
    let mut next_leaders: Vec<&RaftServer> = servers
        .iter()
        .filter(|server| server.voter && !server.leader && is_in(&followers.healthy, server))
        .collect();
    next_leaders.sort_by_key(|server| rank(server));
    let lower = next_leaders.partition_point(|server| Some(rank(server)) < own);
    match choice {
        NextLeader::RestartsLast => {
            let higher = next_leaders.split_off(lower);
            next_leaders = higher.into_iter().rev().chain(next_leaders).collect();
        }
        NextLeader::FirstOrdinal => {}
        NextLeader::LowerOrdinal => next_leaders.truncate(lower),
    }
    next_leaders.sort_by_key(|server| {
        (
            is_in(&followers.behind, server),
            is_in(&followers.just_restarted, server),
        )
    });
    next_leaders
}

/// Orders servers by the ordinals of their Pods. Several StatefulSets have the same ordinals, and
/// other servers have none, so the name counts too.
fn rank(server: &RaftServer) -> (Option<u32>, &str) {
    let number = Ordinal::of_pod(&server.node).map(|ordinal| ordinal.number);
    (number, &server.node)
}

fn is_in(servers: &Servers, server: &RaftServer) -> bool {
    server.socket().is_some_and(|at| servers.contains(&at))
}

/// Returns which of the servers still have to apply entries, as after a restart. Such a server
/// accepts no write until it has applied its whole log.
async fn still_applying(agent: &AgentClient, leader: SocketAddr, servers: &Servers) -> Servers {
    let Some(leaders) = port::data_end(agent, leader).await else {
        return Servers::new();
    };
    let lacks_data = |own: DataEnd| {
        own.into_iter()
            .zip(leaders)
            .any(|(own, leaders)| own < leaders)
    };
    // A server hears of the latest writes a moment later than the leader.
    sleep(APPLY_DELAY).await;
    let answers = servers.iter().map(async |server| {
        port::data_end(agent, *server)
            .await
            .is_none_or(lacks_data)
            .then_some(*server)
    });
    join_all(answers).await.into_iter().flatten().collect()
}

/// Returns the servers whose Pods have started a container within [`RETURN_TIME`], as far as the
/// Kubernetes API says.
async fn just_restarted(kube: Option<&Kube>, servers: &[RaftServer]) -> Servers {
    let others = servers.iter().filter(|server| !server.leader);
    let answers = others.map(async |server| {
        let found = timeout(POD_TIMEOUT, kube?.get::<Pod>(&server.node)).await;
        let started = pod::last_start(&found.ok()?.ok()??)?;
        // The clock of another node may be ahead.
        let runs_for = started.elapsed().unwrap_or_default();
        server.socket().filter(|_| runs_for < SERVICE_SETTLE_TIME)
    });
    join_all(answers).await.into_iter().flatten().collect()
}

/// Transfers leadership if this server leads, and returns the new leader's name. Does nothing if
/// another server leads, since Consul would forward the request to that leader. Fails with the last
/// error of Consul, for example because the token lacks `operator:write`, or because no server
/// could take over. Never chooses a server in `avoid`, and with `kube` prefers those that have not
/// just returned.
pub async fn transfer(
    kube: Option<&Kube>,
    local: &Local,
    choice: NextLeader,
    avoid: &Servers,
) -> Result<Option<String>, Error> {
    let Local { agent, own, .. } = local;
    let leader = agent.leader().await?;
    let Some(leader) = leader.filter(|leader| own.contains(leader)) else {
        return Ok(None);
    };
    let servers = agent.raft_configuration().await?;
    let view = local.cluster(&Servers::new(), Duration::ZERO).await;
    let healthy = &view.led() - avoid;
    let (applying, just_restarted) = tokio::join!(
        still_applying(agent, leader, &healthy),
        just_restarted(kube, &servers)
    );
    let followers = FollowerHealth {
        healthy,
        behind: &view.behind() | &applying,
        just_restarted,
    };
    let begun = Instant::now();
    let mut last_error = None;
    // A server whose log is behind can lose the election, and this server then leads again. So try
    // the next one. Give up after a while, since all other servers may be stopping too.
    let next_leaders = next_leaders(&servers, &followers, choice);
    for next_leader in next_leaders.iter().chain(&next_leaders) {
        if begun.elapsed() >= TRANSFER_TIMEOUT || last_error.as_ref().is_some_and(Error::is_denied)
        {
            break;
        }
        last_error = agent.transfer_leadership(&next_leader.id).await.err();
        let asked = Instant::now();
        while begun.elapsed() < TRANSFER_TIMEOUT {
            // While there is no leader, the transfer is still in progress.
            match agent.leader().await {
                Ok(Some(leader)) if !own.contains(&leader) => {
                    return Ok(Some(next_leader.node.clone()));
                }
                Ok(Some(_)) if last_error.is_some() || asked.elapsed() >= STEP_DOWN_TIMEOUT => {
                    break;
                }
                // Nobody is left who could win the election, as in an uninstall.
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

    fn server(number: u8, leader: u8) -> RaftServer {
        RaftServer {
            id: number.to_string(),
            node: format!("consul-server-{number}"),
            address: format!("10.0.0.{number}:8300"),
            leader: number == leader,
            voter: number != 1,
        }
    }

    fn at(numbers: &[u8]) -> Servers {
        let address = |number: &u8| SocketAddr::from(([10, 0, 0, *number], 8300));
        numbers.iter().map(address).collect()
    }

    fn healthy(numbers: &[u8]) -> FollowerHealth {
        FollowerHealth {
            healthy: at(numbers),
            ..FollowerHealth::default()
        }
    }

    /// Of six servers, 1 does not vote, and 4 sees no leader.
    fn order(leader: u8, behind: &[u8], just_restarted: &[u8], choice: NextLeader) -> Vec<u8> {
        let servers = [0, 10, 2, 3, 1, 4].map(|number| server(number, leader));
        let followers = FollowerHealth {
            behind: at(behind),
            just_restarted: at(just_restarted),
            ..healthy(&[0, 1, 2, 3, 10])
        };
        next_leaders(&servers, &followers, choice)
            .iter()
            .map(|server| server.id.parse().unwrap())
            .collect()
    }

    #[test]
    fn a_server_that_has_already_restarted_takes_over() {
        for (leader, behind, expected) in [
            (2, &[][..], [10, 3, 0]),
            (2, &[10], [3, 0, 10]),
            (0, &[], [10, 3, 2]),
            (10, &[], [0, 2, 3]),
        ] {
            assert_eq!(
                order(leader, behind, &[], NextLeader::RestartsLast),
                expected,
                "{leader} {behind:?}"
            );
        }
    }

    #[test]
    fn a_server_that_has_just_returned_comes_only_before_one_that_is_behind() {
        assert_eq!(order(3, &[], &[10], NextLeader::RestartsLast), [0, 2, 10]);
        assert_eq!(order(3, &[0], &[10], NextLeader::RestartsLast), [2, 10, 0]);
    }

    #[test]
    fn a_server_that_a_scale_down_keeps_takes_over_from_one_that_leaves() {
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
    fn a_rollout_moves_leadership_once_or_twice() {
        for first in [10, 11, 12, 13, 14] {
            let (mut leader, mut moves) = (first, 0);
            for stops in [14, 13, 12, 11, 10] {
                if stops == leader {
                    let servers = [10, 11, 12, 13, 14].map(|number| server(number, leader));
                    let followers = healthy(&[10, 11, 12, 13, 14]);
                    let next_leaders = next_leaders(&servers, &followers, NextLeader::RestartsLast);
                    leader = next_leaders[0].id.parse().unwrap();
                    moves += 1;
                }
            }
            assert_eq!(moves, if first == 14 { 2 } else { 1 }, "{first}");
        }
    }
}
