//! Queries Kubernetes for the [`Cause`] of a shutdown.

use crate::lifecycle::context::Context;
use crate::lifecycle::observe::port;
use crate::lifecycle::own_pod::PodStatus;
use crate::settings::Config;
use clap::ValueEnum;
use convene_kubernetes::{self as kubernetes, pod};
use convene_report::Reason;
use convene_rules::stop::cause::{Cause, Leave};
use convene_rules::stop::timing::{KUBERNETES_TIMEOUT, last_throttle_extension};
use convene_rules::volume::PersistedState;
use k8s_openapi::api::core::v1::Pod;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The result of [`find_cause`].
pub struct FoundCause {
    pub cause: Cause,
    pub pod: Option<Pod>,
    /// Whether the API server rejected this server's token.
    pub is_unauthorized: bool,
}

impl FoundCause {
    pub fn without_pod(cause: Cause) -> Self {
        Self {
            cause,
            pod: None,
            is_unauthorized: false,
        }
    }
}

/// Queries Kubernetes for the cause of the shutdown that started at `started`. Failures are retried
/// for [`KUBERNETES_TIMEOUT`], and 429 responses for most of the grace period.
pub async fn find_cause(context: &Context, started: Instant, grace_period: Duration) -> FoundCause {
    let mut failing_since = started;
    loop {
        let (pod, cause) = match context.pod.read().await {
            Ok(PodStatus::Present(pod)) if pod::is_terminating(&pod) => {
                let cause = cause_of_deletion(context, &pod).await;
                (Some(*pod), cause)
            }
            Ok(PodStatus::Present(pod)) => (Some(*pod), Ok(Cause::ContainerRestarted)),
            // A force-deleted Pod disappears from the API before its containers stop.
            Ok(PodStatus::Gone) => (None, Ok(Cause::PodDeleted)),
            Ok(PodStatus::Replaced) => (None, Ok(Cause::PodReplaced)),
            Err(error) if error.is_forbidden() => (None, Ok(Cause::NoAccess)),
            Err(error) => (None, Err(error)),
        };
        if cause.as_ref().is_err_and(kubernetes::Error::is_throttled) {
            failing_since = Instant::now().min(started + last_throttle_extension(grace_period));
        }
        let is_unauthorized = cause
            .as_ref()
            .is_err_and(kubernetes::Error::is_unauthorized);
        let cause = match cause {
            Ok(cause) => cause,
            // A 401 alone does not prove an uninstall, because a replaced ServiceAccount or a
            // rotated signing key also causes one. So require that the per-Pod Service is gone too.
            Err(_)
                if is_unauthorized && is_service_gone(&context.config, &context.state()).await =>
            {
                Cause::TornDown
            }
            // Without a per-Pod Service, don't retry a 401. An uninstall deletes the ServiceAccount
            // and the Role together, so other servers may get a 403 instead. They then watch the
            // first ordinal for only 5 s, and leave the cluster if it is still running.
            Err(_) if is_unauthorized && !context.state().has_stable_address => Cause::Unknown,
            Err(_) if failing_since.elapsed() >= KUBERNETES_TIMEOUT => Cause::Unknown,
            Err(_) => {
                sleep(RETRY_INTERVAL).await;
                continue;
            }
        };
        return FoundCause {
            cause,
            pod,
            is_unauthorized,
        };
    }
}

/// Whether this server advertises a per-Pod Service that no longer accepts connections.
pub async fn is_service_gone(config: &Config, state: &PersistedState) -> bool {
    match state.advertise {
        Some(ip) if state.has_stable_address => {
            !port::accepts((ip, config.server_port()).into()).await
        }
        _ => false,
    }
}

/// Parses the Pod's `convene.dev/leave` annotation, ignoring case. Returns `None` if the annotation
/// is missing, invalid or `auto`, in which case `--leave` applies.
pub async fn leave_override(context: &Context, pod: Option<&Pod>) -> Option<Leave> {
    let value = pod::annotation(pod?, pod::LEAVE)?;
    let Ok(leave) = Leave::from_str(value.trim(), true) else {
        let message = format!(
            "ignoring invalid annotation {}={value:?}: expected always, never or auto",
            pod::LEAVE
        );
        context
            .events
            .warn(Reason::AnnotationInvalid, &message)
            .await;
        return None;
    };
    (leave != Leave::Auto).then_some(leave)
}

/// Determines from the StatefulSet why this Pod is being deleted.
async fn cause_of_deletion(context: &Context, pod: &Pod) -> Result<Cause, kubernetes::Error> {
    let (Some(ordinal), Ok(kube)) = (context.config.ordinal(), context.kube.client()) else {
        return Ok(Cause::PodDeleted);
    };
    let cause = match context.stateful_set().await {
        Ok(Some(stateful_set)) => Cause::of_deletion(pod, ordinal.number, &stateful_set),
        Ok(None) | Err(kubernetes::Error::NamespaceTerminating) => return Ok(Cause::TornDown),
        Err(error) if error.is_forbidden() => return Ok(Cause::PodDeleted),
        Err(error) => return Err(error),
    };
    // Kubernetes 1.33 deletes the Pods of a namespace before the StatefulSet, so check the
    // namespace too.
    let pod_name = context.config.pod_name();
    if !cause.is_permanent_removal() && kube.namespace_is_terminating(pod_name).await {
        return Ok(Cause::TornDown);
    }
    Ok(cause)
}
