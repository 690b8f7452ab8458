//! Command-line flags of `backup`, `replace-disk` and `rotate`.

use super::tools::ClusterArgs;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use convene_operations::rotate::{AGENT_TOKENS, CaPhase};
use std::time::Duration;

/// The exit code section of `backup now --help` and `backup list --help`.
const JOB_EXIT_CODES: &str = "\
Exit codes:
  0   the Job has succeeded
  64  the cluster lacks the backup Jobs, or no StatefulSet was found
  69  the Kubernetes API is unavailable
  75  timed out or interrupted; the same command follows the Job again
  78  the Job has failed, for example because the backup was refused";

/// The exit code section of `backup restore --help`.
const RESTORE_EXIT_CODES: &str = "\
Exit codes:
  0   the backup is restored
  1   --yes is missing, so nothing was changed
  64  the cluster lacks the backup Jobs, or --yes lacks the backup's name
  69  the Kubernetes API is unavailable
  75  timed out or interrupted, or another restore was running
  78  the Job has failed";

/// The exit code section of `replace-disk --help`.
const REPLACE_DISK_EXIT_CODES: &str = "\
Exit codes:
  0   the server has a new disk, and is a voter
  1   --yes is missing, so nothing was changed
  64  there is no such server, or it lacks convene or a PVC
  69  the Kubernetes API is unavailable
  75  timed out or interrupted; the same command continues
  78  refused, because data or the quorum would be at risk";

/// The exit code section of each subcommand of `rotate`.
const ROTATE_EXIT_CODES: &str = "\
Exit codes:
  0   this step is complete
  1   --yes is missing, so nothing was changed
  64  the credential is not from convene's chart
  69  Consul or the Kubernetes API is unavailable, or denied a request
  75  a server is not Ready, or the command timed out or was interrupted
  78  an earlier step is missing, or you must change a Secret or restart clients";

/// The flags of every operation.
#[derive(Debug, Args)]
pub struct OperationArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// How long to wait for the work to finish
    ///
    /// What has started keeps running afterwards.
    #[arg(
        long,
        env = "CONVENE_TIMEOUT",
        value_name = "DURATION",
        default_value = "30m",
        value_parser = convene_pod::values::duration
    )]
    pub timeout: Duration,
}

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Take a backup, and show its log
    #[command(after_long_help = JOB_EXIT_CODES)]
    Now {
        /// Test the backup with this Consul image
        ///
        /// This shows whether that version can read your data.
        #[arg(long, value_name = "IMAGE", value_parser = NonEmptyStringValueParser::new())]
        image: Option<String>,
        #[command(flatten)]
        operation: OperationArgs,
    },
    /// List the backups, also while Consul is down
    #[command(after_long_help = JOB_EXIT_CODES)]
    List {
        #[command(flatten)]
        operation: OperationArgs,
    },
    /// Replace all Consul data, or some keys, with a backup
    ///
    /// Without --yes, only compares the backup with the present data. If a restore is running,
    /// follows that one instead.
    #[command(after_long_help = RESTORE_EXIT_CODES)]
    Restore {
        /// The backup, as `convene backup list` names it
        ///
        /// Without --yes, the default is the latest one.
        #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        backup: Option<String>,
        /// Restore only the KV entries with this prefix
        #[arg(long, value_name = "PREFIX", value_parser = NonEmptyStringValueParser::new())]
        keys: Option<String>,
        /// Restore instead of only previewing
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        operation: OperationArgs,
    },
}

#[derive(Debug, Args)]
#[command(after_long_help = REPLACE_DISK_EXIT_CODES)]
pub struct ReplaceDiskArgs {
    /// The server's Pod
    pub pod: String,
    /// Delete the PVC and the Pod instead of only printing the plan
    #[arg(long)]
    pub yes: bool,
    /// Also discard the new disk of an unfinished replacement
    ///
    /// Otherwise, for an hour after an interruption, the command only waits for that disk.
    #[arg(long)]
    pub start_over: bool,
    #[command(flatten)]
    pub operation: OperationArgs,
}

#[derive(Debug, Subcommand)]
pub enum RotateCommand {
    /// Give all agents a new gossip key, without a restart
    #[command(after_long_help = ROTATE_EXIT_CODES)]
    GossipKey {
        /// Remove the old credential
        #[arg(long)]
        retire: bool,
        /// Only make all agents use the key that is in the Secret
        #[arg(long, conflicts_with = "retire")]
        from_secret: bool,
        #[command(flatten)]
        rotation: RotationArgs,
    },
    /// Create a new management token, and restart the servers
    #[command(after_long_help = ROTATE_EXIT_CODES)]
    ManagementToken {
        /// Remove the old credential
        #[arg(long)]
        retire: bool,
        #[command(flatten)]
        rotation: RotationArgs,
    },
    /// Create a new agent token
    ///
    /// Only the token `server` restarts the servers.
    #[command(after_long_help = ROTATE_EXIT_CODES)]
    Token {
        /// The token: server, client, sync or probe
        #[arg(value_name = "NAME", value_parser = AGENT_TOKENS, hide_possible_values = true)]
        token: String,
        /// Remove the old credential
        #[arg(long)]
        retire: bool,
        #[command(flatten)]
        rotation: RotationArgs,
    },
    /// Replace the CA in three phases, each of which restarts the servers
    #[command(after_long_help = ROTATE_EXIT_CODES)]
    Ca {
        /// The phase: trust, issue or retire, in this order
        #[arg(hide_possible_values = true)]
        phase: CaPhase,
        #[command(flatten)]
        rotation: RotationArgs,
    },
}

/// The flags of every rotation.
#[derive(Debug, Args)]
pub struct RotationArgs {
    /// Go ahead with a step that removes a credential
    ///
    /// Without it, --retire, `ca issue` and `ca retire` only print their plan.
    #[arg(long)]
    pub yes: bool,
    /// Allow unready servers, and clients that have not restarted
    ///
    /// Use this for a stolen credential or an expired CA.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub operation: OperationArgs,
}
