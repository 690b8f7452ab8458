//! Determines how to reach the agent's HTTP API, from the agent's config and the Consul CLI
//! environment variables that override it.

use super::address::{interfaces, parse_address};
use convene_consul::config::{AgentConfig, DEFAULT_DATA_DIR, parse_bool};
use convene_consul::credentials::{Secret, TokenSource};
use convene_consul::http::{Endpoint, HTTP_PORT, HTTPS_PORT, Route};
use convene_consul::{AgentClient, env_var};
use convene_network::dns::Host;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

/// Builds the API client from the agent's config, then applies the environment variables.
pub(super) fn agent_client(agent: &AgentConfig) -> AgentClient {
    let has_http = agent.number("ports.http").is_none_or(|port| port > 0);
    let (protocol, default_port) = if has_http {
        ("http", HTTP_PORT)
    } else {
        ("https", HTTPS_PORT)
    };
    let listen_address = agent
        .text(&format!("addresses.{protocol}"))
        .or_else(|| agent.text("client_addr"));
    let listen_address = listen_address.unwrap_or("127.0.0.1");
    let mut data_dir_for_lookup = None;
    let endpoint = match listen_address.strip_prefix("unix://") {
        Some(path) => Endpoint::Unix(path.split_whitespace().next().unwrap_or_default().into()),
        None => {
            let ip = parse_address(listen_address);
            // Only Consul can evaluate this address template, so have the client look up the
            // address on which the agent with this data directory listens.
            if ip.is_none() {
                data_dir_for_lookup =
                    Some(agent.text("data_dir").unwrap_or(DEFAULT_DATA_DIR).into());
            }
            let name = ip.unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string();
            let port = agent
                .port(&format!("ports.{protocol}"))
                .or(Some(default_port));
            Endpoint::tcp(!has_http, Host { name, port }, "")
        }
    };
    let agent_client = AgentClient {
        endpoint,
        data_dir_for_lookup,
        route: Route::Local,
        tls: agent.tls("https"),
        token: None,
        basic_auth: None,
        rpc_server_name: agent.rpc_server_name(),
        rpc_tls: agent.rpc_tls(),
    };
    apply_env_overrides(agent_client)
}

/// Parses `CONSUL_HTTP_ADDR`. Returns `None` if it is not set.
pub(super) fn http_addr() -> Result<Option<Endpoint>, String> {
    let ssl = env_bool("CONSUL_HTTP_SSL") == Some(true);
    env_var("CONSUL_HTTP_ADDR")
        .map(|text| Endpoint::parse(&text, ssl))
        .transpose()
}

fn env_bool(name: &str) -> Option<bool> {
    parse_bool(&env_var(name)?)
}

/// Whether the endpoint is local to this Pod or, outside Kubernetes, to this host.
pub(super) fn is_on_this_host(endpoint: &Endpoint) -> bool {
    match endpoint {
        Endpoint::Unix(_) => true,
        Endpoint::Tcp { host, .. } => host.name.parse().is_ok_and(is_own_address),
    }
}

/// Applies Consul's own `CONSUL_HTTP_*` variables.
pub(super) fn apply_env_overrides(mut agent_client: AgentClient) -> AgentClient {
    // Ignore a Service address, which may be set for applications: each request to it could reach a
    // different server.
    if let Some(endpoint) = http_addr().ok().flatten().filter(is_on_this_host) {
        agent_client.endpoint = endpoint;
        agent_client.data_dir_for_lookup = None;
    }
    let override_path = |name: &str, value: &mut Option<PathBuf>| {
        *value = env_var(name).map(PathBuf::from).or(value.take());
    };
    override_path("CONSUL_CACERT", &mut agent_client.tls.ca_file);
    override_path("CONSUL_CAPATH", &mut agent_client.tls.ca_path);
    override_path("CONSUL_CLIENT_CERT", &mut agent_client.tls.cert_file);
    override_path("CONSUL_CLIENT_KEY", &mut agent_client.tls.key_file);
    agent_client.tls.unverified =
        env_bool("CONSUL_HTTP_SSL_VERIFY").map_or(agent_client.tls.unverified, |verify| !verify);
    agent_client.token = match (
        env_var("CONSUL_HTTP_TOKEN_FILE"),
        env_var("CONSUL_HTTP_TOKEN"),
    ) {
        (Some(file), _) => Some(TokenSource::File(file.into())),
        (None, token) => token.map(|token| TokenSource::Inline(Secret(token))),
    };
    agent_client.basic_auth = env_var("CONSUL_HTTP_AUTH").map(Secret);
    agent_client
}

fn is_own_address(ip: IpAddr) -> bool {
    ip.is_loopback()
        || interfaces()
            .iter()
            .any(|(_, interface_ip)| *interface_ip == ip)
}

#[cfg(test)]
mod tests {
    use super::super::tests::agent_with_flags;
    use super::*;
    use convene_consul::config::command::AgentCommand;
    use std::ffi::OsString;

    #[test]
    fn api_endpoint_follows_the_agent_config() {
        for (words, expected) in [
            ("", "http://127.0.0.1:8500"),
            ("-client=0.0.0.0 -http-port=1", "http://127.0.0.1:1"),
            ("-client=[::]", "http://[::1]:8500"),
            ("-client=10.0.0.1 -https-port=8501", "http://10.0.0.1:8500"),
            (
                "-client=0.0.0.0 -http-port=-1 -https-port=9",
                "https://127.0.0.1:9",
            ),
        ] {
            assert_eq!(
                agent_client(&agent_with_flags(words)).endpoint.to_string(),
                expected,
                "{words}"
            );
        }
        let interfaces = super::super::address::interfaces();
        for (name, ip) in interfaces.iter().filter(|(_, ip)| ip.is_ipv4()) {
            let template = format!("-client={{{{ GetInterfaceIP \"{name}\" }}}}");
            let command = ["consul", "agent", &template].map(OsString::from).to_vec();
            let first_ip = interfaces
                .iter()
                .find(|(other_name, _)| other_name == name)
                .map(|(_, ip)| *ip);
            let agent_client = agent_client(&AgentCommand::read(command).unwrap().config);
            assert_eq!(
                agent_client.endpoint,
                Endpoint::tcp(
                    false,
                    Host {
                        name: first_ip.unwrap_or(*ip).to_string(),
                        port: Some(8500)
                    },
                    ""
                )
            );
        }
    }
}
