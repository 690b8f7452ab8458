//! Parses the values of convene's flags. The command line and [`Convene`](crate::Convene) share
//! these parsers, so that a value means the same in a manifest as to the process.

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

/// Longer durations could overflow when added to an `Instant`.
const MAX_DURATION: Duration = Duration::from_millis(u64::MAX);

/// The probe server's listen address: a port on all interfaces, or an IP address and a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbePort {
    pub ip: Option<IpAddr>,
    pub port: u16,
}

impl FromStr for ProbePort {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const INVALID_FORMAT: &str =
            "expected a port, or an address and a port such as 127.0.0.1:8510";
        let (ip, port) = match text.rsplit_once(':') {
            // Brackets are optional for IPv6, because `$(POD_IP):8510` expands without them.
            Some((ip, port)) => (Some(ip.trim_matches(['[', ']'])), port),
            None => (None, text),
        };
        let ip = ip.map(str::parse).transpose().map_err(|_| INVALID_FORMAT)?;
        match port.parse() {
            Ok(port @ 1..) => Ok(Self { ip, port }),
            _ => Err(INVALID_FORMAT),
        }
    }
}

/// Parses `--expect`. `auto` yields `None`.
pub fn expect(text: &str) -> Result<Option<u32>, String> {
    match text.trim().parse() {
        Ok(servers @ 1..=99) => Ok(Some(servers)),
        Err(_) if text.trim().eq_ignore_ascii_case("auto") => Ok(None),
        _ => Err("must be auto or a number from 1 to 99".to_owned()),
    }
}

/// Parses a duration. A bare number means seconds, as in `terminationGracePeriodSeconds`.
pub fn duration(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.trim().parse().map(Duration::from_secs);
    seconds
        .or_else(|_| humantime::parse_duration(text))
        .ok()
        .filter(|duration| *duration <= MAX_DURATION)
        .ok_or("must be a duration, such as 30s or 2m")
}

/// Parses a boolean flag, environment variable or annotation.
pub fn boolean(value: &str) -> Result<bool, &'static str> {
    match value.trim().to_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Ok(false),
        _ => Err("expected true or false"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_port_accepts_an_optional_address() {
        let parse = |text: &str| text.parse().map(|ProbePort { ip, port }| (ip, port));
        let parsed_with_ip = |ip: &str| Ok((ip.parse().ok(), 8510));
        assert_eq!(parse("8510"), Ok((None, 8510)));
        assert_eq!(parse("127.0.0.1:8510"), parsed_with_ip("127.0.0.1"));
        assert_eq!(parse("[fd00::1]:8510"), parsed_with_ip("fd00::1"));
        assert_eq!(parse("fd00::1:8510"), parsed_with_ip("fd00::1"));
        for invalid in [
            "",
            "0",
            "x",
            "65536",
            ":8510",
            "$(POD_IP):8510",
            "127.0.0.1:",
        ] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
