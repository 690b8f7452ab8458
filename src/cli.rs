//! The command line. Each flag can also be set by an environment variable `CONVENE_…`. An empty
//! variable is treated as not set.

mod help;
mod mistake;
#[cfg(feature = "controllers")]
pub mod secrets;
#[cfg(feature = "tools")]
pub mod tools;

pub use help::example;
pub use mistake::Mistake;

use crate::server::monitor::observer::Probe;
use crate::server::run::probes::ProbePort;
use crate::settings::args::{DiscoveryArgs, ShutdownArgs, StartArgs, duration};
use clap::builder::{BoolishValueParser, Resettable};
use clap::parser::ValueSource;
use clap::{ArgAction, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use convene_report::log::LogFormat;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::Level;

/// Environment variables that are not flags.
const VARIABLES: &str = "\
Other variables:
  CONSUL_HTTP_ADDR, CONSUL_HTTP_TOKEN_FILE and other variables of Consul's CLI
          How to reach the agent
  POD_NAME, POD_NAMESPACE, POD_IPS
          This Pod's name, namespace and addresses, if convene cannot find them out
  NO_COLOR
          Print no colours";

/// Starts and stops Consul servers on Kubernetes without losing their quorum.
#[derive(Debug, Parser)]
#[command(name = "convene", version, max_term_width = 110, after_long_help = VARIABLES)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
    /// How logs are written; auto: as JSON if the agent's own log is JSON (log_json), else as plain
    /// text
    #[arg(
        long,
        env = "CONVENE_LOG_FORMAT",
        default_value = "auto",
        global = true
    )]
    pub log_format: LogFormat,
    /// The least important messages that are logged: error, warn, info, debug or trace
    #[arg(long, env = "CONVENE_LOG_LEVEL", default_value = "info", global = true)]
    pub log_level: Level,
}

// The first line of each comment stands in the list of commands. `help.rs` has their groups.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start, supervise and stop the agent (entrypoint)
    ///
    /// Finds the other servers, waits until the agent can start safely, runs it, and shuts it down
    /// on SIGTERM. Works as PID 1.
    Run(RunArgs),
    /// Prepare the agent's start (init container)
    ///
    /// Waits until the agent can start safely, and writes its configuration.
    Init(InitArgs),
    /// Prepare the agent's stop (preStop hook)
    ///
    /// Does everything that `run` does on SIGTERM before it stops the agent. A server that only
    /// restarts stays in the cluster. To make a server leave by hand, add `--leave=always`.
    Leave(LeaveArgs),
    /// Check whether the agent is ready, live or joined (probe)
    ///
    /// The exit code is 0 if it is, else 1.
    Check(CheckArgs),
    /// Show the other servers
    Discover(DiscoverArgs),
    /// Register a node's Pods as services in Consul
    ///
    /// Runs in a container beside the agent, and follows the Pods' annotations.
    #[cfg(feature = "controllers")]
    Sync(DataDirArg),
    /// Create and renew certificates, keys and tokens
    ///
    /// Runs in a container beside the servers, and keeps them in Kubernetes' Secrets.
    #[cfg(feature = "controllers")]
    Secrets(secrets::SecretsArgs),
    /// Find what is wrong with a Consul cluster, and how to fix it
    ///
    /// Explains why the cluster does not form, is not ready, or may lose its quorum or data.
    /// Changes nothing.
    #[cfg(feature = "tools")]
    Doctor(tools::DoctorArgs),
    /// Add convene to the manifest of Consul servers
    ///
    /// Prints the new manifest, and to standard error what has changed.
    #[cfg(feature = "tools")]
    Inject(tools::InjectArgs),
    /// Repair a Consul cluster that accepts no writes
    ///
    /// Works with or without convene in the cluster. Without --yes, only prints a plan.
    #[cfg(feature = "tools")]
    Rescue(tools::RescueArgs),
    /// Continue with this server's data after the quorum is lost
    ///
    /// Run it by hand, on the server whose data you want to keep.
    Recover(RecoverArgs),
    /// Copy this program into a volume of the agent's container
    Install {
        /// The directory; it must exist
        directory: PathBuf,
    },
    /// Print the completions for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Print the version
    Version,
}

#[derive(Debug, Args)]
pub struct RunArgs {
    #[command(flatten)]
    pub start: StartArgs,
    #[command(flatten)]
    pub shutdown: ShutdownArgs,
    /// Replace this process by the agent, instead of supervising the agent. The Pod then needs
    /// `convene leave` as its preStop hook
    #[arg(long, env = "CONVENE_EXEC")]
    pub exec: bool,
    /// Answer HTTP probes at this port of the Pod: /ready, /live and /joined as `check` does,
    /// /serving for a server's readiness probe, and /metrics for Prometheus. With an address, such
    /// as 127.0.0.1:8510, only at that address
    #[arg(
        long,
        env = "CONVENE_PROBE_PORT",
        value_name = "[ADDRESS:]PORT",
        conflicts_with = "exec"
    )]
    pub probe_port: Option<ProbePort>,
    /// End a leader's agent whose disk has stored nothing for this time, so that the other servers
    /// elect a leader; 0: never. All servers need the same --probe-port
    #[arg(
        long,
        env = "CONVENE_DISK_TIMEOUT",
        value_name = "DURATION",
        default_value = "20s",
        value_parser = duration
    )]
    pub disk_timeout: Duration,
    /// With false, only log what auto-repair would do, instead of killing or restarting an
    /// unhealthy agent, transferring its leadership, or marking another Pod as not ready. The Pod
    /// annotation convene.dev/auto-repair overrides this flag
    #[arg(
        long,
        env = "CONVENE_AUTO_REPAIR",
        value_name = "BOOL",
        default_value = "true",
        action = ArgAction::Set,
        value_parser = convene_kubernetes::auto_repair::parse
    )]
    pub auto_repair: bool,
    /// The agent's command, such as: consul agent -server -data-dir=/consul/data
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub struct InitArgs {
    #[command(flatten)]
    pub start: StartArgs,
    /// First copy this program into a directory that the agent's container mounts, so that its
    /// preStop hook and probes can call convene
    #[arg(long, env = "CONVENE_INSTALL", value_name = "DIR")]
    pub install: Option<PathBuf>,
    /// Whether `--expect` is on the command line, and not only in the environment.
    #[arg(skip)]
    pub has_expect_flag: bool,
    /// The agent's command. In the agent's own container, add
    /// -config-file=DATA_DIR/convene/agent.json to the same command
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub struct DataDirArg {
    /// The agent's data directory [default: that of the agent in this container, else /consul/data]
    #[arg(long, env = "CONVENE_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct LeaveArgs {
    #[command(flatten)]
    pub data_dir: DataDirArg,
    #[command(flatten)]
    pub shutdown: ShutdownArgs,
}

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// ready: the server is a healthy voter, or the client has joined; live: the agent answers, or
    /// is starting or stopping; joined: the agent knows a leader
    pub what: Probe,
    #[command(flatten)]
    pub data_dir: DataDirArg,
}

#[derive(Debug, Args)]
pub struct DiscoverArgs {
    #[command(flatten)]
    pub discovery: DiscoveryArgs,
    #[command(flatten)]
    pub data_dir: DataDirArg,
    /// table or json
    #[arg(long, short, env = "CONVENE_OUTPUT", default_value = "table")]
    pub output: Output,
}

#[derive(Debug, Args)]
pub struct RecoverArgs {
    #[command(flatten)]
    pub data_dir: DataDirArg,
    /// Recover the cluster; without this flag, only print what `recover` would do
    #[arg(long, env = "CONVENE_YES")]
    pub yes: bool,
    /// Form a separate cluster from this volume, which is a restored copy of another server's
    /// volume
    #[arg(long, env = "CONVENE_ADOPT")]
    pub adopt: bool,
    /// Start this server with its data: the volume moved to a new PersistentVolumeClaim, and is no
    /// older copy
    #[arg(long, env = "CONVENE_MOVED", conflicts_with_all = ["adopt", "stopped"])]
    pub moved: bool,
    /// The name or address of a server whose data is permanently lost (repeatable)
    #[arg(
        long,
        visible_alias = "lost",
        env = "CONVENE_STOPPED",
        value_name = "SERVER",
        value_delimiter = ','
    )]
    pub stopped: Vec<String>,
}

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// For people.
    Table,
    /// For programs.
    Json,
}

/// Who reads what a command prints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// The command is that of a container or its hook, so it writes a log, and the termination log.
    Container,
    Person,
}

impl Audience {
    /// Works even if the rest of the command line is wrong.
    pub fn of(arguments: &[OsString]) -> Self {
        match subcommand(arguments).as_deref() {
            Some("install" | "run" | "init" | "leave" | "sync" | "secrets") => Self::Container,
            _ => Self::Person,
        }
    }
}

/// Returns the first word that is a subcommand.
fn subcommand(arguments: &[OsString]) -> Option<String> {
    let command = command();
    arguments
        .iter()
        .skip(1)
        .take_while(|word| *word != "--")
        .find_map(|word| command.find_subcommand(word))
        .map(|found| found.get_name().to_owned())
}

/// Reads the command line and the variables.
/// For `--help` and `--version`, clap returns the text to print as an error too.
pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Cli, clap::Error> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let command = command().bin_name(program(&arguments));
    let matches = command.try_get_matches_from(arguments)?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    if let (Command::Init(args), Some((_, init))) = (&mut cli.command, matches.subcommand()) {
        args.has_expect_flag = init.value_source("expect") == Some(ValueSource::CommandLine);
    }
    Ok(cli)
}

/// Returns what a person types to run this program.
fn program(arguments: &[OsString]) -> &'static str {
    match arguments.first() {
        Some(path) if Path::new(path).ends_with("kubectl-convene") => "kubectl convene",
        _ => "convene",
    }
}

/// Returns the command line with all subcommands. Empty variables are treated as not set, and
/// values such as `never` count in any letter case.
pub fn command() -> clap::Command {
    let prepare = |argument: clap::Arg| {
        let empty = argument
            .get_env()
            .and_then(std::env::var_os)
            .is_some_and(|value| value.is_empty());
        let mut argument = argument.hide_env_values(true);
        if matches!(argument.get_action(), ArgAction::SetTrue) {
            // Its variable may also be 1, yes or on.
            argument = argument.value_parser(BoolishValueParser::new());
        }
        if argument.get_action().takes_values() {
            argument = argument.ignore_case(true);
        }
        if empty {
            argument.env(Resettable::Reset)
        } else {
            argument
        }
    };
    let command = Cli::command()
        .mut_args(prepare)
        .mut_subcommands(|command| command.mut_args(prepare));
    // `main` prints the help for a missing subcommand, also if a variable sets a flag.
    help::complete(command).arg_required_else_help(false)
}

/// Returns variables named `CONVENE_…` that belong to no flag, since they are probably misspelt.
/// Ignores `CONVENE_SERVICE_…` and `CONVENE_PORT…`, which Kubernetes itself sets if a Service is
/// called convene.
pub fn unknown_variables() -> Vec<String> {
    let command = Cli::command();
    let arguments = command.get_arguments().chain(
        command
            .get_subcommands()
            .flat_map(clap::Command::get_arguments),
    );
    let known: Vec<_> = arguments.filter_map(clap::Arg::get_env).collect();
    std::env::vars_os()
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(|name| is_for_convene(name) && !known.iter().any(|known| *known == name.as_str()))
        .collect()
}

/// Whether a variable is meant for convene. Kubernetes sets the others for a Service named
/// `convene`.
fn is_for_convene(name: &str) -> bool {
    name.starts_with("CONVENE_")
        && !name.starts_with("CONVENE_SERVICE_")
        && !name.starts_with("CONVENE_PORT")
}
