//! Supervises the agent: prepares its start, monitors it while it runs, and shuts it down.
//!
//! Anything that touches the volume runs on a separate thread: see [`VolumeWorker`].

mod http;
mod open_query;
pub mod probes;
pub mod recovery_agent;
mod refutation;
pub mod stand_in;
mod supervisor;
mod version;

use super::monitor::queries::AgentObserver;
use crate::lifecycle::cluster::peers_json;
use crate::lifecycle::context::Context;
use crate::lifecycle::executor::restart_on_panic;
use crate::lifecycle::monitor::Monitor;
use crate::lifecycle::observe::disk::DiskWatcher;
use crate::lifecycle::process::{Launch, Process, SignalReceiver, exit_code_of};
use crate::lifecycle::start::read_limit::LimitOptions;
use crate::lifecycle::start::{Prepared, prepare};
use crate::lifecycle::worker::VolumeWorker;
use crate::settings::Role;
use crate::settings::args::ShutdownArgs;
use convene_consul::config::command::AgentCommand;
use convene_pod::Form;
use convene_pod::values::ProbePort;
use convene_report::Failure;
use convene_report::metrics::METRICS;
use convene_rules::monitor::auto_repair::AutoRepair;
use convene_rules::monitor::restart_cause::RestartCause;
use convene_rules::monitor::restarts::{NextStart, RestartHistory};
use nix::sys::signal::Signal;
use probes::Probes;
use recovery_agent::{RecoveryOutcome, complete_recovery};
use stand_in::StandIn;
use std::convert::Infallible;
use std::ffi::OsString;
use std::future::pending;
use std::pin::pin;
use std::process::ExitCode;
use supervisor::{SuperviseOutcome, Supervisor};
use tokio::time::sleep;
use tracing::info;

/// The flags of `convene run` that apply to a supervised agent.
pub struct RunOptions {
    pub probe_port: Option<ProbePort>,
    pub auto_repair: bool,
    pub refuse_reads_until_ready: Option<bool>,
    pub shutdown: ShutdownArgs,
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
    options: LimitOptions,
) -> Result<Preparation, Failure> {
    let steps = worker.run(async move |context| {
        let prepared = prepare(context, Some(&options)).await?;
        if context.config.is_client() || !peers_json::exists(&context.data)? {
            return Ok(Preparation::Done(prepared));
        }
        info!(
            "applying peers.json with a temporary agent, which may log that its gossip port is in use"
        );
        Ok(
            match complete_recovery(context, &options.command, &prepared.config.argument).await? {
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
        old_tokens_modified: None,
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
    let limit_options = LimitOptions {
        setting: options.refuse_reads_until_ready,
        form: Form::Run,
        command: command.clone(),
    };
    // `prepared` also holds the data directory lock, so it must live as long as the agent.
    let (prepared, stand_in) = match prepare_start(signals, worker, limit_options).await? {
        Preparation::Done(prepared) => (prepared, StandIn::for_start(command, config).await),
        Preparation::Recovered(prepared) => (prepared, None),
        Preparation::Exit(code) => return Ok(AfterRun::Exit(code)),
    };
    let argv = command.words_with_final_argument(&prepared.config.argument);
    let mut first_argv = argv.clone();
    if let Some(limit) = prepared.read_limit {
        // `convene check` recognizes the rendered config only as the final argument.
        first_argv.splice(command.words.len()..command.words.len(), limit.flags);
        monitor.state().record_read_limit(limit.persistence);
        monitor.recovery_token = limit.recovery_token;
        monitor.old_tokens_modified = limit.old_tokens_modified;
    }
    let launch = stand_in.as_ref().map_or(Launch::Prepared, StandIn::launch);
    // `stand_in` serves requests until it is dropped, so it too must live as long as the agent.
    let mut supervisor =
        Supervisor::start(&first_argv, launch, signals, monitor, &options.shutdown)?;
    info!("started the agent");
    METRICS.set_phase("running");
    // The monitor's future is dropped at the end of this statement. That must happen before
    // the shutdown starts, because the two share a worker.
    let outcome = supervisor
        .supervise(pin!(until_restart_is_due(monitor, options)))
        .await;
    match outcome {
        SuperviseOutcome::Done(cause) => {
            supervisor.stop_for_restart(cause).await;
            if !supervisor.must_exit() {
                return Ok(AfterRun::Restart(cause));
            }
        }
        SuperviseOutcome::Exited(code) => return Ok(AfterRun::Exit(code)),
        SuperviseOutcome::Signaled(signal) => supervisor.shut_down_on_signal(signal, &argv).await?,
    }
    Ok(AfterRun::Exit(ExitCode::SUCCESS))
}

/// Runs the monitor and the [version check](version). Also runs the [open query](open_query) on a
/// client, and the [`refutation`] on a server.
async fn until_restart_is_due(monitor: &Monitor, options: &RunOptions) -> RestartCause {
    let context = &monitor.context;
    let is_client = context.config.is_client();
    let refutation = async {
        let worker = monitor.worker.concurrent();
        let may_withdraw = options.shutdown.may_withdraw;
        let work = async move |context: &Context| {
            refutation::join_servers_after_withdrawal(context, may_withdraw).await
        };
        worker.run(work).await;
        pending::<Infallible>().await
    };
    tokio::select! {
        cause = restart_on_panic("monitor", || monitor.run()) => cause,
        never = version::warn_if_too_old(context) => match never {},
        never = open_query::keep_open(&context.consul), if is_client => match never {},
        never = refutation, if !is_client => match never {},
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
