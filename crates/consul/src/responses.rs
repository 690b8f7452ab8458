//! Response types of Consul's HTTP API and RPC methods, limited to the fields that convene uses.

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{AddrParseError, IpAddr, SocketAddr};

/// The name that Consul reports for a Raft peer that gossip does not list.
const UNKNOWN_NAME: &str = "(unknown)";

/// The term and index of the last entry in a Raft log. The log with the greater pair is more up to
/// date.
pub type LogPosition = (u64, u64);
/// The indexes of the last KV change and the last health check change in a server's state store.
/// They lag while the server is still applying its log.
pub type DataIndexes = [u64; 2];

/// The leader that an agent reports, if any (`/v1/status/leader` and `Status.Leader`).
#[derive(Deserialize)]
#[serde(try_from = "String")]
pub struct Leader(pub Option<SocketAddr>);

/// A server's Raft peers (`/v1/status/peers` and `Status.Peers`).
#[derive(Deserialize)]
#[serde(try_from = "Vec<String>")]
pub struct Peers(pub Vec<SocketAddr>);

/// A member of the gossip pool (`/v1/agent/members`).
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Member {
    pub name: String,
    pub addr: String,
    #[serde(default)]
    pub port: u16,
    /// Serf's status: 1 alive, 2 leaving, 3 left, 4 failed.
    pub status: u8,
    /// The node's tags. For a server, `role` is `consul`.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
}

/// A server in the Raft configuration (`/v1/operator/raft/configuration`).
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RaftServer {
    #[serde(rename = "ID")]
    pub id: String,
    /// The name of a gossip member with this server's address, possibly one that has left.
    /// `(unknown)` if there is none.
    pub node: String,
    /// The IP address and server RPC port.
    pub address: String,
    pub leader: bool,
    pub voter: bool,
    /// The last log index that this server has reported to autopilot. 0 if it has reported none.
    #[serde(default)]
    pub last_index: u64,
}

/// A server in an agent's local copy of the Raft configuration, which is available even without a
/// leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftPeer {
    pub id: String,
    pub address: SocketAddr,
    pub voter: bool,
}

/// An agent's config and runtime stats (`/v1/agent/self`).
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AgentSelf {
    pub config: SelfConfig,
    #[serde(default)]
    pub debug_config: DebugConfig,
    /// The agent's own entry in the gossip pool.
    pub member: Option<Member>,
    /// Runtime stats by subsystem, such as `raft`.
    #[serde(default)]
    pub stats: BTreeMap<String, BTreeMap<String, String>>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct SelfConfig {
    pub node_name: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub server: bool,
    #[serde(default)]
    pub version: String,
}

/// The agent's effective config, including defaults.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DebugConfig {
    /// `None` if this version of Consul does not report it.
    #[serde(rename = "ACLsEnabled")]
    pub acls_enabled: Option<bool>,
    /// `gossip_lan.suspicion_mult`.
    #[serde(rename = "GossipLANSuspicionMult")]
    pub suspicion_mult: Option<u32>,
    pub leave_on_term: bool,
    pub skip_leave_on_int: bool,
    /// The bind address of the server RPC port, such as `tcp://0.0.0.0:8300`.
    #[serde(rename = "RPCBindAddr")]
    pub rpc_bind_addr: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RaftConfiguration {
    pub servers: Vec<RaftServer>,
}

/// The part of the Connect CA's roots response that contains the cluster ID.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CaRoots {
    trust_domain: String,
}

/// The response to `Status.RaftStats`. The default value means that nothing is known.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RaftStats {
    last_term: u64,
    last_index: u64,
    /// A Go duration such as `12.5ms` or `1m3s`, or `never`. `0` on the leader.
    last_contact: String,
}

impl RaftStats {
    /// The term and index of the last log entry. `None` (unknown) if the log is empty. After a
    /// `peers.json` recovery, a server has data, but only in a snapshot.
    pub fn last_log_position(&self) -> Option<LogPosition> {
        known_position((self.last_term, self.last_index))
    }

    /// Whether the server has had no contact with a peer since it started. Until it does, even
    /// stale reads block waiting for a leader (`canServeReadRequest` in Consul 1.22.6).
    pub fn has_had_no_contact(&self) -> bool {
        self.last_contact == "never"
    }

    /// Whether the server is a follower that heard from a leader or voted within the last second.
    pub fn has_fresh_contact(&self) -> bool {
        // Go only formats a duration with these units if it is under a second.
        ["ms", "µs", "ns"]
            .iter()
            .any(|unit| self.last_contact.ends_with(unit))
    }
}

/// `None` for index 0, which Raft reports for an empty log even if the server has a snapshot.
pub fn known_position(position: LogPosition) -> Option<LogPosition> {
    (position.1 > 0).then_some(position)
}

impl TryFrom<String> for Leader {
    type Error = AddrParseError;

    fn try_from(text: String) -> Result<Self, AddrParseError> {
        Ok(Self((!text.is_empty()).then(|| text.parse()).transpose()?))
    }
}

impl TryFrom<Vec<String>> for Peers {
    type Error = AddrParseError;

    fn try_from(peers: Vec<String>) -> Result<Self, AddrParseError> {
        let addresses = peers.iter().map(|peer| peer.parse());
        addresses.collect::<Result<_, _>>().map(Self)
    }
}

impl CaRoots {
    /// The cluster ID, which is the first label of the trust domain.
    pub fn cluster_id(&self) -> String {
        self.trust_domain.split('.').take(1).collect()
    }
}

impl Member {
    pub fn ip(&self) -> Option<IpAddr> {
        self.addr.parse().ok()
    }

    pub fn gossip_address(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.ip()?, self.port))
    }

    pub fn is_alive(&self) -> bool {
        self.status == 1
    }

    pub fn is_leaving(&self) -> bool {
        self.status == 2
    }

    /// Whether the member has left or is leaving.
    pub fn has_left(&self) -> bool {
        matches!(self.status, 2 | 3)
    }
}

impl RaftServer {
    pub fn socket(&self) -> Option<SocketAddr> {
        self.address.parse().ok()
    }

    pub fn ip(&self) -> Option<IpAddr> {
        self.socket().map(|address| address.ip())
    }

    /// Whether Consul cannot resolve the server's name, because it is not a gossip member.
    pub fn is_nameless(&self) -> bool {
        self.node == UNKNOWN_NAME
    }

    pub fn forget_name(&mut self) {
        UNKNOWN_NAME.clone_into(&mut self.node);
    }
}

impl AgentSelf {
    /// Whether the agent is configured to leave the cluster when it receives `signal`.
    pub fn leaves_on(&self, signal: Signal) -> bool {
        match signal {
            Signal::SIGINT => !self.debug_config.skip_leave_on_int,
            _ => self.debug_config.leave_on_term,
        }
    }

    /// Whether this server is the leader.
    pub fn is_leader(&self) -> bool {
        self.raft_stat("state") == Some("Leader")
    }

    /// The bind address of the server RPC port.
    pub fn rpc_bind_address(&self) -> Option<SocketAddr> {
        let address = &self.debug_config.rpc_bind_addr;
        address.trim_start_matches("tcp://").parse().ok()
    }

    /// Returns the numeric Raft stat named `key`, such as `last_log_index`.
    pub fn numeric_raft_stat(&self, key: &str) -> Option<u64> {
        self.raft_stat(key)?.parse().ok()
    }

    /// Like [`RaftStats::last_log_position`].
    pub fn last_log_position(&self) -> Option<LogPosition> {
        let term = self.numeric_raft_stat("last_log_term")?;
        known_position((term, self.numeric_raft_stat("last_log_index")?))
    }

    /// How many services are registered with this agent, including those that ACLs hide.
    pub fn service_count(&self) -> Option<u64> {
        self.stats.get("agent")?.get("services")?.parse().ok()
    }

    fn raft_stat(&self, key: &str) -> Option<&str> {
        self.stats.get("raft")?.get(key).map(String::as_str)
    }

    /// Whether the server is a Raft candidate. A candidate has no leader, regardless of
    /// `/v1/status/leader`: if a leader fails during a leadership transfer, the transfer's target
    /// may keep reporting the failed leader until an election succeeds (Consul 1.22.6).
    pub fn is_candidate(&self) -> bool {
        self.raft_stat("state") == Some("Candidate")
    }

    /// The agent's local copy of the Raft configuration, parsed from its stats, where it appears in
    /// Go's default format: `[{Suffrage:Voter ID:… Address:…} …]` (Consul 1.22.6). Unlike
    /// `/v1/operator/raft/configuration?stale`, this works before the agent's first contact with a
    /// leader.
    pub fn raft_peers(&self) -> Vec<RaftPeer> {
        let text = self.raft_stat("latest_configuration").unwrap_or_default();
        text.split('{').filter_map(parse_raft_peer).collect()
    }
}

/// Parses one server of a Raft configuration, such as `Suffrage:Voter ID:… Address:…}`.
fn parse_raft_peer(server: &str) -> Option<RaftPeer> {
    let field = |name: &str| {
        server
            .split([' ', '}'])
            .find_map(|word| word.strip_prefix(name))
    };
    let address = field("Address:")?.parse().ok()?;
    Some(RaftPeer {
        id: field("ID:")?.to_owned(),
        address,
        voter: field("Suffrage:")? == "Voter",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_log_position_is_unknown() {
        assert_eq!(known_position((0, 0)), None);
        assert_eq!(known_position((2, 7)), Some((2, 7)));
    }

    #[test]
    fn parses_raft_configuration_from_stats() {
        let text = "[{Suffrage:Voter ID:a-1 Address:10.0.0.1:8300} {Suffrage:Nonvoter ID:b-2 \
            Address:[fd00::2]:8300}]";
        let agent = |text: &str| AgentSelf {
            config: SelfConfig {
                version: String::new(),
                node_name: String::new(),
                node_id: String::new(),
                server: true,
            },
            debug_config: DebugConfig::default(),
            member: None,
            stats: BTreeMap::from([(
                "raft".into(),
                BTreeMap::from([("latest_configuration".into(), text.into())]),
            )]),
        };
        let peer = |id: &str, address: &str, voter| RaftPeer {
            id: id.into(),
            address: address.parse().unwrap(),
            voter,
        };
        let expected = [
            peer("a-1", "10.0.0.1:8300", true),
            peer("b-2", "[fd00::2]:8300", false),
        ];
        assert_eq!(agent(text).raft_peers(), expected);
        assert_eq!(agent("[]").raft_peers(), []);
    }
}
