//! The rule `Vote`: an empty server takes the place of a voter, without a person's `StartNow`. Too
//! few servers have kept their data to elect a leader, and no other data can return. Writes that
//! only the lost servers had are lost with them.

use super::{Decision, Rule, StartFacts, wait};
use crate::server::cluster::marker::{Marker, MarkerStatus, is_claim_of};
use crate::server::peers::{Discovery, Peer, Status, View};
use convene_report::Reason;
use std::net::SocketAddr;

/// Starts to vote if that is allowed, and else waits for a leader.
pub(super) fn vote(facts: &StartFacts<'_>) -> Decision {
    let allowed = match &facts.marker {
        MarkerStatus::Present(marker) => check_by_marker(facts, marker),
        MarkerStatus::Unused => check_by_answers(facts),
        MarkerStatus::Unreadable(_) => Err("the cluster marker cannot be read".to_owned()),
    };
    let Err(why) = allowed else {
        return Decision::Start(Rule::Vote.start());
    };
    wait(
        Reason::NoLeader,
        format!(
            "waiting for a leader, which is normal while servers start: a cluster exists, but no \
             leader answers, and {why}. If this wait lasts for minutes, bring the missing servers \
             back, or run `convene rescue` on your own machine"
        ),
    )
}

/// Whether the voters that answer, with or without data, are a majority together with this server.
pub(super) fn completes_majority(facts: &StartFacts<'_>) -> bool {
    facts.discovery.in_cluster().any(|(_, view)| {
        let voters = voters(view);
        facts.discovery.completes_majority(voters.len(), |peer| {
            (peer.runs() || peer.status == Status::Empty)
                && voters.iter().any(|voter| voter.is(peer))
        })
    })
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

/// With a marker: votes for the only server with data, if nobody else's data can return. The error
/// says which of these conditions is not met:
///
/// 1. Every voter answers. `observation` counts a voter without a Pod after a scale-down as empty.
///    Otherwise one of them may have data on another volume.
/// 2. Only one server has data. Otherwise the empty servers could elect the older one. Servers that
///    have already voted in this way do not count.
/// 3. The marker says of every other server that its data is lost permanently, also of servers that
///    do not vote: the only server with data may not know the newest voters.
///
/// A server of another StatefulSet is in another marker, so this one never says that of it.
fn check_by_marker(facts: &StartFacts<'_>, marker: &Marker) -> Result<(), String> {
    let found = servers_with_data(marker, &facts.discovery);
    let [(with_data, view)] = found[..] else {
        let names: Vec<&str> = found.iter().map(|(peer, _)| peer.name.as_str()).collect();
        return Err(format!("{} have data", names.join(" and ")));
    };
    if !marker.node_ids.contains_key(&with_data.name) {
        return Err(format!("{} is not in the cluster marker", with_data.name));
    }
    let voters = view.possible_voters();
    if !voters.iter().any(|voter| facts.is_own(voter)) {
        return Err(format!(
            "{} does not list this server as a voter",
            with_data.name
        ));
    }
    for voter in voters.iter().filter(|voter| !with_data.is_at(voter.ip())) {
        if facts.is_own(voter) {
            check_loss(facts, marker, facts.pod_name)?;
        } else {
            check_other_voter(facts, marker, voter)?;
        }
    }
    for server in marker.node_ids.keys() {
        let is_known = server == facts.pod_name || *server == with_data.name;
        let has_claim = marker.owners.iter().any(|it| is_claim_of(it, server));
        if !is_known && has_claim && !marker.started_to_vote(server) {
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
    // Its agent may have started a moment ago.
    let may_run = !matches!(peer.status, Status::Empty | Status::Unknown(_));
    if marker.started_to_vote(&peer.name) && may_run {
        return Ok(());
    }
    match peer.status {
        Status::Empty => check_loss(facts, marker, &peer.name),
        _ => Err(format!("{} {}", peer.name, peer.status)),
    }
}

/// Fails if the data of an empty server can return.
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
            "the cluster marker does not say which PersistentVolumeClaim had the data of {server}"
        ),
    })
}

/// Without a marker, only the servers' own answers show that data is lost. The error says which of
/// these conditions is not met:
///
/// 1. All servers with data have the same Raft peers. So no server that was removed without
///    knowing it can be elected.
/// 2. This server is one of the voters, and every other voter answers.
/// 3. Some voters have data, but too few to elect a leader.
/// 4. Their logs end alike. Otherwise the empty servers could elect the older one.
fn check_by_answers(facts: &StartFacts<'_>) -> Result<(), String> {
    let views = || facts.discovery.in_cluster().map(|(_, view)| view);
    let Some(view) = views().max_by_key(|view| view.servers.is_some()) else {
        return Err("no server has data".to_owned());
    };
    if views().any(|other| other.raft_peers != view.raft_peers) {
        return Err("the servers with data have different Raft peers".to_owned());
    }
    let mut voters = voters(view);
    forget_old_names(&mut voters, facts);
    let this = voters
        .iter()
        .position(|voter| voter.name == Some(facts.node_name))
        .or_else(|| {
            let mut voters = voters.iter();
            voters.position(|voter| voter.name.is_none() && facts.is_own(&voter.address))
        })
        .ok_or("no voter is known to have this server's name or address")?;
    voters.remove(this);
    let answering = find_each(&voters, &facts.discovery)?;
    let with_data: Vec<&View> = answering.into_iter().filter_map(Peer::view).collect();
    match with_data[..] {
        [] => Err("no voter has data".to_owned()),
        _ if view.can_be_led_by(&with_data) && view.servers.is_none() => Err(
            "enough Raft peers have data to elect one if all of them vote, which convene cannot \
             read. With ACLs, that needs a token"
                .to_owned(),
        ),
        _ if view.can_be_led_by(&with_data) => {
            Err("enough voters have data to elect one".to_owned())
        }
        [first, ref others @ ..] if others.iter().all(|other| end_alike(first, other)) => Ok(()),
        _ => Err("the logs of the voters with data are not known to end alike".to_owned()),
    }
}

fn end_alike(one: &View, other: &View) -> bool {
    one.log_end.is_some() && one.log_end == other.log_end
}

/// A Raft peer that votes, or may vote.
struct Voter<'a> {
    /// `None` if the name cannot be read.
    name: Option<&'a str>,
    address: SocketAddr,
}

fn voters(view: &View) -> Vec<Voter<'_>> {
    let name_at = |address| {
        let mut servers = view.servers().iter();
        let server = servers.find(|server| server.socket() == Some(address))?;
        (!server.is_nameless()).then_some(server.node.as_str())
    };
    view.possible_voters()
        .into_iter()
        .map(|address| Voter {
            name: name_at(address),
            address,
        })
        .collect()
}

/// Outside of a StatefulSet, a successor has a new name. So the address stands for a name that no
/// server has. In a StatefulSet, the server with that name may return with its data.
fn forget_old_names(voters: &mut [Voter<'_>], facts: &StartFacts<'_>) {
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

/// Returns a server that has answered for each voter, and none twice.
fn find_each<'a>(voters: &[Voter<'_>], discovery: &'a Discovery) -> Result<Vec<&'a Peer>, String> {
    let mut answering: Vec<&Peer> = discovery
        .peers
        .iter()
        .filter(|peer| peer.runs() || peer.status == Status::Empty)
        .collect();
    let mut found = Vec::new();
    for voter in voters {
        let Some(at) = answering.iter().position(|peer| voter.is(peer)) else {
            let address = voter.address.to_string();
            return Err(format!("{} may have data", voter.name.unwrap_or(&address)));
        };
        found.push(answering.remove(at));
    }
    Ok(found)
}

impl Voter<'_> {
    /// The address counts only where a name is unknown, since another Pod may have it by now.
    fn is(&self, peer: &Peer) -> bool {
        match (self.name, &peer.node_name) {
            (Some(name), Some(told)) => name == told,
            _ => peer.is_at(self.address.ip()),
        }
    }
}
