//! The reasons for which the monitor restarts the agent.

use super::auto_repair::Repair;
use convene_report::Reason;
use std::net::IpAddr;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RestartCause {
    #[error("restarting the agent with the address {0}: its per-Pod Service was recreated")]
    AddressChanged(IpAddr),
    #[error("restarting the agent: it has no leader a minute after joining servers that have one")]
    ClientDisconnected,
    #[error("restarting the agent: its gossip has shut down, so it cannot rejoin the servers")]
    GossipShutDown,
    #[error(
        "restarting the agent: it has been unable to forward requests to the leader for a minute, \
         although the other servers have a leader and a quorum"
    )]
    /// Consul has dropped a live leader from the internal table in which it looks up servers to
    /// forward requests to (hashicorp/consul#23533).
    LeaderUntracked,
    #[error(
        "restarting the agent: its Raft log has been stalled since the volume was full, although \
         there is space again"
    )]
    /// The write-ahead log (WAL) could not create its next segment on a full volume. The last
    /// segment is already sealed, so all writes fail until the agent restarts.
    LogSealed,
    #[error(
        "restarting the agent: replication to a follower is stuck, and only an election resumes it"
    )]
    ReplicationStuck,
    /// Holds the number of seconds for which the fsync has been pending.
    #[error(
        "killed the agent so that the other servers elect a leader: its disk has been hung for \
         {0} s. The agent starts again when the disk responds"
    )]
    DiskHung(u64),
    #[error(
        "restarting the agent with bootstrap_expect {new}: the StatefulSet was scaled before a \
         cluster of {old} servers had formed"
    )]
    ExpectChanged { old: u32, new: u32 },
}

impl RestartCause {
    /// The auto-repair action that this restart counts as. `None` for a restart that applies new
    /// config, which happens even without auto-repair.
    pub fn repair(self) -> Option<Repair> {
        match self {
            Self::AddressChanged(_) | Self::ExpectChanged { .. } => None,
            Self::ClientDisconnected | Self::GossipShutDown => Some(Repair::RestartClient),
            Self::LeaderUntracked => Some(Repair::RestartForUntrackedLeader),
            Self::LogSealed => Some(Repair::RestartAfterFullVolume),
            Self::ReplicationStuck => Some(Repair::ReplaceStuckLeader),
            Self::DiskHung(_) => Some(Repair::KillHungLeader),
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
