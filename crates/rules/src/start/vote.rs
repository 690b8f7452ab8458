//! The `Vote` rule: an empty server takes its predecessor's vote automatically, without a forced
//! start. It applies when the voters with data are too few to elect a leader, and the empty voters
//! are fewer than a quorum too, as with one lost disk of two. Every acknowledged write is on a
//! quorum, so a server with data then still has it.
//!
//! If the empty voters are a quorum, they may have held the only copies of a write, and their
//! volumes may just not be mounted. Only the operator can accept that loss.

use super::{Decision, Rule, StartFacts, recovery_advice, wait};
use crate::cluster::marker::{Marker, MarkerStatus, is_claim_of};
use crate::discovery::{Discovery, Peer, PeerStatus, PeerView};
use convene_consul::quorum::is_majority;
use convene_report::Reason;
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// Why an empty server must not vote.
enum Obstacle {
    /// It can go away when another server starts or responds.
    Temporary(String),
    /// Too few voters have data to elect a leader, and only the operator can change that.
    Permanent(String),
}

impl From<&str> for Obstacle {
    fn from(why: &str) -> Self {
        Self::Temporary(why.to_owned())
    }
}

/// Starts as a voter if that loses no write, and otherwise waits for a leader or the operator.
pub(super) fn vote(facts: &StartFacts<'_>) -> Decision {
    let advice = recovery_advice(facts);
    match check(facts) {
        Ok(()) => Decision::Start(Rule::Vote.start()),
        Err(Obstacle::Temporary(why)) => wait(
            Reason::NoLeader,
            format!(
                "waiting for a leader, which is normal while servers start: a cluster exists, but \
                 no leader responds, and {why}. If this lasts for minutes, bring the missing \
                 servers or volumes back, or {advice}"
            ),
        ),
        Err(Obstacle::Permanent(why)) => wait(
            Reason::QuorumLost,
            format!(
                "bring the missing volumes back, or {advice}. The voters that have data are too \
                 few to elect a leader, and this empty server waits, because {why}"
            ),
        ),
    }
}

fn check(facts: &StartFacts<'_>) -> Result<(), Obstacle> {
    let empty_peers = check_by_responses(facts)?;
    match &facts.marker {
        MarkerStatus::Present(marker) => check_losses(facts, marker, &empty_peers),
        MarkerStatus::Unused => Ok(()),
        MarkerStatus::Unreadable(_) => Err("the cluster marker cannot be read".into()),
    }
}

/// Whether this server and the responding voters, with or without data, form a majority.
pub(super) fn completes_majority(facts: &StartFacts<'_>) -> bool {
    facts.discovery.peers_with_cluster().any(|(_, view)| {
        let voters = listed_peers(view, view.possible_voters().iter());
        facts.discovery.completes_majority(voters.len(), |peer| {
            (peer.is_running() || peer.status == PeerStatus::Empty)
                && voters.iter().any(|voter| voter.matches(peer))
        })
    })
}

/// Fails unless the marker records that the data of this server and of `empty_peers` is permanently
/// lost. The same applies to every other server in the marker that is not running with data,
/// because it may have joined while the servers with data were down.
///
/// Servers of another StatefulSet are tracked in another marker, so their data never counts as lost.
fn check_losses(
    facts: &StartFacts<'_>,
    marker: &Marker,
    empty_peers: &[&Peer],
) -> Result<(), Obstacle> {
    let mut absent_servers = marker.node_ids.keys().filter(|server| {
        let mut running = facts.discovery.peers_with_cluster();
        marker.owners.iter().any(|owner| is_claim_of(owner, server))
            && !running.any(|(peer, _)| peer.name == **server)
    });
    [facts.pod_name]
        .into_iter()
        .chain(empty_peers.iter().map(|peer| &*peer.name))
        .try_for_each(|server| check_loss(marker, server).map_err(Obstacle::Permanent))?;
    absent_servers.try_for_each(|server| check_loss(marker, server).map_err(Obstacle::Temporary))
}

fn check_loss(marker: &Marker, server: &str) -> Result<(), String> {
    if marker.has_lost(server) {
        return Ok(());
    }
    Err(match marker.claim_of(server) {
        Some(claim) => {
            let name = &claim.name;
            format!("the data of {server} can return with PersistentVolumeClaim {name}")
        }
        None => format!(
            "the cluster marker does not record which PersistentVolumeClaim had the data of \
             {server}"
        ),
    })
}

/// Checks the peers' responses, and returns the other voters that are empty. The error describes the
/// condition that failed:
///
/// 1. All servers with data have the same Raft peers, so a server that is unaware of its removal
///    cannot be elected.
/// 2. This server is a voter, and every other voter responds.
/// 3. The empty voters are fewer than a quorum, and so are those with data.
/// 4. The logs of the voters with data end at the same position. Otherwise the empty servers could
///    elect the server with the older log.
/// 5. Every non-voter responds with a log that is no newer. Otherwise it may have been promoted
///    since, and have writes that those voters lack.
fn check_by_responses<'a>(facts: &'a StartFacts<'_>) -> Result<Vec<&'a Peer>, Obstacle> {
    let views = || facts.discovery.peers_with_cluster().map(|(_, view)| view);
    // Prefer a view that includes the voter list, which ACLs may hide.
    let Some(view) = views().max_by_key(|view| view.servers.is_some()) else {
        return Err("no server has data".into());
    };
    if views().any(|other| other.raft_peers != view.raft_peers) {
        return Err("the servers with data have different Raft peers".into());
    }
    let voter_addresses = view.possible_voters();
    let mut voters = listed_peers(view, voter_addresses.iter());
    clear_obsolete_names(&mut voters, facts);
    let own_index = voters
        .iter()
        .position(|voter| voter.name == Some(facts.node_name))
        .or_else(|| {
            let mut voters = voters.iter();
            voters.position(|voter| voter.name.is_none() && facts.is_own_address(&voter.address))
        })
        .ok_or("no voter is known to have this server's name or address")?;
    voters.remove(own_index);
    let (responding_voters, all_respond) = match_to_responding_peers(&voters, &facts.discovery);
    let (peers_with_data, empty_peers): (Vec<_>, Vec<_>) = responding_voters
        .into_iter()
        .partition(|peer| has_own_data(facts, peer));
    let empty_count = 1 + empty_peers.len();
    if is_majority(empty_count, voter_addresses.len()) {
        return Err(Obstacle::Permanent(format!(
            "{empty_count} of {} voters have no data, so the others may lack acknowledged writes",
            voter_addresses.len()
        )));
    }
    all_respond?;
    if empty_count > 1 && view.servers.is_none() {
        return Err(Obstacle::Temporary(format!(
            "the {empty_count} empty servers may be a quorum, because convene cannot read which Raft \
             peers are voters"
        )));
    }
    let views_with_data: Vec<_> = peers_with_data.into_iter().filter_map(Peer::view).collect();
    if view.are_enough_to_elect(&views_with_data) {
        return Err(match view.servers {
            Some(_) => "enough voters have data to elect a leader",
            None => {
                "enough Raft peers have data to elect a leader if all of them are voters, but \
                 convene cannot read their voter status. With ACLs, that needs a token"
            }
        }
        .into());
    }
    let last_logs: Option<BTreeSet<_>> = views_with_data.iter().map(|it| it.last_log).collect();
    let survivor_log = match Vec::from_iter(last_logs.unwrap_or_default())[..] {
        [last_log] => last_log,
        [] => return Err("the last log entry of the voters with data is unknown".into()),
        _ => {
            let why = "their logs differ, so it could elect the one that lacks writes";
            return Err(Obstacle::Permanent(why.to_owned()));
        }
    };
    let non_voters = listed_peers(view, view.raft_peers.difference(&voter_addresses));
    let (non_voters, all_respond) = match_to_responding_peers(&non_voters, &facts.discovery);
    all_respond?;
    for peer in non_voters {
        let why = format!("{} may have become a voter", peer.name);
        match peer.view().and_then(|view| view.last_log) {
            None => return Err(Obstacle::Temporary(why)),
            Some(last_log) if last_log > survivor_log => return Err(Obstacle::Permanent(why)),
            Some(_) => {}
        }
    }
    Ok(empty_peers)
}

/// Whether a peer has data, other than the part of a log that it may have received since it started
/// empty in order to vote.
fn has_own_data(facts: &StartFacts<'_>, peer: &Peer) -> bool {
    let marker = facts.marker.marker();
    peer.view().is_some() && !marker.is_some_and(|marker| marker.started_to_vote(&peer.name))
}

/// A Raft peer, as a server with data lists it.
struct ListedPeer<'a> {
    /// `None` if the name cannot be read.
    name: Option<&'a str>,
    address: SocketAddr,
}

fn listed_peers<'a, 'b>(
    view: &'a PeerView,
    addresses: impl Iterator<Item = &'b SocketAddr>,
) -> Vec<ListedPeer<'a>> {
    let name_at = |address| {
        let mut servers = view.servers().iter();
        let server = servers.find(|server| server.socket() == Some(address))?;
        (!server.is_nameless()).then_some(server.node.as_str())
    };
    addresses
        .map(|&address| ListedPeer {
            name: name_at(address),
            address,
        })
        .collect()
}

/// Clears voter names that no current server has, so that those voters are matched by address.
/// Outside a StatefulSet a replacement Pod gets a new name. In a StatefulSet, the names are kept,
/// since the named server may still return with its data.
fn clear_obsolete_names(voters: &mut [ListedPeer<'_>], facts: &StartFacts<'_>) {
    if facts.identity.stateful_set.is_some() {
        return;
    }
    for voter in voters {
        voter.name = voter.name.filter(|name| {
            let mut peers = facts.discovery.peers.iter();
            *name == facts.node_name || peers.any(|peer| peer.node_name.as_deref() == Some(name))
        });
    }
}

/// Matches each Raft peer to a distinct responding server. Returns those servers, and an error if a
/// Raft peer has none.
fn match_to_responding_peers<'a>(
    raft_peers: &[ListedPeer<'_>],
    discovery: &'a Discovery,
) -> (Vec<&'a Peer>, Result<(), Obstacle>) {
    let mut unmatched_peers: Vec<&Peer> = discovery
        .peers
        .iter()
        .filter(|peer| peer.is_running() || peer.status == PeerStatus::Empty)
        .collect();
    let (mut matched_peers, mut result) = (Vec::new(), Ok(()));
    for listed in raft_peers {
        if let Some(index) = unmatched_peers.iter().position(|peer| listed.matches(peer)) {
            matched_peers.push(unmatched_peers.remove(index));
        } else {
            let address = listed.address.to_string();
            let why = format!("{} may have data", listed.name.unwrap_or(&address));
            result = result.and(Err(Obstacle::Temporary(why)));
        }
    }
    (matched_peers, result)
}

impl ListedPeer<'_> {
    /// Matches by name, and by address only if a name is unknown, because Pod IPs are reused.
    fn matches(&self, peer: &Peer) -> bool {
        match (self.name, &peer.node_name) {
            (Some(name), Some(peer_name)) => name == peer_name,
            _ => peer.is_at(self.address.ip()),
        }
    }
}
