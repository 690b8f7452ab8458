//! The rules for an empty server's vote that depend on the cluster marker, or on a forced start. The
//! server under test is number 2.

use super::*;

fn claim(number: u8) -> OwnerReference {
    OwnerReference {
        name: format!("data-consul-server-{number}"),
        uid: number.to_string(),
        ..OwnerReference::default()
    }
}

/// A marker with the data of the servers `kept`, in which that of the servers `lost` is lost.
fn marker(kept: &[u8], lost: &[u8]) -> Marker {
    let mut marker = Marker {
        formed: true,
        ..Marker::default()
    };
    for number in [kept, lost].concat() {
        let (name, id) = (format!("consul-server-{number}"), format!("id-{number}"));
        marker.record_data(&name, Some(&id), Some(&claim(number)));
    }
    for number in lost {
        marker.record_loss(&format!("consul-server-{number}"));
    }
    marker
}

fn scenario(marker: Marker, peers: Vec<Peer>) -> StartScenario {
    StartScenario {
        marker: MarkerStatus::Present(marker),
        peers,
        ..StartScenario::default()
    }
}

fn one_of_two(marker: Marker) -> StartScenario {
    scenario(marker, vec![in_cluster(0, None, &[0, 2])])
}

fn two_of_three() -> StartScenario {
    let peers = vec![in_cluster(0, None, &[0, 1, 2]), peer(1, PeerStatus::Empty)];
    scenario(marker(&[0], &[1, 2]), peers)
}

#[test]
fn empty_voters_vote_only_if_they_are_fewer_than_a_quorum() {
    for size in 2..=7 {
        for empty_count in 1..size {
            let listed: Vec<u8> = (2..2 + size).collect();
            let (empty, kept) = listed.split_at(empty_count.into());
            let peers = (kept.iter().map(|it| in_cluster(*it, None, &listed)))
                .chain(empty[1..].iter().map(|it| peer(*it, PeerStatus::Empty)));
            for marker in [
                MarkerStatus::Unused,
                MarkerStatus::Present(marker(kept, empty)),
            ] {
                let scenario = StartScenario {
                    marker,
                    peers: peers.clone().collect(),
                    ..StartScenario::default()
                };
                let votes = scenario.decide() == Decision::Start(Rule::Vote.start());
                assert_eq!(votes, 2 * empty_count == size, "{empty_count} of {size}");
            }
        }
    }
}

#[test]
fn with_a_marker_a_voter_at_a_new_address_is_found_by_its_name() {
    let survivor = peer_with_names(0, None, &[0, 2 + ADDRESS_OFFSET]);
    scenario(marker(&[0], &[2]), vec![survivor]).starts(Rule::Vote, None);
}

#[test]
fn with_a_marker_no_other_data_may_be_able_to_return() {
    one_of_two(marker(&[0], &[2])).starts(Rule::Vote, None);
    // This server's PVC still exists, or is unknown.
    one_of_two(marker(&[0, 2], &[])).waits(Reason::QuorumLost);
    one_of_two(marker(&[0], &[])).waits(Reason::QuorumLost);
    // Server 3 was added while server 0 was down.
    let mut with_server_3 = marker(&[0, 3], &[2]);
    one_of_two(with_server_3.clone()).waits(Reason::NoLeader);
    with_server_3.record_removal("consul-server-3");
    one_of_two(with_server_3).starts(Rule::Vote, None);

    let listed = [0, 1, 2, 3];
    let two_of_four = |marker| {
        let survivors = [0, 1].map(|number| in_cluster(number, None, &listed));
        scenario(
            marker,
            [&survivors[..], &[peer(3, PeerStatus::Empty)]].concat(),
        )
    };
    two_of_four(marker(&[0, 1], &[2, 3])).starts(Rule::Vote, None);
    two_of_four(marker(&[0, 1, 3], &[2])).waits(Reason::QuorumLost);
    // Server 3 belongs to another StatefulSet.
    two_of_four(marker(&[0, 1], &[2])).waits(Reason::QuorumLost);
}

#[test]
fn server_that_started_empty_to_vote_is_no_survivor_until_it_is_ready() {
    let mut marker = marker(&[0], &[2]);
    marker.record_vote("consul-server-0", Some(&claim(0)));
    one_of_two(marker).waits(Reason::QuorumLost);
}

/// Server 0 lists server 1 as a non-voter, but may have missed its promotion.
#[test]
fn non_voter_must_respond_without_newer_data() {
    let with_server_1 = |server_1| {
        let survivor = with_view(in_cluster(0, None, &[0, 1, 2]), |view| {
            view.servers.as_mut().unwrap()[1].voter = false;
        });
        StartScenario {
            marker: MarkerStatus::Unused,
            peers: vec![server_1, survivor],
            ..StartScenario::default()
        }
    };
    let with_log =
        |last_log| with_view(in_cluster(1, None, &[0, 1, 2]), |it| it.last_log = last_log);
    with_server_1(with_log(Some((1, 8)))).starts(Rule::Vote, None);
    with_server_1(with_log(Some((1, 9)))).starts(Rule::Vote, None);
    with_server_1(with_log(Some((1, 10)))).waits(Reason::QuorumLost);
    for server_1 in [with_log(None), peer(1, PeerStatus::Empty), podless_peer(1)] {
        with_server_1(server_1).waits(Reason::NoLeader);
    }
}

#[test]
fn forced_start_is_suggested_to_a_quorum_of_empty_voters_and_reported() {
    two_of_three().with_facts(|facts| {
        let blocker = decide(facts).blocker();
        assert!(suggested_start_now(facts, &blocker).is_some());
        assert!(supplies_forced_vote(
            facts,
            start_now(facts, &blocker).unwrap()
        ));
    });
    let is_reported = |rule: Rule, scenario: StartScenario| {
        scenario.with_facts(|facts| supplies_forced_vote(facts, rule.start()))
    };
    let unmounted = |listed| scenario(marker(&[0, 1, 2], &[]), vec![in_cluster(0, None, listed)]);
    assert!(is_reported(Rule::StartNow, unmounted(&[0, 1, 2])));
    assert!(!is_reported(
        Rule::StartNow,
        unmounted(&[0, 1, 2 + ADDRESS_OFFSET])
    ));
    assert!(!is_reported(Rule::Vote, one_of_two(marker(&[0], &[2]))));
    let with_leader = scenario(marker(&[0, 1], &[2]), two_peers_listing(&[0, 1, 2]));
    assert!(!is_reported(Rule::StartNow, with_leader));
    let with_data = StartScenario {
        has_data: true,
        ..two_of_three()
    };
    assert!(!is_reported(Rule::StartNow, with_data));
}

#[test]
fn operator_is_needed_only_once_the_voters_that_respond_as_empty_are_a_quorum() {
    let listed = [0, 1, 2, 3, 4];
    let with_server_3 = |status| {
        let peers = vec![
            in_cluster(0, None, &listed),
            peer(1, PeerStatus::Empty),
            peer(3, status),
            podless_peer(4),
        ];
        scenario(marker(&[0, 3, 4], &[1, 2]), peers)
            .decide()
            .blocker()
            .reason
    };
    assert_eq!(with_server_3(PeerStatus::Empty), Reason::QuorumLost);
    for status in [PeerStatus::Starting, PeerStatus::Unknown(String::new())] {
        assert_eq!(with_server_3(status), Reason::NoLeader);
    }
    assert!(Reason::QuorumLost.needs_operator() && !Reason::NoLeader.needs_operator());
}
