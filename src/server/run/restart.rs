//! Why convene itself restarts the agent.

use convene_report::Reason;
use std::fmt;
use std::net::IpAddr;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Restart {
    /// This server's own Service has this new address. Only a new start can advertise it.
    AddressChanged(IpAddr),
    /// A client has joined servers that see a leader, but sees none itself.
    NoLeader { waited_s: u64 },
    /// A client cannot join any more.
    GossipEnded,
    /// The StatefulSet was scaled before a cluster had formed.
    ExpectChanged { old: u32, new: u32 },
}

impl Restart {
    pub(super) fn reason(self) -> Reason {
        match self {
            Self::AddressChanged(_) => Reason::AddressChanged,
            Self::NoLeader { .. } | Self::GossipEnded => Reason::AgentRestarted,
            Self::ExpectChanged { .. } => Reason::ExpectChanged,
        }
    }
}

impl fmt::Display for Restart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddressChanged(ip) => write!(
                f,
                "restarting the agent with the address {ip}, since this server's own Service was \
                 created again"
            ),
            Self::NoLeader { waited_s } => write!(
                f,
                "restarting the agent: it has seen no leader for {waited_s} s, although it has \
                 joined servers that see a leader"
            ),
            Self::GossipEnded => f.write_str(
                "restarting the agent: its gossip has ended, so it cannot join the servers again",
            ),
            Self::ExpectChanged { old, new } => write!(
                f,
                "restarting the agent with bootstrap_expect {new}: the StatefulSet was scaled \
                 before a cluster of {old} servers had formed"
            ),
        }
    }
}
