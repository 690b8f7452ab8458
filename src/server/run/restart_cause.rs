//! Why convene itself restarts the agent.

use convene_report::Reason;
use std::fmt;
use std::net::IpAddr;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestartCause {
    /// This server's own Service has this new address. Only a new start can advertise it.
    AddressChanged(IpAddr),
    /// A client has joined servers that see a leader, but sees none itself.
    ClientSeesNoLeader { waited_s: u64 },
    /// A client cannot join any more.
    GossipEnded,
    /// A server cannot pass requests on to the leader that the others have.
    ServerMissesLeader { waited_s: u64 },
    /// A server has stored nothing since its volume was full.
    VolumeHasSpace,
    /// A leader sends nothing to a follower, and could not transfer leadership.
    ReplicationStuck,
    /// A leader stores nothing, and cannot transfer leadership: that needs its disk too.
    DiskHangs { waited_s: u64 },
    /// The StatefulSet was scaled before a cluster had formed.
    ExpectChanged { old: u32, new: u32 },
}

impl RestartCause {
    pub(super) fn reason(self) -> Reason {
        match self {
            Self::AddressChanged(_) => Reason::AddressChanged,
            Self::ClientSeesNoLeader { .. }
            | Self::GossipEnded
            | Self::ServerMissesLeader { .. }
            | Self::DiskHangs { .. }
            | Self::ReplicationStuck
            | Self::VolumeHasSpace => Reason::AgentRestarted,
            Self::ExpectChanged { .. } => Reason::ExpectChanged,
        }
    }
}

impl fmt::Display for RestartCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddressChanged(ip) => write!(
                f,
                "restarting the agent with the address {ip}, since this server's own Service was \
                 created again"
            ),
            Self::ClientSeesNoLeader { waited_s } => write!(
                f,
                "restarting the agent: it has seen no leader for {waited_s} s, although it has \
                 joined servers that see a leader"
            ),
            Self::GossipEnded => f.write_str(
                "restarting the agent: its gossip has ended, so it cannot join the servers again",
            ),
            Self::ServerMissesLeader { waited_s } => write!(
                f,
                "restarting the agent: it has reached no leader for {waited_s} s, although the other \
                 servers have a leader and a quorum"
            ),
            Self::VolumeHasSpace => f.write_str(
                "restarting the agent: it has stored nothing since its volume was full, although \
                 there is space again",
            ),
            Self::ReplicationStuck => f.write_str(
                "restarting the agent: only after an election does Consul send its log to all \
                 servers again",
            ),
            Self::DiskHangs { waited_s } => write!(
                f,
                "killed the agent, so that the other servers elect a leader: its disk has hung for \
                 {waited_s} s. The agent starts again when the disk answers"
            ),
            Self::ExpectChanged { old, new } => write!(
                f,
                "restarting the agent with bootstrap_expect {new}: the StatefulSet was scaled \
                 before a cluster of {old} servers had formed"
            ),
        }
    }
}
