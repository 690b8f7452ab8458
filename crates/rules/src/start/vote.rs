//! The `Vote` rule: an empty server takes a voter's place automatically, without a forced start. It
//! applies when too few servers have kept their data to elect a leader and no other data can come
//! back. Writes that existed only on the lost servers are lost.

use super::{Decision, Rule, StartFacts, recovery_advice, wait};
use crate::cluster::marker::{Marker, MarkerStatus, is_claim_of};
use crate::discovery::{Discovery, Peer, PeerStatus, PeerView};
use convene_report::Reason;
use std::net::SocketAddr;

/// Starts as a voter if that is safe, and otherwise waits for a leader.
pub(super) fn vote(facts: &StartFacts<'_>) -> Decision {
    let mut views = facts.discovery.peers_with_cluster();
    let limited_peer = views.find(|(_, view)| view.refuses_reads);
    let safety_check = match &facts.marker {
        _ if let Some((peer, _)) = limited_peer => Err(format!(
            "{} still refuses the reads that identify its voters",
            peer.name
        )),
        MarkerStatus::Present(marker) => check_by_marker(facts, marker),
        MarkerStatus::Unused => check_by_responses(facts),
        MarkerStatus::Unreadable(_) => Err("the cluster marker cannot be read".to_owned()),
    };
    let Err(why) = safety_check else {
        return Decision::Start(Rule::Vote.start());
    };
    wait(
        Reason::NoLeader,
        format!(
            "waiting for a leader, which is normal while servers start: a cluster exists, but no \
             leader responds, and {why}. If this lasts for minutes, bring the missing servers \
             back, or {}",
            recovery_advice(facts)
        ),
    )
}

/// Whether this server and the responding voters, with or without data, form a majority.
pub(super) fn completes_majority(facts: &StartFacts<'_>) -> bool {
    facts.discovery.peers_with_cluster().any(|(_, view)| {
        let voters = voters(view);
        facts.discovery.completes_majority(voters.len(), |peer| {
            (peer.is_running() || peer.status == PeerStatus::Empty)
                && voters.iter().any(|voter| voter.matches(peer))
        })
    })
}

/// Returns the running servers that have data. Servers that started empty in order to vote are
/// included only if there are no others.
pub fn servers_with_data<'a>(
    marker: &Marker,
    discovery: &'a Discovery,
) -> Vec<(&'a Peer, &'a PeerView)> {
    let (started_empty, others): (Vec<_>, Vec<_>) = discovery
        .peers_with_cluster()
        .partition(|(peer, _)| marker.started_to_vote(&peer.name));
    if others.is_empty() {
        started_empty
    } else {
        others
    }
}

/// Checks, using the marker, that it is safe to vote for the only server with data (the
/// *survivor*). The error describes the condition that failed:
///
/// 1. Every voter responds, since an unreachable one may have data on another volume. `observation`
///    treats a scaled-down voter without a Pod as empty.
/// 2. Only one server has data. With several, the empty servers could elect the one with the older
///    log. Servers that already started under this rule are ignored.
/// 3. The marker records the data of every other server as permanently lost. That includes
///    non-voters, because the server with data may have a stale voter list.
///
/// Servers of another StatefulSet are tracked in another marker, so they never meet condition 3.
fn check_by_marker(facts: &StartFacts<'_>, marker: &Marker) -> Result<(), String> {
    let peers_with_data = servers_with_data(marker, &facts.discovery);
    let [(survivor, view)] = peers_with_data[..] else {
        let names: Vec<&str> = peers_with_data
            .iter()
            .map(|(peer, _)| peer.name.as_str())
            .collect();
        return Err(format!("{} have data", names.join(" and ")));
    };
    if !marker.node_ids.contains_key(&survivor.name) {
        return Err(format!("{} is not in the cluster marker", survivor.name));
    }
    let voters = view.possible_voters();
    if !voters.iter().any(|voter| facts.is_own_address(voter)) {
        return Err(format!(
            "{} does not list this server as a voter",
            survivor.name
        ));
    }
    for voter in voters.iter().filter(|voter| !survivor.is_at(voter.ip())) {
        if facts.is_own_address(voter) {
            check_loss(facts, marker, facts.pod_name)?;
        } else {
            check_other_voter(facts, marker, voter)?;
        }
    }
    // Extend condition 3 to non-voters: check every other server whose PVC owns the marker.
    for server in marker.node_ids.keys() {
        let has_claim = marker.owners.iter().any(|owner| is_claim_of(owner, server));
        if *server != survivor.name && has_claim && !marker.started_to_vote(server) {
            check_loss(facts, marker, server)?;
        }
    }
    Ok(())
}

/// Fails if another voter may have data.
fn check_other_voter(
    facts: &StartFacts<'_>,
    marker: &Marker,
    voter: &SocketAddr,
) -> Result<(), String> {
    let Some(peer) = facts
        .discovery
        .peers
        .iter()
        .find(|peer| peer.is_at(voter.ip()))
    else {
        return Err(format!("{voter} is unknown"));
    };
    // A server that already started empty under this rule has no data of its own. Its agent may be
    // running, or may be just about to listen.
    let may_be_running = peer.status != PeerStatus::Empty && !peer.status.is_unknown();
    if marker.started_to_vote(&peer.name) && may_be_running {
        return Ok(());
    }
    match peer.status {
        PeerStatus::Empty => check_loss(facts, marker, &peer.name),
        _ => Err(format!("{} {}", peer.name, peer.status)),
    }
}

/// Fails unless an empty server's data is permanently lost.
fn check_loss(facts: &StartFacts<'_>, marker: &Marker, server: &str) -> Result<(), String> {
    if marker.has_lost(server) {
        return Ok(());
    }
    Err(match marker.claim_of(server) {
        Some(claim) if facts.deleted_claims.contains(&claim.uid) => return Ok(()),
        Some(claim) => {
            let name = &claim.name;
            format!("the data of {server} can return: PersistentVolumeClaim {name} still exists")
        }
        None => format!(
            "the cluster marker does not record which PersistentVolumeClaim had the data of \
             {server}"
        ),
    })
}

/// Checks that it is safe to vote without a marker, when the peers' responses are the only evidence
/// of data loss. The error describes the condition that failed:
///
/// 1. All servers with data have the same Raft peers, so a server that is unaware of its removal
///    cannot be elected.
/// 2. This server is a voter, and every other voter responds.
/// 3. Some voters have data, but too few to elect a leader.
/// 4. Their logs end at the same position. Otherwise the empty servers could elect the server with
///    the older log.
fn check_by_responses(facts: &StartFacts<'_>) -> Result<(), String> {
    let views = || facts.discovery.peers_with_cluster().map(|(_, view)| view);
    // Prefer a view that includes the voter list, which ACLs may hide.
    let Some(view) = views().max_by_key(|view| view.servers.is_some()) else {
        return Err("no server has data".to_owned());
    };
    if views().any(|other| other.raft_peers != view.raft_peers) {
        return Err("the servers with data have different Raft peers".to_owned());
    }
    let mut voters = voters(view);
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
    let responding_peers = match_voters_to_peers(&voters, &facts.discovery)?;
    let views_with_data: Vec<&PeerView> = responding_peers
        .into_iter()
        .filter_map(Peer::view)
        .collect();
    match views_with_data[..] {
        [] => Err("no voter has data".to_owned()),
        _ if view.are_enough_to_elect(&views_with_data) && view.servers.is_none() => Err(
            "enough Raft peers have data to elect a leader if all of them are voters, but convene \
             cannot read their voter status. With ACLs, that needs a token"
                .to_owned(),
        ),
        _ if view.are_enough_to_elect(&views_with_data) => {
            Err("enough voters have data to elect a leader".to_owned())
        }
        [first, ref others @ ..]
            if others
                .iter()
                .all(|other| have_same_last_entry(first, other)) =>
        {
            Ok(())
        }
        _ => Err("the voters with data are not known to have the same last log entry".to_owned()),
    }
}

fn have_same_last_entry(one: &PeerView, other: &PeerView) -> bool {
    one.last_log.is_some() && one.last_log == other.last_log
}

/// A Raft peer that is, or may be, a voter.
struct PossibleVoter<'a> {
    /// `None` if the name cannot be read.
    name: Option<&'a str>,
    address: SocketAddr,
}

fn voters(view: &PeerView) -> Vec<PossibleVoter<'_>> {
    let name_at = |address| {
        let mut servers = view.servers().iter();
        let server = servers.find(|server| server.socket() == Some(address))?;
        (!server.is_nameless()).then_some(server.node.as_str())
    };
    view.possible_voters()
        .into_iter()
        .map(|address| PossibleVoter {
            name: name_at(address),
            address,
        })
        .collect()
}

/// Clears voter names that no current server has, so that those voters are matched by address.
/// Outside a StatefulSet a replacement Pod gets a new name. In a StatefulSet, the names are kept,
/// since the named server may still return with its data.
fn clear_obsolete_names(voters: &mut [PossibleVoter<'_>], facts: &StartFacts<'_>) {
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

/// Matches each voter to a distinct responding peer.
fn match_voters_to_peers<'a>(
    voters: &[PossibleVoter<'_>],
    discovery: &'a Discovery,
) -> Result<Vec<&'a Peer>, String> {
    let mut unmatched_peers: Vec<&Peer> = discovery
        .peers
        .iter()
        .filter(|peer| peer.is_running() || peer.status == PeerStatus::Empty)
        .collect();
    let mut matched_peers = Vec::new();
    for voter in voters {
        let Some(index) = unmatched_peers.iter().position(|peer| voter.matches(peer)) else {
            let address = voter.address.to_string();
            return Err(format!("{} may have data", voter.name.unwrap_or(&address)));
        };
        matched_peers.push(unmatched_peers.remove(index));
    }
    Ok(matched_peers)
}

impl PossibleVoter<'_> {
    /// Matches by name, and by address only if a name is unknown, because Pod IPs are reused.
    fn matches(&self, peer: &Peer) -> bool {
        match (self.name, &peer.node_name) {
            (Some(name), Some(peer_name)) => name == peer_name,
            _ => peer.is_at(self.address.ip()),
        }
    }
}
