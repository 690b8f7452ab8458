//! Decides whether a server must start without its newest snapshot.
//!
//! A leader saves a restored snapshot, at its own term and at an index beyond its log, before it
//! loads the snapshot or tells its followers. If it is killed in between, its next start loads that
//! snapshot, although the cluster has continued with the old data. The server then serves the
//! backup's data on its own, or, with a WAL, cannot append to its log. A follower that is killed
//! while it installs the leader's snapshot leaves the same files. In both cases the log is intact,
//! so the server can start without that snapshot, and keeps its vote.
//!
//! A recovery builds a snapshot of the whole log before it writes `peers.json`. If the recovery is
//! interrupted or cancelled, that snapshot can remain. The server would then serve the uncommitted
//! writes in it, which its peers lack. If Consul applies the recovery instead, it writes a newer
//! snapshot of its own, and empties the log.
//!
//! The snapshot must stay:
//!
//! - after a completed restore, snapshot installation or recovery. A WAL then has no entry up to
//!   the snapshot's index. BoltDB keeps its old entries, but continues after the snapshot.
//! - unless the previous snapshot and the log are intact and together hold all data.
//! - while `peers.json` exists, or while another agent uses the volume.
//!
//! A follower with BoltDB may have acknowledged a snapshot that no entry follows yet. It can still
//! start without it: the leader's snapshot holds only committed entries, and a restore succeeds only
//! once the next entry is committed.
//!
//! `convene init` does not run again for a restarted container, so it finds a conflict only in the
//! next Pod.

use convene_consul::LogPosition;
use std::ops::RangeInclusive;

/// Evidence that a snapshot is not part of the server's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conflict {
    /// The log ends below the snapshot, so the server has acknowledged no entry that follows it.
    LogEndsEarlier,
    /// The snapshot covers the index of an entry from a later term, which it cannot contain.
    LaterTerm,
    /// A recovery built the snapshot, but has no `peers.json`, and the log was never emptied.
    AbandonedRecovery,
}

/// Compares a snapshot with `entry`, the last log entry up to the snapshot's index, and with the
/// log's `last_index`. Terms never decrease within a log, so no earlier entry needs to be checked.
pub fn conflict(snapshot: LogPosition, entry: LogPosition, last_index: u64) -> Option<Conflict> {
    let ((snapshot_term, snapshot_index), (entry_term, _)) = (snapshot, entry);
    if entry_term > snapshot_term {
        Some(Conflict::LaterTerm)
    } else {
        (last_index < snapshot_index).then_some(Conflict::LogEndsEarlier)
    }
}

/// Whether a log with these indexes has every entry since the `previous` snapshot, or since the
/// cluster's start.
pub fn log_is_complete(log: &RangeInclusive<u64>, previous: Option<LogPosition>) -> bool {
    let (first, last) = (*log.start(), *log.end());
    first == 1
        || previous.is_some_and(|(_, index)| first <= index.saturating_add(1) && last >= index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Conflict::{LaterTerm, LogEndsEarlier};

    #[test]
    fn only_an_unannounced_or_superseded_snapshot_conflicts() {
        for (case, entry, last_index, expected) in [
            ("an ordinary snapshot", (3, 50), 50, None),
            ("a log that ends earlier", (3, 49), 49, Some(LogEndsEarlier)),
            ("a lagging follower", (2, 10), 10, Some(LogEndsEarlier)),
            ("a log that continues after a gap", (2, 10), 51, None),
            ("a new leader", (4, 50), 60, Some(LaterTerm)),
            ("new servers", (4, 9), 9, Some(LaterTerm)),
        ] {
            assert_eq!(conflict((3, 50), entry, last_index), expected, "{case}");
        }
    }

    #[test]
    fn log_must_continue_the_previous_snapshot_or_start_at_one() {
        for (log, previous_index, expected) in [
            (1..=40, None, true),
            (2..=40, None, false),
            (21..=40, Some(20), true),
            (22..=40, Some(20), false),
            (5..=20, Some(20), true),
            (5..=19, Some(20), false),
            (1..=19, Some(20), true),
        ] {
            let previous = previous_index.map(|index| (2, index));
            assert_eq!(log_is_complete(&log, previous), expected, "{log:?}");
        }
    }
}
