//! Gathers the inputs of the start decision from the volume, the cluster marker and the peers.
//! Read-only.

use super::advertise::Advertised;
use super::reverted::PositionReader;
use super::{SERVER_METADATA_FILE, node_id, other_cluster};
use crate::lifecycle::cluster::claims;
use crate::lifecycle::cluster::record::read_volume;
use crate::lifecycle::context::Context;
use crate::lifecycle::gossip;
use crate::lifecycle::peers::Search;
use crate::settings::Config;
use crate::volume::{self, DataDir, StateFile, unix_time};
use convene_consul::config::source::Source;
use convene_consul::raft_files::Leftovers;
use convene_report::Failure;
use convene_rules::cluster::marker::MarkerStatus;
use convene_rules::discovery::{Discovery, Peer};
use convene_rules::start::reverted::recorded_position;
use convene_rules::start::{
    Expect, StartFacts, counts_siblings, first_pod, resumes_with_data, starts_regardless_of_peers,
};
use futures_util::future::join_all;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How long a new server delays its first DNS lookup of the other Pods. If their records do not
/// exist yet, cluster DNS can cache the negative response for 30 s, which would also delay the
/// agent's own lookups.
const DNS_DELAY: Duration = Duration::from_secs(1);
/// The discovery timeout for a server with data whose decision does not depend on its peers.
const QUICK_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a server that finds no running peer waits for the other Pod IPs to appear in the
/// Kubernetes API. The kubelet reports a Pod IP a second or two after the Pod's first container
/// starts.
const POD_IP_TIMEOUT: Duration = Duration::from_secs(5);
const POD_IP_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Gathers the facts for each round of one wait.
pub(super) struct FactFinder {
    /// When discovery started.
    start_time: Instant,
    /// The origin of [`StartFacts::waited`].
    timeouts_start: Instant,
    /// The last known [`Discovery::first_pod`], so that a failed request does not end the wait for it.
    first_pod: Option<String>,
    position_reader: PositionReader,
}

impl FactFinder {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            start_time: now,
            timeouts_start: now,
            first_pod: None,
            position_reader: PositionReader::default(),
        }
    }

    /// Reads the volume, queries the peers, and returns the input for [`convene_rules::start`].
    pub(super) async fn observe<'a>(
        &mut self,
        context: &'a Context,
        mut marker: MarkerStatus,
        address: &Advertised,
    ) -> Result<StartFacts<'a>, Failure> {
        let mut volume = read_volume(&context.data)?;
        let state_file_error = match context.data.state_file()? {
            StateFile::Damaged(error) => Some(error.to_string()),
            StateFile::Missing | StateFile::Read(_) => None,
        };
        let mut peer_on_old_claim = None;
        if let Some(state) = &volume.state {
            match claims::peer_on_old_claim(context, state).await {
                Ok(peer) => peer_on_old_claim = peer,
                // If the PVCs cannot be read, this volume may be a stale copy whatever the marker
                // records, so treat the marker as unreadable.
                Err(error) => marker = MarkerStatus::Unreadable(error.to_string()),
            }
        }
        let config = &context.config;
        let node_id_file = node_id::file(&context.data, &volume);
        let (stored_id, leftovers) = if volume.has_data {
            (volume.node_id.clone(), Ok(None))
        } else {
            (None, context.data.read_raft(Leftovers::read))
        };
        volume.node_id = config.agent().node_id().or(volume.node_id);
        let claim_uid = match marker {
            MarkerStatus::Present(_) => context.pvc().await.map(|claim| &claim.uid),
            MarkerStatus::Unused | MarkerStatus::Unreadable(_) => None,
        };
        let mut facts = StartFacts {
            pod_name: config.pod_name(),
            node_name: config.node_name(),
            identity: config.identity(),
            own_addresses: address.own_ips(config),
            has_own_service: address.has_stable_address && config.namespace().is_some(),
            may_lack_config: config.may_be_incomplete(),
            has_unresolved_joins: config.has_unresolved_joins(),
            expect: Expect::Unknown,
            user_expect: config.expect(),
            adopt_volume: config.adopt_volume(),
            forces_bootstrap: config.overrides().bootstraps_alone(),
            node_id_file,
            node_id_setting: node_id::setting(config),
            overridden_node_id: stored_id.filter(|id| Some(id) != volume.node_id.as_ref()),
            volume,
            claim_uid,
            last_position: None,
            last_run_unix: last_run(&context.data),
            now_unix: unix_time(),
            leftovers: None,
            state_file_error,
            peer_on_old_claim,
            marker,
            other_cluster_record: other_cluster::read_record(&context.data),
            stored_peers: Vec::new(),
            discovery: Discovery::default(),
            siblings: Discovery::default(),
            waited: Duration::ZERO,
        };
        if let Some(recorded) = recorded_position(&facts) {
            facts.last_position = self.position_reader.read(&context.data, recorded).await;
        }
        let mut discovery = find_servers(context, &facts, self.start_time).await;
        self.first_pod = discovery.first_pod.or(self.first_pod.take());
        // If the agents listen on another network, the first Pod never responds at its Pod IP.
        discovery.first_pod = self
            .first_pod
            .clone()
            .filter(|_| config.listens_at_pod_ip());
        facts.leftovers = match leftovers {
            Ok(leftovers) => leftovers,
            // The server can only join that leader, and then archives whatever it has left.
            Err(_) if discovery.leader().is_some() => None,
            Err(error) => return Err(unreadable_leftovers(error)),
        };
        if let Some(marker) = facts.marker.marker() {
            facts
                .own_addresses
                .extend(discovery.merge_recorded_addresses(&marker.addresses, facts.pod_name));
        }
        if !facts.volume.has_data {
            add_node_names(context, &mut discovery).await;
        }
        let mut facts = StartFacts {
            expect: Expect::new(
                config.expect(),
                config.ordinal(),
                config.has_unresolved_joins(),
                &discovery,
            ),
            discovery,
            waited: self.timeouts_start.elapsed(),
            ..facts
        };
        if counts_siblings(&facts) {
            facts.siblings = find_siblings(context, &facts.own_addresses).await;
        }
        if first_pod::awaited(&facts).is_some() {
            self.timeouts_start = Instant::now();
        }
        Ok(facts)
    }
}

/// Returns the Unix time in Consul's `server_metadata.json`, if it can be read.
fn last_run(data: &DataDir) -> Option<u64> {
    let metadata: Value = serde_json::from_str(&data.read(SERVER_METADATA_FILE).ok()??).ok()?;
    metadata.get("last_seen_unix")?.as_u64()
}

/// Queries the StatefulSet's other Pods, unless discovery has already done so. Needs a Role,
/// because DNS would cache their absence.
async fn find_siblings(context: &Context, own_ips: &BTreeSet<IpAddr>) -> Discovery {
    if context.config.sources().contains(&Source::StatefulSet)
        || !matches!(context.stateful_set().await, Ok(Some(_)))
    {
        return Discovery::default();
    }
    let search = Search {
        sources: &[Source::StatefulSet],
        ..Search::new(context)
    };
    search
        .discover_with_timeout(own_ips, QUICK_DISCOVERY_TIMEOUT)
        .await
}

/// Fails a start that could mistake a volume with a snapshot for an empty one.
fn unreadable_leftovers(error: volume::Error) -> Failure {
    let mut failure = Failure::from(error);
    failure.message += ". This volume has no Raft log, so that may be the only copy of the data. \
                        The server starts once it can read it, or once another server is the leader";
    failure
}

/// Runs discovery, and repeats it briefly while the other Pods have no IP addresses yet.
async fn find_servers(context: &Context, facts: &StartFacts<'_>, start_time: Instant) -> Discovery {
    let config = &context.config;
    let is_new_pod =
        facts.volume.state.is_none() && config.namespace().is_some() && config.expect() != Some(1);
    if is_new_pod && facts.marker == MarkerStatus::Unused {
        sleep_until(start_time + DNS_DELAY).await;
    }
    let search = Search::new(context).with_state(facts.state());
    loop {
        let discovery = if starts_regardless_of_peers(facts) {
            search
                .discover_with_timeout(&facts.own_addresses, QUICK_DISCOVERY_TIMEOUT)
                .await
        } else if resumes_with_data(facts) {
            search
                .discover_with_timeout(&facts.own_addresses, Duration::MAX)
                .await
        } else {
            search.discover(&facts.own_addresses).await
        };
        if !should_wait_for_pod_ips(config, &discovery) || start_time.elapsed() >= POD_IP_TIMEOUT {
            return discovery;
        }
        sleep(POD_IP_POLL_INTERVAL).await;
    }
}

/// Fetches the node names of running peers if their cluster has no leader. A server whose address
/// has changed can be matched to a voter only by name.
async fn add_node_names(context: &Context, discovery: &mut Discovery) {
    if !discovery
        .peers_with_cluster()
        .any(|(_, view)| view.leader.is_none())
    {
        return;
    }
    let running_peers = discovery.peers.iter_mut().filter(|peer| peer.is_running());
    let queries = running_peers.map(async |peer| peer.node_name = node_name(context, peer).await);
    join_all(queries).await;
}

/// Looks up a peer's node name in the peer's own gossip member list, as the live member at the
/// peer's address. `None` if there are several, which can happen briefly.
async fn node_name(context: &Context, peer: &Peer) -> Option<String> {
    let address = peer.gossip_address(context.config.serf_port())?;
    let mut members = gossip::members(context, address).await?;
    members.retain(|member| {
        member.is_alive()
            && member.port == address.port()
            && member.ip().is_some_and(|ip| peer.is_at(ip))
    });
    let [member] = <[_; 1]>::try_from(members).ok()?;
    Some(member.name)
}

/// Whether to repeat discovery, because no peer is running yet and the Kubernetes API still lacks a
/// peer's Pod IP. Servers that start concurrently could otherwise all miss each other. A peer that
/// starts much later is no problem, since it finds this server.
fn should_wait_for_pod_ips(config: &Config, discovery: &Discovery) -> bool {
    let Discovery {
        peers, replicas, ..
    } = discovery;
    let uses_api = replicas.is_some()
        || config
            .sources()
            .iter()
            .any(|source| matches!(source, Source::Pods(_)));
    if !uses_api || !discovery.failures.is_empty() || peers.iter().any(Peer::is_running) {
        return false;
    }
    let expected_servers = replicas.or(config.expect()).unwrap_or(1) as usize;
    1 + peers.len() < expected_servers || peers.iter().any(|peer| peer.address().is_none())
}
