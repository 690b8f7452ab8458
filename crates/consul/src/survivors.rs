//! Rules for recovering from an outage: which servers have lost their data, which belong to the
//! same cluster, and which has the newest log. `convene recover` and `convene rescue` share these
//! rules so that both choose the same server.

use crate::LogPosition;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The state of the volume that held a server's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldVolume {
    /// The volume was deleted, and no agent has used its replacement.
    Deleted,
    /// The volume is mounted, so the data that the server reports is all there is.
    Mounted,
    /// The volume may hold more data than the server reports, for example if it is not mounted.
    Unknown,
}

/// Whether a server's data is permanently lost. `is_empty` means that the server reports no data,
/// and `is_declared_lost` that the operator has explicitly listed it as lost.
pub fn is_lost(volume: OldVolume, is_empty: bool, is_declared_lost: bool) -> bool {
    is_declared_lost || volume == OldVolume::Deleted || volume == OldVolume::Mounted && is_empty
}

/// Returns the warning about a lost voter that a recovery cannot fence.
pub fn not_fenced_warning(voter: &str) -> String {
    format!(
        "NotFenced: {voter} is not a known Pod of this StatefulSet, so it can still start with its \
         old data and help elect a second leader. Keep it stopped until you have emptied its data \
         directory"
    )
}

/// The evidence of which cluster a server's data belongs to.
pub struct Membership<'a> {
    /// `None` if Connect is disabled, because only the Connect CA has a cluster ID.
    pub cluster_id: Option<&'a str>,
    /// The node IDs in the server's Raft configuration. Empty if unknown.
    pub node_ids: BTreeSet<&'a str>,
}

impl Membership<'_> {
    /// Whether both servers' data belongs to the same cluster. `None` if unknown.
    pub fn is_same_cluster(&self, other: &Self) -> Option<bool> {
        if let Some((own_id, other_id)) = self.cluster_id.zip(other.cluster_id) {
            return Some(own_id == other_id);
        }
        let both_have_node_ids = !self.node_ids.is_empty() && !other.node_ids.is_empty();
        both_have_node_ids.then(|| !self.node_ids.is_disjoint(&other.node_ids))
    }
}

/// Returns the server with the most up-to-date log: highest term, then highest index. Ties go to
/// the lowest node ID, so that two operators never recover different servers. Returns `None` if
/// there are several servers and any log is unknown.
///
/// All servers must belong to the same cluster. `log` returns a server's last log position and node
/// ID.
pub fn newest<T: Copy, Id: Ord>(
    servers: &[T],
    log: impl Fn(T) -> (Option<LogPosition>, Id),
) -> Option<T> {
    if servers.len() > 1 && servers.iter().any(|server| log(*server).0.is_none()) {
        return None;
    }
    servers.iter().copied().max_by_key(|server| {
        let (position, id) = log(*server);
        (position, Reverse(id))
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn newest_orders_by_term_then_index_then_lowest_id() {
        for (logs, expected) in [
            (vec![(Some((2, 9)), "a"), (Some((3, 1)), "b")], Some("b")),
            (vec![(Some((2, 9)), "b"), (Some((2, 8)), "a")], Some("b")),
            (vec![(Some((2, 9)), "a"), (Some((2, 9)), "b")], Some("a")),
            (vec![(Some((2, 9)), "b"), (Some((2, 9)), "a")], Some("a")),
            (vec![(Some((2, 9)), "a"), (None, "b")], None),
            (vec![(None, "a")], Some("a")),
            (vec![], None),
        ] {
            let newest = super::newest(&logs, |log| log);
            assert_eq!(newest.map(|(_, id)| id), expected, "{logs:?}");
        }
    }
}
