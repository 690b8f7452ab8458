//! Parses the file in which Serf records the members that an agent has known.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// Serf's snapshot of known members, relative to the data directory.
pub const SERF_SNAPSHOT_FILE: &str = "serf/local.snapshot";

/// The members in a Serf snapshot: each node name with every address that it has had.
pub type KnownMembers = BTreeMap<String, Vec<IpAddr>>;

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

#[cfg(test)]
mod tests {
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
}
