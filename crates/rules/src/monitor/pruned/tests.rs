use super::*;
use crate::discovery::{Peer, PeerStatus, PeerView};
use crate::quorum::tests::at;
use convene_consul::gossip::MemberState::{Alive, Dead, Left, Suspect};
use serde_json::json;

const OWN: u8 = 1;
const LEADER: u8 = 2;
const FOLLOWER: u8 = 3;

fn gossip_address(number: u8) -> SocketAddr {
    SocketAddr::new(at(number).ip(), 8301)
}

fn member(number: u8) -> GossipMember {
    let tags = rmp_serde::to_vec(&json!({"role": "consul", "port": "8300"})).unwrap();
    GossipMember {
        name: format!("node-{number}"),
        addr: vec![10, 0, 0, number].into(),
        port: 8301,
        meta: [vec![255], tags].concat().into(),
        incarnation: 7,
        state: Alive,
        vsn: Vec::new().into(),
    }
}

/// Finds the servers if the leader and the follower report these leaders.
fn find(reported: [Option<u8>; 2]) -> Option<Servers> {
    let peers = [LEADER, FOLLOWER].into_iter().zip(reported);
    let peers = peers.map(|(number, leader)| Peer {
        status: PeerStatus::InCluster(PeerView {
            leader: leader.map(at),
            ..PeerView::default()
        }),
        ..Peer::at(at(number).ip())
    });
    let discovery = Discovery {
        peers: peers.collect(),
        ..Discovery::default()
    };
    Servers::find(&discovery, 8301)
}

#[test]
fn peers_must_agree_on_a_leader_that_reports_itself() {
    for (case, reported, has_leader) in [
        ("they agree", [Some(LEADER), Some(LEADER)], true),
        ("the follower was pruned too", [Some(LEADER), None], true),
        ("no leader", [None, None], false),
        ("it has stepped down", [None, Some(LEADER)], false),
        ("two leaders", [Some(LEADER), Some(FOLLOWER)], false),
        ("an undiscovered leader", [Some(LEADER), Some(9)], false),
    ] {
        let expected = has_leader.then(|| Servers {
            leader: gossip_address(LEADER),
            followers: vec![gossip_address(FOLLOWER)],
            leader_rpc_address: at(LEADER),
        });
        assert_eq!(find(reported), expected, "{case}");
    }
}

#[test]
fn server_is_pruned_only_if_memberlist_has_it_and_serf_does_not() {
    type Change = fn(&mut GossipState);
    #[rustfmt::skip]
    let cases: [(_, Change, _); 9] = [
        ("it has refuted the suspicion", |_| {}, true),
        ("it is still suspected", |it| it.members[0].state = Suspect, true),
        ("Serf lists it", |it| it.serf_names = Some(["node-1".to_owned()].into()), false),
        ("Serf is unknown", |it| it.serf_names = None, false),
        ("it is dead", |it| it.members[0].state = Dead, false),
        ("it has left", |it| it.members[0].state = Left, false),
        ("another name has its address", |it| it.members[0].name = "other".to_owned(), false),
        ("its name is at another address", |it| it.members[0].addr[3] = 9, false),
        ("the leader has another gossip port", |it| it.members[1].port = 9301, false),
    ];
    let servers = find([Some(LEADER); 2]).unwrap();
    let own = OwnMember {
        name: "node-1",
        ips: [at(OWN).ip()].into(),
    };
    for (case, change, is_pruned) in cases {
        let mut state = GossipState {
            members: [OWN, LEADER, FOLLOWER].map(member).into(),
            serf_names: Some(["node-2", "node-3"].map(str::to_owned).into()),
        };
        change(&mut state);
        let expected = is_pruned.then_some(&state.members[0]);
        assert_eq!(servers.pruned_at_leader(&own, &state), expected, "{case}");
    }
}
