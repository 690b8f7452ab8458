//! Reports what is blocking startup through logs, Events, a metric and the probes.

use crate::lifecycle::context::Context;
use crate::settings::Container;
use crate::volume::{OTHER_CLUSTER, START_NOW};
use convene_kubernetes::events::EventType;
use convene_pod::{agent_container, init_container};
use convene_report::log::LogRateLimiter;
use convene_report::quoted;
use convene_report::{Failure, Reason};
use convene_rules::start::StartPlan;
use k8s_openapi::api::core::v1::Pod;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};
use tracing::field::display;
use tracing::warn;

/// The delay before a blocked start is evaluated again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a wait must last before an Event is published.
const EVENT_DELAY: Duration = Duration::from_secs(5);
/// How often the Event is republished. Kubernetes deletes Events after an hour.
const EVENT_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// How long a wait must last before a step that can lose data is suggested. Routine waits, such as
/// for the other Pods to start or for a replaced disk's Raft peer to be removed, are shorter.
const LAST_RESORT_DELAY: Duration = Duration::from_secs(60);

/// The steps that could end a wait, but can lose data.
#[derive(Default)]
pub(super) struct LastResorts {
    /// See [`convene_rules::start::destructive_repair`].
    pub repair: Option<String>,
    /// How the server would start after the creation of [`START_NOW`], if that would help.
    pub start_now: Option<StartPlan>,
}

impl LastResorts {
    /// Returns the steps to suggest after `waited`. A repair assumes that another server is lost,
    /// so it is withheld if the wait has a known cause, which may hide healthy servers.
    fn due(self, waited: Duration, has_cause: bool) -> Self {
        if waited < LAST_RESORT_DELAY {
            return Self::default();
        }
        Self {
            repair: if has_cause { None } else { self.repair },
            ..self
        }
    }
}

/// Reports one wait during startup. The *blocker* is the failure that explains the wait. Dropping
/// the reporter clears the blocker.
pub(super) struct WaitReporter<'a> {
    context: &'a Context,
    /// When the wait started, for any reason.
    started: Instant,
    /// The current reason for waiting, first observed at `since`.
    reason: Option<Reason>,
    since: Instant,
    /// The manifest mistake that explains the wait, if [`crate::lifecycle::wiring`] found one.
    cause: Option<Failure>,
    log: LogRateLimiter,
    next_event: Instant,
    /// The name of this container, if the Pod could be read when it was first needed.
    container: OnceCell<Option<String>>,
}

impl<'a> WaitReporter<'a> {
    pub(super) fn new(context: &'a Context) -> Self {
        let now = Instant::now();
        Self {
            context,
            started: now,
            reason: None,
            since: now,
            cause: None,
            log: LogRateLimiter::default(),
            next_event: now,
            container: OnceCell::new(),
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
        self.wait_with(blocker, LastResorts::default()).await;
    }

    async fn container_name(&self) -> Option<String> {
        let Context { config, kube, .. } = self.context;
        let pod = kube.get::<Pod>(config.pod_name()).await.ok()??.spec?;
        let container = match config.container() {
            Container::Init => init_container(&pod),
            Container::Agent => agent_container(&pod, &[]),
        };
        Some(container?.name.clone())
    }

    /// Returns the command with which the operator runs `program` on files of the volume.
    async fn command_on_files(&self, program: &str, files: &[&str]) -> String {
        let Context { config, data, .. } = self.context;
        let paths = |root: &str| {
            let path = |file| quoted(&format!("{root}{}", data.path.join(file).display()));
            files.iter().map(path).collect::<Vec<_>>().join(" ")
        };
        let container = self
            .container
            .get_or_init(|| self.container_name())
            .await
            .as_deref();
        match config.namespace() {
            None => format!("{program} {}", paths("")),
            // convene's image has no other programs, so use a busybox debug container. It needs the
            // `general` profile, because `restricted` would refuse to run busybox in a Pod without
            // `runAsUser`.
            Some(namespace) if config.container() == Container::Init => format!(
                "kubectl debug --namespace={namespace} {} --profile=general --image=busybox \
                 --target={} -- {program} {}",
                config.pod_name(),
                container.unwrap_or("INIT_CONTAINER"),
                paths("/proc/1/root")
            ),
            Some(namespace) => format!(
                "kubectl exec --namespace={namespace} {}{} -- {program} {}",
                config.pod_name(),
                container.map_or_default(|name| format!(" -c {name}")),
                paths("")
            ),
        }
    }

    /// Returns a hint about service meshes if an init container has a network error, and otherwise
    /// an empty string.
    fn service_mesh_hint(&self, reason: Reason) -> &'static str {
        let is_network_error = matches!(
            reason,
            Reason::ClusterMarkerUnreadable | Reason::DiscoveryFailed
        );
        if is_network_error && self.context.config.container() == Container::Init {
            ". In a service mesh, an init container may have no network. Then exclude port 443 \
             from the mesh, or use `convene run`"
        } else {
            ""
        }
    }

    /// Like [`Self::wait`], but the message ends with those `last_resorts` that are due.
    pub(super) async fn wait_with(&mut self, mut blocker: Failure, last_resorts: LastResorts) {
        if let Some(cause) = &self.cause {
            // Blocker messages normally start with "waiting", so this reads "Still waiting ...".
            blocker.message = format!("{cause}. Still {blocker}");
        }
        self.context
            .start_blocker
            .send_replace(Some(blocker.clone()));
        let Failure { reason, message } = blocker;
        let mut message = message + self.service_mesh_hint(reason);
        let last_resorts = last_resorts.due(self.started.elapsed(), self.cause.is_some());
        if let Some(repair) = last_resorts.repair {
            message += &format!(". {repair}");
        }
        if let Some(start) = last_resorts.start_now {
            let effect = match start.bootstrap_expect {
                Some(_) => {
                    "hides any data on the missing Pods once enough servers form a new cluster"
                }
                None => "can lose writes but forms no new cluster",
            };
            message += &format!(
                ". To end this wait and start the agent now, which {effect} (see \
                 docs/runbook.md#a-pod-waits), run: {}",
                self.command_on_files("touch", &[START_NOW]).await
            );
        }
        if reason == Reason::VolumeOfAnotherCluster {
            message += &format!(
                ". To join the running cluster as an empty server, run: {}. Only to keep this \
                 volume's data instead, first remove the other cluster's servers, and then run: {}",
                self.command_on_files("mv", &["raft", "raft.other-cluster"])
                    .await,
                self.command_on_files("rm", &[OTHER_CLUSTER]).await
            );
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_resorts_wait_a_minute_and_a_known_cause_rules_out_the_repair() {
        for (seconds, has_cause, expected) in [
            (0, false, (false, false)),
            (59, true, (false, false)),
            (60, false, (true, true)),
            (3600, true, (false, true)),
        ] {
            let all = LastResorts {
                repair: Some(String::new()),
                start_now: Some(convene_rules::start::Rule::StartNow.start()),
            };
            let due = all.due(Duration::from_secs(seconds), has_cause);
            assert_eq!(
                (due.repair.is_some(), due.start_now.is_some()),
                expected,
                "{seconds}"
            );
        }
    }
}
