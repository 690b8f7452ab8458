//! Makes the calls to the Kubernetes API: each with a deadline, and again while the API server is
//! overloaded.

use super::FailedCall;
use crate::{Error, Kube, TIMEOUT};
use convene_report::chain;
use convene_report::metrics::METRICS;
use hyper::StatusCode;
use kube::Resource;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The API server itself, in contrast to a Pod that it forwards requests to.
pub(super) const API_SERVER: &str = "";
/// The status codes of an API server that is overloaded or restarts.
const BUSY: [u16; 3] = [429, 503, 504];
/// How long a call may take after another one got no answer. So a series of calls waits only once.
const SILENT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long [`SILENT_TIMEOUT`] applies. An API server that is only slow then gets more time again.
const SILENT_FOR: Duration = Duration::from_secs(10);
/// How much longer a write may take. Only writes pass admission webhooks, whose default timeout
/// this is. The API server drops a write whose caller has gone.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);
const WRITES: [&str; 3] = ["create", "update", "patch"];
/// The first pause before a call is repeated, if the API server is overloaded or restarts. The
/// pause doubles each time.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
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
    /// Waits as long as `Retry-After` demands, like kubectl. Each attempt has its own timeout.
    Interactive,
}

impl Kube {
    /// Makes a call with a deadline.
    pub(super) async fn within<
        K: Resource<DynamicType = ()>,
        T,
        F: Future<Output = kube::Result<T>>,
    >(
        &self,
        verb: &'static str,
        name: &str,
        call: impl Fn() -> F,
    ) -> Result<T, Error> {
        self.ask::<K, T, F>(API_SERVER, verb, name, call).await
    }

    /// Makes a call with a deadline. `target` answers it: the API server, or an agent in a Pod.
    pub(super) async fn ask<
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
        let (mut limit, is_silent) = self.limit(target);
        let repeat_until = Instant::now() + limit;
        if WRITES.contains(&verb) && !is_silent {
            limit += WEBHOOK_TIMEOUT;
        }
        let mut budget = RETRY_AFTER_BUDGET;
        let answer = loop {
            let answer = timeout(limit, self.repeat(repeat_until, &call)).await;
            let delay = match &answer {
                Ok(Err(error)) if self.retry == Retry::Interactive => retry_after(error),
                _ => None,
            };
            let Some(delay) = delay.filter(|delay| *delay <= budget) else {
                break answer;
            };
            budget -= delay;
            sleep(delay).await;
        };
        if let Ok(mut since) = self.silent_since.lock() {
            match answer {
                Ok(_) => _ = since.remove(target),
                Err(_) if !is_silent => _ = since.insert(target.to_owned(), Instant::now()),
                Err(_) => {}
            }
        }
        let code = match &answer {
            Ok(Err(kube::Error::Api(status))) => Some(status.code),
            _ => None,
        };
        let failed = |message| FailedCall {
            status: code,
            verb,
            kind: K::kind(&()).into_owned(),
            name: name.to_owned(),
            message,
        };
        let error = match answer {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(kube::Error::Api(status))) => {
                let mut causes = status.details.iter().flat_map(|details| &details.causes);
                if causes.any(|cause| cause.reason == "NamespaceTerminating") {
                    return Err(Error::NamespaceTerminating);
                }
                // For an update, "not found" means that the object was deleted. For a new object,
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
                    Error::Unauthorized(failed(format!("{}: {}", self.asked(), status.message)))
                } else if status.is_forbidden() {
                    Error::Forbidden(failed(status.message))
                } else if status.message.trim().is_empty() {
                    Error::Failed(failed(format!("{} answered {}", self.asked(), status.code)))
                } else {
                    Error::Failed(failed(status.message.trim().to_owned()))
                }
            }
            Ok(Err(error)) => Error::Failed(failed(format!("{}: {}", self.asked(), chain(&error)))),
            Err(_) => Error::Failed(failed(format!(
                "{} did not answer within {} ms",
                self.asked(),
                limit.as_millis()
            ))),
        };
        METRICS.kubernetes_failures.inc();
        Err(error)
    }

    /// Returns how long a call may take, and whether its target did not answer lately. A person
    /// gives the API server its time again and again: a slow connection is no silence.
    fn limit(&self, target: &str) -> (Duration, bool) {
        if target == API_SERVER && self.retry == Retry::Interactive {
            return (INTERACTIVE_TIMEOUT, false);
        }
        let since = self.silent_since.lock();
        let since = since.map_or(None, |since| since.get(target).copied());
        if since.is_some_and(|since| since.elapsed() < SILENT_FOR) {
            (SILENT_TIMEOUT, true)
        } else {
            (TIMEOUT, false)
        }
    }

    /// Repeats a call while the API server is overloaded or restarts, as long as there is time.
    /// Then the last answer says why the call failed.
    async fn repeat<T, F: Future<Output = kube::Result<T>>>(
        &self,
        until: Instant,
        call: impl Fn() -> F,
    ) -> kube::Result<T> {
        let mut pause = RETRY_PAUSE;
        loop {
            let answer = call().await;
            match &answer {
                Err(kube::Error::Api(status))
                    if self.retry == Retry::Backoff
                        && BUSY.contains(&status.code)
                        && Instant::now() + pause < until =>
                {
                    sleep(pause).await;
                    pause *= 2;
                }
                _ => return answer,
            }
        }
    }
}

/// The delay that the API server demanded before the next attempt, if any.
fn retry_after(error: &kube::Error) -> Option<Duration> {
    let kube::Error::Api(status) = error else {
        return None;
    };
    let seconds = status.details.as_ref()?.retry_after_seconds;
    (seconds > 0).then(|| Duration::from_secs(seconds.into()))
}

#[cfg(test)]
mod tests;
