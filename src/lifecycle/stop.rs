//! Shuts down a server: determines the cause, runs the steps that precede stopping the agent, and
//! reports them in one Event.
//!
//! A server that **leaves** is removed from the Raft configuration, which shrinks the quorum. A
//! server that **stays** keeps its vote while it is down. Two decisions determine which happens:
//!
//! 1. [`choose_mode`] selects a mode from the cause of the shutdown.
//! 2. The [rules](convene_rules::stop) decide when the server may stop, and cancel a leave that
//!    would harm the cluster.
//!
//! The agent is stopped either way. Before a restart or a leave, the server takes the **restart
//! lock**, a Lease that lets one server go down at a time. Without RBAC permissions there is no
//! lock.
//!
//! `observe` and `commits` collect what the rules read, and `steps`, `leave` and [`leadership`]
//! carry out their steps. `revert` hands the server back to plain Consul. Clients bypass all of
//! this: see `self_leave`.

pub mod cause;
mod commits;
pub mod leadership;
mod leave;
mod observe;
mod revert;
mod self_leave;
mod steps;

use crate::lifecycle::cluster::autopilot::disable_cleanup;
use crate::lifecycle::cluster::record::update_volume;
use crate::lifecycle::cluster::remove::external_voters;
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::LocalAgent;
use crate::settings::args::ShutdownArgs;
use cause::{FoundCause, find_cause, leave_override};
use commits::until_stalled;
use convene_consul::RaftServer;
use convene_kubernetes::events::EventType;
use convene_report::{Failure, Reason};
use convene_rules::stop::cause::{
    Cause, Leave, ShutdownMode, choose_mode, force_leave_hint, stay_explanation,
};
use convene_rules::stop::progress::{KeepVoteReason, ShutdownParams, ShutdownProgress};
use convene_rules::stop::stall::StallDetector;
use convene_rules::stop::timing::{self, KILL_AFTER, LEAVE_RESERVE, QUICK_TIMEOUT, REPORT_TIMEOUT};
use convene_rules::stop::{StayReason, Verdict};
use convene_rules::view::ServerAddrs;
use convene_rules::volume::PersistedState;
use leave::LeaveStatus;
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a change to autopilot's settings may delay the shutdown.
const AUTOPILOT_TIMEOUT: Duration = Duration::from_millis(500);

/// What started a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    /// `convene run` received this signal.
    Signal(Signal),
    /// `convene run` detected that the per-Pod Service has a new address.
    AddressChanged,
    /// `convene leave` runs as a preStop hook. The kubelet stops the agent afterwards.
    PreStop,
}

impl Trigger {
    /// The signal that convene would stop the agent with. `None` if the kubelet stops it.
    fn signal(self) -> Option<Signal> {
        match self {
            Self::Signal(signal) => Some(signal),
            Self::AddressChanged => Some(Signal::SIGTERM),
            Self::PreStop => None,
        }
    }
}

/// The result of [`shut_down`], and how the caller should stop the agent.
#[derive(Debug)]
pub struct ShutdownOutcome {
    /// The signal that stops the agent.
    pub signal: Signal,
    /// How long the agent may take to exit after the signal.
    pub kill_after: Duration,
    /// An error if the server should have left the cluster but could not.
    pub result: Result<(), Failure>,
    /// Set if the agent exited in the middle of its leave. A restarted agent can complete the leave
    /// if its API is up before this time.
    pub resume_leave_before: Option<Instant>,
}

impl Default for ShutdownOutcome {
    fn default() -> Self {
        Self {
            // SIGINT could make the agent leave.
            signal: Signal::SIGTERM,
            kill_after: KILL_AFTER,
            result: Ok(()),
            resume_leave_before: None,
        }
    }
}

/// One server shutdown in progress. Its methods are spread over `observe`, `steps` and `leave`.
struct Shutdown<'a> {
    context: &'a Context,
    cause: Cause,
    local: LocalAgent,
    state: PersistedState,
    /// When the shutdown started. The times in `progress` are relative to this instant.
    started: Instant,
    progress: ShutdownProgress,
    /// The Raft peer with the StatefulSet's lowest ordinal. Looked up only if the StatefulSet is
    /// not readable: see "The first ordinal" in [`convene_rules::stop`].
    first_ordinal: OnceCell<Option<SocketAddr>>,
    /// Whether the server stops without a confirmed quorum, which makes the final Event a warning.
    may_break_quorum: bool,
    leave_status: LeaveStatus,
    /// A summary of each step, for the final Event.
    steps: Vec<String>,
    /// How long each step took, in seconds, for the metrics.
    durations: BTreeMap<String, f64>,
}

/// Runs all steps that precede stopping the agent. The caller or the kubelet signals it afterwards.
pub async fn shut_down(
    context: &Context,
    args: &ShutdownArgs,
    started: Instant,
    trigger: Trigger,
) -> ShutdownOutcome {
    let signal = trigger.signal();
    // These agents leave the cluster on their own, so they need none of the steps below.
    if context.config.is_client() || signal.is_some_and(|signal| context.config.leaves_on(signal)) {
        let signal = signal.unwrap_or(Signal::SIGTERM);
        let until = started + args.grace_period.saturating_sub(REPORT_TIMEOUT);
        self_leave::leave_before_signal(context, signal, until).await;
        return ShutdownOutcome {
            signal,
            kill_after: until - Instant::now(),
            ..ShutdownOutcome::default()
        };
    }
    let mut stall = StallDetector::default();
    let FoundCause {
        mut cause,
        pod,
        is_unauthorized,
    } = match trigger {
        Trigger::AddressChanged => FoundCause::without_pod(Cause::AddressChanged),
        Trigger::Signal(_) | Trigger::PreStop => {
            find_cause_unless_stalled(context, args, started, &mut stall).await
        }
    };
    let state = context.state();
    let local = LocalAgent::new(
        &context.config,
        &context.agent_client().await,
        state.advertise,
    );
    // Lost API access can mean an uninstall, because `kubectl delete -k` deletes the ServiceAccount
    // and the Role first. A 403 counts as lost access only if the volume records a cluster marker's
    // ID, which proves that this server once had permissions.
    let lost_access = is_unauthorized || cause == Cause::NoAccess && state.marker_id.is_some();
    let external_voters = if cause == Cause::TornDown || lost_access {
        healthy_external_voters(context, &local).await
    } else {
        ServerAddrs::new()
    };
    if !external_voters.is_empty() {
        cause = Cause::Replaced;
    }
    let grace_period = pod
        .as_ref()
        .and_then(|pod| pod.metadata.deletion_grace_period_seconds?.try_into().ok())
        .map_or(args.grace_period, Duration::from_secs);
    // Reading the annotation needs a timeout only because an invalid value publishes an Event.
    let leave_annotation = timeout_at(
        started + timing::deadline(grace_period),
        leave_override(context, pod.as_ref()),
    )
    .await
    .unwrap_or(None);
    let leave = leave_annotation.unwrap_or(args.leave);
    let mode = choose_mode(cause, leave, state.has_stable_address);
    info!(?cause, plan = ?mode, "shutting down: {cause}");
    if trigger == Trigger::PreStop && cause == Cause::NoAccess && leave == Leave::Auto {
        info!(
            reason = %Reason::KubernetesForbidden,
            "no permission to read this Pod, so convene cannot tell a manual run from the preStop \
             hook, and assumes that the Pod is being deleted"
        );
    }
    let params = ShutdownParams {
        mode,
        grace_period,
        is_in_pod: context.config.namespace().is_some(),
        is_expected_back: !cause.is_permanent_removal() && leave == Leave::Auto,
        is_permanent: cause.is_permanent_removal() || leave == Leave::Always,
        address_changed: cause == Cause::AddressChanged,
        external_voters,
    };
    let mut shutdown = Shutdown {
        context,
        cause,
        local,
        state,
        started,
        progress: ShutdownProgress::new(params, stall, started.elapsed()),
        first_ordinal: OnceCell::new(),
        may_break_quorum: false,
        leave_status: LeaveStatus::StillVoter,
        steps: Vec::new(),
        durations: BTreeMap::new(),
    };
    let result = shutdown.execute(mode).await;
    if mode == ShutdownMode::Leave {
        shutdown.record_leave().await;
    }
    let reason = shutdown.report(trigger, &result).await;
    // An operator who runs `convene leave` by hand expects a leave, so explain why there was none.
    if trigger == Trigger::PreStop && (mode != ShutdownMode::Leave || reason == Reason::Restarting)
    {
        let fix = force_leave_hint(leave_annotation);
        info!(
            fix,
            "this server stays in the cluster, because {}",
            stay_explanation(cause, leave, mode)
        );
    }
    let is_interrupted = shutdown.leave_status == LeaveStatus::Interrupted;
    ShutdownOutcome {
        result: result.map(drop),
        resume_leave_before: is_interrupted
            .then(|| started + grace_period.saturating_sub(LEAVE_RESERVE)),
        ..ShutdownOutcome::default()
    }
}

/// Determines the cause, which takes most of the grace period if the Kubernetes API keeps
/// throttling. Only a confirmed stall ends that wait early, because a scale-down whose cause is
/// unknown becomes a restart and leaves a dead voter behind.
async fn find_cause_unless_stalled(
    context: &Context,
    args: &ShutdownArgs,
    started: Instant,
    stall: &mut StallDetector,
) -> FoundCause {
    let unknown = FoundCause::without_pod(Cause::Unknown);
    tokio::select! {
        found = find_cause(context, started, args.grace_period) => found,
        () = until_stalled(context, stall, started), if args.leave != Leave::Always => unknown,
        () = sleep(timing::deadline(args.grace_period)) => unknown,
    }
}

/// Returns the voters outside this StatefulSet that keep the cluster running without it. Empty if
/// there are none, if they report no leader, or if the quorum would not shrink when this
/// StatefulSet's servers leave.
async fn healthy_external_voters(context: &Context, local: &LocalAgent) -> ServerAddrs {
    let until = Instant::now() + QUICK_TIMEOUT;
    let voters = timeout_at(until, external_voters(context, &local.agent)).await;
    let voters: ServerAddrs = voters
        .iter()
        .flatten()
        .filter_map(RaftServer::socket)
        .collect();
    while !voters.is_empty()
        && !local
            .cluster(&voters, Duration::ZERO)
            .await
            .external_voters_have_quorum(&voters)
    {
        if Instant::now() >= until {
            return ServerAddrs::new();
        }
        sleep(POLL_INTERVAL).await;
    }
    voters
}

fn leave_failure(why: &str) -> Failure {
    Failure::new(
        Reason::NotLeft,
        format!("this server did not leave the cluster, because {why}"),
    )
}

impl Shutdown<'_> {
    /// Runs the steps of `mode`, and returns the reason for the final Event.
    async fn execute(&mut self, mode: ShutdownMode) -> Result<Reason, Failure> {
        match mode {
            ShutdownMode::Stop => {
                // The other servers may keep running, for example if only this node is shutting
                // down.
                self.transfer_leadership_quickly().await;
                return Ok(Reason::Stopping);
            }
            // Disable dead server cleanup, so that autopilot does not remove this server while it
            // is down. In a new cluster, convene may not have had the ACL token for that until now.
            ShutdownMode::Restart => {
                let disabling = disable_cleanup(self.context, &self.local.agent);
                let _ = timeout(AUTOPILOT_TIMEOUT, disabling).await;
            }
            ShutdownMode::Leave => self.require_own_agent().await?,
        }
        let verdict = timeout_at(self.deadline(), self.run_rules()).await;
        let is_out_of_time = verdict.is_err();
        if self.progress.is_waiting_futile() {
            self.steps
                .push("stopped waiting because the cluster cannot commit writes".to_owned());
        }
        if self.cause == Cause::ConveneRemoved {
            self.restore_autopilot_if_last().await;
        }
        match verdict.unwrap_or(self.progress.verdict_at_deadline()) {
            Verdict::Leave => self.leave().await,
            Verdict::Restart => self.restart().await,
            Verdict::RestartWithoutQuorum => {
                self.may_break_quorum = true;
                self.steps
                    .push("could not confirm a quorum without this server".to_owned());
                self.restart().await
            }
            Verdict::NoCluster => Ok(Reason::Restarting),
            Verdict::Stay(why) => Ok(self.stay(why).await),
            Verdict::GiveUp
                if self.progress.observed().cluster.keeps_quorum_after_leave()
                    && is_out_of_time =>
            {
                Err(leave_failure("the grace period ran out"))
            }
            Verdict::GiveUp => Err(leave_failure(&format!(
                "the remaining voters would have no quorum: {}",
                self.voter_summary()
            ))),
        }
    }

    /// Finishes a shutdown in which the server keeps its vote and is expected to return.
    async fn restart(&mut self) -> Result<Reason, Failure> {
        let lock_finished_at =
            self.started + self.progress.lock().finished_at().unwrap_or_default();
        // Report the wait for the other voters only if it took noticeable time.
        if lock_finished_at.elapsed() >= POLL_INTERVAL * 2 {
            self.record_step("voters", &self.voter_summary(), lock_finished_at);
        }
        let _ = timeout_at(self.deadline(), self.prepare_restart()).await;
        match self.progress.keep_vote_reason() {
            Some(KeepVoteReason::LockHeld) => {
                return Err(leave_failure("another server holds the lock"));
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

    /// Finishes a shutdown in which the server keeps its vote and stops without waiting.
    async fn stay(&mut self, why: StayReason) -> Reason {
        // Only this server and the first ordinal are known to be stopping. In a cluster of five,
        // the other three may keep running and need a leader, so transfer leadership.
        if why == StayReason::FirstOrdinalDown {
            self.transfer_leadership_quickly().await;
        }
        self.steps.push(why.to_string());
        Reason::Stopping
    }

    fn deadline(&self) -> Instant {
        self.started + timing::deadline(self.progress.params().grace_period)
    }

    /// Summarizes the voters in the latest observation, for messages.
    fn voter_summary(&self) -> String {
        let cluster = &self.progress.observed().cluster;
        if cluster.peers.is_none() {
            return "neither the agent's API nor its RPC port responded".to_owned();
        }
        format!(
            "{} other servers were caught up with a leader, and the cluster has {} voters",
            cluster.healthy_voters().len(),
            cluster.voters().len()
        )
    }

    /// Records a step's summary for the final Event, and its duration for the metrics.
    fn record_step(&mut self, name: &str, text: &str, started: Instant) {
        let seconds = started.elapsed().as_secs_f64();
        self.durations.insert(name.to_owned(), seconds);
        self.steps.push(format!("{text} ({seconds:.1} s)"));
    }

    /// Reports all steps in one Event and one log line, and returns the reason used.
    async fn report(&mut self, trigger: Trigger, result: &Result<Reason, Failure>) -> Reason {
        let reason = result.clone().unwrap_or_else(|failure| {
            self.steps.push(failure.message);
            failure.reason
        });
        // If the Pod is not being deleted, an operator may have run `convene leave` by hand, and
        // the agent keeps running. In that case, publish no Event unless a step ran.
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
        let took_ms = self.started.elapsed().as_millis() as u64;
        let type_ = if result.is_err() || self.may_break_quorum {
            warn!(%reason, took_ms, "{message}");
            EventType::Warning
        } else {
            info!(%reason, took_ms, "{message}");
            EventType::Normal
        };
        let publish_deadline = self.deadline().max(Instant::now()) + REPORT_TIMEOUT;
        let _ = timeout_at(
            publish_deadline,
            self.context.events.publish(type_, reason, &message),
        )
        .await;
        reason
    }

    fn update_state(&self, change: impl FnOnce(&mut PersistedState)) {
        let result = update_volume(self.context, |volume| {
            change(volume.state.get_or_insert_default());
        });
        if let Err(failure) = result.map_err(Failure::from) {
            warn!(reason = %Reason::VolumeNotWritable, %failure, "could not write the state file");
        }
    }
}
