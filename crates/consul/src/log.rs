//! What Consul's own texts mean. Consul has no error codes, so this is the one place that reads the
//! sentences of its log.

/// A kind of line in an agent's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Logged {
    /// The server works, so what it logged before is over.
    Synced,
    /// An agent starts. What the same container logged before is about an earlier agent.
    Started,
    Error,
    JoinFailed,
    /// Both agents have a gossip key, but not the same one.
    GossipKeyDiffers,
    /// Only one of two agents has a gossip key.
    GossipKeyMissing,
    WrongDatacenter,
    SameNodeId,
    /// ACLs have refused a request.
    Denied,
    /// Consul does not know the agent's own token.
    TokenUnknown,
    /// Another server's certificate was refused, or this server's by another one.
    CertificateRejected,
    /// A candidate could not connect to another server.
    VoteNotDelivered,
    /// A server cannot pass a request on, since its table of servers lacks the leader.
    LeaderNotTracked,
    NoSpace,
    /// The Raft log could not begin its next file. It then refuses all writes until the agent
    /// restarts, also when there is space again (raft-wal 0.4.1).
    LogSealed,
    /// The agent may not open a file.
    FileForbidden,
    /// The agent does not start, since `server_metadata.json` is too old or damaged.
    OffTooLong,
    /// The agent does not start, since it cannot use `raft/peers.json`.
    BadPeersJson,
    /// The agent crashes at a part of a split write, since it has a `peers.json`. Or convene does
    /// not start the agent for that reason.
    SplitWrite,
    /// The agent does not start, since the file `node-id` is damaged.
    BadNodeId,
    /// The agent does not start, since it refuses a flag or a file of its configuration.
    BadSetting,
}

impl Logged {
    /// A line is of this kind if it has all phrases of one of these lists (1.7.3 to 2.0).
    const fn phrases(self) -> &'static [&'static [&'static str]] {
        match self {
            Self::Synced => &[&["synced node info"]],
            Self::Started => &[&["starting consul agent"]],
            Self::Error => &[&["[error]"], &[r#""@level":"error""#]],
            Self::JoinFailed => &[&["* failed to "]],
            Self::GossipKeyDiffers => &[&["no installed keys could decrypt"]],
            Self::GossipKeyMissing => &[
                &["encryption is not configured"],
                &["remote state is not encrypted"],
            ],
            Self::WrongDatacenter => &[&["part of wrong datacenter"]],
            Self::SameNodeId => &[&["has conflicting node id"]],
            Self::Denied => &[&["403 (", "permission denied"], &["403 (", "acl not found"]],
            Self::TokenUnknown => &[&["failed to sync remote state", "acl not found"]],
            // Applications and Consul's check for updates use other certificates.
            Self::CertificateRejected => &[
                &["x509: ", "error getting server health"],
                &["x509: ", "agent.server.raft"],
                &["remote error: tls: ", "agent.server.raft"],
            ],
            // A kernel accepts connections under any load, so only a failed dial says something.
            Self::VoteNotDelivered => &[&["failed to make requestvote rpc", "dial tcp"]],
            Self::LeaderNotTracked => &[&["raft leader not found in server lookup mapping"]],
            Self::NoSpace => &[&["no space left on device"], &["disk quota exceeded"]],
            Self::LogSealed => &[&["segment is sealed"], &["wal", "rotate error"]],
            // Go writes the errors of the system in this way. A refusal by ACLs continues with a
            // colon and the token, and has no path.
            Self::FileForbidden => &[&[" /", ": permission denied"]],
            Self::OffTooLong => &[
                &["refusing to rejoin cluster"],
                &["error reading server metadata"],
            ],
            Self::BadPeersJson => &[&["recovery failed"]],
            Self::SplitWrite => &[
                &["panic: failed to decode request", "eof"],
                &["recoverywouldcrash"],
            ],
            Self::BadNodeId => &[&["nodeid in ", " is invalid"]],
            Self::BadSetting => &[
                &["flag provided but not defined"],
                &["invalid value ", " for flag "],
                &["==> failed to parse"],
                &["==> config"],
                &["bind: permission denied"],
            ],
        }
    }

    /// Whether this is the first line of a crash of Go's runtime.
    pub fn is_panic(line: &str) -> bool {
        line.starts_with("panic: ") || line.starts_with("fatal error: ")
    }

    /// Whether a line is of this kind. Consul 2 writes some messages in another case.
    pub fn is_in(self, line: &str) -> bool {
        let line = line.to_lowercase();
        self.phrases()
            .iter()
            .any(|all| all.iter().all(|phrase| line.contains(phrase)))
    }
}

/// Whether two agents cannot read each other's gossip in this line, with whatever keys.
pub fn is_about_gossip_key(line: &str) -> bool {
    Logged::GossipKeyDiffers.is_in(line) || Logged::GossipKeyMissing.is_in(line)
}

/// Returns the name of the node that gossip refuses in this line.
pub fn refused_member(line: &str) -> Option<&str> {
    line.split_once("ember '")?.1.split('\'').next()
}

/// Returns the address of the agent whose gossip message the line is about.
pub fn sender(line: &str) -> Option<std::net::IpAddr> {
    let address = line.split_once("from=")?.1.split([' ', '"']).next()?;
    address
        .parse()
        .map(|address: std::net::SocketAddr| address.ip())
        .or(address.parse())
        .ok()
}

/// Hides what may be a secret in a line. Consul logs an unknown flag whole, such as `-encrypt KEY`.
pub fn without_secrets(line: &str) -> String {
    const NAMES: [&str; 4] = ["encrypt", "token", "secret", "password"];
    let mut follows_name = false;
    let mut shown = Vec::new();
    for word in line.split(' ') {
        let lower = word.to_ascii_lowercase();
        let name = NAMES.iter().filter_map(|name| lower.find(name)).min();
        let value = name.and_then(|name| Some(name + lower.get(name..)?.find('=')? + 1));
        shown.push(match value.and_then(|value| word.get(..value)) {
            // Gossip keys and tokens have at least 24 characters, and words have fewer.
            _ if follows_name && word.len() >= 24 => "(secret)".to_owned(),
            Some(before) => format!("{before}(secret)"),
            None => word.to_owned(),
        });
        follows_name = name.is_some() && value.is_none();
    }
    shown.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_shows_no_key_and_no_token() {
        let key = "b2xkIGtleSBvbGQga2V5IG9sZCBrZXkgb2xkIGtleSE=";
        let token = "5f2f7a3e-1e0b-4c1c-9d53-0b9f5d1c7a11";
        for line in [
            format!("flag provided but not defined: -encrypt {key}"),
            format!("bad flag syntax: ---encrypt={key}"),
            format!("Request error: url=/v1/kv/a?token={token} from=10.0.0.1"),
            format!("provider=aws secret_access_key={token}"),
            format!("invalid \"initial_management_token\": \"{token}\""),
        ] {
            let shown = without_secrets(&line);
            assert!(!shown.contains(&key[..20]), "{shown}");
            assert!(!shown.contains(&token[..20]), "{shown}");
        }
        let harmless = format!("target=\"{{Voter {token} 10.0.0.1:8300}}\" error=\"token lacks\"");
        assert_eq!(without_secrets(&harmless), harmless);
    }

    #[test]
    fn no_gossip_key_is_not_another_key() {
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
            assert_eq!(Logged::GossipKeyMissing.is_in(line), is_missing);
            assert_eq!(Logged::GossipKeyDiffers.is_in(line), !is_missing);
        }
    }

    #[test]
    fn a_refusal_by_acls_is_not_about_a_file() {
        let file = "==> failed to setup node ID: open /consul/data/node-id: permission denied";
        let acl = "agent.http: Request error: url=/v1/kv/a error=\"rpc error: Permission denied\"";
        assert!(Logged::FileForbidden.is_in(file) && !Logged::BadNodeId.is_in(file));
        assert!(!Logged::FileForbidden.is_in(acl));
    }
}
