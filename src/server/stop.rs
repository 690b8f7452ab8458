//! Shuts a server down: finds out why it stops, does the steps before its agent stops, and writes
//! one Event about these steps.
//!
//! A server that **leaves** is removed from the Raft peers, so the quorum gets smaller. A server
//! that **stays** keeps its vote while it is away. Two decisions say which of the two happens:
//!
//! 1. [`cause::mode`] chooses a mode by the cause of the stop. Its module has the table.
//! 2. The [`rules`] say when the server may stop. A server that was meant to leave stays after all
//!    if its leave would harm the cluster.
//!
//! The agent stops in any case. Before a restart or a leave, the server takes the **restart lock**,
//! a Lease that lets one server go at a time. Without Kubernetes' rights, there is no lock.
//!
//! Clients need neither decision: see `by_itself`.

pub mod cause;
pub mod leadership;
mod leave;
pub mod observation;
mod observer;
pub mod progress;
pub mod rules;
mod self_leave;
pub mod stall;
mod steps;
pub mod timing;

use crate::server::cluster::confirm::keep_votes;
use crate::server::cluster::record::remember;
use crate::server::cluster::remove::external_voters;
use crate::server::context::Context;
use crate::server::observe::Local;
use crate::server::view::Servers;
use crate::settings::Role;
use crate::settings::args::{Leave, ShutdownArgs};
use crate::volume::State;
use cause::{
    Cause, FoundCause, ShutdownMode, choose_mode, find_cause, force_leave_hint, leave_override,
    stay_explanation,
};
use convene_consul::RaftServer;
use convene_kubernetes::events::EventType;
use convene_report::{Failure, Reason};
use leave::LeaveStatus;
use nix::sys::signal::Signal;
use progress::{KeepVoteReason, ShutdownParams, ShutdownProgress};
use rules::{StayReason, Verdict};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use timing::{KILL_AFTER, LEAVE_RESERVE, QUICK_TIMEOUT, REPORT_TIMEOUT};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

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

impl Default for Outcome {
    fn default() -> Self {
        Self {
            // SIGINT could make the agent leave.
            signal: Signal::SIGTERM,
            kill_after: KILL_AFTER,
            result: Ok(()),
            complete_before: None,
        }
    }
}

struct Shutdown<'a> {
    context: &'a Context,
    cause: Cause,
    local: Local,
    state: State,
    begun: Instant,
    progress: ShutdownProgress,
    /// The Raft peer that this server watches, since it may not read its StatefulSet.
    first_ordinal: OnceCell<Option<SocketAddr>>,
    costs_quorum: bool,
    left: LeaveStatus,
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
        let until = begun + args.grace_period.saturating_sub(REPORT_TIMEOUT);
        self_leave::leave_before_signal(context, signal, until).await;
        return Outcome {
            signal,
            kill_after: until - Instant::now(),
            ..Outcome::default()
        };
    }
    let FoundCause {
        mut cause,
        pod,
        is_unauthorized,
    } = match trigger {
        Trigger::AddressChanged => FoundCause::without_pod(Cause::AddressChanged),
        Trigger::Signal(_) | Trigger::PreStop => {
            let found = find_cause(context, begun, args.grace_period);
            let found = timeout(timing::deadline(args.grace_period), found).await;
            found.unwrap_or(FoundCause::without_pod(Cause::Unknown))
        }
    };
    let state = context.state();
    let mut local = Local::new(&context.config, state.advertise);
    local.agent = context.agent_client().await;
    // `kubectl delete -k` deletes the ServiceAccount and the Role first. A cluster marker ID on the
    // volume proves that this server once had its permissions.
    let lost_access = is_unauthorized || cause == Cause::NoAccess && state.marker_id.is_some();
    let external_voters = if cause == Cause::TornDown || lost_access {
        healthy_external_voters(context, &local).await
    } else {
        Servers::new()
    };
    if !external_voters.is_empty() {
        cause = Cause::Replaced;
    }
    let grace_period = pod
        .as_ref()
        .and_then(|pod| pod.metadata.deletion_grace_period_seconds?.try_into().ok())
        .map_or(args.grace_period, Duration::from_secs);
    // Only the Event about an invalid annotation can take time.
    let annotated = timeout_at(
        begun + timing::deadline(grace_period),
        leave_override(context, pod.as_ref()),
    )
    .await
    .unwrap_or(None);
    let leave = annotated.unwrap_or(args.leave);
    let mode = choose_mode(cause, leave, state.outlives_pod);
    info!(?cause, plan = ?mode, "shutting down: {cause}");
    if trigger == Trigger::PreStop && cause == Cause::NoAccess && leave == Leave::Auto {
        info!(
            reason = %Reason::KubernetesForbidden,
            "convene may not read this Pod, so it cannot tell a command by hand from the preStop \
             hook. It acts as if the Pod were being deleted"
        );
    }
    let params = ShutdownParams {
        mode,
        grace_period,
        is_in_pod: context.config.namespace.is_some(),
        is_expected_back: !cause.is_final() && leave == Leave::Auto,
        is_permanent: cause.is_final() || leave == Leave::Always,
        address_changed: cause == Cause::AddressChanged,
        external_voters,
    };
    let mut shutdown = Shutdown {
        context,
        cause,
        local,
        state,
        begun,
        progress: ShutdownProgress::new(params, begun.elapsed()),
        first_ordinal: OnceCell::new(),
        costs_quorum: false,
        left: LeaveStatus::StillVoter,
        steps: Vec::new(),
        durations: BTreeMap::new(),
    };
    let result = shutdown.execute(mode).await;
    if mode == ShutdownMode::Leave {
        shutdown.record_leave().await;
    }
    let reason = shutdown.report(trigger, &result).await;
    // A person who types `convene leave` expects a leave.
    if trigger == Trigger::PreStop && (mode != ShutdownMode::Leave || reason == Reason::Restarting)
    {
        let fix = force_leave_hint(annotated);
        info!(
            fix,
            "this server stays in the cluster, since {}",
            stay_explanation(cause, leave, mode)
        );
    }
    let is_interrupted = shutdown.left == LeaveStatus::Interrupted;
    Outcome {
        result: result.map(drop),
        complete_before: is_interrupted.then(|| begun + grace_period.saturating_sub(LEAVE_RESERVE)),
        ..Outcome::default()
    }
}

/// If this whole StatefulSet stops, returns the voters outside of it that continue the cluster.
/// Empty if there are none, if they see no leader, or if they need no server to leave.
async fn healthy_external_voters(context: &Context, local: &Local) -> Servers {
    let until = Instant::now() + QUICK_TIMEOUT;
    let voters = timeout_at(until, external_voters(context, &local.agent)).await;
    let voters: Servers = voters
        .iter()
        .flatten()
        .filter_map(RaftServer::socket)
        .collect();
    while !voters.is_empty() && !local.cluster(&voters, Duration::ZERO).await.go_on(&voters) {
        if Instant::now() >= until {
            return Servers::new();
        }
        sleep(POLL_INTERVAL).await;
    }
    voters
}

fn not_left(why: &str) -> Failure {
    Failure::new(
        Reason::NotLeft,
        format!("this server did not leave the cluster, since {why}"),
    )
}

impl Shutdown<'_> {
    async fn execute(&mut self, mode: ShutdownMode) -> Result<Reason, Failure> {
        match mode {
            ShutdownMode::Stop => {
                // The other servers may keep running, for example if only this node shuts down.
                self.transfer_leadership_quickly().await;
                return Ok(Reason::Stopping);
            }
            // Autopilot must not remove this server while it is away. In a new cluster, convene may
            // have lacked the token to turn that cleanup off so far.
            ShutdownMode::Restart => {
                let _ = timeout(
                    POLL_INTERVAL * 2,
                    keep_votes(self.context, &self.local.agent),
                )
                .await;
            }
            ShutdownMode::Leave => self.check_agent().await?,
        }
        let verdict = timeout_at(self.deadline(), self.run_rules()).await;
        if self.progress.is_waiting_futile() {
            self.steps
                .push("stopped waiting because the cluster cannot commit writes".to_owned());
        }
        match verdict.unwrap_or(rules::verdict_at_deadline(&self.progress)) {
            Verdict::Leave => self.leave().await,
            Verdict::Restart => self.restart().await,
            Verdict::RestartWithoutQuorum => {
                self.costs_quorum = true;
                self.steps
                    .push("no majority is known to work without this server".to_owned());
                self.restart().await
            }
            Verdict::NoCluster => Ok(Reason::Restarting),
            Verdict::Stay(why) => Ok(self.stay(why).await),
            Verdict::GiveUp => Err(not_left(&format!(
                "the others would have no quorum: {}",
                self.voters()
            ))),
        }
    }

    async fn restart(&mut self) -> Result<Reason, Failure> {
        let waits_since = self.begun + self.progress.lock.finished_at().unwrap_or_default();
        if waits_since.elapsed() >= POLL_INTERVAL * 2 {
            self.step("voters", &self.voters(), waits_since);
        }
        let _ = timeout_at(self.deadline(), self.prepare_restart()).await;
        match self.progress.keep_vote_reason {
            Some(KeepVoteReason::LockHeld) => {
                return Err(not_left("another one is still restarting"));
            }
            Some(KeepVoteReason::FirstOrdinal) => {
                let why = "this server has the first ordinal, which no scale-down removes, so it \
                           keeps its vote";
                self.steps.push(why.to_owned());
            }
            None => {}
        }
        Ok(Reason::Restarting)
    }

    async fn stay(&mut self, why: StayReason) -> Reason {
        // Of five servers, three may go on.
        if why == StayReason::FirstOrdinalDown {
            self.transfer_leadership_quickly().await;
        }
        self.steps.push(why.to_string());
        Reason::Stopping
    }

    fn deadline(&self) -> Instant {
        self.begun + timing::deadline(self.progress.params.grace_period)
    }

    /// Describes the voters of the last view.
    fn voters(&self) -> String {
        let cluster = &self.progress.observed.cluster;
        if cluster.peers.is_none() {
            return "neither the agent's API nor its server port has answered".to_owned();
        }
        format!(
            "{} other servers kept up with a leader, and the cluster has {} voters",
            cluster.storing().len(),
            cluster.voters().len()
        )
    }

    /// Remembers what a step did and how long it took, for the last Event and the metrics.
    fn step(&mut self, name: &str, text: &str, begun: Instant) {
        let seconds = begun.elapsed().as_secs_f64();
        self.durations.insert(name.to_owned(), seconds);
        self.steps.push(format!("{text} ({seconds:.1} s)"));
    }

    /// Writes one Event and one log line about all steps, and returns their reason.
    async fn report(&mut self, trigger: Trigger, result: &Result<Reason, Failure>) -> Reason {
        let reason = result.clone().unwrap_or_else(|failure| {
            self.steps.push(failure.message);
            failure.reason
        });
        // The container may restart, but a person may just as well have typed `convene leave`.
        let may_keep_running =
            trigger == Trigger::PreStop && self.cause == Cause::ContainerRestarted;
        if may_keep_running && self.steps.is_empty() {
            info!(%reason, "{}: there is nothing to do", self.cause);
            return reason;
        }
        let steps = if self.steps.is_empty() {
            "the agent stops".to_owned()
        } else {
            self.steps.join("; ")
        };
        let message = format!("{}: {steps}", self.cause);
        let took_ms = self.begun.elapsed().as_millis() as u64;
        let type_ = if result.is_err() || self.costs_quorum {
            warn!(%reason, took_ms, "{message}");
            EventType::Warning
        } else {
            info!(%reason, took_ms, "{message}");
            EventType::Normal
        };
        let limit = self.deadline().max(Instant::now()) + REPORT_TIMEOUT;
        let _ = timeout_at(limit, self.context.events.publish(type_, reason, &message)).await;
        reason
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
