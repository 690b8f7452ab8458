//! Collects an [`Observation`] from the agent, its peers, gossip and Kubernetes. Only reads.

use super::cause::service_status;
use super::commits::observe_commits;
use super::{POLL_INTERVAL, Shutdown};
use crate::lifecycle::cluster::remove::scaled_down_among;
use crate::lifecycle::context::Context;
use crate::lifecycle::gossip;
use crate::lifecycle::observe::{port, replicas};
use crate::lifecycle::peers::Search;
use convene_consul::Member;
use convene_consul::config::ports;
use convene_kubernetes::Error;
use convene_kubernetes::stateful_set::{Ordinal, ordinals};
use convene_rules::stop::cause::{Cause, ShutdownMode, is_torn_down};
use convene_rules::stop::observation::{LockResult, Observation, PendingLeave, Siblings};
use convene_rules::stop::plan::{Denial, ServiceStatus};
use convene_rules::stop::siblings::{
    are_others_terminating, awaited_leaves, first_ordinal, is_absent_from_raft, peers_from_gossip,
    pending_leave, pending_leave_from_gossip,
};
use convene_rules::stop::timing::QUICK_TIMEOUT;
use convene_rules::view::{ClusterView, ServerAddrs};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use tokio::time::timeout;

impl Shutdown<'_> {
    pub(super) async fn observe(&self) -> Observation {
        let (params, is_uninstalled) = (self.progress.params(), self.is_uninstalled().await);
        if is_uninstalled && params.mode == ShutdownMode::Restart {
            return Observation {
                is_uninstalled,
                ..Observation::default()
            };
        }
        let probes_for_stall = !params.is_permanent && self.started.elapsed() >= QUICK_TIMEOUT;
        let previous = self.progress.observed();
        let observed = observe_commits(self.context, &self.local, previous, probes_for_stall).await;
        let (siblings, pending_leave, scaled_down) = tokio::join!(
            self.siblings(&observed.cluster),
            self.pending_leave(&observed.cluster),
            self.scaled_down(&observed.cluster),
        );
        Observation {
            siblings,
            pending_leave,
            scaled_down,
            is_uninstalled,
            ..observed
        }
    }

    /// Whether the servers are being uninstalled: this server has lost both its API access and its
    /// per-Pod Service.
    async fn is_uninstalled(&self) -> bool {
        let pod = self.context.kube.get::<Pod>(self.context.config.pod_name());
        let denial = match timeout(POLL_INTERVAL, pod).await {
            Ok(Err(Error::Unauthorized(_))) => Denial::Unauthorized,
            Ok(Err(Error::Forbidden(_))) => Denial::Forbidden,
            _ => return false,
        };
        denial.is_lost_access(&self.state)
            && service_status(&self.context.config, &self.state).await == ServiceStatus::Gone
    }

    /// Returns the holder of the restart lock if that server will never release the lock, because
    /// it was scaled down and is no longer a Raft peer. This happens if the holder lacked
    /// permission to read its Pod: it expected to return, and so kept the lock after leaving.
    pub(super) async fn departed_lock_holder(&self) -> Option<&str> {
        let holder = self.progress.lock().holder()?;
        let config = &self.context.config;
        let ordinal = Ordinal::of_pod(holder)?.number;
        if ordinals(&self.context.stateful_set().await.ok()??).contains(&ordinal) {
            return None;
        }
        let peers = self.progress.observed().cluster.peers.as_ref()?;
        let names = server_names(self).await;
        // Node names may add a prefix or suffix to the Pod name.
        let (prefix, suffix) = config.node_name().split_once(config.pod_name())?;
        let node_name = format!("{prefix}{holder}{suffix}");
        is_absent_from_raft(&node_name, peers, &names).then_some(holder)
    }

    /// Determines whether the other servers of this StatefulSet are shutting down too.
    async fn siblings(&self, cluster: &ClusterView) -> Siblings {
        let config = &self.context.config;
        let params = self.progress.params();
        if params.address_changed && !cluster.allows_restart() {
            let discovery = Search::new(self.context)
                .discover(&self.context.own_addresses())
                .await;
            if discovery.peers_with_cluster().count() > cluster.voters_with_leader().len() {
                return Siblings::AddressesChanged;
            }
        }
        let is_alone = cluster.peers.as_ref().is_some_and(|peers| peers.len() == 1);
        if params.is_scaled_down && is_alone && self.is_torn_down().await {
            return Siblings::AllTerminating;
        }
        if params.mode != ShutdownMode::Leave || !params.is_expected_back {
            return Siblings::MayKeepRunning;
        }
        if !self.first_ordinal.initialized() {
            // Skip listing the Pods once the restart lock has been requested, unless there is no
            // lock. The Pods matter only before that request, and a slow API server must not use up
            // the time for the leave.
            if !matches!(
                self.progress.lock().result(),
                None | Some(LockResult::Skipped)
            ) {
                return Siblings::MayKeepRunning;
            }
            match replicas(self.context).await {
                Ok(replicas) if are_others_terminating(&replicas, config.pod_name()) => {
                    return Siblings::AllTerminating;
                }
                Err(Error::Missing { .. }) => return Siblings::AllTerminating,
                Err(error) if error.is_forbidden() || error.is_unauthorized() => {}
                _ => return Siblings::MayKeepRunning,
            }
        }
        let Some(peers) = &cluster.peers else {
            return Siblings::MayKeepRunning;
        };
        match *self
            .first_ordinal
            .get_or_init(|| find_first_ordinal(self, peers))
            .await
        {
            None => Siblings::MayKeepRunning,
            Some(address) if cluster.own_addresses.contains(&address) => Siblings::ThisIsFirst,
            Some(address) if port::is_agent_running(&self.local.agent, address).await => {
                Siblings::FirstRunning
            }
            Some(_) => Siblings::FirstDown,
        }
    }

    /// Whether the StatefulSet has been shut down. An uninstall may delete the Role first.
    async fn is_torn_down(&self) -> bool {
        match self.context.stateful_set().await {
            Ok(set) => set.is_none_or(|set| is_torn_down(&set)),
            Err(error) => error.is_forbidden() || error.is_unauthorized(),
        }
    }

    /// Determines whether another server is about to be removed from the Raft configuration.
    async fn pending_leave(&self, cluster: &ClusterView) -> PendingLeave {
        if self.progress.params().mode != ShutdownMode::Leave {
            return PendingLeave::Unknown;
        }
        let voters = cluster.voters_with_leader();
        match self.local.agent.wan_members().await {
            Ok(wan_members) if !wan_members.is_empty() => pending_leave(&voters, &wan_members),
            // With ACLs and no token, the API returns an empty list, so query gossip directly.
            _ => pending_leave_from_gossip(
                &voters,
                &wan_members_from_gossip(self.context, &voters).await,
            ),
        }
    }

    /// See [`Observation::scaled_down`].
    async fn scaled_down(&self, cluster: &ClusterView) -> Option<ServerAddrs> {
        let params = self.progress.params();
        let leaves_for_good = params.mode == ShutdownMode::Leave && !params.is_expected_back;
        if leaves_for_good || self.progress.lock().is_requested() || self.cause == Cause::Unknown {
            return Some(ServerAddrs::new());
        }
        let servers = async {
            match (self.local.agent.raft_configuration().await, &cluster.peers) {
                // A leave could hand the cluster to the scaled-down servers, also without a token.
                (Err(error), Some(peers))
                    if error.is_denied() && params.mode == ShutdownMode::Leave =>
                {
                    Ok(peers_from_gossip(peers, &gossip_servers(self).await))
                }
                (result, _) => result,
            }
        };
        let peers = scaled_down_among(self.context, servers).await?;
        Some(awaited_leaves(
            &peers,
            self.context.config.ordinal(),
            params.mode,
        ))
    }
}

async fn find_first_ordinal(shutdown: &Shutdown<'_>, peers: &ServerAddrs) -> Option<SocketAddr> {
    let config = &shutdown.context.config;
    let ordinal = config.ordinal()?;
    let names = server_names(shutdown).await;
    let own_name = shutdown
        .local
        .own_addresses
        .iter()
        .find_map(|address| names.get(&address.ip()));
    first_ordinal(
        ordinal,
        own_name.map_or(config.node_name(), String::as_str),
        peers,
        &names,
    )
}

/// Returns the node names of the servers in this agent's gossip, by IP address.
async fn server_names(shutdown: &Shutdown<'_>) -> BTreeMap<IpAddr, String> {
    let servers = gossip_servers(shutdown).await.into_iter();
    servers.map(|(ip, server)| (ip, server.name)).collect()
}

/// Returns the servers in this agent's gossip, by IP address. If several servers have had an address,
/// the live one takes precedence.
async fn gossip_servers(shutdown: &Shutdown<'_>) -> BTreeMap<IpAddr, Member> {
    let mut servers = shutdown.local.agent.servers().await.unwrap_or_default();
    // With ACLs and no token, the API returns an empty list, so query gossip directly.
    if servers.is_empty()
        && let Some(ip) = shutdown.state.advertise
    {
        let own_serf_address = SocketAddr::new(ip, shutdown.context.config.serf_port());
        servers = gossip::members(shutdown.context, own_serf_address)
            .await
            .unwrap_or_default();
    }
    servers.sort_by_key(|server| (server.is_alive(), !server.has_left()));
    servers
        .into_iter()
        .filter_map(|server| Some((server.ip()?, server)))
        .collect()
}

/// Queries each server for its own entry in the WAN pool. A server's own entry shows its leave half
/// a second earlier than its peers' member lists do.
async fn wan_members_from_gossip(context: &Context, servers: &ServerAddrs) -> Vec<Member> {
    let (setting, default) = ports::SERF_WAN;
    let port = context.config.agent().number(setting);
    let Ok(port) = port.map_or(Ok(default), u16::try_from) else {
        return Vec::new();
    };
    let queries = servers.iter().map(async |server| {
        let wan_address = SocketAddr::new(server.ip(), port);
        let mut members = gossip::members(context, wan_address)
            .await
            .unwrap_or_default();
        members.retain(|member| member.ip() == Some(wan_address.ip()) && member.port == port);
        members
    });
    join_all(queries).await.concat()
}
