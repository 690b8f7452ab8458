//! Makes the other servers' gossip accept this server at a new address, if the last agents of its
//! name and of its address could not leave.
//!
//! Gossip refuses a known name at another address, unless the member has left, or has been dead for
//! 30 s (hashicorp/consul#1580). Until then, the leader sends its log to the old address. So
//! convene says that the member at the old address has left. Consul counts that as a failure: the
//! server keeps its vote, and the sessions of the old agent end.
//!
//! An address is no identity, since Pods get each other's addresses. That has two consequences:
//!
//! - When a member fails, Consul forgets whichever server has that address (hashicorp/consul#23533).
//!   So a member that is still listed at the new address must go before this server's agent comes.
//! - A dead member can only leave by joining for a moment, and the leader then removes any other
//!   server at its address. So it stays dead if another member has that address.
//!
//! Whatever fails here, the agent starts.

use super::decide::StartFacts;
use crate::server::context::Context;
use crate::server::gossip::{KEYRING, encryption, exchange};
use crate::server::observe::port::any_accepts;
use crate::server::peers::{Peer, Status};
use convene_consul::gossip::{self, Encryption, Member, State};
use convene_report::Reason;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// How long all of this may delay the agent's start. Most of it is the wait until the others
/// suspect the old agent. A server that has lost two peers needs up to 7 s for that, since each
/// probe that fails makes its next one slower.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before the servers are asked again. Gossip spreads news five times a second.
const PAUSE: Duration = Duration::from_millis(200);

/// The server that starts.
struct MovedServer<'a> {
    name: &'a str,
    /// `None` if the server starts empty. Then any member of its name is its predecessor.
    node_id: Option<&'a str>,
    /// The addresses of its Pod and of its own Service.
    addresses: &'a BTreeSet<IpAddr>,
    /// The address that its agent's gossip will have.
    gossip: SocketAddr,
}

#[derive(Debug)]
enum GossipStep {
    /// No server would refuse the new address.
    Done,
    /// The servers may suspect a member some seconds later.
    Wait(GossipObstacle),
    /// Say that the members at these addresses have left, unless one accepts a connection.
    Tell(BTreeSet<SocketAddr>),
    GiveUp(GossipObstacle),
}

/// Why the other servers may refuse the new address.
#[derive(Debug, thiserror::Error)]
enum GossipObstacle {
    #[error("convene cannot read the gossip keys in {KEYRING} or in the setting encrypt")]
    KeysUnreadable,
    #[error("no server has answered at its gossip port: {0}")]
    NoAnswer(gossip::Error),
    #[error("they list another node ID under this server's name")]
    OtherNodeId,
    /// For example, this volume is a copy.
    #[error("an agent may still run at the old address")]
    MayStillRun,
    #[error("another member has the old address")]
    OldAddressTaken,
    #[error("they list another member as alive at the new address")]
    NewAddressTaken,
    #[error("they did not confirm in time that the old address has left")]
    NotConfirmed,
}

/// What this start has found out and done so far.
struct Attempt<'a> {
    this: MovedServer<'a>,
    /// The gossip ports of the servers that may answer, and the members that each has last listed.
    lists: BTreeMap<SocketAddr, Vec<Member>>,
    /// The addresses that were said to have left.
    told: BTreeSet<SocketAddr>,
    /// What to report if the time ends now.
    pending: GossipObstacle,
}

/// Makes the other servers accept the address `advertise` at once. `node_id` is that of the data
/// with which the server starts. `own` has the addresses of its Pod and of its own Service.
pub(super) async fn announce(
    context: &Context,
    facts: &StartFacts<'_>,
    node_id: Option<&str>,
    advertise: IpAddr,
    own: &BTreeSet<IpAddr>,
) {
    let Some(mut attempt) = Attempt::new(context, facts, node_id, advertise, own) else {
        return;
    };
    match attempt.run_with_timeout(context).await {
        Ok(()) => {}
        // Servers that do not run remember no address.
        Err(GossipObstacle::NoAnswer(_)) if !facts.discovery.peers.iter().any(Peer::runs) => {}
        Err(obstacle) => warn!(
            reason = %Reason::OldAddressKept,
            "the other servers may refuse this server's new address for a minute: {obstacle}"
        ),
    }
}

/// Makes the announcement ahead of time if this server is about to join empty and gossip lists its
/// predecessor as dead. Returns whether it tried.
///
/// Announcing a dead member revives it for a moment, so the leader adds it to Raft again if it was
/// already removed. The caller must therefore observe the cluster again before it removes the
/// predecessor or starts. Failures are left for [`announce`] to report.
pub(super) async fn announce_dead_predecessor(
    context: &Context,
    facts: &StartFacts<'_>,
    advertise: IpAddr,
    own: &BTreeSet<IpAddr>,
) -> bool {
    let Some(mut attempt) = Attempt::new(context, facts, None, advertise, own) else {
        return false;
    };
    if !attempt.finds_dead_predecessor(context).await {
        return false;
    }
    let _ = attempt.run_with_timeout(context).await;
    true
}

impl MovedServer<'_> {
    /// Whether this is the entry of an earlier agent of this name, at another address.
    fn is_old_entry(&self, member: &Member) -> bool {
        let is_here = member
            .address()
            .is_some_and(|address| self.addresses.contains(&address.ip()));
        member.name == self.name && member.state != State::Left && !is_here
    }

    /// Whether another member is still listed at this server's new address.
    fn is_occupant(&self, member: &Member) -> bool {
        member.name != self.name && member.is_present() && member.address() == Some(self.gossip)
    }

    /// Whether this entry has the server's name, but is another node's.
    fn is_namesake(&self, member: &Member) -> bool {
        let has_other_id = self
            .node_id
            .is_some_and(|id| member.node_id().as_deref() != Some(id));
        member.name == self.name && member.state != State::Left && has_other_id
    }

    fn must_leave(&self, member: &Member) -> bool {
        self.is_old_entry(member) || self.is_occupant(member)
    }
}

/// Decides by the members that all other servers list.
fn decide(this: &MovedServer, members: &[&Member]) -> GossipStep {
    // The news name no node ID and no address, and reach all servers.
    if members.iter().any(|member| this.is_namesake(member)) {
        return GossipStep::GiveUp(GossipObstacle::OtherNodeId);
    }
    let (old, occupants): (Vec<&Member>, Vec<&Member>) = members
        .iter()
        .filter(|member| this.must_leave(member))
        .partition(|member| member.name == this.name);
    let is_alive = |member: &&Member| member.state == State::Alive;
    if occupants.iter().any(is_alive) {
        return GossipStep::Wait(GossipObstacle::NewAddressTaken);
    }
    if !occupants.is_empty() {
        return GossipStep::Tell([this.gossip].into());
    }
    if old.is_empty() {
        return GossipStep::Done;
    }
    if old.iter().any(is_alive) {
        return GossipStep::Wait(GossipObstacle::MayStillRun);
    }
    let mut dead = old.iter().filter(|member| member.state == State::Dead);
    if dead.any(|dead| shares_address(dead, members)) {
        return GossipStep::GiveUp(GossipObstacle::OldAddressTaken);
    }
    GossipStep::Tell(old.iter().filter_map(|member| member.address()).collect())
}

/// Whether another member is listed at this one's address. Even a member that has failed may be a
/// Raft peer there.
fn shares_address(member: &Member, members: &[&Member]) -> bool {
    members
        .iter()
        .any(|other| other.name != member.name && other.address() == member.address())
}

impl<'a> Attempt<'a> {
    /// Returns `None` if the server's address has not changed.
    fn new(
        context: &'a Context,
        facts: &StartFacts<'_>,
        node_id: Option<&'a str>,
        advertise: IpAddr,
        own: &'a BTreeSet<IpAddr>,
    ) -> Option<Self> {
        let StartFacts {
            volume, discovery, ..
        } = facts;
        if volume.state.as_ref().and_then(|state| state.advertise) == Some(advertise) {
            return None;
        }
        let serf_port = context.config.serf_port;
        Some(Self {
            this: MovedServer {
                name: &context.config.node_name,
                node_id,
                addresses: own,
                gossip: SocketAddr::new(advertise, serf_port),
            },
            // Gossip needs no certificate, so a peer of unknown status may still respond there.
            lists: discovery
                .peers
                .iter()
                .filter(|peer| matches!(peer.status, Status::InCluster(_) | Status::Unknown(_)))
                .filter_map(|peer| Some((peer.gossip_address(serf_port)?, Vec::new())))
                .collect(),
            told: BTreeSet::new(),
            pending: GossipObstacle::NotConfirmed,
        })
    }

    /// Whether any peer lists this server's name as dead at another address.
    async fn finds_dead_predecessor(&mut self, context: &Context) -> bool {
        let Some(encryption) = encryption(context) else {
            return false;
        };
        self.exchange(&encryption, &BTreeSet::new()).await.is_ok()
            && self
                .lists
                .values()
                .flatten()
                .any(|member| self.this.is_old_entry(member) && member.state == State::Dead)
    }

    /// Calls [`Self::run`] with a timeout, and logs the announced addresses if it succeeds.
    async fn run_with_timeout(&mut self, context: &Context) -> Result<(), GossipObstacle> {
        let Ok(result) = timeout(TIMEOUT, self.run(context)).await else {
            return Err(mem::replace(
                &mut self.pending,
                GossipObstacle::NotConfirmed,
            ));
        };
        result?;
        for old in self.told.iter().filter(|old| **old != self.this.gossip) {
            info!(
                reason = %Reason::OldAddressLeft, old = %old.ip(),
                "told the other servers that this server's old address has left"
            );
        }
        Ok(())
    }

    /// Asks and tells the servers until none of them lists a member that must leave. An entry can
    /// change between the question and the news, so only the next question shows whether they
    /// counted.
    async fn run(&mut self, context: &Context) -> Result<(), GossipObstacle> {
        if self.lists.is_empty() {
            return Ok(());
        }
        let encryption = encryption(context).ok_or(GossipObstacle::KeysUnreadable)?;
        loop {
            self.exchange(&encryption, &BTreeSet::new()).await?;
            let members: Vec<&Member> = self.lists.values().flatten().collect();
            match decide(&self.this, &members) {
                GossipStep::Done => return Ok(()),
                GossipStep::GiveUp(obstacle) => return Err(obstacle),
                GossipStep::Wait(obstacle) => self.pending = obstacle,
                GossipStep::Tell(addresses) if any_accepts(&addresses).await => {
                    return Err(GossipObstacle::MayStillRun);
                }
                GossipStep::Tell(addresses) => {
                    self.pending = GossipObstacle::NotConfirmed;
                    self.exchange(&encryption, &addresses).await?;
                    self.told.extend(addresses);
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Asks each server for its members, and tells it that those at these `addresses` have left. A
    /// server that fails a mere question is not asked again.
    async fn exchange(
        &mut self,
        encryption: &Encryption,
        addresses: &BTreeSet<SocketAddr>,
    ) -> Result<(), GossipObstacle> {
        let asked = self.lists.iter().map(async |(peer, members)| {
            let news: Vec<Member> = members
                .iter()
                .filter(|member| self.this.must_leave(member))
                .filter(|member| member.address().is_some_and(|at| addresses.contains(&at)))
                .flat_map(Member::leave)
                .collect();
            (*peer, exchange(*peer, encryption, &news).await)
        });
        for (peer, answer) in join_all(asked).await {
            match answer {
                Ok(members) => self.lists.insert(peer, members),
                // The next question shows whether the news have arrived.
                Err(_) if !addresses.is_empty() => continue,
                Err(error) if self.lists.len() == 1 => return Err(GossipObstacle::NoAnswer(error)),
                Err(_) => self.lists.remove(&peer),
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
