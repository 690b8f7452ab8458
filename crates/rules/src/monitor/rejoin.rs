//! Decides which peers a running server must not rejoin.
//!
//! Consul joins only at its start, whereas convene joins whenever a server has no leader. So convene
//! can meet a server that has returned empty with `-bootstrap`, and leads a new cluster on its own.
//! That leader would add the servers that join it, and they would stop serving their data.
//!
//! The rule must not fire:
//!
//! - for a client, or a server that is not in a cluster;
//! - if this server lists the peer's node ID, as it does after a recovery on that peer;
//! - if the peer lists several servers, which may have replaced all those that this server lists;
//! - if this server's Raft configuration is unknown.
//!
//! ACLs hide the peer's node ID. The only evidence then is that the peer does not know a token that
//! this server's own agent accepts. That must not count:
//!
//! - if the peer denies a permission, or was sent no token, as without verified TLS;
//! - if this server lists the peer's address, because a restarted server knows no token until it
//!   has replayed its log;
//! - if the own agent does not know the token either, as with an agent recovery token.

use crate::discovery::Peer;
use convene_consul::RaftPeer;
use std::fmt;

/// Whether a peer may be a cluster of its own, so that [`why_not_to_join`] needs to be consulted.
pub fn lists_one_server(peer: &Peer) -> bool {
    peer.view().is_some_and(|view| view.raft_peers.len() == 1)
}

/// Why a peer that lists only one server is not joined. Displays as a phrase that follows the
/// peer's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Skip {
    /// Consul reveals the node ID only after the election, which a sole voter wins in seconds. The
    /// peer may well have the cluster's latest data.
    NotElected,
    /// The peer has this node ID, which is not in this server's Raft configuration.
    UnlistedId(String),
    /// The peer does not know convene's ACL token. The caller must confirm that this server's own
    /// agent does.
    UnknownToken,
}

impl fmt::Display for Skip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotElected => {
                f.write_str("is the only server of its cluster, and has not elected itself yet")
            }
            Self::UnlistedId(id) => write!(
                f,
                "has a cluster of one server, whose node ID {id} is not in this server's Raft \
                 configuration"
            ),
            Self::UnknownToken => f.write_str(
                "has a cluster of one server that does not know this server's ACL token",
            ),
        }
    }
}

/// Returns why a server with the Raft configuration `own_peers` must not join `peer`. `own_peers`
/// is empty if it is unknown.
pub fn why_not_to_join(own_peers: &[RaftPeer], peer: &Peer) -> Option<Skip> {
    if own_peers.is_empty() || !lists_one_server(peer) {
        return None;
    }
    let view = peer.view()?;
    let lists_itself = view.raft_peers.iter().all(|it| peer.is_at(it.ip()));
    let is_address_listed = own_peers.iter().any(|own| peer.is_at(own.address.ip()));
    match view.servers() {
        [only] if own_peers.iter().all(|own| own.id != only.id) => {
            Some(Skip::UnlistedId(only.id.clone()))
        }
        [] if lists_itself && view.leader.is_none() => Some(Skip::NotElected),
        [] if lists_itself && view.is_token_unknown && !is_address_listed => {
            Some(Skip::UnknownToken)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::{PeerStatus, PeerView};
    use crate::quorum::tests::{at, raft_peer, voter};

    #[test]
    fn only_a_single_server_with_an_unlisted_id_is_not_joined() {
        // The peer is server 9.
        #[rustfmt::skip]
        let cases: [(_, &[u8], &[u8], _, _, _); 10] = [
            ("it has bootstrapped alone", &[0, 1, 2], &[9], true, Some(9), false),
            ("it is about to elect itself", &[0, 1, 2], &[9], false, None, false),
            ("it was recovered", &[0, 1, 9], &[9], true, Some(9), true),
            ("its cluster has replaced all servers", &[0, 1, 2], &[8, 9], true, Some(9), true),
            ("ACLs hide its node ID", &[0, 1, 2], &[9], false, Some(9), true),
            ("it has left, and lists the last voter", &[0, 1, 2], &[0], false, None, true),
            ("it has just restarted", &[0, 1, 9], &[0, 1, 9], false, None, true),
            ("it lists no server yet", &[0, 1, 2], &[], false, None, true),
            ("this server is in no cluster", &[], &[9], true, Some(9), true),
            ("neither has a leader yet", &[], &[9], false, None, true),
        ];
        for (case, own, listed, reveals_ids, leader, is_joined) in cases {
            let view = PeerView {
                leader: leader.map(at),
                raft_peers: listed.iter().copied().map(at).collect(),
                servers: reveals_ids.then(|| listed.iter().copied().map(voter).collect()),
                ..PeerView::default()
            };
            let peer = Peer {
                status: PeerStatus::InCluster(view),
                ..Peer::at(at(9).ip())
            };
            let own: Vec<_> = own.iter().copied().map(raft_peer).collect();
            assert_eq!(why_not_to_join(&own, &peer).is_none(), is_joined, "{case}");
        }
    }

    #[test]
    fn unknown_token_counts_only_for_a_sole_leader_at_an_unlisted_address() {
        // The peer is server 9.
        #[rustfmt::skip]
        let cases: [(_, &[u8], &[u8], _, _); 5] = [
            ("it has bootstrapped alone", &[0, 1, 2], &[9], true, Some(Skip::UnknownToken)),
            ("it denies the permission", &[0, 1, 2], &[9], false, None),
            ("this server lists its address", &[0, 1, 9], &[9], true, None),
            ("it lists several servers", &[0, 1, 2], &[8, 9], true, None),
            ("it has left, and lists the last voter", &[0, 1, 2], &[0], true, None),
        ];
        for (case, own, listed, is_token_unknown, expected) in cases {
            let view = PeerView {
                leader: listed.last().copied().map(at),
                raft_peers: listed.iter().copied().map(at).collect(),
                is_token_unknown,
                ..PeerView::default()
            };
            let peer = Peer {
                status: PeerStatus::InCluster(view),
                ..Peer::at(at(9).ip())
            };
            let own: Vec<_> = own.iter().copied().map(raft_peer).collect();
            assert_eq!(why_not_to_join(&own, &peer), expected, "{case}");
        }
    }
}
