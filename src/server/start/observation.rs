//! What a starting server finds out before it decides: from its volume, from the cluster marker,
//! and from the other servers. Nothing here writes.

use super::decide::{Expect, StartFacts, needs_no_answer};
use crate::server::cluster::claims::{self, deleted_claim};
use crate::server::cluster::marker::{Marker, MarkerStatus};
use crate::server::cluster::record::read_volume;
use crate::server::context::Context;
use crate::server::gossip;
use crate::server::peers::{Discovery, Peer, Status, discover, discover_within, service_by_api};
use crate::settings::Config;
use crate::volume::StateFile;
use convene_consul::source::Source;
use convene_report::Failure;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How long a new server waits before it looks up the other Pods in DNS. Kubernetes' nameservers
/// can remember for 30 s that a Pod has no address yet. That would delay the agent's own lookups
/// too.
const DNS_DELAY: Duration = Duration::from_secs(1);
/// How long a server with data asks the others if their answers cannot change its decision.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the first server waits until the Kubernetes API has the addresses of the others.
/// kubelet reports a Pod's address a second or two after its first container has started.
const ADDRESSES_TIMEOUT: Duration = Duration::from_secs(5);
const ADDRESSES_INTERVAL: Duration = Duration::from_millis(250);

/// Reads the volume, asks the other servers, and returns all that [`super::decide`] needs. `own`
/// has this server's addresses, and `begun` is the time at which it began to look for the others.
pub(super) async fn observe<'a>(
    context: &'a Context,
    mut marker: MarkerStatus,
    own: &BTreeSet<IpAddr>,
    begun: Instant,
) -> Result<StartFacts<'a>, Failure> {
    let mut volume = read_volume(&context.data)?;
    let damage = match context.data.state_file()? {
        StateFile::Damaged(error) => Some(error.to_string()),
        StateFile::Missing | StateFile::Read(_) => None,
    };
    let mut peer_on_old_claim = None;
    if let Some(state) = &volume.state {
        match claims::peer_on_old_claim(context, state).await {
            Ok(peer) => peer_on_old_claim = peer,
            // Without the claims, the marker does not show whether this volume is an older copy.
            Err(error) => marker = MarkerStatus::Unreadable(error.to_string()),
        }
    }
    let config = &context.config;
    let stored_id = volume.node_id.clone().filter(|_| volume.has_data);
    volume.node_id = config.agent.node_id().or(volume.node_id);
    let mut facts = StartFacts {
        pod_name: &config.pod_name,
        node_name: &config.node_name,
        identity: config.identity(),
        own_addresses: own.clone(),
        expect: Expect::Unknown,
        user_expect: config.expect,
        adopt_volume: config.adopt_volume,
        forces_bootstrap: config.forces_bootstrap(),
        replaced_id: stored_id.filter(|id| Some(id) != volume.node_id.as_ref()),
        volume,
        damage,
        peer_on_old_claim,
        marker,
        deleted_claims: BTreeSet::new(),
        discovery: Discovery::default(),
        waited: Duration::ZERO,
    };
    let mut discovery = find_servers(context, &facts, begun).await;
    if let Some(marker) = facts.marker.content() {
        facts
            .own_addresses
            .extend(discovery.add_listed(&marker.addresses, facts.pod_name));
        if marker.has_lost(facts.pod_name) {
            facts.deleted_claims = find_other_losses(context, marker, &mut discovery).await;
        }
    }
    if facts.marker == MarkerStatus::Unused && !facts.volume.has_data {
        add_node_names(context, &mut discovery).await;
    }
    Ok(StartFacts {
        expect: Expect::new(config, &discovery),
        discovery,
        waited: begun.elapsed(),
        ..facts
    })
}

async fn find_servers(context: &Context, facts: &StartFacts<'_>, begun: Instant) -> Discovery {
    let config = &context.config;
    let is_new_pod =
        facts.volume.state.is_none() && config.namespace.is_some() && config.expect != Some(1);
    if is_new_pod && facts.marker == MarkerStatus::Unused {
        sleep_until(begun + DNS_DELAY).await;
    }
    loop {
        let discovery = if needs_no_answer(facts) {
            discover_within(config, &context.kube, &facts.own_addresses, MEMBER_TIMEOUT).await
        } else {
            discover(config, &context.kube, &facts.own_addresses).await
        };
        if !is_early(config, &discovery) || begun.elapsed() >= ADDRESSES_TIMEOUT {
            return discovery;
        }
        sleep(ADDRESSES_INTERVAL).await;
    }
}

/// Asks the running agents for their names, if they have a cluster without a leader. A server that
/// has moved is found among the voters only by its name.
async fn add_node_names(context: &Context, discovery: &mut Discovery) {
    if !discovery
        .in_cluster()
        .any(|(_, view)| view.leader.is_none())
    {
        return;
    }
    let running = discovery.peers.iter_mut().filter(|peer| peer.runs());
    let asked = running.map(async |peer| peer.node_name = node_name(context, peer).await);
    join_all(asked).await;
}

/// An agent lists itself among its members, and nobody else at its address for long.
async fn node_name(context: &Context, peer: &Peer) -> Option<String> {
    let address = peer.gossip_address(context.config.serf_port)?;
    let mut members = gossip::members(context, address).await?;
    members.retain(|member| {
        member.is_alive()
            && member.port == address.port()
            && member.ip().is_some_and(|ip| peer.is_at(ip))
    });
    let [member] = <[_; 1]>::try_from(members).ok()?;
    Some(member.name)
}

/// Whether no other server runs yet, and the Kubernetes API lacks the address of one. Servers that
/// start together would then miss each other. A server that starts later finds this one.
fn is_early(config: &Config, discovery: &Discovery) -> bool {
    let Discovery {
        peers, replicas, ..
    } = discovery;
    let uses_api = replicas.is_some()
        || config
            .sources
            .iter()
            .any(|source| matches!(source, Source::Pods(_)));
    if !uses_api || !discovery.failures.is_empty() || peers.iter().any(Peer::runs) {
        return false;
    }
    let expected = replicas.or(config.expect).unwrap_or(1) as usize;
    1 + peers.len() < expected || peers.iter().any(|peer| peer.address().is_none())
}

/// Finds out which other empty servers have lost their data permanently. They record that
/// themselves, but perhaps later: then this server would miss the election, and join 20 s later.
/// Voters that were scaled down have no Pod that could record it, so they count as empty servers.
/// Returns the UIDs of the deleted claims.
async fn find_other_losses(
    context: &Context,
    marker: &Marker,
    discovery: &mut Discovery,
) -> BTreeSet<String> {
    let mut lost = BTreeSet::new();
    for server in marker
        .latest_data
        .keys()
        .filter(|name| **name != context.config.pod_name)
    {
        let pod = discovery.peers.iter().find(|peer| peer.name == *server);
        let may_be_lost = match pod {
            Some(peer) => peer.status == Status::Empty,
            None => discovery.replicas.is_some(),
        };
        if !may_be_lost {
            continue;
        }
        let has_pod = pod.is_some();
        let deleted = deleted_claim(context, marker, server).await.ok().flatten();
        if deleted.is_none() && !marker.has_lost(server) {
            continue;
        }
        if has_pod || count_as_empty(context, server, discovery).await {
            lost.extend(deleted);
        }
    }
    lost
}

/// Finds the Raft peer of a server without a Pod by its Service, and takes it for an empty server.
/// Returns false if there is none, or if somebody answers there.
async fn count_as_empty(context: &Context, server: &str, discovery: &mut Discovery) -> bool {
    let service = service_by_api(&context.config, &context.kube, server).await;
    let addresses = service.map(|service| service.addresses).unwrap_or_default();
    let peer = discovery
        .peers
        .iter_mut()
        .find(|peer| addresses.iter().any(|ip| peer.is_at(*ip)))
        .filter(|peer| matches!(peer.status, Status::NotRunning(_)));
    let Some(peer) = peer else {
        return false;
    };
    server.clone_into(&mut peer.name);
    peer.status = Status::Empty;
    true
}
