//! Decides whether a snapshot is from this cluster, and whether restoring it needs further consent.

use convene_cluster::model::{DataCounts, View};
use convene_cluster::transfer::Snapshot;

/// Whose servers took a snapshot. Node IDs decide, because two clusters often have the same node
/// names, and a rollout changes the addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// At least one of the snapshot's node IDs is a Raft peer.
    ThisCluster,
    /// All Raft peers are known, and none is in the snapshot.
    OtherServers,
    Unknown,
}

/// What a restore would replace.
#[derive(Debug, Clone, Copy)]
pub enum PresentData {
    /// Nothing, because the cluster's ACLs are not bootstrapped.
    NewCluster,
    Counted(DataCounts),
    /// The token may not list everything, or a query failed.
    Unknown,
}

impl Origin {
    pub fn of(snapshot: &Snapshot, view: &View) -> Self {
        let peers = peer_ids(view);
        let mut known_ids = peers.iter().flatten();
        if known_ids.any(|id| snapshot.node_ids.contains(&id.to_ascii_lowercase())) {
            Self::ThisCluster
        } else if snapshot.node_ids.is_empty() || peers.is_empty() || peers.contains(&None) {
            Self::Unknown
        } else {
            Self::OtherServers
        }
    }
}

/// Returns the node ID of each Raft peer, or `None` where it is unknown. If ACLs hide the Raft
/// configuration, the IDs come from the servers at the peers' addresses.
fn peer_ids(view: &View) -> Vec<Option<&str>> {
    let Some((_, agent)) = view.most_current_server() else {
        return Vec::new();
    };
    if let Some(raft) = &agent.raft {
        return raft.iter().map(|peer| Some(peer.id.as_str())).collect();
    }
    agent
        .peers
        .iter()
        .map(|peer| {
            view.servers_with_data()
                .find(|server| server.addresses.contains(&peer.ip()))?
                .node_id
                .as_deref()
        })
        .collect()
}

/// Whether a restore needs `--allow-other-servers`: the snapshot is provably from other servers,
/// and the cluster is not provably new.
///
/// It must not fire after a rollout, while any one of the snapshot's servers is left, or if the
/// origin is unknown. Nor must it fire for a new cluster, which may already have services, tokens
/// and policies, as with the chart's `secure`.
pub fn needs_consent(origin: Origin, present_data: PresentData) -> bool {
    let may_have_entries = match present_data {
        PresentData::NewCluster => false,
        PresentData::Counted(counts) => counts.keys > 0 || counts.config_entries > 0,
        PresentData::Unknown => true,
    };
    origin == Origin::OtherServers && may_have_entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{agent, changed, healthy, id};

    #[test]
    fn node_ids_decide_the_origin() {
        type Change = fn(&mut View);
        let hide_raft: Change = |view| agent(view, 0).raft = None;
        let hide_one_id: Change = |view| {
            agent(view, 0).raft = None;
            view.servers[2].node_id = None;
        };
        #[rustfmt::skip]
        let cases: [(_, &[usize], Change, _); 9] = [
            ("the same servers", &[0, 1, 2], |_| (), Origin::ThisCluster),
            ("two replaced disks", &[2, 7, 8], |_| (), Origin::ThisCluster),
            ("another cluster", &[7, 8, 9], |_| (), Origin::OtherServers),
            ("a Pod that is no peer", &[7], |it| it.servers[2].node_id = Some(id(7)), Origin::OtherServers),
            ("no IDs in the snapshot", &[], |_| (), Origin::Unknown),
            ("matching IDs on the disks", &[1], hide_raft, Origin::ThisCluster),
            ("other IDs on the disks", &[7], hide_raft, Origin::OtherServers),
            ("an unknown ID may match", &[7], hide_one_id, Origin::Unknown),
            ("a known ID matches", &[1], hide_one_id, Origin::ThisCluster),
        ];
        for (case, servers, change, expected) in cases {
            let snapshot = Snapshot {
                node_ids: servers.iter().copied().map(id).collect(),
                ..Snapshot::default()
            };
            let view = changed(healthy(3), change);
            assert_eq!(Origin::of(&snapshot, &view), expected, "{case}");
        }
    }

    #[test]
    fn only_other_servers_need_consent_and_not_in_a_new_cluster() {
        let counted = |keys, config_entries| {
            PresentData::Counted(DataCounts {
                keys,
                config_entries,
                services: 1,
                tokens: 3,
                policies: 3,
                queries: 0,
            })
        };
        for (present_data, expected) in [
            (PresentData::NewCluster, false),
            (counted(0, 0), false),
            (counted(1, 0), true),
            (counted(0, 1), true),
            (PresentData::Unknown, true),
        ] {
            let actual = needs_consent(Origin::OtherServers, present_data);
            assert_eq!(actual, expected, "{present_data:?}");
            assert!(!needs_consent(Origin::ThisCluster, present_data));
            assert!(!needs_consent(Origin::Unknown, present_data));
        }
    }
}
