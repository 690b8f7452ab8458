//! Decides whether a server may start. `StartRules::Convene` calls convene's production code. The
//! other variants are deliberately weakened, to prove that the tests detect the resulting failures.

use crate::facts::{STATEFUL_SET, agent_start, name, peer, start_facts};
use crate::world::ModelServer;
use convene_consul::{RaftServer, known_position};
use convene_rules::cluster::ledger::AgentStart;
use convene_rules::cluster::marker::{Marker, MarkerStatus};
use convene_rules::discovery::{Discovery, Peer, PeerStatus, PeerView};
use convene_rules::start::commit::{recheck, requires_marker_write};
use convene_rules::start::{
    Decision, Identity, Rule, StartFacts, StartPlan, decide, reverted, suggested_start_now,
};
use raft::{Raft, socket};
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum StartRules {
    /// convene with a cluster marker.
    Convene,
    /// convene without access to the Kubernetes API, and so without a cluster marker.
    WithoutMarker,
    /// The marker has no cluster ID.
    WithoutId,
    /// The marker has no node IDs.
    WithoutNodeIds,
    /// Removals are not recorded in the marker.
    WithoutRemovals,
    /// Copied volumes are not detected.
    WithoutCopies,
    /// The marker has no log positions.
    WithoutLogs,
    /// convene with per-Pod Services and a Role, but without PVCs, and so without a cluster marker.
    WithServicesOnly,
    /// The operator creates `start-now` whenever convene suggests it, so empty servers vote even if
    /// they are a quorum.
    AlwaysForced,
    /// Without a marker, empty servers vote even though the log of a voter with data is unknown or differs.
    VoteDespiteLogs,
    /// Empty servers vote even though the data of one of them may still come back.
    VoteDespitePvcs,
    /// A scaled-down server deletes its marker entries even if its leave failed.
    DropsMarkerEntries,
    /// A server whose leave is unconfirmed is recorded as removed.
    AssumesRemoval,
    /// A leave is confirmed by a peer's report alone, without the server's own log.
    TrustsPeersReport,
    /// A removal is recorded before it is committed.
    TrustsUncommittedRemovals,
    /// Like `AlwaysForced`, but the server that recreates the marker omits the PVCs of the other servers.
    ForgetsClaims,
    /// Data written by plain Consul is treated as stale if the marker has a different node ID.
    DistrustsPlainData,
    /// A server relies on the voters of another StatefulSet even though they are leaving too.
    LeavesAnyway,
    /// A Kubernetes API error is treated as a missing marker.
    ErrorMeansNoMarker,
    /// An empty server starts as soon as one other server does not list it as a Raft peer.
    AnyPeer,
    /// An empty server starts if no responding server lists it as a Raft peer. Unresponsive servers
    /// are ignored.
    AllRespondingPeers,
    /// `convene recover` ignores the precondition with this name.
    SkipsPrecondition(&'static str),
    /// Every server starts immediately, like plain Consul.
    None,
}

/// The result of one round of a server's start.
pub struct StartOutcome {
    /// `None` if the server waits.
    pub start: Option<AgentStart>,
    /// Whether the marker must record that the volume is reverted.
    pub must_announce: bool,
    /// Whether the server starts with the warning `DataLost`.
    pub accepts_loss: bool,
}

/// Returns what a running server reports about its cluster.
pub fn status(leader: Option<usize>, raft: &Raft) -> PeerStatus {
    let peers = raft.peers();
    if peers.is_empty() {
        return PeerStatus::Uninitialized;
    }
    let listed = |peer: &raft::ConfigPeer| RaftServer {
        id: String::new(),
        leader: leader == Some(peer.id),
        ..peer.listed_as(&name(peer.id))
    };
    PeerStatus::InCluster(PeerView {
        leader: leader.map(socket),
        raft_peers: peers.iter().map(raft::ConfigPeer::socket).collect(),
        servers: Some(peers.iter().map(listed).collect()),
        is_token_unknown: false,
        last_log: known_position(raft.last_log_position()),
    })
}

fn not_queried() -> PeerStatus {
    PeerStatus::Unknown("was not queried yet".to_owned())
}

/// Returns the peers that a server has discovered.
pub fn peers(number: usize, replicas: usize, server: &ModelServer) -> Vec<Peer> {
    let is_listed = |other: usize| {
        let mut views = server
            .discovered
            .values()
            .filter_map(|status| match status {
                PeerStatus::InCluster(view) => Some(view),
                _ => None,
            });
        views.any(|view| view.raft_peers.contains(&socket(other)))
    };
    let others = (0..crate::world::MAX_SERVERS)
        .filter(|other| *other != number && (*other < replicas || is_listed(*other)));
    others
        .map(|other| {
            let status = server.discovered.get(&other).cloned();
            peer(name(other), other, status.unwrap_or_else(not_queried))
        })
        .collect()
}

/// Replaces the status of every peer that may have data with that of the last running one.
fn assume_equal_logs(peers: &mut [Peer]) {
    let Some(view) = peers.iter().rev().find_map(Peer::view).cloned() else {
        return;
    };
    for peer in peers {
        if !matches!(peer.status, PeerStatus::Empty | PeerStatus::Uninitialized) {
            peer.status = PeerStatus::InCluster(view.clone());
        }
    }
}

/// Decides with the `earlier` marker, and then handles the conflict when writing it. Returns `None`
/// if that decision writes no marker, and `Some(None)` if the server has to wait after all.
fn decide_then_recheck(earlier: MarkerStatus, facts: &StartFacts<'_>) -> Option<Option<StartPlan>> {
    earlier.marker()?;
    let earlier_facts = StartFacts {
        marker: earlier,
        ..facts.clone()
    };
    match decide(&earlier_facts) {
        Decision::Start(plan) if requires_marker_write(plan, facts) => {
            Some((recheck(plan, facts) == Decision::Start(plan)).then_some(plan))
        }
        _ => None,
    }
}

impl StartRules {
    pub fn uses_marker(self) -> bool {
        !matches!(
            self,
            Self::None | Self::WithoutMarker | Self::WithServicesOnly | Self::VoteDespiteLogs
        )
    }

    /// Decides after discovery. `replicas` is the StatefulSet's replica count.
    pub fn start(
        self,
        number: usize,
        replicas: usize,
        server: &ModelServer,
        marker: MarkerStatus,
        is_copy_among_originals: bool,
    ) -> StartOutcome {
        let mut peers = peers(number, replicas, server);
        let marker = self.weaken(marker);
        if self == Self::VoteDespiteLogs {
            assume_equal_logs(&mut peers);
        }
        let discovery = Discovery {
            peers,
            replicas: u32::try_from(replicas).ok(),
            ..Discovery::default()
        };
        let mut volume = server.disk.volume.clone();
        if self == Self::DistrustsPlainData {
            volume.state.get_or_insert_default();
        }
        // The model assumes that an API outage ends before a server with data stops waiting.
        let waited = match marker {
            MarkerStatus::Unreadable(_) if volume.has_data => Duration::ZERO,
            _ => Duration::from_secs(3600),
        };
        let is_copy_among_originals = is_copy_among_originals && self != Self::WithoutCopies;
        let (name, claim_uid) = (name(number), server.claim.to_string());
        let facts = StartFacts {
            identity: Identity {
                stateful_set: Some(STATEFUL_SET),
                ..Identity::default()
            },
            claim_uid: Some(&claim_uid),
            last_position: Some(server.disk.raft.last_log_position()),
            peer_on_old_claim: is_copy_among_originals.then(|| "another server".to_owned()),
            marker,
            has_own_service: self == Self::WithServicesOnly,
            waited,
            ..start_facts(&name, number, replicas, volume, discovery)
        };
        let plan = match &server.earlier_marker {
            Some(earlier) => decide_then_recheck(self.weaken(earlier.clone()), &facts),
            None => None,
        };
        let plan = plan.unwrap_or_else(|| self.plan(number, &facts));
        StartOutcome {
            start: plan.map(|plan| agent_start(plan, &facts)),
            must_announce: plan.is_none() && reverted::must_announce(&facts),
            accepts_loss: plan.is_some_and(|plan| reverted::warning(&facts, plan).is_some()),
        }
    }

    fn plan(self, number: usize, facts: &StartFacts<'_>) -> Option<StartPlan> {
        let mut peers = facts.discovery.peers.iter();
        let has_queried_all = peers.all(|peer| peer.status != not_queried());
        let mut omits_this_server = facts
            .discovery
            .peers_with_cluster()
            .map(|(_, view)| !view.raft_peers.contains(&socket(number)));
        let may_start = match self {
            Self::None => true,
            Self::AnyPeer | Self::AllRespondingPeers if facts.volume.has_data => true,
            Self::AnyPeer | Self::AllRespondingPeers if !has_queried_all => false,
            Self::AnyPeer => omits_this_server.any(|omits| omits),
            Self::AllRespondingPeers => {
                omits_this_server.next()? && omits_this_server.all(|omits| omits)
            }
            _ => {
                return match decide(facts) {
                    Decision::Start(start) => Some(start),
                    Decision::Wait(blocker)
                        if matches!(self, Self::AlwaysForced | Self::ForgetsClaims) =>
                    {
                        suggested_start_now(facts, &blocker)
                    }
                    _ => None,
                };
            }
        };
        may_start.then_some(Rule::Data.start())
    }

    fn weaken(self, mut marker: MarkerStatus) -> MarkerStatus {
        match (self, &mut marker) {
            (Self::WithoutMarker | Self::WithServicesOnly | Self::VoteDespiteLogs, _) => {
                return MarkerStatus::Unused;
            }
            (Self::ErrorMeansNoMarker, MarkerStatus::Unreadable(_)) => {
                return MarkerStatus::Present(Marker::default());
            }
            (Self::VoteDespitePvcs, MarkerStatus::Present(marker)) => {
                let servers: Vec<String> = marker.latest_data.keys().cloned().collect();
                for server in servers {
                    if !marker.started_to_vote(&server) {
                        marker.record_loss(&server);
                    }
                }
            }
            (Self::WithoutLogs, MarkerStatus::Present(marker)) => marker.logs.clear(),
            (Self::WithoutId, MarkerStatus::Present(marker)) => marker.ids.clear(),
            (Self::WithoutNodeIds, MarkerStatus::Present(marker)) => marker.node_ids.clear(),
            _ => {}
        }
        marker
    }
}
