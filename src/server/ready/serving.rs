//! Keeps a server in its Services during an election, but not while the others work without it.
//!
//! In a rollout, Kubernetes 1.37 at once replaces all outdated Pods that are not ready. So a few
//! seconds without a leader must not make the servers unready. But if a majority has a leader,
//! this server is cut off. Then it only fails requests, and the cluster does not need its vote.

use crate::settings::Config;
use crate::volume::DataDir;
use convene_consul::quorum::is_majority;
use convene_consul::rpc::Connection;
use convene_consul::{AgentClient, Error};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a server that was ready may fail its check.
const UNREADY_AFTER: Duration = Duration::from_secs(30);
/// The least time between the two checks that find a server cut off. One check is not enough, since
/// a new leader reaches one server before the other.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);
/// How long the other servers may take to answer. Kubernetes ends a probe after 1 s by default.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// What one check has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckResult {
    Ready,
    /// This server knows no leader, and nothing shows that a majority has one.
    Election,
    /// This server knows no leader, but a majority has one.
    CutOff,
    /// This server is not ready for another reason.
    NotReady,
}

/// Whether `/serving` succeeds, by the checks so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Serving {
    /// The server has not been ready yet, or its checks have failed for too long.
    #[default]
    No,
    Ready,
    /// The server was ready, and still serves although its checks fail.
    Failing {
        since: Instant,
        cut_off_since: Option<Instant>,
    },
}

impl Serving {
    /// Takes the result of one check.
    pub fn note(&mut self, result: CheckResult, now: Instant) {
        let (since, cut_off_since) = match *self {
            _ if result == CheckResult::Ready => return *self = Self::Ready,
            Self::No => return,
            Self::Ready => (now, None),
            Self::Failing {
                since,
                cut_off_since,
            } => (since, cut_off_since),
        };
        let is_confirmed = result == CheckResult::CutOff
            && cut_off_since.is_some_and(|first| now - first >= CONFIRM_AFTER);
        if is_confirmed || now - since >= UNREADY_AFTER {
            *self = Self::No;
            return;
        }
        *self = Self::Failing {
            since,
            cut_off_since: match result {
                CheckResult::CutOff => cut_off_since.or(Some(now)),
                CheckResult::Ready | CheckResult::Election => None,
                // This may be an earlier check, which has waited for the lost leader.
                CheckResult::NotReady => cut_off_since,
            },
        };
    }
}

/// Finds out why this server knows no leader.
pub async fn ask_others(config: &Config) -> CheckResult {
    let agent_client = &config.agent_client;
    let Ok(peers) = agent_client.raft_peers().await else {
        return CheckResult::Election;
    };
    let data = DataDir::open(&config.data_dir).ok();
    let advertise = data.and_then(|data| data.state().ok()??.advertise);
    let own = config.own_server_ports(advertise);
    let asked = peers
        .iter()
        .filter(|peer| !own.contains(peer))
        .map(async |peer| {
            let leader = timeout(ANSWER_TIMEOUT, heard_leader(agent_client, *peer)).await;
            leader.ok()?.ok()?
        });
    let leaders: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    if has_other_leader(&leaders, &own, peers.len()) {
        CheckResult::CutOff
    } else {
        CheckResult::Election
    }
}

/// Returns the leader that a follower has heard within the last second. Both questions are needed:
/// a follower names a dead leader for some seconds, and counts a vote as a contact too.
async fn heard_leader(
    agent_client: &AgentClient,
    peer: SocketAddr,
) -> Result<Option<SocketAddr>, Error> {
    let mut server = Connection::connect(agent_client, peer).await?;
    if !server.has_fresh_contact().await? {
        return Ok(None);
    }
    server.leader().await
}

/// Whether another server and its followers are a majority of the Raft peers. `leaders` has one
/// entry for each follower. Followers without a vote count too: a leader without a majority of the
/// voters resigns before this server would miss it.
fn has_other_leader(leaders: &[SocketAddr], own: &BTreeSet<SocketAddr>, peers: usize) -> bool {
    leaders
        .iter()
        .filter(|leader| !own.contains(leader))
        .any(|leader| {
            let followers = leaders.iter().filter(|other| *other == leader).count();
            is_majority(followers + 1, peers)
        })
}

#[cfg(test)]
mod tests {
    use super::CheckResult::{CutOff, Election, NotReady, Ready};
    use super::*;

    #[test]
    fn a_server_stops_serving_after_30_s_or_when_it_is_cut_off_twice() {
        // Each check has its time in tenths of a second, and whether the server then serves.
        type Check = (u32, CheckResult, bool);
        let cases: [(&str, &[Check]); 8] = [
            ("a start", &[(0, Election, false), (9, NotReady, false)]),
            (
                "a long election",
                &[
                    (0, Ready, true),
                    (10, Election, true),
                    (309, NotReady, true),
                    (310, Election, false),
                ],
            ),
            (
                "two elections",
                &[
                    (0, Ready, true),
                    (10, Election, true),
                    (200, Ready, true),
                    (400, Election, true),
                ],
            ),
            (
                "a cut",
                &[
                    (0, Ready, true),
                    (10, CutOff, true),
                    (19, CutOff, true),
                    (20, CutOff, false),
                ],
            ),
            (
                "the leader comes late",
                &[
                    (0, Ready, true),
                    (10, CutOff, true),
                    (20, Ready, true),
                    (30, CutOff, true),
                ],
            ),
            (
                "the others lose the leader too",
                &[
                    (0, Ready, true),
                    (10, CutOff, true),
                    (20, Election, true),
                    (30, CutOff, true),
                ],
            ),
            (
                "a slow check",
                &[
                    (0, Ready, true),
                    (10, CutOff, true),
                    (25, NotReady, true),
                    (30, CutOff, false),
                ],
            ),
            (
                "only a ready server serves again",
                &[
                    (0, Ready, true),
                    (10, CutOff, true),
                    (20, CutOff, false),
                    (30, Election, false),
                    (40, Ready, true),
                ],
            ),
        ];
        for (case, checks) in cases {
            let (mut serving, begun) = (Serving::default(), Instant::now());
            for (tenths, result, serves) in checks {
                serving.note(*result, begun + Duration::from_millis(100) * *tenths);
                assert_eq!(serving != Serving::No, *serves, "{case}: {tenths}");
            }
        }
    }

    #[test]
    fn only_a_majority_around_another_leader_counts() {
        let server = |number: &u8| SocketAddr::from(([10, 0, 0, *number], 8300));
        let own = [server(&0)].into();
        for (case, leaders, peers, expected) in [
            ("no follower", &[][..], 3, false),
            ("two of three", &[1], 3, true),
            ("this server led", &[0, 0], 3, false),
            ("two of four", &[1], 4, false),
            ("two of five", &[1], 5, false),
            ("three of five", &[1, 1], 5, true),
            ("two leaders", &[1, 2], 5, false),
        ] {
            let leaders: Vec<_> = leaders.iter().map(server).collect();
            assert_eq!(has_other_leader(&leaders, &own, peers), expected, "{case}");
        }
    }
}
