//! What is left after an outage: whose data is lost, whose is of the same cluster, and whose is the
//! newest. `convene recover` and `convene rescue` share these rules, so they choose alike.

use crate::rpc::LogEnd;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// What is known of the place where a server's data was.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// It was deleted, and no agent has used its replacement.
    Gone,
    /// It has nothing but what the server shows.
    Visible,
    /// It may have data that the server does not show.
    Doubtful,
}

/// `is_named`: a person says that the data is lost for ever.
pub fn is_lost(place: Place, is_empty: bool, is_named: bool) -> bool {
    is_named || place == Place::Gone || place == Place::Visible && is_empty
}

/// What shows to which cluster a server's data belongs.
pub struct Membership<'a> {
    /// Clusters without Connect have no ID.
    pub cluster_id: Option<&'a str>,
    /// The node IDs in the server's Raft configuration. Empty if they are unknown.
    pub node_ids: BTreeSet<&'a str>,
}

impl Membership<'_> {
    /// Whether both have data of the same cluster. `None` if that is unknown.
    pub fn is_same(&self, other: &Self) -> Option<bool> {
        if let Some((own, others)) = self.cluster_id.zip(other.cluster_id) {
            return Some(own == others);
        }
        let are_known = !self.node_ids.is_empty() && !other.node_ids.is_empty();
        are_known.then(|| !self.node_ids.is_disjoint(&other.node_ids))
    }
}

/// Returns the server with the newest log: the highest term, then the highest index. Of equal logs,
/// the lowest node ID counts, so that two people do not recover two servers. Returns `None` if a
/// log is unknown, unless there is only one server.
///
/// All servers must have data of the same cluster. `log` returns the end of a server's log, and its
/// node ID.
pub fn newest<T: Copy, Id: Ord>(
    servers: &[T],
    log: impl Fn(T) -> (Option<LogEnd>, Id),
) -> Option<T> {
    if servers.len() > 1 && servers.iter().any(|server| log(*server).0.is_none()) {
        return None;
    }
    servers.iter().copied().max_by_key(|server| {
        let (end, id) = log(*server);
        (end, Reverse(id))
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_term_counts_first_then_the_index_then_the_lowest_id() {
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
