//! How a call of [`AgentClient`] reaches the agent: its address, its certificate and its client.

use crate::access::{Endpoint, HTTP_PORT};
use crate::api::Api;
use crate::certificates::{Certificates, LastWorking};
use crate::sockets::Listeners;
use crate::{AgentClient, Error, client};
use convene_network::dns::Host;
use reqwest::{Client, Method};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::OnceLock;
use std::time::Duration;

/// Consul limits the connections from each address, and all programs of a Pod share 127.0.0.1.
/// convene calls from this address only after a failure: `allow_write_http_from` may forbid it.
const SECOND_SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 85));

/// Most agents demand no certificate, so a call without one may work.
static CERTIFICATES: LastWorking = LastWorking::new(Some(Certificates {
    authorities: Vec::new(),
    identity: None,
}));

struct Request<'a> {
    method: Method,
    path: &'a str,
    body: String,
    within: Duration,
}

impl AgentClient {
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
        within: Duration,
    ) -> Result<Vec<u8>, Error> {
        let request = Request {
            method,
            path,
            body,
            within,
        };
        let send = |certificates| Box::pin(self.send_with(certificates, &request));
        match self.local {
            Endpoint::Tcp { tls: true, .. } => {
                let files = Certificates::read_identity(&self.tls);
                CERTIFICATES.call(&self.tls, files, send).await
            }
            _ => send(Certificates::default()).await,
        }
    }

    async fn send_with(
        &self,
        certificates: Certificates,
        request: &Request<'_>,
    ) -> Result<Vec<u8>, Error> {
        let identity = certificates.identity.as_deref();
        let answer = self.send_by(self.client(identity)?, request).await;
        let has_second_source = !self.is_remote && matches!(self.local, Endpoint::Tcp { .. });
        if !has_second_source || !answer.as_ref().is_err_and(may_be_connection_limit) {
            return answer;
        }
        let second = client::build(client::local(identity)?.local_address(SECOND_SOURCE))?;
        match self.send_by(second, request).await {
            again @ (Ok(_) | Err(Error::Status { .. })) => again,
            Err(_) => answer,
        }
    }

    async fn send_by(&self, client: Client, request: &Request<'_>) -> Result<Vec<u8>, Error> {
        let body = request.body.clone().into();
        self.api_by(client)?
            .send(request.method.clone(), request.path, body, request.within)
            .await
    }

    /// Returns the way for a call that must not be repeated.
    pub(super) fn api(&self) -> Result<Api, Error> {
        let files = Certificates::read_identity(&self.tls).unwrap_or_default();
        self.api_by(self.client(files.identity.as_deref())?)
    }

    fn api_by(&self, client: Client) -> Result<Api, Error> {
        Ok(Api {
            token: self.token.clone(),
            basic_auth: self.basic_auth.clone(),
            ..Api::new(client, self.url()?)
        })
    }

    fn url(&self) -> Result<String, Error> {
        Ok(match (&self.local, &self.listener_of) {
            (Endpoint::Unix(_), _) => format!("http://127.0.0.1:{HTTP_PORT}"),
            (Endpoint::Tcp { tls, host, prefix }, Some(data_dir)) => {
                let port = host.port.unwrap_or(HTTP_PORT);
                let ip = Listeners::find(port, data_dir).only();
                let ip = ip.ok_or_else(|| Error::NotOpen {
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

    /// All calls without TLS share one client.
    fn client(&self, identity: Option<&[u8]>) -> Result<Client, Error> {
        static PLAIN: OnceLock<Client> = OnceLock::new();
        match &self.local {
            Endpoint::Unix(path) => {
                client::build(client::builder(None)?.unix_socket(path.as_path()))
            }
            Endpoint::Tcp { tls: false, .. } => match PLAIN.get() {
                Some(client) => Ok(client.clone()),
                None => client::build(client::builder(None)?)
                    .map(|client| PLAIN.get_or_init(|| client).clone()),
            },
            Endpoint::Tcp { .. } if self.is_remote => client::remote(&self.tls, identity),
            Endpoint::Tcp { .. } => client::shared(identity),
        }
    }
}

/// Consul closes a connection beyond its limit without reading it, so its 429 can get lost.
fn may_be_connection_limit(error: &Error) -> bool {
    match error {
        Error::Status {
            status: 429,
            message,
            ..
        } => message.contains("concurrent connections"),
        Error::Closed { .. } | Error::Unreachable { .. } => !error.is_about_certificate(),
        _ => false,
    }
}
