//! Chooses the server that takes over in a leadership transfer.

use crate::view::ServerAddrs;
use convene_consul::RaftServer;
use convene_kubernetes::stateful_set::Ordinal;

/// Which server to prefer in a leadership transfer. Ordinals are those of the StatefulSet's Pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextLeader {
    /// The server whose next restart is furthest away. A rollout restarts Pods from the highest
    /// ordinal down, so this is the highest ordinal above the leader's, which has already
    /// restarted, or else the first ordinal. A rollout then moves leadership once, or twice if the
    /// highest ordinal was the leader.
    FurthestFromRestart,
    /// The lowest ordinal, which a scale-down keeps.
    FirstOrdinal,
    /// Like `FirstOrdinal`, but limited to ordinals below the leader's, so that servers that shut
    /// down together never pass leadership back and forth.
    LowerOrdinal,
}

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::tests::{servers, voter};

    /// The Raft peer with ordinal `number`, in a cluster that the ordinal `leader` leads. Server 1
    /// is not a voter.
    fn server(number: u8, leader: u8) -> RaftServer {
        RaftServer {
            id: number.to_string(),
            leader: number == leader,
            voter: number != 1,
            ..voter(number)
        }
    }

    fn healthy(numbers: &[u8]) -> FollowerHealth {
        FollowerHealth {
            healthy: servers(numbers),
            ..FollowerHealth::default()
        }
    }

    /// Returns the ordinals of the leadership candidates, best first. There are six servers: server
    /// 1 is not a voter, and server 4 reports no leader.
    fn order(leader: u8, behind: &[u8], just_restarted: &[u8], choice: NextLeader) -> Vec<u8> {
        let peers = [0, 10, 2, 3, 1, 4].map(|number| server(number, leader));
        let followers = FollowerHealth {
            behind: servers(behind),
            just_restarted: servers(just_restarted),
            ..healthy(&[0, 1, 2, 3, 10])
        };
        next_leaders(&peers, &followers, choice)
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
