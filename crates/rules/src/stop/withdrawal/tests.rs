use super::MemberState::{Alive, Dead, Left, Suspect};
use super::*;
use crate::view::LeaderStatus;
use serde_json::{Value, json};

const OWN: u8 = 1;
const LEADER: u8 = 2;
const FOLLOWER: u8 = 3;
const CLIENT: u8 = 4;

fn address(host: u8, port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], port))
}

fn parties() -> Parties {
    Parties {
        name: "node-1".to_owned(),
        node_id: "id-1".to_owned(),
        gossip_address: address(OWN, 8301),
        leader_rpc_address: address(LEADER, 8300),
        suspicion_mult: 4,
    }
}

fn encode(tags: &Value) -> Vec<u8> {
    [vec![255], rmp_serde::to_vec(tags).unwrap()].concat()
}

fn member(host: u8, state: MemberState) -> GossipMember {
    let id = format!("id-{host}");
    let tags = if host < CLIENT {
        json!({"id": id, "role": "consul", "port": "8300"})
    } else {
        json!({"id": id, "role": "node"})
    };
    GossipMember {
        name: format!("node-{host}"),
        addr: vec![10, 0, 0, host].into(),
        port: 8301,
        meta: encode(&tags).into(),
        incarnation: 7,
        state,
        vsn: Vec::new().into(),
    }
}

fn members() -> Vec<GossipMember> {
    [OWN, LEADER, FOLLOWER, CLIENT]
        .map(|host| member(host, Alive))
        .into()
}

#[test]
fn only_a_safe_restart_under_convene_is_planned() {
    use KeepVoteReason::{AddressesChanged, QuorumUnconfirmed, RestartIsSafe};
    use ShutdownMode::{Leave, Restart};
    for (verdict, mode, cause, expected) in [
        (RestartIsSafe, Restart, Cause::PodDeleted, true),
        (RestartIsSafe, Restart, Cause::NoAccess, true),
        (RestartIsSafe, Restart, Cause::ConveneRemoved, false),
        (RestartIsSafe, Leave, Cause::PodDeleted, false),
        (QuorumUnconfirmed, Restart, Cause::PodDeleted, false),
        (AddressesChanged, Restart, Cause::AddressChanged, false),
    ] {
        let actual = is_planned_restart(verdict, mode, cause);
        assert_eq!(actual, expected, "{verdict:?} {mode:?} {cause:?}");
    }
}

/// The owned form of [`WithdrawalFacts`].
struct Facts {
    cluster: ClusterView,
    agent: Value,
    cleanup: Option<bool>,
    is_pod_replaced: bool,
}

fn decide_after(change: fn(&mut Facts)) -> Result<Parties, Obstacle> {
    let mut facts = Facts {
        cluster: ClusterView {
            own_addresses: [address(OWN, 8300)].into(),
            leader_status: LeaderStatus::Leader(address(LEADER, 8300)),
            peers: Some(
                [OWN, LEADER, FOLLOWER]
                    .map(|host| address(host, 8300))
                    .into(),
            ),
            ..ClusterView::default()
        },
        agent: json!({
            "Config": {"NodeName": "node-1", "NodeID": "id-1", "Server": true},
            "DebugConfig": {"GossipLANSuspicionMult": 4},
            "Member": {"Name": "node-1", "Addr": "10.0.0.1", "Port": 8301, "Status": 1},
            "Stats": {"agent": {"services": "0"}},
        }),
        cleanup: Some(false),
        is_pod_replaced: false,
    };
    change(&mut facts);
    let agent: Option<AgentSelf> = serde_json::from_value(facts.agent).unwrap();
    decide(&WithdrawalFacts {
        cluster: &facts.cluster,
        agent: agent.as_ref(),
        cleans_up_dead_servers: facts.cleanup,
        is_pod_replaced: facts.is_pod_replaced,
    })
}

#[test]
fn each_obstacle_prevents_the_attempt() {
    use Obstacle::*;
    type Change = fn(&mut Facts);
    assert_eq!(decide_after(|_| {}), Ok(parties()));
    let cases: [(Change, Obstacle); 11] = [
        (
            |it| it.cluster.non_voters = [address(FOLLOWER, 8300)].into(),
            TooFewVoters,
        ),
        (|it| it.cluster.peers = None, TooFewVoters),
        (
            |it| it.cluster.leader_status = LeaderStatus::NoLeader,
            NoOtherLeader,
        ),
        (
            |it| it.cluster.own_addresses = [address(LEADER, 8300)].into(),
            NoOtherLeader,
        ),
        (|it| it.is_pod_replaced = true, PodReplaced),
        (|it| it.agent = Value::Null, AgentUnknown),
        (|it| it.agent["Stats"] = json!({}), AgentUnknown),
        (|it| it.agent["DebugConfig"] = json!({}), AgentUnknown),
        (
            |it| it.agent["Stats"]["agent"]["services"] = json!("1"),
            HasServices,
        ),
        (|it| it.cleanup = Some(true), CleanupMayBeOn),
        (|it| it.cleanup = None, CleanupMayBeOn),
    ];
    for (number, (change, obstacle)) in cases.into_iter().enumerate() {
        assert_eq!(decide_after(change), Err(obstacle), "case {number}");
    }
}

#[test]
fn leader_gets_newer_news_than_the_other_live_members() {
    for own_state in [Alive, Suspect] {
        let mut members = members();
        members[0].state = own_state;
        members.extend([member(5, Suspect), member(6, Dead), member(7, Left)]);
        let expected = Round {
            suspicion: [Alive, Suspect].map(|state| members[0].update(state, 12)),
            left_incarnation: 11,
            recipients: vec![address(FOLLOWER, 8301), address(CLIENT, 8301)],
        };
        assert_eq!(parties().plan_round(&members), Ok(expected));
    }
}

#[test]
fn each_obstacle_prevents_a_round() {
    type Change = fn(&mut Vec<GossipMember>);
    let cases: [(Change, Obstacle); 9] = [
        (|it| it[0].name = "other".to_owned(), Obstacle::NotListed),
        (|it| it[0].state = Dead, Obstacle::NotListed),
        (|it| it[0].state = Left, Obstacle::NotListed),
        (|it| it[0].addr[3] = 9, Obstacle::NotListed),
        (|it| it[0].meta = it[2].meta.clone(), Obstacle::NotListed),
        (|it| it[1].port = 9301, Obstacle::OtherGossipPort),
        (
            |it| it[1].meta = encode(&json!({"role": "consul", "port": "9300"})).into(),
            Obstacle::OtherGossipPort,
        ),
        (|it| it.truncate(3), Obstacle::NoClients),
        (|it| it[3].state = Dead, Obstacle::NoClients),
    ];
    for (number, (change, obstacle)) in cases.into_iter().enumerate() {
        let mut members = members();
        change(&mut members);
        assert_eq!(
            parties().plan_round(&members),
            Err(obstacle),
            "case {number}"
        );
    }
}

#[test]
fn suspicion_is_six_times_as_long_if_the_pool_could_confirm_it() {
    for (suspicion_mult, members, expected) in [
        (4, 3, 4.0),
        (4, 4, 24.0),
        (4, 10, 24.0),
        (4, 1000, 72.0),
        (2, 10, 2.0),
        (100, 10, 100.0),
        (100, 99, 200.0),
        (100, 100, 1200.0),
    ] {
        let actual = suspicion_intervals(suspicion_mult, members).round();
        assert_eq!(actual, expected, "{suspicion_mult} {members}");
    }
}

#[test]
fn suspicion_of_more_than_300_probe_intervals_prevents_a_round() {
    for (suspicion_mult, count, extra_state, is_too_long) in [
        (4, 10_000, Alive, false),
        (100, 99, Alive, false),
        (100, 100, Alive, true),
        (100, 100, Dead, true),
        (300, 4, Alive, false),
        (301, 4, Alive, true),
    ] {
        let mut members = members();
        members.resize(count, member(5, extra_state));
        let parties = Parties {
            suspicion_mult,
            ..parties()
        };
        assert_eq!(
            parties.plan_round(&members).err(),
            is_too_long.then_some(Obstacle::SuspicionTooLong),
            "{suspicion_mult} {count}"
        );
    }
}
