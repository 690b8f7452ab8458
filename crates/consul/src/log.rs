//! Classifies Consul's log lines. Consul has no error codes, so all matching on its log messages is
//! kept in this module.

/// A kind of message in an agent's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogPattern {
    /// The agent synced its node info to the catalog, so earlier errors have been resolved.
    Synced,
    /// An agent is starting. Earlier lines in the same container belong to a previous process.
    Started,
    Error,
    /// An attempt to join another agent failed.
    JoinFailed,
    /// Both agents have a gossip key, but the keys differ.
    GossipKeyMismatch,
    /// Only one of two agents has a gossip key.
    GossipKeyMissing,
    /// A gossip member was rejected, because it belongs to another datacenter.
    WrongDatacenter,
    /// A gossip member was rejected, because another member has the same node ID.
    NodeIdConflict,
    /// A request was denied by ACLs.
    Denied,
    /// The agent's own ACL token does not exist.
    TokenUnknown,
    /// This server rejected a peer's certificate, or a peer rejected this server's.
    CertificateRejected,
    /// This server rejected an agent's certificate, because it does not allow client
    /// authentication. The other side only logs a bad certificate.
    IncompatibleKeyUsage,
    /// A candidate could not connect to a peer to request its vote.
    VoteNotDelivered,
    /// The server cannot forward a request, because the leader is missing from its server lookup
    /// table.
    LeaderNotTracked,
    NoSpace,
    ReadOnlyFileSystem,
    /// Raft's write-ahead log (WAL) failed to rotate to a new segment. It then rejects all writes
    /// until the agent restarts, even after disk space is freed (raft-wal 0.4.1).
    WalSealed,
    /// The agent lacks permission to open a file.
    FileForbidden,
    /// Startup failed because `server_metadata.json` is too old or corrupt.
    ServerMetadataRejected,
    /// Like `ServerMetadataRejected`, but only if the file is corrupt.
    ServerMetadataCorrupt,
    /// Startup failed because recovery from `raft/peers.json` failed.
    BadPeersJson,
    /// The agent crashed on a chunked log entry while recovering from `peers.json`, or convene
    /// refused to start it to avoid that crash.
    ChunkedEntry,
    /// Startup failed because the `node-id` file is corrupt.
    BadNodeId,
    /// Startup failed because of an invalid flag or config file.
    InvalidConfig,
}

impl LogPattern {
    /// The lowercase phrases that identify this kind of message in Consul 1.7.3 to 2.0. A line
    /// matches if it contains every phrase of any one list.
    const fn phrases(self) -> &'static [&'static [&'static str]] {
        match self {
            Self::Synced => &[&["synced node info"]],
            Self::Started => &[&["starting consul agent"]],
            Self::Error => &[&["[error]"], &[r#""@level":"error""#]],
            Self::JoinFailed => &[&["* failed to "]],
            Self::GossipKeyMismatch => &[&["no installed keys could decrypt"]],
            Self::GossipKeyMissing => &[
                &["encryption is not configured"],
                &["remote state is not encrypted"],
            ],
            Self::WrongDatacenter => &[&["part of wrong datacenter"]],
            Self::NodeIdConflict => &[&["has conflicting node id"]],
            Self::Denied => &[&["403 (", "permission denied"], &["403 (", "acl not found"]],
            Self::TokenUnknown => &[&["failed to sync remote state", "acl not found"]],
            // Require more than `x509`, which also appears in errors from applications and from
            // Consul's update check.
            Self::CertificateRejected => &[
                &["x509: ", "error getting server health"],
                &["x509: ", "agent.server.raft"],
                &["remote error: tls: ", "agent.server.raft"],
            ],
            Self::IncompatibleKeyUsage => &[&["agent.server.rpc", "incompatible key usage"]],
            // Match only failed dials. A timed-out request may only mean that the peer is
            // overloaded, whereas a failed dial shows that its port is unreachable, because the
            // kernel accepts connections even for a busy process.
            Self::VoteNotDelivered => &[&["failed to make requestvote rpc", "dial tcp"]],
            Self::LeaderNotTracked => &[&["raft leader not found in server lookup mapping"]],
            Self::NoSpace => &[&["no space left on device"], &["disk quota exceeded"]],
            Self::ReadOnlyFileSystem => &[&["read-only file system"]],
            Self::WalSealed => &[&["segment is sealed"], &["wal", "rotate error"]],
            // Go formats OS errors as `open /PATH: permission denied`. An ACL denial does not
            // match: it has no path, and continues with a colon and the token.
            Self::FileForbidden => &[&[" /", ": permission denied"]],
            Self::ServerMetadataRejected => &[
                &["refusing to rejoin cluster"],
                &["error reading server metadata"],
            ],
            Self::ServerMetadataCorrupt => &[&["error reading server metadata"]],
            Self::BadPeersJson => &[&["recovery failed"]],
            Self::ChunkedEntry => &[
                &["panic: failed to decode request", "eof"],
                // convene's own reason, `RecoveryWouldCrash`.
                &["recoverywouldcrash"],
            ],
            Self::BadNodeId => &[&["nodeid in ", " is invalid"]],
            Self::InvalidConfig => &[
                &["flag provided but not defined"],
                &["invalid value ", " for flag "],
                &["==> failed to parse"],
                &["==> config"],
                &["bind: permission denied"],
            ],
        }
    }

    /// Whether `line` is the first line of a Go panic or fatal runtime error.
    pub fn is_panic(line: &str) -> bool {
        line.starts_with("panic: ") || line.starts_with("fatal error: ")
    }

    /// Whether `line` is this kind of message. Ignores case, which Consul 2 changed in some
    /// messages.
    ///
    /// The log line of a failed HTTP request never matches. It is no evidence about the server,
    /// because any caller can cause it, including `doctor`, and it quotes that caller's input.
    pub fn matches(self, line: &str) -> bool {
        let line = line.to_lowercase();
        if line.contains("agent.http") && line.contains("request error") {
            return false;
        }
        self.phrases()
            .iter()
            .any(|phrases| phrases.iter().all(|phrase| line.contains(phrase)))
    }
}

/// Whether `line` reports a mismatched or missing gossip key.
pub fn is_gossip_key_error(line: &str) -> bool {
    LogPattern::GossipKeyMismatch.matches(line) || LogPattern::GossipKeyMissing.matches(line)
}

/// Extracts the node name from a line that reports a rejected gossip member.
pub fn rejected_member(line: &str) -> Option<&str> {
    // Matches both `Member '` and `member '`.
    line.split_once("ember '")?.1.split('\'').next()
}

/// Extracts the sender's IP address from a line about a gossip message.
pub fn sender_ip(line: &str) -> Option<std::net::IpAddr> {
    let address = line.split_once("from=")?.1.split([' ', '"']).next()?;
    address
        .parse()
        .map(|address: std::net::SocketAddr| address.ip())
        .or(address.parse())
        .ok()
}

/// Redacts possible secrets in `line`. Consul logs an unknown flag in full, such as `-encrypt KEY`.
pub fn redact_secrets(line: &str) -> String {
    const KEYWORDS: [&str; 4] = ["encrypt", "token", "secret", "password"];
    let line = without_quoted_input(line);
    let mut follows_keyword = false;
    let mut redacted = Vec::new();
    for word in line.split(' ') {
        let lowercase = word.to_ascii_lowercase();
        // Find the first keyword in this word, and the start of the value after the next `=`.
        let keyword_at = KEYWORDS
            .iter()
            .filter_map(|keyword| lowercase.find(keyword))
            .min();
        let value_at = keyword_at.and_then(|at| Some(at + lowercase.get(at..)?.find('=')? + 1));
        redacted.push(match value_at.and_then(|at| word.get(..at)) {
            // Gossip keys and tokens have at least 24 characters, and ordinary words have fewer.
            _ if follows_keyword && word.len() >= 24 => "(secret)".to_owned(),
            Some(before) => format!("{before}(secret)"),
            None => word.to_owned(),
        });
        follows_keyword = keyword_at.is_some() && value_at.is_none();
    }
    redacted.join(" ")
}

/// Removes what a startup error quotes from the agent's config or command. No keyword precedes a
/// secret there, and it may be cut short.
fn without_quoted_input(line: &str) -> String {
    /// What identifies each error, and the text before and after the quoted input.
    const ERRORS: [(&str, &str, &str); 3] = [
        // An HCL value without quotes. The second error is for one that starts with a digit.
        ("Unknown token: ", " IDENT ", " "),
        ("expected start of object", "key '", "' "),
        // A space after a flag's `=`.
        ("Unexpected extra", "arguments: [", "\n"),
    ];
    let redacted = ERRORS.iter().find_map(|(error, before, after)| {
        let (start, rest) = line.split_once(before).filter(|_| line.contains(error))?;
        let end = rest.find(after).and_then(|at| rest.get(at..));
        Some(format!(
            "{start}{before}(secret){}",
            end.unwrap_or_default()
        ))
    });
    redacted.unwrap_or_else(|| line.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_http_request_is_no_evidence() {
        for line in [
            r#"[ERROR] agent.http: Request error: url=/v1/agent/self error="Permission denied""#,
            r#"[ERROR] agent.http: Request error: error="invalid name: no space left on device""#,
            r#"{"@level":"error","@message":"Request error","@module":"agent.http"}"#,
        ] {
            assert!(!LogPattern::Error.matches(line), "{line}");
            assert!(!LogPattern::NoSpace.matches(line), "{line}");
        }
        assert!(LogPattern::Error.matches("[ERROR] agent.server.raft: failed to append to logs"));
    }

    #[test]
    fn redacts_keys_and_tokens() {
        let key = "b2xkIGtleSBvbGQga2V5IG9sZCBrZXkgb2xkIGtleSE=";
        let token = "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11";
        for line in [
            format!("flag provided but not defined: -encrypt {key}"),
            format!("bad flag syntax: ---encrypt={key}"),
            format!("Request error: url=/v1/kv/a?token={token} from=10.0.0.1"),
            format!(
                "failed to parse a.hcl: At 1:11: Unknown token: 1:11 IDENT {}",
                &key[..20]
            ),
            format!("At 1:61: key '{token}' expected start of object ('{{') or assignment ('=')"),
            format!("==> Unexpected extra arguments: [-bind=[::] {key} -server]"),
            format!("provider=aws secret_access_key={token}"),
            format!("invalid \"initial_management_token\": \"{token}\""),
        ] {
            let redacted = redact_secrets(&line);
            assert!(!redacted.contains(&key[..20]), "{redacted}");
            assert!(!redacted.contains(&token[..20]), "{redacted}");
        }
        let harmless = format!("target=\"{{Voter {token} 10.0.0.1:8300}}\" error=\"token lacks\"");
        assert_eq!(redact_secrets(&harmless), harmless);
    }

    #[test]
    fn distinguishes_missing_from_mismatched_gossip_key() {
        for (line, is_missing) in [
            ("No installed keys could decrypt the message", false),
            (
                "Remote state is encrypted and encryption is not configured",
                true,
            ),
            (
                "Encryption is configured but remote state is not encrypted",
                true,
            ),
        ] {
            assert_eq!(LogPattern::GossipKeyMissing.matches(line), is_missing);
            assert_eq!(LogPattern::GossipKeyMismatch.matches(line), !is_missing);
        }
    }

    #[test]
    fn distinguishes_acl_denial_from_file_permission_error() {
        let file = "==> failed to setup node ID: open /consul/data/node-id: permission denied";
        let acl = "agent.http: Request error: url=/v1/kv/a error=\"rpc error: Permission denied\"";
        assert!(LogPattern::FileForbidden.matches(file) && !LogPattern::BadNodeId.matches(file));
        assert!(!LogPattern::FileForbidden.matches(acl));
    }
}
