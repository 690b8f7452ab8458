//! Determines why this server is shutting down, and selects the shutdown mode.
//!
//! With the default `--leave=auto`, the [`Cause`] determines the [`ShutdownMode`]:
//!
//! | cause | mode |
//! |---|---|
//! | A scale-down removes this server. | Leave |
//! | The whole StatefulSet shuts down, and external voters keep the cluster running. | Leave |
//! | The whole StatefulSet shuts down, and the cluster with it. | Stop |
//! | The Pod is deleted, and the server advertises its Pod IP. | Leave |
//! | The Pod is deleted, and the server has a stable address, such as a per-Pod Service. | Restart |
//! | Only the container restarts. | Stop |
//! | The Pod was force-deleted, and its replacement already exists. | Stop |
//! | The per-Pod Service has a new address. | Restart |
//! | The Kubernetes API is unavailable. | Restart |
//!
//! Stop and Restart both keep the vote, but only Restart waits for the other servers.
//!
//! If convene lacks permission to read its Pod or StatefulSet, a scale-down looks like a deleted
//! Pod, and a server with a stable address keeps its vote. `--leave=always` selects Leave for every
//! cause except a new Service address or a replaced Pod. `--leave=never` never selects Leave.

use super::timing::{KUBERNETES_TIMEOUT, last_throttle_extension};
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::port;
use crate::lifecycle::own_pod::PodStatus;
use crate::settings::Config;
use crate::settings::args::Leave;
use crate::volume::PersistedState;
use clap::ValueEnum;
use convene_kubernetes::stateful_set::start_and_replicas;
use convene_kubernetes::{self as kubernetes, pod};
use convene_report::Reason;
use k8s_openapi::api::core::v1::Pod;
use std::fmt;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Why a server is shutting down. The variant names are logged as `cause`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The StatefulSet was scaled down and no longer includes this server.
    ScaledDown,
    /// A rollout, a drain or the operator deleted the Pod. A new Pod will replace it.
    PodDeleted,
    /// The Pod was force-deleted, and a new Pod already has its name. That name is also the
    /// server's identity in the restart lock and in gossip, so this process must not use either.
    PodReplaced,
    /// The StatefulSet or its namespace is being deleted, or it has no replicas. Also used if both
    /// the ServiceAccount and the per-Pod Service are gone, as after `kubectl delete -k`.
    TornDown,
    /// Like `TornDown`, but **external voters**, those outside this StatefulSet, keep the cluster
    /// running, for example after a migration to another StatefulSet.
    Replaced,
    /// The Pod was not deleted: its container is restarting, its node is shutting down, or the
    /// operator ran `convene leave`.
    ContainerRestarted,
    /// The per-Pod Service no longer has the address that the server advertises.
    AddressChanged,
    /// The Kubernetes API is unavailable, or rejects this server's token.
    Unknown,
    /// convene has no permission to read its Pod, or runs outside Kubernetes.
    NoAccess,
}

impl Cause {
    /// Whether the server will not return.
    pub fn is_permanent_removal(self) -> bool {
        matches!(self, Self::ScaledDown | Self::Replaced | Self::TornDown)
    }
}

/// How a server shuts down. The variant names are logged as `plan`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ShutdownMode {
    /// Keep the vote, and stop without waiting for the other servers. Transfer leadership only if
    /// that is quick.
    Stop,
    /// Keep the vote, and stop as soon as the other servers have a quorum without this server.
    #[default]
    Restart,
    /// Try to leave the cluster. [`super::rules`] can still make the server keep its vote.
    Leave,
}

/// Selects the shutdown mode. `leave` is the user's setting, and `has_stable_address` means that
/// the server keeps its address when its Pod is replaced.
pub fn choose_mode(cause: Cause, leave: Leave, has_stable_address: bool) -> ShutdownMode {
    match (leave, cause) {
        (_, Cause::AddressChanged) => ShutdownMode::Restart,
        (_, Cause::PodReplaced) => ShutdownMode::Stop,
        (Leave::Always, _) => ShutdownMode::Leave,
        (_, Cause::TornDown | Cause::ContainerRestarted) => ShutdownMode::Stop,
        (Leave::Never, Cause::Replaced) => ShutdownMode::Stop,
        // A restart is safe without the Kubernetes API, because the quorum check queries the other
        // servers directly.
        (Leave::Never, _) | (Leave::Auto, Cause::Unknown) => ShutdownMode::Restart,
        (Leave::Auto, Cause::ScaledDown | Cause::Replaced) => ShutdownMode::Leave,
        // A server that will return at another address should leave, or its previous address
        // remains as a dead voter. If all servers shut down together, the shutdown rules cancel
        // their leaves, and Raft later learns the new addresses from gossip.
        (Leave::Auto, Cause::PodDeleted | Cause::NoAccess) if has_stable_address => {
            ShutdownMode::Restart
        }
        (Leave::Auto, Cause::PodDeleted | Cause::NoAccess) => ShutdownMode::Leave,
    }
}

/// Explains to an operator who ran `convene leave` why the server did not leave.
pub fn stay_explanation(cause: Cause, leave: Leave, mode: ShutdownMode) -> &'static str {
    match (leave, cause) {
        _ if mode == ShutdownMode::Leave => "it has the first ordinal, and is expected to return",
        (Leave::Never, _) => "--leave or the annotation convene.dev/leave is set to never",
        (_, Cause::ContainerRestarted) => "its Pod is not being deleted",
        (_, Cause::PodReplaced) => "a new Pod has already replaced it",
        (_, Cause::TornDown) => "all servers are shutting down and keep their votes",
        (_, Cause::Unknown) => "the Kubernetes API is unavailable, so it may return",
        _ => "it keeps its address, and is expected to return",
    }
}

/// Explains how to force a leave. The Pod's annotation takes precedence over the flag.
pub fn force_leave_hint(leave_override: Option<Leave>) -> &'static str {
    match leave_override {
        Some(_) => "remove the annotation convene.dev/leave, and run convene leave --leave=always",
        None => "convene leave --leave=always",
    }
}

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
                (Some(*pod), cause_of_deletion(context).await)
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
            !port::accepts((ip, config.server_port).into()).await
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
async fn cause_of_deletion(context: &Context) -> Result<Cause, kubernetes::Error> {
    let (Some(ordinal), Ok(kube)) = (&context.config.ordinal, context.kube.client()) else {
        return Ok(Cause::PodDeleted);
    };
    let stateful_set = match context.stateful_set().await {
        Ok(Some(stateful_set)) if stateful_set.metadata.deletion_timestamp.is_none() => {
            stateful_set
        }
        Ok(_) | Err(kubernetes::Error::NamespaceTerminating) => return Ok(Cause::TornDown),
        Err(error) if error.is_forbidden() => return Ok(Cause::PodDeleted),
        Err(error) => return Err(error),
    };
    let pod_name = &context.config.pod_name;
    Ok(match start_and_replicas(&stateful_set) {
        (_, 0) => Cause::TornDown,
        (start, replicas) if !(start..start + replicas).contains(&ordinal.number) => {
            Cause::ScaledDown
        }
        // Kubernetes 1.33 deletes the Pods of a namespace before the StatefulSet, so check the
        // namespace too.
        _ if kube.namespace_is_terminating(pod_name).await => Cause::TornDown,
        _ => Cause::PodDeleted,
    })
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ScaledDown => "the StatefulSet was scaled down",
            Self::PodDeleted => "the Pod was deleted",
            Self::PodReplaced => "a new Pod has replaced this one",
            Self::TornDown => "the StatefulSet is being deleted or has no replicas",
            Self::Replaced => {
                "the StatefulSet is being deleted or has no replicas, and other servers keep the \
                 cluster running"
            }
            Self::ContainerRestarted => "the Pod is not being deleted",
            Self::AddressChanged => "this server's Service has a new address",
            Self::Unknown => "the Kubernetes API is unavailable",
            Self::NoAccess => "received a signal",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The `cause` and `plan` log fields use `Debug`, and users match on their values.
    #[test]
    fn logged_names_are_stable() {
        let causes = [
            (Cause::ScaledDown, "ScaledDown"),
            (Cause::PodDeleted, "PodDeleted"),
            (Cause::PodReplaced, "PodReplaced"),
            (Cause::TornDown, "TornDown"),
            (Cause::Replaced, "Replaced"),
            (Cause::ContainerRestarted, "ContainerRestarted"),
            (Cause::AddressChanged, "AddressChanged"),
            (Cause::Unknown, "Unknown"),
            (Cause::NoAccess, "NoAccess"),
        ];
        for (cause, name) in causes {
            assert_eq!(format!("{cause:?}"), name);
        }
        let modes = [
            ShutdownMode::Stop,
            ShutdownMode::Restart,
            ShutdownMode::Leave,
        ];
        assert_eq!(format!("{modes:?}"), "[Stop, Restart, Leave]");
    }

    #[test]
    fn mode_depends_on_cause_flag_and_address() {
        use Cause::{
            ContainerRestarted, NoAccess, PodDeleted, Replaced, ScaledDown, TornDown, Unknown,
        };
        for (cause, leave, has_stable_address, expected) in [
            (ScaledDown, Leave::Auto, true, ShutdownMode::Leave),
            (ScaledDown, Leave::Never, true, ShutdownMode::Restart),
            (PodDeleted, Leave::Auto, true, ShutdownMode::Restart),
            (PodDeleted, Leave::Auto, false, ShutdownMode::Leave),
            (PodDeleted, Leave::Never, false, ShutdownMode::Restart),
            (PodDeleted, Leave::Always, true, ShutdownMode::Leave),
            (Cause::PodReplaced, Leave::Always, false, ShutdownMode::Stop),
            (NoAccess, Leave::Auto, true, ShutdownMode::Restart),
            (NoAccess, Leave::Auto, false, ShutdownMode::Leave),
            (TornDown, Leave::Auto, true, ShutdownMode::Stop),
            (TornDown, Leave::Never, true, ShutdownMode::Stop),
            (Replaced, Leave::Auto, true, ShutdownMode::Leave),
            (Replaced, Leave::Never, true, ShutdownMode::Stop),
            (ContainerRestarted, Leave::Auto, false, ShutdownMode::Stop),
            (Unknown, Leave::Auto, false, ShutdownMode::Restart),
        ] {
            assert_eq!(
                choose_mode(cause, leave, has_stable_address),
                expected,
                "{cause:?} {leave:?} {has_stable_address}"
            );
        }
    }
}
