//! Decides whether a server may start. `Rules::Convene` is convene's real decision. The other rules
//! are weaker, and lose writes. This proves that the tests can find lost writes.

use crate::facts::{name, peer, start_facts};
use crate::raft::{self, socket};
use crate::world::Server;
use convene::server::cluster::marker::{Marker, MarkerStatus};
use convene::server::peers::{Discovery, Peer, Status, View};
use convene::server::start::decide::{Decision, Rule, Start, StartFacts, decide};
use convene_consul::RaftServer;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Rules {
    /// convene with a cluster marker.
    Convene,
    /// convene without access to the Kubernetes API, and so without a cluster marker.
    WithoutMarker,
    /// convene with a marker that has no ID of the cluster.
    WithoutId,
    /// convene with a marker that has no node IDs.
    WithoutNodeIds,
    /// convene, but removals are not recorded in the marker.
    WithoutRemovals,
    /// convene, but copies of volumes are not recognized.
    WithoutCopies,
    /// convene, but an empty server votes although another voter is silent.
    VoteWithoutAnswers,
    /// convene, but empty servers vote although two servers have data.
    VoteBesideData,
    /// convene, but empty servers vote although the data of one of them can return.
    VoteBesideClaims,
    /// convene, but a server gives up its part in the marker even if it could not leave.
    GivesUpItsPart,
    /// convene, but a server that does not know whether it has left is recorded as removed.
    AssumesRemoval,
    /// convene, but the server that writes a new marker forgets where the others have their data.
    ForgetsClaims,
    /// convene, but data of plain Consul is old if the marker has another node ID.
    DistrustsPlainData,
    /// convene, but a server relies on the voters of another StatefulSet although these leave too.
    LeavesAnyway,
    /// convene, but an error of the Kubernetes API is treated like a missing marker.
    ErrorsAreAnswers,
    /// An empty server starts as soon as one other server does not list it as a Raft peer.
    OneList,
    /// An empty server starts if none of the servers that answer lists it as a Raft peer. Silent
    /// servers are ignored.
    EveryListThatAnswers,
    /// A server starts at once, like plain Consul.
    None,
}

/// Returns what a running server reports about its cluster.
pub fn status(leader: Option<usize>, peers: &[raft::Peer]) -> Status {
    if peers.is_empty() {
        return Status::Uninitialized;
    }
    let listed = |peer: &raft::Peer| RaftServer {
        id: String::new(),
        leader: leader == Some(peer.id),
        voter: true,
        ..peer.listed_as(&name(peer.id))
    };
    Status::InCluster(View {
        leader: leader.map(socket),
        raft_peers: peers.iter().map(raft::Peer::socket).collect(),
        servers: Some(peers.iter().map(listed).collect()),
        ..View::default()
    })
}

fn not_asked() -> Status {
    Status::Unknown("was not asked yet".to_owned())
}

/// Returns what a server has found out about the others.
pub fn peers(number: usize, replicas: usize, server: &Server) -> Vec<Peer> {
    let is_listed = |other: usize| {
        let mut views = server
            .discovered
            .values()
            .filter_map(|status| match status {
                Status::InCluster(view) => Some(view),
                _ => None,
            });
        views.any(|view| view.raft_peers.contains(&socket(other)))
    };
    let others = (0..crate::world::MOST)
        .filter(|other| *other != number && (*other < replicas || is_listed(*other)));
    others
        .map(|other| {
            let status = server.discovered.get(&other).cloned();
            peer(name(other), other, status.unwrap_or_else(not_asked))
        })
        .collect()
}

impl Rules {
    pub fn have_marker(self) -> bool {
        !matches!(self, Self::None | Self::WithoutMarker)
    }

    /// Returns how a server starts after its discovery, or `None` if it must wait. `replicas` is
    /// the number of servers in the StatefulSet.
    pub fn start(
        self,
        number: usize,
        replicas: usize,
        server: &Server,
        marker: MarkerStatus,
        deleted_claims: BTreeSet<String>,
        is_lone_copy: bool,
    ) -> Option<Start> {
        let at_once = Some(Start {
            rule: Rule::Data,
            bootstrap_expect: None,
            archive: false,
        });
        let mut peers = peers(number, replicas, server);
        let is_asked = peers.iter().all(|peer| peer.status != not_asked());
        let mut marker = self.weaken(marker);
        self.ignore(&mut peers, &mut marker);
        let discovery = Discovery {
            peers,
            replicas: u32::try_from(replicas).ok(),
            ..Discovery::default()
        };
        let mut lacks_it = discovery
            .in_cluster()
            .map(|(_, view)| !view.raft_peers.contains(&socket(number)));
        let is_enough = match self {
            Self::None => true,
            Self::OneList | Self::EveryListThatAnswers if !server.disk.is_empty() => true,
            Self::OneList | Self::EveryListThatAnswers if !is_asked => false,
            Self::OneList => lacks_it.any(|lacks| lacks),
            Self::EveryListThatAnswers => lacks_it.next()? && lacks_it.all(|lacks| lacks),
            _ => {
                let is_lone_copy = is_lone_copy && self != Self::WithoutCopies;
                let mut volume = server.disk.volume.clone();
                if self == Self::DistrustsPlainData {
                    volume.state.get_or_insert_default();
                }
                // The Kubernetes API answers again before a server with data stops waiting for it.
                let waited = match marker {
                    MarkerStatus::Unreadable(_) => Duration::ZERO,
                    _ => Duration::from_secs(3600),
                };
                return match decide(&StartFacts {
                    peer_on_old_claim: is_lone_copy.then(|| "another server".to_owned()),
                    marker,
                    deleted_claims,
                    waited,
                    ..start_facts(&name(number), number, replicas, volume, discovery.clone())
                }) {
                    Decision::Start(start) => Some(start),
                    _ => None,
                };
            }
        };
        at_once.filter(|_| is_enough)
    }

    /// Treats servers like those that have lost their data.
    fn ignore(self, peers: &mut [Peer], marker: &mut MarkerStatus) {
        let mut has_data = false;
        for peer in peers {
            let is_ignored = match &peer.status {
                Status::Unknown(_) | Status::NotRunning(_) => self == Self::VoteWithoutAnswers,
                Status::InCluster(_) => {
                    std::mem::replace(&mut has_data, true) && self == Self::VoteBesideData
                }
                _ => false,
            };
            if let (true, MarkerStatus::Present(marker)) = (is_ignored, &mut *marker) {
                peer.status = Status::Empty;
                marker.record_loss(&peer.name);
            }
        }
    }

    fn weaken(self, mut marker: MarkerStatus) -> MarkerStatus {
        match (self, &mut marker) {
            (Self::WithoutMarker, _) => return MarkerStatus::Unused,
            (Self::ErrorsAreAnswers, MarkerStatus::Unreadable(_)) => {
                return MarkerStatus::Present(Marker::default());
            }
            (Self::VoteBesideClaims, MarkerStatus::Present(marker)) => {
                let servers: Vec<String> = marker.latest_data.keys().cloned().collect();
                for server in servers {
                    if !marker.started_to_vote(&server) {
                        marker.record_loss(&server);
                    }
                }
            }
            (Self::WithoutId, MarkerStatus::Present(marker)) => marker.ids.clear(),
            (Self::WithoutNodeIds, MarkerStatus::Present(marker)) => marker.node_ids.clear(),
            _ => {}
        }
        marker
    }
}
