//! [`AgentClient`], the client for an agent's HTTP API. Every request has a timeout.

pub mod acl;
mod agent;
mod builder;
mod endpoint;
pub mod keyring;
mod operator;
mod request;
pub(crate) mod services;
mod snapshot;
mod transport;

pub use crate::config::ports::{HTTP_PORT, HTTPS_PORT};
pub use endpoint::Endpoint;
pub use snapshot::Consistency;

use crate::Error;
use crate::credentials::{Secret, Tls, TokenSource};
use builder::{base_builder, build};
use convene_kubernetes::Kube;
use convene_network::dns::{Dns, Host};
use reqwest::{Certificate, Client, Identity};
use std::fmt;
use std::mem::discriminant;
use std::net::SocketAddr;
use std::path::PathBuf;

/// A client for an agent's HTTP API, plus the settings for RPC connections to peers.
#[derive(Debug, Clone)]
pub struct AgentClient {
    /// The address of the agent's HTTP API.
    pub endpoint: Endpoint,
    /// The agent's data directory, set only if the listen address cannot be derived from the
    /// config. In that case only the port in `endpoint` is valid. Each request then finds the
    /// agent's process by this directory, and looks up the address among that process's sockets.
    pub data_dir_for_lookup: Option<PathBuf>,
    pub route: Route,
    /// The TLS files for requests to the local agent.
    pub tls: Tls,
    pub token: Option<TokenSource>,
    /// `CONSUL_HTTP_AUTH`: user and password for a proxy in front of the agent.
    pub basic_auth: Option<Secret>,
    /// The hostname in every server's certificate: `server.DATACENTER.DOMAIN`.
    pub rpc_server_name: String,
    /// The TLS files for RPC connections to peers. `None` if RPC does not use TLS.
    pub rpc_tls: Option<Tls>,
}

/// How requests reach the agent.
#[derive(Clone)]
pub enum Route {
    /// The agent runs on this host.
    Local,
    /// The agent runs outside this Pod, as it may for `convene sync`. Its certificate is verified
    /// as by the Consul CLI. `server_name` is `CONSUL_TLS_SERVER_NAME`.
    Remote { server_name: Option<String> },
    /// Through a Service, so any server may handle a request.
    Service(Client),
    /// Through a local port that is forwarded into the agent's Pod.
    Tunnel(Client),
    /// Through the Kubernetes API server's Pod proxy, with the Pod's name as the endpoint's host.
    /// This route is read-only and never carries a token, because the last hop may be unencrypted.
    Proxy(Box<Kube>),
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        discriminant(self).fmt(f)
    }
}

impl AgentClient {
    /// Creates a client without a token or TLS files.
    pub fn new(route: Route, tls: bool, host: &str, port: u16) -> Self {
        let host = Host {
            name: host.to_owned(),
            port: Some(port),
        };
        let prefix = String::new();
        Self {
            endpoint: Endpoint::Tcp { tls, host, prefix },
            data_dir_for_lookup: None,
            route,
            tls: Tls::default(),
            token: None,
            basic_auth: None,
            rpc_server_name: String::new(),
            rpc_tls: None,
        }
    }

    /// Creates a client that connects to `service`, and verifies that its certificate is valid for
    /// `server_name` and signed by a CA in `ca_bundle`. `identity` is a PEM certificate and key,
    /// used if the API requires a client certificate.
    pub async fn through_service(
        service: &Host,
        server_name: &str,
        ca_bundle: &str,
        identity: &Secret,
    ) -> Result<Self, Error> {
        let roots = Certificate::from_pem_bundle(ca_bundle.as_bytes());
        let addresses: Vec<SocketAddr> = match service.name.parse() {
            Ok(ip) => vec![SocketAddr::new(ip, 0)],
            Err(_) => {
                let ips = Dns::new(&[]).addresses(&service.name).await;
                let ips = ips.map_err(|error| Error::Unreachable {
                    url: service.name.clone(),
                    reason: error.to_string(),
                })?;
                ips.into_iter().map(|ip| SocketAddr::new(ip, 0)).collect()
            }
        };
        let mut builder = base_builder(None)?
            .tls_certs_only(roots.map_err(|error| Error::Tls {
                reason: error.to_string(),
            })?)
            .resolve_to_addrs(server_name, &addresses);
        if let Ok(identity) = Identity::from_pem(identity.0.as_bytes()) {
            builder = builder.identity(identity);
        }
        let route = Route::Service(build(builder)?);
        let port = service.port.unwrap_or(HTTPS_PORT);
        Ok(Self::new(route, true, server_name, port))
    }

    /// Creates a client for a local port that is forwarded to a Pod. The agent's certificate is not
    /// verified. `identity` is a PEM client certificate and key.
    pub fn through_tunnel(
        address: SocketAddr,
        is_tls: bool,
        identity: Option<&Secret>,
        token: Option<&Secret>,
    ) -> Result<Self, Error> {
        let mut builder = base_builder(None)?
            // The Kubernetes API server has already authenticated the other end of the tunnel.
            .tls_danger_accept_invalid_certs(true)
            // Reuse connections, because each new one may spawn a `kubectl` process.
            .pool_max_idle_per_host(usize::MAX);
        if let Some(Ok(identity)) = identity.map(|pem| Identity::from_pem(pem.0.as_bytes())) {
            builder = builder.identity(identity);
        }
        let route = Route::Tunnel(build(builder)?);
        Ok(Self {
            token: token.cloned().map(TokenSource::Inline),
            ..Self::new(route, is_tls, &address.ip().to_string(), address.port())
        })
    }

    /// The agent's datacenter, taken from `rpc_server_name`.
    pub fn datacenter(&self) -> &str {
        self.rpc_server_name.split('.').nth(1).unwrap_or_default()
    }
}
