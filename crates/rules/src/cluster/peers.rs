//! Identifies the Raft peers that convene may remove: the old peer of a server that lost its
//! volume, and servers that were scaled down.

use super::marker::Marker;
use crate::quorum::leave_lowers_quorum;
use convene_consul::{AgentClient, AgentSelf, RaftServer};
use convene_kubernetes::stateful_set::Ordinal;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;

/// Whether convene can ask the leader to remove a Raft peer. With ACLs this requires a token, which
/// is only sent to peers over verified TLS.
pub fn can_remove_peers(agent_client: &AgentClient, agent: Option<&AgentSelf>) -> bool {
    let sends_token = agent_client.token.is_some()
        && agent_client
            .rpc_tls
            .as_ref()
            .is_some_and(|tls| !tls.unverified);
    sends_token || agent.is_some_and(|agent| agent.debug_config.acls_enabled == Some(false))
}

/// Returns the Raft peer under which the server `name` was a member before it lost its data.
pub fn find_predecessor<'a>(
    servers: &'a [RaftServer],
    name: &str,
    own_ips: &BTreeSet<IpAddr>,
) -> Option<&'a RaftServer> {
    // If all peers have restarted since the old server stopped, they cannot resolve its name, so
    // fall back to matching by address.
    servers
        .iter()
        .find(|server| server.node == name)
        .or_else(|| {
            servers
                .iter()
                .find(|server| server.is_nameless() && is_at(server, own_ips))
        })
}

pub fn is_at(server: &RaftServer, ips: &BTreeSet<IpAddr>) -> bool {
    server.ip().is_some_and(|ip| ips.contains(&ip))
}

/// The Raft peers, partitioned into this StatefulSet's servers and external voters.
pub struct PartitionedPeers {
    siblings: Vec<Sibling>,
    external_voters: Vec<RaftServer>,
}

/// A Raft peer that belongs to this StatefulSet.
#[derive(Debug)]
pub struct Sibling {
    /// The peer's Pod, whose name may differ from the node name.
    pub pod: Ordinal,
    pub peer: RaftServer,
}

impl PartitionedPeers {
    /// Partitions `peers` using the cluster marker, or by node name if there is no marker.
    pub fn new(stateful_set: &str, marker: Option<&Marker>, peers: Vec<RaftServer>) -> Self {
        let sibling_pod_of = |peer: &RaftServer| {
            let pod = match marker {
                Some(marker) => marker.pod_of(peer)?,
                None => &peer.node,
            };
            Ordinal::of_pod(pod).filter(|pod| pod.stateful_set == stateful_set)
        };
        let (mut siblings, mut external_voters) = (Vec::new(), Vec::new());
        for peer in peers {
            match sibling_pod_of(&peer) {
                Some(pod) => siblings.push(Sibling { pod, peer }),
                // Consul reports no name for a peer that has been down since before the other
                // servers restarted. Such a peer does not count as an external voter.
                None if peer.is_nameless() || !peer.voter => {}
                None => external_voters.push(peer),
            }
        }
        Self {
            siblings,
            external_voters,
        }
    }

    /// Whether the quorum shrinks if this StatefulSet's servers leave and external voters remain.
    /// False, for example, with three zones that each have a single-server StatefulSet: those
    /// servers stay voters, so that they can all stop at once and return together.
    fn leaving_lowers_quorum(&self) -> bool {
        let local_voters = self.siblings.iter().filter(|server| server.peer.voter);
        leave_lowers_quorum(local_voters.count(), self.external_voters.len())
    }

    /// Returns the external voters to which the server with `own_ordinal` can leave the cluster.
    /// Empty if their quorum would not shrink.
    pub fn successors(self, own_ordinal: u32) -> Vec<RaftServer> {
        let mut siblings = self.siblings.iter();
        // If this server was not recognized as a sibling, the real siblings were misclassified as
        // external too, so the list cannot be trusted.
        if !siblings.any(|server| server.pod.number == own_ordinal) || !self.leaving_lowers_quorum()
        {
            return Vec::new();
        }
        self.external_voters
    }

    /// Returns the servers whose ordinal is outside the StatefulSet's range. With 0 replicas,
    /// returns none: all servers remain voters so that they can come back, unless their leaving
    /// shrinks the quorum for the external voters.
    pub fn scaled_down(mut self, remaining_ordinals: Range<u32>) -> Vec<Sibling> {
        let all_will_return = remaining_ordinals.is_empty() && !self.leaving_lowers_quorum();
        self.siblings
            .retain(|server| !all_will_return && !remaining_ordinals.contains(&server.pod.number));
        self.siblings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::tests::voter;
    use convene_consul::credentials::{Tls, TokenSource};
    use convene_consul::http::{Endpoint, Route};
    use serde_json::json;

    fn peer(node: &str, id: &str) -> RaftServer {
        RaftServer {
            id: id.to_owned(),
            node: node.to_owned(),
            ..voter(1)
        }
    }

    fn scaled_down_names(
        marker: Option<&Marker>,
        peers: &[RaftServer],
        replicas: u32,
    ) -> Vec<String> {
        let peers = PartitionedPeers::new("consul-server", marker, peers.to_vec());
        let siblings = peers.scaled_down(0..replicas).into_iter();
        siblings.map(|server| server.peer.node).collect()
    }

    #[test]
    fn peers_are_removable_with_a_token_over_verified_tls_or_without_acls() {
        #[rustfmt::skip]
        let cases = [
            ("no ACLs", Some(false), false, None, true),
            ("a token and verified TLS", Some(true), true, Some(false), true),
            ("no token", Some(true), false, Some(false), false),
            ("no TLS", Some(true), true, None, false),
            ("unverified TLS", Some(true), true, Some(true), false),
            ("ACLs may be enabled", None, false, None, false),
        ];
        for (case, acls_enabled, has_token, unverified, expected) in cases {
            let client = AgentClient {
                endpoint: Endpoint::Unix("consul.sock".into()),
                data_dir_for_lookup: None,
                route: Route::Local,
                tls: Tls::default(),
                token: has_token.then(|| TokenSource::File("token".into())),
                basic_auth: None,
                rpc_server_name: String::new(),
                rpc_tls: unverified.map(|unverified| Tls {
                    unverified,
                    ..Tls::default()
                }),
            };
            let agent = serde_json::from_value(json!({
                "Config": {"NodeName": "a", "NodeID": "a", "Server": true},
                "DebugConfig": {"ACLsEnabled": acls_enabled},
            }));
            let actual = can_remove_peers(&client, Some(&agent.unwrap()));
            assert_eq!(actual, expected, "{case}");
        }
    }

    #[test]
    fn predecessor_is_matched_by_address_only_if_it_is_nameless() {
        for (names, own_ip, expected) in [
            (&["(unknown)", "own"][..], 1, Some("own")),
            (&["own"], 2, Some("own")),
            (&["other", "(unknown)"], 1, Some("(unknown)")),
            (&["(unknown)"], 2, None),
            (&["other"], 1, None),
        ] {
            let servers: Vec<_> = names.iter().map(|name| peer(name, name)).collect();
            let found = find_predecessor(&servers, "own", &[[10, 0, 0, own_ip].into()].into());
            assert_eq!(found.map(|peer| peer.id.as_str()), expected, "{names:?}");
        }
    }

    #[test]
    fn cluster_is_left_to_external_voters_only_if_that_shrinks_their_quorum() {
        for (names, own_ordinal, expected) in [
            (&["consul-0", "consul-1", "a", "b", "c"][..], 0, 3),
            (&["consul-0", "consul-1", "a", "b", "c"], 2, 0),
            (&["consul-0", "a", "b"], 0, 0),
            (&["consul-0", "consul-1", "(unknown)"], 0, 0),
        ] {
            let peers = names.iter().map(|name| peer(name, name)).collect();
            let successors = PartitionedPeers::new("consul", None, peers).successors(own_ordinal);
            assert_eq!(successors.len(), expected, "{names:?} {own_ordinal}");
        }
    }

    #[test]
    fn non_voters_are_no_reason_to_leave_the_cluster_to_external_servers() {
        for non_voter in ["consul-1", "c"] {
            let mut peers = ["consul-0", "a", "b"].map(|name| peer(name, name)).to_vec();
            peers.push(RaftServer {
                voter: false,
                ..peer(non_voter, non_voter)
            });
            let successors = PartitionedPeers::new("consul", None, peers).successors(0);
            assert_eq!(successors, [], "{non_voter}");
        }
    }

    #[test]
    fn scale_down_only_removes_servers_of_this_stateful_set() {
        let mut marker = Marker::default();
        for number in [0, 1, 2, 3] {
            let server = format!("consul-server-{number}");
            marker.record_data(&server, Some(&number.to_string()), None);
        }
        let own_peers = [0, 1, 2, 3]
            .map(|number| peer(&format!("consul-server-{number}"), &number.to_string()));
        assert_eq!(
            scaled_down_names(Some(&marker), &own_peers, 3),
            ["consul-server-3"]
        );
        assert_eq!(scaled_down_names(None, &own_peers, 3), ["consul-server-3"]);
        let with_other_stateful_set = [&own_peers[..3], &[peer("other-4", "other")]].concat();
        assert!(scaled_down_names(None, &with_other_stateful_set, 3).is_empty());
        // At 0 replicas, all servers are expected to return.
        assert!(scaled_down_names(Some(&marker), &own_peers, 0).is_empty());

        // A VM, or a server in another namespace.
        let external_peer = peer("consul-server-3", "other");
        let peers = [&own_peers[..3], &[external_peer]].concat();
        assert!(scaled_down_names(Some(&marker), &peers, 3).is_empty());
        assert_eq!(scaled_down_names(Some(&marker), &peers, 0).len(), 3);
        // Quorum is two for both three and two voters, so this server remains a voter.
        let three_voters = [&own_peers[..1], &[peer("a", "a"), peer("b", "b")]].concat();
        assert!(scaled_down_names(Some(&marker), &three_voters, 0).is_empty());
        // Quorum drops from three to two when one of four voters leaves, so this server leaves.
        let four_voters = [&three_voters[..], &[peer("c", "c")]].concat();
        assert_eq!(scaled_down_names(Some(&marker), &four_voters, 0).len(), 1);

        // A removal that was recorded but did not take place is retried.
        marker.record_removal("consul-server-3");
        assert_eq!(
            scaled_down_names(Some(&marker), &own_peers, 3),
            ["consul-server-3"]
        );

        // Gossip has no name for a server that has been down since the others restarted.
        let nameless_peers = [peer("(unknown)", "2"), peer("(unknown)", "other")];
        assert_eq!(
            scaled_down_names(Some(&marker), &nameless_peers, 1),
            ["(unknown)"]
        );

        // Node names may differ from Pod names.
        let renamed_peers = [peer("a", "0"), peer("b", "2")];
        assert_eq!(scaled_down_names(Some(&marker), &renamed_peers, 1), ["b"]);
    }
}
