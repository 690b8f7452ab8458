//! The rule `Join`: when an empty server may join a cluster that exists.

use super::vote::vote;
use super::{Decision, Rule, StartFacts, wait};
use crate::server::cluster::ledger::Volume;
use crate::server::cluster::marker::MarkerStatus;
use crate::server::peers::{Peer, View};
use convene_report::{Failure, Reason};
use std::net::SocketAddr;

/// `Join`: join as an empty server, but only when the cluster cannot ask for this server's vote any
/// more. Otherwise, this server could help to elect a leader that lacks acknowledged writes.
///
/// That is certain when each Raft peer has removed this server. It is certain too when a majority
/// of the voters has, and sees the same leader: every other majority overlaps with it. No timeout
/// makes it certain.
pub fn join(facts: &StartFacts<'_>) -> Decision {
    if has_each_peer_removed_this(facts) {
        return Decision::Start(Rule::Join.start());
    }
    let Some((leading, view, leader)) = facts.discovery.leader() else {
        return vote(facts);
    };
    if has_majority_removed_this(facts, view) {
        return Decision::Start(Rule::Join.start());
    }
    wait_for_removal(facts, leading, view, leader)
}

/// Raft looks for a voter by its node ID, and else at its address. So either makes this server the
/// voter. The name stands for a node ID that only Consul knows, such as that of the host.
fn lists_this(facts: &StartFacts<'_>, view: &View) -> bool {
    // The node ID of old data goes into the archive with that data.
    let Volume {
        node_id, has_data, ..
    } = &facts.volume;
    let node_id = node_id.as_ref().filter(|_| !has_data);
    view.raft_peers.iter().any(|peer| facts.is_own(peer))
        || view
            .servers()
            .iter()
            .any(|server| server.node == facts.node_name || Some(&server.id) == node_id)
}

fn has_each_peer_removed_this(facts: &StartFacts<'_>) -> bool {
    facts
        .discovery
        .in_cluster()
        .flat_map(|(_, view)| &view.raft_peers)
        .all(|server| {
            facts
                .discovery
                .views_at(server)
                .any(|view| !lists_this(facts, view))
        })
}

/// Whether a majority of the voters has removed this server and sees the leader. `view` is that of
/// the leader.
fn has_majority_removed_this(facts: &StartFacts<'_>, view: &View) -> bool {
    // Without the right to read who votes, only the agreement of all Raft peers is certain. But
    // without a marker, no convene may be able to remove a dead one, so that could take for ever.
    if view.servers.is_none() && facts.marker != MarkerStatus::Unused {
        return false;
    }
    let voters = view.possible_voters();
    // A server that ran during `convene recover` still has the earlier Raft peers, until the leader
    // adds it. It could win an election among those, with the vote of this empty server.
    let another_lists_this = facts.discovery.in_cluster().any(|(peer, view)| {
        lists_this(facts, view) && !voters.iter().any(|voter| peer.is_at(voter.ip()))
    });
    if another_lists_this || lists_this(facts, view) {
        return false;
    }
    facts
        .discovery
        .most_follow_leader(|view| !lists_this(facts, view))
}

/// Returns what this server waits for, before it can join the cluster of this leader.
fn wait_for_removal(
    facts: &StartFacts<'_>,
    leading: &Peer,
    view: &View,
    leader: SocketAddr,
) -> Decision {
    let views = || facts.discovery.in_cluster();
    let voters = view.possible_voters();
    if let Some((lister, _)) = views().find(|(_, view)| lists_this(facts, view)) {
        let listed = facts.discovery.listed_id(facts.node_name);
        let id = listed.map_or("ID, with the ID from list-peers", String::as_str);
        let obstacle = Failure::new(
            Reason::PredecessorListed,
            format!(
                "waiting for the leader to remove this server's old Raft peer, since the server \
                 starts without its earlier data. {} still lists that peer. If this takes longer \
                 than a minute, as with autopilot's min_quorum, remove the peer yourself: consul \
                 operator raft remove-peer -id={id}",
                lister.name
            ),
        );
        return match leading.address() {
            Some(leader) if facts.discovery.most_follow_leader(|_| true) => {
                Decision::RemovePredecessor { leader, obstacle }
            }
            _ => Decision::Wait(obstacle),
        };
    }
    let leaders_differ = views().any(|(_, view)| view.leader.is_some_and(|other| other != leader));
    let reason = if leaders_differ {
        Reason::LeadersDiffer
    } else {
        Reason::PeerUnknown
    };
    let missing = voters
        .iter()
        .find(|voter| {
            facts
                .discovery
                .views_at(voter)
                .all(|view| view.leader != Some(leader))
        })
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
