//! Flags shared by several commands, and their value parsers.

use clap::Args;
use convene_consul::config::source::Source;
use convene_pod::Leave;
use convene_pod::values;
use convene_rules::start::AdoptVolume;
use std::net::{AddrParseError, IpAddr, SocketAddr};
use std::time::Duration;

const DNS_PORT: u16 = 53;

#[derive(Debug, Default, Args)]
pub struct DiscoveryArgs {
    /// Where to find the other servers
    ///
    /// One of statefulset, k8s:SELECTOR, dns:NAME, srv:NAME or static:HOST,… (repeatable;
    /// semicolon-separated in the environment variable). The default is the StatefulSet, and the
    /// agent's retry_join.
    #[arg(
        long,
        env = "CONVENE_DISCOVER",
        value_name = "SOURCE",
        value_delimiter = ';',
        help_heading = "Discovery"
    )]
    pub discover: Vec<Source>,
    /// Use this nameserver instead of resolv.conf's
    ///
    /// Repeatable; comma-separated in the environment variable.
    #[arg(
        long,
        env = "CONVENE_NAMESERVER",
        value_name = "ADDR[:PORT]",
        value_parser = parse_nameserver,
        value_delimiter = ',',
        help_heading = "Discovery"
    )]
    pub nameserver: Vec<SocketAddr>,
}

impl DiscoveryArgs {
    /// Returns the values of `--discover`, except [empty lists](Source::is_empty).
    pub fn sources(&self) -> Vec<Source> {
        let sources = self.discover.iter().filter(|source| !source.is_empty());
        sources.cloned().collect()
    }
}

#[derive(Debug, Default, Args)]
pub struct StartArgs {
    #[command(flatten)]
    pub discovery: DiscoveryArgs,
    /// How many servers form a new cluster
    ///
    /// 1 to 99, or auto for the StatefulSet's replicas.
    #[arg(
        long,
        env = "CONVENE_EXPECT",
        value_name = "N",
        default_value = "auto",
        value_parser = values::expect,
        help_heading = "Discovery"
    )]
    // The parser maps `auto` to `None`. clap treats a bare `Option<u32>` as an optional `u32`, and
    // the full path makes it use the whole `Option` as the parsed value instead.
    pub expect: std::option::Option<u32>,
    /// Create the data directory even without a volume
    ///
    /// Without this flag, a server's `init` fails in a Pod, and `run` creates the directory with a
    /// warning.
    #[arg(long, env = "CONVENE_CREATE_DATA_DIR", help_heading = "Volume")]
    pub create_data_dir: bool,
    /// What to do with another server's volume
    ///
    /// The only value is fresh, which archives the data and joins as an empty server. By default,
    /// the server refuses to start.
    #[arg(
        long,
        env = "CONVENE_ADOPT_VOLUME",
        value_name = "HOW",
        hide_possible_values = true,
        help_heading = "Volume"
    )]
    pub adopt_volume: Option<AdoptVolume>,
}

#[derive(Debug, Clone, Args)]
pub struct ShutdownArgs {
    /// When a server leaves: auto, always or never
    ///
    /// With auto, a stopping server leaves the cluster only if it is scaled down, or will return at
    /// another address.
    #[arg(
        long,
        env = "CONVENE_LEAVE",
        value_name = "WHEN",
        hide_possible_values = true,
        default_value = "auto",
        help_heading = "Shutdown"
    )]
    pub leave: Leave,
    /// The Pod's terminationGracePeriodSeconds
    ///
    /// Servers use this value only if they cannot read it from the Kubernetes API.
    #[arg(
        long,
        env = "CONVENE_GRACE_PERIOD",
        value_name = "DURATION",
        default_value = "30s",
        value_parser = values::duration,
        help_heading = "Shutdown"
    )]
    pub grace_period: Duration,
    /// Set by `convene run --withdraw`. A preStop hook could not repeat the withdrawal after the
    /// agent's exit.
    #[arg(skip)]
    pub may_withdraw: bool,
}

fn parse_nameserver(text: &str) -> Result<SocketAddr, AddrParseError> {
    let text = text.trim();
    let ip: Result<IpAddr, _> = text.trim_matches(['[', ']']).parse();
    text.parse().or(ip.map(|ip| SocketAddr::new(ip, DNS_PORT)))
}
