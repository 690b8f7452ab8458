//! What a `peers.json` recovery needs, and what it can lose.

pub mod memory;

use crate::Version;

/// The size of a WAL segment in bytes. Consul preallocates each segment (Consul 1.22.6).
pub const WAL_SEGMENT_SIZE: u64 = 64 << 20;
/// The name of an empty file in a snapshot's directory. It marks a snapshot that a recovery built
/// from a copy of the log. Such a snapshot may contain uncommitted entries, so it must be deleted
/// if the recovery is cancelled.
pub const RECOVERY_SNAPSHOT_FLAG_FILE: &str = "for-recovery";

/// Returns the free space, in bytes, that a `peers.json` recovery may need. Consul writes a full
/// snapshot, which is no larger than the log plus one snapshot, and then starts a new log.
/// `raft_size` is the size of the `raft` directory, including its snapshots.
pub fn space_for_recovery(raft_size: u64, snapshot_sizes: &[u64]) -> u64 {
    let log_size = raft_size.saturating_sub(snapshot_sizes.iter().sum());
    log_size + snapshot_sizes.iter().max().unwrap_or(&0) + WAL_SEGMENT_SIZE
}

/// Whether `free` bytes are enough to copy the `raft` directory and then recover the copy.
pub fn has_room_for_copy(free: u64, raft_size: u64, snapshot_sizes: &[u64]) -> bool {
    free >= raft_size + space_for_recovery(raft_size, snapshot_sizes)
}

/// Whether this Consul version drops log entries during a `peers.json` recovery. True for an
/// unknown version.
///
/// Since 1.22, applying an entry that needs a virtual IP queries the agent's own HTTP API for the
/// IP family, but the API is not up yet during recovery. Raft ignores the error and deletes the
/// log. Intentions, proxies and most config entries written since the last snapshot are then lost,
/// unless another process responds at the agent's `CONSUL_HTTP_ADDR`.
pub fn recovery_drops_entries(version: Option<Version>) -> bool {
    version.is_none_or(|version| version >= Version(1, 22, 0))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_versions_before_1_22_are_known_to_keep_all_entries() {
        for (version, expected) in [
            (Some("1.9.17"), false),
            (Some("1.21.5+ent"), false),
            (Some("1.22.0"), true),
            (Some("1.23.0-dev"), true),
            (Some("2.0.3"), true),
            (Some("latest"), true),
            (None, true),
        ] {
            let drops = super::recovery_drops_entries(version.and_then(super::Version::parse));
            assert_eq!(drops, expected, "{version:?}");
        }
    }
}
