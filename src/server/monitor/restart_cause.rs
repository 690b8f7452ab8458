//! Why convene itself restarts the agent.

use super::auto_repair::Repair;
use convene_report::Reason;
use std::net::IpAddr;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RestartCause {
    #[error(
        "restarting the agent with the address {0}, since this server's own Service was created again"
    )]
    AddressChanged(IpAddr),
    #[error(
        "restarting the agent: it sees no leader, a minute after it joined servers that have one"
    )]
    ClientSeesNoLeader,
    #[error("restarting the agent: its gossip has ended, so it cannot join the servers again")]
    GossipEnded,
    #[error(
        "restarting the agent: it has reached no leader for a minute, although the other servers \
         have a leader and a quorum"
    )]
    ServerMissesLeader,
    #[error(
        "restarting the agent: it has stored nothing since its volume was full, although there is \
         space again"
    )]
    VolumeHasSpace,
    #[error(
        "restarting the agent: only after an election does Consul send its log to all servers again"
    )]
    ReplicationStuck,
    #[error(
        "killed the agent, so that the other servers elect a leader: its disk has hung for {0} s. \
         The agent starts again when the disk answers"
    )]
    DiskHangs(u64),
    #[error(
        "restarting the agent with bootstrap_expect {new}: the StatefulSet was scaled before a \
         cluster of {old} servers had formed"
    )]
    ExpectChanged { old: u32, new: u32 },
}

impl RestartCause {
    /// `None` for a restart that applies new config, which happens even without auto-repair.
    pub fn repair(self) -> Option<Repair> {
        match self {
            Self::AddressChanged(_) | Self::ExpectChanged { .. } => None,
            Self::ClientSeesNoLeader | Self::GossipEnded => Some(Repair::RestartClient),
            Self::ServerMissesLeader => Some(Repair::RestartForUntrackedLeader),
            Self::VolumeHasSpace => Some(Repair::RestartAfterFullVolume),
            Self::ReplicationStuck => Some(Repair::ReplaceStuckLeader),
            Self::DiskHangs(_) => Some(Repair::KillHungLeader),
        }
    }

    pub fn reason(self) -> Reason {
        match self {
            Self::AddressChanged(_) => Reason::AddressChanged,
            Self::ExpectChanged { .. } => Reason::ExpectChanged,
            _ => Reason::AgentRestarted,
        }
    }
}
