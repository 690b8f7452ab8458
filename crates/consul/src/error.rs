//! The errors of HTTP and RPC requests, and what they reveal about the agent.

use crate::log::{self, LogPattern};
use convene_report::{Failure, Reason};
use std::path::PathBuf;
use std::time::Duration;

/// A failed HTTP or RPC request to Consul. `url` is the request's target.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{url} refused the connection")]
    Refused { url: String },
    #[error("the agent using {} is not listening on port {port}, or its address is unknown", .data_dir.display())]
    NotListening { data_dir: PathBuf, port: u16 },
    /// The connection was accepted and then closed without a response, as a service mesh sidecar
    /// does when the agent is down.
    #[error("{url} accepted the connection and closed it without a response")]
    Closed { url: String },
    #[error("{url} did not respond within {} ms", .waited.as_millis())]
    Timeout { url: String, waited: Duration },
    /// Any other transport error, such as an unreachable host.
    #[error("request to {url} failed: {reason}")]
    Unreachable { url: String, reason: String },
    /// An HTTP error response. `message` is the body, truncated and collapsed to one line.
    #[error("{url} returned {status}: {message}")]
    Status {
        url: String,
        status: u16,
        message: String,
    },
    /// An RPC error response.
    #[error("{url} returned an error: {message}")]
    Rpc { url: String, message: String },
    #[error("unexpected response from {url}: {reason}")]
    Unexpected { url: String, reason: String },
    /// convene has responded to an RPC in place of an agent that has not started yet.
    #[error("unexpected response from {url}: the server is starting")]
    Greeting { url: String },
    #[error("could not read {}: {reason}", .path.display())]
    File { path: PathBuf, reason: String },
    #[error("could not set up TLS: {reason}")]
    Tls { reason: String },
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::from_error(Reason::AgentUnavailable, &error)
    }
}

impl Error {
    /// Whether the request was denied because the token is missing, invalid, or lacks a permission.
    pub fn is_denied(&self) -> bool {
        match self {
            Self::Status { status, .. } => matches!(status, 401 | 403),
            Self::Rpc { message, .. } => {
                message.contains("Permission denied") || self.is_unknown_token()
            }
            _ => false,
        }
    }

    /// Whether the token does not exist, because it was deleted or has not been created yet.
    pub fn is_unknown_token(&self) -> bool {
        matches!(self, Self::Status { message, .. } | Self::Rpc { message, .. } if message.contains("ACL not found"))
    }

    /// Whether the token does not exist because the cluster has never had a management token.
    pub fn needs_acl_bootstrap(&self) -> bool {
        matches!(self, Self::Status { status: 403, message, .. } if message.contains("ACL system must be bootstrapped"))
    }

    /// Whether ACLs denied a valid token. `http_config` can cause a 403 too, which does not count.
    pub fn lacks_permission(&self) -> bool {
        matches!(self, Self::Status { status: 403, message, .. } if message.contains("Permission denied"))
    }

    /// Whether a server refused an RPC because of its `request_limits`. The HTTP API cannot show
    /// this, because it also responds with 429 beyond `rpc_rate` and the connection limit.
    pub fn is_over_request_limit(&self) -> bool {
        matches!(self, Self::Rpc { message, .. } if message.contains("rate limit exceeded"))
    }

    /// Whether a server is neither in the requested datacenter nor federated with it.
    pub fn is_unknown_datacenter(&self) -> bool {
        matches!(self, Self::Rpc { message, .. } if message.contains("No path to datacenter"))
    }

    /// Whether the removal of a Raft peer failed because there is no such peer.
    pub fn is_unknown_raft_peer(&self) -> bool {
        matches!(self, Self::Status { message, .. } if message.contains("not found in the Raft configuration"))
    }

    /// Whether the TLS handshake failed because either side rejected the other's certificate.
    pub fn is_certificate_rejected(&self) -> bool {
        matches!(self, Self::Unreachable { reason, .. }
            if reason.contains("peer certificate") || reason.contains("received fatal alert"))
    }

    /// Whether the TLS files or the handshake failed, which says nothing about the network or the
    /// server's health.
    pub fn is_tls_failure(&self) -> bool {
        matches!(self, Self::Tls { .. } | Self::File { .. }) || self.is_certificate_rejected()
    }

    /// Whether a join failed because the two agents' gossip keys differ, or only one has a key.
    pub fn is_gossip_key_mismatch(&self) -> bool {
        matches!(self, Self::Status { message, .. } if log::is_gossip_key_error(message))
    }

    /// Whether a join failed because only one of the two agents has a gossip key.
    pub fn is_gossip_key_missing(&self) -> bool {
        matches!(self, Self::Status { message, .. } if LogPattern::GossipKeyMissing.matches(message))
    }

    /// Whether a join failed because the agent's Serf instance has shut down, for example after a
    /// node name conflict. Only restarting the agent fixes this.
    pub fn is_serf_shut_down(&self) -> bool {
        matches!(self, Self::Status { message, .. } if message.contains("can't Join after Leave or Shutdown"))
    }

    /// Whether the servers closed a client agent's RPC connection. They do so after they have all
    /// lost their data, including the CA that signed the client's certificate. A network outage
    /// causes a timeout or a refused connection instead.
    pub fn is_closed_by_servers(&self) -> bool {
        const CLOSED_SUFFIXES: [&str; 3] = ["EOF", "broken pipe", "connection reset by peer"];
        matches!(self, Self::Status { message, .. }
            if message.starts_with("rpc error") && CLOSED_SUFFIXES.iter().any(|suffix| message.ends_with(suffix)))
    }

    /// Whether Consul could not create or write the temporary file, such as `/tmp/snapshot123`,
    /// through which it saves and restores a snapshot.
    pub fn is_temp_dir_unusable(&self) -> bool {
        matches!(self, Self::Status { message, .. }
            if message.split("/snapshot").skip(1).any(|rest| rest.starts_with(char::is_numeric)))
    }

    /// Whether a restore failed while Consul was reading the archive into its temporary file, which
    /// it does before it changes anything. An error of Raft or of the connection proves no such
    /// thing, even if it is a follower's connection to the leader.
    pub fn is_snapshot_unread(&self) -> bool {
        const READER_ERRORS: [&str; 5] = [
            "failed to decompress snapshot",
            "failed to read snapshot file",
            "unread uncompressed bytes remain",
            "gzip: invalid",
            " temp snapshot",
        ];
        matches!(self, Self::Status { message, .. }
            if !message.contains("Raft error") && READER_ERRORS.iter().any(|text| message.contains(text)))
    }

    /// Whether the connection broke during a request, or Consul stopped reading the request's body.
    pub fn is_cut_off(&self) -> bool {
        match self {
            Self::Status { message, .. } => message.contains("i/o timeout"),
            _ => matches!(self, Self::Closed { .. } | Self::Unreachable { .. }),
        }
    }

    /// Whether Raft refused a snapshot, because the server has applied no log entry since it
    /// started, or since the voters changed.
    pub fn needs_write_before_snapshot(&self) -> bool {
        matches!(self, Self::Status { message, .. }
            if message.contains("cannot take snapshot now") || message.contains("nothing new to snapshot"))
    }

    /// Whether nothing is listening on the target port.
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::NotListening { .. })
    }

    /// Whether the request got no response, for any reason other than a refused connection.
    pub fn is_unresponsive(&self) -> bool {
        matches!(
            self,
            Self::Timeout { .. } | Self::Closed { .. } | Self::Unreachable { .. }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_closed_connection_from_network_errors() {
        for (message, expected) in [
            ("rpc error making call: EOF", true),
            (
                "rpc error getting client: failed to start stream: write tcp 10.0.0.1:1->10.0.0.2:8300: write: broken pipe",
                true,
            ),
            (
                "rpc error getting client: failed to get conn: dial tcp 10.0.0.2:8300: i/o timeout",
                false,
            ),
            (
                "rpc error getting client: failed to get conn: dial tcp 10.0.0.2:8300: connect: connection refused",
                false,
            ),
            ("No cluster leader", false),
        ] {
            let error = Error::Status {
                url: String::new(),
                status: 500,
                message: message.to_owned(),
            };
            assert_eq!(error.is_closed_by_servers(), expected, "{message}");
        }
    }
}
