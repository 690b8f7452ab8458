//! Command-line flags of `doctor`, `inject`, `rescue` and `snapshot`.

use super::Output;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use convene_inject::SecretKey;
use std::path::PathBuf;

/// The exit code section of `rescue --help`.
const RESCUE_EXIT_CODES: &str = "\
Exit codes:
  0   the cluster is healthy
  1   the cluster is not healthy yet
  69  the servers or the Kubernetes API could not be queried
  75  temporary failure; retry the same command later
  78  the operator must make a decision";

/// The exit code section of `snapshot save --help`.
const SAVE_EXIT_CODES: &str = "\
Exit codes:
  0   the snapshot is saved
  64  the path is not a regular file, or no StatefulSet was found
  69  the servers or the Kubernetes API are unavailable
  73  the file could not be written
  75  the download was incomplete or interrupted
  78  the token was denied, or Consul lacks a writable /tmp";

/// The exit code section of `snapshot restore --help`.
const RESTORE_EXIT_CODES: &str = "\
Exit codes:
  0   the snapshot is restored
  1   --yes is missing, so nothing was changed
  64  the file cannot be read, or no StatefulSet was found
  69  the servers or the Kubernetes API are unavailable
  75  the upload was interrupted, so nothing was restored
  78  the restore was refused, the present data was not saved, or the result is unknown";

#[derive(Debug, Args)]
pub struct DoctorArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Output format: table or json
    #[arg(
        long,
        short,
        env = "CONVENE_OUTPUT",
        default_value = "table",
        hide_possible_values = true
    )]
    pub output: Output,
    /// Keep showing only the leader and the voters
    ///
    /// They are refreshed every two seconds.
    #[arg(long, short, env = "CONVENE_WATCH")]
    pub watch: bool,
}

/// Selects the servers, using the same flags as `kubectl`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// The servers' StatefulSet
    ///
    /// The default is the only one that runs Consul.
    #[arg(value_name = "STATEFULSET")]
    pub name: Option<String>,
    /// Alternative to the STATEFULSET argument
    #[arg(
        long,
        env = "CONVENE_STATEFUL_SET",
        value_name = "NAME",
        help_heading = "Cluster"
    )]
    pub stateful_set: Option<String>,
    /// The servers' namespace
    ///
    /// The default is kubectl's current namespace or, in a Pod, the Pod's.
    #[arg(
        long,
        short,
        env = "CONVENE_NAMESPACE",
        value_name = "NAME",
        help_heading = "Cluster"
    )]
    pub namespace: Option<String>,
    /// The kubeconfig context
    ///
    /// The default is the current context.
    #[arg(
        long,
        env = "CONVENE_CONTEXT",
        value_name = "NAME",
        help_heading = "Cluster"
    )]
    pub context: Option<String>,
    /// The kubeconfig file
    ///
    /// The default is KUBECONFIG, or else ~/.kube/config.
    #[arg(
        long,
        env = "CONVENE_KUBECONFIG",
        value_name = "FILE",
        help_heading = "Cluster"
    )]
    pub kubeconfig: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct InjectArgs {
    /// The manifest, as YAML or JSON; `-` for standard input
    #[arg(value_name = "FILE", default_value = "-")]
    pub file: PathBuf,
    /// Alternative to the FILE argument, as in kubectl
    #[arg(
        long,
        short,
        env = "CONVENE_FILENAME",
        value_name = "FILE",
        conflicts_with = "file"
    )]
    pub filename: Option<PathBuf>,
    /// convene's image, such as REGISTRY/convene:0.1.0
    #[arg(long, env = "CONVENE_IMAGE", value_name = "IMAGE", value_parser = NonEmptyStringValueParser::new())]
    pub image: String,
    /// Use an init container and a preStop hook
    ///
    /// By default, convene runs as the entrypoint.
    #[arg(long, env = "CONVENE_INIT_CONTAINER")]
    pub init_container: bool,
    /// The Secret with convene's ACL token
    ///
    /// KEY defaults to `token`.
    #[arg(long, env = "CONVENE_TOKEN_SECRET", value_name = "NAME[:KEY]")]
    pub token_secret: Option<SecretKey>,
    /// Whether to add per-Pod Services
    ///
    /// Pass true or false. By default, input that has them keeps them. Other input gets them unless
    /// an earlier run declined them, or the manifest shows that they would do harm.
    #[arg(
        long,
        env = "CONVENE_POD_SERVICES",
        value_name = "BOOL",
        hide_possible_values = true
    )]
    pub pod_services: Option<bool>,
    /// Take a dead node's server out of your Services in seconds
    ///
    /// This adds a Role that may patch the status of the servers' Pods, which someone with only the
    /// `admin` role cannot grant. The flag alone means true, and false removes the Role. Without
    /// the flag, an earlier run's choice is kept.
    #[arg(
        long,
        env = "CONVENE_FAST_FAILOVER",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true
    )]
    pub fast_failover: Option<bool>,
    /// Accept a single server without a persistent volume
    ///
    /// Applying the output erases that server's data, so use this only for a new or throwaway
    /// server.
    #[arg(long)]
    pub lose_data: bool,
}

#[derive(Debug, Args)]
#[command(after_long_help = RESCUE_EXIT_CODES)]
pub struct RescueArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Execute the plan instead of only printing it
    #[arg(long)]
    pub yes: bool,
    /// A server whose data is permanently lost
    ///
    /// Give its name or address (repeatable). This is needed if its PVC still exists.
    #[arg(
        long,
        value_name = "SERVER",
        value_delimiter = ',',
        help_heading = "Data loss"
    )]
    pub lost: Vec<String>,
    /// Allow steps that lose writes
    ///
    /// These are the writes that exist only on lost disks, and those that most servers lack.
    #[arg(long, help_heading = "Data loss")]
    pub lose_writes: bool,
    /// Allow discarding the smaller of two clusters
    ///
    /// The other must be known to have at least as much of every kind of data.
    #[arg(long, help_heading = "Data loss")]
    pub lose_smaller_cluster: bool,
    /// Allow creating a new management token
    ///
    /// This happens only if ACLs deny a step, and CONSUL_HTTP_TOKEN is not set.
    #[arg(long)]
    pub reset_acl: bool,
    /// Replace all Consul data with this snapshot
    ///
    /// This is the last step. Every run with this flag restores again. With ACLs, set
    /// CONSUL_HTTP_TOKEN to a management token, which also bootstraps a new cluster's ACLs.
    #[arg(long, value_name = "FILE", help_heading = "Data loss")]
    pub restore: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save a verified snapshot to a file
    ///
    /// If the leader provides none, tries the other servers, newest data first, and warns.
    #[command(after_long_help = SAVE_EXIT_CODES)]
    Save {
        /// The file to write, with mode 0600
        ///
        /// An existing file is replaced only once the new snapshot is verified.
        file: PathBuf,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Replace all Consul data with a snapshot
    ///
    /// First verifies the file, and saves the present data to a new file in the current directory,
    /// or else in the temporary one. Bootstraps a new cluster's ACLs with your token. Without --yes,
    /// only prints what it would replace.
    #[command(after_long_help = RESTORE_EXIT_CODES)]
    Restore {
        /// The snapshot to restore
        file: PathBuf,
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Restore instead of only printing what would be replaced
        #[arg(long)]
        yes: bool,
        /// Replace data with a snapshot of other servers
        ///
        /// This is needed if no node ID in the snapshot is a Raft peer, as for another cluster's
        /// snapshot or after all disks were replaced. A new cluster does not need it.
        #[arg(long)]
        allow_other_servers: bool,
        /// Do not save the present data, so the restore cannot be undone
        #[arg(long)]
        skip_save: bool,
    },
}
