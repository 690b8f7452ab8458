//! Sends each call to Consul's HTTP API: with a deadline, and with the token where one is needed.

use super::access::{Secret, Token};
use super::{Error, client};
use reqwest::{Client, Identity, Method, Response, StatusCode};
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use std::time::Duration;

/// A way to the HTTP API of an agent.
#[derive(Clone)]
pub struct Api {
    pub(crate) client: Client,
    /// What comes before the path of a call.
    pub(crate) url: String,
    /// What errors show before the path of a call.
    pub(crate) name: String,
    pub(crate) token: Option<Token>,
    pub(crate) basic_auth: Option<Secret>,
}

impl Api {
    pub(crate) fn new(client: Client, url: String) -> Self {
        Self {
            client,
            name: url.clone(),
            url,
            token: None,
            basic_auth: None,
        }
    }

    /// Uses plain HTTP without a token.
    pub fn plain(address: SocketAddr) -> Result<Self, Error> {
        let client = client::build(client::builder(None)?)?;
        Ok(Self::new(client, format!("http://{address}")))
    }

    /// Uses a local port that leads into a Pod, and so accepts any certificate. `identity` has a
    /// certificate and its key, as PEM.
    pub fn tunnel(
        address: SocketAddr,
        is_tls: bool,
        identity: Option<&Secret>,
        token: Option<&Secret>,
    ) -> Result<Self, Error> {
        let mut builder = client::builder(None)?
            // Kubernetes' API server has authenticated the other end of the tunnel.
            .tls_danger_accept_invalid_certs(true)
            // A new connection can cost a new `kubectl`.
            .pool_max_idle_per_host(usize::MAX);
        if let Some(Ok(identity)) = identity.map(|pem| Identity::from_pem(pem.0.as_bytes())) {
            builder = builder.identity(identity);
        }
        let scheme = if is_tls { "https" } else { "http" };
        Ok(Self {
            name: String::new(),
            token: token.cloned().map(Token::Given),
            ..Self::new(client::build(builder)?, format!("{scheme}://{address}"))
        })
    }

    /// Returns the body of the answer.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        within: Duration,
    ) -> Result<Vec<u8>, Error> {
        let failed = |error| client::failed(format!("{}{path}", self.name), within, &error);
        let response = self.open(method, path, body, within).await?;
        Ok(response.bytes().await.map_err(failed)?.to_vec())
    }

    /// Returns a successful answer, whose body is not read yet.
    pub(crate) async fn open(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        within: Duration,
    ) -> Result<Response, Error> {
        let mut request = self.client.request(method, format!("{}{path}", self.url));
        // The status endpoints need no token, but would refuse an unknown one.
        if !path.starts_with("/v1/status/")
            && let Some(token) = &self.token
            && let Some(value) = client::token_header(token)?
        {
            request = request.header("X-Consul-Token", value);
        }
        if let Some(Secret(basic)) = &self.basic_auth {
            let (user, password) = basic.split_once(':').unwrap_or((basic, ""));
            request = request.basic_auth(user, Some(password));
        }
        let url = format!("{}{path}", self.name);
        let failed = |error| client::failed(url.clone(), within, &error);
        let response = request
            .body(body)
            .timeout(within)
            .send()
            .await
            .map_err(failed)?;
        let status = response.status();
        if status != StatusCode::OK {
            let body = response.bytes().await.map_err(failed)?;
            return Err(Error::Status {
                url,
                status: status.as_u16(),
                message: one_line(&body),
            });
        }
        Ok(response)
    }
}

/// Reads the answer of a call to `url`. The error quotes nothing, since an answer can have a token.
pub fn parse<T: DeserializeOwned>(url: &str, body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|error| Error::Unexpected {
        url: url.to_owned(),
        reason: format!(
            "not the expected JSON, at line {}, column {}",
            error.line(),
            error.column()
        ),
    })
}

fn one_line(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    text.split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .chars()
        .take(300)
        .collect()
}
