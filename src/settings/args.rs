//! Flags shared by several commands, and their value parsers.

use clap::Args;
use convene_consul::config::source::Source;
use convene_rules::start::AdoptVolume;
use convene_rules::stop::cause::Leave;
use std::net::{AddrParseError, IpAddr, SocketAddr};
use std::time::Duration;

const DNS_PORT: u16 = 53;
/// Longer durations could overflow when added to an `Instant`.
const MAX_DURATION: Duration = Duration::from_millis(u64::MAX);

#[derive(Debug, Default, Args)]
pub struct DiscoveryArgs {
    /// Where to find the other servers: statefulset, k8s:SELECTOR, dns:NAME, srv:NAME or
    /// static:HOST,… (repeatable; semicolon-separated in the environment variable) [default: the
    /// StatefulSet, and the agent's retry_join]
    #[arg(
        long,
        env = "CONVENE_DISCOVER",
        value_name = "SOURCE",
        value_delimiter = ';'
    )]
    pub discover: Vec<Source>,
    /// Use this nameserver instead of those in resolv.conf (repeatable; comma-separated in the
    /// environment variable)
    #[arg(
        long,
        env = "CONVENE_NAMESERVER",
        value_name = "ADDR[:PORT]",
        value_parser = parse_nameserver,
        value_delimiter = ','
    )]
    pub nameserver: Vec<SocketAddr>,
}

#[derive(Debug, Default, Args)]
pub struct StartArgs {
    #[command(flatten)]
    pub discovery: DiscoveryArgs,
    /// How many servers are needed to form a new cluster: 1 to 99, or auto for the StatefulSet's
    /// replicas
    #[arg(
        long,
        env = "CONVENE_EXPECT",
        value_name = "N",
        default_value = "auto",
        value_parser = parse_expect
    )]
    // The parser maps `auto` to `None`. clap treats a bare `Option<u32>` as an optional `u32`, and
    // the full path makes it use the whole `Option` as the parsed value instead.
    pub expect: std::option::Option<u32>,
    /// Create a server's data directory even if no volume is mounted there. Without this flag,
    /// `init` fails in a Pod, and `run` creates the directory with a warning
    #[arg(long, env = "CONVENE_CREATE_DATA_DIR")]
    pub create_data_dir: bool,
    /// What to do if the volume belongs to another server. The only value is fresh, which archives
    /// the data and joins as an empty server [default: refuse to start]
    #[arg(
        long,
        env = "CONVENE_ADOPT_VOLUME",
        value_name = "HOW",
        hide_possible_values = true
    )]
    pub adopt_volume: Option<AdoptVolume>,
}

#[derive(Debug, Clone, Args)]
pub struct ShutdownArgs {
    /// Whether a server leaves the cluster when it stops: auto, always or never. With auto, it
    /// leaves only if it is scaled down, or will return at another address
    #[arg(
        long,
        env = "CONVENE_LEAVE",
        value_name = "WHEN",
        hide_possible_values = true,
        default_value = "auto"
    )]
    pub leave: Leave,
    /// The Pod's terminationGracePeriodSeconds. Servers use this value only if they cannot read it
    /// from the Kubernetes API
    #[arg(
        long,
        env = "CONVENE_GRACE_PERIOD",
        value_name = "DURATION",
        default_value = "30s",
        value_parser = duration
    )]
    pub grace_period: Duration,
}

fn parse_expect(text: &str) -> Result<Option<u32>, String> {
    match text.trim().parse() {
        Ok(servers @ 1..=99) => Ok(Some(servers)),
        Err(_) if text.trim().eq_ignore_ascii_case("auto") => Ok(None),
        _ => Err("must be auto or a number from 1 to 99".to_owned()),
    }
}

/// Parses a duration. A bare number means seconds, as in `terminationGracePeriodSeconds`.
pub fn duration(text: &str) -> Result<Duration, humantime::DurationError> {
    let seconds = text.trim().parse().map(Duration::from_secs);
    let duration = seconds.or_else(|_| humantime::parse_duration(text))?;
    if duration > MAX_DURATION {
        return Err(humantime::DurationError::NumberOverflow);
    }
    Ok(duration)
}

fn parse_nameserver(text: &str) -> Result<SocketAddr, AddrParseError> {
    let text = text.trim();
    let ip: Result<IpAddr, _> = text.trim_matches(['[', ']']).parse();
    text.parse().or(ip.map(|ip| SocketAddr::new(ip, DNS_PORT)))
}
