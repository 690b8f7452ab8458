//! A leader asks the other servers about their disks before it gives up leadership:
//!
//! - Its own disk hangs. If theirs hang too, nobody could elect a leader, and the end of this one
//!   would also end all reads.
//! - A follower is behind. After a follower has failed to store a write, Consul's leader can stop
//!   sending it the log until the next election (hashicorp/raft#612).
//!
//! Each server answers at `/disk` of its probe port. No answer means no.

use super::Storage;
use crate::server::context::Context;
use crate::server::keep_up::{compare, known_voters};
use crate::server::peers::discover_within;
use convene_consul::AgentClient;
use convene_consul::api::Api;
use convene_consul::quorum::is_majority;
use convene_consul::rpc::LogEnd;
use convene_report::{Failure, Reason};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::Method;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

pub const PATH: &str = "disk";
/// How long a server may take for its next write, which begins within a second.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a follower may take for the leader's last write before it is asked for the cause.
const REPLICATION_TIME: Duration = Duration::from_millis(300);

/// The answer of a server whose disk has just stored a write.
#[derive(Debug, Serialize, Deserialize)]
pub struct Witness {
    /// The addresses by which Raft may know the server.
    addresses: Vec<SocketAddr>,
    /// The leader that its agent names. This shows that the agent runs, and in which cluster.
    leader: Option<SocketAddr>,
    /// Where its log ends, if it has space again, and the leader sends it nothing.
    starved_at: Option<LogEnd>,
}

/// Answers for this server, after its next write.
pub async fn testify(storage: &Storage, agent: &AgentClient) -> Result<Witness, Failure> {
    if timeout(WRITE_TIMEOUT, storage.disk.next_write()).await != Ok(true) {
        let message = "a write to the volume has failed, or has not returned in time";
        return Err(Failure::new(Reason::NotStoring, message));
    }
    let starved_at = storage.starved_at();
    if starved_at.is_none()
        && let Some(failure) = storage.failure()
    {
        return Err(failure);
    }
    Ok(Witness {
        addresses: storage.own(),
        leader: agent.leader().await.ok().flatten(),
        starved_at,
    })
}

/// Whether a majority of the voters, without the leader at `own`, has just stored a write.
pub(super) async fn majority_stores(context: &Context, port: u16, own: &[SocketAddr]) -> bool {
    let voters = known_voters(&context.config.agent_client).await;
    let mut answers = ask_all(context, port, own, &voters).await;
    let mut witnesses = Vec::new();
    while let Some(answer) = answers.next().await {
        witnesses.extend(answer);
        if can_elect(&witnesses, &voters, own) {
            return true;
        }
    }
    false
}

/// Returns a voter to which the leader at `own` has stopped sending its log in this `term`.
pub(super) async fn starved_follower(
    context: &Context,
    port: u16,
    own: &[SocketAddr],
    term: u64,
) -> Option<SocketAddr> {
    let agent = &context.config.agent_client;
    let mut others = known_voters(agent).await;
    others.retain(|voter| !own.contains(voter));
    let found = compare(
        agent,
        *own.first()?,
        &others,
        others.len(),
        REPLICATION_TIME,
    )
    .await;
    if found.behind.is_empty() {
        return None;
    }
    let mut answers = ask_all(context, port, own, &found.behind).await;
    while let Some(answer) = answers.next().await {
        let starved = answer.and_then(|witness| witness.starved_by(own, term, &found.behind));
        if starved.is_some() {
            return starved;
        }
    }
    None
}

impl Witness {
    /// Returns this server's address in `behind`, if the leader at `own` starves it. The stop must
    /// lie in this leader's `term`, so that one full volume costs at most one election.
    fn starved_by(
        &self,
        own: &[SocketAddr],
        term: u64,
        behind: &BTreeSet<SocketAddr>,
    ) -> Option<SocketAddr> {
        let (starved_term, _) = self.starved_at?;
        if starved_term != term || !own.contains(&self.leader?) {
            return None;
        }
        let mut addresses = self.addresses.iter().copied();
        addresses.find(|address| behind.contains(address))
    }
}

/// Asks `voters`, and all other servers that are found. They must have the same probe port as this
/// server.
async fn ask_all(
    context: &Context,
    port: u16,
    own: &[SocketAddr],
    voters: &BTreeSet<SocketAddr>,
) -> FuturesUnordered<impl Future<Output = Option<Witness>> + use<>> {
    let Context { config, kube, .. } = context;
    // A server's own Service does not have the probe port, so its Pod's address is needed.
    let own_ips = own.iter().map(SocketAddr::ip).collect();
    let found = discover_within(config, kube.as_ref(), &own_ips, Duration::ZERO).await;
    let mut ips: BTreeSet<_> = voters.iter().map(SocketAddr::ip).collect();
    ips.extend(found.peers.iter().flat_map(|peer| &peer.addresses));
    ips.difference(&own_ips)
        .map(|ip| ask(SocketAddr::new(*ip, port)))
        .collect()
}

async fn ask(address: SocketAddr) -> Option<Witness> {
    let api = Api::plain(address).ok()?;
    let path = format!("/{PATH}");
    let body = api.send(Method::GET, &path, Vec::new(), ANSWER_TIMEOUT);
    serde_json::from_slice(&body.await.ok()?).ok()
}

/// Whether the witnesses are a majority of the voters without the leader at `own`. They may have
/// elected another one already: a leader whose disk hangs cannot even resign.
fn can_elect(witnesses: &[Witness], voters: &BTreeSet<SocketAddr>, own: &[SocketAddr]) -> bool {
    let storing: BTreeSet<_> = witnesses
        .iter()
        .filter(|witness| {
            witness
                .leader
                .is_some_and(|leader| voters.contains(&leader))
        })
        .filter_map(|witness| witness.addresses.iter().find(|at| voters.contains(at)))
        .filter(|voter| !own.contains(voter))
        .collect();
    is_majority(storing.len(), voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(number: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, number], 8300))
    }

    #[test]
    fn only_the_leader_that_starves_a_voter_hears_of_it() {
        // This server has the number 0, and leads in term 5. Server 1 is behind.
        for (case, number, leader, term, expected) in [
            ("it is starved", 1, Some(0), Some(5), Some(at(1))),
            ("it only lags", 1, Some(0), None, None),
            ("an election has not helped", 1, Some(0), Some(4), None),
            ("another cluster", 1, Some(9), Some(5), None),
            ("it is cut off", 1, None, Some(5), None),
            (
                "it has caught up, or has no vote",
                2,
                Some(0),
                Some(5),
                None,
            ),
        ] {
            let witness = Witness {
                addresses: vec![at(100 + number), at(number)],
                leader: leader.map(at),
                starved_at: term.map(|term| (term, 70)),
            };
            let starved = witness.starved_by(&[at(0)], 5, &[at(1)].into());
            assert_eq!(starved, expected, "{case}");
        }
    }

    #[test]
    fn only_a_majority_of_this_leaders_voters_counts() {
        // Each witness has its number, and that of its leader. This server has the number 0.
        for (case, voters, witnesses, expected) in [
            ("two of three", 3, &[(1, Some(0)), (2, Some(0))][..], true),
            ("a new leader", 3, &[(1, Some(1)), (2, Some(1))], true),
            ("all disks hang", 3, &[], false),
            ("two disks hang", 3, &[(1, Some(0))], false),
            ("one server", 1, &[(0, Some(0))], false),
            ("two servers", 2, &[(1, Some(0))], false),
            ("no voter is known", 0, &[(1, Some(0))], false),
            ("one answers twice", 3, &[(1, Some(0)), (1, Some(0))], false),
            ("one has no vote", 3, &[(1, Some(0)), (3, Some(0))], false),
            ("an agent is down", 3, &[(1, Some(0)), (2, None)], false),
            ("another cluster", 3, &[(1, Some(0)), (2, Some(9))], false),
            ("two of five", 5, &[(1, Some(0)), (2, Some(0))], false),
            (
                "three of five",
                5,
                &[(1, Some(0)), (2, Some(0)), (4, Some(0))],
                true,
            ),
        ] {
            let witnesses: Vec<_> = witnesses
                .iter()
                .map(|(number, leader)| Witness {
                    addresses: vec![at(100 + number), at(*number)],
                    leader: leader.map(at),
                    starved_at: None,
                })
                .collect();
            let voters = (0..voters).map(at).collect();
            assert_eq!(can_elect(&witnesses, &voters, &[at(0)]), expected, "{case}");
        }
    }
}
