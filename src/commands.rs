//! The subcommands. Each reads its arguments, calls the module that does the work, and prints the
//! result.

/// Formats a line for [`convene_report::terminal::print`].
macro_rules! print_line {
    ($($text:tt)*) => {
        convene_report::terminal::print(format_args!($($text)*))
    };
}

mod check;
mod completions;
mod discover;
#[cfg(feature = "tools")]
mod doctor;
pub mod entrypoint;
mod init;
#[cfg(feature = "tools")]
mod inject;
mod install;
mod leave;
#[cfg(feature = "tools")]
mod operations;
mod recover;
#[cfg(feature = "tools")]
mod rescue;
mod run;
#[cfg(feature = "controllers")]
mod secrets;
#[cfg(feature = "tools")]
mod snapshot;
#[cfg(feature = "controllers")]
mod sync;
mod variables;
mod version;

use crate::cli::{Command, DataDirArg, InitArgs, RunArgs};
use crate::settings::{Resolved, StartedAgent};
use crate::volume::{self, DataDir};
use convene_consul::config::DEFAULT_DATA_DIR;
use convene_consul::config::command::{AgentCommand, running_agent, waiting_data_dir};
use convene_report::{Code, Failure, Reason};
use std::process::ExitCode;
use tracing::warn;

pub async fn dispatch(command: Command) -> Result<ExitCode, Failure> {
    if !cfg!(target_os = "linux") && needs_linux(&command) {
        let message =
            "this command runs only on Linux, in the agent's container or alongside the agent";
        return Err(Failure::new(Reason::InvalidConfiguration, message));
    }
    match command {
        Command::Run(args) => run::run(args).await,
        Command::Init(args) => init::init(args).await,
        Command::Leave(args) => leave::leave(&args).await,
        Command::Check(args) => check::check(&args).await,
        Command::Discover(args) => discover::discover(&args).await,
        #[cfg(feature = "controllers")]
        Command::Sync(args) => sync::sync(&args).await,
        #[cfg(feature = "controllers")]
        Command::Secrets(args) => secrets::secrets(args).await,
        #[cfg(feature = "tools")]
        Command::Doctor(args) => doctor::doctor(&args).await,
        #[cfg(feature = "tools")]
        Command::Inject(args) => inject::inject(&args),
        Command::Recover(args) => recover::recover(&args).await,
        #[cfg(feature = "tools")]
        Command::Rescue(args) => rescue::rescue(&args).await,
        #[cfg(feature = "tools")]
        Command::Snapshot(command) => snapshot::snapshot(&command).await,
        #[cfg(feature = "tools")]
        Command::Backup(command) => operations::backup(&command).await,
        #[cfg(feature = "tools")]
        Command::ReplaceDisk(args) => operations::replace_disk(&args).await,
        #[cfg(feature = "tools")]
        Command::Rotate(command) => operations::rotate(&command).await,
        Command::Install { directory } => install::install(&directory).map(|()| ExitCode::SUCCESS),
        Command::Completions { shell } => Ok(completions::completions(shell)),
        Command::Version => Ok(version::version()),
    }
}

/// Whether a command inspects the agent's process, files or ports.
fn needs_linux(command: &Command) -> bool {
    match command {
        Command::Completions { .. } | Command::Version => false,
        #[cfg(feature = "tools")]
        Command::Doctor(_)
        | Command::Inject(_)
        | Command::Rescue(_)
        | Command::Snapshot(_)
        | Command::Backup(_)
        | Command::ReplaceDisk(_)
        | Command::Rotate(_) => false,
        _ => true,
    }
}

/// Whether a command is the main process of a container whose log an operator reads.
pub fn is_main_process(command: &Command) -> bool {
    match command {
        Command::Run(_) | Command::Init(_) => true,
        #[cfg(feature = "controllers")]
        Command::Sync(_) | Command::Secrets(_) => true,
        _ => false,
    }
}

/// Whether a command starts an agent with `log_json` enabled.
pub fn logs_json(command: &Command) -> bool {
    let (Command::Run(RunArgs { command, .. }) | Command::Init(InitArgs { command, .. })) = command
    else {
        return false;
    };
    AgentCommand::read(command.clone())
        .is_ok_and(|agent| agent.config.boolean("log_json") == Some(true))
}

fn log_config_warnings(resolved: &Resolved) {
    for warning in &resolved.warnings {
        warn!(reason = %Reason::ConfigurationUnclear, "{warning}");
    }
}

/// Loads an agent that another process started, and resolves its config.
fn load_started_agent(args: &DataDirArg) -> Result<(StartedAgent, Resolved), Failure> {
    let agent = read_started_agent(args)?;
    let resolved = agent.resolve(&agent.environment());
    Ok((agent, resolved))
}

/// Finds an agent that another process started, and reads its state file.
fn read_started_agent(args: &DataDirArg) -> Result<StartedAgent, Failure> {
    let mut agent = find_agent(args);
    let data = DataDir::open(&agent.data_dir).map_err(|error| match args.data_dir {
        Some(_) => error.into(),
        None => data_dir_not_found(agent.command.as_ref(), error),
    })?;
    agent.state = data.state()?;
    Ok(agent)
}

/// Returns the problem if the running agent does not use what `convene init` prepared.
fn init_mismatch(agent: &StartedAgent) -> Option<Failure> {
    let is_prepared_by_init = agent
        .state
        .as_ref()
        .is_some_and(|state| state.is_prepared_by_init);
    agent
        .command
        .as_ref()?
        .check_loads_rendered_config(&agent.data_dir, is_prepared_by_init)
}

/// Explains why no data directory was found. `error` is from opening the agent's `data_dir` or, if
/// that is unknown, the default of Consul's image.
fn data_dir_not_found(running_command: Option<&AgentCommand>, error: volume::Error) -> Failure {
    let prefix = match running_command {
        Some(agent) if agent.config.path("data_dir").is_some() => return error.into(),
        Some(agent) => format!(
            "an agent is running here, but its data directory is unknown: {}. Run this command as \
             the agent's user, or",
            agent.read_errors.join("; ")
        ),
        None => "could not identify a single running agent:".to_owned(),
    };
    let message = format!("{prefix} set --data-dir to the agent's data directory");
    Failure::new(Reason::DataDirUnusable, message)
}

/// Returns the agent's data directory, and its command if it is running. Without `--data-dir`,
/// looks for the agent in this container, and then for a convene that is waiting to start it.
fn find_agent(args: &DataDirArg) -> StartedAgent {
    let (agent_data_dir, command) = running_agent(args.data_dir.as_deref()).unzip();
    let data_dir = args
        .data_dir
        .clone()
        .or(agent_data_dir)
        .or_else(waiting_data_dir);
    StartedAgent {
        data_dir: data_dir.unwrap_or(DEFAULT_DATA_DIR.into()),
        command,
        state: None,
    }
}

/// The exit code of a command that answers a question.
fn exit_code(is_positive: bool) -> ExitCode {
    if is_positive {
        Code::Success
    } else {
        Code::Negative
    }
    .into()
}
