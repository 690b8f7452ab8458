//! Runs the agent: prepares its start, watches it while it runs, and does the steps before it
//! stops.
//!
//! What touches the volume runs on another thread: see [`Thread`].

mod http;
pub mod probes;
pub mod process;
pub mod recovery_agent;
pub mod stand_in;

use crate::server::cluster::peers_json;
use crate::server::context::Context;
use crate::server::monitor::Monitor;
use crate::server::monitor::auto_repair::AutoRepair;
use crate::server::monitor::observer::Observer;
use crate::server::monitor::restart_cause::RestartCause;
use crate::server::observe::disk::Disk;
use crate::server::start::{Prepared, prepare};
use crate::server::stop::rules::KILL_AFTER;
use crate::server::stop::{Outcome, Trigger, shut_down};
use crate::server::thread::{Thread, despite_panics};
use crate::settings::Role;
use crate::settings::args::ShutdownArgs;
use convene_consul::AgentClient;
use convene_consul::agent_command::AgentCommand;
use convene_report::metrics::METRICS;
use convene_report::{Failure, Reason};
use nix::sys::signal::Signal;
use probes::{ProbePort, Probes};
use process::{Launch, Process, Signals, exit_code_of};
use recovery_agent::{Recovery, complete_recovery};
use stand_in::StandIn;
use std::ffi::OsString;
use std::future::pending;
use std::pin::{Pin, pin};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

/// How long the steps of a shutdown may continue after the agent has exited, for example to release
/// the restart lock of a server that was scaled down.
const STEPS_AFTER_EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an agent runs at least before convene restarts it since it has lost the cluster. This
/// time doubles with each such restart, so that restarts that do not help become rare.
const MIN_RUN: Duration = Duration::from_secs(60);
const MAX_MIN_RUN: Duration = Duration::from_secs(3600);
/// How long a client that convene restarts may take to stop. It first leaves, which takes 4 s.
const CLIENT_KILL_AFTER: Duration = Duration::from_secs(8);
/// The pause before a leader whose disk has hung starts again. There is none the first time. Then
/// it doubles, but stays short, since the cluster lacks a voter meanwhile.
const MIN_DISK_PAUSE: Duration = Duration::from_secs(5);
const MAX_DISK_PAUSE: Duration = Duration::from_secs(30);
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The agent's process, and the signals that convene receives while it runs.
struct Supervisor<'a> {
    process: Process,
    launch: Launch,
    signals: &'a mut Signals,
    monitor: &'a Monitor,
    args: &'a ShutdownArgs,
    /// Whether convene was asked to stop while the agent was already being stopped. It then exits
    /// instead of starting the agent again.
    must_exit: bool,
}

/// Why [`Supervisor::supervise`] returned.
enum End<T> {
    Done(T),
    /// This signal asks convene to stop: SIGTERM or SIGINT.
    Stopped(Signal),
    Exited(ExitCode),
}

/// What follows one run of the agent.
enum Next {
    Exit(ExitCode),
    Restart(RestartCause),
}

/// How the preparation of a start has ended.
pub enum Preparation {
    Done(Prepared),
    /// The start is prepared, and a recovery is complete. The server has no log to apply then.
    Recovered(Prepared),
    /// A signal has stopped convene, or the agent of a recovery has failed.
    Exit(ExitCode),
}

/// Prepares the agent's start, and completes a recovery if `peers.json` asks for one.
pub async fn prepare_start(
    signals: &mut Signals,
    context: &Arc<Context>,
    thread: &Thread,
    command: &AgentCommand,
) -> Result<Preparation, Failure> {
    let steps = async {
        let shared = Arc::clone(context);
        let prepared = thread.run(async move || prepare(&shared).await).await?;
        if context.config.role == Role::Client || !peers_json::exists(&context.data)? {
            return Ok(Preparation::Done(prepared));
        }
        info!(
            "a first agent applies peers.json, and ends. It may log that its gossip port is taken"
        );
        Ok(
            match complete_recovery(context, command, &prepared.config_argument).await? {
                Recovery::Complete => Preparation::Recovered(prepared),
                Recovery::Failed(code) => Preparation::Exit(code.into()),
            },
        )
    };
    until_stopped(signals, steps)
        .await
        .unwrap_or_else(|code| Ok(Preparation::Exit(code)))
}

/// Runs `work` until it is done, or until a signal such as SIGTERM arrives: then the error is the
/// exit code. Use this only while no agent runs, since it forwards no signal.
pub async fn until_stopped<T>(
    signals: &mut Signals,
    work: impl Future<Output = T>,
) -> Result<T, ExitCode> {
    let mut work = pin!(work);
    loop {
        tokio::select! {
            signal = signals.next() => if let Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT = signal {
                return Err(exit_code_of(signal).into());
            },
            done = &mut work => return Ok(done),
        }
    }
}

/// Runs an agent until it exits. Returns 0 after a planned shutdown, although Consul itself exits
/// with 1 after SIGTERM.
pub async fn run(
    mut signals: Signals,
    context: Context,
    disk: Disk,
    probe_port: Option<ProbePort>,
    mut auto_repair: AutoRepair,
    command: &AgentCommand,
    args: &ShutdownArgs,
) -> Result<ExitCode, Failure> {
    let mut monitor = Monitor {
        observer: Observer::new(&context.config, disk.clone()),
        context: Arc::new(context),
        thread: Thread::default(),
        probe_port: probe_port.map(|it| it.port),
    };
    let probes = Probes::start(
        probe_port,
        monitor.context.obstacle.subscribe(),
        monitor.observer.clone(),
    );
    // A server's first restart has no pause: all servers may be waiting for it.
    let mut min_run = match monitor.context.config.role {
        Role::Server => Duration::ZERO,
        Role::Client => MIN_RUN,
    };
    let (mut disk_pause, mut sealed_at) = (Duration::ZERO, None);
    if !auto_repair.is_enabled() {
        info!(
            auto_repair = false,
            "auto-repair is disabled by --auto-repair"
        );
    }
    loop {
        monitor.history().auto_repair = auto_repair;
        monitor.history().earliest_restart = min_run;
        monitor.history().sealed_at = sealed_at;
        let restart = match run_once(&mut signals, &monitor, command, args).await? {
            Next::Exit(code) => return Ok(code),
            Next::Restart(restart) => restart,
        };
        auto_repair = monitor.history().auto_repair.clone();
        if restart == RestartCause::VolumeHasSpace {
            sealed_at = monitor.history().seal();
        }
        match restart {
            RestartCause::AddressChanged(_) => {}
            RestartCause::DiskHangs(_) => {
                let disk_answers = async {
                    disk.next_write().await;
                    sleep(disk_pause).await;
                };
                if let Err(code) = until_stopped(&mut signals, disk_answers).await {
                    return Ok(code);
                }
                disk_pause = (disk_pause * 2).clamp(MIN_DISK_PAUSE, MAX_DISK_PAUSE);
            }
            // convene exits, and the container restarts.
            RestartCause::ExpectChanged { .. } => {
                return Err(Failure::from_error(restart.reason(), &restart));
            }
            _ => min_run = (min_run * 2).clamp(MIN_RUN, MAX_MIN_RUN),
        }
        monitor.observer = Observer::new(&monitor.context.config, disk.clone());
        probes.observer.send_replace(monitor.observer.clone());
        monitor.context.obstacle.send_replace(None);
    }
}

/// Prepares one start of the agent, runs the agent, and stops it.
async fn run_once(
    signals: &mut Signals,
    monitor: &Monitor,
    command: &AgentCommand,
    args: &ShutdownArgs,
) -> Result<Next, Failure> {
    let Monitor {
        context, thread, ..
    } = monitor;
    METRICS.enter("preparing");
    // `prepared` also has the lock of the data directory, which convene must hold as long as the
    // agent may run.
    let (prepared, stand_in) = match prepare_start(signals, context, thread, command).await? {
        Preparation::Done(prepared) => {
            (prepared, StandIn::for_start(command, &context.config).await)
        }
        Preparation::Recovered(prepared) => (prepared, None),
        Preparation::Exit(code) => return Ok(Next::Exit(code)),
    };
    let words = command.with_flag(&prepared.config_argument);
    let launch = stand_in.as_ref().map_or(Launch::Prepared, StandIn::launch);
    let mut agent = Supervisor {
        process: Process::start(&words, launch)?,
        launch,
        signals,
        monitor,
        args,
        must_exit: false,
    };
    info!("started the agent");
    METRICS.enter("running");
    // The monitor must end before the shutdown, which needs its thread.
    let end = agent
        .supervise(pin!(despite_panics("monitor", || monitor.run())))
        .await;
    match end {
        End::Done(restart) => {
            agent.stop_for(restart).await;
            if !agent.must_exit {
                return Ok(Next::Restart(restart));
            }
        }
        End::Exited(code) => return Ok(Next::Exit(code)),
        End::Stopped(signal) => agent.shut_down_on_signal(signal, &words).await?,
    }
    Ok(Next::Exit(ExitCode::SUCCESS))
}

/// Gives up the steps of a shutdown, which may wait for the disk for ever. A server whose disk
/// hangs does not count for a majority anyway.
fn without_steps() -> Outcome {
    warn!(reason = %Reason::DiskHangs, "stopping the agent at once, since its disk hangs");
    Outcome::default()
}

/// Waits until the API of an agent that was just started answers.
async fn until_answering(agent: &AgentClient) {
    while agent.answers().await.is_err() {
        sleep(START_POLL_INTERVAL).await;
    }
}

/// Runs a command that convene does not prepare. Forwards all signals to it, and returns its exit
/// code.
pub async fn run_as_it_is(mut signals: Signals, words: &[OsString]) -> Result<ExitCode, Failure> {
    let mut process = Process::start(words, Launch::Unchanged)?;
    loop {
        match signals.next().await {
            Signal::SIGCHLD => {
                if let Some(code) = process.reap() {
                    return Ok(code.into());
                }
            }
            // A terminal sends these signals to all processes of the command.
            signal @ (Signal::SIGINT | Signal::SIGQUIT) => process.signal_group(signal),
            signal => process.signal(signal),
        }
    }
}

impl Supervisor<'_> {
    /// Runs `work` until it is done, the agent exits, or convene is asked to stop. Forwards all
    /// other signals to the agent.
    async fn supervise<T>(&mut self, mut work: Pin<&mut impl Future<Output = T>>) -> End<T> {
        loop {
            tokio::select! {
                signal = self.signals.next() => match signal {
                    Signal::SIGTERM | Signal::SIGINT => return End::Stopped(signal),
                    Signal::SIGCHLD => if let Some(code) = self.process.reap() {
                        return End::Exited(code.into());
                    },
                    signal => self.process.signal(signal),
                },
                done = &mut work => return End::Done(done),
            }
        }
    }

    /// Shuts the agent down after a signal. If its leave breaks off, starts the command `words`
    /// again to complete it: the other servers may have no quorum without this one.
    async fn shut_down_on_signal(
        &mut self,
        signal: Signal,
        words: &[OsString],
    ) -> Result<(), Failure> {
        let (begun, trigger) = (Instant::now(), Trigger::Signal(signal));
        while let Some(outcome) = self.shut_down(begun, trigger).await
            && let Some(until) = outcome.complete_before
            && Instant::now() < until
            && !self.must_exit
        {
            warn!(reason = %Reason::AgentRestarted, "restarting the agent to complete its leave");
            self.process = Process::start(words, self.launch)?;
            let answers = timeout_at(
                until,
                until_answering(&self.monitor.context.config.agent_client),
            );
            if self.finish(pin!(answers)).await.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Does the steps of a shutdown that has `begun`, and then stops the agent. Returns `None` if
    /// the agent has exited, and the steps did not end.
    async fn shut_down(&mut self, begun: Instant, trigger: Trigger) -> Option<Outcome> {
        METRICS.enter("stopping");
        let (thread, disk) = (&self.monitor.thread, &self.monitor.observer.disk);
        let (context, args) = (Arc::clone(&self.monitor.context), self.args.clone());
        let steps = thread.run(async move || shut_down(&context, &args, begun, trigger).await);
        let mut steps = pin!(async {
            tokio::select! {
                outcome = steps => outcome,
                () = disk.until_hangs() => without_steps(),
            }
        });
        match self.finish(steps.as_mut()).await {
            Some(outcome) => {
                self.stop(outcome.signal, outcome.kill_after).await;
                Some(outcome)
            }
            None => timeout(STEPS_AFTER_EXIT_TIMEOUT, steps).await.ok(),
        }
    }

    /// Says why the agent restarts, and stops it.
    async fn stop_for(&mut self, restart: RestartCause) {
        let Context {
            config,
            events,
            obstacle,
            ..
        } = &*self.monitor.context;
        if let RestartCause::DiskHangs(_) = restart {
            // This ends the agent's heartbeats. But a thread that waits for the disk remains, and
            // keeps the ports open.
            self.process.kill();
            obstacle.send_replace(Some(Failure::from_error(Reason::DiskHangs, &restart)));
        }
        events.warn(restart.reason(), &restart.to_string()).await;
        match restart {
            RestartCause::DiskHangs(_) => self.until_exited().await,
            RestartCause::AddressChanged(_) => {
                self.shut_down(Instant::now(), Trigger::AddressChanged)
                    .await;
            }
            _ if config.role == Role::Client => self.stop(Signal::SIGTERM, CLIENT_KILL_AFTER).await,
            // A server keeps its vote, also if the user's settings make it leave on SIGTERM.
            _ if config.leaves_on(Signal::SIGTERM) => self.stop(Signal::SIGKILL, KILL_AFTER).await,
            _ => self.stop(Signal::SIGTERM, KILL_AFTER).await,
        }
    }

    /// Runs `work` while the agent is being stopped. Another request to stop then only means that
    /// convene must not start the agent again. Returns `None` if the agent exits first.
    async fn finish<T>(&mut self, mut work: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        loop {
            match self.supervise(work.as_mut()).await {
                End::Done(done) => return Some(done),
                // Only people send SIGINT. The second one means that the agent must stop at once.
                // Consul does that when it gets two signals, and it may have got none so far.
                End::Stopped(signal) => {
                    self.must_exit = true;
                    if signal == Signal::SIGINT {
                        self.process.signal(Signal::SIGTERM);
                        // A server in Kubernetes exits on SIGTERM, but would leave on SIGINT.
                        let config = &self.monitor.context.config;
                        if config.role == Role::Client || config.namespace.is_none() {
                            self.process.signal(Signal::SIGINT);
                        }
                    }
                }
                End::Exited(_) => return None,
            }
        }
    }

    /// Sends `signal` to the agent, and waits until it has exited. Kills an agent that takes too
    /// long.
    async fn stop(&mut self, signal: Signal, kill_after: Duration) {
        self.process.signal(signal);
        let takes_too_long = self.finish(pin!(sleep(kill_after))).await.is_some();
        if takes_too_long {
            warn!(reason = %Reason::AgentKilled, "the agent did not stop in time: killing it");
            self.process.kill();
            self.until_exited().await;
        }
    }

    async fn until_exited(&mut self) {
        self.finish(pin!(pending::<()>())).await;
    }
}
