//! Shuts a server down: finds out why it stops, does the steps before its agent stops, and writes
//! one Event about these steps.
//!
//! A server that **leaves** is removed from the Raft peers, so the quorum gets smaller. A server
//! that **stays** keeps its vote while it is away. Two decisions say which of the two happens:
//!
//! 1. [`cause::plan`] chooses a plan by the cause of the stop. Its module has the table.
//! 2. If the plan is to leave, [`leave::rules`] watches the other servers. The server stays after
//!    all if the leave would harm the cluster.
//!
//! The agent stops in any case. Before a restart or a leave, the server takes the **restart lock**,
//! a Lease that lets one server go at a time. Without Kubernetes' rights, there is no lock.
//!
//! Clients need neither decision: see `by_itself`.

mod by_itself;
pub mod cause;
pub mod leadership;
#[doc(hidden)]
pub mod leave;
pub mod other_voters;
mod restart;
mod steps;

use crate::server::cluster::confirm::keep_votes;
use crate::server::cluster::record::remember;
use crate::server::cluster::remove::external_voters;
use crate::server::context::Context;
use crate::settings::Role;
use crate::settings::args::{Leave, ShutdownArgs};
use crate::volume::State;
use cause::{Cause, Plan, how_to_leave, plan, why_stay};
use convene_consul::{AgentClient, Error, RaftServer};
use convene_kubernetes::events::EventType;
use convene_report::{Failure, Reason};
use k8s_openapi::api::core::v1::Pod;
use leave::HasLeft;
use nix::sys::signal::Signal;
use other_voters::other_voters;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

/// How long an agent may take to stop, if it does not leave the cluster. An agent can hang while it
/// copies its log to a server that does not answer, and still sends heartbeats meanwhile. So
/// convene then kills the agent, which does not harm its data.
pub const KILL_AFTER: Duration = Duration::from_secs(3);
/// The part of the grace period that is reserved for stopping the agent, and for the last Event and
/// log line.
const STOP_RESERVE: Duration = Duration::from_secs(5);
/// How long the Kubernetes API may fail before convene continues without the restart lock.
const KUBERNETES_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server waits for others if its node may be shutting down, or all servers may be
/// stopping.
const QUICK_TIMEOUT: Duration = Duration::from_secs(2);
/// The part of the grace period that is reserved for leaving the cluster.
const LEAVE_RESERVE: Duration = Duration::from_secs(10);
/// How long to wait for other servers while there is no leader: the quorum is lost anyway then.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What has begun a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    /// `convene run` has received this signal.
    Signal(Signal),
    /// `convene run` has found that the server's own Service has another address.
    AddressChanged,
    /// `convene leave` runs as a preStop hook. kubelet stops the agent afterwards.
    PreStop,
}

impl Trigger {
    /// The signal with which convene would stop the agent. `None` if kubelet stops it.
    fn signal(self) -> Option<Signal> {
        match self {
            Self::Signal(signal) => Some(signal),
            Self::AddressChanged => Some(Signal::SIGTERM),
            Self::PreStop => None,
        }
    }
}

/// The result of the steps before the agent stops, and how to stop the agent.
#[derive(Debug)]
pub struct Outcome {
    /// The signal that stops the agent.
    pub signal: Signal,
    /// How long the agent may take to stop after the signal.
    pub kill_after: Duration,
    /// An error if the server had to leave the cluster, but could not.
    pub result: Result<(), Failure>,
    /// Set if the agent exited in the middle of its leave. A new agent can complete the leave if it
    /// answers before this time.
    pub complete_before: Option<Instant>,
}

struct Shutdown<'a> {
    context: &'a Context,
    cause: Cause,
    agent: AgentClient,
    state: State,
    /// The addresses of this server's server port.
    own: BTreeSet<SocketAddr>,
    /// With [`Cause::Replaced`], the voters outside of this StatefulSet. Otherwise empty.
    external_voters: BTreeSet<SocketAddr>,
    begun: Instant,
    grace_period: Duration,
    left: HasLeft,
    /// Whether ACLs have refused a transfer of leadership. Then no other one is tried.
    is_transfer_denied: bool,
    /// What each step did. The last Event reports these texts.
    steps: Vec<String>,
    /// How long each step took, in seconds, for the metrics.
    durations: BTreeMap<String, f64>,
}

/// Does all steps before the agent stops. Then the caller sends the agent a signal, or kubelet
/// does.
pub async fn shut_down(
    context: &Context,
    args: &ShutdownArgs,
    begun: Instant,
    trigger: Trigger,
) -> Outcome {
    let signal = trigger.signal();
    // These agents leave the cluster by themselves, so they need none of the steps below.
    if context.config.role == Role::Client
        || signal.is_some_and(|signal| context.config.leaves_on(signal))
    {
        let signal = signal.unwrap_or(Signal::SIGTERM);
        let until = begun + args.grace_period.saturating_sub(STOP_RESERVE);
        by_itself::leave_before_signal(context, signal, until).await;
        return Outcome {
            signal,
            kill_after: until.saturating_duration_since(Instant::now()),
            result: Ok(()),
            complete_before: None,
        };
    }
    let mut stop = match trigger {
        Trigger::AddressChanged => Cause::AddressChanged.into(),
        Trigger::Signal(_) | Trigger::PreStop => {
            cause::find_cause(context, begun + KUBERNETES_TIMEOUT).await
        }
    };
    let agent = context.agent_client().await;
    let state = context.state();
    let own = context.config.own_server_ports(state.advertise);
    let external_voters = healthy_external_voters(context, &agent, &own, stop.cause, &state).await;
    if !external_voters.is_empty() {
        stop.cause = Cause::Replaced;
    }
    let leave = stop.leave_override.unwrap_or(args.leave);
    let plan = plan(stop.cause, leave, state.outlives_pod);
    info!(cause = ?stop.cause, ?plan, "shutting down: {}", stop.cause);
    if trigger == Trigger::PreStop && stop.cause == Cause::NoAccess && leave == Leave::Auto {
        info!(
            reason = %Reason::KubernetesForbidden,
            "convene may not read this Pod, so it cannot tell a command by hand from the preStop \
             hook. It acts as if the Pod were being deleted"
        );
    }
    let mut shutdown = Shutdown {
        agent,
        own,
        external_voters,
        context,
        cause: stop.cause,
        state,
        begun,
        grace_period: stop.grace_period.unwrap_or(args.grace_period),
        left: HasLeft::No,
        is_transfer_denied: false,
        steps: Vec::new(),
        durations: BTreeMap::new(),
    };
    let (reason, result) = match plan {
        Plan::Stop => {
            // The other servers may keep running, for example if only this node shuts down. So a
            // transfer of leadership is worth a short wait.
            shutdown.transfer_leadership_quickly().await;
            (Reason::Stopping, Ok(()))
        }
        Plan::Restart => {
            // Autopilot must not remove this server while it is away. In a new cluster, convene may
            // have lacked the token to turn that cleanup off so far.
            if shutdown.state.keeps_dead_servers {
                let _ = timeout(POLL_INTERVAL * 2, keep_votes(&shutdown.agent)).await;
            }
            shutdown.restart().await;
            (Reason::Restarting, Ok(()))
        }
        Plan::Leave => match shutdown.leave(leave).await {
            Ok(reason) => (reason, Ok(())),
            Err(failure) => (failure.reason, Err(failure)),
        },
    };
    let type_ = match &result {
        Ok(()) => EventType::Normal,
        Err(failure) => {
            shutdown.steps.push(failure.message.clone());
            EventType::Warning
        }
    };
    shutdown.report(trigger, type_, reason).await;
    // A person who types `convene leave` expects a leave.
    if trigger == Trigger::PreStop && (plan != Plan::Leave || reason == Reason::Restarting) {
        let fix = how_to_leave(stop.leave_override);
        info!(
            fix,
            "this server stays in the cluster, since {}",
            why_stay(stop.cause, leave, plan)
        );
    }
    let is_broken_off = shutdown.left == HasLeft::BrokenOff;
    Outcome {
        // SIGINT could make the agent leave.
        signal: Signal::SIGTERM,
        kill_after: KILL_AFTER,
        result,
        complete_before: is_broken_off.then(|| shutdown.last_moment(LEAVE_RESERVE)),
    }
}

/// If this whole StatefulSet stops, returns the voters outside of it that continue the cluster.
/// Empty if there are none, if they see no leader, or if they need no server to leave.
async fn healthy_external_voters(
    context: &Context,
    agent: &AgentClient,
    own: &BTreeSet<SocketAddr>,
    cause: Cause,
    state: &State,
) -> BTreeSet<SocketAddr> {
    // `kubectl delete -k` deletes the Role first. This server had its rights when it started, if
    // its volume knows a cluster marker.
    let role_was_deleted = cause == Cause::NoAccess && state.marker_id.is_some();
    if cause != Cause::TornDown && !role_was_deleted {
        return BTreeSet::new();
    }
    let until_healthy = async {
        let voters = external_voters(context, agent).await;
        let voters: BTreeSet<SocketAddr> = voters.iter().filter_map(RaftServer::socket).collect();
        while !voters.is_empty() && !other_voters(agent, own).await.go_on(&voters) {
            sleep(POLL_INTERVAL).await;
        }
        voters
    };
    timeout(QUICK_TIMEOUT, until_healthy)
        .await
        .unwrap_or_default()
}

impl Shutdown<'_> {
    /// Repeats a query until this server's agent answers. Without a leader, that can take long.
    async fn ask_agent<T>(
        &self,
        until: Instant,
        ask: impl AsyncFn(&AgentClient) -> Result<T, Error>,
    ) -> Result<T, Error> {
        loop {
            match ask(&self.agent).await {
                Err(error) if error.is_silent() && Instant::now() < until => {
                    sleep(POLL_INTERVAL).await;
                }
                answer => return answer,
            }
        }
    }

    /// The time at which only `reserve` is left of the grace period.
    fn last_moment(&self, reserve: Duration) -> Instant {
        self.begun + self.grace_period.saturating_sub(reserve)
    }

    /// Remembers what a step did and how long it took, for the last Event and the metrics.
    fn step(&mut self, name: &str, text: &str, begun: Instant) {
        let seconds = begun.elapsed().as_secs_f64();
        self.durations.insert(name.to_owned(), seconds);
        self.steps.push(format!("{text} ({seconds:.1} s)"));
    }

    /// Whether the servers are being uninstalled, so that the others stop too. The API server
    /// refuses the token of a deleted ServiceAccount only some seconds after the deletion.
    async fn is_uninstalled(&self) -> bool {
        let Some(kube) = &self.context.kube else {
            return false;
        };
        let pod = kube.get::<Pod>(&self.context.config.pod_name);
        matches!(timeout(POLL_INTERVAL, pod).await, Ok(Err(error)) if error.is_unauthorized())
    }

    /// Writes one Event and one log line about all steps.
    async fn report(&self, trigger: Trigger, type_: EventType, reason: Reason) {
        // The container may restart, but a person may just as well have typed `convene leave`.
        let may_keep_running =
            trigger == Trigger::PreStop && self.cause == Cause::ContainerRestarted;
        if may_keep_running && self.steps.is_empty() {
            return info!(%reason, "{}: there is nothing to do", self.cause);
        }
        let steps = if self.steps.is_empty() {
            "the agent stops".to_owned()
        } else {
            self.steps.join("; ")
        };
        let message = format!("{}: {steps}", self.cause);
        info!(%reason, took_ms = self.begun.elapsed().as_millis() as u64, "{message}");
        self.context.events.publish(type_, reason, &message).await;
    }

    fn remember(&self, change: impl FnOnce(&mut State)) {
        let remembered = remember(self.context, |volume| {
            change(volume.state.get_or_insert_default());
        });
        if let Err(failure) = remembered.map_err(Failure::from) {
            warn!(reason = %Reason::VolumeNotWritable, %failure, "could not write the state file");
        }
    }
}
