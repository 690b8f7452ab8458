//! The error type of the voter check, shared by its membership and catch-up parts.

use super::unavailable_failure;
use convene_consul::Error;
use convene_report::{Failure, Reason};

/// Why a check did not confirm that this server is a healthy voter.
#[derive(Debug)]
pub enum VoterCheckError {
    /// The server is known not to be a healthy voter.
    Failed(Failure),
    /// A request failed, so the server's status is unknown.
    Inconclusive(Failure),
}

impl From<Error> for VoterCheckError {
    fn from(error: Error) -> Self {
        Self::Inconclusive(unavailable_failure(&error))
    }
}

/// Returns a conclusive failure of the voter check.
pub(super) fn failed<T>(reason: Reason, message: &str) -> Result<T, VoterCheckError> {
    Err(VoterCheckError::Failed(Failure::new(reason, message)))
}
