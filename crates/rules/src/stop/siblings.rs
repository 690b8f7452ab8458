//! Derives from Pods and member lists what the other servers are doing during a shutdown.

use super::cause::ShutdownMode;
use super::observation::PendingLeave;
use crate::cluster::peers::Sibling;
use crate::view::{Replicas, ServerAddrs};
use convene_consul::{Member, RaftServer};
use convene_kubernetes::pod;
use convene_kubernetes::stateful_set::Ordinal;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// Returns the Raft peer with the first ordinal. `None` if any peer may be outside the StatefulSet.
///
/// Every node name must be a Pod name with the same prefix and suffix as `own_name`, as with
/// `-node=POD.NAMESPACE`. A trailing number is not enough, because Kubernetes node names have one
/// too.
pub fn first_ordinal(
    own_ordinal: &Ordinal,
    own_name: &str,
    peers: &ServerAddrs,
    names: &BTreeMap<IpAddr, String>,
) -> Option<SocketAddr> {
    let (prefix, suffix) = own_name.split_once(&format!(
        "{}-{}",
        own_ordinal.stateful_set, own_ordinal.number
    ))?;
    let peers_with_ordinals = peers.iter().map(|peer| {
        let name = names.get(&peer.ip())?;
        let pod = Ordinal::of_pod(name.strip_prefix(prefix)?.strip_suffix(suffix)?)?;
        (pod.stateful_set == own_ordinal.stateful_set).then_some((pod.number, *peer))
    });
    let peers_with_ordinals: Vec<_> = peers_with_ordinals.collect::<Option<_>>()?;
    peers_with_ordinals.into_iter().min().map(|(_, peer)| peer)
}

/// Whether no Raft peer has this node name. False if the name of any peer is unknown.
pub fn is_absent_from_raft(
    node_name: &str,
    peers: &ServerAddrs,
    names: &BTreeMap<IpAddr, String>,
) -> bool {
    peers
        .iter()
        .all(|peer| names.get(&peer.ip()).is_some_and(|name| name != node_name))
}

/// Whether all other Pods are terminating or gone. The Pod named `own_pod_name` is ignored, because
/// it may already be this Pod's replacement.
pub fn are_others_terminating(replicas: &Replicas, own_pod_name: &str) -> bool {
    replicas.count != 1
        && replicas.pods.iter().all(|pod| {
            pod::is_terminating(pod) || pod.metadata.name.as_deref() == Some(own_pod_name)
        })
}

/// Returns the `scaled_down` peers for whose leave a server waits. There are none if it is about to
/// leave, and the scale-down has meanwhile come to include it too.
pub fn awaited_leaves(
    scaled_down: &[Sibling],
    own_pod: Option<&Ordinal>,
    mode: ShutdownMode,
) -> ServerAddrs {
    if mode == ShutdownMode::Leave && scaled_down.iter().any(|it| Some(&it.pod) == own_pod) {
        return ServerAddrs::new();
    }
    scaled_down
        .iter()
        .filter_map(|it| it.peer.socket())
        .collect()
}

/// Describes those Raft peers that are live gossip `members`, for a server that may not read the Raft
/// configuration. It could not remove the others, so it must not wait for them.
pub fn peers_from_gossip(
    peers: &ServerAddrs,
    members: &BTreeMap<IpAddr, Member>,
) -> Vec<RaftServer> {
    let describe = |address: &SocketAddr| {
        let member = members.get(&address.ip()).filter(|it| it.is_alive())?;
        Some(RaftServer {
            id: member.tags.get("id")?.clone(),
            node: member.name.clone(),
            address: address.to_string(),
            leader: false,
            voter: true,
            last_index: 0,
        })
    };
    peers.iter().filter_map(describe).collect()
}

/// Determines from the WAN pool's `members` whether one of `servers` is leaving.
pub fn pending_leave(servers: &ServerAddrs, members: &[Member]) -> PendingLeave {
    let has_status = |server: &SocketAddr, status: fn(&Member) -> bool| {
        let mut members = members.iter();
        members.any(|member| status(member) && member.ip() == Some(server.ip()))
    };
    let mut not_alive = servers
        .iter()
        .filter(|server| !has_status(server, Member::is_alive))
        .peekable();
    if not_alive.peek().is_none() {
        PendingLeave::Absent
    } else if not_alive.any(|server| has_status(server, Member::has_left)) {
        PendingLeave::InProgress
    } else {
        PendingLeave::Unknown
    }
}

/// Like [`pending_leave`], but never rules out a leave: gossip lags the API by up to a second.
pub fn pending_leave_from_gossip(servers: &ServerAddrs, members: &[Member]) -> PendingLeave {
    match pending_leave(servers, members) {
        PendingLeave::Absent => PendingLeave::Unknown,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::failover::tests::replicas_with_pods;
    use convene_consul::gossip::{GossipMember, MemberState};
    use serde_json::json;

    fn server_address(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 8300))
    }

    #[test]
    fn server_is_absent_from_raft_only_if_every_peer_has_another_name() {
        for (names, expected) in [
            (&["consul-0", "consul-1"][..], true),
            (&["consul-0", "consul-2"], false),
            (&["consul-0"], false),
        ] {
            let peers = [0, 1].map(server_address);
            let names_by_ip = peers.iter().zip(names);
            let names_by_ip = names_by_ip.map(|(peer, name)| (peer.ip(), name.to_string()));
            let actual = is_absent_from_raft("consul-2", &peers.into(), &names_by_ip.collect());
            assert_eq!(actual, expected, "{names:?}");
        }
    }

    #[test]
    fn others_are_terminating_whatever_the_state_of_this_servers_pod() {
        for (letters, expected) in [("ttt", true), ("Rt-", true), ("ttR", false), ("t", false)] {
            let actual = are_others_terminating(&replicas_with_pods(letters), "consul-0");
            assert_eq!(actual, expected, "{letters}");
        }
    }

    #[test]
    fn leave_is_ruled_out_only_if_all_servers_are_alive() {
        use PendingLeave::{Absent, InProgress, Unknown};
        const ALIVE: u8 = 1;
        const LEAVING: u8 = 2;
        const FAILED: u8 = 4;
        let member = |(host, status): &(u8, u8)| {
            let member = json!({"Name": "a", "Addr": format!("10.0.0.{host}"), "Status": status});
            serde_json::from_value(member).unwrap()
        };
        for (members, expected) in [
            (&[(1, ALIVE), (2, ALIVE), (3, LEAVING)][..], Absent),
            (&[(1, ALIVE), (2, LEAVING)], InProgress),
            // Another server had this address before.
            (&[(1, ALIVE), (2, LEAVING), (2, ALIVE)], Absent),
            (&[(1, ALIVE), (2, FAILED)], Unknown),
            (&[(1, ALIVE)], Unknown),
            // The list is empty without a WAN pool or a token.
            (&[], Unknown),
        ] {
            let listed: Vec<Member> = members.iter().map(member).collect();
            let actual = pending_leave(&[server_address(1), server_address(2)].into(), &listed);
            assert_eq!(actual, expected, "{members:?}");
        }
    }

    #[test]
    fn gossip_can_confirm_a_leave_but_not_rule_one_out() {
        let member = |(host, state): &(u8, MemberState)| GossipMember {
            name: String::new(),
            addr: vec![10, 0, 0, *host].into(),
            port: 8302,
            meta: Vec::new().into(),
            incarnation: 1,
            state: *state,
            vsn: Vec::new().into(),
        };
        for (members, expected) in [
            (&[(1, MemberState::Left)][..], PendingLeave::InProgress),
            (
                &[(1, MemberState::Alive), (2, MemberState::Left)],
                PendingLeave::Unknown,
            ),
            (
                &[(1, MemberState::Left), (1, MemberState::Alive)],
                PendingLeave::Unknown,
            ),
            (&[(1, MemberState::Dead)], PendingLeave::Unknown),
        ] {
            let listed: Vec<_> = members
                .iter()
                .filter_map(|entry| member(entry).to_api_member())
                .collect();
            let actual = pending_leave_from_gossip(&[server_address(1)].into(), &listed);
            assert_eq!(actual, expected, "{members:?}");
        }
    }

    #[test]
    fn first_ordinal_requires_all_peers_in_this_stateful_set() {
        for (names, expected) in [
            (
                &["consul-10", "consul-2", "consul-3"][..],
                Some(server_address(1)),
            ),
            (&["consul-1", "consul-2", "other-0"], None),
            (&["consul-1", "consul-2", "machine"], None),
            (&["consul-1", "consul-2"], None),
            (
                &["a-consul-2.b", "a-consul-10.b", "a-consul-1.b"],
                Some(server_address(2)),
            ),
            (&["consul-2.a", "consul-1.a", "consul-0.b"], None),
            // Kubernetes node names, not Pod names.
            (&["node-2", "node-1", "node-0"], None),
        ] {
            let names_by_ip = (0..).map(server_address).zip(names);
            let names_by_ip = names_by_ip.map(|(peer, name)| (peer.ip(), name.to_string()));
            let own_ordinal = Ordinal::of_pod("consul-2").unwrap();
            let own_name = names.iter().find(|name| name.contains('2')).unwrap();
            let actual = first_ordinal(
                &own_ordinal,
                own_name,
                &[0, 1, 2].map(server_address).into(),
                &names_by_ip.collect(),
            );
            assert_eq!(actual, expected, "{names:?}");
        }
    }
}
