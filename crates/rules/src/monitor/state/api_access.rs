//! Whether the Kubernetes API still accepts this server. A shutdown needs it to detect a
//! scale-down, so the operator must learn of a loss beforehand.

use crate::tracking::Streak;
use convene_report::{Failure, Reason};
use std::time::Duration;

/// How long the API must deny a server before it warns. The client can take 50 s to load a
/// token that the kubelet has renewed, and a forbidden read is repeated after about 60 s.
const DENIAL_TOLERANCE: Duration = Duration::from_secs(55);

/// How the API server responded to a read of this server's Pod. Other errors are no evidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiResponse {
    Allowed,
    /// HTTP 401.
    Unauthorized,
    /// HTTP 403.
    Forbidden,
}

#[derive(Default)]
pub struct ApiAccess {
    last_response: Option<ApiResponse>,
    was_allowed: bool,
    /// Active while the reads are unauthorized or forbidden.
    denied: Streak,
}

impl ApiAccess {
    /// Reports a lasting denial. A 403 counts only after an allowed read, because running without a
    /// Role is a supported setup.
    pub fn warning(&self) -> Option<Failure> {
        if self.denied.duration() < DENIAL_TOLERANCE {
            return None;
        }
        match self.last_response? {
            ApiResponse::Unauthorized => Some(unauthorized_failure()),
            ApiResponse::Forbidden if self.was_allowed => Some(Failure::new(
                Reason::KubernetesForbidden,
                "this server may no longer read its Pod, so a scale-down can lose the quorum. \
                 Restore its Role and RoleBinding",
            )),
            ApiResponse::Forbidden | ApiResponse::Allowed => None,
        }
    }

    pub(super) fn record(&mut self, now: Duration, response: ApiResponse) {
        let is_allowed = response == ApiResponse::Allowed;
        self.last_response = Some(response);
        self.was_allowed |= is_allowed;
        self.denied.observe(now, !is_allowed);
    }
}

/// The diagnosis of a server whose requests keep failing with HTTP 401.
pub fn unauthorized_failure() -> Failure {
    Failure::new(
        Reason::KubernetesUnavailable,
        "the Kubernetes API rejects this Pod's token (401 Unauthorized), so a scale-down can lose \
         the quorum. Its ServiceAccount was probably deleted or recreated. Before any scale-down, \
         make sure that it exists, and replace the Pods with `kubectl rollout restart`",
    )
}

#[cfg(test)]
mod tests {
    use super::ApiResponse::{Allowed, Forbidden, Unauthorized};
    use super::*;

    #[test]
    fn only_a_lasting_loss_of_access_is_a_warning() {
        let mut access = ApiAccess::default();
        for (second, response, expected) in [
            // The server runs without a Role.
            (0, Forbidden, None),
            (60, Forbidden, None),
            (120, Allowed, None),
            // The token is renewed, twice.
            (130, Unauthorized, None),
            (180, Unauthorized, None),
            (190, Allowed, None),
            (200, Unauthorized, None),
            (210, Allowed, None),
            // The ServiceAccount is recreated.
            (220, Unauthorized, None),
            (280, Unauthorized, Some(Reason::KubernetesUnavailable)),
            (290, Allowed, None),
            // The Role is deleted.
            (300, Forbidden, None),
            (359, Forbidden, Some(Reason::KubernetesForbidden)),
        ] {
            access.record(Duration::from_secs(second), response);
            let reason = access.warning().map(|warning| warning.reason);
            assert_eq!(reason, expected, "{second}");
        }
    }
}
