//! Discovers and joins servers while the agent is disconnected from the cluster.
//!
//! Consul resolves `retry_join` only at startup (hashicorp/consul#3902). Without this search, a
//! client would stay disconnected after all servers change their addresses, and so would a server
//! that found no peers when it started.

use super::Monitor;
use crate::lifecycle::cluster::marker;
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::{classify_leader_result, is_leaving};
use crate::lifecycle::peers::{Search, hints};
use crate::lifecycle::rejoin::{announce_left_if_pruned, exclude_other_clusters, join};
use crate::lifecycle::wiring;
use convene_consul::quorum::bootstrap_expect;
use convene_kubernetes::stateful_set::ordinals;
use convene_report::Reason;
use convene_report::metrics::METRICS;
use convene_rules::monitor::certificate::servers_have_leader;
use convene_rules::monitor::restart_cause::RestartCause;
use convene_rules::monitor::{AfterSearch, after_search};
use futures_util::future::join_all;
use tracing::{info, warn};

impl Monitor {
    /// Runs one search: discovers the servers, and then joins them, waits, or requests a restart.
    pub(super) async fn search(&self, context: &Context) {
        let config = &context.config;
        if let Some(restart_cause) = bootstrap_expect_changed(context).await {
            return self.state().request_restart(restart_cause);
        }
        // Search only if the `/joined` probe fails, or if the catalog does not list this client.
        let probe_failure = self.state().joined().err();
        let Some(failure) = probe_failure.or(self.state().agent.catalog_failure().cloned()) else {
            return;
        };
        let waited_s = self.state().agent.disconnected_for().as_secs();
        warn!(reason = %failure.reason, waited_s, "{failure}; searching for servers");
        let mut discovery = Search::new(context)
            .with_state(Some(&context.state()))
            .discover(&context.own_addresses())
            .await;
        exclude_other_clusters(context, &mut discovery).await;
        // Query again, with a long timeout: an election may have finished in the meantime, and a
        // client whose servers are merely slow is not disconnected.
        let leader_result = context.consul.leader_with_long_timeout().await;
        // `Some(true)` if any server reports a leader, and `None` if no server is in a cluster.
        let peers_report_leader = discovery
            .peers_with_cluster()
            .map(|(_, view)| view.leader.is_some())
            .max();
        let cluster_has_leader = servers_have_leader(
            config.agent(),
            leader_result.as_ref().err(),
            peers_report_leader,
        );
        let next_step = after_search(
            &self.state(),
            classify_leader_result(&leader_result),
            cluster_has_leader,
        );
        if next_step == AfterSearch::Restart {
            self.state()
                .request_restart(RestartCause::ClientDisconnected);
            // With auto-repair, the restart makes a join unnecessary. Without it, the agent keeps
            // running, so continue: another join is its only chance.
            if self.state().auto_repair.is_enabled() {
                return;
            }
        }
        if next_step == AfterSearch::Wait || is_leaving(&context.consul).await {
            return self.state().record_search(cluster_has_leader, false);
        }
        announce_left_if_pruned(context, &discovery).await;
        let addresses = discovery.join_addresses(config.serf_port());
        let mut has_joined = false;
        // Join every address instead of stopping at the first success, which may come from a
        // Service that routes back to this server.
        let joins = addresses
            .iter()
            .map(|address| join(&context.consul, address));
        for result in join_all(joins).await {
            match result {
                Some(Ok(())) => {
                    METRICS.joins.inc();
                    has_joined = true;
                }
                Some(Err(error)) if config.is_client() && error.is_serf_shut_down() => {
                    self.state().request_restart(RestartCause::GossipShutDown);
                }
                _ => {}
            }
        }
        if has_joined {
            info!("joined the servers");
        }
        self.state().record_search(cluster_has_leader, has_joined);
        let cause = match leader_result {
            Ok(Some(_)) => None,
            _ => wiring::diagnose(config, &discovery, &context.state()).await,
        };
        let failures = [hints(&discovery, config), discovery.failures].concat();
        let failures = failures.join("; ");
        if let Some(cause) = cause {
            // Include the `failures` field only for `NoServerFound`, so that this reason has the
            // same fields here as in the warning below.
            let failures = (cause.reason == Reason::NoServerFound).then_some(failures);
            warn!(reason = %cause.reason, failures, "{cause}");
        } else if addresses.is_empty() {
            warn!(
                reason = %Reason::NoServerFound, failures,
                "found no server to join; will retry"
            );
        }
    }
}

/// Returns a restart cause if the StatefulSet was scaled before a cluster had formed, in which case
/// the agent needs a new `bootstrap_expect`.
async fn bootstrap_expect_changed(context: &Context) -> Option<RestartCause> {
    let state = context.state();
    if state.in_cluster {
        return None;
    }
    let old = state.bootstrap_expect?;
    if marker::read(context)
        .await
        .ok()?
        .is_some_and(|marker| marker.formed)
    {
        return None;
    }
    let replicas = ordinals(&context.stateful_set().await.ok()??).len();
    let new = bootstrap_expect(context.config.expect(), replicas.try_into().ok())?;
    (new != old).then_some(RestartCause::ExpectChanged { old, new })
}
