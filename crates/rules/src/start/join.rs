//! The `Join` rule: when an empty server may join an existing cluster.

use super::vote::vote;
use super::{Decision, Rule, StartFacts, wait};
use crate::cluster::ledger::VolumeRecord;
use crate::cluster::marker::MarkerStatus;
use crate::discovery::{Discovery, Peer, PeerView};
use convene_report::{Failure, Reason};
use std::net::SocketAddr;

/// Joins as an empty server, but only once the cluster can no longer request this server's vote.
/// Otherwise it could help elect a leader that lacks acknowledged writes.
///
/// That is guaranteed once every Raft peer has removed this server, or once a majority of the
/// voters has removed it and reports the same leader, because any two majorities overlap. Merely
/// waiting for a timeout gives no such guarantee.
pub fn join(facts: &StartFacts<'_>) -> Decision {
    if have_all_peers_removed_this_server(facts) {
        return Decision::Start(Rule::Join.start());
    }
    let Some((leader_peer, view, leader)) = facts.discovery.leader() else {
        return vote(facts);
    };
    if has_majority_removed_this_server(facts, view) {
        return Decision::Start(Rule::Join.start());
    }
    wait_for_removal(facts, leader_peer, leader)
}

/// Whether `view` still lists this server. Raft matches a voter by node ID or else by address, so
/// either counts. The node name covers IDs that only Consul has, such as a host-based one.
fn lists_this_server(facts: &StartFacts<'_>, view: &PeerView) -> bool {
    // A server with data gets here only if it will archive that data along with its node ID, so
    // ignore that ID.
    let VolumeRecord {
        node_id, has_data, ..
    } = &facts.volume;
    let node_id = if *has_data { None } else { node_id.as_ref() };
    view.raft_peers
        .iter()
        .any(|peer| facts.is_own_address(peer))
        || view
            .servers()
            .iter()
            .any(|server| server.node == facts.node_name || Some(&server.id) == node_id)
}

fn have_all_peers_removed_this_server(facts: &StartFacts<'_>) -> bool {
    facts
        .discovery
        .peers_with_cluster()
        .flat_map(|(_, view)| &view.raft_peers)
        .all(|server| {
            facts
                .discovery
                .views_at(server)
                .any(|view| !lists_this_server(facts, view))
        })
}

/// Whether a majority of the voters has removed this server and follows the leader.
fn has_majority_removed_this_server(facts: &StartFacts<'_>, leader_view: &PeerView) -> bool {
    // Without permission to read the voter list, only removal by all Raft peers is safe, which the
    // caller has already checked. Without a marker, accept a majority anyway, because convene may
    // then be unable to remove a dead peer and would wait forever.
    if leader_view.servers.is_none() && facts.marker != MarkerStatus::Unused {
        return false;
    }
    let voters = leader_view.possible_voters();
    // A server that was running during `convene recover` keeps its previous Raft configuration
    // until the leader adds it. Under that configuration, it could win an election with this empty
    // server's vote. So wait while any non-voter still lists this server.
    let is_listed_by_non_voter = facts.discovery.peers_with_cluster().any(|(peer, view)| {
        lists_this_server(facts, view) && !voters.iter().any(|voter| peer.is_at(voter.ip()))
    });
    if is_listed_by_non_voter || lists_this_server(facts, leader_view) {
        return false;
    }
    facts
        .discovery
        .majority_follows_leader(|view| !lists_this_server(facts, view))
}

/// Returns the decision for a server that cannot join this leader's cluster yet.
fn wait_for_removal(facts: &StartFacts<'_>, leader_peer: &Peer, leader: SocketAddr) -> Decision {
    let views = || facts.discovery.peers_with_cluster();
    if let Some((listing_peer, _)) = views().find(|(_, view)| lists_this_server(facts, view)) {
        let blocker = Failure::new(
            Reason::PredecessorListed,
            format!(
                "waiting until no server lists this server's old Raft peer, since the server \
                 starts without its earlier data. {} still lists that peer",
                listing_peer.name
            ),
        );
        return match leader_peer.address() {
            Some(leader) if facts.discovery.majority_follows_leader(|_| true) => {
                Decision::RemovePredecessor { leader, blocker }
            }
            _ => Decision::Wait(blocker),
        };
    }
    let leaders_differ = views().any(|(_, view)| view.leader.is_some_and(|other| other != leader));
    let reason = if leaders_differ {
        Reason::LeadersDiffer
    } else {
        Reason::PeerUnknown
    };
    // Without a list of the voters, every Raft peer must respond.
    let unresponsive_peer = views()
        .flat_map(|(_, view)| &view.raft_peers)
        .find(|peer| facts.discovery.views_at(peer).next().is_none());
    let message = match (dissenting_voter(&facts.discovery), unresponsive_peer) {
        (Some(voter), _) => format!(
            "waiting until a majority of the voters reports leader {leader}: {voter} does not"
        ),
        (None, Some(peer)) => format!("waiting for a response from the Raft peer {peer}"),
        (None, None) => format!("waiting until a majority of the voters reports leader {leader}"),
    };
    wait(reason, message)
}

/// Returns a voter that is unresponsive, or does not report the leader.
pub fn dissenting_voter(discovery: &Discovery) -> Option<SocketAddr> {
    let (_, leader_view, leader) = discovery.leader()?;
    leader_view.possible_voters().into_iter().find(|voter| {
        discovery
            .views_at(voter)
            .all(|view| view.leader != Some(leader))
    })
}
