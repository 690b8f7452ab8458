//! `convene run -- consul agent …`, used as a container entrypoint. Exits with 0 after a graceful
//! shutdown, with 75 to request a container restart, and otherwise with the agent's exit code.

use super::{log_config_warnings, variables};
use crate::cli::RunArgs;
use crate::lifecycle::context::Context;
use crate::lifecycle::kubernetes::KubeApi;
use crate::lifecycle::monitor::queries::AgentObserver;
use crate::lifecycle::observe::disk::DiskWatcher;
use crate::lifecycle::process::{Launch, SignalReceiver, check_executable, exec};
use crate::lifecycle::run::probes::Probes;
use crate::lifecycle::run::{
    Preparation, RunOptions, prepare_start, run as run_agent, run_unprepared, stand_in,
    unless_terminated,
};
use crate::lifecycle::start::read_limit::LimitOptions;
use crate::lifecycle::worker::VolumeWorker;
use crate::settings::args::{ShutdownArgs, StartArgs};
use crate::settings::{Config, Environment, Resolved, Role, StartedAgent, data_dir_of};
use convene_consul::config::DEFAULT_DATA_DIR;
use convene_consul::config::command::AgentCommand;
use convene_kubernetes::events::{EventType, Events};
use convene_pod::Form;
use convene_pod::values::ProbePort;
use convene_report::metrics::METRICS;
use convene_report::{Failure, Reason};
use std::process::ExitCode;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

/// How long to wait for the Event to be published before exec'ing a command that convene does not
/// manage.
const EVENT_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn run(args: RunArgs) -> Result<ExitCode, Failure> {
    let mut signals = SignalReceiver::install()?;
    let command = AgentCommand::read(args.command)?;
    check_executable(&command.words)?;
    variables::warn_for_own_environment(&command);
    if !command.persists_data || !command.read_errors.is_empty() {
        return run_unchanged(signals, &command, args.exec, args.probe_port).await;
    }
    let own_command = command.clone();
    let open = VolumeWorker::new(async move || open_context(&args.start, &own_command).await);
    let worker = match unless_terminated(&mut signals, open).await {
        Ok(worker) => worker?,
        Err(code) => return Ok(code),
    };
    if args.exec {
        stand_in::log_start_without_stand_in(&worker.context().config);
        let options = LimitOptions {
            setting: args.refuse_reads_until_ready,
            form: Form::Exec,
            command: command.clone(),
        };
        return match prepare_start(&mut signals, &worker, options).await? {
            Preparation::Done(prepared) | Preparation::Recovered(prepared) => Err(exec(
                &command.words_with_final_argument(&prepared.config.argument),
                Launch::Prepared,
            )),
            Preparation::Exit(code) => Ok(code),
        };
    }
    let disk = worker
        .run(async move |context| match context.config.role() {
            Role::Server => DiskWatcher::start(context.data.clone(), args.disk_timeout),
            Role::Client => DiskWatcher::default(),
        })
        .await;
    let options = RunOptions {
        probe_port: args.probe_port,
        auto_repair: args.auto_repair,
        refuse_reads_until_ready: args.refuse_reads_until_ready,
        shutdown: ShutdownArgs {
            may_withdraw: args.withdraw,
            ..args.shutdown
        },
    };
    run_agent(signals, worker, disk, &command, &options).await
}

/// Resolves the config, logs any warnings about it, and opens the data directory.
async fn open_context(args: &StartArgs, command: &AgentCommand) -> Result<Context, Failure> {
    let env = Environment::read(data_dir_of(&command.config));
    let resolved = Resolved::for_run(args, command, &env);
    log_config_warnings(&resolved);
    Context::new(resolved).await
}

/// Starts a command that persists no data, or that convene cannot parse. convene manages neither
/// its startup nor its shutdown.
async fn run_unchanged(
    signals: SignalReceiver,
    command: &AgentCommand,
    must_exec: bool,
    probe_port: Option<ProbePort>,
) -> Result<ExitCode, Failure> {
    let agent = StartedAgent {
        data_dir: DEFAULT_DATA_DIR.into(),
        ..StartedAgent::default()
    };
    let Resolved { config, consul, .. } = agent.resolve(&Environment::without_data_dir());
    let mut event_task = None;
    if !command.read_errors.is_empty() {
        let message = format!(
            "starting the command unchanged, without convene's preparation and shutdown: {}",
            command.read_errors.join("; ")
        );
        warn!(reason = %Reason::ConfigurationUnclear, "{message}");
        METRICS.unprotected.set(1);
        event_task = Some(tokio::spawn(publish_unmanaged_event(
            config.clone(),
            message,
        )));
    }
    // If convene is PID 1 or serves probes, it must keep running as the command's parent instead of
    // exec'ing the command.
    let must_supervise = probe_port.is_some() || std::process::id() == 1;
    if must_supervise && !must_exec {
        let observer = AgentObserver::new(&config, &consul, DiskWatcher::default());
        Probes::start(probe_port, watch::Sender::new(None).subscribe(), observer);
        return run_unprepared(signals, &command.words).await;
    }
    // Exec the command, so that signals to the process group reach it as they would without
    // convene.
    if let Some(event_task) = event_task {
        let _ = timeout(EVENT_TIMEOUT, event_task).await;
    }
    Err(exec(&command.words, Launch::Unchanged))
}

/// Publishes an Event to report that convene starts the command without managing it.
async fn publish_unmanaged_event(config: Config, message: String) {
    if let Ok(kube) = KubeApi::new(config.namespace()).await.client() {
        Events::new(kube, config.pod_name())
            .publish(EventType::Warning, Reason::ConfigurationUnclear, &message)
            .await;
    }
}
