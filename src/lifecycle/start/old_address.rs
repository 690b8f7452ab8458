//! Makes the peers' gossip accept this server at a new address, by [these
//! rules](convene_rules::start::old_address). This is best effort: the agent starts in any case.

use crate::lifecycle::context::Context;
use crate::lifecycle::gossip::{encryption, exchange};
use crate::lifecycle::observe::port::any_accepts;
use convene_consul::gossip::{Encryption, GossipMember, MemberState};
use convene_report::Reason;
use convene_rules::discovery::Peer;
use convene_rules::start::StartFacts;
use convene_rules::start::old_address::{GossipBlocker, GossipStep, MovedServer, decide};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// The longest that an announcement may delay the agent's start. Most of it is spent waiting for
/// the peers to suspect the old agent. A server that has lost two peers needs up to 7 s for that,
/// because each failed probe slows down the next.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between polls of the peers, equal to Consul's gossip interval.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The state of an announcement in progress.
struct Announcement<'a> {
    context: &'a Context,
    moved_server: MovedServer<'a>,
    /// The latest member list of each peer that may respond, by gossip address.
    member_lists: BTreeMap<SocketAddr, Vec<GossipMember>>,
    /// The addresses that have been announced as left.
    announced: BTreeSet<SocketAddr>,
    /// The blocker to report on a timeout.
    timeout_blocker: GossipBlocker,
}

/// Whether the server last had another address than `advertise`. The state file alone cannot show
/// that, because Consul may have run without convene since it was written.
pub(super) fn has_changed(
    facts: &StartFacts<'_>,
    advertise: IpAddr,
    last_gossip_address: Option<IpAddr>,
) -> bool {
    facts.state().and_then(|state| state.advertise) != Some(advertise)
        || last_gossip_address.is_some_and(|ip| ip != advertise)
}

/// Makes the peers accept the address `advertise` immediately. `node_id` is the ID stored with the
/// server's data, or `None` if it starts empty.
pub(super) async fn announce(
    context: &Context,
    facts: &StartFacts<'_>,
    node_id: Option<&str>,
    advertise: IpAddr,
) {
    let announcement = Announcement::new(context, peers(context, facts), node_id, advertise);
    match announcement.run_with_timeout().await {
        Ok(()) => {}
        // Peers that are not running have no member list to update.
        Err(GossipBlocker::NoResponse(_))
            if !facts.discovery.peers.iter().any(Peer::is_running) => {}
        Err(blocker) => warn_about(&blocker),
    }
}

/// Like [`announce`], for an agent that is already running at the address that Consul chose.
pub async fn announce_after_start(
    context: &Context,
    peers: Vec<SocketAddr>,
    node_id: &str,
    advertise: IpAddr,
) {
    let announcement = Announcement::new(context, peers, Some(node_id), advertise);
    if let Err(blocker) = announcement.run_with_timeout().await {
        warn_about(&blocker);
    }
}

fn warn_about(blocker: &GossipBlocker) {
    warn!(
        reason = %Reason::OldAddressKept,
        "peers may reject this server's new address for a minute: {blocker}"
    );
}

/// Returns the gossip addresses of the discovered peers. Gossip needs no TLS certificate, so a peer
/// whose status query failed may still respond there.
fn peers(context: &Context, facts: &StartFacts<'_>) -> Vec<SocketAddr> {
    let peers = facts.discovery.peers.iter();
    peers
        .filter(|peer| peer.view().is_some() || peer.status.is_unknown())
        .filter_map(|peer| peer.gossip_address(context.config.serf_port()))
        .collect()
}

/// Runs the announcement before the start decision is acted on, if this server is about to join
/// empty and gossip lists its predecessor as dead. Returns whether an announcement was attempted.
///
/// Announcing a dead member revives it for a moment, so the leader adds it to Raft again if it was
/// already removed. The caller must therefore observe the cluster again before it removes the
/// predecessor or starts. Failures are left for [`announce`] to report.
pub(super) async fn announce_dead_predecessor(
    context: &Context,
    facts: &StartFacts<'_>,
    advertise: IpAddr,
) -> bool {
    let last_gossip_address = context.data.last_gossip_address(facts.node_name);
    if !has_changed(facts, advertise, last_gossip_address) {
        return false;
    }
    let mut announcement = Announcement::new(context, peers(context, facts), None, advertise);
    if !announcement.finds_dead_predecessor().await {
        return false;
    }
    let _ = announcement.run_with_timeout().await;
    true
}

impl<'a> Announcement<'a> {
    fn new(
        context: &'a Context,
        peers: Vec<SocketAddr>,
        node_id: Option<&'a str>,
        advertise: IpAddr,
    ) -> Self {
        let serf_port = context.config.serf_port();
        Self {
            context,
            moved_server: MovedServer {
                name: context.config.node_name(),
                node_id,
                gossip_address: SocketAddr::new(advertise, serf_port),
            },
            member_lists: peers.into_iter().map(|peer| (peer, Vec::new())).collect(),
            announced: BTreeSet::new(),
            timeout_blocker: GossipBlocker::NotConfirmed,
        }
    }

    /// Whether any peer lists this server's name as dead at another address.
    async fn finds_dead_predecessor(&mut self) -> bool {
        let Some(encryption) = encryption(self.context) else {
            return false;
        };
        self.exchange(&encryption, &BTreeSet::new()).await.is_ok()
            && self.member_lists.values().flatten().any(|member| {
                self.moved_server.is_old_entry(member) && member.state == MemberState::Dead
            })
    }

    /// Calls [`Self::run`] with a timeout, and logs the announced addresses if it succeeds.
    async fn run_with_timeout(mut self) -> Result<(), GossipBlocker> {
        let Ok(result) = timeout(TIMEOUT, self.run()).await else {
            return Err(self.timeout_blocker);
        };
        result?;
        for old in self
            .announced
            .iter()
            .filter(|old| **old != self.moved_server.gossip_address)
        {
            info!(
                reason = %Reason::OldAddressLeft, old = %old.ip(),
                "announced to the peers that this server's old address has left"
            );
        }
        Ok(())
    }

    /// Polls and updates the peers until none of them lists a member that must leave. An entry can
    /// change between a poll and an update, so only the next poll confirms the update.
    async fn run(&mut self) -> Result<(), GossipBlocker> {
        if self.member_lists.is_empty() {
            return Ok(());
        }
        let encryption = encryption(self.context).ok_or(GossipBlocker::KeysUnreadable)?;
        loop {
            self.exchange(&encryption, &BTreeSet::new()).await?;
            let members: Vec<&GossipMember> = self.member_lists.values().flatten().collect();
            match decide(&self.moved_server, &members) {
                GossipStep::Done => return Ok(()),
                GossipStep::GiveUp(blocker) => return Err(blocker),
                GossipStep::Wait(blocker) => self.timeout_blocker = blocker,
                GossipStep::Announce(addresses) if any_accepts(&addresses).await => {
                    return Err(GossipBlocker::MayStillRun);
                }
                GossipStep::Announce(addresses) => {
                    self.timeout_blocker = GossipBlocker::NotConfirmed;
                    self.exchange(&encryption, &addresses).await?;
                    self.announced.extend(addresses);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fetches each peer's member list, and announces that the members at `addresses` have left. If
    /// `addresses` is empty, this is only a poll, and a peer that fails it is dropped from later
    /// rounds.
    async fn exchange(
        &mut self,
        encryption: &Encryption,
        addresses: &BTreeSet<SocketAddr>,
    ) -> Result<(), GossipBlocker> {
        let exchanges = self.member_lists.iter().map(async |(peer, members)| {
            let updates: Vec<GossipMember> = members
                .iter()
                .filter(|member| self.moved_server.must_leave(member))
                .filter(|member| {
                    member
                        .address()
                        .is_some_and(|address| addresses.contains(&address))
                })
                .flat_map(GossipMember::leave_updates)
                .collect();
            (*peer, exchange(*peer, encryption, &updates).await)
        });
        for (peer, result) in join_all(exchanges).await {
            match result {
                Ok(members) => self.member_lists.insert(peer, members),
                // The next poll shows whether the update was applied.
                Err(_) if !addresses.is_empty() => continue,
                Err(error) if self.member_lists.len() == 1 => {
                    return Err(GossipBlocker::NoResponse(error));
                }
                Err(_) => self.member_lists.remove(&peer),
            };
        }
        Ok(())
    }
}
