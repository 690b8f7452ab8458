//! Timeouts, retries and error mapping for Kubernetes API requests.

use super::RequestError;
use crate::{Error, Kube, TIMEOUT};
use convene_report::error_chain;
use convene_report::metrics::METRICS;
use hyper::StatusCode;
use kube::Resource;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The target name of the API server itself, as opposed to a Pod behind its proxy.
pub(super) const API_SERVER: &str = "";
/// The status codes of an API server that is overloaded or restarting.
const RETRYABLE_CODES: [u16; 3] = [429, 503, 504];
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
const WRITE_VERBS: [&str; 3] = ["create", "update", "patch"];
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

impl Kube {
    /// Sends a request to the API server, with a timeout.
    pub(super) async fn request<
        K: Resource<DynamicType = ()>,
        T,
        F: Future<Output = kube::Result<T>>,
    >(
        &self,
        verb: &'static str,
        name: &str,
        call: impl Fn() -> F,
    ) -> Result<T, Error> {
        self.request_to::<K, T, F>(API_SERVER, verb, name, call)
            .await
    }

    /// Sends a request with a timeout. Timeouts are tracked per `target`, which names the component
    /// that must respond: the API server, its authorizer, or a Pod behind its proxy.
    pub(super) async fn request_to<
        K: Resource<DynamicType = ()>,
        T,
        F: Future<Output = kube::Result<T>>,
    >(
        &self,
        target: &str,
        verb: &'static str,
        name: &str,
        call: impl Fn() -> F,
    ) -> Result<T, Error> {
        let (mut time_limit, is_unresponsive) = self.timeout_for(target);
        let retry_until = Instant::now() + time_limit;
        if WRITE_VERBS.contains(&verb) && !is_unresponsive {
            time_limit += WEBHOOK_TIMEOUT;
        }
        let mut retry_budget = RETRY_AFTER_BUDGET;
        let result = loop {
            let result = timeout(time_limit, self.with_backoff(retry_until, &call)).await;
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
        let request_error = |message| RequestError {
            status: code,
            verb,
            kind: K::kind(&()).into_owned(),
            name: name.to_owned(),
            message,
        };
        let error = match result {
            Ok(Ok(result)) => return Ok(result),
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
                    Error::Unauthorized(request_error(format!(
                        "{}: {}",
                        self.describe_server(),
                        status.message
                    )))
                } else if status.is_forbidden() {
                    Error::Forbidden(request_error(status.message))
                } else if status.message.trim().is_empty() {
                    Error::Failed(request_error(format!(
                        "{} returned HTTP {}",
                        self.describe_server(),
                        status.code
                    )))
                } else {
                    Error::Failed(request_error(status.message.trim().to_owned()))
                }
            }
            Ok(Err(error)) => Error::Failed(request_error(format!(
                "{}: {}",
                self.describe_server(),
                error_chain(&error)
            ))),
            Err(_) => Error::Failed(request_error(format!(
                "{} did not respond within {} ms",
                self.describe_server(),
                time_limit.as_millis()
            ))),
        };
        METRICS.kubernetes_failures.inc();
        Err(error)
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
    async fn with_backoff<T, F: Future<Output = kube::Result<T>>>(
        &self,
        until: Instant,
        call: impl Fn() -> F,
    ) -> kube::Result<T> {
        let mut backoff = INITIAL_BACKOFF;
        loop {
            let result = call().await;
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
