//! The error type of commands. A failure is reported as one line that includes the fix, and its
//! reason determines the exit code.

use crate::Reason;
use std::error::Error;

/// Why a command failed: a stable reason, and a one-line message for the user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub reason: Reason,
    /// What is wrong and where, what is allowed, and how to fix it.
    pub message: String,
}

impl Failure {
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self {
            reason,
            message: message.into(),
        }
    }

    /// Creates a failure whose message is the error and its chain of sources.
    pub fn from_error(reason: Reason, error: &dyn Error) -> Self {
        Self::new(reason, error_chain(error))
    }
}

/// Formats an error and its sources on one line, skipping a source whose text is already included.
pub fn error_chain(error: &dyn Error) -> String {
    let mut line = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let text = cause.to_string();
        if !line.contains(&text) {
            line = format!("{line}: {text}");
        }
        source = cause.source();
    }
    line.replace('\n', " ")
}
