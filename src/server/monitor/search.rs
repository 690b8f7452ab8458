//! The search for servers, while the agent has lost the cluster.
//!
//! Consul resolves `retry_join` only when it starts (hashicorp/consul#3902). So without convene, a
//! client would be lost if all servers got new addresses. A server that found no other server at
//! its start would be lost too.

use super::Monitor;
use super::history::Condition;
use super::restart_cause::RestartCause;
use super::rules::{self, AfterSearch};
use crate::server::cluster::marker::Marker;
use crate::server::context::Context;
use crate::server::observe::{answer_of, is_leaving};
use crate::server::peers::discover;
use crate::server::rejoin::join;
use crate::settings::Role;
use convene_consul::quorum::bootstrap_expect;
use convene_kubernetes::stateful_set::ordinals;
use convene_report::Reason;
use convene_report::metrics::METRICS;
use futures_util::future::join_all;
use tracing::warn;

impl Monitor {
    pub(super) async fn search(&self) {
        let Context { config, kube, .. } = &*self.context;
        if let Some(restart) = bootstrap_expect_changed(&self.context).await {
            return self.want_restart(restart);
        }
        let not_joined = rules::joined(&self.history()).err();
        let Some(obstacle) = not_joined.or(self.history().not_a_member.clone()) else {
            return;
        };
        let waited_s = self.history().lasted(Condition::Lost).as_secs();
        warn!(reason = %obstacle.reason, waited_s, "{obstacle}; searching for servers");
        let discovery = discover(config, kube, &self.context.own_addresses()).await;
        // The servers may have elected by now. And a client with slow servers has not lost them.
        let leader = config.agent_client.leader_patiently().await;
        let are_led = match &leader {
            // Servers that reject the client's certificate do not tell convene about their leader.
            Err(error) if error.is_about_closed_connection() => Some(true),
            _ => discovery
                .in_cluster()
                .map(|(_, view)| view.leader.is_some())
                .max(),
        };
        let next = rules::after_search(&self.history(), answer_of(&leader), are_led);
        match next {
            AfterSearch::Restart => return self.want_restart(RestartCause::ClientSeesNoLeader),
            AfterSearch::Join if !is_leaving(&config.agent_client).await => {}
            AfterSearch::Join | AfterSearch::Wait => return,
        }
        let addresses = discovery.join_addresses(config);
        if addresses.is_empty() {
            let failures = [discovery.hints(config), discovery.failures].concat();
            warn!(
                reason = %Reason::NoServerFound, failures = failures.join("; "),
                "found no server to join; searching again later"
            );
        }
        // All addresses count, since one may be a Service that leads back to this server.
        for result in join_all(addresses.iter().map(|it| join(&config.agent_client, it))).await {
            match result {
                Some(Ok(())) => {
                    METRICS.joins.inc();
                    let history = &mut *self.history();
                    history.joined_at.get_or_insert(history.now);
                }
                Some(Err(error))
                    if config.role == Role::Client && error.is_about_ended_gossip() =>
                {
                    self.want_restart(RestartCause::GossipEnded);
                }
                _ => {}
            }
        }
    }
}

/// Asks for a restart if the StatefulSet was scaled before a cluster had formed: the agent then
/// needs a new `bootstrap_expect`.
async fn bootstrap_expect_changed(context: &Context) -> Option<RestartCause> {
    let state = context.state();
    let old = state.bootstrap_expect.filter(|_| !state.in_cluster)?;
    if Marker::read(context)
        .await
        .ok()?
        .is_some_and(|marker| marker.formed)
    {
        return None;
    }
    let (_, replicas) = ordinals(&context.stateful_set().await.ok()??);
    let new = bootstrap_expect(context.config.expect, Some(replicas))?;
    (new != old).then_some(RestartCause::ExpectChanged { old, new })
}
