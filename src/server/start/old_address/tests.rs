use super::State::{Alive, Dead, Left, Suspect};
use super::*;
use serde_json::json;

/// The last bytes of this server's addresses, and of two earlier ones.
const POD: u8 = 1;
const SERVICE: u8 = 2;
const OLD: u8 = 3;
const OLDER: u8 = 4;

/// A [`GossipStep`] that can be compared.
#[derive(Debug, PartialEq)]
enum Expected {
    Done,
    Wait,
    Tell(Vec<SocketAddr>),
    GiveUp,
}
use Expected::{Done, GiveUp, Wait};

fn gossip(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 8301))
}

fn tell(hosts: &[u8]) -> Expected {
    Expected::Tell(hosts.iter().copied().map(gossip).collect())
}

fn entry(id: &str, host: u8, state: State) -> Member {
    let tags = rmp_serde::to_vec(&json!({"role": "consul", "id": id})).unwrap();
    Member {
        name: "consul-0".to_owned(),
        addr: vec![10, 0, 0, host].into(),
        port: 8301,
        meta: [vec![255], tags].concat().into(),
        incarnation: 1,
        state,
        vsn: Vec::new().into(),
    }
}

fn at(host: u8, state: State) -> Member {
    entry("id", host, state)
}

fn another(host: u8, state: State) -> Member {
    Member {
        name: "consul-1".to_owned(),
        ..entry("another", host, state)
    }
}

fn step(node_id: Option<&str>, members: &[Member]) -> Expected {
    let this = MovedServer {
        name: "consul-0",
        node_id,
        addresses: &[POD, SERVICE].map(|host| gossip(host).ip()).into(),
        gossip: gossip(POD),
    };
    match decide(&this, &members.iter().collect::<Vec<_>>()) {
        GossipStep::Done => Done,
        GossipStep::Wait(_) => Wait,
        GossipStep::Tell(addresses) => Expected::Tell(addresses.into_iter().collect()),
        GossipStep::GiveUp(_) => GiveUp,
    }
}

#[test]
fn only_an_old_address_of_this_node_that_nobody_hears_has_left() {
    let without_tags = Member {
        meta: Vec::new().into(),
        ..at(OLD, Dead)
    };
    for (case, entries, expected) in [
        ("forgotten", vec![], Done),
        ("has left", vec![at(OLD, Left)], Done),
        ("at this Pod", vec![at(POD, Dead)], Done),
        ("at its Service", vec![at(SERVICE, Alive)], Done),
        ("suspect", vec![at(OLD, Suspect)], tell(&[OLD])),
        ("dead", vec![at(OLD, Dead), at(OLD, Left)], tell(&[OLD])),
        (
            "moved twice",
            vec![at(OLD, Suspect), at(OLDER, Dead)],
            tell(&[OLD, OLDER]),
        ),
        (
            "one knows it",
            vec![at(POD, Alive), at(OLD, Dead)],
            tell(&[OLD]),
        ),
        ("alive", vec![at(OLD, Alive)], Wait),
        ("one hears it", vec![at(OLD, Dead), at(OLD, Alive)], Wait),
        ("another node", vec![entry("other", OLD, Dead)], GiveUp),
        (
            "two nodes",
            vec![at(OLD, Dead), entry("other", OLDER, Alive)],
            GiveUp,
        ),
        ("another has left", vec![entry("other", OLD, Left)], Done),
        ("no node ID", vec![without_tags], GiveUp),
    ] {
        assert_eq!(step(Some("id"), &entries), expected, "{case}");
    }
}

#[test]
fn an_empty_server_speaks_for_a_predecessor_that_nobody_hears() {
    assert_eq!(step(None, &[at(OLD, Suspect)]), tell(&[OLD]));
    assert_eq!(step(None, &[at(OLD, Alive)]), Wait);
}

#[test]
fn another_member_at_the_new_address_goes_first() {
    let on_another_port = Member {
        port: 9301,
        ..another(POD, Alive)
    };
    for (case, own, other, expected) in [
        ("alive", Suspect, another(POD, Alive), Wait),
        ("alive, after a leave", Left, another(POD, Alive), Wait),
        ("suspect", Suspect, another(POD, Suspect), tell(&[POD])),
        ("dead", Suspect, another(POD, Dead), tell(&[OLD])),
        ("has left", Left, another(POD, Left), Done),
        ("on another port", Left, on_another_port, Done),
    ] {
        let found = step(Some("id"), &[at(OLD, own), other]);
        assert_eq!(found, expected, "{case}");
    }
}

#[test]
fn nobody_is_revived_at_the_address_of_another_member() {
    for state in [Alive, Suspect, Dead, Left] {
        let beside = |own, host| step(Some("id"), &[at(OLD, own), another(host, state)]);
        assert_eq!(beside(Dead, OLD), GiveUp, "{state:?}");
        assert_eq!(beside(Dead, OLDER), tell(&[OLD]), "{state:?}");
        assert_eq!(beside(Suspect, OLD), tell(&[OLD]), "{state:?}");
    }
}
