//! The command-line interface. A flag can also be set through a `CONVENE_…` environment variable,
//! unless it gives consent, like `--yes`: a forgotten variable must not turn a dry run into a
//! rescue. An empty variable is treated as unset.

mod help;
#[cfg(feature = "tools")]
pub mod operations;
#[cfg(feature = "controllers")]
pub mod secrets;
#[cfg(feature = "tools")]
pub mod tools;
mod usage_error;

pub use help::example;
pub use usage_error::UsageError;

use crate::lifecycle::monitor::queries::Probe;
use crate::settings::args::{DiscoveryArgs, ShutdownArgs, StartArgs};
use crate::version::VERSION;
use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{ArgAction, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use convene_pod::values::{self, ProbePort};
use convene_report::log::LogFormat;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::Level;

/// Environment variables that are not flags.
const ENV_VARS_HELP: &str = "\
Other environment variables:
  CONSUL_HTTP_ADDR, CONSUL_HTTP_TOKEN_FILE and other variables of the Consul CLI
          How to reach the agent
  POD_NAME, POD_NAMESPACE, POD_IPS
          This Pod's name, namespace and IP addresses, if convene cannot detect them
  NO_COLOR
          Disable colored output";

/// Starts and stops Consul servers on Kubernetes without losing their quorum.
#[derive(Debug, Parser)]
#[command(name = "convene", version = VERSION.as_str(), max_term_width = 110, after_long_help = ENV_VARS_HELP)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
    /// Log format: auto, json or plain
    ///
    /// With auto, convene logs JSON if the agent does (log_json), and plain text otherwise.
    #[arg(
        long,
        env = "CONVENE_LOG_FORMAT",
        default_value = "auto",
        hide_possible_values = true,
        global = true,
        help_heading = "Logging"
    )]
    pub log_format: LogFormat,
    /// Log level: error, warn, info, debug or trace
    ///
    /// With debug, convene logs its decisions. With trace, its libraries log their details too.
    #[arg(
        long,
        env = "CONVENE_LOG_LEVEL",
        default_value = "info",
        global = true,
        help_heading = "Logging"
    )]
    pub log_level: Level,
}

// The first line of each doc comment appears in the subcommand list, which `help.rs` groups.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start, supervise and stop the agent (entrypoint)
    ///
    /// Finds the other servers, waits until the agent can start safely, runs it, and shuts it down
    /// on SIGTERM. Works as PID 1.
    Run(RunArgs),
    /// Prepare the agent for startup (init container)
    ///
    /// Waits until the agent can start safely, and writes its configuration.
    Init(InitArgs),
    /// Prepare the agent for shutdown (preStop hook)
    ///
    /// Does everything that `run` does on SIGTERM before it stops the agent. A server that is only
    /// restarting stays in the cluster. To force a server to leave, add `--leave=always`.
    Leave(LeaveArgs),
    /// Check whether the agent is ready, live or joined (probe)
    ///
    /// Exits with 0 if the check passes, and with 1 otherwise.
    Check(CheckArgs),
    /// List the other servers and their status
    Discover(DiscoverArgs),
    /// Register a node's Pods as services in Consul
    ///
    /// Runs in a container alongside a client agent, and is configured by Pod annotations.
    #[cfg(feature = "controllers")]
    Sync(SyncArgs),
    /// Create and renew certificates, keys and tokens
    ///
    /// Runs as a Deployment in the servers' namespace, and stores the credentials in Kubernetes
    /// Secrets.
    #[cfg(feature = "controllers")]
    Secrets(secrets::SecretsArgs),
    /// Diagnose a Consul cluster and suggest fixes
    ///
    /// Explains why the cluster does not form, is not ready, or may lose its quorum or data.
    /// Changes no data.
    #[cfg(feature = "tools")]
    Doctor(tools::DoctorArgs),
    /// Add convene to the manifest of Consul servers
    ///
    /// Prints the new manifest to standard output, and a list of changes to standard error. In
    /// HashiCorp's chart, it records its flags in the annotation `convene.dev/inject-flags`.
    #[cfg(feature = "tools")]
    Inject(tools::InjectArgs),
    /// Repair a Consul cluster that accepts no writes
    ///
    /// Works with or without convene in the cluster. Without --yes, only prints a plan.
    #[cfg(feature = "tools")]
    Rescue(tools::RescueArgs),
    /// Save or restore a snapshot of Consul's data
    ///
    /// Works with or without convene in the cluster. With ACLs, set CONSUL_HTTP_TOKEN or
    /// CONSUL_HTTP_TOKEN_FILE to a management token.
    #[cfg(feature = "tools")]
    #[command(subcommand, arg_required_else_help = false)]
    Snapshot(tools::SnapshotCommand),
    /// Take, list or restore the backups of convene's chart
    ///
    /// Runs the chart's Jobs, and shows their result.
    #[cfg(feature = "tools")]
    #[command(subcommand, arg_required_else_help = false)]
    Backup(operations::BackupCommand),
    /// Give a server an empty disk, and wait until it votes again
    ///
    /// Deletes its PVC and its Pod, but only if the other voters are a majority that has the data.
    /// Without --yes, only prints a plan.
    #[cfg(feature = "tools")]
    ReplaceDisk(operations::ReplaceDiskArgs),
    /// Replace a key, a token or the CA of convene's chart
    ///
    /// The first call adds the new credential, and names what you must update. The old one stays
    /// valid until you retire it. Repeating a call finishes its work, and generates nothing new.
    #[cfg(feature = "tools")]
    #[command(subcommand, arg_required_else_help = false)]
    Rotate(operations::RotateCommand),
    /// Recover from quorum loss using this server's data
    ///
    /// Run it manually on the server whose data you want to keep. Without --yes, only prints what
    /// it would do.
    Recover(RecoverArgs),
    /// Copy this binary into a volume shared with the agent's container
    Install {
        /// The destination directory, which must exist
        directory: PathBuf,
    },
    /// Print shell completions
    Completions {
        /// The shell to generate completions for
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
    /// Become the agent instead of supervising it
    ///
    /// The Pod then needs `convene leave` as its preStop hook.
    #[arg(long, env = "CONVENE_EXEC", help_heading = "Supervision")]
    pub exec: bool,
    /// Serve HTTP probes and metrics on this port
    ///
    /// /ready, /live and /joined run the checks of `convene check`, /serving is for a server's
    /// readiness probe, and /metrics is for Prometheus. To listen on one address only, add it, as
    /// in 127.0.0.1:8510.
    #[arg(
        long,
        env = "CONVENE_PROBE_PORT",
        value_name = "[ADDRESS:]PORT",
        conflicts_with = "exec",
        help_heading = "Probes"
    )]
    pub probe_port: Option<ProbePort>,
    /// Kill a leader whose disk hangs for this long
    ///
    /// The other servers then elect a new leader. 0 disables this. Requires the same --probe-port
    /// on all servers.
    #[arg(
        long,
        env = "CONVENE_DISK_TIMEOUT",
        value_name = "DURATION",
        default_value = "20s",
        value_parser = values::duration,
        help_heading = "Supervision"
    )]
    pub disk_timeout: Duration,
    /// Whether convene may repair an unhealthy agent
    ///
    /// It may then kill or restart the agent, transfer its leadership, or mark an unreachable
    /// server's Pod as not ready. If false, convene only logs what it would do. The Pod annotation
    /// convene.dev/auto-repair overrides this flag.
    #[arg(
        long,
        env = "CONVENE_AUTO_REPAIR",
        value_name = "BOOL",
        default_value = "true",
        action = ArgAction::Set,
        value_parser = values::boolean,
        help_heading = "Supervision"
    )]
    pub auto_repair: bool,
    /// Whether a server refuses reads until its log is applied
    ///
    /// Client agents then retry them on another server instead of getting wrong answers. The default
    /// is true in Kubernetes, unless a script in the Pod both reads and writes keys, and false
    /// elsewhere.
    #[arg(
        long,
        env = "CONVENE_REFUSE_READS_UNTIL_READY",
        value_name = "BOOL",
        default_missing_value = "true",
        num_args = 0..=1,
        require_equals = true,
        value_parser = values::boolean,
        help_heading = "Supervision"
    )]
    pub refuse_reads_until_ready: Option<bool>,
    /// Whether a restarting server withdraws from the clients
    ///
    /// Client agents then stop using the server before it stops, and the leader keeps its locks
    /// for longer while it is down. The other members list it as failed, so leave this off if a
    /// job runs `consul force-leave` on failed members. convene's chart turns it on.
    #[arg(
        long,
        env = "CONVENE_WITHDRAW",
        value_name = "BOOL",
        default_value = "false",
        action = ArgAction::Set,
        value_parser = values::boolean,
        help_heading = "Shutdown"
    )]
    pub withdraw: bool,
    /// The agent's command
    ///
    /// For example: consul agent -server -data-dir=/consul/data
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub struct InitArgs {
    #[command(flatten)]
    pub start: StartArgs,
    /// First copy this binary into a directory
    ///
    /// The agent's container must mount it, so that its preStop hook and probes can call convene.
    #[arg(long, env = "CONVENE_INSTALL", value_name = "DIR")]
    pub install: Option<PathBuf>,
    /// Whether `--expect` is on the command line, and not only in the environment.
    #[arg(skip)]
    pub has_expect_flag: bool,
    /// The agent's command
    ///
    /// The agent's container must run the same command, followed by
    /// -config-file=DATA_DIR/convene/agent.json
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub struct DataDirArg {
    /// The agent's data directory
    ///
    /// By default, convene detects it from the running or waiting server, or else uses
    /// /consul/data.
    #[arg(long, env = "CONVENE_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

#[cfg(feature = "controllers")]
#[derive(Debug, Args)]
pub struct SyncArgs {
    /// The namespaces whose Pods are registered, or * for all
    ///
    /// Required. Separate the names with commas. Pods in these namespaces need no Consul token, and
    /// can register under each other's service names.
    #[arg(long, env = "CONVENE_NAMESPACES", value_name = "LIST")]
    pub namespaces: Option<convene_controllers::sync::namespaces::Namespaces>,
    #[command(flatten)]
    pub data_dir: DataDirArg,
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
    /// The check to run
    ///
    /// `ready` passes if a server is a healthy voter, or a client has joined the cluster. `live`
    /// passes if the agent responds, or is starting or stopping. `joined` passes if the agent
    /// reports a leader.
    #[arg(value_name = "ready|live|joined", hide_possible_values = true)]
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
    /// Output format: table or json
    #[arg(
        long,
        short,
        env = "CONVENE_OUTPUT",
        default_value = "table",
        hide_possible_values = true
    )]
    pub output: Output,
}

#[derive(Debug, Args)]
pub struct RecoverArgs {
    #[command(flatten)]
    pub data_dir: DataDirArg,
    /// Recover instead of only printing the plan
    #[arg(long)]
    pub yes: bool,
    /// Form a separate cluster from this volume
    ///
    /// Use this on a restored copy of another server's volume.
    #[arg(long)]
    pub adopt: bool,
    /// Confirm that this volume is not a stale copy
    ///
    /// Use this if the volume was moved to a new PersistentVolumeClaim. The server then starts with
    /// its data.
    #[arg(long, conflicts_with_all = ["adopt", "lost"])]
    pub moved: bool,
    /// A server whose data is permanently lost
    ///
    /// Give its name or address (repeatable).
    #[arg(
        long,
        visible_alias = "stopped",
        value_name = "SERVER",
        value_delimiter = ','
    )]
    pub lost: Vec<String>,
}

/// How results are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable.
    Table,
    /// Machine-readable.
    Json,
}

/// Who consumes a command's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// The command runs as a container or hook, and writes structured logs and a termination
    /// message.
    Container,
    /// A user runs the command and reads its output in a terminal.
    User,
}

impl Audience {
    /// Infers the audience from the subcommand, even if the rest of the command line is invalid.
    pub fn of(arguments: &[OsString]) -> Self {
        match subcommand_name(arguments).as_deref() {
            Some("install" | "run" | "init" | "leave" | "sync" | "secrets") => Self::Container,
            _ => Self::User,
        }
    }
}

/// Returns the first argument that is a subcommand name.
pub fn subcommand_name(arguments: &[OsString]) -> Option<String> {
    let command = command();
    arguments
        .iter()
        .skip(1)
        .take_while(|word| *word != "--")
        .find_map(|word| command.find_subcommand(word))
        .map(|subcommand| subcommand.get_name().to_owned())
}

/// Parses the command line and the environment variables. clap also returns the output of `--help`
/// and `--version` as an error.
pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Cli, clap::Error> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let command = command().bin_name(display_name(&arguments));
    let matches = command.try_get_matches_from(arguments)?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    if let (Command::Init(args), Some((_, init_matches))) = (&mut cli.command, matches.subcommand())
    {
        args.has_expect_flag =
            init_matches.value_source("expect") == Some(ValueSource::CommandLine);
    }
    Ok(cli)
}

/// Returns the command name to show in help and error messages.
fn display_name(arguments: &[OsString]) -> &'static str {
    match arguments.first() {
        Some(path) if Path::new(path).ends_with("kubectl-convene") => "kubectl convene",
        _ => "convene",
    }
}

/// Builds the clap command. Empty environment variables are treated as unset, and values such as
/// `never` are case-insensitive. For a flag without a value, a false variable is unset too, or it
/// would conflict with other flags.
pub fn command() -> clap::Command {
    let configure_arg = |argument: clap::Arg| {
        let is_switch = matches!(argument.get_action(), ArgAction::SetTrue);
        let is_env_unset = argument
            .get_env()
            .and_then(|name| std::env::var(name).ok())
            .is_some_and(|value| {
                value.is_empty() || is_switch && values::boolean(&value) == Ok(false)
            });
        let mut argument = argument.hide_env_values(true);
        if is_switch {
            argument = argument.value_parser(values::boolean);
        }
        if argument.get_action().takes_values() {
            argument = argument.ignore_case(true);
        }
        if is_env_unset {
            argument.env(Resettable::Reset)
        } else {
            argument
        }
    };
    let command = Cli::command()
        .mut_args(configure_arg)
        .mut_subcommands(|command| {
            command
                .mut_args(configure_arg)
                .mut_subcommands(|nested| nested.mut_args(configure_arg))
        });
    // Without a subcommand, `main` prints the help. clap's own fallback is disabled, because it
    // prints no help if an environment variable sets a flag.
    help::customize(command).arg_required_else_help(false)
}

/// Returns the `CONVENE_…` environment variables that match no flag and are probably misspelled.
pub fn unknown_variables() -> Vec<String> {
    let command = Cli::command();
    let arguments = command.get_arguments().chain(
        command
            .get_subcommands()
            .flat_map(clap::Command::get_arguments),
    );
    let flag_variables: Vec<_> = arguments.filter_map(clap::Arg::get_env).collect();
    std::env::vars_os()
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(|name| {
            is_for_convene(name) && !flag_variables.iter().any(|it| *it == name.as_str())
        })
        .collect()
}

/// Whether an environment variable is meant for convene. Excludes those that Kubernetes injects for
/// a Service named `convene`.
fn is_for_convene(name: &str) -> bool {
    name.starts_with("CONVENE_")
        && !name.starts_with("CONVENE_SERVICE_")
        && !name.starts_with("CONVENE_PORT")
}
