//! Turns what the Kubernetes API reports, or fails to report, into the plan of a shutdown.

use super::cause::{Cause, ShutdownMode, choose_mode};
use super::timing::ApiTimeout;
use crate::view::ServerAddrs;
use crate::volume::PersistedState;
use convene_pod::Leave;
use k8s_openapi::api::core::v1::Pod;
use std::time::Duration;

/// How the API server refused a request for this server's Pod or StatefulSet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial {
    /// HTTP 401: the API server rejects the token.
    Unauthorized,
    /// HTTP 403: the ServiceAccount lacks the permission.
    Forbidden,
}

impl Denial {
    /// Whether this server once had the access that it now lacks. That can mean an uninstall,
    /// because `kubectl delete -k` deletes the ServiceAccount and the Role first.
    ///
    /// A 403 counts too, because the API server keeps accepting the token of a deleted
    /// ServiceAccount for 10 s. That requires a cluster marker's ID on the volume, which proves
    /// that this server once had permissions.
    pub fn is_lost_access(self, state: &PersistedState) -> bool {
        match self {
            Self::Unauthorized => true,
            Self::Forbidden => state.marker_id.is_some(),
        }
    }
}

/// The state of the per-Pod Service that this server advertises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceStatus {
    /// The server advertises its Pod IP.
    Unused,
    /// The Service accepts connections, or its address is unknown.
    Present,
    /// The Service accepts no connections.
    Gone,
}

/// A failed attempt to determine the cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueryFailure {
    /// HTTP 401.
    Unauthorized(ServiceStatus),
    /// HTTP 429.
    Throttled,
    Other,
}

/// Decides how long to retry the queries for the cause: for a few seconds, or for most of the grace
/// period if the API server is throttling them.
pub struct CauseRetry {
    grace_period: Duration,
    timeout: ApiTimeout,
}

impl CauseRetry {
    pub fn new(grace_period: Duration) -> Self {
        Self {
            grace_period,
            timeout: ApiTimeout::starting_at(Duration::ZERO),
        }
    }

    /// Returns the cause to continue with, or `None` to retry. `now` is measured from the start of
    /// the shutdown.
    pub fn record_failure(&mut self, failure: QueryFailure, now: Duration) -> Option<Cause> {
        match failure {
            // A 401 alone does not prove an uninstall, because a replaced ServiceAccount or a
            // rotated signing key also causes one.
            QueryFailure::Unauthorized(ServiceStatus::Gone) => return Some(Cause::TornDown),
            // An uninstall deletes the ServiceAccount and the Role together, so other servers may
            // get a 403 instead. They then watch the first ordinal for only 5 s, and leave the
            // cluster if it is still running. So there is no time to retry.
            QueryFailure::Unauthorized(ServiceStatus::Unused) => return Some(Cause::Unknown),
            QueryFailure::Throttled => self.timeout.extend(now, self.grace_period),
            QueryFailure::Unauthorized(ServiceStatus::Present) | QueryFailure::Other => {}
        }
        self.timeout.has_expired(now).then_some(Cause::Unknown)
    }
}

/// What the Kubernetes API has revealed about a shutdown.
pub struct FoundCause {
    pub cause: Cause,
    pub pod: Option<Pod>,
    /// Set if a refused request determined the cause.
    pub denial: Option<Denial>,
}

impl FoundCause {
    pub fn without_pod(cause: Cause) -> Self {
        Self {
            cause,
            pod: None,
            denial: None,
        }
    }

    /// Whether the whole StatefulSet may be shutting down. Only then do external voters matter.
    pub fn may_be_teardown(&self, state: &PersistedState) -> bool {
        self.cause == Cause::TornDown || self.denial.is_some_and(|it| it.is_lost_access(state))
    }

    /// The grace period with which the Pod was deleted.
    pub fn grace_period(&self) -> Option<Duration> {
        let seconds = self.pod.as_ref()?.metadata.deletion_grace_period_seconds?;
        Some(Duration::from_secs(seconds.try_into().ok()?))
    }
}

/// The inputs of [`plan`].
pub struct ShutdownFacts {
    pub cause: Cause,
    /// The value of the Pod's annotation, or else of `--leave`.
    pub leave: Leave,
    pub grace_period: Duration,
    pub is_in_pod: bool,
    pub has_stable_address: bool,
    /// See [`ShutdownParams::external_voters`].
    pub external_voters: ServerAddrs,
}

/// The parameters of the rules, which are fixed when a shutdown starts.
#[derive(Debug, Clone, Default)]
pub struct ShutdownParams {
    pub mode: ShutdownMode,
    pub grace_period: Duration,
    /// Whether the server runs in a Pod, and so may receive requests through Services.
    pub is_in_pod: bool,
    /// Whether the server will return, and `--leave=auto` lets [the rules](super) cancel its leave.
    pub is_expected_back: bool,
    /// Whether the server may never return. If it gave up its leave, it would remain a dead voter.
    pub is_permanent: bool,
    /// Whether a scale-down removes this server, and keeps others.
    pub is_scaled_down: bool,
    /// Whether the per-Pod Service has a new address.
    pub address_changed: bool,
    /// The healthy voters outside this StatefulSet if the whole StatefulSet is shutting down.
    /// Otherwise empty.
    pub external_voters: ServerAddrs,
}

/// Returns the cause to report, and the parameters of the rules. External voters turn a teardown
/// into [`Cause::Replaced`].
pub fn plan(facts: ShutdownFacts) -> (Cause, ShutdownParams) {
    let cause = if facts.external_voters.is_empty() {
        facts.cause
    } else {
        Cause::Replaced
    };
    let params = ShutdownParams {
        mode: choose_mode(cause, facts.leave, facts.has_stable_address),
        grace_period: facts.grace_period,
        is_in_pod: facts.is_in_pod,
        is_expected_back: !cause.is_permanent_removal() && facts.leave == Leave::Auto,
        is_permanent: cause.is_permanent_removal() || facts.leave == Leave::Always,
        is_scaled_down: cause == Cause::ScaledDown,
        address_changed: cause == Cause::AddressChanged,
        external_voters: facts.external_voters,
    };
    (cause, params)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::tests::servers;

    const GRACE_PERIOD: Duration = Duration::from_secs(120);

    #[test]
    fn failed_queries_are_retried_while_a_retry_can_help() {
        use QueryFailure::{Other, Throttled, Unauthorized};
        for (failure, cause, second) in [
            (Unauthorized(ServiceStatus::Gone), Cause::TornDown, 0),
            (Unauthorized(ServiceStatus::Unused), Cause::Unknown, 0),
            (Unauthorized(ServiceStatus::Present), Cause::Unknown, 5),
            (Other, Cause::Unknown, 5),
            (Throttled, Cause::Unknown, 100),
        ] {
            let mut retry = CauseRetry::new(GRACE_PERIOD);
            let outcome = (0..120).find_map(|second| {
                let cause = retry.record_failure(failure, Duration::from_secs(second))?;
                Some((cause, second))
            });
            assert_eq!(outcome, Some((cause, second)), "{failure:?}");
        }
    }

    #[test]
    fn missing_permission_suggests_a_teardown_only_if_the_server_once_had_it() {
        for (cause, denial, marker_id, expected) in [
            (Cause::TornDown, None, None, true),
            (Cause::Unknown, Some(Denial::Unauthorized), None, true),
            (Cause::NoAccess, Some(Denial::Forbidden), Some("a"), true),
            (Cause::NoAccess, Some(Denial::Forbidden), None, false),
            (Cause::Unknown, None, Some("a"), false),
            (Cause::PodDeleted, None, Some("a"), false),
        ] {
            let state = PersistedState {
                marker_id: marker_id.map(str::to_owned),
                ..PersistedState::default()
            };
            let found = FoundCause {
                denial,
                ..FoundCause::without_pod(cause)
            };
            assert_eq!(
                found.may_be_teardown(&state),
                expected,
                "{cause:?} {marker_id:?}"
            );
        }
    }

    #[test]
    fn only_a_server_that_will_return_may_give_up_its_leave() {
        // The flags are `is_expected_back`, `is_permanent` and `address_changed`.
        for (cause, leave, expected) in [
            (Cause::PodDeleted, Leave::Auto, (true, false, false)),
            (Cause::PodDeleted, Leave::Always, (false, true, false)),
            (Cause::PodDeleted, Leave::Never, (false, false, false)),
            (Cause::ScaledDown, Leave::Auto, (false, true, false)),
            (Cause::AddressChanged, Leave::Auto, (true, false, true)),
        ] {
            let (_, params) = plan(ShutdownFacts {
                cause,
                leave,
                grace_period: GRACE_PERIOD,
                is_in_pod: true,
                has_stable_address: false,
                external_voters: servers(&[]),
            });
            let actual = (
                params.is_expected_back,
                params.is_permanent,
                params.address_changed,
            );
            assert_eq!(actual, expected, "{cause:?} {leave:?}");
        }
    }

    #[test]
    fn external_voters_turn_a_teardown_into_a_leave() {
        for (external_voters, expected) in [
            (servers(&[]), (Cause::TornDown, ShutdownMode::Stop)),
            (servers(&[3, 4]), (Cause::Replaced, ShutdownMode::Leave)),
        ] {
            let (cause, params) = plan(ShutdownFacts {
                cause: Cause::TornDown,
                leave: Leave::Auto,
                grace_period: GRACE_PERIOD,
                is_in_pod: true,
                has_stable_address: true,
                external_voters,
            });
            assert_eq!((cause, params.mode), expected);
            assert!(params.is_permanent && !params.is_expected_back);
        }
    }
}
