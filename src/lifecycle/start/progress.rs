//! Reports what is blocking startup through logs, Events, a metric and the probes.

use crate::lifecycle::context::Context;
use crate::settings::Container;
use crate::volume::START_NOW;
use convene_kubernetes::events::EventType;
use convene_report::log::LogRateLimiter;
use convene_report::{Failure, Reason};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::field::display;
use tracing::warn;

/// The delay before a blocked start is evaluated again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a wait must last before an Event is published.
const EVENT_DELAY: Duration = Duration::from_secs(5);
/// How often the Event is republished. Kubernetes deletes Events after an hour.
const EVENT_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// Reports one wait during startup. The *blocker* is the failure that explains the wait. Dropping
/// the reporter clears the blocker.
pub(super) struct WaitReporter<'a> {
    context: &'a Context,
    /// The current reason for waiting, first observed at `since`.
    reason: Option<Reason>,
    since: Instant,
    /// The manifest mistake that explains the wait, if [`crate::lifecycle::wiring`] found one.
    cause: Option<Failure>,
    log: LogRateLimiter,
    next_event: Instant,
}

impl<'a> WaitReporter<'a> {
    pub(super) fn new(context: &'a Context) -> Self {
        let now = Instant::now();
        Self {
            context,
            reason: None,
            since: now,
            cause: None,
            log: LogRateLimiter::default(),
            next_event: now,
        }
    }

    /// Sets the cause to report with subsequent blockers. A changed cause bypasses the log rate
    /// limit.
    pub(super) fn set_cause(&mut self, cause: Option<Failure>) {
        let reason = |cause: &Option<Failure>| cause.as_ref().map(|failure| failure.reason);
        if reason(&cause) != reason(&self.cause) {
            self.log = LogRateLimiter::default();
        }
        self.cause = cause;
    }

    /// Reports a blocker, and sleeps until the next retry.
    pub(super) async fn wait(&mut self, blocker: Failure) {
        self.report_and_sleep(blocker, "").await;
    }

    /// Like [`Self::wait`], but also explains how to force the start by creating the [`START_NOW`]
    /// file.
    pub(super) async fn wait_and_suggest_start_now(&mut self, blocker: Failure) {
        self.report_and_sleep(blocker, &self.start_now_help()).await;
    }

    /// Returns the instructions for forcing the start.
    fn start_now_help(&self) -> String {
        let Context { config, data, .. } = self.context;
        let path = data.path.join(START_NOW);
        let path = path.display();
        let command = match &config.namespace {
            None => format!("touch {path}"),
            // convene's image has no `touch`, so use a busybox debug container. It needs the
            // `general` profile, because `restricted` would refuse to run busybox in a Pod without
            // `runAsUser`.
            Some(namespace) if config.container == Container::Init => format!(
                "kubectl debug --namespace={namespace} {} --profile=general --image=busybox \
                 --target=INIT_CONTAINER -- touch /proc/1/root{path}",
                config.pod_name
            ),
            Some(namespace) => format!(
                "kubectl exec --namespace={namespace} {} -- touch {path}",
                config.pod_name
            ),
        };
        format!(
            ". To end this wait and start the agent now, which can lose writes but forms no new \
             cluster (see docs/runbook.md#a-pod-waits), run: {command}"
        )
    }

    /// Returns a hint about service meshes if an init container has a network error, and otherwise
    /// an empty string.
    fn service_mesh_hint(&self, reason: Reason) -> &'static str {
        let is_network_error = matches!(
            reason,
            Reason::ClusterMarkerUnreadable | Reason::DiscoveryFailed
        );
        if is_network_error && self.context.config.container == Container::Init {
            ". In a service mesh, an init container may have no network. Then exclude port 443 \
             from the mesh, or use `convene run`"
        } else {
            ""
        }
    }

    async fn report_and_sleep(&mut self, mut blocker: Failure, start_now_help: &str) {
        if let Some(cause) = &self.cause {
            // Blocker messages normally start with "waiting", so this reads "Still waiting ...".
            blocker.message = format!("{cause}. Still {blocker}");
        }
        self.context
            .start_blocker
            .send_replace(Some(blocker.clone()));
        let Failure { reason, message } = blocker;
        let message = message + self.service_mesh_hint(reason) + start_now_help;
        let now = Instant::now();
        if self.reason != Some(reason) {
            self.reason = Some(reason);
            self.since = now;
            self.log = LogRateLimiter::default();
            self.next_event = now + EVENT_DELAY;
        }
        if self.log.allows() {
            let cause = self.cause.as_ref().map(|cause| display(cause.reason));
            warn!(%reason, waited_s = self.since.elapsed().as_secs(), cause, "{message}");
        }
        if now >= self.next_event {
            self.next_event = now + EVENT_INTERVAL;
            self.context
                .events
                .publish(EventType::Warning, reason, &message)
                .await;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

impl Drop for WaitReporter<'_> {
    fn drop(&mut self) {
        self.context.start_blocker.send_replace(None);
    }
}
