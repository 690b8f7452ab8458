//! The answers of Consul's HTTP API. Each type has only the fields that convene reads.

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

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
    /// The name of any gossip member at the server's address, even of one that has left.
    /// `(unknown)` if there is none.
    pub node: String,
    /// Address and server port.
    pub address: String,
    pub leader: bool,
    pub voter: bool,
}

/// A server in an agent's own copy of the Raft configuration. The agent reports this copy even
/// without a leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftPeer {
    pub id: String,
    pub address: SocketAddr,
    pub voter: bool,
}

/// What an agent says about itself (`/v1/agent/self`).
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AgentSelf {
    pub config: SelfConfig,
    #[serde(default)]
    pub debug_config: DebugConfig,
    /// The agent as a member of the gossip pool.
    pub member: Option<Member>,
    /// Counters by subsystem.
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
}

/// The settings with which the agent runs, defaults included.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DebugConfig {
    /// `None` if this version of Consul does not tell.
    #[serde(rename = "ACLsEnabled")]
    pub acls_enabled: Option<bool>,
    pub leave_on_term: bool,
    pub skip_leave_on_int: bool,
    /// Where the agent listens for other servers, such as `tcp://0.0.0.0:8300`.
    #[serde(rename = "RPCBindAddr")]
    pub rpc_bind_addr: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RaftConfiguration {
    pub servers: Vec<RaftServer>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CaRoots {
    pub trust_domain: String,
}

impl Member {
    pub fn ip(&self) -> Option<IpAddr> {
        self.addr.parse().ok()
    }

    pub fn is_alive(&self) -> bool {
        self.status == 1
    }

    /// Whether the member has left, or has begun to leave.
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

    /// Whether the server's name is unknown, since the server is not a gossip member.
    pub fn is_nameless(&self) -> bool {
        self.node == "(unknown)"
    }
}

impl AgentSelf {
    /// Whether the agent leaves the cluster by itself on this signal.
    pub fn leaves_on(&self, signal: Signal) -> bool {
        match signal {
            Signal::SIGINT => !self.debug_config.skip_leave_on_int,
            _ => self.debug_config.leave_on_term,
        }
    }

    /// Whether this server is the leader.
    pub fn leads(&self) -> bool {
        self.raft_text("state") == Some("Leader")
    }

    /// The address at which the agent listens for other servers.
    pub fn server_socket(&self) -> Option<SocketAddr> {
        let address = &self.debug_config.rpc_bind_addr;
        address.trim_start_matches("tcp://").parse().ok()
    }

    pub fn raft(&self, key: &str) -> Option<u64> {
        self.raft_text(key)?.parse().ok()
    }

    fn raft_text(&self, key: &str) -> Option<&str> {
        self.stats.get("raft")?.get(key).map(String::as_str)
    }

    /// Whether the server asks for votes. It has no leader then, whatever `/v1/status/leader` says:
    /// if a leader fails while it transfers leadership, its successor can go on naming it until an
    /// election succeeds (1.22.6).
    pub fn is_candidate(&self) -> bool {
        self.raft_text("state") == Some("Candidate")
    }

    /// The agent's own copy of the Raft configuration. It is among the counters, as a text that Go
    /// prints: `[{Suffrage:Voter ID:… Address:…} …]` (1.22.6). Unlike
    /// `/v1/operator/raft/configuration?stale`, it is there even before the agent has seen a
    /// leader.
    pub fn raft_peers(&self) -> Vec<RaftPeer> {
        let text = self.raft_text("latest_configuration").unwrap_or_default();
        text.split('{').filter_map(parse_raft_peer).collect()
    }
}

/// Reads one server of a Raft configuration, such as `Suffrage:Voter ID:… Address:…}`.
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
    fn an_agent_tells_its_raft_configuration_without_a_leader() {
        let text = "[{Suffrage:Voter ID:a-1 Address:10.0.0.1:8300} {Suffrage:Nonvoter ID:b-2 \
            Address:[fd00::2]:8300}]";
        let agent = |text: &str| AgentSelf {
            config: SelfConfig {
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
