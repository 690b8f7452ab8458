//! Owns the running agent's process: forwards signals to it, and stops it.

use crate::lifecycle::context::Context;
use crate::lifecycle::monitor::Monitor;
use crate::lifecycle::process::{Launch, Process, SignalReceiver};
use crate::lifecycle::stop::{ShutdownOutcome, Trigger, shut_down};
use crate::settings::args::ShutdownArgs;
use convene_consul::AgentClient;
use convene_report::metrics::METRICS;
use convene_report::{Failure, Reason};
use convene_rules::monitor::restart_cause::RestartCause;
use convene_rules::stop::restore::has_snapshot_timed_out;
use convene_rules::stop::timing::KILL_AFTER;
use nix::sys::signal::Signal;
use std::ffi::OsString;
use std::future::pending;
use std::pin::{Pin, pin};
use std::process::ExitCode;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::warn;

/// How long the shutdown steps in [`shut_down`] may continue after the agent has exited, for
/// example to release the restart lock of a scaled-down server.
const STEPS_AFTER_EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may take to exit during a restart. A client first leaves the cluster, which
/// takes 4 s.
const CLIENT_KILL_AFTER: Duration = Duration::from_secs(8);
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a shutdown checks whether a snapshot explains a disk that seems to hang.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The agent's process, and the signals that convene receives while it runs.
pub(super) struct Supervisor<'a> {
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
pub(super) enum SuperviseOutcome<T> {
    /// The supervised work completed with this output.
    Done(T),
    /// convene received SIGTERM or SIGINT.
    Signaled(Signal),
    /// The agent exited.
    Exited(ExitCode),
}

impl<'a> Supervisor<'a> {
    /// Starts the agent.
    pub(super) fn start(
        argv: &[OsString],
        launch: Launch,
        signals: &'a mut SignalReceiver,
        monitor: &'a Monitor,
        args: &'a ShutdownArgs,
    ) -> Result<Self, Failure> {
        monitor.context.is_agent_stopping.store(false, SeqCst);
        Ok(Self {
            process: Process::start(argv, launch)?,
            launch,
            signals,
            monitor,
            args,
            must_exit: false,
        })
    }

    pub(super) fn must_exit(&self) -> bool {
        self.must_exit
    }

    /// Runs `work` until it completes, the agent exits, or a termination signal arrives. All other
    /// signals are forwarded to the agent.
    pub(super) async fn supervise<T>(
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
    pub(super) async fn shut_down_on_signal(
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
            tokio::select! {
                outcome = steps => outcome,
                () = until_disk_hangs(monitor) => skip_shutdown_steps(),
                never = monitor.run_during_shutdown() => match never {},
            }
        });
        match self.while_stopping(steps.as_mut()).await {
            Some(outcome) => {
                self.stop(outcome.signal, outcome.kill_after).await;
                if let Some(withdrawal) = &outcome.withdrawal {
                    withdrawal.repeat().await;
                }
                Some(outcome)
            }
            None => timeout(STEPS_AFTER_EXIT_TIMEOUT, steps).await.ok(),
        }
    }

    /// Reports the cause of a restart, and stops the agent.
    pub(super) async fn stop_for_restart(&mut self, cause: RestartCause) {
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
                        self.monitor.context.is_agent_stopping.store(true, SeqCst);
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
