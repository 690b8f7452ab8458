//! Observes the cluster for the rules of a leave. Nothing here writes.

use super::removal::raft_peers_of;
use super::rules::{Leader, LeaveRequest, Leaving, Observation, OtherPeers, Siblings};
use crate::server::context::Context;
use crate::server::gossip;
use crate::server::stop::Shutdown;
use crate::server::stop::other_voters::storing_voters;
use convene_consul::gossip::{Member as GossipMember, State};
use convene_consul::rpc::{Connection, connect};
use convene_consul::{AgentClient, Error, Member};
use convene_kubernetes::pod;
use convene_kubernetes::stateful_set::{Ordinal, pod_names};
use futures_util::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// Consul's default for `ports.serf_wan`.
const SERF_WAN_PORT: u16 = 8302;

pub(super) struct Observer {
    /// The other Raft peers at the beginning.
    others: BTreeSet<SocketAddr>,
    check: SiblingCheck,
}

/// How this server finds out whether the other servers of its StatefulSet stop too.
enum SiblingCheck {
    /// It cannot find that out, or must leave anyway.
    None,
    /// It asks the Kubernetes API whether these Pods are being deleted.
    Pods(Vec<String>),
    /// It may not read the StatefulSet, so it watches this Raft peer, which has the first ordinal.
    FirstOrdinal(SocketAddr),
}

impl Observer {
    /// `peers` are this server's Raft peers.
    pub(super) async fn new(
        stop: &Shutdown<'_>,
        request: &LeaveRequest,
        peers: &[SocketAddr],
    ) -> Self {
        let others = peers.iter().filter(|peer| !stop.own.contains(peer));
        Self {
            others: others.copied().collect(),
            check: if request.is_expected_back {
                choose_check(stop, peers).await
            } else {
                SiblingCheck::None
            },
        }
    }

    pub(super) async fn observe(&self, stop: &Shutdown<'_>) -> Observation {
        let (others, leader, other_peers, siblings, wan, is_uninstalled) = tokio::join!(
            storing_voters(&stop.agent, &stop.own),
            stop.agent.leader(),
            self.other_peers(stop),
            self.siblings(stop),
            stop.agent.wan_members(),
            stop.is_uninstalled(),
        );
        let leaving = match wan {
            // Without a token, the API lists nobody.
            Ok(wan) if wan.is_empty() => {
                let wan = wan_by_gossip(stop.context, &others.know_leader).await;
                leaving_by_gossip(&others.know_leader, &wan)
            }
            wan => leaving(&others.know_leader, &wan.unwrap_or_default()),
        };
        Observation {
            leader: match leader {
                Ok(Some(leader)) if stop.own.contains(&leader) => Leader::This,
                Ok(Some(_)) => Leader::Another,
                Ok(None) | Err(_) => Leader::None,
            },
            leaving,
            others,
            other_peers,
            siblings,
            is_uninstalled,
        }
    }

    async fn other_peers(&self, stop: &Shutdown<'_>) -> OtherPeers {
        let peers = stop.agent.raft_peers().await;
        if !peers.is_ok_and(|peers| stop.is_last_in(&peers)) {
            OtherPeers::Listed
        } else if raft_peers_of(&stop.agent, &self.others).await.is_empty() {
            OtherPeers::LeftAndStopped
        } else {
            OtherPeers::LeftButRun
        }
    }

    async fn siblings(&self, stop: &Shutdown<'_>) -> Siblings {
        match &self.check {
            SiblingCheck::Pods(names) if are_all_terminating(stop.context, names).await => {
                Siblings::AllStop
            }
            SiblingCheck::Pods(_) | SiblingCheck::None => Siblings::MayRun,
            SiblingCheck::FirstOrdinal(first) if stop.own.contains(first) => Siblings::FirstIsThis,
            SiblingCheck::FirstOrdinal(first) if runs(&stop.agent, *first).await => {
                Siblings::FirstAnswers
            }
            SiblingCheck::FirstOrdinal(_) => Siblings::FirstIsSilent,
        }
    }
}

async fn choose_check(stop: &Shutdown<'_>, peers: &[SocketAddr]) -> SiblingCheck {
    let Context { config, kube, .. } = stop.context;
    let Some(ordinal) = &config.ordinal else {
        return SiblingCheck::None;
    };
    if let Some(kube) = kube {
        match kube.get::<StatefulSet>(&ordinal.stateful_set).await {
            Ok(Some(found)) => {
                let mut names = pod_names(&ordinal.stateful_set, &found);
                names.retain(|name| *name != config.pod_name);
                return SiblingCheck::Pods(names);
            }
            Err(error) if error.is_forbidden() || error.is_unauthorized() => {}
            Ok(None) | Err(_) => return SiblingCheck::None,
        }
    }
    let names = names(stop).await;
    let own = stop.own.iter().find_map(|own| names.get(&own.ip()));
    first_ordinal(ordinal, own.unwrap_or(&config.node_name), peers, &names)
        .map_or(SiblingCheck::None, SiblingCheck::FirstOrdinal)
}

/// Returns the names of the servers that this agent's gossip lists, by their addresses. Of several
/// servers at one address, the one that is alive counts.
async fn names(stop: &Shutdown<'_>) -> BTreeMap<IpAddr, String> {
    let mut servers = stop.agent.servers().await.unwrap_or_default();
    if !servers.is_empty() {
        servers.sort_by_key(|server| (server.is_alive(), !server.has_left()));
        return servers
            .into_iter()
            .filter_map(|server| Some((server.addr.parse().ok()?, server.name)))
            .collect();
    }
    // Without a token, the API lists nobody.
    let Some(ip) = stop.state.advertise else {
        return BTreeMap::new();
    };
    let own = SocketAddr::new(ip, stop.context.config.serf_port);
    let mut members = gossip::members(stop.context, own).await.unwrap_or_default();
    members.sort_by_key(|member| member.is_present());
    members
        .into_iter()
        .filter_map(|member| Some((member.address()?.ip(), member.name)))
        .collect()
}

/// Returns the Raft peer with the first ordinal. `None` if a peer may be outside the StatefulSet.
///
/// Each name in Consul must be a Pod's name with the same prefix and suffix as `own_name`, as with
/// `-node=POD.NAMESPACE`. A number at the end is not enough: names of Kubernetes nodes have one.
fn first_ordinal(
    own: &Ordinal,
    own_name: &str,
    peers: &[SocketAddr],
    names: &BTreeMap<IpAddr, String>,
) -> Option<SocketAddr> {
    let (before, after) = own_name.split_once(&format!("{}-{}", own.stateful_set, own.number))?;
    let numbered = peers.iter().map(|peer| {
        let name = names.get(&peer.ip())?;
        let pod = Ordinal::of_pod(name.strip_prefix(before)?.strip_suffix(after)?)?;
        (pod.stateful_set == own.stateful_set).then_some((pod.number, *peer))
    });
    let numbered: Vec<_> = numbered.collect::<Option<_>>()?;
    numbered.into_iter().min().map(|(_, peer)| peer)
}

/// Whether an agent runs at this server port. A slow agent still accepts connections.
async fn runs(agent: &AgentClient, server: SocketAddr) -> bool {
    let answer = async { Connection::connect(agent, server).await?.leader().await };
    connect(server).await.is_ok() && matches!(answer.await, Ok(_) | Err(Error::Timeout { .. }))
}

/// Whether all of these Pods are being deleted, or are gone.
async fn are_all_terminating(context: &Context, names: &[String]) -> bool {
    let Some(kube) = &context.kube else {
        return false;
    };
    for name in names {
        let found = kube.get::<Pod>(name).await;
        if !found.is_ok_and(|pod| pod.is_none_or(|pod| pod::is_terminating(&pod))) {
            return false;
        }
    }
    !names.is_empty()
}

/// Finds out from the members of the WAN whether one of these servers leaves.
fn leaving(servers: &BTreeSet<SocketAddr>, members: &[Member]) -> Leaving {
    let has = |server: &SocketAddr, status: fn(&Member) -> bool| {
        let mut members = members.iter();
        members.any(|member| status(member) && member.addr.parse() == Ok(server.ip()))
    };
    let mut not_alive = servers
        .iter()
        .filter(|server| !has(server, Member::is_alive))
        .peekable();
    if not_alive.peek().is_none() {
        Leaving::Nobody
    } else if not_alive.any(|server| has(server, Member::has_left)) {
        Leaving::Somebody
    } else {
        Leaving::Unknown
    }
}

/// Asks each of these servers for its own entry in the WAN's gossip. That entry shows a leave half
/// a second earlier than the other servers' gossip.
async fn wan_by_gossip(context: &Context, servers: &BTreeSet<SocketAddr>) -> Vec<GossipMember> {
    let port = context.config.agent.number("ports.serf_wan");
    let Ok(port) = port.map_or(Ok(SERF_WAN_PORT), u16::try_from) else {
        return Vec::new();
    };
    let asked = servers.iter().map(async |server| {
        let own = SocketAddr::new(server.ip(), port);
        let mut members = gossip::members(context, own).await.unwrap_or_default();
        members.retain(|member| member.address() == Some(own));
        members
    });
    join_all(asked).await.concat()
}

/// Gossip shows a leave up to a second later than the API. So it cannot show that nobody leaves.
fn leaving_by_gossip(servers: &BTreeSet<SocketAddr>, members: &[GossipMember]) -> Leaving {
    let has_left = |server: &SocketAddr| {
        let here = members
            .iter()
            .filter(|member| member.address().map(|it| it.ip()) == Some(server.ip()));
        here.clone().any(|member| member.state == State::Left)
            && !here.clone().any(GossipMember::is_present)
    };
    if servers.iter().any(has_left) {
        Leaving::Somebody
    } else {
        Leaving::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn at(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 8300))
    }

    #[test]
    fn a_server_stays_only_if_gossip_lists_it_as_alive() {
        use Leaving::{Nobody, Somebody, Unknown};
        const ALIVE: u8 = 1;
        const LEAVING: u8 = 2;
        const FAILED: u8 = 4;
        let member = |(host, status): &(u8, u8)| {
            let member = json!({"Name": "a", "Addr": format!("10.0.0.{host}"), "Status": status});
            serde_json::from_value(member).unwrap()
        };
        for (members, expected) in [
            (&[(1, ALIVE), (2, ALIVE), (3, LEAVING)][..], Nobody),
            (&[(1, ALIVE), (2, LEAVING)], Somebody),
            // Another server had this address before.
            (&[(1, ALIVE), (2, LEAVING), (2, ALIVE)], Nobody),
            (&[(1, ALIVE), (2, FAILED)], Unknown),
            (&[(1, ALIVE)], Unknown),
            // Without a WAN or a token, the list is empty.
            (&[], Unknown),
        ] {
            let listed: Vec<Member> = members.iter().map(member).collect();
            let found = leaving(&[at(1), at(2)].into(), &listed);
            assert_eq!(found, expected, "{members:?}");
        }
    }

    #[test]
    fn gossip_alone_shows_only_that_a_server_leaves() {
        let member = |(host, state): &(u8, State)| GossipMember {
            name: String::new(),
            addr: vec![10, 0, 0, *host].into(),
            port: SERF_WAN_PORT,
            meta: Vec::new().into(),
            incarnation: 1,
            state: *state,
            vsn: Vec::new().into(),
        };
        for (members, expected) in [
            (&[(1, State::Left)][..], Leaving::Somebody),
            (&[(1, State::Alive), (2, State::Left)], Leaving::Unknown),
            (&[(1, State::Left), (1, State::Alive)], Leaving::Unknown),
            (&[(1, State::Dead)], Leaving::Unknown),
        ] {
            let listed: Vec<_> = members.iter().map(member).collect();
            let found = leaving_by_gossip(&[at(1)].into(), &listed);
            assert_eq!(found, expected, "{members:?}");
        }
    }

    #[test]
    fn there_is_a_first_ordinal_only_if_all_peers_are_of_this_stateful_set() {
        for (names, expected) in [
            (&["consul-10", "consul-2", "consul-3"][..], Some(at(1))),
            (&["consul-1", "consul-2", "other-0"], None),
            (&["consul-1", "consul-2", "machine"], None),
            (&["consul-1", "consul-2"], None),
            (
                &["a-consul-2.b", "a-consul-10.b", "a-consul-1.b"],
                Some(at(2)),
            ),
            (&["consul-2.a", "consul-1.a", "consul-0.b"], None),
            // These are the names of nodes.
            (&["node-2", "node-1", "node-0"], None),
        ] {
            let named = (0..).map(at).zip(names);
            let named = named.map(|(peer, name)| (peer.ip(), name.to_string()));
            let own = Ordinal::of_pod("consul-2").unwrap();
            let own_name = names.iter().find(|name| name.contains('2')).unwrap();
            let found = first_ordinal(&own, own_name, &[0, 1, 2].map(at), &named.collect());
            assert_eq!(found, expected, "{names:?}");
        }
    }
}
