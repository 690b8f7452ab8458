//! Rules for recovering from an outage: which servers have lost their data, which belong to the
//! same cluster, and which has the newest log. `convene recover` and `convene rescue` share these
//! rules so that both choose the same server.

use crate::rpc::LogPosition;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// The size of a WAL segment in bytes. Consul preallocates each segment (Consul 1.22.6).
pub const WAL_SEGMENT_SIZE: u64 = 64 << 20;
/// Serf's snapshot of known members, relative to the data directory.
pub const SERF_SNAPSHOT_FILE: &str = "serf/local.snapshot";
/// The name of an empty file in a snapshot's directory. It marks a snapshot that a recovery built
/// from a copy of the log. Such a snapshot may contain uncommitted entries, so it must be deleted
/// if the recovery is cancelled.
pub const RECOVERY_SNAPSHOT_FLAG_FILE: &str = "for-recovery";

/// The mount point of a container's cgroup.
pub const CGROUP: &str = "/sys/fs/cgroup";
/// The files in [`CGROUP`] that hold the memory limit and usage, for cgroup v2 and v1.
pub const MEMORY_FILES: [&str; 4] = [
    "memory.max",
    "memory.stat",
    "memory/memory.limit_in_bytes",
    "memory/memory.stat",
];
/// The baseline memory, in bytes, of the temporary agents that run a `peers.json` recovery on a
/// copy of the log.
const BASE_MEMORY: u64 = 64 << 20;
/// The memory, in bytes, that those temporary agents need per byte of Raft data.
const MEMORY_PER_DATA_BYTE: u64 = 6;

/// A container's memory limit and usage, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContainerMemory {
    pub limit: u64,
    /// Excludes the page cache, which the kernel can reclaim.
    pub used: u64,
}

impl ContainerMemory {
    /// Parses the concatenated contents of the existing [`MEMORY_FILES`]. Returns `None` if the
    /// container has no limit or the contents are invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let used = text.lines().find_map(|line| {
            line.strip_prefix("anon ")
                .or(line.strip_prefix("total_rss "))
        });
        Some(Self {
            limit: text.lines().next()?.parse().ok()?,
            used: used?.parse().ok()?,
        })
    }

    /// Whether there is enough free memory for temporary agents to recover a copy of `size` bytes
    /// of data.
    ///
    /// The agents are assumed to need a baseline plus the higher of two estimates: a multiple of
    /// `size`, and the container's current usage. The multiple is too low if the data consists of
    /// many small objects. The current usage is too low until the running agent has applied its
    /// log.
    pub fn has_memory_for_copy(self, size: u64) -> bool {
        let memory_for_data = size.saturating_mul(MEMORY_PER_DATA_BYTE).max(self.used);
        self.limit.saturating_sub(self.used) >= memory_for_data.saturating_add(BASE_MEMORY)
    }
}

/// The members in a Serf snapshot: each node name with every address that it has had.
pub type KnownMembers = BTreeMap<String, Vec<IpAddr>>;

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

/// Parses the contents of [`SERF_SNAPSHOT_FILE`].
pub fn parse_serf_snapshot(text: &str) -> KnownMembers {
    let mut members = KnownMembers::new();
    for line in text.lines() {
        if let ["alive:", name, address] = line.split(' ').collect::<Vec<_>>().as_slice()
            && let Ok(address) = address.parse::<SocketAddr>()
        {
            let addresses = members.entry((*name).to_owned()).or_default();
            addresses.push(address.ip());
        }
    }
    members
}

/// Resolves a Raft peer to a node name. Looks up `id` in `nodes`, which are pairs of node ID and
/// name. Falls back to looking up `address` in `serf_snapshots`, unless several nodes have had that
/// address.
pub fn name_of_peer<'a>(
    id: Option<&str>,
    address: IpAddr,
    nodes: impl IntoIterator<Item = (&'a String, &'a String)>,
    serf_snapshots: impl IntoIterator<Item = &'a KnownMembers>,
) -> Option<&'a String> {
    let mut nodes = nodes.into_iter();
    if let Some((_, name)) = nodes.find(|(node_id, _)| Some(node_id.as_str()) == id) {
        return Some(name);
    }
    let names: BTreeSet<_> = serf_snapshots
        .into_iter()
        .flatten()
        .filter(|(_, addresses)| addresses.contains(&address))
        .map(|(name, _)| name)
        .collect();
    let [name] = Vec::from_iter(names).try_into().ok()?;
    Some(name)
}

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
pub fn recovery_drops_entries(version: Option<&str>) -> bool {
    let minor = version.and_then(|version| version.strip_prefix("1.")?.split('.').next());
    let minor = minor.and_then(|minor| minor.parse::<u32>().ok());
    minor.is_none_or(|minor| minor >= 22)
}

#[cfg(test)]
mod tests {
    #[test]
    fn copy_needs_memory_in_addition_to_running_agent() {
        for (text, size, expected) in [
            (
                "209715200\nanon 30000000\nfile 170000000",
                9_000,
                Some(true),
            ),
            ("209715200\nanon 30000000", 30_000_000, Some(false)),
            ("209715200\nrss 1\ntotal_rss 90000000", 0, Some(false)),
            ("9223372036854771712\ntotal_rss 1", 1 << 40, Some(true)),
            ("max\nanon 30000000", 0, None),
            ("", 0, None),
        ] {
            let has_memory =
                super::ContainerMemory::parse(text).map(|memory| memory.has_memory_for_copy(size));
            assert_eq!(has_memory, expected, "{text}");
        }
    }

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
            let drops = super::recovery_drops_entries(version);
            assert_eq!(drops, expected, "{version:?}");
        }
    }

    #[test]
    fn resolves_peer_name_by_id_then_unique_address() {
        let serf_snapshots = super::parse_serf_snapshot(
            "alive: a 10.0.0.1:8301\nalive: a 10.0.0.2:8301\nalive: b 10.0.0.2:8301\nclock: 7",
        );
        let node = ("id".to_owned(), "c".to_owned());
        for (id, address, expected) in [
            ("id", "10.0.0.1", Some("c")),
            ("other", "10.0.0.1", Some("a")),
            ("other", "10.0.0.2", None),
            ("other", "10.0.0.3", None),
        ] {
            let (address, nodes) = (address.parse().unwrap(), [(&node.0, &node.1)]);
            let name = super::name_of_peer(Some(id), address, nodes, [&serf_snapshots]);
            assert_eq!(name.map(String::as_str), expected, "{id} {address}");
        }
    }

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
