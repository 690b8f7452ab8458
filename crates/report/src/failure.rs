//! Failures of commands. Each failure is reported in one line that includes the fix, and has a
//! reason that decides the exit code.

use crate::Reason;
use std::error::Error;

/// Why a command failed: a stable reason, and one line for people that includes the fix.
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

    /// Creates a failure from an error. The message includes all causes of the error.
    pub fn from_error(reason: Reason, error: &dyn Error) -> Self {
        Self::new(reason, chain(error))
    }
}

/// Returns an error and its causes in one line. Skips a cause if the line already contains the text
/// of that cause.
pub fn chain(error: &dyn Error) -> String {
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
