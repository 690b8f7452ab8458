//! Selects the address, certificate, timeout and HTTP client for each request of [`AgentClient`].

use super::builder::{base_builder, build, cached_local_client, local_builder, remote_client};
use super::request::{Request, parse};
use super::{AgentClient, Endpoint, HTTP_PORT, Route};
use crate::Error;
use crate::credentials::certificates::{CertificateCache, Certificates};
use crate::sockets::Listeners;
use convene_kubernetes::Kube;
use convene_network::dns::Host;
use reqwest::{Body, Client, Method, Response};
use serde::de::DeserializeOwned;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::OnceLock;
use std::time::Duration;

/// The timeout for requests that the agent serves from memory.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The default timeout through a tunnel. Without a leader, Consul blocks some requests for 7 s.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(3);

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

impl AgentClient {
    /// The default timeout.
    pub(super) fn timeout(&self) -> Duration {
        match self.route {
            Route::Tunnel(_) => TUNNEL_TIMEOUT,
            _ => TIMEOUT,
        }
    }

    /// Sends a GET request and deserializes the JSON response.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.get_with_timeout(path, self.timeout()).await
    }

    pub async fn get_with_timeout<T: DeserializeOwned>(
        &self,
        path: &str,
        timeout: Duration,
    ) -> Result<T, Error> {
        let body = self.call(Method::GET, path, timeout).await?;
        parse(&self.display_url(&self.endpoint.to_string(), path), &body)
    }

    /// Sends a request without a body, and returns the response body.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        timeout: Duration,
    ) -> Result<Vec<u8>, Error> {
        self.send(method, path, Vec::new(), timeout).await
    }

    /// Sends a request and returns the response body. If the client certificate comes from files
    /// and is unusable, retries with the last one that worked.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: impl Into<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Vec<u8>, Error> {
        let request = Request {
            method,
            path,
            body: body.into(),
            timeout,
        };
        let send = |certificates| Box::pin(self.send_with(certificates, &request));
        match (&self.route, &self.endpoint) {
            (Route::Service(client) | Route::Tunnel(client), _) => {
                Box::pin(request.send(self, client)).await
            }
            (Route::Proxy(kube), _) => Box::pin(self.send_to_proxy(kube, &request)).await,
            (_, Endpoint::Tcp { tls: true, .. }) => {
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
        request: &Request<'_>,
    ) -> Result<Vec<u8>, Error> {
        let identity = certificates.identity.as_deref();
        let result = request.clone().send(self, &self.client(identity)?).await;
        let can_change_source =
            matches!(self.route, Route::Local) && matches!(self.endpoint, Endpoint::Tcp { .. });
        if !can_change_source || !result.as_ref().is_err_and(may_be_connection_limit) {
            return result;
        }
        let fallback_client = build(local_builder(identity)?.local_address(FALLBACK_SOURCE_IP))?;
        match request.clone().send(self, &fallback_client).await {
            retried @ (Ok(_) | Err(Error::Status { .. })) => retried,
            Err(_) => result,
        }
    }

    async fn send_to_proxy(&self, kube: &Kube, request: &Request<'_>) -> Result<Vec<u8>, Error> {
        let path = request.path;
        let (&Method::GET, Endpoint::Tcp { tls, host, .. }) = (&request.method, &self.endpoint)
        else {
            return Err(proxy_error(path, "kubectl cannot connect to the Pod"));
        };
        let pod = format!("{}{host}", if *tls { "https:" } else { "" });
        match kube.get_from_pod(&pod, path).await {
            Ok(body) => Ok(body.into_bytes()),
            Err(error) => Err(proxy_error(path, &error.to_string())),
        }
    }

    /// Sends a request without retries, and leaves the response body unread.
    pub(super) async fn open(
        &self,
        method: Method,
        path: &str,
        body: Body,
        timeout: Duration,
    ) -> Result<Response, Error> {
        let client = match &self.route {
            Route::Service(client) | Route::Tunnel(client) => client.clone(),
            Route::Proxy(_) => return Err(proxy_error(path, "kubectl cannot connect to the Pod")),
            Route::Local | Route::Remote { .. } => {
                let files = Certificates::read_identity(&self.tls).unwrap_or_default();
                self.client(files.identity.as_deref())?
            }
        };
        let request = Request {
            method,
            path,
            body,
            timeout,
        };
        Ok(request.open(self, &client).await?.1)
    }

    /// Returns a URL as shown in errors. A tunnel's local port would mean nothing to the user.
    pub(super) fn display_url(&self, base_url: &str, path: &str) -> String {
        match self.route {
            Route::Tunnel(_) | Route::Proxy(_) => path.to_owned(),
            _ => format!("{base_url}{path}"),
        }
    }

    pub(super) fn base_url(&self) -> Result<String, Error> {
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
            Endpoint::Unix(path) => build(base_builder(None)?.unix_socket(path.as_path())),
            Endpoint::Tcp { tls: false, .. } => match PLAIN.get() {
                Some(client) => Ok(client.clone()),
                None => {
                    build(base_builder(None)?).map(|client| PLAIN.get_or_init(|| client).clone())
                }
            },
            Endpoint::Tcp { .. } => match &self.route {
                Route::Remote { server_name } => {
                    remote_client(&self.tls, server_name.as_deref(), identity)
                }
                _ => cached_local_client(identity),
            },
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

/// Converts a proxy error. The proxy reports Consul's ACL denials as its own errors, so only the
/// message identifies them.
fn proxy_error(path: &str, message: &str) -> Error {
    let (url, message) = (path.to_owned(), message.to_owned());
    if message.contains("Permission denied") {
        Error::Status {
            url,
            status: 403,
            message,
        }
    } else {
        Error::Unreachable {
            url,
            reason: message,
        }
    }
}
