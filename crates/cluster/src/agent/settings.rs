//! The parts of a remote agent's configuration that `convene doctor` and `convene rescue` need.

use convene_consul::config::command::with_flags;
use convene_consul::config::{AgentConfig, DEFAULT_DATA_DIR, Format, SERVER_PORT, ports};
use convene_consul::credentials::Tls;
use convene_consul::http::{HTTP_PORT, HTTPS_PORT};
use convene_pod::Agent;
use convene_pod::read_limit::Obstacle;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::net::IpAddr;

const DEFAULT_PORTS: [(&str, u16); 5] = [
    ports::SERVER,
    ports::SERF_LAN,
    ports::HTTP,
    ports::HTTPS,
    ports::DNS,
];

/// A fingerprint for comparing gossip keys without retaining them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyId(u64);

impl KeyId {
    /// Computes the fingerprint of `key`, which is in base64, as in Consul's files.
    pub fn of(key: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(key.as_bytes());
        Self(hasher.finish())
    }
}

/// The settings of a server's agent, merged from its config files and command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// `None` if unknown. [`Self::data_path`] falls back to the default.
    pub data_dir: Option<String>,
    pub node_name: Option<String>,
    pub node_id: Option<String>,
    pub advertise: Option<IpAddr>,
    pub advertise_wan: Option<IpAddr>,
    /// The entries of `retry_join`, except for the arguments of cloud auto-join, which can be secret.
    pub joins: Vec<String>,
    /// Whether the server bootstraps a single-server cluster if it has no data.
    pub bootstraps_alone: bool,
    /// `bootstrap_expect`, unless it is 0.
    pub bootstrap_expect: Option<i64>,
    /// Whether `acl.tokens.default` is set, which applies to requests without a token.
    pub has_default_token: bool,
    /// A setting that rules out the read limit. Whether a flag has set it is not known here.
    pub read_limit_obstacle: Option<Obstacle>,
    /// The key in the `encrypt` setting.
    pub gossip_key: Option<KeyId>,
    /// Maps the default number of each overridden port to its configured number.
    pub overridden_ports: BTreeMap<u16, u16>,
    pub api_port: u16,
    /// The TLS files of the HTTP API. `None` if plain HTTP is enabled.
    pub api_tls: Option<Tls>,
    pub server_port: u16,
    /// The TLS files for server RPC. `None` if RPC does not use TLS.
    pub rpc_tls: Option<Tls>,
    /// The name that a server's certificate must have: `server.DATACENTER.DOMAIN`.
    pub rpc_server_name: String,
}

impl Settings {
    /// Parses the agent's command line and the contents of its config files. Anything unparsable is
    /// skipped rather than reported, because the running agent has already accepted this config.
    pub fn read<'a>(
        command: impl IntoIterator<Item = &'a str>,
        files: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let mut config = AgentConfig::default();
        for content in files {
            let _ = config
                .merge(content.as_bytes(), Format::Json)
                .or_else(|_| config.merge(content.as_bytes(), Format::Hcl));
        }
        let flags = command.into_iter().skip_while(|word| *word != "agent");
        Self::from_config(&with_flags(config, flags.skip(1)))
    }

    /// Infers the settings from the manifest and its named ports. Values that may be unexpanded
    /// variables are omitted.
    pub fn from_manifest(agent: &Agent) -> Self {
        let mut settings = Self {
            data_dir: agent.data_dir.clone(),
            node_name: None,
            ..Self::from_config(&agent.config)
        };
        if agent
            .config
            .text("encrypt")
            .is_some_and(|key| key.contains('$'))
        {
            settings.gossip_key = None;
        }
        if let Some(port) = agent.named_port("http") {
            settings.api_port = port;
        } else if let Some(port) = agent.named_port("https") {
            (settings.api_port, settings.api_tls) = (port, Some(Tls::default()));
        }
        settings.server_port = agent.named_port("server").unwrap_or(settings.server_port);
        settings
    }

    /// Returns the data directory, or else that of Consul's image.
    pub fn data_path(&self) -> &str {
        self.data_dir.as_deref().unwrap_or(DEFAULT_DATA_DIR)
    }

    /// Returns the data directory if it is known and absolute.
    pub fn absolute_data_dir(&self) -> Option<&str> {
        self.data_dir
            .as_deref()
            .filter(|path| path.starts_with('/'))
    }

    /// Returns `--data-dir` for a command of convene. A guess or a relative path would override
    /// that command's own search.
    pub fn data_dir_flag(&self) -> Option<String> {
        Some(format!("--data-dir={}", self.absolute_data_dir()?))
    }

    fn from_config(config: &AgentConfig) -> Self {
        let has_http = config.number("ports.http").is_none_or(|port| port > 0);
        let api_port = if has_http {
            config.port("ports.http").unwrap_or(HTTP_PORT)
        } else {
            config.port("ports.https").unwrap_or(HTTPS_PORT)
        };
        Self {
            data_dir: config.path("data_dir").map(str::to_owned),
            node_name: config.text("node_name").map(str::to_owned),
            node_id: config.node_id(),
            advertise: config.text("advertise_addr").and_then(|ip| ip.parse().ok()),
            advertise_wan: (config.text("advertise_addr_wan")).and_then(|ip| ip.parse().ok()),
            joins: (config.joins().into_iter())
                .map(|it| if it.contains('=') { "provider=" } else { it }.to_owned())
                .collect(),
            bootstraps_alone: config.bootstraps_alone(),
            bootstrap_expect: config.number("bootstrap_expect").filter(|it| *it > 0),
            has_default_token: config.has_default_token(),
            read_limit_obstacle: Obstacle::in_config(config, &AgentConfig::default()),
            gossip_key: config.text("encrypt").map(KeyId::of),
            overridden_ports: DEFAULT_PORTS
                .into_iter()
                .filter_map(|(setting, default)| Some((default, config.port(setting)?)))
                .filter(|(default, port)| default != port)
                .collect(),
            api_port,
            api_tls: (!has_http).then(|| config.tls("https")),
            server_port: config.port("ports.server").unwrap_or(SERVER_PORT),
            rpc_tls: config.rpc_tls(),
            rpc_server_name: config.rpc_server_name(),
        }
    }
}

impl Default for Settings {
    /// The defaults of Consul's image.
    fn default() -> Self {
        Self::read([], [])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_follow_consuls_precedence_of_files_flags_and_hcl() {
        let files = [
            r#"{"ports": {"server": 1, "http": 2}, "data_dir": "/bitnami/consul"}"#,
            "not a configuration",
            r#"ports { http = -1 https = 3 } tls { defaults { key_file = "/tls/key" } }"#,
        ];
        let command = "/convene/convene run -- consul agent -server-port 8400 -bootstrap-expect=1";
        let hcl_flag = r#"-hcl={"bootstrap_expect": 0, "advertise_addr": "10.96.0.7"}"#;
        let settings = Settings::read(command.split(' ').chain([hcl_flag]), files);
        assert_eq!((settings.server_port, settings.api_port), (8400, 3));
        assert_eq!(settings.api_tls.unwrap().key_file, Some("/tls/key".into()));
        assert_eq!(settings.data_dir.unwrap(), "/bitnami/consul");
        assert_eq!(settings.overridden_ports, [(8300, 8400), (8501, 3)].into());
        assert_eq!(settings.gossip_key, None);
        let with_key = Settings::read(["agent", "-encrypt", "a2V5"], []);
        assert_eq!(with_key.gossip_key, Some(KeyId::of("a2V5")));
        assert_eq!(settings.advertise, "10.96.0.7".parse().ok());
        assert!(!settings.bootstraps_alone && settings.rpc_tls.is_none());
    }
}
