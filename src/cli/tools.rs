//! The flags of `doctor`, `inject` and `rescue`.

use super::Output;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use std::path::PathBuf;

/// What the exit codes of `rescue` mean.
const RESCUE: &str = "\
Exit codes:
  0   Consul works
  1   Consul does not work yet
  69  the servers or the Kubernetes API could not be asked
  75  the same command can succeed later
  78  a person must decide";

#[derive(Debug, Args)]
pub struct DoctorArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// table or json
    #[arg(long, short, env = "CONVENE_OUTPUT", default_value = "table")]
    pub output: Output,
    /// Show only which servers lead and vote, again every two seconds
    #[arg(long, short, env = "CONVENE_WATCH")]
    pub watch: bool,
}

/// Where the servers are, with the flags of `kubectl`.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// The servers' StatefulSet [default: the only one that runs Consul]
    #[arg(value_name = "STATEFULSET")]
    pub name: Option<String>,
    /// The same as the argument STATEFULSET
    #[arg(long, env = "CONVENE_STATEFUL_SET", value_name = "NAME")]
    pub stateful_set: Option<String>,
    /// The servers' namespace [default: that of kubectl; in a Pod, the Pod's own]
    #[arg(long, short, env = "CONVENE_NAMESPACE", value_name = "NAME")]
    pub namespace: Option<String>,
    /// The context of the kubeconfig file [default: the current one]
    #[arg(long, env = "CONVENE_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    /// The kubeconfig file [default: those of KUBECONFIG, else ~/.kube/config]
    #[arg(long, env = "CONVENE_KUBECONFIG", value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct InjectArgs {
    /// The manifest, as YAML or JSON; `-` for standard input
    #[arg(value_name = "FILE", default_value = "-")]
    pub file: PathBuf,
    /// The manifest, written as for kubectl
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
}

#[derive(Debug, Args)]
#[command(after_long_help = RESCUE)]
pub struct RescueArgs {
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Carry out the plan; without this flag, only print it
    #[arg(long, env = "CONVENE_YES")]
    pub yes: bool,
    /// The name or address of a server whose data is lost for ever, although its claim exists
    /// (repeatable)
    #[arg(
        long,
        env = "CONVENE_LOST",
        value_name = "SERVER",
        value_delimiter = ','
    )]
    pub lost: Vec<String>,
    /// Let later steps lose writes without asking: those on lost disks, and those most servers lack
    #[arg(long, env = "CONVENE_LOSE_WRITES")]
    pub lose_writes: bool,
    /// Of two clusters, give up the one that is known to be smaller in every kind of data
    #[arg(long, env = "CONVENE_LOSE_SMALLER_CLUSTER")]
    pub lose_smaller_cluster: bool,
    /// If ACLs refuse a step and CONSUL_HTTP_TOKEN is not set, create a new management token
    #[arg(long, env = "CONVENE_RESET_ACL")]
    pub reset_acl: bool,
    /// As the last step, replace all data of Consul by this snapshot
    #[arg(long, env = "CONVENE_RESTORE", value_name = "FILE")]
    pub restore: Option<PathBuf>,
}
