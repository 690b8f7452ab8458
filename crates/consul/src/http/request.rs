//! Low-level requests to Consul's HTTP API, with timeouts and authentication.

use super::access::{Secret, TokenSource};
use super::{Error, client};
use reqwest::{Client, Identity, Method, Response, StatusCode};
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use std::time::Duration;

/// An HTTP client bound to one agent's base URL and credentials.
#[derive(Clone)]
pub struct Api {
    pub(crate) client: Client,
    /// The base URL of every request.
    pub(crate) url: String,
    /// The base URL as shown in errors. Empty for a tunnel, whose local port means nothing to the
    /// user.
    pub(crate) display_url: String,
    pub(crate) token: Option<TokenSource>,
    pub(crate) basic_auth: Option<Secret>,
}

impl Api {
    pub(crate) fn new(client: Client, url: String) -> Self {
        Self {
            client,
            display_url: url.clone(),
            url,
            token: None,
            basic_auth: None,
        }
    }

    /// Creates a client that uses plain HTTP and no token.
    pub fn plain(address: SocketAddr) -> Result<Self, Error> {
        let client = client::build(client::builder(None)?)?;
        Ok(Self::new(client, format!("http://{address}")))
    }

    /// Creates a client for a local port that is forwarded to a Pod. The agent's certificate is not
    /// verified. `identity` is a PEM client certificate and key.
    pub fn tunnel(
        address: SocketAddr,
        is_tls: bool,
        identity: Option<&Secret>,
        token: Option<&Secret>,
    ) -> Result<Self, Error> {
        let mut builder = client::builder(None)?
            // The Kubernetes API server has already authenticated the other end of the tunnel.
            .tls_danger_accept_invalid_certs(true)
            // Reuse connections, because each new one may spawn a `kubectl` process.
            .pool_max_idle_per_host(usize::MAX);
        if let Some(Ok(identity)) = identity.map(|pem| Identity::from_pem(pem.0.as_bytes())) {
            builder = builder.identity(identity);
        }
        let scheme = if is_tls { "https" } else { "http" };
        Ok(Self {
            display_url: String::new(),
            token: token.cloned().map(TokenSource::Inline),
            ..Self::new(client::build(builder)?, format!("{scheme}://{address}"))
        })
    }

    /// Sends a request and returns the response body.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, Error> {
        let to_error =
            |error| client::request_error(format!("{}{path}", self.display_url), timeout, &error);
        let response = self.open(method, path, body, timeout).await?;
        Ok(response.bytes().await.map_err(to_error)?.to_vec())
    }

    /// Sends a request and returns the response without reading its body. Any status other than 200
    /// is an error.
    pub(crate) async fn open(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Response, Error> {
        let mut request = self.client.request(method, format!("{}{path}", self.url));
        // Omit the token for the status endpoints, which need none but reject an invalid one.
        if !path.starts_with("/v1/status/")
            && let Some(token) = &self.token
            && let Some(value) = client::token_header(token)?
        {
            request = request.header("X-Consul-Token", value);
        }
        if let Some(Secret(credentials)) = &self.basic_auth {
            let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
            request = request.basic_auth(user, Some(password));
        }
        let url = format!("{}{path}", self.display_url);
        let to_error = |error| client::request_error(url.clone(), timeout, &error);
        let response = request
            .body(body)
            .timeout(timeout)
            .send()
            .await
            .map_err(to_error)?;
        let status = response.status();
        if status != StatusCode::OK {
            let body = response.bytes().await.map_err(to_error)?;
            return Err(Error::Status {
                url,
                status: status.as_u16(),
                message: one_line(&body),
            });
        }
        Ok(response)
    }
}

/// Deserializes the JSON response from `url`. Errors never quote the body, which may contain a
/// token.
pub fn parse<T: DeserializeOwned>(url: &str, body: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|error| Error::Unexpected {
        url: url.to_owned(),
        reason: format!(
            "invalid or unexpected JSON at line {}, column {}",
            error.line(),
            error.column()
        ),
    })
}

/// Collapses an error body to one line of at most 300 characters.
fn one_line(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    text.split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .chars()
        .take(300)
        .collect()
}
