//! The syntax of the agent's flags, and the settings that they correspond to.

use convene_report::{Failure, Reason};

/// The flags of `consul agent` that take a value.
const VALUE_FLAGS: &[&str] = &[
    "advertise",
    "advertise-wan",
    "allow-write-http-from",
    "alt-domain",
    "bind",
    "bootstrap-expect",
    "check_output_max_size",
    "client",
    "config-dir",
    "config-file",
    "config-format",
    "data-dir",
    "datacenter",
    "default-query-time",
    "dns-port",
    "domain",
    "encrypt",
    "grpc-port",
    "grpc-tls-port",
    "hcl",
    "http-port",
    "https-port",
    "join",
    "join-wan",
    "log-file",
    "log-level",
    "log-rotate-bytes",
    "log-rotate-duration",
    "log-rotate-max-files",
    "max-query-time",
    "node",
    "node-id",
    "node-meta",
    "pid-file",
    "primary-gateway",
    "protocol",
    "raft-protocol",
    "recursor",
    "retry-interval",
    "retry-interval-wan",
    "retry-join",
    "retry-join-wan",
    "retry-max",
    "retry-max-wan",
    "segment",
    "serf-lan-allowed-cidrs",
    "serf-lan-bind",
    "serf-lan-port",
    "serf-wan-allowed-cidrs",
    "serf-wan-bind",
    "serf-wan-port",
    "server-port",
    "ui-content-path",
    "ui-dir",
];

/// One of the agent's flags, without its hyphens. A flag without a value has the value `true`.
pub struct Flag {
    pub name: String,
    pub value: String,
}

/// Whether the flag with this name is known to take a value.
pub fn takes_value(name: &str) -> bool {
    VALUE_FLAGS.contains(&name)
}

/// Rewrites `-name VALUE` as `-name=VALUE` in a complete command, even if the value looks like a
/// flag. Fails if the last flag lacks its value, because it would consume the flag that convene
/// appends.
pub(super) fn attach_values(words: Vec<String>) -> Result<Vec<String>, Failure> {
    let mut attached = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        if !word.starts_with('-') || !takes_value(word.trim_start_matches('-')) {
            attached.push(word);
            continue;
        }
        let Some(value) = words.next() else {
            let message = format!(
                "the agent's flag {word} needs a value: add one, or remove the flag. If the \
                 value comes from a variable, check that the variable is set"
            );
            return Err(Failure::new(Reason::InvalidConfiguration, message));
        };
        attached.push(format!("{word}={value}"));
    }
    Ok(attached)
}

/// Returns the config file key that corresponds to a flag.
pub(super) fn config_key(flag: &str) -> String {
    let key = flag.replace('-', "_");
    match key.as_str() {
        "advertise" | "bind" | "client" => format!("{key}_addr"),
        "advertise_wan" => "advertise_addr_wan".to_owned(),
        "allow_write_http_from" => format!("http_config.{key}"),
        "join" | "join_wan" => format!("retry_{key}"),
        "node" => "node_name".to_owned(),
        "rejoin" => "rejoin_after_leave".to_owned(),
        _ => key
            .strip_suffix("_port")
            .map_or(key.clone(), |port| format!("ports.{port}")),
    }
}

/// Parses flags like Go's `flag` package.
pub fn parse_flags(words: Vec<String>) -> Result<Vec<Flag>, Failure> {
    let mut flags = Vec::new();
    let mut words = words.into_iter().peekable();
    while let Some(word) = words.next() {
        let text = word.trim_start_matches('-');
        let (name, value) = text
            .split_once('=')
            .map_or((text, None), |(name, value)| (name, Some(value.to_owned())));
        if let Some((flag, _)) = name.split_once(char::is_whitespace) {
            let message = format!(
                "-{flag} and its value are one argument: write them as two list items, or as \
                 -{flag}=VALUE"
            );
            return Err(Failure::new(Reason::InvalidConfiguration, message));
        }
        // Consul rejects positional arguments, so the next argument is the value unless it is a
        // flag. A negative number such as `-1` counts as a value.
        let value = value
            .or_else(|| words.next_if(|next| !next.starts_with('-') || next.parse::<i64>().is_ok()))
            .unwrap_or_else(|| "true".to_owned());
        flags.push(Flag {
            name: name.to_owned(),
            value,
        });
    }
    Ok(flags)
}
