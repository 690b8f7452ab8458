//! The error type of the voter check, shared by its membership and catch-up parts.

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
pub fn failed<T>(reason: Reason, message: &str) -> Result<T, VoterCheckError> {
    Err(VoterCheckError::Failed(Failure::new(reason, message)))
}

/// Turns an error from the agent's HTTP API into a failure with a suggested fix.
pub fn unavailable_failure(error: &Error) -> Failure {
    let fix = match error {
        Error::Refused { .. } | Error::NotListening { .. } => {
            "check the container's log. If the agent is running, set CONSUL_HTTP_ADDR to the \
             address of its HTTP API"
        }
        Error::Status {
            status: 429 | 503, ..
        } => "check `limits` in the agent's config",
        Error::File { .. } | Error::Tls { .. } => "fix that file",
        Error::Timeout { .. } | Error::Status { .. } => "check the container's log",
        _ => {
            "if the agent requires a client certificate, set CONSUL_CLIENT_CERT and \
             CONSUL_CLIENT_KEY. If its HTTP API has a different address, set CONSUL_HTTP_ADDR"
        }
    };
    Failure::new(Reason::AgentUnavailable, format!("{error}; {fix}"))
}
