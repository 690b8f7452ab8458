//! Timeouts, retries and error mapping for Kubernetes API requests.

use super::RequestError;
use crate::{Error, Kube, TIMEOUT};
use convene_report::error_chain;
use convene_report::metrics::METRICS;
use hyper::header::RETRY_AFTER;
use hyper::{Request, Response, StatusCode};
use k8s_openapi::api::core::v1::Pod;
use kube::Resource;
use kube::client::Body;
use kube::core::request::Error::BuildRequest;
use kube::core::response::{Status, StatusDetails, reason};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::borrow::Cow;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The target name of the API server itself, as opposed to a Pod behind its proxy.
pub(super) const API_SERVER: &str = "";
/// For this long after the client is created, a 403 on `/readyz` is treated as a sign that the API
/// server is still starting.
const API_STARTUP_PERIOD: Duration = Duration::from_secs(60);
/// The status codes of an API server that is overloaded or restarting.
const RETRYABLE_CODES: [u16; 3] = [429, 503, 504];
/// The `reason` that [`parse_error`] gives to the JSON error of a gateway.
const GATEWAY_ERROR: &str = "GatewayError";
/// The shortened timeout for a target whose last request timed out. Without it, each request in a
/// series to an unresponsive target would block for the full timeout.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_millis(300);
/// How long [`UNRESPONSIVE_TIMEOUT`] applies. After that, a target that is merely slow gets the
/// full timeout again.
const UNRESPONSIVE_PERIOD: Duration = Duration::from_secs(10);
/// Extra time for writes, which pass through admission webhooks. This is a webhook's default
/// timeout. convene has to wait that long, because the API server abandons a write if its client
/// disconnects.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_VERBS: [&str; 4] = ["create", "update", "patch", "delete"];
/// The first delay of the exponential backoff.
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
/// The timeout of one request by a CLI command, which may run over a slow link and reads long logs.
const INTERACTIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a CLI command waits in total for one throttled request.
const RETRY_AFTER_BUDGET: Duration = Duration::from_secs(30);

/// How a client handles an overloaded API server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    Never,
    /// Retries 429, 503 and 504 with exponential backoff, within the request's timeout.
    Backoff,
    /// Waits as long as `Retry-After` requests, like kubectl. Each attempt has its own timeout.
    Interactive,
}

/// A request, and how its errors describe it.
pub(super) struct Call<'a> {
    /// The component that must respond: the API server, its authorizer, or a Pod behind its proxy.
    /// Timeouts are tracked per target.
    pub target: &'a str,
    pub verb: &'static str,
    pub kind: Cow<'static, str>,
    pub name: &'a str,
    /// Whether "not found" is an expected response, which yields [`Error::Missing`].
    pub may_be_missing: bool,
    pub request: BuildResult,
}

type BuildResult = Result<Request<Vec<u8>>, kube::core::request::Error>;

impl<'a> Call<'a> {
    /// Builds a request for the objects of kind `K` in a namespace, or in the whole cluster.
    pub fn new<K: Resource<DynamicType = ()>>(
        verb: &'static str,
        name: &'a str,
        namespace: Option<&str>,
        build: impl FnOnce(kube::core::Request) -> BuildResult,
    ) -> Self {
        Self {
            target: API_SERVER,
            verb,
            kind: K::kind(&()),
            name,
            may_be_missing: false,
            request: build(kube::core::Request::new(K::url_path(&(), namespace))),
        }
    }

    /// Parses the response. The error omits serde's message, which can quote a Secret's value.
    pub fn parse<T: DeserializeOwned>(&self, response: &str) -> Result<T, Error> {
        serde_json::from_str(response).map_err(|error| {
            self.failure(format!(
                "the response is invalid at line {}, column {}",
                error.line(),
                error.column()
            ))
        })
    }

    /// Counts and returns a failure that has no HTTP status.
    pub fn failure(&self, message: String) -> Error {
        METRICS.kubernetes_failures.inc();
        Error::Failed(self.error(None, message))
    }

    fn error(&self, status: Option<u16>, message: String) -> RequestError {
        RequestError {
            verb: self.verb,
            kind: self.kind.to_string(),
            name: self.name.to_owned(),
            status,
            message,
        }
    }
}

impl Kube {
    /// Like [`Self::send`]. An API server that is starting denies everything until it has
    /// loaded its RBAC rules (<https://github.com/kubernetes/kubernetes/issues/121635>). After a
    /// 403, this therefore checks whether the server has started. If so, it retries once, and
    /// reports a second 403 as [`Error::Forbidden`]. If not, it returns [`Error::Failed`].
    pub(super) async fn send_and_confirm_denial(&self, call: &Call<'_>) -> Result<String, Error> {
        match self.send(call).await {
            Err(Error::Forbidden(_)) if self.api_server_has_started().await => {
                self.send(call).await
            }
            Err(Error::Forbidden(mut request_error)) => {
                request_error.message += "; the API server is starting";
                Err(Error::Failed(request_error))
            }
            result => result,
        }
    }

    /// Whether the API server has finished starting. Until then it denies even `/readyz`, which
    /// every ServiceAccount may read by default. A denial after [`API_STARTUP_PERIOD`] is assumed
    /// to be the cluster's policy instead.
    async fn api_server_has_started(&self) -> bool {
        match self.get_text(API_SERVER, "/readyz", "/readyz").await {
            Err(Error::Forbidden(_)) => self.created_at.elapsed() >= API_STARTUP_PERIOD,
            result => result.is_ok(),
        }
    }

    /// Sends a GET request to `url` and returns the body. `target` is [`API_SERVER`] or the name of
    /// the proxied Pod. `name` identifies the request in errors.
    pub(super) async fn get_text(
        &self,
        target: &str,
        name: &str,
        url: &str,
    ) -> Result<String, Error> {
        let request = Request::get(url).body(Vec::new()).map_err(BuildRequest);
        let call = Call {
            target,
            ..Call::new::<Pod>("get", name, None, |_| request)
        };
        self.send(&call).await
    }

    /// Sends a request with a timeout, and returns the response body.
    pub(super) async fn send(&self, call: &Call<'_>) -> Result<String, Error> {
        let Call {
            target, verb, name, ..
        } = *call;
        let request = call
            .request
            .as_ref()
            .map_err(|error| call.failure(error_chain(error)))?;
        let (mut time_limit, is_unresponsive) = self.timeout_for(target);
        let retry_until = Instant::now() + time_limit;
        if WRITE_VERBS.contains(&verb) && !is_unresponsive {
            time_limit += WEBHOOK_TIMEOUT;
        }
        let mut retry_budget = RETRY_AFTER_BUDGET;
        let result = loop {
            let result = timeout(time_limit, self.with_backoff(retry_until, request)).await;
            let delay = match &result {
                Ok(Err(error)) if self.retry == Retry::Interactive => retry_after(error),
                _ => None,
            };
            let Some(delay) = delay.filter(|delay| *delay <= retry_budget) else {
                break result;
            };
            retry_budget -= delay;
            sleep(delay).await;
        };
        // Record a timeout only if the target had the full time to respond, so that shortened
        // timeouts cannot extend `UNRESPONSIVE_PERIOD` forever. Any response clears the record.
        if let Ok(mut timed_out_at) = self.timed_out_at.lock() {
            match result {
                Ok(_) => _ = timed_out_at.remove(target),
                Err(_) if !is_unresponsive => {
                    _ = timed_out_at.insert(target.to_owned(), Instant::now())
                }
                Err(_) => {}
            }
        }
        let code = match &result {
            Ok(Err(kube::Error::Api(status))) => Some(status.code),
            _ => None,
        };
        let request_error = |message| call.error(code, message);
        let server = self.describe_server();
        let error = match result {
            Ok(Ok(body)) => return Ok(body),
            // A gateway's 403, 404 or 409 says nothing about the object or the permissions.
            Ok(Err(kube::Error::Api(status))) if status.reason == GATEWAY_ERROR => Error::Failed(
                request_error(format!("{server} returned {}", status.message)),
            ),
            Ok(Err(kube::Error::Api(status))) if call.may_be_missing && status.is_not_found() => {
                return Err(Error::Missing {
                    name: name.to_owned(),
                });
            }
            Ok(Err(kube::Error::Api(status))) => {
                let mut causes = status.details.iter().flat_map(|details| &details.causes);
                if causes.any(|cause| cause.reason == "NamespaceTerminating") {
                    return Err(Error::NamespaceTerminating);
                }
                // A 404 on an update means that the object was deleted concurrently. On a create,
                // it means that the namespace does not exist.
                if status.is_conflict()
                    || status.is_already_exists()
                    || status.is_not_found() && verb == "update"
                {
                    return Err(Error::Conflict {
                        name: name.to_owned(),
                    });
                }
                if status.code == StatusCode::UNAUTHORIZED.as_u16() {
                    Error::Unauthorized(request_error(format!("{server}: {}", status.message)))
                } else if status.is_forbidden() {
                    Error::Forbidden(request_error(status.message))
                } else if status.message.trim().is_empty() {
                    Error::Failed(request_error(format!(
                        "{server} returned HTTP {}",
                        status.code
                    )))
                } else {
                    Error::Failed(request_error(status.message.trim().to_owned()))
                }
            }
            Ok(Err(error)) => {
                Error::Failed(request_error(format!("{server}: {}", error_chain(&error))))
            }
            Err(_) => Error::Failed(request_error(format!(
                "{server} did not respond within {} ms",
                time_limit.as_millis()
            ))),
        };
        METRICS.kubernetes_failures.inc();
        Err(error)
    }

    /// Gives the next request to the API server its full timeout, even if the last one timed out.
    pub fn restore_full_timeout(&self) {
        if let Ok(mut timed_out_at) = self.timed_out_at.lock() {
            timed_out_at.remove(API_SERVER);
        }
    }

    /// Returns the timeout for a request, and whether its target timed out recently. CLI commands
    /// always get the full timeout for the API server, since they may run over a slow link.
    fn timeout_for(&self, target: &str) -> (Duration, bool) {
        if target == API_SERVER && self.retry == Retry::Interactive {
            return (INTERACTIVE_TIMEOUT, false);
        }
        let timed_out_at = self.timed_out_at.lock();
        let last_timeout = timed_out_at.map_or(None, |times| times.get(target).copied());
        if last_timeout.is_some_and(|time| time.elapsed() < UNRESPONSIVE_PERIOD) {
            (UNRESPONSIVE_TIMEOUT, true)
        } else {
            (TIMEOUT, false)
        }
    }

    /// Retries while the API server is overloaded or restarting. Stops before `until`, so that the
    /// caller gets the last error instead of a timeout.
    async fn with_backoff(
        &self,
        until: Instant,
        request: &Request<Vec<u8>>,
    ) -> kube::Result<String> {
        let mut backoff = INITIAL_BACKOFF;
        loop {
            let result = self.send_once(request).await;
            match &result {
                Err(kube::Error::Api(status))
                    if self.retry == Retry::Backoff
                        && RETRYABLE_CODES.contains(&status.code)
                        && Instant::now() + backoff < until =>
                {
                    sleep(backoff).await;
                    backoff *= 2;
                }
                _ => return result,
            }
        }
    }

    /// Like kube's `request_text`, which mistakes any JSON object for a `Status` and then discards
    /// the response's status code.
    async fn send_once(&self, request: &Request<Vec<u8>>) -> kube::Result<String> {
        let response = self.client.send(request.clone().map(Body::from)).await?;
        if self.retry == Retry::Interactive
            && let Some(status) = throttling_error(&response)
        {
            return Err(kube::Error::Api(status.boxed()));
        }
        let code = response.status();
        let body = response.into_body().collect_bytes().await?;
        // A container's log can have any bytes.
        let text = String::from_utf8_lossy(&body).into_owned();
        if code.is_client_error() || code.is_server_error() {
            return Err(kube::Error::Api(parse_error(code.as_u16(), &text).boxed()));
        }
        Ok(text)
    }
}

/// Parses the body of an error response. The API server sends a `Status` or plain text, so any
/// other JSON object comes from a gateway in front of it.
fn parse_error(code: u16, body: &str) -> Status {
    let Ok(Value::Object(fields)) = serde_json::from_str(body) else {
        return Status::failure(body.trim(), "").with_code(code);
    };
    let field = |name| fields.get(name).and_then(Value::as_str);
    if let Ok(status) = serde_json::from_str::<Status>(body)
        && (field("kind") == Some("Status")
            || status.code == code && reason::is_known(&status.reason))
    {
        return status;
    }
    let message = match field("message").or(field("error")) {
        Some(details) => format!("HTTP {code}: {details}"),
        None => format!("HTTP {code}"),
    };
    Status::failure(&message, GATEWAY_ERROR).with_code(code)
}

/// Converts a 429 or 5xx response with a `Retry-After` header into an API error that carries the
/// delay. A throttled response has no `Status` body.
fn throttling_error(response: &Response<Body>) -> Option<Status> {
    let code = response.status();
    if code != StatusCode::TOO_MANY_REQUESTS && !code.is_server_error() {
        return None;
    }
    let header = response.headers().get(RETRY_AFTER)?;
    let seconds: u32 = header.to_str().ok()?.parse().ok()?;
    let details = StatusDetails {
        name: String::new(),
        group: String::new(),
        kind: String::new(),
        uid: String::new(),
        causes: Vec::new(),
        // At least 1, because zero would mean that there was no header.
        retry_after_seconds: seconds.max(1),
    };
    let message = format!("the API server is overloaded ({code}), try again later");
    let status = Status::failure(&message, "").with_code(code.as_u16());
    Some(status.with_details(details))
}

/// Returns the `Retry-After` delay that the API server requested, if any.
fn retry_after(error: &kube::Error) -> Option<Duration> {
    let kube::Error::Api(status) = error else {
        return None;
    };
    let seconds = status.details.as_ref()?.retry_after_seconds;
    (seconds > 0).then(|| Duration::from_secs(seconds.into()))
}

#[cfg(test)]
mod tests;
