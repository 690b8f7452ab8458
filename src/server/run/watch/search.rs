//! The search for servers, while the agent sees no leader.

use super::REJOIN_AFTER;
use crate::server::cluster::marker::Marker;
use crate::server::context::Context;
use crate::server::peers::discover;
use crate::server::rejoin::is_leaving;
use crate::server::run::restart_cause::RestartCause;
use crate::settings::Role;
use crate::volume::State;
use convene_consul::quorum::bootstrap_expect;
use convene_consul::rpc::connect;
use convene_kubernetes::stateful_set::ordinals;
use convene_report::metrics::METRICS;
use convene_report::{Failure, Reason, chain};
use futures_util::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::Instant;
use tracing::{info, warn};

/// How long a server may take to elect itself, if its cluster has no other server. With Consul's
/// default settings, it takes about 7 s.
const LONE_ELECTION: Duration = Duration::from_secs(15);
/// The longest pause between two searches by a client. This pause is long, since thousands of
/// clients may search at once.
const CLIENT_MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The longest pause between two searches by a server. This pause is short, since there may be no
/// cluster without this server.
const SERVER_MAX_BACKOFF: Duration = Duration::from_secs(10);
/// convene restarts a client's agent if it has joined a server, and still sees no leader after this
/// time. This is needed if a server has returned at another address under its old name: Consul's
/// gossip can reject that server as a name conflict until the client restarts.
const LEADER_AFTER_JOIN_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Search {
    since: Instant,
    next: Instant,
    pause: Duration,
    /// When the agent first joined a server by this search.
    joined: Option<Instant>,
}

impl Search {
    pub(super) fn new(role: Role) -> Self {
        // Spread the clients' searches over some time, since all of them may lose their servers at
        // the same moment.
        let random = RandomState::new().hash_one(()) % 1000;
        let spread = CLIENT_MAX_BACKOFF.mul_f64(if role == Role::Client {
            random as f64 / 3000.0
        } else {
            0.0
        });
        let now = Instant::now();
        Self {
            since: now,
            next: now + REJOIN_AFTER + spread,
            pause: REJOIN_AFTER,
            joined: None,
        }
    }

    /// Makes the agent join servers, if the pause after the last search is over. Asks for a
    /// restart if nothing else can help.
    pub(super) async fn run_if_due(
        &mut self,
        context: &Context,
        state: &State,
        obstacle: &Failure,
    ) -> Option<RestartCause> {
        if Instant::now() < self.next {
            return None;
        }
        self.next = Instant::now() + self.pause;
        let longest = if context.config.role == Role::Client {
            CLIENT_MAX_BACKOFF
        } else {
            SERVER_MAX_BACKOFF
        };
        self.pause = (self.pause * 2).min(longest);
        let waited_s = self.since.elapsed().as_secs();
        if let Some(restart) = bootstrap_expect_changed(context).await {
            return Some(restart);
        }
        if self.since.elapsed() < LONE_ELECTION && is_alone(context, state).await {
            return None;
        }
        warn!(reason = %obstacle.reason, waited_s, "{obstacle}; searching for servers");
        let own = context.own_addresses();
        let discovery = discover(&context.config, context.kube.as_ref(), &own).await;
        let is_led = discovery
            .in_cluster()
            .any(|(_, view)| view.leader.is_some());
        // Servers that reject the client's certificate do not tell convene about their leader.
        let is_led =
            is_led || self.joined.is_some() && context.config.agent_client.is_rejected().await;
        let joined_for = self.joined.map(|joined| joined.elapsed());
        if must_restart(context.config.role, obstacle.reason, joined_for, is_led) {
            return Some(RestartCause::ClientSeesNoLeader { waited_s });
        }
        if is_leaving(&context.config.agent_client).await {
            return None;
        }
        let addresses = discovery.join_addresses(&context.config);
        if addresses.is_empty() {
            let failures = [discovery.hints(&context.config), discovery.failures].concat();
            warn!(
                reason = %Reason::NoServerFound, failures = failures.join("; "),
                "found no server to join; searching again later"
            );
        }
        self.join(context, addresses).await
    }

    /// Joins all addresses and not only the first: an address may be a Service that leads back to
    /// this server.
    async fn join(&mut self, context: &Context, addresses: Vec<String>) -> Option<RestartCause> {
        for address in without_silent(addresses).await {
            match context.config.agent_client.join(&address).await {
                Ok(()) => {
                    info!(address, "joined a server");
                    METRICS.joins.inc();
                    self.joined.get_or_insert_with(Instant::now);
                }
                Err(error)
                    if context.config.role == Role::Client && error.is_about_ended_gossip() =>
                {
                    return Some(RestartCause::GossipEnded);
                }
                Err(error) if error.is_about_missing_key() => warn!(
                    reason = %Reason::GossipKeyDiffers, address, error = chain(&error),
                    "could not join a server, since only one of the two has a gossip key. An agent \
                     keeps an earlier key in serf/*.keyring: see \
                     docs/runbook.md#a-gossip-key-on-some-servers"
                ),
                Err(error) if error.is_about_encryption() => warn!(
                    reason = %Reason::GossipKeyDiffers, address, error = chain(&error),
                    "could not join a server, since the two have different gossip keys: install \
                     this agent's key on that server with `consul keyring -install`"
                ),
                Err(error) => info!(address, error = chain(&error), "could not join a server"),
            }
        }
        None
    }
}

/// Drops the addresses at which a connection hangs, as at that of a deleted Pod. The agent makes
/// one join at a time, and each of these would hold up the next for 10 s.
async fn without_silent(addresses: Vec<String>) -> Vec<String> {
    let checked = addresses.into_iter().map(async |address| {
        if let Ok(socket) = address.parse()
            && let Err(ErrorKind::TimedOut) = connect(socket).await
        {
            info!(address, "did not join a server, since it does not answer");
            return None;
        }
        Some(address)
    });
    join_all(checked).await.into_iter().flatten().collect()
}

/// Whether this server is the only one of its cluster.
async fn is_alone(context: &Context, state: &State) -> bool {
    let own = context.config.own_server_ports(state.advertise);
    let peers = context
        .config
        .agent_client
        .raft_peers()
        .await
        .unwrap_or_default();
    let is_server = context.config.role == Role::Server;
    is_server && !peers.is_empty() && peers.iter().all(|peer| own.contains(peer))
}

/// Whether a client joined servers long ago, and does not see their leader. Without a leader, a
/// restart would not help. Nor would it help a client that sees the leader and can join.
fn must_restart(
    role: Role,
    obstacle: Reason,
    joined_for: Option<Duration>,
    servers_have_leader: bool,
) -> bool {
    role == Role::Client
        && obstacle != Reason::NotAMember
        && servers_have_leader
        && joined_for.is_some_and(|joined| joined >= LEADER_AFTER_JOIN_TIMEOUT)
}

/// Asks for a restart if the StatefulSet was scaled before a cluster had formed: the agent then
/// needs a new `bootstrap_expect`.
async fn bootstrap_expect_changed(context: &Context) -> Option<RestartCause> {
    // The cluster may have formed since the start.
    let state = context.state();
    let old = state.bootstrap_expect.filter(|_| !state.in_cluster)?;
    let (kube, stateful_set) = context.stateful_set_api()?;
    let expect = match Marker::read(kube, stateful_set).await {
        Ok(Some(marker)) if marker.formed => return None,
        Ok(_) => kube
            .get::<StatefulSet>(stateful_set)
            .await
            .ok()
            .flatten()
            .map(|found| ordinals(&found).1),
        Err(_) => None,
    };
    let new = bootstrap_expect(context.config.expect, Some(expect?));
    new.filter(|new| *new != old)
        .map(|new| RestartCause::ExpectChanged { old, new })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_restarts_only_if_that_can_help() {
        const LONG: Duration = LEADER_AFTER_JOIN_TIMEOUT;
        use Reason::{NoLeader, NotAMember};
        for (role, obstacle, joined_for, servers_have_leader, expected) in [
            (Role::Client, NoLeader, Some(LONG), true, true),
            (Role::Client, NoLeader, Some(LONG * 100), false, false),
            (Role::Client, NoLeader, Some(LONG / 2), true, false),
            (Role::Client, NoLeader, None, true, false),
            (Role::Client, NotAMember, Some(LONG), true, false),
            (Role::Server, NoLeader, Some(LONG), true, false),
        ] {
            assert_eq!(
                must_restart(role, obstacle, joined_for, servers_have_leader),
                expected,
                "{role:?} {obstacle} {joined_for:?}"
            );
        }
    }
}
