//! Tests for when an old gossip address may be announced as left.

use super::MemberState::{Alive, Dead, Left, Suspect};
use super::*;
use serde_json::json;

/// The last octets of the Pod IP that this server advertises, and of two earlier addresses.
const POD: u8 = 1;
const OLD: u8 = 3;
const OLDER: u8 = 4;

/// A [`GossipStep`] that can be compared.
#[derive(Debug, PartialEq)]
enum Expected {
    Done,
    Wait,
    Announce(Vec<SocketAddr>),
    GiveUp,
}
use Expected::{Done, GiveUp, Wait};

fn gossip_address_of(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 8301))
}

fn announces(hosts: &[u8]) -> Expected {
    Expected::Announce(hosts.iter().copied().map(gossip_address_of).collect())
}

/// A member with this server's name and the node ID `id`.
fn entry(id: &str, host: u8, state: MemberState) -> GossipMember {
    let tags = rmp_serde::to_vec(&json!({"role": "consul", "id": id})).unwrap();
    GossipMember {
        name: "consul-0".to_owned(),
        addr: vec![10, 0, 0, host].into(),
        port: 8301,
        meta: [vec![255], tags].concat().into(),
        incarnation: 1,
        state,
        vsn: Vec::new().into(),
    }
}

/// This server's own entry in a member list.
fn own_entry(host: u8, state: MemberState) -> GossipMember {
    entry("id", host, state)
}

fn other_server(host: u8, state: MemberState) -> GossipMember {
    GossipMember {
        name: "consul-1".to_owned(),
        ..entry("another", host, state)
    }
}

/// Returns the step that [`decide`] picks for a server with `node_id` whose peers list `members`.
fn step(node_id: Option<&str>, members: &[GossipMember]) -> Expected {
    let moved_server = MovedServer {
        name: "consul-0",
        node_id,
        gossip_address: gossip_address_of(POD),
    };
    match decide(&moved_server, &members.iter().collect::<Vec<_>>()) {
        GossipStep::Done => Done,
        GossipStep::Wait(_) => Wait,
        GossipStep::Announce(addresses) => Expected::Announce(addresses.into_iter().collect()),
        GossipStep::GiveUp(_) => GiveUp,
    }
}

#[test]
fn only_unreachable_old_addresses_of_this_node_are_announced() {
    let without_tags = GossipMember {
        meta: Vec::new().into(),
        ..own_entry(OLD, Dead)
    };
    for (case, entries, expected) in [
        ("forgotten", vec![], Done),
        ("has left", vec![own_entry(OLD, Left)], Done),
        ("at this Pod", vec![own_entry(POD, Dead)], Done),
        ("suspect at this Pod", vec![own_entry(POD, Suspect)], Done),
        ("suspect", vec![own_entry(OLD, Suspect)], announces(&[OLD])),
        (
            "dead",
            vec![own_entry(OLD, Dead), own_entry(OLD, Left)],
            announces(&[OLD]),
        ),
        (
            "moved twice",
            vec![own_entry(OLD, Suspect), own_entry(OLDER, Dead)],
            announces(&[OLD, OLDER]),
        ),
        (
            "one peer has the new address",
            vec![own_entry(POD, Alive), own_entry(OLD, Dead)],
            announces(&[OLD]),
        ),
        ("alive", vec![own_entry(OLD, Alive)], Wait),
        (
            "alive for one peer",
            vec![own_entry(OLD, Dead), own_entry(OLD, Alive)],
            Wait,
        ),
        ("another node ID", vec![entry("other", OLD, Dead)], GiveUp),
        (
            "two node IDs",
            vec![own_entry(OLD, Dead), entry("other", OLDER, Alive)],
            GiveUp,
        ),
        (
            "another node ID has left",
            vec![entry("other", OLD, Left)],
            Done,
        ),
        ("no node ID", vec![without_tags], GiveUp),
    ] {
        assert_eq!(step(Some("id"), &entries), expected, "{case}");
    }
}

#[test]
fn empty_server_announces_an_unreachable_predecessor() {
    assert_eq!(step(None, &[own_entry(OLD, Suspect)]), announces(&[OLD]));
    assert_eq!(step(None, &[own_entry(OLD, Alive)]), Wait);
}

#[test]
fn occupant_of_the_new_address_is_evicted_first() {
    let on_another_port = GossipMember {
        port: 9301,
        ..other_server(POD, Alive)
    };
    for (case, own_state, other_member, expected) in [
        ("alive", Suspect, other_server(POD, Alive), Wait),
        ("alive, after a leave", Left, other_server(POD, Alive), Wait),
        (
            "suspect",
            Suspect,
            other_server(POD, Suspect),
            announces(&[POD]),
        ),
        ("dead", Suspect, other_server(POD, Dead), announces(&[OLD])),
        ("has left", Left, other_server(POD, Left), Done),
        ("on another port", Left, on_another_port, Done),
    ] {
        let actual = step(Some("id"), &[own_entry(OLD, own_state), other_member]);
        assert_eq!(actual, expected, "{case}");
    }
}

#[test]
fn dead_member_is_not_revived_at_a_reused_address() {
    for state in [Alive, Suspect, Dead, Left] {
        let step_with_other = |own_state, host| {
            step(
                Some("id"),
                &[own_entry(OLD, own_state), other_server(host, state)],
            )
        };
        assert_eq!(step_with_other(Dead, OLD), GiveUp, "{state:?}");
        assert_eq!(step_with_other(Dead, OLDER), announces(&[OLD]), "{state:?}");
        assert_eq!(
            step_with_other(Suspect, OLD),
            announces(&[OLD]),
            "{state:?}"
        );
    }
}
