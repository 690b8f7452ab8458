//! Queries Kubernetes for the [`Cause`] of a shutdown.

use crate::lifecycle::context::Context;
use crate::lifecycle::observe::port;
use crate::lifecycle::own_pod::PodStatus;
use crate::settings::Config;
use convene_kubernetes::{self as kubernetes, pod};
use convene_pod::Leave;
use convene_report::Reason;
use convene_rules::stop::cause::Cause;
use convene_rules::stop::plan::{CauseRetry, Denial, FoundCause, QueryFailure, ServiceStatus};
use convene_rules::stop::wait::NOTICE_DELAY;
use convene_rules::volume::PersistedState;
use k8s_openapi::api::core::v1::Pod;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::info;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Queries Kubernetes for the cause of the shutdown that started at `started`, and retries failures
/// for as long as [`CauseRetry`] allows.
pub async fn find_cause(context: &Context, started: Instant, grace_period: Duration) -> FoundCause {
    let mut retry = CauseRetry::new(grace_period);
    loop {
        // With a shortened timeout, one slow response would turn a scale-down into a restart.
        if let Ok(kube) = context.kube.client() {
            kube.restore_full_timeout();
        }
        let (pod, result) = match context.pod.read().await {
            Ok(PodStatus::Present(pod)) if pod::is_terminating(&pod) => {
                let cause = cause_of_deletion(context, &pod).await;
                (Some(*pod), cause)
            }
            Ok(PodStatus::Present(pod)) => (Some(*pod), Ok(Cause::ContainerRestarted)),
            // A force-deleted Pod disappears from the API before its containers stop.
            Ok(PodStatus::Gone) => (None, Ok(Cause::PodDeleted)),
            Ok(PodStatus::Replaced) => (None, Ok(Cause::PodReplaced)),
            Err(error) if error.is_forbidden() => {
                return FoundCause {
                    denial: Some(Denial::Forbidden),
                    ..FoundCause::without_pod(Cause::NoAccess)
                };
            }
            Err(error) => (None, Err(error)),
        };
        let (cause, denial) = match result {
            Ok(cause) => (Some(cause), None),
            Err(error) => {
                let failure = classify_failure(context, &error).await;
                let denial = error.is_unauthorized().then_some(Denial::Unauthorized);
                (retry.record_failure(failure, started.elapsed()), denial)
            }
        };
        if let Some(cause) = cause {
            return FoundCause { cause, pod, denial };
        }
        if started.elapsed() >= NOTICE_DELAY && context.may_log() {
            info!(
                reason = %Reason::ShutdownDelayed, waiting_for = "KubernetesApi",
                remaining_s = grace_period.saturating_sub(started.elapsed()).as_secs(),
                "the shutdown is waiting for the Kubernetes API, which throttles its requests"
            );
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn classify_failure(context: &Context, error: &kubernetes::Error) -> QueryFailure {
    if error.is_unauthorized() {
        QueryFailure::Unauthorized(service_status(&context.config, &context.state()).await)
    } else if error.is_throttled() {
        QueryFailure::Throttled
    } else {
        QueryFailure::Other
    }
}

/// Tests whether the per-Pod Service that this server advertises still accepts connections.
pub async fn service_status(config: &Config, state: &PersistedState) -> ServiceStatus {
    if !state.has_stable_address {
        return ServiceStatus::Unused;
    }
    match state.advertise {
        Some(ip) if !port::accepts((ip, config.server_port()).into()).await => ServiceStatus::Gone,
        _ => ServiceStatus::Present,
    }
}

/// Returns the value with which the Pod's annotation overrides `--leave`. Warns if it is invalid.
pub async fn leave_override(context: &Context, pod: Option<&Pod>) -> Option<Leave> {
    let value = pod::annotation(pod?, pod::LEAVE)?;
    match Leave::of_annotation(value) {
        Ok(leave) => leave,
        Err(problem) => {
            let name = pod::LEAVE;
            let message = format!("ignoring invalid annotation {name}={value:?}: {problem}");
            context
                .events
                .warn(Reason::AnnotationInvalid, &message)
                .await;
            None
        }
    }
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
