//! Tests for how discovered servers are identified, and which of them an agent may join.

use super::*;
use crate::quorum::tests::{at, voter};

fn ip(number: u8) -> IpAddr {
    at(number).ip()
}

fn pod(name: &str, addresses: &[u8]) -> Peer {
    Peer::new(name.to_owned(), addresses.iter().copied().map(ip), "")
}

fn view_listing(listed: Option<&[u8]>) -> PeerView {
    PeerView {
        servers: listed.map(|listed| listed.iter().copied().map(voter).collect()),
        ..PeerView::default()
    }
}

fn discovery_of(peers: Vec<Peer>) -> Discovery {
    Discovery {
        peers,
        ..Discovery::default()
    }
}

#[test]
fn cluster_is_foreign_only_if_it_is_known_to_share_no_node_id() {
    let discovery = discovery_of(vec![Peer {
        status: PeerStatus::InCluster(view_listing(Some(&[0, 1]))),
        ..Peer::at(ip(0))
    }]);
    for (listed, expected) in [
        (Some(&[2, 3][..]), true),
        (Some(&[1, 2]), false),
        (None, false),
    ] {
        let is_foreign = discovery.is_foreign(&view_listing(listed));
        assert_eq!(is_foreign, expected, "{listed:?}");
    }
}

#[test]
fn server_that_may_belong_to_another_cluster_is_never_joined() {
    let discovery = discovery_of(vec![
        Peer::at(ip(0)),
        Peer {
            status: PeerStatus::Foreign("is in dc2".to_owned()),
            ..Peer::at(ip(1))
        },
        Peer {
            is_discovered: false,
            ..Peer::at(ip(2))
        },
    ]);
    assert_eq!(discovery.join_addresses(8301), ["10.0.0.0:8301"]);
}

#[test]
fn entries_are_one_server_if_they_share_an_address_or_only_a_name_is_known() {
    let known = Peer {
        service: vec![ip(100)],
        ..pod("consul-0", &[0])
    };
    #[rustfmt::skip]
    let cases = [
        ("its Pod IP", Peer::at(ip(0)), true),
        ("its Service", Peer::at(ip(100)), true),
        ("its name, without an address", pod("consul-0", &[]), true),
        ("its name, in another namespace", pod("consul-0", &[1]), false),
        ("another Pod without an address", pod("consul-1", &[]), false),
    ];
    for (case, other, expected) in cases {
        assert_eq!(known.is_same(&other), expected, "{case}");
    }
}

#[test]
fn former_address_is_attributed_to_a_server_only_if_nothing_responds_there() {
    let recorded = [("a", 100), ("b", 101), ("own", 102)];
    let recorded = BTreeMap::from(recorded.map(|(name, number)| (name.to_owned(), ip(number))));
    for (status, is_merged) in [
        (PeerStatus::NotRunning("refuses".to_owned()), true),
        (PeerStatus::Unknown("timed out".to_owned()), true),
        (PeerStatus::Uninitialized, false),
    ] {
        let at_former_address = |number| Peer {
            status: status.clone(),
            ..Peer::at(ip(number))
        };
        let mut discovery = discovery_of(vec![
            pod("a", &[0]),
            pod("b", &[1]),
            at_former_address(101),
            at_former_address(102),
        ]);
        let own_address = discovery.merge_recorded_addresses(&recorded, "own");
        assert_eq!(own_address, is_merged.then_some(ip(102)), "{status}");
        assert_eq!(discovery.peers[1].is_at(ip(101)), is_merged, "{status}");
        assert_eq!(discovery.peers.len(), if is_merged { 2 } else { 4 });
    }
}
