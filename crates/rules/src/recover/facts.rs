//! The input of the recovery preconditions: the state of this server and of its peers.

use crate::discovery::Discovery;
use convene_consul::{LogPosition, RaftPeer};
use std::net::SocketAddr;

#[derive(Debug, Default)]
pub struct RecoveryFacts {
    pub this_server: ThisServer,
    /// The leader that the local agent reports.
    pub leader: Option<SocketAddr>,
    /// The result of querying the leader that a peer reports.
    pub other_leader: OtherLeader,
    /// Whether this server has ever been ready in a cluster.
    pub was_in_cluster: bool,
    /// The other servers in the Raft configuration, plus any that joined while this server was
    /// down.
    pub others: Vec<OtherServer>,
    pub discovery: Discovery,
}

/// The status of a leader that a peer reports. That leader may have failed seconds ago, so it
/// counts as confirmed only if it responds itself.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum OtherLeader {
    #[default]
    Unconfirmed,
    /// It leads the cluster that this server's data belongs to.
    OfThisCluster,
    /// It leads a cluster that is not known to be this server's.
    OfAnotherCluster,
}

#[derive(Debug, Default)]
pub struct ThisServer {
    pub node_id: String,
    /// Whether the agent is running.
    pub is_running: bool,
    /// The last log term and index. `None` if the agent does not report them.
    pub last_log: Option<LogPosition>,
    /// This server's copy of the Raft configuration, including itself. Empty if it never joined a
    /// cluster.
    pub raft_peers: Vec<RaftPeer>,
    /// The Connect CA's cluster ID, which is unrelated to the ID in the cluster marker.
    pub cluster_id: Option<String>,
}

/// Another server in the cluster. `name` is its Pod name, or its address if the name is unknown.
#[derive(Debug)]
pub struct OtherServer {
    pub name: String,
    /// The node ID. For a server that joined while this server was down, the ID is empty if that
    /// server responds, and otherwise its PVC's UID.
    pub id: String,
    pub voter: bool,
    pub data: DataStatus,
}

/// Whether another server still has its data.
#[derive(Debug, Clone)]
pub enum DataStatus {
    /// The server responds and has its data. Holds its last log term and index, if known.
    Intact(Option<LogPosition>),
    /// The data is permanently lost: the PVC was deleted, or the volume is empty.
    Lost,
    /// The user declared the data lost, but this PVC still exists.
    DeclaredLost { claim: String },
    /// The server may still have data, but that cannot be verified. Holds the explanation.
    Unverified(String),
}

impl OtherServer {
    pub fn is_intact(&self) -> bool {
        matches!(self.data, DataStatus::Intact(_))
    }
}
