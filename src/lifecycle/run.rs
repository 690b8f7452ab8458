//! Supervises the agent: prepares its start, monitors it while it runs, and shuts it down.
//!
//! Anything that touches the volume runs on a separate thread: see [`VolumeWorker`].

mod agent_user;
mod http;
mod open_query;
pub mod probes;
pub mod process;
pub mod read_limit;
pub mod recovery_agent;
pub mod stand_in;
mod version;

use super::monitor::queries::AgentObserver;
use crate::lifecycle::cluster::peers_json;
use crate::lifecycle::context::Context;
use crate::lifecycle::executor::restart_on_panic;
use crate::lifecycle::monitor::Monitor;
use crate::lifecycle::monitor::read_limit::lift_for_shutdown;
use crate::lifecycle::observe::disk::DiskWatcher;
use crate::lifecycle::start::{EarlyReads, Prepared, prepare};
use crate::lifecycle::stop::{ShutdownOutcome, Trigger, shut_down};
use crate::lifecycle::worker::VolumeWorker;
use crate::settings::Role;
use crate::settings::args::ShutdownArgs;
use convene_consul::AgentClient;
use convene_consul::config::command::AgentCommand;
use convene_pod::values::ProbePort;
use convene_report::metrics::METRICS;
use convene_report::{Failure, Reason};
use convene_rules::monitor::auto_repair::AutoRepair;
use convene_rules::monitor::restart_cause::RestartCause;
use convene_rules::monitor::restarts::{NextStart, RestartHistory};
use convene_rules::stop::restore::has_snapshot_timed_out;
use convene_rules::stop::timing::KILL_AFTER;
use nix::sys::signal::Signal;
use probes::Probes;
use process::{Launch, Process, SignalReceiver, exit_code_of};
use recovery_agent::{RecoveryOutcome, complete_recovery};
use stand_in::StandIn;
use std::ffi::OsString;
use std::future::pending;
use std::pin::{Pin, pin};
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

/// How long the shutdown steps in [`shut_down`] may continue after the agent has exited, for
/// example to release the restart lock of a scaled-down server.
const STEPS_AFTER_EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may take to exit during a restart. A client first leaves the cluster, which
/// takes 4 s.
const CLIENT_KILL_AFTER: Duration = Duration::from_secs(8);
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a shutdown checks whether a snapshot explains a disk that seems to hang.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The flags of `convene run` that apply to a supervised agent.
pub struct RunOptions {
    pub probe_port: Option<ProbePort>,
    pub auto_repair: bool,
    pub refuse_reads_until_ready: bool,
    pub shutdown: ShutdownArgs,
}

/// The agent's process, and the signals that convene receives while it runs.
struct Supervisor<'a> {
    process: Process,
    launch: Launch,
    signals: &'a mut SignalReceiver,
    monitor: &'a Monitor,
    args: &'a ShutdownArgs,
    /// Set if a termination signal arrived while the agent was already being stopped. convene then
    /// exits instead of restarting the agent.
    must_exit: bool,
}

/// Why [`Supervisor::supervise`] returned.
enum SuperviseOutcome<T> {
    /// The supervised work completed with this output.
    Done(T),
    /// convene received SIGTERM or SIGINT.
    Signaled(Signal),
    /// The agent exited.
    Exited(ExitCode),
}

/// What to do after one run of the agent.
enum AfterRun {
    Exit(ExitCode),
    Restart(RestartCause),
}

/// The outcome of [`prepare_start`].
pub enum Preparation {
    Done(Prepared),
    /// Like `Done`, after completing a recovery. The server then has no log left to apply, so it
    /// needs neither a [`StandIn`] nor the read limit.
    Recovered(Prepared),
    /// convene received a termination signal, or the recovery agent failed.
    Exit(ExitCode),
}

/// Prepares the agent's start, and completes a recovery if `peers.json` exists.
pub async fn prepare_start(
    signals: &mut SignalReceiver,
    worker: &VolumeWorker,
    command: &AgentCommand,
    early_reads: EarlyReads,
) -> Result<Preparation, Failure> {
    let command = command.clone();
    let steps = worker.run(async move |context| {
        let prepared = prepare(context, early_reads).await?;
        if context.config.is_client() || !peers_json::exists(&context.data)? {
            return Ok(Preparation::Done(prepared));
        }
        info!(
            "applying peers.json with a temporary agent, which may log that its gossip port is in use"
        );
        Ok(
            match complete_recovery(context, &command, &prepared.config.argument).await? {
                RecoveryOutcome::Complete => Preparation::Recovered(prepared),
                RecoveryOutcome::Failed(code) => Preparation::Exit(code.into()),
            },
        )
    });
    unless_terminated(signals, steps)
        .await
        .unwrap_or_else(|code| Ok(Preparation::Exit(code)))
}

/// Runs `work` to completion, or returns an exit code as the error if a termination signal arrives
/// first. Use this only while no agent is running, because it does not forward signals.
pub async fn unless_terminated<T>(
    signals: &mut SignalReceiver,
    work: impl Future<Output = T>,
) -> Result<T, ExitCode> {
    let mut work = pin!(work);
    loop {
        tokio::select! {
            signal = signals.next() => if let Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT = signal {
                return Err(exit_code_of(signal).into());
            },
            output = &mut work => return Ok(output),
        }
    }
}

/// Runs the agent until it exits, restarting it whenever the monitor requires that. Returns 0 after
/// a graceful shutdown, although Consul itself exits with 1 on SIGTERM.
pub async fn run(
    mut signals: SignalReceiver,
    worker: VolumeWorker,
    disk: DiskWatcher,
    command: &AgentCommand,
    options: &RunOptions,
) -> Result<ExitCode, Failure> {
    let context = worker.context();
    let mut monitor = Monitor {
        observer: AgentObserver::new(&context.config, &context.consul, disk.clone()),
        context,
        worker,
        probe_port: options.probe_port.map(|probe_port| probe_port.port),
        recovery_token: None,
    };
    let probes = Probes::start(
        options.probe_port,
        monitor.context.start_blocker.subscribe(),
        monitor.observer.clone(),
    );
    let auto_repair = AutoRepair::new(options.auto_repair);
    if !auto_repair.is_enabled() {
        info!(
            auto_repair = false,
            "auto-repair is disabled by --auto-repair"
        );
    }
    let mut history = match monitor.context.config.role() {
        Role::Server => RestartHistory::for_server(auto_repair),
        Role::Client => RestartHistory::for_client(auto_repair),
    };
    loop {
        history.begin_run(&mut monitor.state());
        let cause = match run_once(&mut signals, &mut monitor, command, options).await? {
            AfterRun::Exit(code) => return Ok(code),
            AfterRun::Restart(cause) => cause,
        };
        let next_start = history.end_run(cause, &monitor.state());
        match next_start {
            NextStart::Now => {}
            NextStart::AfterFsync(delay) => {
                let disk_recovered = async {
                    disk.next_fsync().await;
                    sleep(delay).await;
                };
                if let Err(code) = unless_terminated(&mut signals, disk_recovered).await {
                    return Ok(code);
                }
            }
            NextStart::InNewContainer => return Err(Failure::from_error(cause.reason(), &cause)),
        }
        monitor.observer = AgentObserver::new(
            &monitor.context.config,
            &monitor.context.consul,
            disk.clone(),
        );
        probes.observer.send_replace(monitor.observer.clone());
        monitor.context.start_blocker.send_replace(None);
    }
}

/// Prepares, runs and stops the agent once.
async fn run_once(
    signals: &mut SignalReceiver,
    monitor: &mut Monitor,
    command: &AgentCommand,
    options: &RunOptions,
) -> Result<AfterRun, Failure> {
    let (config, worker) = (&monitor.context.config, &monitor.worker);
    METRICS.set_phase("preparing");
    let wants_limit = options.refuse_reads_until_ready;
    let early_reads = if wants_limit && read_limit::obstacle(command).is_none() {
        EarlyReads::Refused
    } else {
        EarlyReads::Answered
    };
    // `prepared` also holds the data directory lock, so it must live as long as the agent.
    let (prepared, stand_in, needs_limit) =
        match prepare_start(signals, worker, command, early_reads).await? {
            Preparation::Done(prepared) => {
                let needs_limit = wants_limit && prepared.may_have_log_to_apply;
                (
                    prepared,
                    StandIn::for_start(command, config).await,
                    needs_limit,
                )
            }
            Preparation::Recovered(prepared) => (prepared, None, false),
            Preparation::Exit(code) => return Ok(AfterRun::Exit(code)),
        };
    let argv = command.words_with_final_argument(&prepared.config.argument);
    let mut first_argv = argv.clone();
    if needs_limit {
        match unless_terminated(signals, set_read_limit(monitor, command)).await {
            // `convene check` recognizes the rendered config only as the final argument.
            Ok(flags) => drop(first_argv.splice(command.words.len()..command.words.len(), flags)),
            Err(code) => return Ok(AfterRun::Exit(code)),
        }
    }
    let launch = stand_in.as_ref().map_or(Launch::Prepared, StandIn::launch);
    // `stand_in` serves requests until it is dropped, so it too must live as long as the agent.
    let mut supervisor = Supervisor {
        process: Process::start(&first_argv, launch)?,
        launch,
        signals,
        monitor,
        args: &options.shutdown,
        must_exit: false,
    };
    info!("started the agent");
    METRICS.set_phase("running");
    // The monitor's future is dropped at the end of this statement. That must happen before
    // the shutdown starts, because the two share a worker.
    let outcome = supervisor
        .supervise(pin!(until_restart_is_due(monitor)))
        .await;
    match outcome {
        SuperviseOutcome::Done(cause) => {
            supervisor.stop_for_restart(cause).await;
            if !supervisor.must_exit {
                return Ok(AfterRun::Restart(cause));
            }
        }
        SuperviseOutcome::Exited(code) => return Ok(AfterRun::Exit(code)),
        SuperviseOutcome::Signaled(signal) => supervisor.shut_down_on_signal(signal, &argv).await?,
    }
    Ok(AfterRun::Exit(ExitCode::SUCCESS))
}

/// Runs the monitor, the [version check](version) and, on a client, the [open query](open_query).
async fn until_restart_is_due(monitor: &Monitor) -> RestartCause {
    let context = &monitor.context;
    let is_client = context.config.is_client();
    tokio::select! {
        cause = restart_on_panic("monitor", || monitor.run()) => cause,
        never = version::warn_if_too_old(context) => match never {},
        never = open_query::keep_open(&context.consul), if is_client => match never {},
    }
}

/// Sets the read limit if that is possible, and returns the agent's flags for it.
async fn set_read_limit(monitor: &mut Monitor, command: &AgentCommand) -> Vec<OsString> {
    let command = command.clone();
    let job = async move |context: &Context| read_limit::set(context, &command).await;
    let Some(limit) = monitor.worker.run(job).await else {
        return Vec::new();
    };
    monitor.state().record_read_limit();
    monitor.recovery_token = limit.recovery_token;
    limit.flags
}

/// Abandons the shutdown steps, which could block on the disk forever. A server with a hung disk
/// does not contribute to the quorum anyway.
fn skip_shutdown_steps() -> ShutdownOutcome {
    warn!(reason = %Reason::DiskHangs, "disk is hung; stopping the agent immediately");
    ShutdownOutcome::default()
}

/// Waits until the disk hangs during a shutdown. A snapshot that is being written gets more time,
/// because stopping the agent would abort a restore.
async fn until_disk_hangs(monitor: &Monitor) {
    let observer = &monitor.observer;
    // The monitor's worker is busy with the shutdown steps.
    let worker = monitor.worker.concurrent();
    loop {
        observer.disk.until_hung().await;
        let agent_start = observer.started;
        let listing = worker.run(async move |context| context.data.snapshots_since(agent_start));
        let may_write_snapshot = match timeout(SNAPSHOT_POLL_INTERVAL, listing).await {
            Ok(snapshots) => snapshots.iter().flatten().any(|it| it.is_partial),
            Err(_) => true,
        };
        if !may_write_snapshot || has_snapshot_timed_out(&observer.disk.view()) {
            return;
        }
        sleep(SNAPSHOT_POLL_INTERVAL).await;
    }
}

/// Waits until the HTTP API of a newly started agent responds.
async fn until_responding(agent: &AgentClient) {
    while agent.ping().await.is_err() {
        sleep(START_POLL_INTERVAL).await;
    }
}

/// Runs a command unchanged, without any of convene's startup checks or config. Forwards all
/// signals, and returns its exit code.
pub async fn run_unprepared(
    mut signals: SignalReceiver,
    argv: &[OsString],
) -> Result<ExitCode, Failure> {
    let mut process = Process::start(argv, Launch::Unchanged)?;
    loop {
        match signals.next().await {
            Signal::SIGCHLD => {
                if let Some(code) = process.reap() {
                    return Ok(code.into());
                }
            }
            // A terminal would send these to the whole process group.
            signal @ (Signal::SIGINT | Signal::SIGQUIT) => process.signal_group(signal),
            signal => process.signal(signal),
        }
    }
}

impl Supervisor<'_> {
    /// Runs `work` until it completes, the agent exits, or a termination signal arrives. All other
    /// signals are forwarded to the agent.
    async fn supervise<T>(
        &mut self,
        mut work: Pin<&mut impl Future<Output = T>>,
    ) -> SuperviseOutcome<T> {
        loop {
            tokio::select! {
                signal = self.signals.next() => match signal {
                    Signal::SIGTERM | Signal::SIGINT => return SuperviseOutcome::Signaled(signal),
                    Signal::SIGCHLD => if let Some(code) = self.process.reap() {
                        return SuperviseOutcome::Exited(code.into());
                    },
                    signal => self.process.signal(signal),
                },
                output = &mut work => return SuperviseOutcome::Done(output),
            }
        }
    }

    /// Shuts the agent down in response to a signal. If its leave is interrupted, starts the agent
    /// again with `argv` to complete the leave, because the peers may have no quorum without this
    /// server.
    async fn shut_down_on_signal(
        &mut self,
        signal: Signal,
        argv: &[OsString],
    ) -> Result<(), Failure> {
        let (started, trigger) = (Instant::now(), Trigger::Signal(signal));
        while let Some(outcome) = self.shut_down(started, trigger).await
            && let Some(deadline) = outcome.resume_leave_before
            && Instant::now() < deadline
            && !self.must_exit
        {
            warn!(reason = %Reason::AgentRestarted, "restarting the agent to complete its leave");
            self.process = Process::start(argv, self.launch)?;
            let responding = timeout_at(deadline, until_responding(&self.monitor.context.consul));
            if self.while_stopping(pin!(responding)).await.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Runs the steps of a shutdown that started at `started`, and then stops the agent. Returns
    /// `None` if the agent exited and the steps did not finish.
    async fn shut_down(&mut self, started: Instant, trigger: Trigger) -> Option<ShutdownOutcome> {
        METRICS.set_phase("stopping");
        let monitor = self.monitor;
        let args = self.args.clone();
        let steps = monitor
            .worker
            .run(async move |context| shut_down(context, &args, started, trigger).await);
        let mut steps = pin!(async {
            lift_for_shutdown(monitor).await;
            tokio::select! {
                outcome = steps => outcome,
                () = until_disk_hangs(monitor) => skip_shutdown_steps(),
            }
        });
        match self.while_stopping(steps.as_mut()).await {
            Some(outcome) => {
                self.stop(outcome.signal, outcome.kill_after).await;
                Some(outcome)
            }
            None => timeout(STEPS_AFTER_EXIT_TIMEOUT, steps).await.ok(),
        }
    }

    /// Reports the cause of a restart, and stops the agent.
    async fn stop_for_restart(&mut self, cause: RestartCause) {
        let Context {
            config,
            events,
            start_blocker,
            ..
        } = &*self.monitor.context;
        if let RestartCause::DiskHung(_) = cause {
            // SIGKILL stops the heartbeats. A thread that is blocked on the disk survives it,
            // though, and keeps the ports open.
            self.process.kill();
            start_blocker.send_replace(Some(Failure::from_error(Reason::DiskHangs, &cause)));
        }
        events.warn(cause.reason(), &cause.to_string()).await;
        match cause {
            RestartCause::DiskHung(_) => self.until_exited().await,
            RestartCause::AddressChanged(_) => {
                self.shut_down(Instant::now(), Trigger::AddressChanged)
                    .await;
            }
            _ if config.is_client() => self.stop(Signal::SIGTERM, CLIENT_KILL_AFTER).await,
            // A server must keep its vote, even if it is configured to leave on SIGTERM, so kill it
            // instead.
            _ if config.leaves_on(Signal::SIGTERM) => self.stop(Signal::SIGKILL, KILL_AFTER).await,
            _ => self.stop(Signal::SIGTERM, KILL_AFTER).await,
        }
    }

    /// Runs `work` while the agent is being stopped. A further termination signal only prevents a
    /// restart. Returns `None` if the agent exits first.
    async fn while_stopping<T>(
        &mut self,
        mut work: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        loop {
            match self.supervise(work.as_mut()).await {
                SuperviseOutcome::Done(output) => return Some(output),
                // SIGINT comes from a user, and a second one means "exit now". Consul exits
                // immediately on its second signal, but may not have received a first one yet, so
                // send two.
                SuperviseOutcome::Signaled(signal) => {
                    self.must_exit = true;
                    if signal == Signal::SIGINT {
                        self.process.signal(Signal::SIGTERM);
                        // Skip the second signal for a server in Kubernetes (where the namespace is
                        // set). It exits on SIGTERM anyway, and could leave the cluster on SIGINT.
                        let config = &self.monitor.context.config;
                        if config.is_client() || config.namespace().is_none() {
                            self.process.signal(Signal::SIGINT);
                        }
                    }
                }
                SuperviseOutcome::Exited(_) => return None,
            }
        }
    }

    /// Sends `signal` to the agent and waits for it to exit. Kills it after `kill_after`.
    async fn stop(&mut self, signal: Signal, kill_after: Duration) {
        self.process.signal(signal);
        let has_timed_out = self.while_stopping(pin!(sleep(kill_after))).await.is_some();
        if has_timed_out {
            warn!(reason = %Reason::AgentKilled, "the agent did not stop in time: killing it");
            self.process.kill();
            self.until_exited().await;
        }
    }

    async fn until_exited(&mut self) {
        self.while_stopping(pin!(pending::<()>())).await;
    }
}
