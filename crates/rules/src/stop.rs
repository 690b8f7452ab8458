//! Decides when a server may stop, and whether it leaves the cluster first.
//!
//! ```text
//!                       SIGTERM, preStop hook, or a new Service address
//!                                              │
//!                              find the cause, and select a mode
//!              ┌───────────────────────────────┼───────────────────────────────┐
//!            Leave                          Restart                           Stop
//!              │                               │                               │
//!     transfer leadership                      │                               │
//!              │                               │                               │
//! let scaled-down servers leave    let scaled-down servers leave               │
//!              │                               │                               │
//!    take the restart lock           take the restart lock                     │
//!              │                               │                               │
//!              ├──────── CancelLeave ─────────►│                               │
//!              │                               │                               │
//!   wait until the remaining         wait until the others                     │
//!   voters would have a quorum       have a quorum                             │
//!              │                               │                               │
//!              ├─── unsafe, or all stop ──────►│◄──────────────────────────────┘
//!              ▼                               ▼
//!     the server leaves            the server keeps its vote
//! ```
//!
//! The [`plan`] derives the mode from the [`cause`]. [`progress::ShutdownProgress::advance`] then
//! applies the first matching rule of that mode to each observation, until it reaches a
//! [`Verdict`]. The mode `Stop` never waits, so it has no rules. In the other two modes, a leader
//! that is [restoring a snapshot](restore) neither transfers leadership nor stops while there is
//! time to wait.
//!
//! # Restart: the server keeps its vote
//!
//! | situation | step |
//! |---|---|
//! | The servers are being uninstalled, or the agent is not running or never joined a cluster. | Stop. |
//! | The cluster [cannot commit](stall) even with this server. | Skip all the waits below. |
//! | This server is the leader, and its per-Pod Service has a new address. | Transfer leadership first. |
//! | Several per-Pod Services have new addresses, including this one, so no majority is reachable. | Stop after 2 s. No server can become ready until the others have restarted too. |
//! | A scaled-down server needs this server's vote to leave. | Wait for up to half of the grace period, or for 5 s if convene cannot determine whether such a server exists. Meanwhile, remove such a server if it is not running. |
//! | Another server holds the restart lock. | Wait, and take the lock over after half of the grace period. Continue without it after 10 s without a leader, or when the Kubernetes API keeps failing. |
//! | There are at least three voters, and the others are not a caught-up majority. | Wait. A blocked leader still counts as a leader, but not toward that majority. |
//! | A lagging voter broke that majority, and recovered less than 3 s ago. | Keep waiting. |
//! | The wait for that majority times out: near the end of the grace period, after 10 s without a leader, or after 10 s in which the local agent is frozen or cannot be queried. Outside Kubernetes it times out after 2 s, unless a server is joining. | Stop as in the last row, with a warning. |
//! | This server had to wait for that majority. | Request the lock again, because another server may have taken it over. |
//! | Otherwise. | Transfer leadership, remove the Pod from its per-Pod Service, [withdraw](withdrawal) the server from the clients, and stop. |
//!
//! # Leave: the server is removed from the Raft configuration
//!
//! | | situation | step |
//! |---|---|---|
//! | | The Raft peers are unknown. | Wait while there is time. |
//! | | This server is scaled down, and has the only vote. | Join the remaining servers as they return, until 15 s remain or the StatefulSet shuts down. |
//! | | All other servers have left. | Wait up to 9 s for them to exit, and keep the vote. |
//! | * | The cluster cannot commit even with this server. | Keep the vote, and report a failure. |
//! | * | convene lacks permission to read the StatefulSet. | See "The first ordinal" below. |
//! | | This server is the leader. | Transfer leadership to a lower ordinal. |
//! | | Services may still route requests to this Pod. | Wait. |
//! | * | A scaled-down server needs this server's vote to leave. | Wait, as in a restart. If all other voters are scaled down, wait until 5 s remain, and keep the vote. |
//! | * | The Pods of all other servers are terminating too. | Keep the vote. |
//! | | This server does not hold the restart lock. | Request it as above, until 15 s remain. |
//! | * | Another server still holds the restart lock after that. | Cancel the leave. |
//! | | The whole StatefulSet is shutting down, and so are the external voters. | Keep the vote. |
//! | | The remaining voters would have no quorum. | Wait, and remove scaled-down servers that are not running. Eventually keep the vote, and report a failure. |
//! | | Another server has joined but is not a voter yet, or a voter has just lagged. | Wait while there is time. |
//! | | This server is still the leader, and does not hold the lock. | Let the others leave first. |
//! | | Otherwise. | Leave. |
//!
//! The rules marked * apply only to a server that is expected to return. A server that cancels its
//! leave waits for a quorum without itself, as in a restart. Any other server that keeps its vote
//! stops immediately. Once the agent is leaving, [`removal`] decides when the leave is over.
//!
//! # The first ordinal
//!
//! When all servers shut down together, they must all keep their votes, or a single disk would hold
//! the whole cluster. In a scale-down, however, the terminating servers must leave. A server that
//! lacks permission to read its StatefulSet tells the two apart by watching the first ordinal,
//! usually Pod 0, which no scale-down removes. With at least three voters:
//!
//! | this server | step |
//! |---|---|
//! | has the first ordinal | Wait for leaves in progress, transfer leadership, and cancel the leave. Stop immediately if a terminating leader has just handed over to it. |
//! | finds the first ordinal down | Keep the vote, and stop. If this server kept running, the cluster would keep a leader, whose autopilot would remove the first ordinal. |
//! | finds the first ordinal running for 5 s, or until 7 s remain | Continue with the rules above, and so leave. If the cluster had no voter to spare, watch for another 3 s after it recovers. |
//!
//! # Concurrent leaves
//!
//! Without the restart lock, several servers can leave at the same time. That is safe as long as
//! the leader stays, because only the leader can remove a server. But Consul lets a leaving leader
//! pick any successor, even one that is leaving too. So the leader first transfers leadership to a
//! lower ordinal, which a scale-down keeps. If that fails, the leader leaves last.
//!
//! # Limits without a Role
//!
//! - Servers that shut down more than 3 s apart look like a scale-down, so the earlier ones leave.
//! - If the first ordinal shuts down together with another of three servers, writes pause until one
//!   is back.
//! - Finding the first ordinal needs node names that contain the Pod's name, with the same text
//!   around it on every server. Every server leaves if a Raft peer is not a Pod of this
//!   StatefulSet.
//! - With ACLs and no token, a first ordinal that shuts down 3 to 4 s after another server may not
//!   notice that server's leave. The cluster then has no quorum until the first ordinal returns.

pub mod cause;
pub mod next_leader;
pub mod observation;
pub mod plan;
pub mod progress;
pub mod removal;
pub mod restore;
pub mod revert;
pub mod siblings;
pub mod stall;
pub mod timing;
pub mod wait;
pub mod withdrawal;

pub use next_leader::NextLeader;

/// What a shutdown does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownStep {
    Wait(WaitReason),
    TransferLeadership(NextLeader),
    TakeLock,
    /// Wait, and stay the leader for now, so that other servers can be removed.
    WaitForOthersToLeave,
    /// Observe again. The shutdown continues as a restart.
    CancelLeave(CancelReason),
    Finish(Verdict),
}

/// What a shutdown waits for. The variant names are logged as `waiting_for`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitReason {
    Quorum,
    RestartLock,
    Promotion,
    OtherLeave,
    RemainingServer,
    Restore,
    RaftPeers,
    ExternalVoters,
    ServiceDrain,
    FirstOrdinal,
}

/// Why a server that was going to leave restarts instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CancelReason {
    /// This server has the first ordinal, and lacks permission to read its StatefulSet.
    FirstOrdinal,
    /// Another server did not release the restart lock in time.
    LockHeld,
}

/// The outcome of the rules. The agent stops in either case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The server is removed from the Raft configuration, which shrinks the quorum.
    Leave,
    /// The server remains a voter while it is down.
    KeepVote(KeepVoteReason),
}

/// Why a server stops without leaving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepVoteReason {
    // The server restarts.
    /// The others have a quorum without this server.
    RestartIsSafe,
    /// Several per-Pod Services have new addresses, so waiting cannot give the others a quorum.
    AddressesChanged,
    /// The wait for a quorum without this server timed out.
    QuorumUnconfirmed,
    /// The agent is not running, or has never joined a cluster.
    NotInCluster,

    // The whole cluster is shutting down, or may be.
    /// All other servers have left, or are scaled down.
    LastServer,
    /// The Pods of all other servers are terminating too.
    AllTerminating,
    /// The voters outside this StatefulSet are shutting down too.
    ExternalVotersTerminating,
    /// This server has the first ordinal, and a terminating leader has handed over to it.
    LeaderTerminating,
    /// The server with the first ordinal is down.
    FirstOrdinalDown,

    // The server should have left, so the shutdown reports a failure.
    /// The remaining voters would have no quorum.
    LeaveIsUnsafe,
    /// The grace period ran out, although the remaining voters would have a quorum.
    OutOfTime,
}

#[cfg(test)]
mod tests;
