//! Reads and records the evidence that the volume has the data of [another
//! cluster](convene_rules::start::other_cluster).

use crate::volume::{DataDir, OTHER_CLUSTER};
use convene_consul::RaftPeer;
use convene_consul::raft_files::RaftFiles;
use convene_report::{Reason, error_chain};
use convene_rules::start::StartFacts;
use convene_rules::start::other_cluster::{finding, needs_stored_peers};
use tracing::warn;

/// Returns the finding of an earlier comparison. An unreadable record still counts.
pub(super) fn read_record(data: &DataDir) -> Option<String> {
    match data.read(OTHER_CLUSTER) {
        Ok(record) => record,
        Err(error) => matches!(data.exists(OTHER_CLUSTER), Ok(true)).then(|| error_chain(&error)),
    }
}

/// Compares the volume's cluster with those of the discovered leaders, during one wait.
#[derive(Default)]
pub(super) struct ClusterComparison {
    /// Read at most once, because that takes a scan of the log.
    stored_peers: Option<Vec<RaftPeer>>,
    has_reported_write_error: bool,
}

impl ClusterComparison {
    /// Adds the volume's Raft peers to `facts` if they are needed, and records a finding.
    pub(super) fn update(&mut self, data: &DataDir, facts: &mut StartFacts<'_>) {
        if !needs_stored_peers(facts) {
            return;
        }
        let stored_peers = self.stored_peers.get_or_insert_with(|| read_peers(data));
        facts.stored_peers.clone_from(stored_peers);
        if let Some(finding) = finding(facts)
            && let Err(error) = data.write(OTHER_CLUSTER, &finding)
            && !std::mem::replace(&mut self.has_reported_write_error, true)
        {
            warn!(
                reason = %Reason::VolumeNotWritable,
                "this server waits only while the other cluster has a leader: {}", error_chain(&error)
            );
        }
    }
}

fn read_peers(data: &DataDir) -> Vec<RaftPeer> {
    data.read_raft(RaftFiles::read_peers)
        .unwrap_or_else(|error| {
            warn!(
                reason = %Reason::DataDirUnusable,
                "skipping the check for another cluster's data: {}", error_chain(&error)
            );
            Vec::new()
        })
}
