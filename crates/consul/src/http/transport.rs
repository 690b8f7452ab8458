//! The transport of [`AgentClient`]: selects the address, certificate and HTTP client for each
//! request.

use crate::access::{Endpoint, HTTP_PORT};
use crate::api::Api;
use crate::certificates::{CertificateCache, Certificates};
use crate::sockets::Listeners;
use crate::{AgentClient, Error, client};
use convene_network::dns::Host;
use reqwest::{Client, Method};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::OnceLock;
use std::time::Duration;

/// An alternative loopback source address. Consul limits connections per source address, and all
/// processes in a Pod share 127.0.0.1. This address is only used to retry a request that hit the
/// limit, because `allow_write_http_from` may not include it.
const FALLBACK_SOURCE_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 85));

/// The last certificates that worked for the agent's HTTP API, used if the current files are
/// unusable. Starts as "no client certificate", which most agents accept.
static CERTIFICATES: CertificateCache = CertificateCache::new(Some(Certificates {
    ca_bundle: Vec::new(),
    identity: None,
}));

struct HttpRequest<'a> {
    method: Method,
    path: &'a str,
    body: String,
    timeout: Duration,
}

impl AgentClient {
    /// Sends a request and returns the response body. Retries with the last working client
    /// certificate if the current one is unusable.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
        timeout: Duration,
    ) -> Result<Vec<u8>, Error> {
        let request = HttpRequest {
            method,
            path,
            body,
            timeout,
        };
        let send = |certificates| Box::pin(self.send_with(certificates, &request));
        match self.endpoint {
            Endpoint::Tcp { tls: true, .. } => {
                let files = Certificates::read_identity(&self.tls);
                CERTIFICATES.call(&self.tls, files, send).await
            }
            _ => send(Certificates::default()).await,
        }
    }

    /// Sends `request` with `certificates`. Retries from [`FALLBACK_SOURCE_IP`] if the local agent
    /// may have rejected the connection because of its connection limit.
    async fn send_with(
        &self,
        certificates: Certificates,
        request: &HttpRequest<'_>,
    ) -> Result<Vec<u8>, Error> {
        let identity = certificates.identity.as_deref();
        let result = self.send_via(self.client(identity)?, request).await;
        let can_change_source = !self.is_remote && matches!(self.endpoint, Endpoint::Tcp { .. });
        if !can_change_source || !result.as_ref().is_err_and(may_be_connection_limit) {
            return result;
        }
        let fallback_client =
            client::build(client::local_builder(identity)?.local_address(FALLBACK_SOURCE_IP))?;
        match self.send_via(fallback_client, request).await {
            retried @ (Ok(_) | Err(Error::Status { .. })) => retried,
            Err(_) => result,
        }
    }

    async fn send_via(&self, client: Client, request: &HttpRequest<'_>) -> Result<Vec<u8>, Error> {
        let body = request.body.clone().into();
        self.api_with(client)?
            .send(request.method.clone(), request.path, body, request.timeout)
            .await
    }

    /// Returns an [`Api`], which sends each request once, without retries or fallbacks.
    pub(super) fn api(&self) -> Result<Api, Error> {
        let files = Certificates::read_identity(&self.tls).unwrap_or_default();
        self.api_with(self.client(files.identity.as_deref())?)
    }

    fn api_with(&self, client: Client) -> Result<Api, Error> {
        Ok(Api {
            token: self.token.clone(),
            basic_auth: self.basic_auth.clone(),
            ..Api::new(client, self.url()?)
        })
    }

    fn url(&self) -> Result<String, Error> {
        Ok(match (&self.endpoint, &self.data_dir_for_lookup) {
            (Endpoint::Unix(_), _) => format!("http://127.0.0.1:{HTTP_PORT}"),
            (Endpoint::Tcp { tls, host, prefix }, Some(data_dir)) => {
                let port = host.port.unwrap_or(HTTP_PORT);
                let ip = Listeners::find(port, data_dir).unambiguous_address();
                let ip = ip.ok_or_else(|| Error::NotListening {
                    data_dir: data_dir.clone(),
                    port,
                })?;
                let host = Host {
                    name: ip.to_string(),
                    port: Some(port),
                };
                Endpoint::tcp(*tls, host, prefix).to_string()
            }
            (tcp, None) => tcp.to_string(),
        })
    }

    /// Returns the HTTP client for this endpoint. All plain HTTP requests over TCP share one.
    fn client(&self, identity: Option<&[u8]>) -> Result<Client, Error> {
        static PLAIN: OnceLock<Client> = OnceLock::new();
        match &self.endpoint {
            Endpoint::Unix(path) => {
                client::build(client::builder(None)?.unix_socket(path.as_path()))
            }
            Endpoint::Tcp { tls: false, .. } => match PLAIN.get() {
                Some(client) => Ok(client.clone()),
                None => client::build(client::builder(None)?)
                    .map(|client| PLAIN.get_or_init(|| client).clone()),
            },
            Endpoint::Tcp { .. } if self.is_remote => client::remote_client(&self.tls, identity),
            Endpoint::Tcp { .. } => client::cached_local_client(identity),
        }
    }
}

/// Whether `error` may be due to Consul's per-address connection limit. Consul closes excess
/// connections without reading from them, so its 429 response can be lost.
fn may_be_connection_limit(error: &Error) -> bool {
    match error {
        Error::Status {
            status: 429,
            message,
            ..
        } => message.contains("concurrent connections"),
        Error::Closed { .. } | Error::Unreachable { .. } => !error.is_certificate_rejected(),
        _ => false,
    }
}
