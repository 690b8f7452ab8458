//! Sends one authenticated HTTP request, and classifies its errors.

use super::AgentClient;
use super::builder::root_cause;
use crate::Error;
use crate::credentials::{Secret, TokenSource, file_error, load_token};
use reqwest::header::HeaderValue;
use reqwest::{Body, Client, Method, Response, StatusCode};
use serde::de::DeserializeOwned;
use std::error::Error as _;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

/// The maximum size of a response other than a snapshot. That is 13 kB for each of 10,000 services
/// on one node, which typically need under 1 kB.
const MAX_RESPONSE_SIZE: usize = 128 << 20;

#[derive(Clone)]
pub(super) struct Request<'a, B = Vec<u8>> {
    pub method: Method,
    pub path: &'a str,
    pub body: B,
    pub timeout: Duration,
}

impl<B: Into<Body>> Request<'_, B> {
    /// Sends the request and returns the response body.
    pub async fn send(self, agent: &AgentClient, client: &Client) -> Result<Vec<u8>, Error> {
        let timeout = self.timeout;
        let (url, response) = self.open(agent, client).await?;
        read_body(response, &url, timeout).await
    }

    /// Sends the request, and returns its URL as shown in errors and the response with its body
    /// unread. Any status other than 200 is an error.
    pub async fn open(
        self,
        agent: &AgentClient,
        client: &Client,
    ) -> Result<(String, Response), Error> {
        let (base_url, path, timeout) = (agent.base_url()?, self.path, self.timeout);
        let mut request = client.request(self.method, format!("{base_url}{path}"));
        // Omit the token for the status endpoints, which need none but reject an invalid one.
        if !path.starts_with("/v1/status/")
            && let Some(token) = &agent.token
            && let Some(value) = token_header(token)?
        {
            request = request.header("X-Consul-Token", value);
        }
        if let Some(Secret(credentials)) = &agent.basic_auth {
            let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
            request = request.basic_auth(user, Some(password));
        }
        let url = agent.display_url(&base_url, path);
        let to_error = |error| request_error(url.clone(), timeout, &error);
        let response = request
            .body(self.body)
            .timeout(timeout)
            .send()
            .await
            .map_err(to_error)?;
        let status = response.status();
        if status != StatusCode::OK {
            let body = read_body(response, &url, timeout).await?;
            return Err(Error::Status {
                url,
                status: status.as_u16(),
                message: one_line(&body),
            });
        }
        Ok((url, response))
    }
}

async fn read_body(mut response: Response, url: &str, timeout: Duration) -> Result<Vec<u8>, Error> {
    let to_error = |error| request_error(url.to_owned(), timeout, &error);
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(to_error)? {
        if body.len() + chunk.len() > MAX_RESPONSE_SIZE {
            return Err(Error::Unexpected {
                url: url.to_owned(),
                reason: format!("it is larger than {} MiB", MAX_RESPONSE_SIZE >> 20),
            });
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

fn token_header(token: &TokenSource) -> Result<Option<HeaderValue>, Error> {
    let Some(text) = load_token(token)? else {
        return Ok(None);
    };
    let path = if let TokenSource::File(path) = token {
        path.as_path()
    } else {
        Path::new("CONSUL_HTTP_TOKEN")
    };
    let mut value = HeaderValue::from_str(&text.0)
        .map_err(|_| file_error(path, "the content is not a valid token".to_owned()))?;
    value.set_sensitive(true);
    Ok(Some(value))
}

/// Converts a reqwest error into the most specific [`Error`] variant.
pub(super) fn request_error(url: String, waited: Duration, error: &reqwest::Error) -> Error {
    if error.is_timeout() {
        return Error::Timeout { url, waited };
    }
    let mut source = error.source();
    while let Some(cause) = source {
        let io_kind = cause
            .downcast_ref::<std::io::Error>()
            .map(std::io::Error::kind);
        if io_kind == Some(ErrorKind::ConnectionRefused) {
            return Error::Refused { url };
        }
        let is_incomplete = cause
            .downcast_ref::<hyper::Error>()
            .is_some_and(hyper::Error::is_incomplete_message);
        if is_incomplete
            || matches!(
                io_kind,
                Some(ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
            )
        {
            return Error::Closed { url };
        }
        source = cause.source();
    }
    Error::Unreachable {
        url,
        reason: root_cause(error),
    }
}

/// Deserializes the JSON response from `url`. Errors never quote the body, which may contain a
/// token.
pub(super) fn parse<T: DeserializeOwned>(url: &str, body: &[u8]) -> Result<T, Error> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::Route;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, repeat};
    use tokio::net::TcpListener;

    /// Returns the size of a response with this status and size, which has no `Content-Length`.
    async fn fetch(status: u16, size: usize) -> Result<usize, Error> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await?;
            let _ = stream.read(&mut [0; 1024]).await?;
            let header = format!("HTTP/1.0 {status} Any\r\n\r\n");
            stream.write_all(header.as_bytes()).await?;
            copy(&mut repeat(b'a').take(size as u64), &mut stream).await
        });
        let agent = AgentClient::new(Route::Local, false, "127.0.0.1", port);
        let body = agent.call(Method::GET, "/", Duration::from_mins(5)).await?;
        Ok(body.len())
    }

    #[tokio::test]
    async fn response_size_is_limited() {
        assert_eq!(fetch(200, 50 << 20).await.unwrap(), 50 << 20);
        for status in [200, 500] {
            let result = fetch(status, MAX_RESPONSE_SIZE + 1).await;
            assert!(
                matches!(result, Err(Error::Unexpected { .. })),
                "{result:?}"
            );
        }
    }
}
