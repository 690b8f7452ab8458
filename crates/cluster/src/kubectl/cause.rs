//! Tells from the output of a failed `kubectl` whether its command has a result.

use std::process::Output;

/// Why `kubectl` failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCause {
    /// The cluster has given its answer: the remote command failed, the API server rejected the
    /// request, or the awaited condition did not come true.
    Answered,
    /// The connection failed, so the command may have run, or may still be running.
    Disconnected,
    /// The command never started, because the API server could not reach the kubelet or did not
    /// accept the credentials.
    NotStarted,
    /// Any other error, which proves nothing about the cluster.
    Other,
}

/// kubectl exits with 1 for all of its own errors, so only their text tells them apart. The first
/// match wins: a remote command or a webhook can report connection errors of its own, and `kubectl
/// wait` also times out if it has lost its connection.
const PATTERNS: [(FailureCause, &[&str]); 4] = [
    (
        FailureCause::Answered,
        &[
            "command terminated with exit code",
            "(Forbidden)",
            "(BadRequest)",
            "(NotFound)",
            " is invalid",
            " is forbidden",
            "denied the request",
            "denied request",
            "failed calling webhook",
            "container not found",
        ],
    ),
    (
        FailureCause::NotStarted,
        &["error dialing backend", "You must be logged in"],
    ),
    (
        FailureCause::Disconnected,
        &[
            "Unable to connect to the server",
            "The connection to the server",
            "dial tcp",
            "read tcp",
            "write tcp",
            "connection lost",
            "lost connection",
            "connection reset",
            "broken pipe",
            "EOF",
            "error stream",
            "websocket: close",
            "http2: ",
            "i/o timeout",
            "TLS handshake timeout",
            "Client.Timeout",
            "request timed out",
            "(ServiceUnavailable)",
            "(Timeout)",
        ],
    ),
    (
        FailureCause::Answered,
        &["timed out waiting for the condition"],
    ),
];

impl FailureCause {
    pub fn of(output: &Output) -> Self {
        // A signal has killed kubectl, but not its remote command.
        if output.status.code().is_none() {
            return Self::Disconnected;
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        PATTERNS
            .iter()
            .find(|(_, texts)| texts.iter().any(|text| stderr.contains(text)))
            .map_or(Self::Other, |(cause, _)| *cause)
    }
}

#[cfg(test)]
mod tests {
    use super::FailureCause::{Answered, Disconnected, NotStarted, Other};
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    #[test]
    fn only_an_answer_of_the_cluster_is_conclusive() {
        #[rustfmt::skip]
        let cases = [
            (Answered, "error: timed out waiting for the condition on pods/rescue-consul-1"),
            (Answered, "ls: raft: No such file or directory\ncommand terminated with exit code 1"),
            (Answered, "dial tcp: connection refused\ncommand terminated with exit code 1"),
            (Answered, "Error from server (Forbidden): pods \"a\" is forbidden: exceeded quota"),
            (Answered, "Error from server (InternalError): failed calling webhook \"a\": dial tcp"),
            (Disconnected, "Unable to connect to the server: dial tcp: network is unreachable"),
            (Disconnected, "The connection to the server a:6443 was refused"),
            (Disconnected, "error: websocket: close 1006 (abnormal closure): unexpected EOF"),
            (Disconnected, "Failed to watch: dial tcp\nerror: timed out waiting for the condition"),
            (NotStarted, "Error from server: error dialing backend: dial tcp: i/o timeout"),
            (NotStarted, "error: You must be logged in to the server (Unauthorized)"),
            (Other, ""),
        ];
        for (expected, stderr) in cases {
            let output = Output {
                status: ExitStatus::from_raw(1 << 8),
                stdout: Vec::new(),
                stderr: stderr.into(),
            };
            assert_eq!(FailureCause::of(&output), expected, "{stderr}");
        }
    }
}
