//! What a shutdown observes in each round, as plain data.

use crate::view::{ClusterView, ServerAddrs};
use crate::volume::SnapshotFile;

/// The state of the cluster at one moment, with what Kubernetes and gossip add to it.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    pub cluster: ClusterView,
    pub siblings: Siblings,
    pub pending_leave: PendingLeave,
    /// The other Raft peers that a scale-down removes. `None` if that cannot be determined. Only a
    /// server that will return looks for them, until it requests the restart lock.
    pub scaled_down: Option<ServerAddrs>,
    /// Whether the servers are being uninstalled. Waiting for the other servers is then futile.
    pub is_uninstalled: bool,
    /// The voters that accept no connections. Probed only when the result could confirm a
    /// [stall](super::stall), in which the cluster cannot commit writes.
    pub down: ServerAddrs,
    /// The recent snapshots in this server's data directory.
    pub snapshots: Vec<SnapshotFile>,
    /// Whether Consul's temporary directory holds a snapshot that is being saved or restored.
    pub has_temp_snapshot: bool,
    /// The write counter of the volume's block device. `None` if the kernel has none.
    pub sectors_written: Option<u64>,
}

/// What is known about the other servers of this StatefulSet. The *first ordinal* is the
/// StatefulSet's lowest, usually Pod 0. No scale-down removes that Pod, so if it is down, all
/// servers may be stopping.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Siblings {
    /// There is no sign that all of them are shutting down.
    #[default]
    MayKeepRunning,
    /// The Kubernetes API reports that all their Pods are terminating. For a scaled-down server, that
    /// no Pod will return either.
    AllTerminating,
    /// Some respond at their Pod IPs, but not at their addresses in the Raft configuration.
    AddressesChanged,
    /// convene lacks permission to read the StatefulSet, and this server has the first ordinal.
    ThisIsFirst,
    /// convene lacks that permission, and the server with the first ordinal is running.
    FirstRunning,
    /// convene lacks that permission, and the server with the first ordinal is down.
    FirstDown,
}

/// Whether another server is about to be removed from the Raft configuration. A leaving server learns
/// this from WAN gossip, which shows a leave 5 s before the removal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PendingLeave {
    #[default]
    Unknown,
    Absent,
    InProgress,
}

/// The result of one attempt to take the restart lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockResult {
    Taken,
    HeldBy(String),
    /// There is no lock, or convene has no permission to take it.
    Skipped,
    /// The API server responded with 429.
    Throttled,
    /// The request failed for any other reason.
    Unknown,
}
