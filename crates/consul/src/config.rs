//! The agent's config, parsed and merged the way Consul does (`agent/config` in 1.22.6).
//!
//! Later files override earlier ones, flags override files, and `-hcl` overrides flags. Lists are
//! concatenated.

pub mod command;
mod deprecated;
pub mod entrypoint;
mod hcl;
pub mod ports;
pub mod source;

pub use ports::{SERF_PORT, SERVER_PORT};

use crate::credentials::{Secret, Tls};
use crate::is_uuid;
use clap::ValueEnum;
use ipnet::IpNet;
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::{Map, Value, json};
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The default data directory of Consul's image.
pub const DEFAULT_DATA_DIR: &str = "/consul/data";

/// The format of a config file. Taken from the file extension unless `-config-format` is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Strict JSON, in UTF-8 or in an encoding such as Latin-1.
    Json,
    /// HCL in UTF-8. Input that starts with `{` is parsed as lenient JSON.
    Hcl,
}

/// The user's merged config. Values of the wrong type are treated as unset, because Consul rejects
/// them anyway.
#[derive(Clone, Default)]
pub struct AgentConfig(Map<String, Value>);

/// The settings that convene uses. All others are skipped unparsed, which keeps configs with
/// thousands of services fast.
const USED_SETTINGS: &[&str] = &[
    "acl",
    "acl_agent_master_token",
    "acl_agent_token",
    "acl_datacenter",
    "acl_default_policy",
    "acl_master_token",
    "acl_token",
    "addresses",
    "advertise_addr",
    "advertise_addr_wan",
    "advertise_reconnect_timeout",
    "auto_encrypt",
    "autopilot",
    "bind_addr",
    "bootstrap",
    "bootstrap_expect",
    "ca_file",
    "ca_path",
    "cert_file",
    "client_addr",
    "data_dir",
    "datacenter",
    "disable_host_node_id",
    "disable_keyring_file",
    "disable_remote_exec",
    "domain",
    "enable_local_script_checks",
    "enable_script_checks",
    "encrypt",
    "encrypt_verify_incoming",
    "encrypt_verify_outgoing",
    "http_config",
    "key_file",
    "leave_on_terminate",
    "limits",
    "log_json",
    "node_id",
    "node_name",
    "peering",
    "performance",
    "ports",
    "raft_logstore",
    "raft_trailing_logs",
    "retry_interval",
    "retry_join",
    "retry_join_wan",
    "retry_max",
    "serf_lan_allowed_cidrs",
    "server",
    "server_rejoin_age_max",
    "skip_leave_on_interrupt",
    "start_join",
    "start_join_wan",
    "tls",
    "verify_outgoing",
    "verify_server_hostname",
    "watches",
];

/// The settings in `USED_SETTINGS` that are lists.
const LIST_SETTINGS: &[&str] = &[
    "retry_join",
    "retry_join_wan",
    "serf_lan_allowed_cidrs",
    "start_join",
    "start_join_wan",
    "watches",
];

/// The settings in `USED_SETTINGS` and in `tls` that are paths. Consul resolves them against its
/// working directory.
const PATH_SETTINGS: &[&str] = &["ca_file", "ca_path", "cert_file", "data_dir", "key_file"];

/// The settings that convene persists in its state file on the volume. That file is world-readable,
/// so none of them may be a secret.
const PERSISTED_SETTINGS: &[&str] = &[
    "acl.enabled",
    "addresses.http",
    "addresses.https",
    "advertise_addr",
    "bind_addr",
    "bootstrap",
    "bootstrap_expect",
    "client_addr",
    "data_dir",
    "datacenter",
    "domain",
    "leave_on_terminate",
    "node_id",
    "node_name",
    "ports.http",
    "ports.https",
    "ports.serf_lan",
    "ports.server",
    "server",
    "skip_leave_on_interrupt",
];

/// The setting that selects how Consul stores its Raft log.
pub const LOG_STORE: &str = "raft_logstore.backend";

impl From<Map<String, Value>> for AgentConfig {
    fn from(values: Map<String, Value>) -> Self {
        Self(values)
    }
}

impl AgentConfig {
    /// The value at a path such as `ports.http`. An empty list is the same as no value.
    pub fn get(&self, path: &str) -> Option<&Value> {
        let mut keys = path.split('.');
        let top_level_key = keys.next()?;
        debug_assert!(
            is_used_setting(top_level_key),
            "{top_level_key} is missing from USED_SETTINGS"
        );
        keys.try_fold(self.0.get(top_level_key)?, |value, key| value.get(key))
            .filter(|value| !value.as_array().is_some_and(Vec::is_empty))
    }

    /// The trimmed string at `path`, unless it is empty.
    pub fn text(&self, path: &str) -> Option<&str> {
        self.get(path)?
            .as_str()
            .map(str::trim)
            .filter(|text| !text.is_empty())
    }

    /// The path of a file or directory, unless it is empty. Consul does not trim paths.
    pub fn path(&self, setting: &str) -> Option<&str> {
        self.get(setting)?.as_str().filter(|path| !path.is_empty())
    }

    pub fn boolean(&self, path: &str) -> Option<bool> {
        match self.get(path)? {
            Value::String(text) => parse_bool(text),
            value => value.as_bool(),
        }
    }

    /// The integer at `path`. Fractions are truncated, as in Consul.
    pub fn number(&self, path: &str) -> Option<i64> {
        match self.get(path)? {
            Value::String(text) => text.parse().ok(),
            value => value.as_f64().map(|number| number as i64),
        }
    }

    /// The items of the list at `path`.
    fn list(&self, path: &str) -> &[Value] {
        self.get(path)
            .and_then(Value::as_array)
            .map_or(&[], Vec::as_slice)
    }

    /// The port at `path`, unless it is disabled.
    pub fn port(&self, path: &str) -> Option<u16> {
        self.number(path)?.try_into().ok().filter(|port| *port > 0)
    }

    /// Returns the TLS files for `protocol`, which is `https` or `internal_rpc`.
    pub fn tls(&self, protocol: &str) -> Tls {
        let file = |key: &str| {
            tls_keys(protocol, key)
                .iter()
                .find_map(|key| self.path(key))
                .map(PathBuf::from)
        };
        Tls {
            ca_file: file("ca_file"),
            ca_path: file("ca_path"),
            cert_file: file("cert_file"),
            key_file: file("key_file"),
            ..Tls::default()
        }
    }

    /// Returns the TLS settings for server RPC, if the agent uses TLS for outgoing RPC.
    pub fn rpc_tls(&self) -> Option<Tls> {
        let is_enabled = |key: &str| {
            tls_keys("internal_rpc", key)
                .iter()
                .find_map(|key| self.boolean(key))
                == Some(true)
        };
        let verifies_hostname = is_enabled("verify_server_hostname");
        (verifies_hostname || is_enabled("verify_outgoing")).then(|| Tls {
            unverified: !verifies_hostname,
            ..self.tls("internal_rpc")
        })
    }

    /// Whether ACLs are enabled. `None` if nothing sets that, in which case Consul disables them.
    pub fn acls_enabled(&self) -> Option<bool> {
        self.boolean("acl.enabled")
    }

    /// Whether the default policy is `deny`. It only applies if ACLs are enabled.
    pub fn denies_by_default(&self) -> bool {
        self.text("acl.default_policy") == Some("deny")
    }

    /// Whether the agent has a token that it uses for requests without one.
    pub fn has_default_token(&self) -> bool {
        self.text("acl.tokens.default").is_some()
    }

    /// The token that grants access to this agent without a leader or any replicated data.
    pub fn recovery_token(&self) -> Option<Secret> {
        let token = self.text("acl.tokens.agent_recovery")?;
        Some(Secret(token.to_owned()))
    }

    /// Whether tokens that were set through the agent's API survive a reload and a restart.
    pub fn persists_tokens(&self) -> bool {
        self.boolean("acl.enable_token_persistence") == Some(true)
    }

    /// Whether the config selects a log store. Otherwise the default depends on Consul's version.
    pub fn selects_log_store(&self) -> bool {
        self.text(LOG_STORE).is_some()
    }

    /// Whether the config selects BoltDB as the log store, with which Consul ignores a WAL.
    pub fn selects_bolt_db(&self) -> bool {
        self.text(LOG_STORE) == Some("boltdb")
    }

    /// The entries of `retry_join`.
    pub fn joins(&self) -> Vec<&str> {
        self.list("retry_join")
            .iter()
            .filter_map(Value::as_str)
            .map(str::trim)
            .filter(|entry| !entry.is_empty())
            .collect()
    }

    /// Whether `serf_lan_allowed_cidrs` admits a member at this address. An empty list admits all.
    pub fn allows_gossip_with(&self, ip: IpAddr) -> bool {
        let networks: Vec<IpNet> = self
            .list("serf_lan_allowed_cidrs")
            .iter()
            .filter_map(|entry| entry.as_str()?.trim().parse().ok())
            .collect();
        networks.is_empty() || networks.iter().any(|network| network.contains(&ip))
    }

    /// Whether a server without data bootstraps a single-server cluster without contacting any
    /// peer.
    pub fn bootstraps_alone(&self) -> bool {
        self.boolean("bootstrap") == Some(true) || self.number("bootstrap_expect") == Some(1)
    }

    /// Whether the agent may reject a request to leave, or convene may be unable to send it: with
    /// ACLs, with limits on requests or endpoints, or with an API that is not just plain HTTP.
    pub fn may_reject_leave_request(&self) -> bool {
        let limits = ["limits.rpc_rate", "limits.http_max_conns_per_client"];
        self.acls_enabled() == Some(true)
            || limits.iter().any(|path| self.get(path).is_some())
            || self.restricts_api()
            || self.limits_requests()
            || self.number("ports.http").is_some_and(|port| port <= 0)
            || self.port("ports.https").is_some()
    }

    /// Whether `http_config` blocks some endpoints, or writes from some addresses.
    pub fn restricts_api(&self) -> bool {
        self.get("http_config.block_endpoints").is_some()
            || self.get("http_config.allow_write_http_from").is_some()
    }

    /// Whether the agent serves its API, over HTTP or HTTPS.
    pub fn has_http_api(&self) -> bool {
        self.number("ports.http").is_none_or(|port| port > 0)
            || self.get("ports.https").is_some() && self.number("ports.https") != Some(-1)
    }

    /// Whether `limits.request_limits` is in effect. Its default mode is `disabled`.
    pub fn limits_requests(&self) -> bool {
        self.text("limits.request_limits.mode")
            .is_some_and(|mode| mode != "disabled")
    }

    /// Whether the agent may run watch handlers, script checks or `consul exec` commands.
    pub fn runs_other_programs(&self) -> bool {
        let is_on = |key| self.boolean(key) == Some(true);
        self.get("watches").is_some()
            || is_on("enable_script_checks")
            || is_on("enable_local_script_checks")
            || self.boolean("disable_remote_exec") == Some(false)
    }

    /// Whether a watch has the type `event`.
    pub fn has_event_watch(&self) -> bool {
        self.list("watches")
            .iter()
            .any(|watch| watch.get("type").is_some_and(|kind| kind == "event"))
    }

    /// The datacenter's name in lowercase, as Consul uses it.
    pub fn datacenter(&self) -> String {
        self.text("datacenter").unwrap_or("dc1").to_lowercase()
    }

    /// The hostname in every server certificate: `server.DATACENTER.DOMAIN`.
    pub fn rpc_server_name(&self) -> String {
        let domain = self.text("domain").unwrap_or("consul").trim_matches('.');
        format!("server.{}.{domain}", self.datacenter())
    }

    /// The configured node ID, in lowercase. It takes precedence over the ID stored on the volume.
    pub fn node_id(&self) -> Option<String> {
        let id = self.text("node_id")?.to_lowercase();
        is_uuid(&id).then_some(id)
    }

    /// Whether Consul derives a missing node ID from the host, instead of generating a random one.
    pub fn uses_host_node_id(&self) -> bool {
        self.boolean("disable_host_node_id") == Some(false)
    }

    /// The non-secret settings that `convene check`, `leave` and `recover` fall back on if they
    /// cannot read the agent's command.
    pub fn without_secrets(&self) -> Map<String, Value> {
        let mut saved = Self::default();
        for key in PERSISTED_SETTINGS {
            if let Some(value) = self.get(key) {
                saved.put(key, value.clone());
            }
        }
        // Omit cloud auto-join entries, such as `provider=aws …`, which may contain a secret.
        let joins = self.joins().into_iter().filter(|join| !join.contains('='));
        let joins: Vec<_> = joins.collect();
        if !joins.is_empty() {
            saved.put("retry_join", json!(joins));
        }
        saved.0
    }

    /// Merges `value` into the setting at a path such as `ports.http`, using `hcl::merge_value`.
    /// Ignores settings that convene does not use.
    pub fn put(&mut self, path: &str, value: Value) {
        match path.rsplit_once('.') {
            Some((outer, key)) => self.put(outer, json!({ key: value })),
            None if is_used_setting(path) => hcl::merge_value(&mut self.0, path, value),
            None => {}
        }
    }

    /// Resolves relative paths against `directory`, the agent's working directory. If that is
    /// unknown, settings with a relative path are treated as unset.
    pub fn resolve_paths(&mut self, directory: Option<&Path>) {
        resolve_paths(&mut self.0, directory);
    }

    /// Merges a config file. Errors never quote the content, which may hold secrets.
    pub fn merge(&mut self, content: &[u8], format: Format) -> Result<(), String> {
        let values = match format {
            _ if content.is_empty() => return Ok(()),
            Format::Json => {
                serde_json::from_str::<Option<UsedSettings>>(&String::from_utf8_lossy(content))
                    // serde_json's own message may quote a value.
                    .map_err(|error| format!("line {}: not a valid JSON object", error.line()))?
                    .map_or_else(Map::new, |UsedSettings(values)| values)
            }
            Format::Hcl => hcl::read(content, is_used_setting)?,
        };
        let mut source = Self::default();
        for (key, value) in values {
            let is_list = LIST_SETTINGS.contains(&key.to_lowercase().as_str());
            source.put(&key, if is_list { value } else { unwrap_lists(value) });
        }
        deprecated::apply(&mut source);
        for (key, value) in source.0 {
            self.put(&key, value);
        }
        Ok(())
    }
}

/// Returns the keys of a TLS setting in order of precedence.
fn tls_keys(protocol: &str, key: &str) -> [String; 2] {
    [protocol, "defaults"].map(|section| format!("tls.{section}.{key}"))
}

fn is_used_setting(key: &str) -> bool {
    USED_SETTINGS.contains(&key.to_lowercase().as_str())
}

fn resolve_paths(values: &mut Map<String, Value>, directory: Option<&Path>) {
    for (key, value) in values {
        match value {
            Value::Object(inner) => resolve_paths(inner, directory),
            Value::String(path) if PATH_SETTINGS.contains(&key.as_str()) && !path.is_empty() => {
                let path = absolute_path(Path::new(path), directory);
                *value = path.map_or(Value::Null, |path| path.display().to_string().into());
            }
            _ => {}
        }
    }
}

/// Resolves `path` against another process's working directory. `None` if the path is relative and
/// the directory is unknown.
pub fn absolute_path(path: &Path, directory: Option<&Path>) -> Option<PathBuf> {
    if path.is_absolute() {
        Some(path.to_owned())
    } else {
        // Collecting the components drops the `.` of `./data`.
        Some(directory?.join(path).components().collect())
    }
}

/// Recursively unwraps single-element lists, as Consul does.
fn unwrap_lists(value: Value) -> Value {
    match value {
        Value::Array(mut list) if list.len() == 1 => unwrap_lists(list.remove(0)),
        Value::Object(map) => {
            let values = map
                .into_iter()
                .map(|(key, value)| (key, unwrap_lists(value)));
            Value::Object(values.collect())
        }
        value => value,
    }
}

/// A JSON object filtered to the keys in `USED_SETTINGS` during deserialization.
struct UsedSettings(Map<String, Value>);

impl<'de> Deserialize<'de> for UsedSettings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Map::new()))
    }
}

impl<'de> Visitor<'de> for UsedSettings {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            if is_used_setting(&key) {
                self.0.insert(key, map.next_value()?);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(self)
    }
}

/// Parses a boolean like Go's `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(content: &[u8], format: Format) -> Result<AgentConfig, String> {
        let mut config = AgentConfig::default();
        config.merge(content, format).map(|()| config)
    }

    #[test]
    fn keys_and_values_are_read_as_consul_reads_them() {
        for (text, format) in [
            (&br#"{"Data_Dir": "/x", "PORTS": {"Http": 1.0}, "Server": [true], "retry_join": ["a"], "node_name": null}"#[..], Format::Json),
            (br#"{"data_dir": "/x", "ports": [{"http": 1}], "server": true, "retry_join": ["a"], }"#, Format::Hcl),
            (b"DATA_DIR = [\"/x\"]\nports { HTTP = 1 }\nserver = true\nretry_join = [\"a\"]", Format::Hcl),
        ] {
            let config = read(text, format).unwrap();
            assert_eq!((config.path("data_dir"), config.number("ports.http")), (Some("/x"), Some(1)));
            assert_eq!((config.boolean("server"), config.get("node_name")), (Some(true), None));
            assert_eq!(config.joins(), ["a"]);
        }
    }

    #[test]
    fn settings_that_convene_does_not_need_are_skipped() {
        for (text, format) in [
            (
                &b"telemetry { interval = 0x10 }\nservice { port = 1 }\nserver = true"[..],
                Format::Hcl,
            ),
            (
                br#"{"telemetry": {"a": 1e999}, "services": [{"port": 1}], "server": true}"#,
                Format::Json,
            ),
        ] {
            assert_eq!(
                json!(read(text, format).unwrap().0),
                json!({"server": true})
            );
        }
    }

    #[test]
    fn single_element_list_overrides_an_earlier_file_like_a_scalar() {
        let mut config = AgentConfig::default();
        for text in [
            "server = [false]",
            "server = [[true]]\nports = [{ http = 1 }]",
        ] {
            config.merge(text.as_bytes(), Format::Hcl).unwrap();
        }
        assert_eq!(
            (config.boolean("server"), config.number("ports.http")),
            (Some(true), Some(1))
        );
    }

    #[test]
    fn json_accepts_only_ascii_compatible_encodings() {
        let config = read(
            b"{\"node_meta\": {\"city\": \"K\xf6ln\"}, \"data_dir\": \"/K\xf6ln\"}",
            Format::Json,
        )
        .unwrap();
        assert_eq!(config.path("data_dir"), Some("/K\u{fffd}ln"));
        for text in [
            &b"\xef\xbb\xbf{}"[..],
            b"\xff\xfe{\0}\0",
            b" ",
            b"[]",
            b"{\"a\": 1,}",
            b"{'a': 1}",
        ] {
            assert!(read(text, Format::Json).is_err(), "{text:?}");
        }
        assert!(read(b"", Format::Json).is_ok() && read(b"null", Format::Json).is_ok());
    }

    #[test]
    fn persisted_settings_omit_secrets() {
        let text = br#"
            encrypt = "s3cret"
            acl { enabled = true, tokens { agent = "s3cret" } }
            retry_join = ["provider=aws secret_access_key=s3cret", "10.0.0.1"]
            ports { http = 1 }
        "#;
        let saved = read(text, Format::Hcl).unwrap().without_secrets();
        let expected =
            json!({"acl": {"enabled": true}, "ports": {"http": 1}, "retry_join": ["10.0.0.1"]});
        assert_eq!(json!(saved), expected);
    }

    #[test]
    fn node_id_is_lowercased_and_must_be_a_hyphenated_uuid() {
        let id = |text: &str| {
            read(format!("node_id = \"{text}\"").as_bytes(), Format::Hcl)
                .unwrap()
                .node_id()
        };
        let uuid = "68af913c-e0bd-dbaf-b45e-1706f3382a69";
        assert_eq!(id(&uuid.to_uppercase()).as_deref(), Some(uuid));
        assert!(
            ["", "x", &uuid.replace('-', ""), &uuid.replace('-', "a")]
                .into_iter()
                .all(|text| id(text).is_none())
        );
    }
}
