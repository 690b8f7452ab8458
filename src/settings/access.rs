//! Determines how to reach the agent's HTTP API, from the agent's config and the Consul CLI
//! environment variables that override it.

use super::address::parse_address;
use super::{Environment, data_dir_of};
use convene_consul::AgentClient;
use convene_consul::config::{AgentConfig, parse_bool};
use convene_consul::credentials::{Secret, TokenSource};
use convene_consul::http::{Endpoint, HTTP_PORT, HTTPS_PORT, Route};
use convene_network::dns::Host;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

/// Builds the API client from the agent's config, then applies the environment variables.
pub(super) fn agent_client(agent: &AgentConfig, env: &Environment) -> AgentClient {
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
            let ip = parse_address(listen_address, env);
            // Only Consul can evaluate this address template, so have the client look up the
            // address on which the agent with this data directory listens.
            if ip.is_none() {
                data_dir_for_lookup = Some(data_dir_of(agent).to_owned());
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
    apply_env_overrides(agent_client, env)
}

/// Parses `CONSUL_HTTP_ADDR`. Returns `None` if it is not set.
pub(super) fn http_addr(env: &Environment) -> Result<Option<Endpoint>, String> {
    let ssl = env.variable("CONSUL_HTTP_SSL").and_then(parse_bool) == Some(true);
    env.variable("CONSUL_HTTP_ADDR")
        .map(|text| Endpoint::parse(text, ssl))
        .transpose()
}

/// Whether the endpoint is local to this Pod or, outside Kubernetes, to this host.
pub(super) fn is_on_this_host(endpoint: &Endpoint, env: &Environment) -> bool {
    match endpoint {
        Endpoint::Unix(_) => true,
        Endpoint::Tcp { host, .. } => host.name.parse().is_ok_and(|ip: IpAddr| {
            ip.is_loopback() || env.interfaces.iter().any(|(_, own_ip)| *own_ip == ip)
        }),
    }
}

/// Applies Consul's own `CONSUL_HTTP_*` variables.
pub(super) fn apply_env_overrides(mut client: AgentClient, env: &Environment) -> AgentClient {
    // Ignore a Service address, which may be set for applications: each request to it could reach a
    // different server.
    if let Ok(Some(endpoint)) = http_addr(env)
        && is_on_this_host(&endpoint, env)
    {
        client.endpoint = endpoint;
        client.data_dir_for_lookup = None;
    }
    let override_path = |name: &str, value: &mut Option<PathBuf>| {
        *value = env.variable(name).map(PathBuf::from).or(value.take());
    };
    override_path("CONSUL_CACERT", &mut client.tls.ca_file);
    override_path("CONSUL_CAPATH", &mut client.tls.ca_path);
    override_path("CONSUL_CLIENT_CERT", &mut client.tls.cert_file);
    override_path("CONSUL_CLIENT_KEY", &mut client.tls.key_file);
    if let Some(verify) = env.variable("CONSUL_HTTP_SSL_VERIFY").and_then(parse_bool) {
        client.tls.unverified = !verify;
    }
    let secret = |name| env.variable(name).map(|text| Secret(text.to_owned()));
    client.token = match env.variable("CONSUL_HTTP_TOKEN_FILE") {
        Some(file) => Some(TokenSource::File(file.into())),
        None => secret("CONSUL_HTTP_TOKEN").map(TokenSource::Inline),
    };
    client.basic_auth = secret("CONSUL_HTTP_AUTH");
    client
}

#[cfg(test)]
mod tests {
    use super::super::tests::{agent_with_flags, host};
    use super::*;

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
            (
                "-client={{GetInterfaceIP`net1`}}",
                "http://192.168.0.1:8500",
            ),
        ] {
            let client = agent_client(&agent_with_flags(words), &host());
            assert_eq!(client.endpoint.to_string(), expected, "{words}");
        }
    }
}
