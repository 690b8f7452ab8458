//! What is left after an outage: whose data is lost, whose is of the same cluster, and whose is the
//! newest. `convene recover` and `convene rescue` share these rules, so they choose alike.

use crate::rpc::LogEnd;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// The size of a file of the Raft log, in bytes. Consul reserves a whole one at once (1.22.6).
pub const SEGMENT: u64 = 64 << 20;
/// The file in the data directory in which gossip remembers its members.
pub const MEMBERS_FILE: &str = "serf/local.snapshot";
/// The file that marks a snapshot which was made of a copy of the log, for a recovery. Such a
/// snapshot can have entries that were never committed, so it must go if the recovery is cancelled.
pub const SNAPSHOT_MARK: &str = "for-recovery";

/// The directory in which a container sees its cgroup.
pub const CGROUP: &str = "/sys/fs/cgroup";
/// The files there with the limit of memory and with its use, in versions 2 and 1 of cgroups.
pub const MEMORY_FILES: [&str; 4] = [
    "memory.max",
    "memory.stat",
    "memory/memory.limit_in_bytes",
    "memory/memory.stat",
];
/// The memory that the programs for a copy of the log need without any data, in bytes.
const MEMORY_OF_AGENTS: u64 = 64 << 20;
/// How many bytes of memory they need for each byte of data.
const MEMORY_PER_BYTE: u64 = 6;

/// The memory of a container that has a limit, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    pub limit: u64,
    /// Without the pages of files, which the kernel can take back.
    pub used: u64,
}

impl Memory {
    /// Reads those [`MEMORY_FILES`] that exist, one after the other. `None` without a known limit.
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

    /// Whether further agents can recover a copy of `size` bytes of data. The running agent shows
    /// what small objects cost, but only if it has applied its log.
    pub fn holds_copy(self, size: u64) -> bool {
        let data = size.saturating_mul(MEMORY_PER_BYTE).max(self.used);
        self.limit.saturating_sub(self.used) >= data.saturating_add(MEMORY_OF_AGENTS)
    }
}

/// The names that gossip has seen, each with its addresses.
pub type Remembered = BTreeMap<String, Vec<IpAddr>>;

/// What is known of the volume that had a server's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldVolume {
    /// The volume was deleted, and no agent has used its replacement.
    Deleted,
    /// The server has the volume mounted, so the volume has no data that the server does not show.
    Mounted,
    /// The volume may have data that the server does not show, for example since it is not mounted.
    Unknown,
}

/// Whether a server's data is permanently lost. `is_named` means that a person says so.
pub fn is_lost(volume: OldVolume, is_empty: bool, is_named: bool) -> bool {
    is_named || volume == OldVolume::Deleted || volume == OldVolume::Mounted && is_empty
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

/// Reads the lines of [`MEMBERS_FILE`].
pub fn remembered(text: &str) -> Remembered {
    let mut members = Remembered::new();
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

/// Returns the name of the server that a Raft peer is or was. `nodes` has node IDs, each with its
/// name. If none has the peer's ID, its address counts, unless several servers had that address.
pub fn name_of_peer<'a>(
    id: Option<&str>,
    address: IpAddr,
    nodes: impl IntoIterator<Item = (&'a String, &'a String)>,
    remembered: impl IntoIterator<Item = &'a Remembered>,
) -> Option<&'a String> {
    let mut nodes = nodes.into_iter();
    if let Some((_, name)) = nodes.find(|(known, _)| Some(known.as_str()) == id) {
        return Some(name);
    }
    let names: BTreeSet<_> = remembered
        .into_iter()
        .flatten()
        .filter(|(_, addresses)| addresses.contains(&address))
        .map(|(name, _)| name)
        .collect();
    let [name] = Vec::from_iter(names).try_into().ok()?;
    Some(name)
}

/// Returns how many free bytes a server may need to start with `peers.json`. It writes a snapshot
/// of all data, which is at most as large as the log and one snapshot, and then begins a new log.
/// `raft` is the size of that directory, with the `snapshots` in it.
pub fn space_for_recovery(raft: u64, snapshots: &[u64]) -> u64 {
    let log = raft.saturating_sub(snapshots.iter().sum());
    log + snapshots.iter().max().unwrap_or(&0) + SEGMENT
}

/// Whether `free` bytes are enough for a copy of the directory `raft`, and then for a recovery.
pub fn has_room_for_copy(free: u64, raft: u64, snapshots: &[u64]) -> bool {
    free >= raft + space_for_recovery(raft, snapshots)
}

/// Whether this version of Consul drops entries when it applies its log for a `peers.json`. An
/// unknown version may.
///
/// Since 1.22, an entry that needs a virtual IP asks the agent's own HTTP API for the IP family.
/// That API is not up yet. Raft ignores the error, and deletes the log. So intentions, proxies and
/// most configuration entries since the last snapshot are gone, unless something else answers at
/// the agent's `CONSUL_HTTP_ADDR`.
pub fn recovery_drops_entries(version: Option<&str>) -> bool {
    let minor = version.and_then(|version| version.strip_prefix("1.")?.split('.').next());
    let minor = minor.and_then(|minor| minor.parse::<u32>().ok());
    minor.is_none_or(|minor| minor >= 22)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_copy_needs_memory_beside_the_running_agent() {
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
            let holds = super::Memory::parse(text).map(|memory| memory.holds_copy(size));
            assert_eq!(holds, expected, "{text}");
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
    fn a_peer_is_named_by_its_id_or_else_by_an_address_that_one_server_had() {
        let remembered = super::remembered(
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
            let name = super::name_of_peer(Some(id), address, nodes, [&remembered]);
            assert_eq!(name.map(String::as_str), expected, "{id} {address}");
        }
    }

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
