//! Shuts down a server: determines the cause, runs the steps that precede stopping the agent, and
//! reports them in one Event.
//!
//! The agent is stopped whether the server leaves or keeps its vote. [The
//! rules](convene_rules::stop) decide which it does, and when. See there for a diagram.
//! Before a restart or a leave, the server takes the **restart lock**, a Lease that lets one server
//! go down at a time. Without RBAC permissions there is no lock.
//!
//! [`cause`], `observe` and `commits` collect what the rules read. `steps` and [`leadership`] carry
//! out their steps, and `leave` or `keep_vote` their verdict. `withdrawal` moves the clients off a
//! restarting server, and `revert` hands the server back to plain Consul. Clients bypass all of
//! this: see `self_leave`.

pub mod cause;
mod commits;
mod keep_vote;
pub mod leadership;
mod leave;
mod notice;
mod observe;
mod revert;
mod self_leave;
mod steps;
mod withdrawal;

use crate::lifecycle::cluster::autopilot::disable_cleanup;
use crate::lifecycle::cluster::record::update_volume;
use crate::lifecycle::cluster::remove::external_voters;
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::LocalAgent;
use crate::settings::args::ShutdownArgs;
use cause::{find_cause, leave_override};
use commits::until_stalled;
use convene_consul::RaftServer;
use convene_kubernetes::events::EventType;
use convene_pod::Leave;
use convene_report::{Failure, Reason};
use convene_rules::stop::Verdict;
use convene_rules::stop::cause::{Cause, ShutdownMode, force_leave_hint, stay_explanation};
use convene_rules::stop::plan::{FoundCause, ShutdownFacts, plan};
use convene_rules::stop::progress::ShutdownProgress;
use convene_rules::stop::removal::LeaveStatus;
use convene_rules::stop::stall::StallDetector;
use convene_rules::stop::timing::{self, KILL_AFTER, LEAVE_RESERVE, QUICK_TIMEOUT, REPORT_TIMEOUT};
use convene_rules::view::ServerAddrs;
use convene_rules::volume::PersistedState;
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};
use withdrawal::Withdrawal;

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
    /// Set if the server has withdrawn from the clients, which must be repeated after the exit.
    pub withdrawal: Option<Withdrawal>,
}

impl Default for ShutdownOutcome {
    fn default() -> Self {
        Self {
            // SIGINT could make the agent leave.
            signal: Signal::SIGTERM,
            kill_after: KILL_AFTER,
            result: Ok(()),
            resume_leave_before: None,
            withdrawal: None,
        }
    }
}

/// One server shutdown in progress. Its methods are spread over the submodules.
struct Shutdown<'a> {
    context: &'a Context,
    trigger: Trigger,
    cause: Cause,
    /// The value of the Pod's annotation, or else of `--leave`.
    leave_setting: Leave,
    leave_annotation: Option<Leave>,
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
    /// Whether an Event has reported that the quorum depends on this waiting server.
    has_published_wait: bool,
    leave_status: LeaveStatus,
    may_withdraw: bool,
    /// See [`ShutdownOutcome::withdrawal`].
    withdrawal: Option<Withdrawal>,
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
    let mut shutdown = Shutdown::begin(context, args, started, trigger).await;
    shutdown.log_plan();
    let result = shutdown.execute().await;
    if shutdown.mode() == ShutdownMode::Leave {
        shutdown.record_leave().await;
    }
    let reason = shutdown.report(&result).await;
    shutdown.explain_missing_leave(reason);
    ShutdownOutcome {
        result: result.map(drop),
        resume_leave_before: shutdown.resume_leave_before(),
        withdrawal: shutdown.withdrawal,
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

impl<'a> Shutdown<'a> {
    /// Collects the facts that the [`plan`] depends on.
    async fn begin(
        context: &'a Context,
        args: &ShutdownArgs,
        started: Instant,
        trigger: Trigger,
    ) -> Self {
        let mut stall = StallDetector::default();
        let found = match trigger {
            Trigger::AddressChanged => FoundCause::without_pod(Cause::AddressChanged),
            Trigger::Signal(_) | Trigger::PreStop => {
                find_cause_unless_stalled(context, args, started, &mut stall).await
            }
        };
        let state = context.state();
        context.reload_token_if_unknown().await;
        let agent = context.agent_client().await;
        let local = LocalAgent::new(&context.config, &agent, state.advertise);
        let external_voters = if found.may_be_teardown(&state) {
            healthy_external_voters(context, &local).await
        } else {
            ServerAddrs::new()
        };
        let grace_period = found.grace_period().unwrap_or(args.grace_period);
        // Reading the annotation needs a timeout only because an invalid value publishes an Event.
        let leave_annotation = timeout_at(
            started + timing::deadline(grace_period),
            leave_override(context, found.pod.as_ref()),
        )
        .await
        .unwrap_or(None);
        let leave = leave_annotation.unwrap_or(args.leave);
        let (cause, params) = plan(ShutdownFacts {
            cause: found.cause,
            leave,
            grace_period,
            is_in_pod: context.config.namespace().is_some(),
            has_stable_address: state.has_stable_address,
            external_voters,
        });
        Self {
            context,
            trigger,
            cause,
            leave_setting: leave,
            leave_annotation,
            local,
            state,
            started,
            progress: ShutdownProgress::new(params, stall, started.elapsed()),
            first_ordinal: OnceCell::new(),
            may_break_quorum: false,
            has_published_wait: false,
            leave_status: LeaveStatus::StillVoter,
            may_withdraw: args.may_withdraw,
            withdrawal: None,
            steps: Vec::new(),
            durations: BTreeMap::new(),
        }
    }

    /// Describes the cause. Without the Kubernetes API, only the trigger is known.
    fn cause_text(&self) -> String {
        match (self.cause, self.trigger) {
            (Cause::NoAccess, Trigger::PreStop) => "`convene leave` was called".to_owned(),
            (cause, _) => cause.to_string(),
        }
    }

    fn log_plan(&self) {
        let cause = self.cause;
        info!(?cause, plan = ?self.mode(), "shutting down: {}", self.cause_text());
        if self.trigger == Trigger::PreStop
            && self.progress.params().is_in_pod
            && cause == Cause::NoAccess
            && self.leave_setting == Leave::Auto
        {
            info!(
                reason = %Reason::KubernetesForbidden,
                "no permission to read this Pod, so convene cannot tell a manual run from the \
                 preStop hook, and assumes that the Pod is being deleted"
            );
        }
    }

    /// Runs the steps of the planned mode, and returns the reason for the final Event.
    async fn execute(&mut self) -> Result<Reason, Failure> {
        match self.mode() {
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
        let verdict = timeout_at(self.deadline(), self.run_rules())
            .await
            .unwrap_or_else(|_| self.progress.verdict_at_deadline());
        if self.progress.is_waiting_futile() {
            self.steps
                .push("stopped waiting because the cluster cannot commit writes".to_owned());
        }
        if self.cause == Cause::ConveneRemoved {
            self.restore_autopilot_if_last().await;
        }
        match verdict {
            Verdict::Leave => self.leave().await,
            Verdict::KeepVote(why) => self.keep_vote(why).await,
        }
    }

    fn mode(&self) -> ShutdownMode {
        self.progress.params().mode
    }

    fn deadline(&self) -> Instant {
        self.started + timing::deadline(self.progress.params().grace_period)
    }

    /// See [`ShutdownOutcome::resume_leave_before`].
    fn resume_leave_before(&self) -> Option<Instant> {
        let grace_period = self.progress.params().grace_period;
        (self.leave_status == LeaveStatus::Interrupted)
            .then(|| self.started + grace_period.saturating_sub(LEAVE_RESERVE))
    }

    /// Records a step's summary for the final Event, and its duration for the metrics.
    fn record_step(&mut self, name: &str, text: &str, started: Instant) {
        let seconds = started.elapsed().as_secs_f64();
        self.durations.insert(name.to_owned(), seconds);
        self.steps.push(format!("{text} ({seconds:.1} s)"));
    }

    /// Reports all steps in one Event and one log line, and returns the reason used.
    async fn report(&mut self, result: &Result<Reason, Failure>) -> Reason {
        let reason = result.clone().unwrap_or_else(|failure| {
            self.steps.push(failure.message);
            failure.reason
        });
        // If no Pod is being deleted, an operator may have run `convene leave` by hand, and
        // the agent keeps running. In that case, publish no Event unless a step ran.
        let may_keep_running = self.trigger == Trigger::PreStop
            && (self.cause == Cause::ContainerRestarted || !self.progress.params().is_in_pod);
        if may_keep_running && self.steps.is_empty() {
            info!(%reason, "{}: there is nothing to do", self.cause_text());
            return reason;
        }
        // Usually this is an ordinary restart, so don't advise removing the Raft peer.
        let may_miss_scale_down = self.cause == Cause::Unknown && self.leave_setting == Leave::Auto;
        if may_miss_scale_down {
            let advice = "this server keeps its vote, so if this was a scale-down, scale up again";
            self.steps.push(advice.to_owned());
        }
        let steps = if self.steps.is_empty() {
            "the agent stops".to_owned()
        } else {
            self.steps.join("; ")
        };
        let message = format!("{}: {steps}", self.cause_text());
        let took_ms = self.started.elapsed().as_millis() as u64;
        let type_ = if result.is_err() || self.may_break_quorum || may_miss_scale_down {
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

    /// Explains why the server did not leave, because an operator who runs `convene leave` by hand
    /// expects a leave. `reason` is that of the final Event.
    fn explain_missing_leave(&self, reason: Reason) {
        let has_tried_to_leave = self.mode() == ShutdownMode::Leave && reason != Reason::Restarting;
        if self.trigger == Trigger::PreStop && !has_tried_to_leave {
            info!(
                fix = force_leave_hint(self.leave_annotation),
                "this server stays in the cluster, because {}",
                stay_explanation(self.cause, self.leave_setting, self.mode())
            );
        }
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
