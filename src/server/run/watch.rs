//! What convene does while the agent runs: records that the server is ready, and makes the agent
//! join servers again if it has lost the leader.
//!
//! Consul resolves `retry_join` only when it starts (hashicorp/consul#3902). So without convene, a
//! client would be lost if all servers got new addresses. A server that found no other server at
//! its start would be lost too.
//!
//! A client can also lose the cluster without a sign. If the last client of its name did not leave,
//! the servers take the new one for a second agent with that name, and the new one ends its gossip.
//! It still reaches the leader, but Consul's clients find no service of its node.

mod search;

use crate::server::cluster::confirm::{confirm_ready, save_cluster};
use crate::server::cluster::record;
use crate::server::context::Context;
use crate::server::peers::service_by_api;
use crate::server::ready::{joined, ready};
use crate::server::rejoin::join_running_servers;
use crate::server::run::restart_cause::RestartCause;
use crate::settings::{Advertise, Config, Role};
use crate::volume::{START_NOW, State};
use convene_report::metrics::METRICS;
use convene_report::{Failure, Reason, chain};
use search::Search;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

const UNREADY_POLL_INTERVAL: Duration = Duration::from_millis(250);
const READY_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often to save the state of the cluster on the volume and in the cluster marker.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// How often to look for a new address of this server's own Service.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait without a leader before convene searches for servers. An election takes one or
/// two seconds.
const REJOIN_AFTER: Duration = Duration::from_secs(5);
/// How long to wait if convene could not record that the server is ready.
const CONFIRM_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a server joins the others again while the leader does not list it as a voter at its
/// address. Unless the old address has left, the other servers accept a new one only 30 s after
/// the failure. Then a join tells them at once, while gossip can take another minute.
const REINTRODUCE_INTERVAL: Duration = Duration::from_secs(5);
/// How often a client asks whether the servers list it as alive. Only the leader answers, and
/// thousands of clients may ask.
const ALIVE_INTERVAL: Duration = Duration::from_secs(60);
/// How often a client asks while the servers do not list it as alive.
const NOT_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// An agent that runs, and what convene has last seen of it.
struct Watch<'a> {
    context: &'a Context,
    /// The state file at the agent's start.
    state: State,
    /// When convene began to prepare the agent's start.
    begun: Instant,
    /// Whether the agent has joined a cluster with a leader.
    has_joined: bool,
    alive_check: AliveCheck,
    failed_calls: FailedCalls,
    /// The search for servers, while the agent has lost the cluster.
    search: Option<Search>,
    /// Whether it is recorded that the server is ready.
    is_confirmed: bool,
    /// When the server last joined the others again.
    introduced: Instant,
    /// When the state of the cluster was last saved.
    saved: Instant,
    /// When convene last looked for a new address of this server's Service, and what it found.
    address_asked: Instant,
    new_address: Option<IpAddr>,
}

/// How far a server is from being recorded as ready.
enum Readiness {
    Confirmed,
    /// The leader knows the server, which only has to apply its log.
    CatchingUp,
    /// The leader may not know the server's address yet.
    Pending,
}

/// The last answer to the question whether the servers list this client as alive.
struct AliveCheck {
    asked: Instant,
    answer: Result<(), Failure>,
}

/// Why convene cannot ask the agent. An agent that refuses connections may still be starting, and
/// then fail in another way, for example since it demands a certificate.
struct FailedCalls {
    is_refused: bool,
    since: Instant,
    is_told: bool,
}

/// Watches the agent until it must be restarted, and returns why. `begun` is the time at which
/// convene began to prepare the agent's start. A client that has lost the cluster is restarted only
/// if it has run for `min_run`.
pub async fn watch(context: &Context, begun: Instant, min_run: Duration) -> RestartCause {
    let mut watch = Watch::new(context, begun);
    for (step, seconds) in &watch.state.last_restart {
        METRICS.set_restart_step(step, *seconds);
    }
    loop {
        watch.pause().await;
        if watch.state.server {
            context.add_to_service().await;
        }
        if let Some(restart) = watch.check_address().await {
            return restart;
        }
        if let Err(obstacle) = watch.check_joined().await {
            match watch.rejoin(&obstacle).await {
                Some(restart) if may_restart(restart, begun.elapsed(), min_run) => {
                    return restart;
                }
                _ => continue,
            }
        }
        watch.search = None;
        if watch.is_confirmed {
            watch.save().await;
        } else {
            watch.confirm().await;
        }
    }
}

impl<'a> Watch<'a> {
    fn new(context: &'a Context, begun: Instant) -> Self {
        let now = Instant::now();
        Self {
            context,
            state: context.state(),
            begun,
            has_joined: false,
            alive_check: AliveCheck::new(),
            failed_calls: FailedCalls::new(true),
            search: None,
            is_confirmed: false,
            introduced: now,
            saved: now,
            address_asked: now,
            new_address: None,
        }
    }

    async fn pause(&self) {
        let is_ready = self.is_confirmed && self.has_joined;
        // A client that knows no server logs an error for each question.
        let is_lost_client = self.context.config.role == Role::Client && self.search.is_some();
        let interval = if is_ready || is_lost_client {
            READY_POLL_INTERVAL
        } else {
            UNREADY_POLL_INTERVAL
        };
        sleep(interval).await;
    }

    /// Asks for a restart if this server's own Service was created again with another address. One
    /// answer is not enough: somebody may just be creating it.
    async fn check_address(&mut self) -> Option<RestartCause> {
        if self.address_asked.elapsed() < ADDRESS_INTERVAL {
            return None;
        }
        self.address_asked = Instant::now();
        let before = self.new_address;
        self.new_address = new_address(self.context, &self.state).await;
        self.new_address
            .filter(|ip| before == Some(*ip))
            .map(RestartCause::AddressChanged)
    }

    /// Fails if the agent sees no leader, or if the servers do not list this client.
    async fn check_joined(&mut self) -> Result<(), Failure> {
        let joined = joined(&self.context.config.agent_client).await;
        self.has_joined = joined.is_ok();
        joined?;
        match self.context.config.role {
            Role::Client => self.alive_check.check(self.context).await,
            Role::Server => Ok(()),
        }
    }

    /// Makes an agent join servers that has lost the cluster. Asks for a restart if nothing else
    /// can help.
    async fn rejoin(&mut self, obstacle: &Failure) -> Option<RestartCause> {
        // An agent that convene cannot ask may well have joined. It could not be told to join
        // either.
        if obstacle.reason == Reason::AgentUnavailable
            && let Err(error) = self.context.config.agent_client.leader().await
            && error.says_nothing_of_cluster()
        {
            if self.failed_calls.must_tell(error.is_refused()) {
                warn!(
                    reason = %obstacle.reason,
                    "cannot see whether the agent has joined: {obstacle}"
                );
            }
            return None;
        }
        let role = self.context.config.role;
        let search = self.search.get_or_insert_with(|| Search::new(role));
        search.run_if_due(self.context, &self.state, obstacle).await
    }

    /// Records that the server is ready, if it is.
    async fn confirm(&mut self) {
        match confirm(self.context, &self.state).await {
            Readiness::Confirmed => {
                self.is_confirmed = true;
                METRICS.set_restart_step("start", self.begun.elapsed().as_secs_f64());
            }
            Readiness::Pending if self.introduced.elapsed() >= REINTRODUCE_INTERVAL => {
                self.introduced = Instant::now();
                join_running_servers(self.context).await;
            }
            Readiness::Pending | Readiness::CatchingUp => {}
        }
    }

    /// Saves the state of the cluster from time to time.
    async fn save(&mut self) {
        if self.saved.elapsed() < SAVE_INTERVAL {
            return;
        }
        self.saved = Instant::now();
        // Somebody may have created this file when the wait had just ended.
        let _ = self.context.data.delete_file(START_NOW);
        if let Err(failure) = save_cluster(self.context).await.map_err(Failure::from) {
            info!(reason = %failure.reason, "could not save the state of the cluster: {failure}");
        }
    }
}

/// Returns the address of this server's own Service, if the server advertises another one. A
/// missing Service or a failed call is no new address.
async fn new_address(context: &Context, state: &State) -> Option<IpAddr> {
    let (config, kube) = (&context.config, context.kube.as_ref()?);
    let old = state.advertise.filter(|_| state.outlives_pod)?;
    if config.ordinal.is_none() || config.advertise != Advertise::Auto {
        return None;
    }
    let service = service_by_api(config, kube, &config.pod_name).await.ok()?;
    let known = service.problem.is_some() || service.addresses.contains(&old);
    service.addresses.first().copied().filter(|_| !known)
}

/// Records that the server is ready, if it is.
async fn confirm(context: &Context, state: &State) -> Readiness {
    if context.config.role == Role::Client {
        return Readiness::Confirmed;
    }
    let line = match ready(&context.config, Some(state), Some(&context.data)).await {
        Ok(line) => line,
        Err(failure) if failure.reason == Reason::NotCaughtUp => return Readiness::CatchingUp,
        Err(_) => return Readiness::Pending,
    };
    match confirm_ready(context).await {
        Ok(()) => info!(reason = %Reason::Ready, "{line}"),
        // Do not try again, since a full volume can stay full for a long time.
        Err(record::Error::Volume(error) | record::Error::Archive(error)) => warn!(
            reason = %Reason::VolumeNotWritable,
            "{line}, but could not save this: {}",
            chain(&error)
        ),
        Err(record::Error::Kubernetes(why)) => {
            if context.may_log() {
                info!(
                    "the server is ready, but convene could not record this yet: {why}; \
                     trying again"
                );
            }
            sleep(CONFIRM_RETRY_INTERVAL).await;
            return Readiness::Pending;
        }
    }
    Readiness::Confirmed
}

/// Whether to restart an agent that has run for the time `ran`. If the restarts of a client do not
/// help, they become rare.
fn may_restart(restart: RestartCause, ran: Duration, min_run: Duration) -> bool {
    !matches!(
        restart,
        RestartCause::ClientSeesNoLeader { .. } | RestartCause::GossipEnded
    ) || ran >= min_run
}

impl FailedCalls {
    fn new(is_refused: bool) -> Self {
        Self {
            is_refused,
            since: Instant::now(),
            is_told: false,
        }
    }

    /// Whether to log the failure now: once, as soon as it has lasted for some time.
    fn must_tell(&mut self, is_refused: bool) -> bool {
        if self.is_refused != is_refused {
            *self = Self::new(is_refused);
        }
        self.since.elapsed() >= REJOIN_AFTER && !std::mem::replace(&mut self.is_told, true)
    }
}

impl AliveCheck {
    fn new() -> Self {
        Self {
            asked: Instant::now(),
            answer: Ok(()),
        }
    }

    /// Fails if the servers do not list this client as alive. Asks them only from time to time, and
    /// repeats the last answer meanwhile. Without a leader or `node:read`, the answer is unknown,
    /// and this succeeds.
    async fn check(&mut self, context: &Context) -> Result<(), Failure> {
        let interval = match self.answer {
            Ok(()) => ALIVE_INTERVAL,
            Err(_) => NOT_ALIVE_INTERVAL,
        };
        if self.asked.elapsed() >= interval {
            self.asked = Instant::now();
            let Config {
                agent_client,
                node_name,
                ..
            } = &context.config;
            self.answer = match agent_client.lists_as_alive(node_name).await {
                Ok(Some(false)) => Err(Failure::new(
                    Reason::NotAMember,
                    format!(
                        "the servers do not list {node_name} as alive, although its agent runs"
                    ),
                )),
                _ => Ok(()),
            };
        }
        self.answer.clone()
    }
}
