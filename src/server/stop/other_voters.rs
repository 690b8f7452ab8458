//! Checks whether the other servers have a quorum without this server. convene queries each of them
//! directly, which needs no token. If the token of convene has `operator:read`, only voters count.
//! Otherwise all servers count as voters.

use crate::server::keep_up::{compare, sees_leader};
use convene_consul::quorum::{is_majority, needed};
use convene_consul::{AgentClient, voters};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a server may take to store what the leader's log has.
const KEEP_UP_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OtherVoters {
    /// All voters of the Raft configuration, this server included.
    pub voters: BTreeSet<SocketAddr>,
    /// Whether this server is in the Raft configuration.
    pub includes_this: bool,
    /// The other voters that see a leader.
    pub know_leader: BTreeSet<SocketAddr>,
    /// The voters in `know_leader` whose logs lag behind the leader's. They count for no majority.
    pub behind: BTreeSet<SocketAddr>,
    /// Whether another server has just joined, and does not vote yet.
    pub joining: bool,
}

/// Asks this server's agent for the Raft configuration. Asks each other voter whether it sees a
/// leader.
pub async fn other_voters(agent: &AgentClient, own: &BTreeSet<SocketAddr>) -> OtherVoters {
    let (peers, configuration) = tokio::join!(agent.raft_peers(), agent.stale_raft_configuration());
    let peers = peers.unwrap_or_default();
    let voters: BTreeSet<SocketAddr> = voters(configuration, &peers).into_iter().collect();
    let others = voters
        .iter()
        .copied()
        .filter(|server| !own.contains(server));
    let answers =
        join_all(others.map(async |server| sees_leader(agent, server).await.then_some(server)))
            .await;
    OtherVoters {
        know_leader: answers.into_iter().flatten().collect(),
        behind: BTreeSet::new(),
        includes_this: peers.iter().any(|peer| own.contains(peer)),
        joining: voters.len() < peers.len(),
        voters,
    }
}

/// Works like [`other_voters`], and also finds the voters that lag behind the leader's log.
pub async fn storing_voters(agent: &AgentClient, own: &BTreeSet<SocketAddr>) -> OtherVoters {
    let (mut others, leader) = tokio::join!(other_voters(agent, own), agent.leader());
    if let Ok(Some(leader)) = leader {
        let enough = needed(others.voters.len());
        let found = compare(agent, leader, &others.know_leader, enough, KEEP_UP_TIME).await;
        others.behind = found.behind;
    }
    others
}

impl OtherVoters {
    /// How many other voters see a leader, and keep up with it.
    fn storing(&self) -> usize {
        self.know_leader.difference(&self.behind).count()
    }

    /// Whether this server can restart now and the cluster keeps its leader: the other servers that
    /// store writes must be a majority of all voters. With one or two voters, every restart costs
    /// the quorum. So this server then waits only for a server that will vote soon.
    pub fn allow_restart(&self) -> bool {
        let voters = self.voters.len();
        is_majority(self.storing(), voters) || matches!(voters, 1 | 2) && !self.joining
    }

    /// Whether the cluster keeps its quorum without this server: the others that store writes must
    /// be a majority of those that remain.
    pub fn keep_quorum_after_leave(&self) -> bool {
        let remaining = self.voters.len().saturating_sub(1);
        self.includes_this && is_majority(self.storing(), remaining)
    }

    /// Whether the external `voters` can continue the cluster by themselves: all of them still
    /// vote, and most of them see a leader.
    pub fn go_on(&self, voters: &BTreeSet<SocketAddr>) -> bool {
        let know_leader = self.know_leader.intersection(voters).count();
        voters.is_subset(&self.voters) && is_majority(know_leader, voters.len())
    }
}

impl fmt::Display for OtherVoters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} other servers kept up with a leader, and the cluster has {} voters",
            self.storing(),
            self.voters.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_must_remain() {
        let addresses = |count| {
            let ips = (0..count).map(|last| SocketAddr::from(([10, 0, 0, last], 8300)));
            ips.collect::<BTreeSet<_>>()
        };
        for (voters, know_leader, restart, leave) in [
            (0, 0, false, false),
            (1, 0, true, false),
            (2, 1, true, true),
            (3, 2, true, true),
            (3, 1, false, false),
            (5, 3, true, true),
            (5, 2, false, false),
            (4, 2, false, true),
        ] {
            let others = OtherVoters {
                voters: addresses(voters),
                includes_this: true,
                know_leader: addresses(know_leader),
                behind: BTreeSet::new(),
                joining: false,
            };
            assert_eq!(
                (others.allow_restart(), others.keep_quorum_after_leave()),
                (restart, leave),
                "{others:?}"
            );
            let with_one_behind = OtherVoters {
                know_leader: addresses(know_leader + 1),
                behind: addresses(1),
                ..others
            };
            assert_eq!(
                (
                    with_one_behind.allow_restart(),
                    with_one_behind.keep_quorum_after_leave()
                ),
                (restart, leave),
                "{with_one_behind:?}"
            );
        }
        assert!(
            !OtherVoters {
                voters: addresses(2),
                joining: true,
                ..OtherVoters::default()
            }
            .allow_restart(),
            "a third server votes soon"
        );
    }

    #[test]
    fn a_cluster_goes_on_only_with_all_of_its_voters() {
        let [first, second, last] =
            [1, 2, 3].map(|last| SocketAddr::from(([10, 0, 0, last], 8300)));
        let others = |voters: &[SocketAddr], know_leader: &[SocketAddr]| OtherVoters {
            voters: voters.iter().copied().collect(),
            know_leader: know_leader.iter().copied().collect(),
            ..OtherVoters::default()
        };
        let external_voters = BTreeSet::from([first, second, last]);
        for (voters, know_leader, expected) in [
            (&[first, second, last][..], &[first, second, last][..], true),
            (&[first, second, last], &[first, second], true),
            (&[first, second, last], &[first], false),
            // One of them has left, so perhaps all of them stop.
            (&[first, second], &[first, second], false),
        ] {
            let others = others(voters, know_leader);
            assert_eq!(others.go_on(&external_voters), expected, "{others:?}");
        }
    }
}
