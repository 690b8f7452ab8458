//! The rules `Join` and `Vote`: when an empty server may take part in a cluster that exists.

use super::{Decision, Facts, PATIENCE, Rule, StartObstacle, leader, wait};
use crate::server::cluster::marker::{Marker, MarkerStatus, is_claim_of};
use crate::server::peers::{Discovery, Peer, Status, View};
use convene_consul::quorum::is_majority;
use convene_report::Reason;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// `Join`: join as an empty server, but only when the cluster cannot ask for this server's vote any
/// more. Otherwise, this server could help to elect a leader that lacks acknowledged writes.
///
/// That is certain when each Raft peer has removed this server. It is certain too when a majority
/// of the voters has, and sees the same leader: every other majority overlaps with it.
pub fn join(facts: &Facts<'_>) -> Decision {
    if has_each_peer_removed_this(facts) || need_not_wait(facts) {
        return Decision::Start(Rule::Join.start());
    }
    let Some((leading, view, leader)) = leader(facts) else {
        return vote(facts);
    };
    if has_majority_removed_this(facts, view, leader) {
        return Decision::Start(Rule::Join.start());
    }
    wait_for_removal(facts, leading, view, leader)
}

fn lists_this(facts: &Facts<'_>, view: &View) -> bool {
    view.raft_peers.iter().any(|peer| is_this(facts, peer))
}

fn is_this(facts: &Facts<'_>, server: &SocketAddr) -> bool {
    facts.own_addresses.contains(&server.ip())
}

fn has_each_peer_removed_this(facts: &Facts<'_>) -> bool {
    facts
        .discovery
        .in_cluster()
        .flat_map(|(_, view)| &view.raft_peers)
        .all(|server| has_removed_this(facts, server))
}

fn has_removed_this(facts: &Facts<'_>, server: &SocketAddr) -> bool {
    facts
        .discovery
        .in_cluster()
        .any(|(peer, view)| peer.is_at(server.ip()) && !lists_this(facts, view))
}

fn sees_leader(facts: &Facts<'_>, server: &SocketAddr, leader: SocketAddr) -> bool {
    facts
        .discovery
        .in_cluster()
        .any(|(peer, view)| peer.is_at(server.ip()) && view.leader == Some(leader))
}

/// Whether a majority of the voters has removed this server and sees this leader. `view` is that of
/// the leader.
fn has_majority_removed_this(facts: &Facts<'_>, view: &View, leader: SocketAddr) -> bool {
    // Without the right to read who votes, only the agreement of all Raft peers is certain.
    let Some(voters) = &view.voters else {
        return false;
    };
    // A server that ran during `convene recover` still has the earlier Raft peers, until the leader
    // adds it. It could win an election among those, with the vote of this empty server.
    let another_lists_this = facts.discovery.in_cluster().any(|(peer, view)| {
        lists_this(facts, view) && !voters.iter().any(|voter| peer.is_at(voter.ip()))
    });
    if another_lists_this || lists_this(facts, view) {
        return false;
    }
    let agreeing = voters.iter().filter(|voter| agrees(facts, voter, leader));
    is_majority(agreeing.count(), voters.len())
}

/// Whether another voter has removed this server and sees this leader.
fn agrees(facts: &Facts<'_>, voter: &SocketAddr, leader: SocketAddr) -> bool {
    !is_this(facts, voter)
        && facts.discovery.in_cluster().any(|(peer, view)| {
            peer.is_at(voter.ip()) && !lists_this(facts, view) && view.leader == Some(leader)
        })
}

/// Returns what this server waits for, before it can join the cluster of this leader.
fn wait_for_removal(
    facts: &Facts<'_>,
    leading: &Peer,
    view: &View,
    leader: SocketAddr,
) -> Decision {
    let views = || facts.discovery.in_cluster();
    let voters = view.voters.as_ref().unwrap_or(&view.raft_peers);
    if let Some((lister, _)) = views().find(|(_, view)| lists_this(facts, view)) {
        let following = voters
            .iter()
            .filter(|voter| sees_leader(facts, voter, leader));
        let can_remove = is_majority(following.count(), voters.len());
        return Decision::Wait(StartObstacle {
            reason: Reason::PredecessorListed,
            message: format!(
                "waiting for the leader to remove this server's old Raft peer, since the server \
                 starts without its earlier data. {} still lists that peer. If this takes longer \
                 than a minute, remove the peer yourself: consul operator raft remove-peer -id=ID",
                lister.name
            ),

            remove_predecessor_at: leading.address().filter(|_| can_remove),
        });
    }
    let leaders_differ = views().any(|(_, view)| view.leader.is_some_and(|other| other != leader));
    let reason = if leaders_differ {
        Reason::LeadersDiffer
    } else {
        Reason::PeerUnknown
    };
    let missing = voters
        .iter()
        .find(|voter| !is_this(facts, voter) && !agrees(facts, voter, leader))
        .map_or_else(String::new, ToString::to_string);
    wait(
        reason,
        format!(
            "waiting until a majority of the voters sees leader {leader}: {missing} does not. If \
             that server is permanently lost, remove it: consul operator raft remove-peer \
             -address={missing}"
        ),
    )
}

/// Returns the servers that run with data. Those that have started without data to vote count only
/// if there is nobody else.
pub fn servers_with_data<'a>(
    marker: &Marker,
    discovery: &'a Discovery,
) -> Vec<(&'a Peer, &'a View)> {
    let (votes, others): (Vec<_>, Vec<_>) = discovery
        .in_cluster()
        .partition(|(peer, _)| marker.started_to_vote(&peer.name));
    if others.is_empty() { votes } else { others }
}

/// `Vote`: vote for the only server with data, if nobody else's data can return. Without one of
/// these conditions, the empty servers could elect a leader that lacks acknowledged writes:
///
/// 1. Every voter answers, except those that were scaled down and have no Pod. Otherwise one of
///    them may have data on another volume.
/// 2. Only one server has data. Otherwise the empty servers could elect the older one. Servers that
///    have already voted in this way do not count.
/// 3. The marker says of every other server that its data is lost permanently, also of servers that
///    do not vote: the only server with data may not know the newest voters.
///
/// A server of another StatefulSet is in another marker, so this one never says that of it.
fn vote(facts: &Facts<'_>) -> Decision {
    let Err(why) = may_vote(facts) else {
        return Decision::Start(Rule::Vote.start());
    };
    wait(
        Reason::NoLeader,
        format!(
            "waiting for a leader: a cluster exists, but no leader answers, and {why}. If half of \
             the servers or more have permanently lost their data, run `convene rescue` on your \
             own machine"
        ),
    )
}

/// Checks the conditions of [`vote`]. The error says which one is not met.
fn may_vote(facts: &Facts<'_>) -> Result<(), String> {
    let Some(marker) = facts.marker.content() else {
        return Err("this server has no access to the cluster marker".to_owned());
    };
    let found = servers_with_data(marker, facts.discovery);
    let [(with_data, view)] = found[..] else {
        let names: Vec<&str> = found.iter().map(|(peer, _)| peer.name.as_str()).collect();
        return Err(format!("{} have data", names.join(" and ")));
    };
    if !marker.node_ids.contains_key(&with_data.name) {
        return Err(format!("{} is not in the cluster marker", with_data.name));
    }
    let voters = view.voters.as_ref().unwrap_or(&view.raft_peers);
    if !voters.iter().any(|voter| is_this(facts, voter)) {
        return Err(format!(
            "{} does not list this server as a voter",
            with_data.name
        ));
    }
    for voter in voters.iter().filter(|voter| !with_data.is_at(voter.ip())) {
        if is_this(facts, voter) {
            check_loss(marker, facts.pod_name)?;
        } else {
            check_other_voter(facts, marker, voter)?;
        }
    }
    for server in marker.node_ids.keys() {
        let is_known = server == facts.pod_name || *server == with_data.name;
        let has_claim = marker.owners.iter().any(|it| is_claim_of(it, server));
        if !is_known && has_claim && !marker.started_to_vote(server) {
            check_loss(marker, server)?;
        }
    }
    Ok(())
}

/// Fails if another voter may have data.
fn check_other_voter(facts: &Facts<'_>, marker: &Marker, voter: &SocketAddr) -> Result<(), String> {
    let Some(peer) = facts
        .discovery
        .peers
        .iter()
        .find(|peer| peer.is_at(voter.ip()))
    else {
        return Err(format!("{voter} is unknown"));
    };
    // Its agent may have started a moment ago.
    let may_run = !matches!(peer.status, Status::Empty | Status::Unknown(_));
    if marker.started_to_vote(&peer.name) && may_run {
        return Ok(());
    }
    match peer.status {
        Status::Empty => check_loss(marker, &peer.name),
        _ => Err(format!("{} {}", peer.name, peer.status)),
    }
}

/// Fails if the data of an empty server can return.
fn check_loss(marker: &Marker, server: &str) -> Result<(), String> {
    if marker.has_lost(server) {
        return Ok(());
    }
    Err(match marker.claim_of(server) {
        Some(claim) => {
            let name = &claim.name;
            format!("the data of {server} can return: PersistentVolumeClaim {name} still exists")
        }
        None => format!(
            "the cluster marker does not say which PersistentVolumeClaim had the data of {server}"
        ),
    })
}

/// Without a cluster marker, an empty server waits only while that can bring back data: at most 60
/// s, and not at all if no voter is missing and too few of them have data to elect a leader.
fn need_not_wait(facts: &Facts<'_>) -> bool {
    if *facts.marker != MarkerStatus::Unused {
        return false;
    }
    let listed: BTreeSet<IpAddr> = facts
        .discovery
        .in_cluster()
        .flat_map(|(_, view)| view.voters.as_ref().unwrap_or(&view.raft_peers))
        .map(SocketAddr::ip)
        .collect();
    let known: Vec<bool> = listed
        .iter()
        .filter_map(|ip| has_data(facts, *ip))
        .collect();
    let with_data = known.iter().filter(|has_data| **has_data).count();
    facts.waited >= PATIENCE || known.len() == listed.len() && !is_majority(with_data, listed.len())
}

/// Whether the server at this address has data. `None` if that is unknown.
fn has_data(facts: &Facts<'_>, ip: IpAddr) -> Option<bool> {
    if facts.own_addresses.contains(&ip) {
        return Some(false);
    }
    let peer = facts.discovery.peers.iter().find(|peer| peer.is_at(ip))?;
    match peer.status {
        Status::Uninitialized | Status::Empty => Some(false),
        Status::InCluster(_) => Some(true),
        _ => None,
    }
}
