//! What Consul's two log stores, [`wal`](super::wal) and [`bolt`](super::bolt), have in common.

use crate::LogPosition;

/// The maximum plausible size of an entry or page. A larger size indicates corruption.
pub const MAX_SIZE: usize = 256 << 20;

/// A Raft log entry from either log store.
pub struct LogEntry<'a> {
    pub index: u64,
    pub term: u64,
    pub kind: u64,
    pub data: &'a [u8],
    pub extensions: &'a [u8],
}

impl LogEntry<'_> {
    pub fn position(&self) -> LogPosition {
        (self.term, self.index)
    }
}
